"""What a release promises to programs, as text: of its protocols, its importable modules and its commands.

Run as a program it describes the packages on ``PYTHONPATH``, which may be of another release.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import json
import pkgutil
import re
from collections.abc import Iterator
from enum import Enum
from functools import cache, partial
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

PACKAGES = ("journal", "cluster", "schedulers", "agent", "balancer", "api", "synod")

DOORS = [
    "journal.client",
    "journal.offers",
    "journal.versions",
    "journal.sync",
    "journal.connection_local",
    "journal.collector",
    "journal.errors",
    "journal.types",
    "journal.limits",
    "journal.connection",
    "journal.commits",
    "journal.replica",
    "journal.paxos.changes",
    "cluster.feed",
    "cluster.offers",
    "cluster.state",
    "cluster.query",
    "cluster.records",
    "cluster.keys",
    "cluster.arn",
    "cluster.update",
    "cluster.controller.scan",
    "schedulers.sdk",
    "schedulers.placement",
    "agent.runtime",
    "agent.main",
    "synod.cli",
    "synod.history",
    "synod.chaos",
    "synod.chaos.control",
    "synod.chaos.clock",
    "synod.local",
    "journal.paxos",
    "journal.space",
    "journal.recipes",
    "journal.status",
    "journal.security.credentials",
]
"""Modules that are public even without an ``__all__``. An early release does not have all of them."""
ONLY = {"journal.versions": ["Record"]}
"""Of these modules they name no more."""


def promises() -> dict[str, Any]:
    """Return all of it. The manual is expected beside the packages."""
    import journal

    root = Path(journal.__file__).parents[1]
    files = dict(sources(root))
    public = {*exported(root), *documented(root)}
    for module in files.keys() & DOORS:
        public |= {(module, name) for name in ONLY.get(module) or _public_names(module)}
    doors: dict[str, dict[str, Any]] = {}
    for module, name in sorted(public):
        doors.setdefault(module, {})[name] = described(getattr(importlib.import_module(module), name))
    return {"wire": sorted(wire()), "doors": doors, "commands": commands()}


def sources(root: Path) -> Iterator[tuple[str, Path]]:
    """Yield the name and the file of each module of a source tree."""
    for package in PACKAGES:
        for file in sorted((root / package).rglob("*.py")):
            yield ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__"), file


def exported(root: Path) -> Iterator[tuple[str, str]]:
    """Yield (module, name) for every entry of every ``__all__`` in a source tree, without running it."""
    for module, file in sources(root):
        if b"__all__" not in (source := file.read_bytes()):
            continue
        for statement in ast.parse(source).body:
            match statement:
                case ast.Assign(targets=[ast.Name(id="__all__")], value=names):
                    yield from ((module, name) for name in ast.literal_eval(names))


# -- the protocols ---------------------------------------------------------------------


def wire() -> Iterator[str]:
    """Yield a line for each method, field and enum value: its names, its number, its kind."""
    from journal.rpc import pb

    for module in pkgutil.iter_modules(pb.__path__):
        if not module.name.endswith("_pb2"):
            continue
        file = importlib.import_module(f"{pb.__name__}.{module.name}").DESCRIPTOR
        for service in file.services_by_name.values():
            for method in service.methods:
                asked = ("stream " if method.client_streaming else "") + method.input_type.full_name
                given = ("stream " if method.server_streaming else "") + method.output_type.full_name
                yield f"{method.full_name}({asked}) -> {given}"
        for enum in file.enum_types_by_name.values():
            yield from _enum(enum)
        for message in file.message_types_by_name.values():
            yield from _message(message)


def _message(message: Any) -> Iterator[str]:
    for field in message.fields:
        kind = field.message_type or field.enum_type
        oneof = f" in {field.containing_oneof.name}" if field.containing_oneof else ""
        what = f"{field.type} {kind.full_name if kind else ''}".strip()
        yield f"{field.full_name} = {field.number}: {'repeated ' * field.is_repeated}{what}{oneof}"
    for enum in message.enum_types:
        yield from _enum(enum)
    for nested in message.nested_types:
        yield from _message(nested)


def _enum(enum: Any) -> Iterator[str]:
    for value in enum.values:
        yield f"{enum.full_name}.{value.name} = {value.number}"


# -- what programs import --------------------------------------------------------------


def documented(root: Path) -> Iterator[tuple[str, str]]:
    """Yield (module, name) for what the manual and the examples import or cite."""
    modules = dict(sources(root))
    pages = [root / "README.md", *root.glob("docs/**/*.md"), *root.glob("scripts/examples/**/*.py")]
    text = "\n".join(page.read_text() for page in pages)
    paths = set(re.findall(r"`(\w+(?:\.\w+)+)", text))
    for module, names in re.findall(r"from ([\w.]+) import (\([^)]*|[\w, ]+)", text):
        paths |= {f"{module}.{name}" for name in re.findall(r"\w+", names)}
    for path in paths:
        module, name = path, ""
        while module and module not in modules:
            module, _, name = module.rpartition(".")
        if module and hasattr(importlib.import_module(module), name):
            yield module, name


def _public_names(path: str) -> list[str]:
    """Return a module's ``__all__``, or else what it defines, constants included."""
    module = importlib.import_module(path)
    names = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == path]
    for statement in _syntax(path).body:
        match statement:
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                if not isinstance(getattr(module, name), TypeVar | ParamSpec):
                    names.append(name)
    return [name for name in getattr(module, "__all__", names) if not name.startswith("_")]


def described(value: Any) -> Any:
    """Return how ``value`` is called; of a class, its methods and its instances' attributes, too."""
    if not inspect.isclass(value):
        return _parameters(value)
    names = sorted(name for name in {*dir(value), *_attributes(value)} if not name.startswith("_"))
    return {
        "()": _parameters(_constructor(value)),
        **{name: _parameters(getattr(value, name, None)) for name in names},
    }


def _constructor(cls: type) -> Any:
    """The signature of an enum leaves out the names of the parameters that it takes."""
    return partial(type(cls).__call__, cls) if issubclass(cls, Enum) else cls


def _attributes(cls: type) -> Iterator[str]:
    """Yield the attributes that only instances have: annotated in the class, or assigned to ``self``."""
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in PACKAGES:
            yield from inspect.get_annotations(base)
            yield from _assigned(base.__module__, base.__name__)


@cache
def _assigned(module: str, class_name: str) -> list[str]:
    names = []
    for statement in _syntax(module).body:
        if isinstance(statement, ast.ClassDef) and statement.name == class_name:
            for node in ast.walk(statement):
                match node:
                    case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store()):
                        names.append(node.attr)
    return names


@cache
def _syntax(module: str) -> ast.Module:
    file = Path(inspect.getfile(importlib.import_module(module)))
    return ast.parse(file.with_name(f"{file.name.partition('.')[0]}.py").read_bytes())  # it may be compiled


def _parameters(called: Any) -> list[list[Any]] | None:
    """Return name, kind and whether it may be left out, of each parameter; None: it cannot be called."""
    try:
        parameters = inspect.signature(called).parameters.values()
    except TypeError, ValueError:
        return None
    return [[each.name, int(each.kind), each.default is not each.empty] for each in parameters]


# -- commands --------------------------------------------------------------------------


def commands() -> dict[str, list[str]]:
    """Return the options and arguments of each command, by its words."""
    import click

    from synod.cli.app import app

    found: dict[str, list[str]] = {}

    def walk(command: click.Command, words: tuple[str, ...]) -> None:
        with click.Context(command, info_name="synod") as context:
            if isinstance(command, click.Group):
                for name in command.list_commands(context):
                    sub = command.get_command(context, name)
                    assert sub is not None, name
                    walk(sub, (*words, name))
                if not command.invoke_without_command:
                    return
        named = [param.opts + param.secondary_opts for param in command.params]
        found[" ".join(words)] = sorted(name for names in named for name in names)

    walk(app, ())
    return found


if __name__ == "__main__":
    print(json.dumps(promises()))
