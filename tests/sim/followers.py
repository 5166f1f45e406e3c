"""A story in which all nodes are replaced, one after another, under clients that each do only one thing."""

from contextlib import suppress
from dataclasses import replace

import trio

from journal.client import ClientConfig, Journal, OfferRejected, connect
from journal.client.members import is_change_applied
from journal.errors import JournalError
from journal.paxos.changes import AddLearner, MemberChange, Promote, Remove
from journal.paxos.membership import Member, Membership
from journal.types import NodeId
from synod.testing.sim.edge import SimConnector
from synod.testing.sim.host import Host
from synod.testing.sim.settings import endpoint
from synod.testing.sim.world import World

RULE = "a client follows the members, whatever it does"
CONFIG = ClientConfig(members_interval_s=0.5, attempt_timeout_s=0.5, timeout_s=30.0)
SETTLE_S = 4.0
"""How long the faults rest before an old node is shut down, so that each client has a chance to ask."""
WRITER, OPERATOR, FIRST_CLIENT = -1, -2, -3


async def _tail(journal: Journal) -> None:
    async with journal.tail(after=0) as tail:
        async for _message in tail:
            pass


async def _watch_a_key(journal: Journal) -> None:
    async with journal.tail(after=0, keys=[b"other"]) as tail:
        await anext(tail.commits())


async def _replicate(journal: Journal) -> None:
    async with journal.replica(b""):
        await trio.sleep_forever()


async def _renew(journal: Journal) -> None:
    async with journal.lease(3.0, cancel_on_loss=False):
        await trio.sleep_forever()


async def _idle(_journal: Journal) -> None:
    await trio.sleep_forever()


ACTIVITIES = (_tail, _watch_a_key, _replicate, _renew, _idle)


async def replace_all_nodes(world: World) -> None:
    rng, members, done = world.rng("followers"), sorted(world.hosts), trio.Event()

    def client(place: int, given: list[int], config: ClientConfig = CONFIG) -> connect:
        connector, client_rng = SimConnector(world, place), world.rng(f"client/{place}")
        return connect([*map(endpoint, given)], connector=connector, config=config, rng=client_rng)

    async def write() -> None:
        async with client(WRITER, members) as journal:
            while not done.is_set():
                with suppress(JournalError):
                    await journal.put(b"key", b"")
                await trio.sleep(0.5)

    async def follow(place: int, index: int, given: list[int], is_quiet: bool) -> None:
        activity = ACTIVITIES[index]
        async with client(place, given, replace(CONFIG, is_quiet=is_quiet)) as journal:
            async with trio.open_nursery() as nursery:

                async def act() -> None:
                    with suppress(JournalError, OfferRejected):
                        await activity(journal)

                nursery.start_soon(act)
                await done.wait()
                nursery.cancel_scope.cancel()
            try:
                await journal.revision()
            except JournalError as error:
                world.violate(RULE, f"{activity.__name__} knows only {journal.endpoints}: {error}")

    async with trio.open_nursery() as nursery, client(OPERATOR, members) as operator:
        nursery.start_soon(write)
        for index in range(len(ACTIVITIES)):
            given = rng.sample(members, rng.choice((1, len(members))))
            nursery.start_soon(follow, FIRST_CLIENT - index, index, given, rng.random() < 0.3)
        for old in rng.sample(members, len(members)):
            world.is_storm = world.network.is_faulty = True
            new = max(world.hosts) + 1
            seeds = Membership(tuple(Member(NodeId(number), endpoint(number)) for number in members))
            world.hosts[new] = Host(world.network, new, seeds, joins=True)
            world.hosts[new].start()
            await _change(operator, AddLearner(NodeId(new), endpoint(new)))
            await trio.sleep(1.0)
            world.heal()
            await _change(operator, Promote(NodeId(new)))
            await _change(operator, Remove(NodeId(old)))
            members = [*(number for number in members if number != old), new]
            await trio.sleep(SETTLE_S)
            if rng.random() < 0.6:  # or it goes on answering, with the members that it last knew
                world.hosts[old].retire()
        for number in world.hosts.keys() - members:
            world.hosts[number].retire()
        done.set()


async def _change(operator: Journal, change: MemberChange) -> None:
    while True:
        with suppress(JournalError):
            if is_change_applied(change, await operator.members()):
                return
            await operator.change_members(change, timeout_s=3.0)
        await trio.sleep(0.2)
