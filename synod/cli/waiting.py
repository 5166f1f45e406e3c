"""``synod status --wait``: return when the nodes that were asked are ready, for scripts."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import click

from synod.cli.common import Number
from synod.cli.output import progress

if TYPE_CHECKING:
    from synod.local.cluster import NodeView

WAIT_S = 60.0
LOOK_S = 0.25

wait_option = click.option(
    "--wait",
    "wait_s",
    type=Number(min=0),
    is_flag=False,
    flag_value=WAIT_S,
    metavar="[SECONDS]",
    help="Wait until all queried nodes (of a local cluster: all running ones) follow the same leader "
    f"and have caught up; exit code 3 on timeout.  [without SECONDS: {WAIT_S:g}]",
)


def wait_ready(
    look: Callable[[], Sequence[NodeView]], wait_s: float | None, quiet: bool
) -> tuple[Sequence[NodeView], str]:
    """Look until the nodes are ready, or ``wait_s`` are over; return them, and what was missing then. None:
    look once, whatever is missing."""
    if wait_s is None:
        return look(), ""
    from synod.local.view import what_is_missing

    deadline = time.monotonic() + wait_s
    with progress("waiting", quiet=quiet) as tell:
        while True:
            views = look()
            missing = what_is_missing(views).replace("node 0 ", "a node ")  # its number is not known
            if not missing or time.monotonic() >= deadline:
                return views, missing
            tell(missing)
            time.sleep(LOOK_S)
