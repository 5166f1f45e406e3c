"""The options of pools that programs take: a scheduler's ``--provider``, and a new machine's ``--pool``."""

import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

import click

from cluster.kinds import NAME
from synod.cli.failures import misuse
from synod.cli.options import option, options
lazy from cluster.records.pools import MACHINE_ATTRIBUTE, POOL_ATTRIBUTE


def parse_providers(given: Sequence[str]) -> dict[str, list[str]]:
    """Return each pool's command, whose program has an absolute path. Raises ``click.BadParameter``."""
    commands: dict[str, list[str]] = {}
    for text in given:
        pool, _, command = text.partition("=")
        try:
            words = shlex.split(command)
        except ValueError as error:
            raise click.BadParameter(f"{text!r}: {str(error).lower()}") from None
        if not words or not (pool == "*" or NAME.fullmatch(pool)):
            raise click.BadParameter(f"expected POOL=PROGRAM, with a pool's name or *; got {text!r}")
        if pool in commands:
            raise click.BadParameter(f"pool {pool} is given twice")
        if (program := shutil.which(words[0])) is None:
            raise click.BadParameter(f"{words[0]!r} is not an executable file")
        commands[pool] = [str(Path(program).absolute()), *words[1:]]
    return commands


providers_option = option(
    "--provider",
    "providers",
    multiple=True,
    metavar="POOL=PROGRAM",
    callback=lambda _context, _option, given: parse_providers(given),
    help="Program that starts and stops a pool's machines (docs/guides/pools.md); * stands for all other "
    "pools; repeatable.",
)


def checked_name(_context: click.Context, _option: click.Parameter, text: str | None) -> str:
    if text is not None and not NAME.fullmatch(text):
        raise click.BadParameter(f"expected 1 to 255 letters, digits, hyphens and underscores, got {text!r}")
    return text or ""


pool_options = options(
    option("--pool", metavar="POOL", callback=checked_name, help="Pool that this machine belongs to."),
    option(
        "--machine",
        metavar="NAME",
        callback=checked_name,
        help="With --pool, for a provider: the name under which the scheduler asked for this machine.",
    ),
)


def pool_attributes(pool: str, machine: str) -> dict[str, str]:
    """Return the attributes that ``pool_options`` stand for."""
    if machine and not pool:
        raise misuse("--machine needs --pool")
    return {name: value for name, value in ((POOL_ATTRIBUTE, pool), (MACHINE_ATTRIBUTE, machine)) if value}
