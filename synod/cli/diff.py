"""``synod diff``: what differs between two revisions."""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Any

import click

from synod.cli.common import Target, examples, print_from, target_options
from synod.cli.data import key_bytes
from synod.cli.output import json_list
from synod.cli.tables import Table

if TYPE_CHECKING:
    from journal.client import Journal
    from synod.admin.diff import Difference


@click.command(
    epilog=examples(
        "synod diff 41 57                     what changed from revision 41 to 57",
        "synod diff 41 57 --prefix jobs/ --json | jq -c '.changes[]'",
    )
)
@target_options
@click.argument("first", metavar="R1", type=click.IntRange(0))
@click.argument("second", metavar="R2", type=click.IntRange(0))
@click.option("--prefix", default="", help="Filter by key prefix.")
def diff(target: Target, first: int, second: int, prefix: str) -> None:
    """Show which keys differ between two revisions.

    + created, - deleted, ~ changed. A change that was reverted in between is not shown; `synod tail` shows
    every commit.
    """
    from synod.admin.diff import check_reached, differences

    async def show(journal: Journal) -> None:
        await check_reached(journal, max(first, second))
        async with aclosing(differences(journal, first, second, key_bytes(prefix))) as found:
            if target.as_json:
                with json_list({"from": first, "to": second}, "changes") as add:
                    async for some in found:
                        add(map(_json, some))
                return
            rows: Table | None = None
            async for some in found:
                rows = rows or Table(("", "key", f"at {first}", f"at {second}"))
                rows.add(map(_row, some))
            if rows is None:
                click.echo(f"nothing differs between revisions {first} and {second}")

    print_from(target, show)


def _row(each: Difference) -> tuple[str, ...]:
    from synod.cli.values import to_text

    values = ("" if one is None else _short(to_text(one.value)) for one in (each.before, each.after))
    return (each.sign, to_text(each.key), *values)


def _json(each: Difference) -> dict[str, Any]:
    from synod.cli.values import to_json

    shown: dict[str, Any] = {"key": to_json(each.key)}
    for name, record in (("before", each.before), ("after", each.after)):
        shown[name] = (
            None
            if record is None
            else {
                "value": to_json(record.value),
                "mod": record.mod,
                "version": record.version,
                "lease": record.lease,
            }
        )
    return shown


def _short(text: str, most: int = 60) -> str:
    return text if len(text) <= most else f"{text[:most]}…"
