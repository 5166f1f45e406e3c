"""The basic faults of nodes and their network. Each ends by itself, or with ``World.heal``."""

import random
from collections.abc import Awaitable, Callable

import trio

from journal.errors import JournalError
from journal.paxos.config import Role
from synod.testing.sim.host import Host
from synod.testing.sim.world import World

Fault = Callable[[World, random.Random], Awaitable[None]]


def leader_of(world: World) -> Host | None:
    """Return the leader with the highest ballot, using the simulator's global view."""
    leaders = [
        (host.node.parts.core.ballot, host)
        for host in world.hosts.values()
        if host.node is not None and host.node.parts.core.role is Role.LEADER
    ]
    return max(leaders, key=lambda pair: pair[0])[1] if leaders else None


def victim(world: World, rng: random.Random) -> Host:
    leader = leader_of(world)
    if leader is not None and rng.random() < world.options.crash_leader:
        return leader
    return rng.choice(list(world.hosts.values()))


async def partition(world: World, rng: random.Random) -> None:
    """Partition the network for a while: in two, around one node, or on one link, perhaps one-way."""
    nodes = list(world.hosts)
    clients = [-1 - client for client in range(world.options.clients)]
    kind = rng.choice(("halves", "alone", "leader", "pair", "one way", "deaf", "mute"))
    leader = leader_of(world)
    one = leader.number if leader is not None and rng.random() < 0.6 else rng.choice(nodes)
    others = [node for node in nodes if node != one]
    if kind == "halves":
        group = set(rng.sample(nodes, rng.randint(1, len(nodes) - 1)))
        group |= {client for client in clients if rng.random() < 0.4}
        rest = [place for place in (*nodes, *clients) if place not in group]
        links = [(a, b) for a in sorted(group) for b in rest] + [(b, a) for a in sorted(group) for b in rest]
    elif kind in ("alone", "leader"):
        one = leader.number if kind == "leader" and leader is not None else one
        others = [node for node in nodes if node != one]
        links = [(one, other) for other in others] + [(other, one) for other in others]
    elif kind == "pair":
        other = rng.choice(others)
        links = [(one, other), (other, one)]
    elif kind == "one way":
        links = [(one, rng.choice(others))]
    elif kind == "deaf":
        links = [(other, one) for other in others]
    else:
        links = [(one, other) for other in others]
    lasts = rng.choice((0.3, 1.5, 4.0)) * world.options.election_timeout_s * rng.uniform(0.5, 1.5)
    world.log(0, f"partition ({kind}, {one}) for {lasts:.2f} s: {sorted(links)[:12]}")
    world.after(lasts, world.network.cut(links))


async def clog(world: World, rng: random.Random) -> None:
    """Stall a link; the messages sent meanwhile arrive later in a burst."""
    nodes = list(world.hosts)
    one, other = rng.sample(nodes, 2)
    lasts = rng.uniform(0.1, 2.5) * world.options.election_timeout_s
    world.log(0, f"clog {one}->{other} for {lasts:.2f} s")
    world.network.clog((one, other), world.now + lasts)


async def crash(world: World, rng: random.Random) -> None:
    host = victim(world, rng)
    if host.is_up:
        host.kill(power=rng.random() < 0.3)
        host.restart_later()


async def power(world: World, rng: random.Random) -> None:
    """Cut the power of one machine, several, or all."""
    hosts = list(world.hosts.values())
    count = rng.choice((1, len(hosts) // 2, len(hosts) // 2 + 1, len(hosts)))
    for host in rng.sample(hosts, count):
        if host.is_up:
            host.kill(power=True)
            host.restart_later()


async def sync_error(world: World, rng: random.Random) -> None:
    host = victim(world, rng)
    if host.life is not None:
        host.life.disk.fails_next_sync = True


async def slow_disk(world: World, rng: random.Random) -> None:
    host = victim(world, rng)
    if host.life is not None:
        disk = host.life.disk
        disk.slow_factor = rng.choice((30.0, 300.0, 3000.0))
        lasts = rng.uniform(0.2, 2.0)
        disk.slow_until = world.now + lasts
        world.log(host.number, f"slow disk (x{disk.slow_factor:g}) for {lasts:.2f} s")


async def pause_node(world: World, rng: random.Random) -> None:
    host = victim(world, rng)
    if host.is_up and not host.is_paused:
        host.pause()
        world.after(rng.uniform(0.2, 4.0) * world.options.election_timeout_s, host.end_pause)


async def clock_jump(world: World, rng: random.Random) -> None:
    """Jump the wall clock in either direction, and the monotonic clock forward, as after a suspend."""
    host = rng.choice(list(world.hosts.values()))
    forward = rng.choice((0.0, 0.0, rng.uniform(0.6, 4.0)))
    wall = rng.randint(-5_000_000, 5_000_000)
    world.log(host.number, f"clock jumps by {forward:.2f} s, wall clock by {wall} ms")
    host.clock.jump(forward, wall)


async def transfer(world: World, rng: random.Random, to: int | None = None) -> None:
    leader = leader_of(world)
    if leader is None or leader.is_paused or leader.node is None:
        return
    to = to or rng.choice([None, *world.hosts])
    try:
        leader.node.transfer_leadership(to, lambda result: world.log(leader.number, f"transfer: {result}"))  # type: ignore[arg-type]
    except JournalError as error:
        world.log(leader.number, f"transfer to {to} refused: {error}")


async def stop(world: World, rng: random.Random) -> None:
    host = victim(world, rng)
    if host.node is not None and not host.is_paused:
        host.node.stop()


async def inject_repeatedly(world: World, name: str, fault: Fault, mean_s: float) -> None:
    rng = world.rng(f"fault/{name}")
    while world.is_storm:
        await trio.sleep(rng.expovariate(1 / mean_s))
        if world.is_storm and not world.is_lull:
            await fault(world, rng)
