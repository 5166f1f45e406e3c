"""Each server's record in the journal, at ``synod/machine/NAME``, and a machine's journal client."""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

import trio

from cluster.status.backups import LATE_S
from journal import sync
from journal.client import ClientConfig, Journal, connect
from journal.offers import Offer, Put, prefix_range
from journal.paxos.changes import Promote
from journal.status import READY_LAG_SLOTS_MAX, NodeMember
from synod.admin.members import promote, settled, statuses_of
from synod.machine.folder import MachineFolder
from synod.machine.voters import next_voter

SERVERS = b"synod/machine/"
CALL_S = 30.0


class Server(NamedTuple):
    node: int
    address: str
    backup_every_s: float
    backup_due_since: float
    """When its last backup was verified; before the first, when it joined. Seconds since 1970."""
    backup_keys: str = ""
    """Which recovery key opens its last backup, and the newest CA in that."""


def on_journal[T](folder: MachineFolder, use: Callable[[Journal], Awaitable[T]]) -> T:
    """Run ``use`` with a client that has this machine's identity."""
    machine = folder.read()

    async def main() -> T:
        config, identity = ClientConfig(timeout_s=CALL_S), folder.speaker(machine)
        async with connect(
            folder.endpoints(), cluster=machine.history, config=config, identity=identity, tls="require"
        ) as journal:
            result = await use(journal)
        return result  # noqa: RET504  (mypy takes the block for one that may swallow errors)

    return trio.run(main)


def sync_journal(folder: MachineFolder) -> sync.SyncJournal:
    """Return such a client in a thread of its own, for what it must hold while this one is busy."""
    machine, config = folder.read(), ClientConfig(timeout_s=CALL_S)
    identity = folder.speaker(machine)
    return sync.connect(
        folder.endpoints(), cluster=machine.history, config=config, identity=identity, tls="require"
    )


async def servers(journal: Journal) -> dict[str, Server]:
    """Return the servers by name. A malformed record counts as absent."""
    found = {}
    for key, record in (await journal.scan(*prefix_range(SERVERS))).items:
        with suppress(ValueError, TypeError, KeyError):
            said = json.loads(record.value)
            times = float(said["backup_every_s"]), float(said["backup_due_since"])
            found[key.removeprefix(SERVERS).decode()] = Server(
                int(said["node"]), str(said["address"]), *times, str(said.get("backup_keys", ""))
            )
    return found


async def note(journal: Journal, name: str, server: Server) -> None:
    put = Put(SERVERS + name.encode(), json.dumps(server._asdict()).encode())
    await journal.offer(Offer((put,), label=f"machine {name}"))


def backup_alarms(known: Iterable[tuple[str, Server]], now: float) -> Iterator[str]:
    """Yield an alarm for each server that has missed a backup."""
    for name, server in known:
        age_s = now - server.backup_due_since
        if age_s > 2 * server.backup_every_s + LATE_S:
            yield (
                f"machine {name} has taken no backup for {age_s / 3600:.1f} hours: `synod machine backup`"
                f" there says why. If it is gone: `synod machine remove {name}`"
            )


async def late_backups(journal: Journal) -> list[str]:
    return list(backup_alarms((await servers(journal)).items(), time.time()))


async def ready_learners(journal: Journal) -> dict[int, NodeMember]:
    """Return the servers' learners that have caught up. Those that were added by hand are left alone."""
    ours = {server.node for server in (await servers(journal)).values()}
    learners = [each for each in await journal.members() if not each.voter and each.node in ours]
    return {
        member.node: member
        for member, status in await statuses_of(journal, learners, 5.0)
        if not isinstance(status, str) and status.leader and status.lag <= READY_LAG_SLOTS_MAX
    }


async def give_vote(journal: Journal, member: NodeMember) -> None:
    await promote(journal, member.node, member.endpoint, CALL_S, lambda _text: None)
    await settled(journal, Promote(member.node))


async def settle_voters(journal: Journal) -> tuple[NodeMember, ...]:
    """Promote learners as ``voters`` has it; return the members then."""
    while True:
        ready, members = await ready_learners(journal), await journal.members()
        voters = {member.node for member in members if member.voter}
        node = next_voter(len(voters), ready.keys() - voters)
        if node is None:
            return members
        await give_vote(journal, ready[node])
