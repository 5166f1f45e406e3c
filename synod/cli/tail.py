"""``synod tail``: follows the journal's commits as they happen."""

import datetime
import sys
from typing import Any

import click

from journal.client import Journal
from journal.commits import Commit
from journal.security.identity import owner_of
from synod.cli.common import Target, print_from, target_options, until_interrupted
from synod.cli.lease_ids import lease_json
from synod.cli.options import examples, key_bytes, option
from synod.cli.output import emit_json
from synod.cli.values import to_json, to_text


@click.command(
    epilog=examples(
        "synod tail                        everything from now on, until Ctrl-C",
        "synod tail --after 0              the whole history first",
        "synod tail jobs/ locks/           only keys with this prefix",
        "synod tail --key jobs/1           only changes of this one key",
        "synod tail --after 17 --limit 1   the first commit after revision 17",
        "synod tail --json | jq -c .changes",
    )
)
@target_options
@click.argument("prefixes", type=key_bytes, nargs=-1)
@option(
    "--key", "keys", type=key_bytes, multiple=True, metavar="KEY", help="Filter by exact key; repeatable."
)
@option(
    "--after", type=click.IntRange(0), metavar="REVISION", help="Start after this revision.  [default: now]"
)
@option("--limit", type=click.IntRange(1), metavar="COMMITS", help="Exit after N commits.")
def tail(
    target: Target, prefixes: tuple[bytes, ...], keys: tuple[bytes, ...], after: int | None, limit: int | None
) -> None:
    """Follow the journal's commits.

    Prints one line per commit, or one JSON document with --json. It continues across node failures and
    leader changes, without gaps or duplicates.
    """

    async def follow(journal: Journal) -> None:
        shown = 0
        async with journal.tail(after, prefixes, keys=keys) as tail:
            if sys.stderr.isatty():
                click.echo(f"following from revision {tail.revision}; Ctrl-C to stop", err=True)
            async for commit in tail.commits():
                _show(commit, target.as_json)
                shown += 1
                if shown == limit:
                    return

    with until_interrupted():
        print_from(target, follow)


def _show(commit: Commit, as_json: bool) -> None:
    who = owner_of(commit.client)
    if as_json:
        emit_json(_commit_json(commit, who))
        return

    when = datetime.datetime.fromtimestamp(commit.time_ms / 1000).strftime("%H:%M:%S.%f")[:-3]
    label = f"  [{to_text(commit.label.encode())}]" if commit.label else ""
    changes = [
        f"{to_text(change.key)} deleted"
        if change.value is None
        else f"{to_text(change.key)} = {_short(to_text(change.value))}"
        for change in commit.changes
    ]
    by = f"  {who}" if who else ""
    click.echo(f"{commit.revision:>8}  {when}{by}{label}  {'; '.join(changes) or '(no change)'}")


def _short(text: str, most: int = 120) -> str:
    return text if len(text) <= most else f"{text[:most]}… ({len(text)} characters)"


def _commit_json(commit: Commit, who: str) -> dict[str, Any]:
    return {
        "revision": commit.revision,
        "slot": commit.slot,
        "time_ms": commit.time_ms,
        "client": commit.client.hex(),
        "who": who,
        "sequence": commit.sequence,
        "label": commit.label,
        "changes": [
            {"key": to_json(change.key), "deleted": True}
            if change.value is None
            else {"key": to_json(change.key), "value": to_json(change.value), **lease_json(change.lease)}
            for change in commit.changes
        ],
    }
