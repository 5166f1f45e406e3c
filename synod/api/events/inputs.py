"""A target's payload: the whole event, ``Input``, ``InputPath`` or ``InputTransformer``. PURE.

Unlike EventBridge, a template escapes what it is filled with: a quote in a task's reason stays inside
its string, and can add no member to the JSON.
"""

import re
from collections.abc import Mapping, ValuesView
from typing import Any

from synod.api.events.documents import dump, load

INPUTS = ("Input", "InputPath", "InputTransformer")
CHARACTERS_MAX = 256 * 1024

_STEP = re.compile(r"\.([\w/:-]+)|\[([0-9]{1,6})\]|\.\*|\[\*\]")
_PATH = re.compile(rf"\$(?:{_STEP.pattern})*")
_TOKEN = re.compile(r'\\.|"|<([\w.-]+)>', re.DOTALL)


def check(target: Mapping[str, Any]) -> None:
    """Raise ``ValueError`` that names what is wrong with a target's input."""
    given = [name for name in INPUTS if name in target]
    if len(given) > 1:
        raise ValueError(f"{' and '.join(given)} are mutually exclusive")
    if "Input" in target:
        _require_json(target["Input"], "Input")
    payload(target, {}, "")


def depends_on_event(target: Mapping[str, Any]) -> bool:
    return "InputPath" in target or "InputTransformer" in target


def payload(target: Mapping[str, Any], event: dict[str, Any], rule_arn: str) -> str | None:
    """Return what to send; None: the event itself. Raises ``ValueError``."""
    if "InputPath" in target:
        return dump(_select(event, target["InputPath"], "InputPath"))
    if "InputTransformer" not in target:
        return target.get("Input")
    transformer = target["InputTransformer"]
    values = {
        "aws.events.rule-arn": rule_arn,
        "aws.events.rule-name": rule_arn.rpartition("/")[2],
        "aws.events.event.ingestion-time": event.get("time"),
        "aws.events.event": {name: value for name, value in event.items() if name != "detail"},
        "aws.events.event.json": event,
    }
    for name, path in transformer.get("InputPathsMap", {}).items():
        values[name] = _select(event, path, f"InputPathsMap.{name}")
    return _filled(transformer["InputTemplate"], values)


def _select(value: Any, path: str, where: str) -> Any:
    """Return the value at a JSON path, or null; for a path with a wildcard, the list of all matches."""
    if not _PATH.fullmatch(path):
        raise ValueError(f"{where}: {path!r} is not a valid path; example: $.detail.containers[0].name")
    matches, has_wildcard = [value], "*" in path
    for name, index in _STEP.findall(path):
        if name:
            matches = [it[name] for it in matches if isinstance(it, dict) and name in it]
        elif index:
            matches = [it[int(index)] for it in matches if isinstance(it, list) and int(index) < len(it)]
        else:
            groups = (it.values() if isinstance(it, dict) else it for it in matches)
            matches = [it for group in groups if isinstance(group, list | ValuesView) for it in group]
    return matches if has_wildcard else next(iter(matches), None)


def _filled(template: str, values: Mapping[str, Any]) -> str:
    is_quoted, size = False, len(template)

    def fill(token: re.Match[str]) -> str:
        nonlocal is_quoted, size
        is_quoted ^= token[0] == '"'
        if token[1] is None:
            return token[0]
        if token[1] not in values:
            raise ValueError(
                f"InputTemplate: {token[0]} at character {token.start() + 1} is not in InputPathsMap"
            )
        value = values[token[1]]
        text = dump(value)
        if is_quoted:
            text = "" if value is None else (text if isinstance(value, str) else dump(text))[1:-1]
        size += len(text)
        if size > CHARACTERS_MAX:
            raise ValueError(f"InputTemplate: the result is longer than {CHARACTERS_MAX} characters")
        return text

    filled = _TOKEN.sub(fill, template)
    for part in filter(str.strip, filled.split("\n")) if is_text(filled) else [filled]:
        _require_json(part, "InputTemplate")
    return filled


def is_text(result: str) -> bool:
    """Say whether a template's result is several lines, each a quoted string, rather than one JSON value."""
    return result.lstrip().startswith('"') and "\n" in result.strip()


def _require_json(text: str, where: str) -> None:
    try:
        load(text)
    except ValueError as error:
        raise ValueError(f"{where} is not valid JSON: {error}") from None
