"""``synod undelivered``: events that rules matched, and that have not reached their targets."""

import time
from collections.abc import Sequence

import click

from cluster.ops import near
from cluster.records.events import BUS_RULES, DEAD, OUTBOX, RULES, Delivery, readable
from cluster.state import At
from journal.client import Journal
from journal.offers import Delete, Offer, prefix_range
from journal.util.text import printable
from synod.api.events.retries import revive
from synod.cli.common import Target, target_options, with_journal
from synod.cli.failures import CommandFailed, misuse
from synod.cli.options import examples, option
from synod.cli.output import Listing, clock, emit
from synod.cli.webhook import names_below


@click.command(
    epilog=examples(
        "synod undelivered                        what is being retried, and the dead letters",
        "synod undelivered --rule alarm --retry   send that rule's dead letters again",
    )
)
@target_options
@option("--rule", "rules", multiple=True, metavar="[BUS/]NAME", help="Filter by rule; repeatable.")
@option("--retry", is_flag=True, help="Send the dead letters again.")
@option("--drop", is_flag=True, help="Delete the dead letters.")
def undelivered(target: Target, rules: Sequence[str], retry: bool, drop: bool) -> None:
    """List, retry or drop undelivered events."""
    if retry and drop:
        raise misuse("--retry and --drop cannot be combined")

    async def act(journal: Journal) -> None:
        dead = await _failed(journal, DEAD, rules)
        waiting = [] if dead and (retry or drop) else await _failed(journal, OUTBOX, rules)
        for rule in sorted({*rules} - {"", *(at.record.rule for at in (*dead, *waiting))}):
            if rule not in (known := await _rule_names(journal)):
                raise CommandFailed(f"there is no rule {rule}{near(rule, known)}")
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
        emit(target.as_json, {what: count}, f"dead letters {what}: {count}")
        if count < len(dead):
            raise CommandFailed(
                f"{len(dead) - count} of {len(dead)} were not {what}: they changed concurrently, or their"
                " event was not kept",
                hint="`synod undelivered` lists them.",
            )

    with_journal(target, act, forever=True)


async def _rule_names(journal: Journal) -> list[str]:
    return [*await names_below(journal, RULES), *await names_below(journal, BUS_RULES)]


async def _failed(journal: Journal, prefix: bytes, rules: Sequence[str]) -> list[At[Delivery]]:
    return [
        At(delivery, at.mod)
        async for page in journal.scan_pages(*prefix_range(prefix))
        for _, at in page.items
        if (delivery := readable(Delivery, at.value)) and delivery.error
        if not any(rules) or delivery.rule in rules
    ]


def _show(failed: Sequence[Delivery], as_json: bool) -> None:
    def row(it: Delivery) -> tuple[object, ...]:
        retry = clock(it.retry_at, "%F %T") if it.retry_at else "dead"
        return clock(it.queued_at, "%F %T"), it.rule, it.target, it.attempts, retry, printable(it.error)

    def document(it: Delivery) -> dict[str, object]:
        return {**it.to_map(), "dead": not it.retry_at}

    columns = ("matched", "rule", "target", "attempts", "next", "error")
    with Listing("undelivered", document, columns, row, ("attempts",), "No delivery has failed.").open(
        as_json, {}
    ) as add:
        add(failed)
