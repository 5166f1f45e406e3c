"""``synod blame``: who wrote each version of a key."""

from __future__ import annotations

import datetime
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from synod.cli.common import Target, examples, print_from, target_options
from synod.cli.data import key_bytes
from synod.cli.output import json_list
from synod.cli.tables import Table

if TYPE_CHECKING:
    from journal.client import Journal

COLUMNS = ("revision", "when", "who", "label", "value")
SHOWN_MAX = 60


class Version(NamedTuple):
    """One commit's word on a key."""

    revision: int
    time_ms: int | None
    """None: the commit is compacted, and only what it wrote is left."""
    who: str
    """The identity behind it; empty: nobody knows."""
    label: str
    value: bytes | None
    """None: deleted."""


@click.command(
    epilog=examples("synod blame greeting", "synod blame greeting --json | jq '.versions[-1].who'")
)
@target_options
@click.argument("key")
def blame(target: Target, key: str) -> None:
    """Show who wrote or deleted a key.

    Lists every retained version of KEY, oldest first. Offers made without an identity have no author, but
    may have a label.
    """
    name = key_bytes(key)

    async def show(journal: Journal) -> None:
        async with aclosing(versions(journal, name)) as found:
            if target.as_json:
                from synod.cli.values import to_json

                with json_list({"key": to_json(name)}, "versions") as add:
                    async for one in found:
                        add([_json(one)])
                return
            rows: Table | None = None
            async for one in found:
                rows = rows or Table(COLUMNS, right=COLUMNS[:1])
                rows.add([_row(one)])
            if rows is None:
                click.echo("the journal has no version of it")

    print_from(target, show)


async def versions(journal: Journal, key: bytes) -> AsyncGenerator[Version, None]:
    """Yield the versions of a key, as far back as history goes."""
    from journal.errors import RevisionCompacted

    end = await journal.revision()
    seen = 0
    while seen < end:
        try:
            async with aclosing(_written(journal, key, seen, end)) as written:
                async for one in written:
                    yield one
                    seen = one.revision
            return
        except RevisionCompacted as error:  # of commits: what they wrote is still there right before
            before, seen = seen, error.compacted - 1
            oldest = await journal.get(key, at=seen)
            if oldest is not None and oldest.mod > before:
                yield Version(oldest.mod, None, "", "", oldest.value)


async def _written(journal: Journal, key: bytes, after: int, end: int) -> AsyncGenerator[Version, None]:
    """Yield what the commits after one revision, up to another, say of a key."""
    from journal.security.identity import owner_of

    async with journal.tail(after, keys=[key]) as tail:
        async for message in tail:
            for commit in message.commits:
                [change] = commit.changes
                who = owner_of(commit.client)
                yield Version(commit.revision, commit.time_ms, who, commit.label, change.value)
            if message.last >= end:
                return


def _row(one: Version) -> tuple[object, ...]:
    from synod.cli.values import to_text

    when = "compacted"
    if one.time_ms is not None:
        when = f"{datetime.datetime.fromtimestamp(one.time_ms / 1000):%Y-%m-%d %H:%M:%S}"
    value = "(deleted)" if one.value is None else to_text(one.value)
    shown = value if len(value) <= SHOWN_MAX else f"{value[:SHOWN_MAX]}…"
    return (one.revision, when, one.who or "-", one.label, shown)


def _json(one: Version) -> dict[str, Any]:
    from synod.cli.values import to_json

    return {
        "revision": one.revision,
        "time_ms": one.time_ms,
        "who": one.who,
        "label": one.label,
        **({"deleted": True} if one.value is None else {"value": to_json(one.value)}),
    }
