"""Differences between the current and the desired configuration, by field path. PURE."""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import pairwise
from typing import Any, NamedTuple

from cluster.records.container_options import OPTIONS_LABEL, options_in
from journal.util.text import printable

SHOWN_MAX = 200
HIDDEN = "(hidden)"
_SECRET_VARIABLE = re.compile(r"\[[^\]]*(PASS|SECRET|TOKEN|KEY)[^\]]*(?<!_FILE)\]\.value$", re.IGNORECASE)
_PASSWORD_IN_URL = re.compile(r"(?<=:)[^\s:/@]{1,200}(?=@(?!sha256:))")
_SECRET_WORD = r"(?:pass|password|passwd|secret|token|api.?key)"
_SECRET_OPTION = re.compile(rf"--[\w.-]{{0,60}}{_SECRET_WORD}", re.IGNORECASE)
_SECRET_ARGUMENT = re.compile(
    rf"""({_SECRET_OPTION.pattern} +(?!-)|{_SECRET_WORD}=)('[^']*'|"[^"]*"|\S+)""", re.IGNORECASE
)


class Change(NamedTuple):
    """One value that differs; None where there is none."""

    place: str
    before: Any
    after: Any

    def __str__(self) -> str:
        return f"{printable(self.place)}: {_shown(self.before)} -> {_shown(self.after)}"


def changes(before: Any, after: Any, place: str = "") -> Iterator[Change]:
    """Yield what differs. Items that have names are found by them; other lists are one value."""
    if isinstance(before, Mapping) and isinstance(after, Mapping):
        for name in (*after, *(name for name in before if name not in after)):
            yield from changes(before.get(name), after.get(name), f"{place}.{name}" if place else name)
    elif (old := _by_name(before)) is not None and (new := _by_name(after)) is not None and (old or new):
        for name in (*new, *(name for name in old if name not in new)):
            yield from changes(old.get(name), new.get(name), f"{place}[{name}]")
        if [*old] != [*new] and sorted(old) == sorted(new):
            yield Change(f"{place} (order)", [*old], [*new])
    elif before != after and not (_says_nothing(before) and _says_nothing(after)):
        if isinstance(after, Mapping) and before is None:
            yield from changes({}, after, place)
        elif _by_name(after) and before is None:
            yield from changes([], after, place)
        else:
            yield Change(place, before, after)


def without_secrets(change: Change) -> Change:
    """Return a change without the contents of files, and the values that look like secrets."""
    before, after = (_hidden(change.place, value) for value in (change.before, change.after))
    return Change(change.place, before, f"{after}, changed" if before == after == HIDDEN else after)


def _hidden(place: str, value: Any) -> Any:
    if isinstance(value, Mapping):
        return {name: _hidden(f"{place}.{name}", inner) for name, inner in value.items()}
    if isinstance(value, list) and (named := _by_name(value)):
        return [_hidden(f"{place}[{name}]", item) for name, item in named.items()]
    if isinstance(value, list):
        return [
            HIDDEN if _SECRET_OPTION.fullmatch(str(option)) else _hidden(place, word)
            for option, word in pairwise(["", *value])
        ]
    if not isinstance(value, str) or not value:
        return value
    if place.endswith(OPTIONS_LABEL) and (options := options_in(value)).files:
        return replace(options, files=tuple(replace(it, content=HIDDEN) for it in options.files)).label()
    if ".environment[" in place and _SECRET_VARIABLE.search(place):
        return HIDDEN
    return _SECRET_ARGUMENT.sub(rf"\1{HIDDEN}", _PASSWORD_IN_URL.sub(HIDDEN, value))


def _says_nothing(value: Any) -> bool:
    """Say whether a value is what leaving it out is. 0 is not: no swap at all is not the usual swap."""
    return value is None or value is False or value in ("", [], {})


def _by_name(items: Any) -> dict[str, Any] | None:
    """Return the items of a list by their names; None where any has none, or not one of its own."""
    if not isinstance(items, list):
        return None
    named = {str(item["name"]): item for item in items if isinstance(item, Mapping) and "name" in item}
    return named if len(named) == len(items) else None


def _shown(value: Any) -> str:
    if value is None:
        return "(none)"
    text = value if isinstance(value, str) and value else json.dumps(value, ensure_ascii=False)
    return printable(text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}…")
