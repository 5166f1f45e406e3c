"""Runs in which the nodes' histories really part, with the checkers of what Synod promises then.

The other checkers assume one history, so these runs have their own clients, phases and ``ChainWatch``:

* ``put_back``: a voter's disk is put back to a copy while all who could tell are away, and it helps the rest
  to choose other values. Then the first side returns.
* ``wrong_fold``: one node folds an entry that was corrupted in its memory.
"""

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import combinations
from typing import Any

import trio

from journal.connection import LOCAL
from journal.errors import JournalError
from journal.node import Node
from journal.offers import Offer, Put, Verdict, pack_batch, pack_offer
from journal.paxos.messages import Envelope
from journal.space import Folded
from journal.types import Revision, Slot
from synod.testing.sim.edge import direct_connection
from synod.testing.sim.observer import Observer
from tests.sim.watch import Watch
lazy from synod.testing.sim.host import Host
lazy from synod.testing.sim.machine import Life
lazy from tests.sim import faults
lazy from tests.sim.options import Options
lazy from tests.sim.world import World

RIGHT, WRONG = b"right", b"wrong"

NOT_ACCUSED = "no correct node is said to have diverged"
CONFIRMED = "no node whose chain differs confirms a read"
SETTLED = "a majority that agrees serves, and no other node does"
REMEMBERED = "a restart does not make a node that differs serve"


def differ(one: Node, other: Node) -> bool:
    """Return whether two nodes have different chains at the last slot that both have folded, and retain."""
    if one.parts.catch_up.is_installing or other.parts.catch_up.is_installing:
        return False
    slot = min(one.space.applied, other.space.applied)
    chains = {node.space.slots.chain_at(slot) for node in (one, other)}
    return len(chains) == 2 and None not in chains


class ChainWatch(Watch):
    """Replaces the checkers that assume one history."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.suspects: set[int] = set()
        """The nodes that may rightly be outvoted."""

    def started(self, life: Life) -> None:
        Observer.started(self, life)

    def folded(self, life: Life, slot: Slot, entry: bytes, folded: Folded) -> None:
        self.applied = max(self.applied, slot)
        self._world.digest("fold", slot, folded.chain)

    def sent(self, life: Life, envelope: Envelope) -> None:
        if life.node.disowned:
            self._world.violate(SETTLED, f"node {life.host.number} is out, and sends {envelope.message}")

    def admitted_peer(self, sender: Life, to: Life) -> None:
        pass

    def measure(self) -> None:
        for host in self._world.hosts.values():
            if host.node and host.node.disowned and host.number not in self.suspects:
                self._world.violate(NOT_ACCUSED, f"node {host.number}: {host.node.disowned}")


async def run_phases(world: World) -> None:
    rng = world.rng("divergence")
    async with trio.open_nursery() as nursery:
        for host in world.hosts.values():
            nursery.start_soon(_read_repeatedly, world, host)
        await _commit(world, list(world.hosts.values()))
        if world.options.clients:
            nursery.start_soon(_write_repeatedly, world)
        await {"put_back": _put_back, "wrong_fold": _fold_wrongly}[world.options.divergence](world, rng)
        await faults.storm(world)
        nursery.cancel_scope.cancel()
    world.heal()
    await _check_remembered(world, await _check_settled(world))


def _limit_s(options: Options) -> float:
    return 10.0 + 30 * options.election_timeout_s + 3 * min(options.snapshot_idle_s, 5.0)


# -- clients ---------------------------------------------------------------------------------------


async def _ask(world: World, call: Callable[[Callable[[Any], None]], None]) -> Any:
    """Call a node's method with a callback; return the result, or None after an error or a timeout."""
    results, done = [None], trio.Event()

    def reply(result: Any) -> None:
        results.append(None if isinstance(result, JournalError) else result)
        done.set()

    with suppress(JournalError), trio.move_on_after(2 * world.options.election_timeout_s):
        call(reply)
        await done.wait()
    return results[-1]


async def _write(world: World, host: Host) -> list[Verdict] | None:
    if (node := host.node) is None or host.is_paused:
        return None
    offer = pack_offer(1, Offer((Put(b"owner", b"%s %d" % (RIGHT, world.clock_ns())),)))
    verdicts: list[Verdict] | None = await _ask(
        world, lambda reply: node.submit(pack_batch(b"", 0, 0, [offer]), reply, forward=True)
    )
    return verdicts


async def _commit(world: World, hosts: Sequence[Host], count: int = 1) -> None:
    """Get ``count`` puts acknowledged at some of ``hosts``, unless that takes too long."""
    with trio.move_on_after(_limit_s(world.options)):
        while count:
            await world.sleep(world.options.election_timeout_s / 10)
            count -= await _write(world, world.edge_rng.choice(hosts)) is not None


async def _write_repeatedly(world: World) -> None:
    while True:
        await _commit(world, list(world.hosts.values()))


async def _read_repeatedly(world: World, host: Host) -> None:
    """Read linearizably at ``host``. An answer needs a majority that could have confirmed it."""
    while True:
        await world.sleep(world.edge_rng.uniform(0, world.options.election_timeout_s))
        if (node := host.node) is None or host.is_paused:
            continue
        before = _unable_to_confirm(world, node)

        def answered(revision: Revision | JournalError, node: Node = node, before: Any = before) -> None:
            if not isinstance(revision, JournalError) and host.node is node:
                unable = sorted(number for number, _life in before & _unable_to_confirm(world, node))
                if 2 * len(unable) >= len(world.hosts):
                    world.violate(CONFIRMED, f"node {host.number} answers; {unable} differ or are out")

        with suppress(JournalError):
            node.read_barrier(answered)


def _unable_to_confirm(world: World, node: Node) -> set[tuple[int, int]]:
    """Return the number and life of each host that is down, is out, or differs from ``node``."""
    return {
        (number, host.lives)
        for number, host in world.hosts.items()
        if host.life is None or (host.node and (host.node.disowned or differ(node, host.node)))
    }


# -- faults ----------------------------------------------------------------------------------------


def _take_away(world: World, hosts: Sequence[Host], rng: random.Random) -> Callable[[], None]:
    """Cut ``hosts`` off, and kill some of them; return the function that brings them back."""
    pairs = [(host.number, other) for host in hosts for other in world.hosts if other != host.number]
    mend = world.network.cut([*pairs, *((to, sender) for sender, to in pairs)])
    for host in hosts:
        if rng.random() < 0.6:
            host.kill(power=rng.random() < 0.3)

    def bring_back() -> None:
        mend()
        for host in hosts:
            host.start_if_down()

    return bring_back


async def _put_back(world: World, rng: random.Random) -> None:
    pivot, *others = rng.sample(list(world.hosts.values()), len(world.hosts))
    first, second = others[::2], others[1::2]
    assert pivot.life is not None and isinstance(world.watch, ChainWatch)
    bring_second = _take_away(world, second, rng)
    copy = pivot.life.disk.memory.crashed()
    await _commit(world, [pivot, *first], rng.choice((1, 5, 40)))
    await world.sleep(rng.choice((0.0, 1.5)))  # in which they store what they have folded
    bring_first = _take_away(world, first, rng)
    pivot.kill(power=True)
    pivot.put_back(copy)
    # Either side may win, but not by the vote of an old copy over a node that can expose it.
    witnesses = [host for host in first if len(others) == 2 and host.would_detect_rollback(pivot, copy)]
    world.watch.suspects = world.hosts.keys() - {host.number for host in witnesses}
    pivot.start()
    bring_second()
    await _commit(world, [pivot, *second], rng.choice((1, 5, 40)))
    await world.sleep(rng.choice((0.0, 1.5)))
    if rng.random() < 0.3:  # so that the two sides meet before it is found out
        world.after(rng.uniform(1, 6) * world.options.election_timeout_s, _take_away(world, [pivot], rng))
    bring_first()


async def _fold_wrongly(world: World, rng: random.Random) -> None:
    host = faults.victim(world, rng)
    assert host.node is not None and isinstance(world.watch, ChainWatch)
    space, world.watch.suspects = host.node.space, {host.number}
    for name in ("fold", "fold_in_steps"):
        setattr(space, name, partial(_fold_corrupted, getattr(space, name)))
    world.log(host.number, "FOLDS WRONGLY")
    await _commit(world, list(world.hosts.values()))


def _fold_corrupted(
    fold: Callable[[Slot, bytes], Any], slot: Slot, entry: bytes, _batches: Any = None
) -> Any:
    return fold(slot, entry.replace(RIGHT, WRONG))


# -- after healing ---------------------------------------------------------------------------------


async def _serves(world: World, host: Host) -> bool:
    """Return whether the node of ``host`` answers a local read, a tail or a request for a snapshot."""
    assert host.node is not None
    connection, after = direct_connection(host), host.node.space.slots.oldest_tail
    with trio.move_on_after(world.options.election_timeout_s):
        with suppress(JournalError):
            return bool(await connection.get([b"owner"], at=None, consistency=LOCAL))
        with suppress(JournalError):
            async with connection.tail(after, [b""]) as messages:
                return bool(await anext(messages))
        with suppress(JournalError):
            return bool(await connection.read_snapshot(1, b""))
    return False


def _is_blocked(node: Node, peers: Sequence[Node]) -> bool:
    """Return whether ``node`` has accepted a value in its next slot that rules out the chosen ones."""
    held = node.parts.core.held(slot := Slot(node.parts.core.chosen + 1))
    chosen = [
        record
        for peer in peers
        if peer.space.applied >= slot and not differ(node, peer)
        for record in peer.parts.log_store.held(slot, slot, 1)
    ]
    return bool(held and chosen) and all(
        held and held.ballot >= record.ballot and held.value != record.value for record in chosen
    )


async def _unsettled(world: World) -> tuple[str, list[Host]]:
    """Return how the cluster falls short of the promise, if it does, and the hosts that must not serve."""
    hosts = list(world.hosts.values())
    nodes = {host: host.node for host in hosts if host.node is not None}
    if len(nodes) < len(hosts):
        return "a node is down", []
    inside = [host for host in hosts if not nodes[host].disowned]
    blocked = [host for host in inside if _is_blocked(nodes[host], [nodes[other] for other in inside])]
    inside = [host for host in inside if host not in blocked]
    if not any(differ(nodes[one], nodes[other]) for one, other in combinations(inside, 2)):
        agreeing = inside  # without a majority they may serve stale reads, as after any other failure
    else:
        groups = ([other for other in inside if not differ(nodes[one], nodes[other])] for one in inside)
        agreeing = next((group for group in groups if 2 * len(group) > len(hosts)), [])
    excluded = [host for host in hosts if host not in agreeing]
    for host in excluded:
        alarms = {alarm.name for alarm in nodes[host].alarms()}
        if await _serves(world, host) or not alarms & {"diverged", "disputed", "disowned"}:
            return f"node {host.number} serves, or has no alarm", []
        if 2 * len(agreeing) > len(hosts) and not nodes[host].disowned and host not in blocked:
            return f"node {host.number} is not told that it is outvoted", []
    if 2 * len(agreeing) > len(hosts):
        for host in agreeing:
            if not await _write(world, host) or await _ask(world, nodes[host].read_barrier) is None:
                return f"node {host.number} does not serve", []
    return "", excluded


async def _check_settled(world: World) -> list[Host]:
    """Wait until the promise is kept; return the hosts that must not serve."""
    deadline = world.now + _limit_s(world.options)
    while True:
        await world.sleep(world.options.election_timeout_s)
        shortfall, excluded = await _unsettled(world)
        if not shortfall:
            world.log(0, f"settled without {[host.number for host in excluded]}")
            return excluded
        if world.now > deadline:
            statuses = (host.node.status() for host in world.hosts.values() if host.node)
            states = "; ".join(f"{status.node} at {status.applied}: {status.health}" for status in statuses)
            world.violate(SETTLED, f"{shortfall}: {states}")


async def _check_remembered(world: World, excluded: Sequence[Host]) -> None:
    world.network.cut([(one, other) for one in world.hosts for other in world.hosts if one != other])
    await world.sleep(50 * world.options.disk_s)
    for host in excluded:
        host.kill(power=True)
        host.start()
        await world.sleep(world.options.election_timeout_s)
        if await _serves(world, host):
            world.violate(REMEMBERED, f"node {host.number}")
