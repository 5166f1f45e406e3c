"""``synod put``, ``get``, ``scan`` and ``del``: single keys."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import click

from synod.cli.common import Target, examples, once, print_from, target_options
from synod.cli.failures import FAILED, misuse
from synod.cli.output import emit_bytes, emit_json, json_list, table

if TYPE_CHECKING:
    from journal.client import Journal
    from journal.client.reads import Pages
    from journal.connection import Consistency
    from journal.offers import Mutation
    from journal.versions import Record

consistency_option = click.option(
    "--consistency",
    default="linearizable",
    show_default=True,
    metavar="LEVEL",
    help="linearizable, local, or a minimum revision for the responding node.",
)
at_option = click.option("--at", type=click.IntRange(0), metavar="REVISION", help="Read as of this revision.")
expect_option = click.option(
    "--expect",
    type=click.IntRange(0),
    metavar="REVISION",
    help="Only if the key's modification revision is this (0: only if it does not exist).",
)
label_option = click.option(
    "--label", default="", help="Label of the commit, shown in tails and in others' receipts."
)


def parse_consistency(text: str) -> Consistency:
    from journal.connection import LINEARIZABLE, LOCAL, at_least

    if text == "linearizable":
        return LINEARIZABLE
    if text == "local":
        return LOCAL
    if text.isascii() and text.isdigit():
        return at_least(int(text))
    raise click.BadParameter(
        f"expected linearizable, local or a revision, got {text!r}", param_hint="'--consistency'"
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
@click.argument("key")
@click.argument("value")
@click.option("--map", "as_map", is_flag=True, help="VALUE is a JSON object; store it as a msgpack map.")
@click.option("--lease", type=click.IntRange(0), default=0, help="Attach the key to this lease.")
@expect_option
@label_option
def put(
    target: Target, key: str, value: str, as_map: bool, lease: int, expect: int | None, label: str
) -> None:
    """Set a key.

    VALUE "-" is standard input. Prints the revision.
    """
    from journal.offers import Put

    data = sys.stdin.buffer.read() if value == "-" else value.encode("utf-8", "surrogateescape")
    if as_map:
        data = _map(data)
    _offer_one(target, Put(key_bytes(key), data, lease), expect, label)


@click.command(
    "del",
    epilog=examples("synod del greeting", "synod del jobs/ --prefix", "synod del greeting --expect 41"),
)
@target_options
@click.argument("key")
@click.option("--prefix", is_flag=True, help="Delete every key that begins with KEY.")
@expect_option
@label_option
def delete(target: Target, key: str, prefix: bool, expect: int | None, label: str) -> None:
    """Delete a key.

    Prints the revision. Deleting a missing key is not an error.
    """
    from journal.offers import Delete, DeleteRange, prefix_range

    if prefix and expect is not None:
        raise click.UsageError("--expect applies to one key: it cannot be combined with --prefix.")
    name = key_bytes(key)
    _offer_one(target, DeleteRange(*prefix_range(name)) if prefix else Delete(name), expect, label)


@click.command(
    epilog=examples(
        "synod get greeting",
        "synod get greeting farewell          several keys, at one revision",
        "synod get greeting --at 17           as it was at revision 17",
        "synod get greeting --consistency local --json",
    )
)
@target_options
@click.argument("keys", nargs=-1, required=True)
@at_option
@consistency_option
def get(target: Target, keys: tuple[str, ...], at: int | None, consistency: str) -> int:
    """Read keys.

    Prints only the value for one key, and a table for several. Exit code 1 if a key does not exist.
    """
    level = parse_consistency(consistency)
    from synod.cli.values import to_text

    names = [key_bytes(key) for key in keys]
    revision, records = once(target).get_many(names, at=at, consistency=level)
    missing = [key for key, record in zip(keys, records, strict=True) if record is None]
    if target.as_json:
        shown = [_record_json(name, record) for name, record in zip(names, records, strict=True)]
        emit_json({"revision": revision, "records": shown})
    elif len(keys) == 1 and records[0] is not None:
        value = records[0].value or b""
        emit_bytes(value + b"\n" if sys.stdout.isatty() and not value.endswith(b"\n") else value)
    elif not missing or len(missing) < len(keys):
        found = [(name, record) for name, record in zip(names, records, strict=True) if record is not None]
        table(RECORD_COLUMNS, [_record_row(*each) for each in found], right=RECORD_COLUMNS[2:])
    for key in missing:
        click.echo(f"synod: {to_text(key_bytes(key))} does not exist at revision {revision}", err=True)
    return FAILED if missing else 0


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
@click.option("--start", help="First key, inclusive; not with PREFIX.")
@click.option("--end", help="Last key, exclusive; not with PREFIX.")
@click.option("--limit", type=click.IntRange(1), metavar="KEYS", help="Maximum number of keys.")
@click.option("--keys", "keys_only", is_flag=True, help="Print only the keys, one per line.")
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
    consistency: str,
) -> None:
    """List keys and values in order, at one revision."""
    from journal.offers import prefix_range
    from synod.cli.tables import Table

    if prefix and (start is not None or end is not None):
        raise click.UsageError("Give PREFIX, or --start and --end, not both.")
    bounds = prefix_range(key_bytes(prefix)) if prefix else (key_bytes(start or ""), key_bytes(end or ""))
    level = parse_consistency(consistency)

    async def show(journal: Journal) -> None:
        pages = journal.scan_pages(*bounds, at=at, consistency=level, limit=limit)
        if target.as_json:
            await _print_json(pages)
        elif keys_only:
            async for page in pages:
                _print_keys(key for key, _ in page.items)
        else:
            rows = Table(RECORD_COLUMNS, right=RECORD_COLUMNS[2:])
            async for page in pages:
                rows.add(_record_row(key, record) for key, record in page.items)
            rows.end()

    print_from(target, show)


async def _print_json(pages: Pages) -> None:
    with contextlib.ExitStack() as document:
        add: Callable[[Iterable[Any]], None] | None = None
        async for page in pages:
            add = add or document.enter_context(json_list({"revision": page.revision}, "records"))
            add(_record_json(key, record) for key, record in page.items)


def _print_keys(keys: Iterable[bytes]) -> None:
    from synod.cli.values import to_text

    if sys.stdout.isatty():
        click.echo("".join(to_text(key) + "\n" for key in keys), nl=False)
    else:
        emit_bytes(b"".join(key + b"\n" for key in keys))


def _offer_one(target: Target, mutation: Mutation, expect: int | None, label: str) -> None:
    from journal.offers import Offer
    from synod.cli.offer import submit

    key = getattr(mutation, "key", b"")
    conditions = () if expect is None else ((key, expect),)
    revision = submit(target, Offer((mutation,), expect=conditions, label=label))
    if target.as_json:
        emit_json({"revision": revision})
    else:
        click.echo(f"revision {revision}")


def key_bytes(text: str) -> bytes:
    """Return an argument's bytes, also of one that was not UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def _map(data: bytes) -> bytes:
    from synod.cli.values import pack_map

    try:
        fields = json.loads(data)
        if isinstance(fields, dict):
            return pack_map(fields, "VALUE")
        raise misuse(f"VALUE: --map takes a JSON object, not {data.decode(errors='replace')[:40]!r}")
    except ValueError as error:
        raise misuse(f"VALUE: is not valid JSON: {error}") from None


def _record_json(key: bytes, record: Record | None) -> dict[str, Any]:
    from synod.cli.values import to_json

    if record is None:
        return {"key": to_json(key), "value": None}
    return {
        "key": to_json(key),
        "value": to_json(record.value or b""),
        "create": record.create,
        "mod": record.mod,
        "version": record.version,
        "lease": record.lease,
    }


RECORD_COLUMNS = ("key", "value", "created", "modified", "version", "lease")


def _record_row(key: bytes, record: Record) -> tuple[object, ...]:
    from synod.cli.values import to_text

    facts = (record.create, record.mod, record.version, record.lease or "-")
    return (to_text(key), to_text(record.value or b""), *facts)
