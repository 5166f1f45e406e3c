"""The journal's pages: the current status of its nodes, and its commits up to any revision."""

from contextlib import suppress

import trio

from journal.client import Journal
from journal.errors import JournalError
from journal.security.identity import owner_of
from journal.status import NodeMember
from synod.api.console import wire
from synod.api.console.rows import Json
from synod.api.console.timeline import Timeline, commits_between
from synod.api.console.viewer import JOURNAL
from synod.api.core.routes import Visit

ASK_TIMEOUT_S = 1.5
COMMITS_SHOWN = 100
KEYS_SHOWN = 4


class Nodes:
    """Remembers the members, to show them also when none answers."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._members: tuple[NodeMember, ...] = ()

    async def respond(self, visit: Visit) -> Json:
        visit.require(JOURNAL)
        with suppress(JournalError):
            self._members = (await self._journal.status(timeout_s=ASK_TIMEOUT_S)).members
        nodes: list[Json] = [{"id": each.node, "endpoint": each.endpoint} for each in self._members]
        conflicts: list[Json] = []
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(self._ask, node, conflicts)
        conflicts.sort(key=lambda conflict: -conflict["revision"])
        return {"time": visit.api.wall(), "nodes": nodes, "conflicts": conflicts}

    async def _ask(self, node: Json, conflicts: list[Json]) -> None:
        try:
            status = await self._journal.status(node["endpoint"], timeout_s=ASK_TIMEOUT_S)
        except JournalError as error:
            node.update(role="down", health=str(error))
            return
        node.update(role=status.role, health=status.health, revision=status.revision, lag=status.lag)
        node.update(ballot=status.ballot, uptime=status.uptime_s, disk=status.disk_bytes)
        with suppress(JournalError):  # its status is still worth showing
            activity = await self._journal.activity(node["endpoint"], timeout_s=ASK_TIMEOUT_S)
            node.update(bounds=activity.bounds_s, commits=activity.commits, syncs=activity.syncs)
            conflicts.extend(
                {
                    "revision": at,
                    "who": _who(client),
                    "label": label,
                    "lostTo": to,
                    "winner": winner,
                    "why": why,
                }
                for at, client, label, to, winner, why in reversed(activity.conflicts)
            )


async def commits(timeline: Timeline, visit: Visit) -> Json:
    """List the last commits up to ``at``, the newest first: who offered them, and their keys."""
    visit.require(JOURNAL)
    within, at = await timeline.revisions(), wire.number(visit, "at")
    shown = range(within.start, within.stop if at is None else min(within.stop, at + 1))[-COMMITS_SHOWN:]
    found = await commits_between(visit.api.journal, shown[0], shown[-1]) if shown else []
    return {
        "commits": [
            {
                "revision": commit.revision,
                "time": commit.time_ms / 1000,
                "who": _who(commit.client),
                "label": commit.label,
                "keys": [c.key.decode("utf-8", "backslashreplace") for c in commit.changes[:KEYS_SHOWN]],
                "changes": len(commit.changes),
            }
            for commit in reversed(found[: len(shown)])
        ]
    }


def _who(client: bytes) -> str:
    return owner_of(client) or (f"client {client.hex()[:6]}" if client else "the leader")
