"""Options of ``synod machine create`` and ``synod join`` for a worker's traits, such as zone and GPUs."""

import difflib
import os
import re
from collections.abc import Iterable, Mapping
from typing import Any

import click

from synod.cli.failures import misuse
from synod.cli.options import option, options, parse_pairs
from synod.machine.plan import MACHINE_ATTRIBUTE, WORKER, ZONE_ATTRIBUTE, Machine
lazy from agent.net.tunnel import why_unavailable

GPUS_MAX = 1024
_NAME = re.compile(r"[A-Za-z0-9_./-]{1,128}")
_VALUE = re.compile(r"([A-Za-z0-9_./:@-]([A-Za-z0-9_./:@ -]{0,126}[A-Za-z0-9_./:@-])?)?")
_ZONE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")

Traits = Mapping[str, Any]
"""Fields of a ``Machine``, as the options give them. None: not given."""


def _zone(text: str) -> str:
    if not _ZONE.fullmatch(text):
        raise click.BadParameter(f"expected up to 63 letters, digits and _.-, such as eu-1a; got {text!r}")
    return text


def _attributes(_context: click.Context, _option: click.Parameter, given: Iterable[str]) -> Any:
    pairs = parse_pairs(given)
    for name, value in pairs.items():
        if not _NAME.fullmatch(name):
            raise click.BadParameter(f"expected a name of up to 128 letters, digits and _./-, got {name!r}")
        if not _VALUE.fullmatch(value):
            hint = ". Repeat the option for each attribute" if "=" in value else ""
            raise click.BadParameter(
                f"{name}: expected up to 128 letters, digits, inner spaces and _./:@-, got {value!r}{hint}"
            )
        if difflib.get_close_matches(name, [ZONE_ATTRIBUTE], cutoff=0.85):
            raise click.BadParameter(f"{name}: set the zone with --zone")
        if name == MACHINE_ATTRIBUTE or name.startswith("synod."):
            raise click.BadParameter(f"{name} is reserved: Synod sets `{MACHINE_ATTRIBUTE}` and `synod.*`")
    return tuple(f"{name}={value}" for name, value in pairs.items()) or None


def _wireguard(_context: click.Context, _option: click.Parameter, mode: str | None) -> str | None:
    # others are told that the command needs root
    if mode == "always" and os.geteuid() == 0 and (why_not := why_unavailable()):
        raise click.BadParameter(why_not)
    return mode


trait_options = options(
    option("--zone", type=_zone, metavar="ZONE", help="A worker's zone.  [default: the cloud's, else local]"),
    option(
        "--attributes",
        multiple=True,
        callback=_attributes,
        metavar="NAME=VALUE",
        help="A worker's attribute for placement constraints; repeatable.",
    ),
    option("--gpus", type=click.IntRange(0, GPUS_MAX), help="Number of GPUs that a worker offers."),
    option(
        "--wireguard",
        type=click.Choice(["auto", "always", "off"]),
        callback=_wireguard,
        help="When to encrypt traffic to other machines' tasks; 'auto': only where direct routes fail."
        "  [default: always in a new cluster, else the cluster's]",
    ),
    option(
        "--dynamic-ports",
        type=click.Choice(["private", "public"]),
        help="Who reaches a worker's dynamic host ports: only the cluster, or everybody.  [default: private]",
    ),
    option(
        "--no-confine/--confine",
        default=None,
        help="Allow a worker's tasks host paths and privileges. Whoever may run one, except a tenant, can"
        " then take over the machine, and on a server the cluster.  [default: confine]",
    ),
)


def given_in(traits: Traits) -> dict[str, Any]:
    return {name: value for name, value in traits.items() if value is not None}


def with_traits(machine: Machine, traits: Traits) -> Machine:
    """Return a machine with the traits that are given. It keeps the others."""
    given = given_in(traits)
    if (of_worker := given.keys() - {"wireguard"}) and WORKER not in machine.wanted:
        raise misuse(f"--{min(of_worker).replace('_', '-')} is for the role worker")
    return machine._replace(**given)
