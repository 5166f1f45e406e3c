"""``synod retention``: how much history the journal keeps."""

import click

from cluster.status.nodes import of_retention
from cluster.syntax.sizes import size
from journal.client import Journal
from journal.model.retention import DISK_PERCENT, HOURS, KEY, Retention
from journal.status import NodeStatus
from synod.cli.common import Target, target_options, with_journal
from synod.cli.failures import misuse, unavailable
from synod.cli.options import Duration, Number, examples, option
from synod.cli.output import emit, emit_table


@click.group(epilog=examples("synod retention show", "synod retention set --hours 24"))
def retention() -> None:
    """Show or change how much history is kept."""


@retention.command(epilog=examples("synod retention show"))
@target_options
def show(target: Target) -> None:
    """Show each node's retention, and the age and size of its history."""
    statuses = with_journal(target, _statuses)
    rows = [
        (status.node, status.compacted, status.revision, size(status.history_bytes), status.retention or "?")
        for status in statuses
    ]
    columns = ("node", "oldest", "newest", "history", "retention")
    emit_table(target.as_json, {"nodes": [*map(_as_json, statuses)]}, columns, rows, right=columns[:-1])
    for problem in () if target.as_json else of_retention(statuses):
        click.echo(f"alarm: {problem}", err=True)


@retention.command(
    "set",
    epilog=examples(
        f"synod retention set                    {HOURS:g} hours, up to {DISK_PERCENT:g} % of a disk",
        "synod retention set --hours 720 --disk-percent 40",
        "synod retention set --forever          keep everything, and stop warning about it",
    ),
)
@target_options
@option(
    "--hours",
    type=Duration(0, 1_000_000, "hours"),
    help=f"Hours to keep; 0: no limit.  [default: {HOURS:g}, or none with --revisions]",
)
@option(
    "--revisions",
    type=click.IntRange(0, 2**62),
    metavar="N",
    help="Revisions to keep. With --hours, the longer retention applies.",
)
@option(
    "--disk-percent",
    type=Number(0, 100),
    metavar="PERCENT",
    help=f"Keep less if the history takes more of a node's disk; 0: no limit.  [default: {DISK_PERCENT:g}]",
)
@option("--forever", is_flag=True, help="Keep everything.")
def set_retention(
    target: Target, hours: float | None, revisions: int | None, disk_percent: float | None, forever: bool
) -> None:
    """Set the retention of the running cluster.

    Older history is deleted within seconds, permanently. An omitted option takes its default, not its
    previous value.
    """
    if forever and (hours, revisions, disk_percent) != (None, None, None):
        raise misuse("--forever keeps everything: it takes no other limit")
    wanted = Retention(is_chosen=True)
    if not forever:
        hours = (0.0 if revisions else HOURS) if hours is None else hours
        wanted = Retention(
            hours, revisions or 0, DISK_PERCENT if disk_percent is None else disk_percent, True
        )

    async def run(journal: Journal) -> None:
        await journal.put(KEY, wanted.pack(), label="set the retention")

    with_journal(target, run)
    emit(target.as_json, wanted._asdict(), f"the journal keeps {wanted}")


async def _statuses(journal: Journal) -> list[NodeStatus]:
    """Return the status of each node that answers."""
    await journal.revision()
    statuses = [status for status in (await journal.statuses()).values() if isinstance(status, NodeStatus)]
    if not statuses:
        raise unavailable("no node responds")
    return sorted(statuses, key=lambda status: status.node)


def _as_json(status: NodeStatus) -> dict[str, object]:
    return {
        "node": status.node,
        "compacted": status.compacted,
        "revision": status.revision,
        "history_bytes": status.history_bytes,
        "retention": status.retention and status.retention._asdict(),
    }
