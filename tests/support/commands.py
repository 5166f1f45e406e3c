"""The commands' parameters, without running any command."""

from collections.abc import Iterator, Sequence
from typing import Any

import click

from synod.cli.app import app


def parameters(group: click.Group = app, path: str = "synod") -> Iterator[tuple[str, click.Parameter]]:
    """Yield every option and argument, after its command's name."""
    for name, command in group.commands.items():
        yield from ((f"{path} {name}", parameter) for parameter in command.params)
        if isinstance(command, click.Group):
            yield from parameters(command, f"{path} {name}")


def parsed(line: str | Sequence[str]) -> dict[str, Any]:
    """Return what a command gets of the words after ``synod``."""
    words, command = line.split() if isinstance(line, str) else list(line), app
    while words and words[0] in getattr(command, "commands", ()):
        command = command.commands[words.pop(0)]
    return command.make_context("synod", words).params
