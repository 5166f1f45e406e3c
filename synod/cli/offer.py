"""``synod offer``: transactions with conditions, as JSON."""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

import click

from journal.client import Journal, OffersUnresolved, OfferUnknown
from journal.connection import NotTrusted
from journal.errors import InvalidRequest, JournalError, PermissionDenied, SpaceFull, Unavailable
from journal.limits import FOLD_DELETE_RANGE_KEYS_MAX, FOLD_SCAN_RECORDS_MAX
from journal.offers import Delete, DeleteRange, Offer, Put, Reason, Rejected, Verdict
from synod.cli.common import Target, read_input, target_options, with_journal
from synod.cli.failures import (
    DONE,
    FREE_SPACE,
    SEE_STATUS,
    UNAVAILABLE,
    CommandFailed,
    misuse,
    rejected,
    unavailable,
    validating,
)
from synod.cli.offer_json import parse_offers
from synod.cli.options import examples, option
from synod.cli.output import json_list
from synod.cli.reserved import refuse_own_records
from synod.cli.values import to_json
from synod.files.json_text import decode

TOGETHER_MAX = 1_000
"""Offers whose verdicts are waited for, and printed, at once."""


@click.command(
    epilog=examples(
        "synod offer transfer.json",
        """echo '{"mutations": [{"put": "a", "value": "1"}]}' | synod offer""",
        "",
        "An offer, or several (a list, or JSON lines), each with its own verdict. All fields but",
        "mutations may be left out; conditions must hold, or the offer is rejected with a receipt:",
        "",
        '{"label": "deploy 7",',
        ' "at": 41, "reads": ["config"], "prefixes": ["locks/"],       unchanged since revision 41',
        ' "expect": {"leader": 0},                                    0: must not exist',
        ' "mutations": [',
        '   {"put": "leader", "value": "me", "lease": 99},',
        '   {"delete": "old"},  {"delete_range": ["tmp/", "tmp0"]},',
        '   {"adjust": "pool", "deltas": {"cpu": -2}, "minimum": {"cpu": 0}},',
        '   {"add": "pool", "field": "ports", "members": [8080]},  {"remove": …},',
        '   {"lease_grant": 99, "ttl_ms": 5000},  {"lease_revoke": 98}]}',
        "",
        'Bytes that are not text: {"base64": "…"}; a map for adjust: {"msgpack": {"cpu": 4}}.',
        "",
        "synod tail jobs/ --after 0 --limit 9 --json > nine.jsonl    commits can be replayed as offers:",
        "synod offer nine.jsonl --endpoints 10.0.1.1:7401            apply the same changes elsewhere",
    )
)
@target_options
@click.argument("file", type=click.Path(allow_dash=True, dir_okay=False), default="-")
@option("--force", is_flag=True, help="Allow a delete_range that overlaps Synod's own records.")
def offer(target: Target, file: str, force: bool) -> int:
    """Submit transactions (offers) from JSON.

    FILE "-", the default, is standard input. Exit code 2 if any is rejected; its receipt names the failed
    condition and the conflicting commit.
    """
    data, source = read_input(file)
    with validating(hint="See `synod offer --help` for the format."):
        offers = parse_offers(decode(data, source), source)
    for mutation in (mutation for each in offers for mutation in each.mutations):
        if isinstance(mutation, DeleteRange) and not force:
            refuse_own_records(mutation.start, mutation.end)
    return with_journal(target, lambda journal: _submit_all(journal, offers, target.as_json), forever=True)


async def _submit_all(journal: Journal, offers: Sequence[Offer], as_json: bool) -> int:
    """Submit offers in their order, print each verdict when it is known, and return the exit code."""
    index, codes = 0, {DONE}
    with json_list({}, "verdicts") if as_json else contextlib.nullcontext() as add:
        for together in in_order(offers):
            if UNAVAILABLE in codes:
                why = "not submitted: the outcome of an earlier offer is unknown"
                verdicts: Sequence[Verdict | JournalError] = [Unavailable(why)] * len(together)
            else:
                verdicts = await _submit(journal, together)
                codes |= {failed(verdict).code for verdict in verdicts if not isinstance(verdict, int)}
            if add is not None:
                add(map(verdict_json, verdicts))
            else:
                for number, verdict in enumerate(verdicts, index):
                    click.echo((f"offers[{number}]: " if len(offers) > 1 else "") + _verdict_text(verdict))
            index += len(verdicts)
    return max(codes)  # the worst of them: misuse before unavailable before rejected


def in_order(offers: Sequence[Offer]) -> Iterator[Sequence[Offer]]:
    """Part a list into what may be on its way together.

    When a leader fails, offers that are on their way may be decided in another order. Conditions see to
    themselves; of two plain writes of one key the later one waits until the earlier one is decided.
    """
    together: list[Offer] = []
    written: set[bytes] = set()
    for offer in offers:
        keys: set[bytes] = set()
        if not (offer.reads or offer.ranges or offer.expect):
            keys = {each.key for each in offer.mutations if isinstance(each, (Put, Delete))}
        if len(together) == TOGETHER_MAX or not keys.isdisjoint(written):
            yield together
            together, written = [], set()
        together.append(offer)
        written |= keys
    yield together


_LIMIT_ADVICE = {
    "FOLD_DELETE_RANGE_KEYS_MAX": (
        f"A range or prefix may delete at most {FOLD_DELETE_RANGE_KEYS_MAX:,} keys: narrow it."
    ),
    "FOLD_SCAN_RECORDS_MAX": (
        f"The range has over {FOLD_SCAN_RECORDS_MAX:,} keys, counting deleted ones. Narrow it, or retry in a"
        " minute if the leader has just been upgraded or replaced: it may still be indexing."
    ),
}


def failed(verdict: Verdict | JournalError) -> CommandFailed:
    """Return the fault that stands for a verdict which is not a revision."""
    if isinstance(verdict, Rejected):
        advice = "Read the current values and retry."
        if verdict.reason is Reason.LEASE:
            advice = "`synod lease list` lists the leases."
        elif verdict.reason is Reason.LIMIT and verdict.field.startswith(("quota_", "reserved_")):
            advice = "`synod quota list --apps` shows an operator what each application uses."
        elif verdict.reason is Reason.LIMIT:
            advice = _LIMIT_ADVICE.get(
                verdict.field, "Do less at once: docs/reference/options.md has the limits."
            )
        return rejected(f"rejected: {verdict}", f"Nothing was changed. {advice}")
    if isinstance(verdict, InvalidRequest):
        return misuse(str(verdict))
    if isinstance(verdict, (PermissionDenied, NotTrusted)):
        return CommandFailed(str(verdict))
    if isinstance(verdict, OfferUnknown):
        hint = "It may or may not have taken effect: read before you repeat it."
        return unavailable(str(verdict), hint)
    return unavailable(str(verdict), FREE_SPACE if isinstance(verdict, SpaceFull) else SEE_STATUS)


def verdict_json(verdict: Verdict | JournalError) -> dict[str, Any]:
    """Return a verdict for programs: accepted, rejected, unknown, or not_submitted (and never will be)."""
    if isinstance(verdict, int):
        return {"verdict": "accepted", "revision": verdict}
    if isinstance(verdict, Rejected):
        return {"verdict": "rejected", **_receipt_json(verdict)}
    kind = "unknown" if isinstance(verdict, OfferUnknown) else "not_submitted"
    return {"verdict": kind, "why": str(verdict)}


def _receipt_json(receipt: Rejected) -> dict[str, Any]:
    facts: dict[str, Any] = {
        "reason": receipt.reason.value,
        "where": receipt.where,
        "key": to_json(receipt.key),
        "revision": receipt.revision,
        "label": receipt.label,
        "field": receipt.field,
        "actual": receipt.actual,
        "value": None if receipt.value is None else to_json(receipt.value),
        "message": str(receipt),
    }
    return {name: fact for name, fact in facts.items() if fact not in (None, "")}


def _verdict_text(verdict: Verdict | JournalError) -> str:
    if isinstance(verdict, int):
        return f"accepted at revision {verdict}"
    return str(failed(verdict))


async def _submit(journal: Journal, offers: Sequence[Offer]) -> Sequence[Verdict | JournalError]:
    try:
        return await journal.offer_many(offers)
    except OffersUnresolved as unresolved:
        return unresolved.verdicts
