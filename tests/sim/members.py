"""A simulated operator that changes the membership during the faults, using the production client.

It takes one step at a time: add a learner, promote it, remove a node (possibly the leader), replace a lost
node, or change a node's address (the node is then reachable at both the old and the new one). There are
never fewer voters than ``VOTERS_MIN``; refused changes are retried later.
A removed node is shut down immediately, later, or never; if it keeps running it must not disrupt the cluster.
"""

import random

import trio

from journal.client import Journal
from journal.errors import ChangeRefused, JournalError
from journal.paxos.changes import AddLearner, MemberChange, Move, Promote, Remove
from journal.paxos.membership import Membership
from journal.types import NodeId
from synod.testing.sim.faults import leader_of
from synod.testing.sim.host import Host
from synod.testing.sim.settings import endpoint
from tests.sim.workload import connect_client
lazy from tests.sim.world import World

OPERATOR = -1000
"""The operator's address in the simulated network."""
VOTERS_MIN = 3
MEMBERS_MAX = 8
MOVES = 0.15
"""The fraction of membership changes that change a node's address."""
STEP_TIMEOUTS = 12
"""The timeout of one membership change, in election timeouts."""


def now(world: World) -> Membership:
    """Return the most recently chosen membership, using the simulator's global view."""
    return world.watch.memberships[-1][1]


async def operate(world: World, rng: random.Random) -> None:
    """Make membership changes until the fault phase ends."""
    moves = world.rng("moves")
    async with connect_client(world, OPERATOR) as journal:
        while world.is_storm:
            await trio.sleep(rng.expovariate(1 / world.options.members_s))
            if world.is_storm and moves.random() < MOVES:
                await _move(world, journal, moves)
            elif world.is_storm:
                await _step(world, journal, rng)


async def _step(world: World, journal: Journal, rng: random.Random) -> None:
    members = now(world)
    voters = sorted(int(node) for node in members.voter_ids)
    learners = sorted(int(member.node) for member in members.learners)
    lost = [number for number in members.nodes if world.hosts[int(number)].is_lost]
    healthy = [number for number in learners if not world.hosts[number].is_lost]
    least = VOTERS_MIN
    if lost and (len(voters) > least or int(lost[0]) in learners):
        await _remove(world, journal, int(lost[0]), rng)
    elif healthy and (lost or rng.random() < 0.6):
        await _change(world, journal, Promote(NodeId(rng.choice(healthy))))
    elif len(voters) > least and not learners and rng.random() < 0.5:
        leader = _leads(world)
        number = leader if leader in voters and rng.random() < 0.4 else rng.choice(voters)
        await _remove(world, journal, int(number), rng)
    elif len(voters) < world.options.voters_max or lost:
        await _add(world, journal)
    elif learners:
        await _remove(world, journal, rng.choice(learners), rng)
    else:
        await _remove(world, journal, rng.choice(voters), rng)


def _leads(world: World) -> int:

    leader = leader_of(world)
    return leader.number if leader is not None else 0


async def _add(world: World, journal: Journal) -> None:
    if len(now(world).nodes) >= MEMBERS_MAX:
        return
    number = max(world.hosts) + 1
    # A joining node is given the current members only as seeds to contact.
    seeds = Membership(now(world).voters)
    host = world.hosts[number] = Host(world.network, number, seeds, joins=True)
    host.start()
    await _change(world, journal, AddLearner(NodeId(number), endpoint(number)))


async def _move(world: World, journal: Journal, rng: random.Random) -> None:
    members = now(world)
    number = rng.choice(members.nodes)
    host, _colon, port = members.endpoints()[number].rpartition(":")
    await _change(world, journal, Move(number, f"{host}:{int(port) + 1}"))


async def _remove(world: World, journal: Journal, number: int, rng: random.Random) -> None:
    if not await _change(world, journal, Remove(NodeId(number))):
        return
    host = world.hosts[number]
    fate = rng.random()
    if fate < 0.5:
        host.retire()
    elif fate < 0.8:
        world.after(rng.uniform(0, 5) * world.options.election_timeout_s, host.retire)


async def _change(world: World, journal: Journal, change: MemberChange) -> bool:
    world.log(0, f"operator: {change}")
    world.finality.refused.pop(change, None)
    try:
        timeout_s = STEP_TIMEOUTS * world.options.election_timeout_s
        members = await journal.change_members(change, timeout_s=timeout_s)
    except JournalError as error:
        world.log(0, f"operator: {type(error).__name__}: {error}")
        if not isinstance(error, ChangeRefused):
            world.finality.in_doubt.add(change)
        elif change not in world.finality.in_doubt:
            world.finality.refused[change] = world.watch.applied
        return False
    world.log(0, f"operator: members are {[(int(m.node), m.voter) for m in members]}")
    return True
