"""``synod put``, ``get``, ``scan`` and ``del``: single keys."""

import json
import sys
from collections.abc import Iterable
from typing import Any

import click

from journal.errors import JournalError
from journal.util.text import decode_text
from synod.cli.common import Target, once, print_from, target_options, with_journal
from synod.cli.failures import DONE, FAILED, CommandFailed, misuse, validating
from synod.cli.lease_ids import lease_json
from synod.cli.options import LeaseId, examples, key_bytes, option
from synod.cli.output import Listing, emit, emit_bytes, emit_json, emit_value, table, warn
from synod.cli.values import pack_map, to_json, to_text
lazy from journal.client import Journal
lazy from journal.connection import LINEARIZABLE, LOCAL, Consistency, at_least
lazy from journal.offers import Delete, DeleteRange, Mutation, Offer, Put, prefix_range
lazy from journal.versions import Record
lazy from synod.cli.offer import failed
lazy from synod.cli.reserved import refuse_own_records

at_option = option("--at", type=click.IntRange(0), metavar="REVISION", help="Read as of this revision.")
expect_option = option(
    "--expect",
    type=click.IntRange(0),
    metavar="REVISION",
    help="Only if the key's modification revision is this (0: only if it does not exist).",
)
label_option = option(
    "--label", default="", help="Label of the commit, shown by `synod tail` and in conflict errors."
)


def parse_consistency(text: str) -> Consistency:
    if text == "linearizable":
        return LINEARIZABLE
    if text == "local":
        return LOCAL
    if text.isascii() and text.isdigit():
        return at_least(int(text))
    raise click.BadParameter(f"expected linearizable, local or a revision, got {text!r}")


consistency_option = option(
    "--consistency",
    type=parse_consistency,
    default="linearizable",
    metavar="LEVEL",
    help="linearizable, local, or a minimum revision for the responding node.",
)


@click.command(
    epilog=examples(
        "synod put greeting hello",
        "synod put greeting hi --expect 0            only if it does not exist",
        "echo -n hello | synod put greeting -        the value from standard input",
        "synod put pool '{\"cpu\": 4096}' --map        a map, for `adjust`",
        "synod put alive yes --lease 4711            deleted when the lease expires",
    )
)
@target_options
@click.argument("key", type=key_bytes)
@click.argument("value", type=key_bytes)
@option("--map", "as_map", is_flag=True, help="VALUE is a JSON object; store it as a msgpack map.")
@option(
    "--lease", type=LeaseId(may_be_zero=True), metavar="ID", default=0, help="Attach the key to this lease."
)
@expect_option
@label_option
def put(
    target: Target, key: bytes, value: bytes, as_map: bool, lease: int, expect: int | None, label: str
) -> None:
    """Set a key.

    VALUE "-" is standard input. Prints the revision.
    """
    data = sys.stdin.buffer.read() if value == b"-" else value
    _offer_one(target, Put(key, _map(data) if as_map else data, lease), expect, label)


@click.command(
    "del",
    epilog=examples("synod del greeting", "synod del jobs/ --prefix", "synod del greeting --expect 41"),
)
@target_options
@click.argument("key", type=key_bytes)
@option("--prefix", is_flag=True, help="Delete all keys that begin with KEY, if there are at most 10,000.")
@option("--force", is_flag=True, help="Delete even Synod's own records, such as those under cluster/.")
@expect_option
@label_option
def delete(target: Target, key: bytes, prefix: bool, force: bool, expect: int | None, label: str) -> None:
    """Delete a key.

    Prints the revision, and with --prefix how many keys were deleted. Deleting a missing key is not an error.
    Exit code 2, without --force, if KEY or the prefix overlaps Synod's own records.
    """
    if prefix and expect is not None:
        raise click.UsageError("--expect applies to one key: it cannot be combined with --prefix.")
    start, end = prefix_range(key) if prefix else (key, key + b"\0")
    if not force:
        refuse_own_records(start, end)
    if not prefix:
        _offer_one(target, Delete(key), expect, label)
        return
    revision = submit(target, Offer((DeleteRange(start, end),), label=label))
    count = _count_keys(target, start, end, at=revision - 1)
    emit(target.as_json, {"revision": revision, "deleted": count}, f"revision {revision}")
    if count is not None and not target.as_json:
        warn(f"deleted {count:,} key{'s' * (count != 1)}")


def _count_keys(target: Target, start: bytes, end: bytes, at: int) -> int | None:
    """Return the number of keys in a range at a revision; None if that revision cannot be read."""

    async def count(journal: Journal) -> int:
        return sum([len(page.items) async for page in journal.scan_pages(start, end, at=at)])

    try:
        return with_journal(target, count, forever=True)
    except JournalError, CommandFailed:
        return None


@click.command(
    epilog=examples(
        "synod get greeting",
        "synod get greeting farewell          several keys, at one revision",
        "synod get greeting --at 17           as it was at revision 17",
        "synod get greeting --consistency local --json",
    )
)
@target_options
@click.argument("keys", type=key_bytes, nargs=-1, required=True)
@at_option
@consistency_option
def get(target: Target, keys: tuple[bytes, ...], at: int | None, consistency: Consistency) -> int:
    """Read keys.

    Prints only the value for one key, and a table for several. Exit code 1 if a key does not exist.
    """
    revision, records = once(target).get_many(keys, at=at, consistency=consistency)
    items = list(zip(keys, records, strict=True))
    present = [(key, record) for key, record in items if record is not None]
    if target.as_json:
        emit_json({"revision": revision, "records": [_record_json(item) for item in items]})
    elif present and len(keys) == 1:
        emit_value(present[0][1].value or b"")
    elif present:
        table(RECORD_COLUMNS, map(_record_row, present), right=RECORD_COLUMNS[2:])
    for key, record in items:
        if record is None:
            warn(f"{to_text(key)} does not exist at revision {revision}")
    return FAILED if len(present) < len(keys) else DONE


@click.command(
    epilog=examples(
        "synod scan                           everything",
        "synod scan jobs/                     every key that begins with jobs/",
        "synod scan --start a --end c         a <= key < c",
        "synod scan jobs/ --keys --limit 10",
        "synod scan jobs/ --at 17 --json",
    )
)
@target_options
@click.argument("prefix", default="")
@option("--start", help="First key, inclusive; not with PREFIX.")
@option("--end", help="Last key, exclusive; not with PREFIX.")
@option("--limit", type=click.IntRange(1), metavar="KEYS", help="Maximum number of keys.")
@option("--keys", "keys_only", is_flag=True, help="Print only the keys, one per line.")
@at_option
@consistency_option
def scan(
    target: Target,
    prefix: str,
    start: str | None,
    end: str | None,
    limit: int | None,
    keys_only: bool,
    at: int | None,
    consistency: Consistency,
) -> None:
    """List keys and values in order, at one revision."""
    if prefix and (start is not None or end is not None):
        raise click.UsageError("Give PREFIX, or --start and --end, not both.")
    bounds = prefix_range(key_bytes(prefix)) if prefix else (key_bytes(start or ""), key_bytes(end or ""))
    listing = Listing("records", _record_json, RECORD_COLUMNS, _record_row, RECORD_COLUMNS[2:])

    async def show(journal: Journal) -> None:
        pages = journal.scan_pages(*bounds, at=at, consistency=consistency, limit=limit)
        if keys_only and not target.as_json:
            async for page in pages:
                _print_keys(key for key, _ in page.items)
            return
        head: dict[str, int] = {}
        with listing.open(target.as_json, head) as add:
            async for page in pages:
                head.setdefault("revision", page.revision)
                add(page.items)

    print_from(target, show)


def _print_keys(keys: Iterable[bytes]) -> None:
    if sys.stdout.isatty():
        click.echo("".join(to_text(key) + "\n" for key in keys), nl=False)
    else:
        emit_bytes(b"".join(key + b"\n" for key in keys))


def submit(target: Target, offer: Offer) -> int:
    """Submit one offer; return its revision. Raises ``CommandFailed`` with its receipt if it is rejected."""
    verdict = once(target).offer(offer)
    if isinstance(verdict, int):
        return verdict

    raise failed(verdict)


def _offer_one(target: Target, mutation: Mutation, expect: int | None, label: str) -> None:
    key = getattr(mutation, "key", b"")
    conditions = () if expect is None else ((key, expect),)
    revision = submit(target, Offer((mutation,), expect=conditions, label=label))
    emit(target.as_json, {"revision": revision}, f"revision {revision}")


def _map(data: bytes) -> bytes:
    with validating("VALUE: is not valid JSON"):
        fields = json.loads(decode_text(data))
        if isinstance(fields, dict):
            return pack_map(fields, "VALUE")
    raise misuse(f"VALUE: --map takes a JSON object, not {data.decode(errors='replace')[:40]!r}")


def _record_json(item: tuple[bytes, Record | None]) -> dict[str, Any]:
    key, record = item
    if record is None:
        return {"key": to_json(key), "value": None}
    return {
        "key": to_json(key),
        "value": to_json(record.value or b""),
        "create": record.create,
        "mod": record.mod,
        "version": record.version,
        **lease_json(record.lease),
    }


RECORD_COLUMNS = ("key", "value", "created", "modified", "version", "lease")


def _record_row(item: tuple[bytes, Record]) -> tuple[object, ...]:
    key, record = item
    facts = (record.create, record.mod, record.version, record.lease or "-")
    return (to_text(key), to_text(record.value or b""), *facts)
