"""A ``dataclass`` that generates each method at its first use, so that programs start quickly. PURE.

The standard one compiles all methods at import, though a process uses few of our classes. Both evaluate the
fields' annotations, so quote one that names a lazy import.
"""

from collections.abc import Mapping
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
lazy import dataclasses
lazy from annotationlib import Format, get_annotations

_USUAL_OPTIONS = frozenset(("slots", "frozen", "kw_only"))
_NO_METHODS = {"init": False, "repr": False, "eq": False}
_GENERATED_WITH: dict[str, dict[str, bool]] = {
    "__init__": {"repr": False, "eq": False},
    "__repr__": _NO_METHODS | {"frozen": False, "slots": False, "repr": True},
    "__eq__": _NO_METHODS | {"frozen": False, "slots": False, "eq": True},
    "__hash__": _NO_METHODS | {"frozen": False, "slots": False, "unsafe_hash": True},
    "__dataclass_fields__": _NO_METHODS | {"frozen": False, "slots": False},
    "__match_args__": _NO_METHODS | {"frozen": False, "slots": False},
    **{name: {} for name in ("__dataclass_params__", "__getstate__", "__setstate__", "__replace__")},
}
"""By attribute: the ``dataclasses.dataclass`` options that generate it with as little else as possible."""
_OWN_METHODS = frozenset((*_GENERATED_WITH, "__setattr__", "__delattr__", "__slots__"))
_NO_FIELDS = ("ClassVar", "InitVar", "KW_ONLY")


class _Deferred:
    """Placeholder for a dataclass's method or attribute, such as ``__init__``; generates it on first use."""

    __slots__ = ("body", "cls", "name", "options")

    def __init__(self, body: Mapping[str, Any], options: Mapping[str, bool]) -> None:
        self.body, self.options = body, options

    def __set_name__(self, cls: Any, name: str) -> None:
        self.cls, self.name = cls, name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        cls, options, inherited = self.cls, {**self.options, **_GENERATED_WITH[self.name]}, dict[str, Any]()
        for parent in reversed(cls.__mro__[1:]):
            inherited |= getattr(parent, "__dataclass_fields__", {})
        # Not the real bases: they would run ``__init_subclass__``, and list the stand-in as a subclass.
        base = {
            "__annotations__": {name: field.type for name, field in inherited.items()},
            "__dataclass_fields__": inherited,
            "__dataclass_params__": SimpleNamespace(frozen=options.get("frozen", False)),
        }
        copied = ("__module__", "__qualname__", "__doc__", "__post_init__")
        body = {**self.body, **{name: getattr(cls, name) for name in copied if hasattr(cls, name)}}
        stand_in = type(cls.__name__, (type("Inherited", (), base),), body)
        value = vars(dataclasses.dataclass(**options)(stand_in))[self.name]
        setattr(cls, self.name, value)
        return value.__get__(instance, owner) if callable(value) else value

    def __call__(self, /, *arguments: object, **keywords: object) -> object:
        """Make the placeholder callable: ``unittest.mock`` reads it from the class, bypassing ``__get__``."""
        return self.__get__(None, self.cls)(*arguments, **keywords)


def _change_frozen(self: Any, name: str, *value: object) -> None:
    """A frozen dataclass's setattr and delattr: raise, except for a plain subclass's own attributes."""
    if name in self.__dataclass_fields__ or "__dataclass_fields__" in vars(type(self)):
        raise dataclasses.FrozenInstanceError(f"cannot {'assign to' if value else 'delete'} field {name!r}")
    if value:
        object.__setattr__(self, name, *value)
    else:
        object.__delattr__(self, name)


def _dataclass(cls: Any = None, /, **options: bool) -> Any:
    """Create a dataclass. In the common case only the slots are created now, and the methods on first use."""
    if cls is None:
        return partial(_dataclass, **options)
    try:
        annotations = cls.__annotations__
    except NameError:  # one names a class that is not defined yet; annotationlib is slow to import
        annotations = get_annotations(cls, format=Format.FORWARDREF)
    namespace = dict(vars(cls))
    is_usual = (
        options.get("slots") and _USUAL_OPTIONS.issuperset(options) and _OWN_METHODS.isdisjoint(namespace)
    )
    has_slotted_bases = all("__slots__" in vars(base) or not base.__dictoffset__ for base in cls.__mro__[1:])
    if not (is_usual and has_slotted_bases) or any(word in str(annotations) for word in _NO_FIELDS):
        return dataclasses.dataclass(**options)(cls)
    body = {name: getattr(cls, name) for name in annotations if hasattr(cls, name)}
    body["__annotations__"] = annotations
    for name in (*annotations, "__dict__", "__weakref__"):
        namespace.pop(name, None)
    namespace |= {name: _Deferred(body, options) for name in _GENERATED_WITH}
    if options.get("frozen"):
        namespace["__setattr__"] = namespace["__delattr__"] = _change_frozen
    else:
        namespace["__hash__"] = None
        del namespace["__getstate__"], namespace["__setstate__"]
    inherited = {slot for base in cls.__mro__[1:] for slot in vars(base).get("__slots__", ())}
    namespace["__slots__"] = tuple(name for name in annotations if name not in inherited)
    namespace["__qualname__"] = cls.__qualname__
    namespace["__doc__"] = cls.__doc__ or f"{cls.__name__}(...)"  # the standard one is slow to make
    return type(cls)(cls.__name__, cls.__bases__, namespace)


if TYPE_CHECKING:
    from dataclasses import dataclass as dataclass
else:
    dataclass = _dataclass
