"""The options of ``synod up`` for the programs of ``synod.local.kinds.DIALECTS``."""

from collections.abc import Iterator
from typing import Any

from synod.cli.options import PORT, option, options
from synod.local.dialects import PLAINTEXT, ports_option
from synod.local.kinds import DIALECTS


def _options() -> Iterator[Any]:
    for name, program in DIALECTS.items():
        count, usual = len(program.ports), " ".join(map(str, program.ports.values()))
        words = [flag.removeprefix("--").removesuffix("-listen").upper() for flag in program.ports]
        these = "these ports" if count > 1 else "this port"
        yield option(
            f"--{name}/--no-{name}", default=None, help=f"Serve {program.serves}. Kept across restarts."
        )
        yield option(
            ports_option(name),
            f"{name}_ports",
            type=PORT,
            nargs=count,
            metavar=" ".join(words) if count > 1 else "PORT",
            help=f"Serve {program.title} on {these}.  [default: {usual}]",
        )
    titles = ", ".join(f"--{name}" for name in DIALECTS)
    yield option(
        f"{PLAINTEXT}/--no-allow-plaintext",
        default=None,
        help=f"With --tls require: serve HTTP too for {titles}; access keys are still required."
        " Kept across restarts.",
    )


dialect_options = options(*_options())


def take_dialects(
    given: dict[str, Any],
) -> list[tuple[str, bool | None, tuple[int, ...] | None, bool | None]]:
    """Remove these options from ``given``; return the arguments of ``plan_dialect`` for each program."""
    plaintext = given.pop("allow_plaintext")
    taken = [(name, given.pop(name), given.pop(f"{name}_ports")) for name in DIALECTS]
    return [
        (name, wanted, (ports,) if isinstance(ports, int) else ports, plaintext)
        for name, wanted, ports in taken
    ]
