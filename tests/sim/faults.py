"""Fault injection during the fault phase (the *storm*). Each kind of fault enabled for a run has one task.

To add a kind, write an async function that injects it once, add an option for its frequency,
and list it in ``KINDS``. The fault must end by itself or be repaired by ``World.heal``.
"""

import random

import trio

from journal.client import OfferRejected
from journal.errors import JournalError
from journal.paxos.messages import (
    Accept,
    Accepted,
    Heartbeat,
    HeartbeatReply,
    Learned,
    Nack,
    Prepare,
    Promise,
)
from synod.testing.sim.faults import (
    Fault,
    clock_jump,
    clog,
    crash,
    inject_repeatedly,
    leader_of,
    partition,
    pause_node,
    power,
    slow_disk,
    stop,
    sync_error,
    transfer,
    victim,
)
from tests.sim.damage import damage, put_back, wipe
from tests.sim.full_disks import fill_disks
from tests.sim.members import operate
from tests.sim.wrong_clocks import wrong_clock
lazy from tests.sim.world import World

DROPPED_TYPES: tuple[tuple[type, ...], ...] = (
    (Accepted,),  # values are accepted, but the leader never finds out
    (Accept,),  # values reach only some nodes
    (Heartbeat,),  # the leader commits, but seems dead when idle
    (Heartbeat, Accept),
    (Accepted, HeartbeatReply),
    (Promise,),
    (Learned,),
    (Prepare, Nack),
)


async def picky(world: World, rng: random.Random) -> None:
    """Drop only certain message types on some links. This finds more protocol bugs than uniform loss."""
    nodes = list(world.hosts)
    kinds = rng.choice(DROPPED_TYPES)
    leader = leader_of(world)
    one = leader.number if leader is not None and rng.random() < 0.7 else rng.choice(nodes)
    others = [node for node in nodes if node != one]
    some = rng.sample(others, rng.randint(1, len(others)))
    links = [(one, other) for other in some]
    if rng.random() < 0.3 or kinds[0] in (Accepted, Promise):
        links += [(other, one) for other in some]
    lasts = rng.choice((0.5, 1.5, 3.0)) * world.options.election_timeout_s * rng.uniform(0.5, 1.5)
    names = "/".join(kind.__name__ for kind in kinds)
    world.log(0, f"{names} lost for {lasts:.2f} s: {links}")
    world.after(lasts, world.network.lose_kinds(links, kinds))


async def hung_disk(world: World, rng: random.Random) -> None:
    host = victim(world, rng)
    if host.life is not None:
        disk = host.life.disk
        lasts = rng.uniform(1.0, 12.0) * world.options.election_timeout_s
        world.log(host.number, f"HUNG DISK for {lasts:.2f} s")
        disk.hang()
        world.after(lasts, lambda: None if host.stays_faulty else disk.heal())


async def client_cut(world: World, rng: random.Random) -> None:
    """Disconnect a client for so long that its lease is about to expire when it reconnects."""
    client, lasts = -rng.randint(1, max(1, world.options.clients)), rng.uniform(0.4, 2.0)
    world.log(0, f"client c{-client} is cut off for {lasts:.2f} s")
    world.after(lasts, world.network.cut([(client, node) for node in world.hosts]))


async def stall(world: World, rng: random.Random) -> None:
    """Pause the leader for about a second, or jump its clock that far, as after a suspend."""
    leader = leader_of(world)
    if leader is None or leader.is_paused:
        return
    lasts = rng.uniform(0.7, 1.2)
    if rng.random() < 0.5:
        leader.pause()
        world.after(lasts, leader.end_pause)
    else:
        world.log(leader.number, f"clock jumps by {lasts:.2f} s")
        leader.clock.jump(lasts, 0)
    await trio.sleep(lasts + 0.5)


async def coup(world: World, rng: random.Random) -> None:
    """Transfer leadership, then drop all peer messages to the old leader. It believes that it still leads
    until its quorum check fails, and must not serve stale reads in the meantime."""
    leader = leader_of(world)
    if leader is None or leader.is_paused or leader.node is None:
        return
    successors = [number for number in world.hosts if number != leader.number]
    try:
        leader.node.transfer_leadership(rng.choice(successors), lambda _result: None)  # type: ignore[arg-type]
    except JournalError:
        return
    ballot = leader.node.parts.core.ballot
    lasts = rng.uniform(0.5, 2.0) * world.options.election_timeout_s

    def cut_on_new_ballot(tries: int) -> None:
        has_new_ballot = any(
            host.node is not None and host.number != leader.number and host.node.parts.core.ballot > ballot
            for host in world.hosts.values()
        )
        if has_new_ballot:
            world.log(leader.number, f"deaf to its peers for {lasts:.2f} s, after its hand-over")
            world.after(lasts, world.network.cut([(successor, leader.number) for successor in successors]))
        elif tries and world.is_storm:
            world.after(0.0005, lambda: cut_on_new_ballot(tries - 1))

    cut_on_new_ballot(400)


async def ambush(world: World, rng: random.Random) -> None:
    """Partition the leader just as it proposes an entry. Later it rejoins, and may lead again."""
    if rng.random() < 0.4:  # propose entries that no client will retry
        await compact(world, rng)
        await compact(world, rng)
    leader = await world.network.next_proposer()
    peers = [number for number in world.hosts if number != leader]
    lasts = rng.uniform(2.0, 3.5) * world.options.election_timeout_s
    world.log(leader, f"cut off with its proposal, for {lasts:.2f} s")
    world.after(
        lasts, world.network.cut([link for peer in peers for link in ((leader, peer), (peer, leader))])
    )
    await trio.sleep(lasts + world.options.election_timeout_s / 2)
    await transfer(world, rng, leader if rng.random() < 0.7 else None)


async def compact(world: World, rng: random.Random) -> None:
    leader = leader_of(world)
    if leader is None or leader.is_paused or leader.node is None:
        return
    revision = leader.node.space.revision
    target = revision - rng.choice((0, 3, 20, 100))
    if target <= 0:
        return
    world.log(leader.number, f"compact to {target}")
    try:
        leader.node.compact(target, lambda _result: None)  # type: ignore[arg-type]
    except (JournalError, OfferRejected) as error:
        world.log(leader.number, f"compaction refused: {error}")


async def outage(world: World, rng: random.Random) -> None:
    """Take a node offline until the others have trimmed the log that it lacks, so it needs a snapshot."""
    host = rng.choice(list(world.hosts.values()))
    if any(other.is_in_outage for other in world.hosts.values()):
        return
    lasts = rng.uniform(4.0, 15.0) * world.options.election_timeout_s
    host.is_in_outage = True
    world.log(host.number, f"away for {lasts:.2f} s")
    links = [(other, host.number) for other in world.hosts if other != host.number]
    links += [(to, sender) for sender, to in links]
    if rng.random() < 0.5:
        host.kill(power=rng.random() < 0.5)
        mend = None
    else:
        mend = world.network.cut(links)

    def back() -> None:
        host.is_in_outage = False
        if mend is not None:
            mend()
        else:
            host.start_if_down()

    world.after(lasts, back)


async def full_disk(world: World, rng: random.Random) -> None:
    """Fill a file system to near its reserve, into the reserve, or completely. Free the space later."""
    host = victim(world, rng)
    life = host.life
    if life is None or life.disk.memory.capacity_bytes is not None:
        return
    reserve = world.options.disk_reserve_bytes
    left = rng.choice((0, reserve // 2, reserve + reserve // 8, 2 * reserve))
    lasts = rng.uniform(1.0, 10.0) * world.options.election_timeout_s
    life.disk.memory.capacity_bytes = life.disk.memory.size_bytes() + left
    world.log(host.number, f"{left} bytes are left on the disk, for {lasts:.2f} s")
    world.after(lasts, host.make_space)


KINDS: dict[str, Fault] = {
    "partition_s": partition,
    "picky_s": picky,
    "clog_s": clog,
    "crash_s": crash,
    "power_s": power,
    "sync_error_s": sync_error,
    "slow_disk_s": slow_disk,
    "hung_disk_s": hung_disk,
    "client_cut_s": client_cut,
    "pause_node_s": pause_node,
    "clock_jump_s": clock_jump,
    "wrong_clock_s": wrong_clock,
    "stall_s": stall,
    "transfer_s": transfer,
    "coup_s": coup,
    "ambush_s": ambush,
    "compact_s": compact,
    "stop_s": stop,
    "outage_s": outage,
    "damage_s": damage,
    "wipe_s": wipe,
    "put_back_s": put_back,
    "full_disk_s": full_disk,
    "fill_disks_s": fill_disks,
}


async def storm(world: World) -> None:
    """Run the fault phase: inject all the faults enabled for this run, for ``storm_s`` seconds."""
    await trio.sleep(2 * world.options.election_timeout_s)  # usually enough to elect a leader first
    with trio.move_on_after(world.options.storm_s):
        async with trio.open_nursery() as nursery:
            for name, fault in KINDS.items():
                mean_s = getattr(world.options, name)
                if mean_s > 0:
                    nursery.start_soon(inject_repeatedly, world, name, fault, mean_s)
            if world.options.members_s:
                nursery.start_soon(operate, world, world.rng("operator"))
            nursery.start_soon(trio.sleep_forever)
