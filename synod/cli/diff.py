"""``synod diff``: what differs between two revisions."""

from contextlib import aclosing
from typing import Any

import click

from journal.client import Journal
from journal.versions import Record
from synod.admin.diff import Difference, check_reached, differences
from synod.cli.common import Target, print_from, target_options
from synod.cli.lease_ids import lease_json
from synod.cli.options import examples, key_bytes, option
from synod.cli.output import Listing, shortened
from synod.cli.values import to_json, to_text


@click.command(
    epilog=examples(
        "synod diff 41 57                     what changed from revision 41 to 57",
        "synod diff 41 57 --prefix jobs/ --json | jq -c '.changes[]'",
    )
)
@target_options
@click.argument("first", metavar="R1", type=click.IntRange(0))
@click.argument("second", metavar="R2", type=click.IntRange(0))
@option("--prefix", "prefixes", type=key_bytes, multiple=True, help="Filter by key prefix; repeatable.")
def diff(target: Target, first: int, second: int, prefixes: tuple[bytes, ...]) -> None:
    """Show which keys differ between two revisions.

    + created, - deleted, ~ changed. A change that was reverted in between is not shown; `synod tail` shows
    every commit.
    """
    columns = ("", "key", f"at {first}", f"at {second}")
    listing = Listing(
        "changes", _json, columns, _row, empty=f"nothing differs between revisions {first} and {second}"
    )

    async def show(journal: Journal) -> None:
        await check_reached(journal, max(first, second))
        with listing.open(target.as_json, {"from": first, "to": second}) as add:
            for prefix in sorted(set(prefixes)) or [b""]:
                if not any(map(prefix.startswith, set(prefixes) - {prefix})):  # else a shorter one covers it
                    async with aclosing(differences(journal, first, second, prefix)) as pages:
                        async for page in pages:
                            add(page)

    print_from(target, show)


def _row(each: Difference) -> tuple[str, ...]:
    values = ("" if one is None else shortened(to_text(one.value)) for one in (each.before, each.after))
    return (each.sign, to_text(each.key), *values)


def _json(each: Difference) -> dict[str, Any]:
    def side(it: Record | None) -> dict[str, Any] | None:
        return it and {
            "value": to_json(it.value),
            "mod": it.mod,
            "version": it.version,
            **lease_json(it.lease),
        }

    return {"key": to_json(each.key), "before": side(each.before), "after": side(each.after)}
