"""``synod agent adopt``: the agents of a cluster that is gone come over to the one in its place."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import click

from synod.cli.common import Target, examples, target_options, with_journal
from synod.cli.failures import CommandFailed
from synod.cli.output import emit_json

if TYPE_CHECKING:
    from journal.client import Journal

STATUS_TIMEOUT_S = 2.0


@click.command(
    epilog=examples(
        "synod agent adopt prod                            unknown tasks keep running, and are listed",
        "synod agent adopt prod --unknown-tasks stop       unknown tasks are stopped",
    )
)
@target_options
@click.argument("old")
@click.option(
    "--unknown-tasks",
    type=click.Choice(["keep", "stop"]),
    default="keep",
    show_default=True,
    help="What to do with running tasks that this cluster does not know.",
)
@click.option("--force", is_flag=True, help="Adopt even if this cluster was not restored from OLD.")
def adopt(target: Target, old: str, unknown_tasks: str, force: bool) -> None:
    """Adopt the agents and tasks of a replaced cluster.

    Run it once on the new cluster after a restore, with the id of the OLD one: agents never switch clusters
    by themselves. Each agent whose endpoints reach the new cluster joins within seconds, or at its next
    start. Tasks that both clusters know keep running.
    """
    from cluster import offers
    from cluster.records import Succession, UnknownTasks

    async def say(journal: Journal) -> str:
        successor = (await journal.status()).cluster
        if not force and old != successor:
            await _check(journal, old, successor)
        said = Succession(
            successor=successor, unknown_tasks=UnknownTasks(unknown_tasks.upper()), said_at=time.time()
        )
        await journal.offer(offers.succeed(old, said))
        return successor

    successor = with_journal(target, say)
    if target.as_json:
        emit_json({"old": old, "successor": successor, "unknown_tasks": unknown_tasks})
        return
    become = "run on, as tasks of no service" if unknown_tasks == "keep" else "are stopped"
    click.echo(f"{successor} takes the place of {old}: its agents may come over with their tasks")
    click.echo(f"Those that {successor} does not know {become}: see `synod ps`")
    click.echo("`synod instance list` shows which agents have come.")


async def _check(journal: Journal, old: str, successor: str) -> None:
    """Refuse an id that this cluster was not restored from, if it knows of which it was."""
    from cluster.ops import near
    from journal.status import NodeStatus

    statuses = (await journal.statuses(timeout_s=STATUS_TIMEOUT_S)).values()
    origins = sorted({each.restored_from for each in statuses if isinstance(each, NodeStatus)} - {""})
    if not origins:
        click.echo(
            f"synod: {successor} does not know what it replaces, so the id {old} cannot be checked: it must"
            " be the one that the agents log in agent.waits",
            err=True,
        )
    elif old not in origins:
        raise CommandFailed(
            f"{successor} was not restored from {old}{near(old, origins)}",
            hint="Nothing was changed. --force adopts the agents of any cluster.",
        )
