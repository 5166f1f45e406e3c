"""Files of JSON or YAML, in UTF-8 and with any line ends, as plain values. PURE.

A number stays the text that was written: what it means is known only where it stands. An image's tag 1.10 is
no number, and the ports 22:22 are no time of day, which YAML 1.1 would make of them.
"""

import json
import operator
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import field
from typing import Any, NamedTuple, cast

import yaml

from journal.util.lazy import dataclass
from journal.util.text import printable
from synod.files.json_text import InputInvalid, decode, read_json
from synod.files.shape import join

FILE_BYTES_MAX = 1 << 20
DEPTH_MAX = 60
VALUES_MAX = 100_000
"""Of one file, with each alias counted as what it stands for: a few lines of YAML can stand for billions."""
CHARACTERS_MAX = 4 * FILE_BYTES_MAX
"""Of one file's names and values, counted in the same way."""

_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_NULLS = ("", "~", "null", "Null", "NULL")
_MERGE = "<<"
_STANDARD_TAG = "tag:yaml.org,2002:"
_FENCE = re.compile(r"^```.*$", re.MULTILINE)
"""Around what was copied from a page in Markdown. Its lines stay, so that errors name the right ones."""
_COMMENT = re.compile(r"^[ \t]*//.*$", re.MULTILINE)


class Plain(str):
    """A string that was written without quotes, which other readers may take for a number."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Tagged:
    """A value with a tag, such as ``!reset``."""

    tag: str
    value: Any


def read(data: bytes, source: str, *, tags: Collection[str] = ()) -> list[Any]:
    """Return the documents of a file: maps, lists, text, true or false, None. Raises ``InputInvalid``.

    For a format with ``tags`` of its own, values may also be ``Tagged`` and ``Plain``.
    """
    text = text_of(data, source)
    if not text.strip():
        raise InputInvalid(f"{source}: it is empty")
    text = _FENCE.sub("", text)
    without = _COMMENT.sub("", text)
    if without.lstrip()[:1] not in ("{", "["):
        return _yaml(text, source, tags)
    text = without
    try:
        documents = [document for _line, document in read_json(text, source, number=Plain if tags else str)]
    except json.JSONDecodeError as error:
        try:
            return _yaml(text, source, tags)  # which may have comments, and a comma after the last item
        except InputInvalid:
            found = text[error.pos : error.pos + 1]
            said = f", not {printable(found)!r}" if found else ": the file ends too early"
            raise InputInvalid(f"{source}:{error.lineno}:{error.colno}: {error.msg}{said}") from None
    if any(map(_is_too_deep, documents)):
        raise InputInvalid(f"{source}: it is nested too deeply")
    return documents


def lines_of(data: bytes, source: str) -> dict[str, int]:
    """Return the line of each name and item, by its place as errors have it: ``tasks.fetch.after[0]``.

    Stops at a syntax error, which ``read`` reports. Raises ``InputInvalid`` for a name that appears twice,
    because in JSON ``read`` does not know its line.
    """
    text = _FENCE.sub("", text_of(data, source))
    if (without := _COMMENT.sub("", text)).lstrip()[:1] in ("{", "["):
        text = without
    lines: dict[str, int] = {}
    levels: list[_Level] = []
    with suppress(yaml.YAMLError):
        for event in yaml.parse(text, Loader=_LOADER):
            if isinstance(event, yaml.CollectionEndEvent):
                levels.pop()
            elif isinstance(event, yaml.NodeEvent):
                line = cast(Any, event).start_mark.line + 1
                where = levels[-1].take(event, f"{source}:{line}") if levels else ""
                lines.setdefault(where, line)
                if isinstance(event, yaml.CollectionStartEvent):
                    levels.append(_Level(where, isinstance(event, yaml.MappingStartEvent)))
            if len(levels) > DEPTH_MAX or len(lines) > VALUES_MAX:
                break
    return lines


@dataclass(slots=True)
class _Level:
    """A map or list whose places are being named."""

    where: str
    is_map: bool
    count: int = 0
    name: str = ""
    names: set[str] = field(default_factory=set)

    def take(self, event: Any, line: str) -> str:
        """Return the place of its next name, value or item."""
        self.count += 1
        if not self.is_map:
            return f"{self.where}[{self.count - 1}]"
        if self.count % 2:
            self.name = getattr(event, "value", _MERGE)
            if self.name in self.names and self.name != _MERGE:
                raise InputInvalid(f"{line}: {join(self.where, self.name)}: it appears twice")
            self.names.add(self.name)
        return join(self.where, self.name)


def text_of(data: bytes, source: str, errors: str = "strict") -> str:
    """Return the text of a file in UTF-8, without its byte-order mark. Raises ``InputInvalid``."""
    if len(data) > FILE_BYTES_MAX:
        raise InputInvalid(f"{source}: it has more than {FILE_BYTES_MAX >> 20} MiB")
    return decode(data, source, errors)


def _is_too_deep(value: Any) -> bool:
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        inner = [
            one.values() if isinstance(one, dict) else one for one in level if isinstance(one, dict | list)
        ]
        if not inner:
            return False
        level = [item for items in inner for item in items]
    return True


# -- YAML -----------------------------------------------------------------------------


class _Size(NamedTuple):
    values: int = 0
    characters: int = 0


@dataclass(slots=True)
class _Open:
    """A map or list that is being read."""

    value: dict[str, Any] | list[Any]
    anchor: str | None
    before: _Size
    """What was counted when it began."""
    tag: str | None
    key: str | None = None
    merges: bool = False
    """Its next value is that of a ``<<``."""
    merged: dict[str, Any] = field(default_factory=dict)


def _yaml(text: str, source: str, tags: Collection[str]) -> list[Any]:
    """Return the YAML documents. The parser's events are put together here, for its own values follow
    YAML 1.1, and its composer ends the process where a text is nested deeply enough."""
    builder = _Builder(source, tags)
    try:
        for event in yaml.parse(text, Loader=_LOADER):
            builder.take(event)
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise InputInvalid(f"{source}:{line}: invalid character: {error.reason}") from None
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        place = f"{source}:{mark.line + 1}:{mark.column + 1}" if mark else source
        why = printable(error.problem or "invalid YAML")
        begun = "".join(text.split("\n")[mark.line : mark.line + 1]) if mark else ""
        if "\t" in begun[: len(begun) - len(begun.lstrip())]:
            why = "the line begins with a tab: YAML is indented with spaces"
        elif "\u00a0" in "".join(text.split("\n")[max(0, mark.line - 1) : mark.line + 1] if mark else []):
            why = "there is a no-break space here or in the line before, which YAML does not treat as a space"
        raise InputInvalid(f"{place}: {why}") from None
    return [document for document in builder.documents if document is not None]


class _Builder:
    """Makes values of the parser's events."""

    def __init__(self, source: str, tags: Collection[str]) -> None:
        self.documents: list[Any] = []
        self._tags = tags
        self._source = source
        self._open: list[_Open] = []
        self._anchors: dict[str, tuple[Any, _Size]] = {}
        self._count = _Size()

    def take(self, event: Any) -> None:
        match event:
            case yaml.DocumentStartEvent():
                self._anchors = {}
            case yaml.ScalarEvent():
                self._check_tag(event)
                plain = event.style in (None, "")
                value = None if plain and event.value in _NULLS else event.value
                if value and plain and self._tags and event.tag != f"{_STANDARD_TAG}str":
                    value = Plain(value)
                value = self._tagged(event.tag, value)
                size = _Size(1, len(event.value))
                self._counted(size, event)
                self._keep(event.anchor, value, size)
                self._add(value, event, merges=plain and value == _MERGE)
            case yaml.MappingStartEvent() | yaml.SequenceStartEvent():
                self._check_tag(event)
                if len(self._open) == DEPTH_MAX:
                    raise self._error(event, "it is nested too deeply")
                empty: dict[str, Any] | list[Any] = {} if isinstance(event, yaml.MappingStartEvent) else []
                self._open.append(_Open(empty, event.anchor, self._count, event.tag))
                self._counted(_Size(1), event)
            case yaml.MappingEndEvent() | yaml.SequenceEndEvent():
                done = self._open.pop()
                value = {**done.merged, **done.value} if isinstance(done.value, dict) else done.value
                value = self._tagged(done.tag, value)
                self._keep(
                    done.anchor, value, _Size(*map(operator.sub, self._count, done.before, strict=True))
                )
                self._add(value, event)
            case yaml.AliasEvent():
                if event.anchor not in self._anchors:
                    raise self._error(event, f"the anchor &{event.anchor} is not defined above")
                value, count = self._anchors[event.anchor]
                self._counted(count, event)
                self._add(value, event)

    def _add(self, value: Any, event: Any, *, merges: bool = False) -> None:
        if not self._open:
            self.documents.append(value)
            return
        top = self._open[-1]
        if isinstance(top.value, list):
            top.value.append(value)
        elif top.key is None:
            if not isinstance(value, str):
                raise self._error(event, "expected a name before the colon")
            if value in top.value:
                raise self._error(event, f"{printable(value)!r} appears twice")
            top.key, top.merges = str(value), merges
        elif top.merges:
            self._merge(top, value, event)
            top.key, top.merges = None, False
        else:
            top.value[top.key] = value
            top.key = None

    def _merge(self, top: _Open, value: Any, event: Any) -> None:
        """Take the fields of a map, or of several, where there are no others of that name."""
        for fields in value if isinstance(value, list) else [value]:
            if not isinstance(fields, Mapping):
                raise self._error(event, "<< takes a map, or a list of maps")
            top.merged.update((name, item) for name, item in fields.items() if name not in top.merged)

    def _keep(self, anchor: str | None, value: Any, count: _Size) -> None:
        if anchor is not None:
            self._anchors[anchor] = value, count

    def _counted(self, more: _Size, event: Any) -> None:
        self._count = _Size(*map(operator.add, self._count, more, strict=True))
        if self._count.characters > CHARACTERS_MAX:
            raise self._error(
                event, f"with its aliases expanded, it has more than {CHARACTERS_MAX >> 20} MiB"
            )
        if self._count.values > VALUES_MAX:
            raise self._error(event, f"it has more than {VALUES_MAX} values")

    def _tagged(self, tag: str | None, value: Any) -> Any:
        return Tagged(tag, value) if tag and tag in self._tags else value

    def _check_tag(self, event: Any) -> None:
        tag = event.tag
        if tag and tag != "!" and tag not in self._tags and not tag.startswith(_STANDARD_TAG):
            raise self._error(event, f"the tag {printable(tag)} is not supported")

    def _error(self, event: Any, why: str) -> InputInvalid:
        mark = event.start_mark
        return InputInvalid(f"{self._source}:{mark.line + 1}:{mark.column + 1}: {why}")
