"""A task definition as named lines, and how two differ. PURE.

A definition only refers to its ``secrets``. People also write passwords into variables and URLs, and a screen
is often shared: those are masked, after the comparison, so that a change still shows.
"""

import re
import shlex
from collections.abc import Iterator, Mapping
from typing import Any

from cluster.records import TaskDefinition
from synod.api.console.rows import Json
from synod.api.ecs.present import ASKED

MASK = "(hidden)"
_SECRET = r"(?:pass(?:w|phrase|\b|_)|pwd|secret|token|credential|(?:\b|_|api)key\b)"
_SECRET_NAME = re.compile(_SECRET, re.IGNORECASE)
_URL_PASSWORD = re.compile(r"(://[^/\s:]{0,256}:)[^/\s]{1,256}@")
_ASSIGNMENT = re.compile(
    rf"""(?<![\w-])(?=[\w-]*{_SECRET})([\w-]+=|--[\w-]+ (?!-))("[^"]*"|'[^']*'|[^\s'"&;]+)""", re.IGNORECASE
)
_OF_REGISTRATION = (
    *("family", "revision", "status", "tags", "registeredAt", "registeredBy", "deregisteredAt"),
    *("deleteRequestedAt", "jobDigest", "unusedSince", ASKED),
)

Settings = dict[tuple[str, str], str]
"""By container ("" for the task as a whole) and path."""


def compared(definition: TaskDefinition, earlier: TaskDefinition | None) -> list[Json]:
    """Return the lines of both. Each has its ``value`` and what it ``was``; None where it is not set."""
    now = _settings(definition)
    then = _settings(earlier) if earlier else now
    lines = [
        {
            "container": container,
            "name": path,
            "value": _masked(path, now.get((container, path))),
            "was": _masked(path, then.get((container, path))),
            "changed": now.get((container, path)) != then.get((container, path)),
        }
        for container, path in {**now, **then}
    ]
    return sorted(lines, key=lambda line: (not line["container"], line["container"]))


def _settings(definition: TaskDefinition) -> Settings:
    task = {name: value for name, value in definition.to_map().items() if name not in _OF_REGISTRATION}
    parts = {container.pop("name"): container for container in task.pop("containerDefinitions", ())}
    return {
        (container, path): text
        for container, fields in {**parts, "": task}.items()
        for name, value in fields.items()
        for path, text in _leaves(name, value)
    }


def _leaves(path: str, value: Any) -> Iterator[tuple[str, str]]:
    if isinstance(value, Mapping):
        for name, inner in value.items():
            yield from _leaves(f"{path}.{name}", inner)
    elif not isinstance(value, (list, tuple)):
        yield path, str(value).lower() if isinstance(value, bool) else str(value)
    elif value and all(isinstance(word, str) for word in value):
        yield path, shlex.join(value)
    else:
        for number, item in enumerate(value, 1):
            if not isinstance(item, Mapping) or "name" not in item:
                yield from _leaves(f"{path}.{number}", item)
            elif rest := {name: inner for name, inner in item.items() if name != "name"}:
                yield from _leaves(f"{path}.{item['name']}", rest["value"] if [*rest] == ["value"] else rest)
            else:  # by name, so that a new variable does not seem to change those after it
                yield f"{path}.{item['name']}", ""


def _masked(path: str, text: str | None) -> str | None:
    if not text or path.endswith(".valueFrom"):
        return text
    return MASK if _SECRET_NAME.search(path) else without_passwords(text)


def without_passwords(text: str) -> str:
    """Mask the password of a URL, and the value in the likes of ``TOKEN=VALUE`` and ``--token VALUE``."""
    return _ASSIGNMENT.sub(rf"\1{MASK}", _URL_PASSWORD.sub(rf"\1{MASK}@", text))
