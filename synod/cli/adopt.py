"""``synod agent adopt``: moves the agents of a lost cluster to the one that replaces it."""

import time

import click

from cluster import offers
from cluster.ops import near
from cluster.records import Succession, UnknownTasks
from journal.client import Journal
from journal.status import NodeStatus
from synod.cli.common import Target, target_options, with_journal
from synod.cli.failures import CommandFailed
from synod.cli.options import examples, option, unknown_tasks_option
from synod.cli.output import emit, warn

STATUS_TIMEOUT_S = 2.0


@click.command(
    epilog=examples(
        "synod agent adopt prod                            unknown tasks keep running, and are listed",
        "synod agent adopt prod --unknown-tasks stop       unknown tasks are stopped",
    )
)
@target_options
@click.argument("old")
@unknown_tasks_option("What to do with running tasks that this cluster does not know.")
@option("--force", is_flag=True, help="Adopt even if this cluster was not restored from OLD.")
def adopt(target: Target, old: str, unknown_tasks: str, force: bool) -> None:
    """Adopt the agents and tasks of a replaced cluster.

    Run it once on the new cluster after a restore, with the id of the OLD one: agents never switch clusters
    by themselves. Each agent whose endpoints reach the new cluster joins within seconds, or at its next
    start. Tasks that both clusters know keep running.
    """

    async def record(journal: Journal) -> str:
        successor = (await journal.status()).cluster
        if not force and old != successor:
            await _check(journal, old, successor)
        said = Succession(
            successor=successor, unknown_tasks=UnknownTasks(unknown_tasks.upper()), said_at=time.time()
        )
        await journal.offer(offers.succeed(old, said))
        return successor

    successor = with_journal(target, record)
    fate = "keep running, outside any service" if unknown_tasks == "keep" else "are stopped"
    emit(
        target.as_json,
        {"old": old, "successor": successor, "unknown_tasks": unknown_tasks},
        f"{successor} replaces {old}: its agents can now join with their tasks",
        f"Tasks that {successor} does not know {fate}: see `synod ps`",
        "`synod instance list` shows which agents have joined.",
    )


async def _check(journal: Journal, old: str, successor: str) -> None:
    """Refuse an id that this cluster was not restored from, if it knows of which it was."""
    statuses = (await journal.statuses(timeout_s=STATUS_TIMEOUT_S)).values()
    origins = sorted({each.restored_from for each in statuses if isinstance(each, NodeStatus)} - {""})
    if not origins:
        warn(
            f"{successor} does not know which cluster it replaces, so the id {old} cannot be checked: it must"
            " be the one that the agents log in agent.waits"
        )
    elif old not in origins:
        raise CommandFailed(
            f"{successor} was not restored from {old}{near(old, origins)}",
            hint="Nothing was changed. --force adopts the agents of any cluster.",
        )
