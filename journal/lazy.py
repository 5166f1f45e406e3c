"""Work that is put off from import to first use, so that programs start quickly. PURE.

Importing any module runs its package's ``__init__``, but commands use a few small modules of large packages:
hence ``lazy_exports``. The standard ``dataclass`` compiles each method at import, though a process calls few
of them: hence this module's ``dataclass``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

_NO_METHODS = {"init": False, "repr": False, "eq": False}
_OPTION_OF = {"__init__": "init", "__repr__": "repr", "__eq__": "eq", "__hash__": "unsafe_hash"}
"""The option that makes the standard ``dataclass`` generate each method."""


def lazy_exports(package: str, names_by_module: Mapping[str, Sequence[str]]) -> Callable[[str], object]:
    """Return the ``__getattr__`` of ``package``, which imports each name from its module."""
    modules = {name: module for module, names in names_by_module.items() for name in names}

    def export(name: str) -> object:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(import_module(modules[name]), name)

    return export


class _DeferredMethod:
    """A descriptor that replaces itself with the method that the standard ``dataclass`` generates."""

    __slots__ = ("cls", "name", "options")

    def __init__(self, cls: Any, name: str, options: Mapping[str, bool]) -> None:
        self.cls, self.name, self.options = cls, name, options

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        import dataclasses

        # A stand-in inherits the fields. A real subclass would run ``__init_subclass__``, and be listed.
        cls, inherited = self.cls, ("__dataclass_fields__", "__dataclass_params__", "__post_init__")
        base = type("Fields", (), {name: getattr(cls, name) for name in inherited if hasattr(cls, name)})
        base.__annotations__ = {name: field.type for name, field in cls.__dataclass_fields__.items()}
        names = {name: getattr(cls, name) for name in ("__module__", "__qualname__", "__doc__")}
        generate = dataclasses.dataclass(**{**self.options, **_NO_METHODS, _OPTION_OF[self.name]: True})
        method = vars(generate(type(cls.__name__, (base,), names)))[self.name]
        setattr(cls, self.name, method)
        return method.__get__(instance, owner)


def _dataclass(cls: Any = None, /, **options: bool) -> Any:
    """Make a standard dataclass whose methods are compiled when they are first used."""
    import dataclasses

    if cls is None:
        return partial(_dataclass, **options)
    if options.get("order") or options.get("unsafe_hash") or not _OPTION_OF.keys().isdisjoint(vars(cls)):
        return dataclasses.dataclass(**options)(cls)  # rare, and with rules of their own
    cls.__doc__ = cls.__doc__ or f"{cls.__name__}(...)"  # or it would be made from the signature, slowly
    cls = dataclasses.dataclass(**options | _NO_METHODS)(cls)
    for option in _NO_METHODS:
        if options.get(option, True):
            setattr(cls.__dataclass_params__, option, True)
            setattr(cls, f"__{option}__", _DeferredMethod(cls, f"__{option}__", options))
    if options.get("eq", True):
        cls.__hash__ = _DeferredMethod(cls, "__hash__", options) if options.get("frozen") else None
    return cls


if TYPE_CHECKING:
    from dataclasses import dataclass as dataclass
elif sys.version_info[:3] == (3, 14, 1):  # that release cannot combine ``slots`` with ``init=False``
    from dataclasses import dataclass
else:
    dataclass = _dataclass
