"""``synod version``, ``help`` and ``completion``: the command line about itself."""

import platform

import click
from click.shell_completion import get_completion_class

from synod import __version__
from synod.cli.options import examples, json_option
from synod.cli.output import emit

SHELLS = ("bash", "zsh", "fish")


@click.command(epilog=examples("synod version", "synod version --json"))
@json_option
def version(as_json: bool) -> None:
    """Print this command's version.

    `synod status` shows those of a cluster's processes.
    """
    python = platform.python_version()
    emit(as_json, {"version": __version__, "python": python}, f"synod {__version__} (Python {python})")


def _find(root: click.Context, names: tuple[str, ...]) -> click.Context:
    """Return the context of the command at a path. Raises ``click.UsageError``."""
    context = root
    for name in names:
        if not isinstance(context.command, click.Group):
            raise click.UsageError(f"`{context.command_path}` has no subcommand {name!r}.", context)
        _, command, _ = context.command.resolve_command(context, [name])
        if command is None:  # while completing, click raises nothing
            raise click.UsageError(f"No such command {name!r}.", context)
        context = click.Context(command, context, name)
    return context


def _subcommands(context: click.Context, _parameter: click.Parameter, start: str) -> list[str]:
    try:
        command = _find(context.find_root(), context.params["names"] or ()).command
    except click.UsageError:
        return []
    names = command.commands if isinstance(command, click.Group) else ()
    return [name for name in names if name.startswith(start)]


@click.command("help", epilog=examples("synod help", "synod help service create"))
@click.argument("names", nargs=-1, metavar="[COMMAND]…", shell_complete=_subcommands)
@click.pass_context
def help_(context: click.Context, names: tuple[str, ...]) -> None:
    """Show a command's help."""
    click.echo(_find(context.find_root(), names).get_help())


@click.command(
    epilog=examples(
        'eval "$(synod completion bash)"        in ~/.bashrc',
        'eval "$(synod completion zsh)"         in ~/.zshrc, after compinit',
        "synod completion fish > ~/.config/fish/completions/synod.fish",
    )
)
@click.argument("shell", type=click.Choice(SHELLS))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the completion script for a shell.

    It completes commands, options, and the names of services and tasks.
    """
    kind = get_completion_class(shell)
    assert kind is not None
    click.echo(kind(context.find_root().command, {}, "synod", "_SYNOD_COMPLETE").source())
