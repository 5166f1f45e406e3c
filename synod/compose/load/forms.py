"""The forms that a key of a Compose file can have. PURE.

A form does three things, in this order. ``read`` checks what one file says and returns its long syntax.
``merge`` lays a later file, or an extending service, over an earlier one. ``finish`` adds the defaults and
drops what is empty; it comes last, or a later file's default would replace an earlier file's choice.
All raise ``Unfit``.
"""

import re
from collections.abc import Callable, Collection, Hashable, Mapping
from dataclasses import field
from typing import Any

from journal.util.lazy import dataclass
from synod.compose.load.source import Reading
from synod.files.read import Tagged
from synod.files.shape import Unfit, as_map, join, said, unknown

RESET, OVERRIDE = TAGS = ("!reset", "!override")

_NAME = re.compile(r"[A-Za-z0-9._-]{1,200}")


@dataclass(frozen=True, slots=True)
class Place:
    """Where a value is written."""

    where: str
    folder: str
    """Relative paths begin there."""
    reading: Reading

    def __truediv__(self, step: str | int) -> Place:
        where = f"{self.where}[{step}]" if isinstance(step, int) else join(self.where, step)
        return Place(where, self.folder, self.reading)

    def invalid(self, why: str) -> Unfit:
        return Unfit(f"{self.where}: {why}" if self.where else why)

    def note(self, what: str) -> None:
        self.reading.notes.append(f"{self.where}: {what}")


class Form:
    def read(self, value: Any, place: Place) -> Any:
        raise NotImplementedError

    def merge(self, earlier: Any, later: Any) -> Any:
        return later

    def finish(self, value: Any, where: str) -> Any:
        return value


def read(form: Form, value: Any, place: Place) -> Any:
    """Read a value that may have a tag. The tag stays until ``untagged``."""
    if not isinstance(value, Tagged):
        return form.read(value, place)
    if value.tag == RESET or (value.value is None and not isinstance(form, Value)):
        return Tagged(RESET, None)
    return Tagged(OVERRIDE, form.read(value.value, place))


def merge(form: Form, earlier: Any, later: Any) -> Any:
    """Return ``later`` over ``earlier``, which has no tags. Neither is changed."""
    return later if earlier is None or isinstance(later, Tagged) else form.merge(earlier, later)


def untagged(value: Any) -> Any:
    """Return a copy without tags, and without what was reset."""
    if isinstance(value, Tagged):
        return untagged(value.value)
    if isinstance(value, dict):
        return {key: untagged(item) for key, item in value.items() if not _is_reset(item)}
    if isinstance(value, list):
        return [untagged(item) for item in value if not _is_reset(item)]
    return value


def _is_reset(value: Any) -> bool:
    return isinstance(value, Tagged) and value.tag == RESET


@dataclass(frozen=True, slots=True)
class Value(Form):
    """What a later file replaces as a whole."""

    parse: Callable[[Any, Place], Any]
    takes_null: bool = False
    """Null is a value. Elsewhere it is as if the key were not there."""

    def read(self, value: Any, place: Place) -> Any:
        return self.parse(untagged(value), place)


@dataclass(frozen=True, slots=True)
class Fields(Form):
    """A mapping with known keys."""

    forms: Mapping[str, Form]
    short: Callable[[Any, Place], dict[str, Any]] | None = None
    """Returns the long syntax, not yet read, of what is not a mapping."""
    required: Collection[str] = ()
    defaults: Mapping[str, Any] = field(default_factory=dict)
    kept: Collection[str] = ()
    """Keys at which zero, false or empty differs from nothing."""
    replaces: Callable[[dict[str, Any], dict[str, Any]], bool] | None = None
    """Says whether a later mapping replaces an earlier one, instead of being merged."""

    def read(self, value: Any, place: Place) -> Any:
        if self.short and not isinstance(value, dict):
            value = self.short(value, place)
        if not isinstance(value, dict):
            as_map(value, place.where or "the file")
        fields = {}
        for key, item in value.items():
            if form := self.forms.get(key):
                if item is not None or (isinstance(form, Value) and form.takes_null):
                    fields[key] = read(form, item, place / key)
            elif not key.startswith("x-"):
                raise unknown(key, self.forms, place.where)
        return fields

    def merge(self, earlier: Any, later: Any) -> Any:
        if self.replaces and self.replaces(earlier, later):
            return later
        return earlier | {key: merge(self.forms[key], earlier.get(key), item) for key, item in later.items()}

    def finish(self, value: Any, where: str) -> Any:
        for key in self.required:
            if value.get(key) in (None, ""):
                raise Unfit(f"{where}: {key} is required")
        fields = {}
        for key, given in {**self.defaults, **value}.items():
            form = self.forms[key]
            item = None if given is None else form.finish(given, join(where, key))
            if item or key in self.kept or (isinstance(form, Fields) and item is not None):
                fields[key] = item
        return fields


@dataclass(frozen=True, slots=True)
class Named(Form):
    """A mapping whose keys are names that the user chose."""

    form: Form
    listed: Callable[[], Any] | None = None
    """Returns what a name stands for, if they can also be written as a list."""
    takes_null: bool = True

    def read(self, value: Any, place: Place) -> Any:
        if self.listed and isinstance(value, list):
            names = untagged(value)
            for index, name in enumerate(names):
                if not isinstance(name, str):
                    raise (place / index).invalid("expected a name")
            value = {str(name): self.listed() for name in names}
        named = {}
        for name, item in as_map(value, place.where).items():
            if not _NAME.fullmatch(name):
                raise (place / name).invalid(
                    "a name may have only letters, digits, dots, hyphens and underscores, and 200 at most"
                )
            named[name] = None if item is None and self.takes_null else read(self.form, item, place / name)
        return named

    def merge(self, earlier: Any, later: Any) -> Any:
        return earlier | {
            name: earlier.get(name) if item is None else merge(self.form, earlier.get(name), item)
            for name, item in later.items()
        }

    def finish(self, value: Any, where: str) -> Any:
        return {
            name: None if item is None else self.form.finish(item, join(where, name))
            for name, item in value.items()
        }


@dataclass(frozen=True, slots=True)
class Pairs(Form):
    """``NAME: value``, or a list of ``NAME=value``."""

    parse: Callable[[Any, Place], str]
    alone: str | None = ""
    """The value of a name without one."""

    def read(self, value: Any, place: Place) -> Any:
        pairs: dict[str, Any] = {}
        if isinstance(value, list):
            for index, line in enumerate(untagged(value)):
                if not isinstance(line, str):
                    raise (place / index).invalid("expected NAME=value; quote the line if it has a colon")
                name, equals, rest = str(line).partition("=")
                pairs[name] = self.parse(rest, place / index) if equals else self.alone
        else:
            for name, item in as_map(value, place.where).items():
                if _is_reset(item):
                    pairs[name] = item
                else:
                    given = untagged(item)
                    pairs[name] = self.alone if given is None else self.parse(given, place / name)
        if "" in pairs:
            raise place.invalid("a name is empty")
        return pairs

    def merge(self, earlier: Any, later: Any) -> Any:
        return earlier | later


@dataclass(frozen=True, slots=True)
class Many(Form):
    """A list, to which a later file adds."""

    form: Form
    key: Callable[[Any], Hashable] | None = None
    """Of two items with the same key, the later takes the place of the earlier."""
    single: bool = False
    """One item can be written without the list."""
    expand: Callable[[Any, Place], list[Any]] | None = None
    """Returns the items, not yet read, that one stands for."""

    def read(self, value: Any, place: Place) -> Any:
        if self.single and isinstance(value, str):
            value = [value]
        if not isinstance(value, list):
            raise place.invalid(f"expected a list, got {said(value)}")
        return [
            self.form.read(item, place / index)
            for index, written in enumerate(untagged(value))
            for item in (self.expand(written, place / index) if self.expand else [written])
        ]

    def merge(self, earlier: Any, later: Any) -> Any:
        return [*earlier, *later]

    def finish(self, value: Any, where: str) -> Any:
        items = [self.form.finish(item, f"{where}[{index}]") for index, item in enumerate(value)]
        return list({self.key(item): item for item in items}.values()) if self.key else items
