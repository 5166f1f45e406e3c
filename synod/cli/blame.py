"""``synod blame``: who wrote each version of a key."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, NamedTuple

import click

from journal.client import Journal
from journal.errors import RevisionCompacted
from journal.security.identity import owner_of
from synod.cli.common import Target, print_from, target_options
from synod.cli.options import examples, key_bytes
from synod.cli.output import Listing, clock, shortened
from synod.cli.values import to_json, to_text

COLUMNS = ("revision", "when", "who", "label", "value")


class Version(NamedTuple):
    """What one commit did to a key."""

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
@click.argument("key", type=key_bytes)
def blame(target: Target, key: bytes) -> None:
    """Show who wrote or deleted a key.

    Lists every retained version of KEY, oldest first. Offers made without an identity have no author, but
    may have a label.
    """
    listing = Listing("versions", _json, COLUMNS, _row, COLUMNS[:1], "the journal has no version of this key")

    async def show(journal: Journal) -> None:
        with listing.open(target.as_json, {"key": to_json(key)}) as add:
            async with aclosing(versions(journal, key)) as history:
                async for version in history:
                    add([version])

    print_from(target, show)


async def versions(journal: Journal, key: bytes) -> AsyncGenerator[Version]:
    """Yield the versions of a key, as far back as history goes."""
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


async def _written(journal: Journal, key: bytes, after: int, end: int) -> AsyncGenerator[Version]:
    """Yield what the commits after one revision, up to another, say of a key."""
    async with journal.tail(after, keys=[key]) as tail:
        async for message in tail:
            for commit in message.commits:
                [change] = commit.changes
                who = owner_of(commit.client)
                yield Version(commit.revision, commit.time_ms, who, commit.label, change.value)
            if message.last >= end:
                return


def _row(one: Version) -> tuple[object, ...]:
    when = "compacted" if one.time_ms is None else clock(one.time_ms / 1000, "%F %T")
    value = "(deleted)" if one.value is None else shortened(to_text(one.value))
    return (one.revision, when, one.who or "-", one.label, value)


def _json(one: Version) -> dict[str, Any]:
    fields = one._asdict()
    value = fields.pop("value")
    return fields | ({"deleted": True} if value is None else {"value": to_json(value)})
