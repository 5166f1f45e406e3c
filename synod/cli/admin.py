"""``synod transfer-leader`` and ``compact``: what an operator does now and then."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from synod.cli.common import Number, Target, examples, target_options, with_journal
from synod.cli.failures import REJECTED, UNAVAILABLE, CommandFailed
from synod.cli.output import emit_json, progress

if TYPE_CHECKING:
    from journal.client import Journal

ROUTED_WITHIN_S = 75.0
"""A running API records once a minute how far it has routed events."""
ASK_AGAIN_S = 0.5


@click.command(
    "transfer-leader", epilog=examples("synod transfer-leader", "synod transfer-leader 2       to node 2")
)
@target_options
@click.argument("node", type=click.IntRange(1, 2**32 - 1), required=False)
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
        raise CommandFailed(f"the transfer did not last: node {after} leads", code=UNAVAILABLE)
    if target.as_json:
        emit_json({"transferred": after != before, "to": node, "leader": after})
    else:
        click.echo(
            f"node {after} leads already" if after == before else f"leadership handed over to node {after}"
        )


@click.command(
    epilog=examples(
        "synod compact                 all history up to now",
        "synod compact --keep 10000    all but the last 10000 revisions",
        "synod compact 41              everything before revision 41",
    )
)
@target_options
@click.argument("revision", type=click.IntRange(1), required=False)
@click.option("--keep", type=click.IntRange(0), default=0, metavar="REVISIONS", help="Revisions to keep.")
@click.option(
    "--wait",
    "wait_s",
    type=Number(min=0),
    default=ROUTED_WITHIN_S,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for events that are not routed yet.",
)
@click.option("--force", is_flag=True, help="Do not wait for unrouted events: they are lost.")
def compact(target: Target, revision: int | None, keep: int, wait_s: float, force: bool) -> None:
    """Delete old history.

    Revisions below REVISION can no longer be read with --at. `synod retention` compacts automatically.
    """
    import trio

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
    if target.as_json:
        emit_json({"compacted": compacted})
    else:
        click.echo(f"history below revision {compacted} is forgotten" if compacted else "nothing to forget")
    if compacted < wanted:
        raise CommandFailed(
            f"revisions {compacted} to {wanted} were kept: event rules have not seen them within"
            f" {wait_s:g} s. Start an API and run `synod compact {wanted}`, or lose them with --force",
            code=REJECTED,
        )
