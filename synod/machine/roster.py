"""Each server's record in the journal, at ``synod/machine/NAME``, and a machine's journal client."""

import json
from collections.abc import Awaitable, Callable

import trio

from journal import sync
from journal.client import ClientConfig, Journal, connect
from journal.model.servers import SERVERS, Server, read_servers
from journal.offers import Offer, Put, prefix_range
from journal.paxos.changes import Promote
from journal.status import READY_LAG_SLOTS_MAX, NodeMember
from synod.admin.members import promote, settled, statuses_of
from synod.machine.folder import MachineFolder
from synod.machine.voters import next_voter

CALL_S = 30.0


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
    stored = await journal.scan(*prefix_range(SERVERS))
    return read_servers((key, record.value) for key, record in stored.items)


async def note(journal: Journal, name: str, server: Server) -> None:
    put = Put(SERVERS + name.encode(), json.dumps(server._asdict()).encode())
    await journal.offer(Offer((put,), label=f"machine {name}"))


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
