"""The journal's time for a command that writes a time into the journal, or deletes by one."""

import time
from contextlib import suppress

import trio

from journal.errors import JournalError
from journal.model.clocks import choose, majority_time
lazy from journal.client.journal import Journal
lazy from journal.status import NodeStatus

TIMEOUT_S = 2.0


async def journal_time(journal: Journal) -> float:
    """Return the Unix time by a majority of the voters; by this machine if none agrees. Raises
    ``JournalError``."""
    first = await journal.status()
    voters = {member.node: member.endpoint for member in first.members if member.voter}
    ahead_s: dict[int, float] = {}

    def note(status: NodeStatus) -> None:
        if status.node in voters:  # a node in this process reports no time
            ahead_s[status.node] = status.time_ms / 1000 - time.time() if status.time_ms else 0.0

    async def ask(endpoint: str) -> None:
        with suppress(JournalError):
            note(await journal.status(endpoint, timeout_s=TIMEOUT_S))
        if majority_time(ahead_s.values(), len(voters)) is not None:
            nursery.cancel_scope.cancel()

    note(first)
    async with trio.open_nursery() as nursery:
        for node in sorted(voters.keys() - {first.node}):
            nursery.start_soon(ask, voters[node])
    choice = choose(0.0, ahead_s.values(), len(voters), None)
    return time.time() + (choice.time if choice.is_certain or len(voters) == 1 else 0.0)
