"""What a release promises to programs, as text: of its protocols, the names in its manual and its commands.

Run as a program it describes the packages on ``PYTHONPATH``, which may be of another release.
"""

import importlib
import json
import pkgutil
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

PACKAGES = ("journal", "cluster", "schedulers", "agent", "balancer", "synod")
USERS_PAGES = ("README.md", "docs/[!c]*/**/*.md", "docs/**/*.py", "scripts/examples/**/*.py")
"""The manual without the concepts and contributing.md, which cite internals."""
SHORT_NAMES = {"recipes": "journal.recipes", "offers": "cluster.offers", "keys": "cluster.keys"}
"""The modules that the manual calls by their last name."""


def promises() -> dict[str, Any]:
    """Return the protocols, the commands, and the manual's names. The manual lies beside the packages."""
    import journal

    names = [name for name in dotted_names(Path(journal.__file__).parents[1], USERS_PAGES) if resolves(name)]
    return {"wire": sorted(wire()), "names": names, "commands": commands()}


def sources(root: Path) -> Iterator[tuple[str, Path]]:
    """Yield the name and the file of each module of a source tree."""
    for package in PACKAGES:
        for file in sorted((root / package).rglob("*.py")):
            yield ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__"), file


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


def dotted_names(root: Path, patterns: Iterable[str]) -> list[str]:
    """Return the dotted names in these pages that start like one of our modules."""
    text = "\n".join(page.read_text() for pattern in patterns for page in root.glob(pattern))
    package = f"(?:{'|'.join(PACKAGES)})"
    names = set(re.findall(rf"(?:`|import |-m )({package}(?:\.\w+)+)", text))
    for module, imported in re.findall(rf"from ({package}\b[\w.]*) import (\([^)]*|[\w, ]+)", text):
        names |= {f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", imported)}
    names |= set(re.findall(r"(?<![\w./])(journal\.\w+)\(", text))
    for short, module in SHORT_NAMES.items():
        names |= {f"{module}.{name}" for name in re.findall(rf"(?<![\w./]){short}\.(\w+)\(", text)}
    return sorted(names)


def resolves(name: str) -> bool:
    """Return whether a name can be imported, or is a method of a client that is called ``journal``."""
    clients = ("journal.client:Journal.", "journal.sync:SyncJournal.")
    for candidate in (name, *(name.replace("journal.", client, 1) for client in clients)):
        with suppress(ImportError, AttributeError, ValueError):
            pkgutil.resolve_name(candidate)
            return True
    return False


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
