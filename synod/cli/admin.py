"""``synod transfer-leader`` and ``compact``: occasional maintenance commands."""

import click
import trio

from journal.client import Journal
from synod.cli.common import Target, target_options, with_journal
from synod.cli.failures import rejected, unavailable
from synod.cli.options import NODE, Duration, examples, option
from synod.cli.output import emit, progress

ROUTED_WITHIN_S = 75.0
"""A running API records once a minute how far it has routed events."""
ASK_AGAIN_S = 0.5


@click.command(
    "transfer-leader", epilog=examples("synod transfer-leader", "synod transfer-leader 2       to node 2")
)
@target_options
@click.argument("node", type=NODE, required=False)
def transfer_leader(target: Target, node: int | None) -> None:
    """Transfer leadership to another node.

    Without NODE, the most up-to-date node takes over. Offers pause briefly.
    """

    async def run(journal: Journal) -> tuple[int, int]:
        before = await journal.leader()
        await journal.transfer_leadership(node)
        return before, await journal.leader()

    before, after = with_journal(target, run)
    if node not in (None, after) or (node is None and after == before):
        raise unavailable(f"the transfer did not hold: node {after} is the leader")
    text = (
        f"node {after} is already the leader"
        if after == before
        else f"leadership transferred to node {after}"
    )
    emit(target.as_json, {"transferred": after != before, "to": node, "leader": after}, text)


@click.command(
    epilog=examples(
        "synod compact                 all history up to now",
        "synod compact --keep 10000    all but the last 10000 revisions",
        "synod compact 41              everything before revision 41",
    )
)
@target_options
@click.argument("revision", type=click.IntRange(1), required=False)
@option("--keep", type=click.IntRange(0), default=0, metavar="REVISIONS", help="Revisions to keep.")
@option(
    "--wait",
    "wait_s",
    type=Duration(min=0),
    default=ROUTED_WITHIN_S,
    help="How long to wait for events that are not routed yet.",
)
@option("--force", is_flag=True, help="Do not wait for unrouted events: they are lost.")
def compact(target: Target, revision: int | None, keep: int, wait_s: float, force: bool) -> None:
    """Delete old history.

    Revisions below REVISION can no longer be read with --at. The nodes delete them in the background, so disk
    space returns later. `synod retention` compacts automatically.
    """

    async def run(journal: Journal) -> tuple[int, int]:
        wanted = revision or 0
        if revision is None or keep:
            before_kept = max(await journal.revision() - keep, 0)
            wanted = min(revision or before_kept, before_kept)
        compacted = await journal.compact(wanted, force=force) if wanted else 0
        deadline = trio.current_time() + wait_s
        if compacted < wanted:
            with progress("waiting for event rules, up to a minute", quiet=target.as_json):
                while compacted < wanted and trio.current_time() < deadline:
                    await trio.sleep(ASK_AGAIN_S)
                    compacted = await journal.compact(wanted)
        return wanted, compacted

    wanted, compacted = with_journal(target, run, forever=True)
    text = f"history below revision {compacted} is compacted; the nodes delete it in the background"
    emit(target.as_json, {"compacted": compacted}, text if compacted else "nothing to compact")
    if compacted < wanted:
        raise rejected(
            f"revisions {compacted} to {wanted} were kept: event rules have not seen them within"
            f" {wait_s:g} s. Start an API and run `synod compact {wanted}`, or lose them with --force"
        )
