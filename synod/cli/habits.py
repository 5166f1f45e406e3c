"""Synonyms and hints for users who type Docker's commands and arguments."""

import click

lazy from synod.jobs.slurm import replacement_of

_SYNONYMS = {"ls": "list", "inspect": "show", "remove": "rm"}
_SERVICE = "A service has ports and volumes: see `synod help service create`."
_CREATE = "Write: synod service create NAME --image IMAGE, or for a plain process: NAME -- COMMAND"
_CPU = "--cpu counts in 1024ths of a core: 512 is half a core."
_EXPOSE = "Routes are added and removed with `synod expose`; --port changes the container's port."
_HINTS = {
    "service": {
        "ps": "Use `synod service show NAME`, or `synod ps`.",
        "logs": "Use `synod logs --service NAME`.",
    },
    "service create": {"--name": _CREATE, "--image": _CREATE, "--mount": "Use -v SOURCE:PATH."},
    "service update": {
        **dict.fromkeys(("-p", "--publish", "--publish-add", "--publish-rm", "--expose"), _EXPOSE),
        "--rollback": "Use `synod service rollback NAME`.",
    },
    "service scale": {"count": "Write: synod service scale NAME COUNT"},
    "run": {
        "--rm": "Leave it out: containers are removed after they have stopped.",
        **dict.fromkeys(("-d", "--detach"), "Leave it out: without -i or --wait, it returns at once."),
        **dict.fromkeys(("-p", "--publish", "-v", "--volume", "--name"), _SERVICE),
        **dict.fromkeys(("-w", "--workdir"), "Use --cwd."),
    },
}
"""By command, for an unknown option or subcommand, or a missing parameter."""


class Synonyms(click.Group):
    """A group whose subcommands have Docker's names too."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, _SYNONYMS.get(cmd_name, cmd_name))


class ImageOrCommand(click.Command):
    """A command that needs ``--image``, or a command after ``--``. To Docker, a bare word is an image."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        has_command = "--" in args[:-1]
        rest = super().parse_args(ctx, args)
        if ctx.params.get("image") is None and not has_command and not ctx.resilient_parsing:
            raise click.MissingParameter(
                ctx=ctx, param=next(param for param in self.params if param.name == "image")
            )
        return rest


def hint_for(error: click.UsageError) -> str:
    """Return what the user probably meant; empty if that is not known."""
    if error.ctx is None:
        return ""
    hints = _HINTS.get(error.ctx.command_path.partition(" ")[2], {})
    names = {each.name for each in error.ctx.command.params}
    reserves = "cpu" in names and error.ctx.command.name != "autoscale"  # whose --cpu is a percentage
    match error:
        case click.NoSuchOption(option_name="--cpus" | "--limit-cpu" | "--reserve-cpu") if reserves:
            return _CPU
        case click.NoSuchOption(option_name=name) if "arguments" in names and (hint := _for_sbatch(name)):
            return hint
        case click.NoSuchOption():
            own = "If it is an option of COMMAND, put -- before COMMAND." if "command" in names else ""
            own = own or (
                "If it is an option of the script, put -- before FILE." if "arguments" in names else ""
            )
            return hints.get(error.option_name, own)
        case click.MissingParameter(param=click.Parameter(opts=[name, *_])):
            return hints.get(name, "")
        case click.BadParameter(param=click.Parameter(name="cpu")) if reserves:
            return _CPU
    return next((hint for name, hint in hints.items() if f"No such command {name!r}" in error.message), "")


def _for_sbatch(option: str) -> str:
    """Return what replaces an option of sbatch on the command line; empty for any other option."""
    if not (replacement := replacement_of(option)):
        return ""
    if option.startswith("--"):
        return f"{replacement}. After --, it would only be an argument of the script."
    return f"{replacement}. Only if it is the script's own option, put -- before FILE."
