"""``synod undelivered``: events that rules matched, and that have not reached their targets."""

from __future__ import annotations

import datetime
import time
from typing import TYPE_CHECKING

import click

from journal.text import printable
from synod.cli.common import Target, examples, print_from, target_options
from synod.cli.failures import CommandFailed, misuse
from synod.cli.output import emit_json, table

if TYPE_CHECKING:
    from collections.abc import Sequence

    from cluster.records.events import Delivery
    from cluster.state import At
    from journal.client import Journal


@click.command(
    epilog=examples(
        "synod undelivered                        what is being retried, and the dead letters",
        "synod undelivered --rule alarm --retry   send that rule's dead letters again",
    )
)
@target_options
@click.option("--rule", default="", metavar="NAME", help="Filter by rule.")
@click.option("--retry", is_flag=True, help="Send the dead letters again.")
@click.option("--drop", is_flag=True, help="Delete the dead letters.")
def undelivered(target: Target, rule: str, retry: bool, drop: bool) -> None:
    """List, retry or drop undelivered events."""
    from api.events.retries import revive
    from cluster.ops import near
    from cluster.records.events import DEAD, OUTBOX, RULES
    from journal.offers import Delete, Offer
    from synod.admin.names import names_below

    if retry and drop:
        raise misuse("--retry and --drop cannot be combined")

    async def act(journal: Journal) -> None:
        dead = await _failed(journal, DEAD, rule)
        waiting = [] if dead and (retry or drop) else await _failed(journal, OUTBOX, rule)
        if rule and not dead and not waiting and rule not in (rules := await names_below(journal, RULES)):
            raise CommandFailed(f"there is no rule {rule}{near(rule, rules)}")
        if not retry and not drop:
            _show([at.record for at in (*dead, *waiting)], target.as_json)
            return
        offers = [
            revive(at, time.time())
            if retry
            else Offer((Delete(at.record.dead_key),), label="drop a dead letter")
            for at in dead
            if drop or at.record.event
        ]
        count = sum(isinstance(verdict, int) for verdict in await journal.offer_many(offers))
        what = "retried" if retry else "dropped"
        if target.as_json:
            emit_json({what: count})
        else:
            click.echo(f"dead letters {what}: {count}")
        if count < len(dead):
            raise CommandFailed(
                f"{len(dead) - count} of {len(dead)} were not {what}: they have changed meanwhile, or their"
                " event was not kept",
                hint="`synod undelivered` lists them.",
            )

    print_from(target, act)


async def _failed(journal: Journal, prefix: bytes, rule: str) -> list[At[Delivery]]:
    from cluster.records.events import Delivery, readable
    from cluster.state import At
    from journal.offers import prefix_range

    return [
        At(delivery, at.mod)
        async for page in journal.scan_pages(*prefix_range(prefix))
        for _, at in page.items
        if (delivery := readable(Delivery, at.value)) and delivery.error and rule in ("", delivery.rule)
    ]


def _show(failed: Sequence[Delivery], as_json: bool) -> None:
    def when(seconds: float) -> str:
        return datetime.datetime.fromtimestamp(seconds).strftime("%Y-%m-%d %H:%M:%S")

    if as_json:
        emit_json({"undelivered": [{**one.to_map(), "dead": not one.retry_at} for one in failed]})
    elif not failed:
        click.echo("No delivery has failed.")
    else:
        rows = [
            (
                when(it.queued_at),
                it.rule,
                it.target,
                it.attempts,
                when(it.retry_at) if it.retry_at else "dead",
                printable(it.error),
            )
            for it in failed
        ]
        table(("matched", "rule", "target", "attempts", "next", "error"), rows, right=("attempts",))
