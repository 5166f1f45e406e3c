"""A scenario in which one identity sends few bytes that are much work, while another writes and renews.

No virtual time passes while a node computes. So the checker counts what the leader does while the bystander's
call waits, and does not rely on the leader's estimates for that. Time still shows the round trips.
"""

import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from typing import Any

import trio

from journal.errors import JournalError, Overloaded
from journal.intake.admission import PIPELINE_ENTRIES
from journal.node import Node
from journal.offer_parts import KIND, LEASE_ID, MUTATIONS, OFFERS
from journal.offers import (
    LEASE_REVOKE,
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Offer,
    Put,
    RawBatch,
    Verdict,
    pack_batch,
    pack_offer,
    prefix_range,
)
from journal.security.identity import Identity, Role
from journal.security.policy import Caller
from journal.space import Folded
from journal.space.work import OPERATION, UNKNOWN, work_of
from journal.types import Revision
from synod.history.client import offer_json, verdict_json
from tests.sim.turns import BUDGETS, congest
from tests.sim.world import World

RULE = "a greedy client delays no other"
ORDER_RULE = "a client's offers are decided in order"

BYSTANDER = "bystander"
KEYS = 100
"""The keys in each range or lease, so that one offer is a few entries' work."""
WORK_MAX = (PIPELINE_ENTRIES + 4) * BUDGETS["entry_work_max"] + 8 * KEYS
"""What the leader may do while a small call waits: a full pipeline, and two of the greedy offers."""
VALIDATION_WORK = 6
WAIT_S_MAX = 0.08
"""About twelve round trips, with their syncs."""
FAILING = Adjust(b"greedy/absent", {"n": 1})
"""An offer with this mutation changes nothing, so the next one has the same work."""


class Sender:
    """One identity, whose batches go straight to a node."""

    def __init__(self, world: World, name: str) -> None:
        self._world, self._name = world, name
        self.caller = Caller(Identity("sim", Role.API, name))
        self._sequences = count(1)
        self._revisions: dict[bytes, int] = {}

    async def call(self, start: Callable[[Callable[[Any], None]], None]) -> Any:
        results, done = [], trio.Event()

        def reply(result: object) -> None:
            results.append(result)
            done.set()

        try:
            start(reply)
        except JournalError as error:
            return error
        await done.wait()
        return results[0]

    def begin(self, node: Node, offers: Sequence[Offer], number: int = 0) -> Callable[[], Awaitable[Any]]:
        """Submit ``offers`` under the client id ``number``; return a function that awaits the result."""
        world, client = self._world, b"api/%s:%d" % (self._name.encode(), number)
        calls = [world.recorder.number() for _ in offers]
        offers = [offer._replace(label=f"greedy/{call}") for offer, call in zip(offers, calls, strict=True)]
        for offer, call in zip(offers, calls, strict=True):
            world.recorder.invoke(self._name, call, "offer", **offer_json(offer))
        results, done = [], trio.Event()

        def reply(result: list[Verdict] | JournalError) -> None:
            for index, call in enumerate(calls):
                if isinstance(result, list):
                    world.recorder.complete(self._name, call, **verdict_json(result[index]))
                    self._check_order(client, result[index])
                else:
                    outcome = "refused" if isinstance(result, Overloaded) else "unknown"
                    world.recorder.complete(self._name, call, **{outcome: str(result)})
            results.append(result)
            done.set()

        async def wait() -> Any:
            await done.wait()
            return results[0]

        packed = [pack_offer(next(self._sequences), offer) for offer in offers]
        try:
            node.submit(pack_batch(client, 0, 0, packed), reply, self.caller, forward=True)
        except JournalError as error:
            reply(error)
        return wait

    def _check_order(self, client: bytes, verdict: Verdict) -> None:
        if isinstance(verdict, int):
            sequence = self._world.watch.commits[verdict - 1].sequence
            for commit in self._world.watch.commits[verdict:]:
                if commit.client == client and commit.sequence < sequence:
                    self._world.violate(ORDER_RULE, f"{client!r}: {sequence} before {commit.sequence}")

    async def offer(self, node: Node, *offers: Offer) -> Any:
        return await self.begin(node, offers)()


class WorkCounter:
    """Counts the rows that a node reads, the operations that it folds, and the steps of validation that a
    batch of the bystander waits for."""

    def __init__(self, node: Any) -> None:
        self.work = 0
        space, admission = node.space, node.parts.admission
        rows, note_fold, admit = space.versions.rows, admission.folded, admission.submit
        arrive, validate, is_waiting = node._arrivals.add, node._arrivals.work, False

        def noted_arrival(data: bytes, *arguments: Any) -> None:
            nonlocal is_waiting
            is_waiting |= BYSTANDER.encode() in data
            arrive(data, *arguments)

        def noted_admission(raw: RawBatch, *arguments: Any, **named: Any) -> None:
            nonlocal is_waiting
            is_waiting &= BYSTANDER.encode() not in raw.client
            admit(raw, *arguments, **named)

        def counted_rows(*arguments: Any, **named: Any) -> Any:
            result = rows(*arguments, **named)
            self.work += len(result[0])
            return result

        def counted_fold(folded: Folded, *arguments: Any) -> None:
            for offer in (offer for batch in folded.batches for offer in batch[OFFERS]):
                self.work += work_of(offer) % UNKNOWN
                for mutation in offer[MUTATIONS]:
                    if mutation[KIND] == LEASE_REVOKE and mutation[LEASE_ID] in space.leases:
                        self.work += OPERATION * len(space.leases[mutation[LEASE_ID]].keys)
            note_fold(folded, *arguments)

        def counted_validation() -> None:
            self.work += VALIDATION_WORK * is_waiting
            validate()

        space.versions.rows, admission.folded, admission.submit = counted_rows, counted_fold, noted_admission
        node._arrivals.add, node._arrivals.work = noted_arrival, counted_validation


def _keys(kind: str) -> list[bytes]:
    return [b"greedy/%s/%03d" % (kind.encode(), number) for number in range(KEYS)]


def _filling(kind: str, lease: int = 0) -> Offer:
    return Offer(tuple(Put(key, b"", lease) for key in _keys(kind)))


async def _trims(greedy: Sender, leader: Node) -> list[Offer]:
    """Range deletes over tombstones, each of which is rewritten and needs an empty pipeline."""
    keys = _keys("trims")
    await greedy.offer(leader, _filling("trims"), Offer(tuple(map(Delete, keys))))
    return [Offer((DeleteRange(keys[0], b"greedy/trims0"),))] * 80


async def _old_ranges(greedy: Sender, leader: Node) -> list[Offer]:
    await greedy.offer(leader, _filling("old/a"), _filling("old/b"), _filling("old/c"))
    at, span = leader.space.revision, prefix_range(b"greedy/old/")
    await greedy.offer(leader, _filling("later"))
    return [Offer((Put(b"greedy/result", b""),), ranges=(span,), at=at)] * 120


async def _revocations(greedy: Sender, leader: Node) -> list[Offer]:
    await greedy.offer(leader, Offer((LeaseGrant(1, 3_000),)), _filling("leased", 1))
    return [Offer((LeaseRevoke(1), FAILING))] * 60


async def _large_offers(_greedy: Sender, _leader: Node) -> list[Offer]:
    return [Offer((*_filling("large").mutations[:30], FAILING))] * 100


async def _puts(_greedy: Sender, _leader: Node) -> list[Offer]:
    """More than the leader takes at once."""
    return [Offer((Put(b"greedy/put", b""),))] * 280


async def _compactions(_greedy: Sender, _leader: Node) -> list[Offer]:
    return []


KINDS = (_trims, _old_ranges, _revocations, _large_offers, _puts, _compactions)


async def run_greedy(world: World, _place: int, kinds: Sequence[Any] = KINDS) -> None:
    rng = world.rng("greedy")
    nodes = [host.node for host in world.hosts.values()]
    while not (leaders := [node for node in nodes if node and node.parts.leader_state.leads]):
        await trio.sleep(0.1)
        nodes = [host.node for host in world.hosts.values()]
    await trio.sleep(1)
    leader, running = leaders[0], [node for node in nodes if node]
    if rng.random() < 0.5:
        for node in running:
            congest(node)
    greedy, bystander, counter = Sender(world, "greedy"), Sender(world, BYSTANDER), WorkCounter(leader)
    for lease, kind in enumerate(rng.choices(kinds, k=2), 2):
        node = rng.choice((leader, rng.choice(running)))
        await bystander.offer(node, Offer((LeaseGrant(lease, 3_000),)))
        offers = await kind(greedy, leader)
        world.log(0, f"GREEDY{kind.__name__.replace('_', ' ')} at node {node.config.node}")
        async with trio.open_nursery() as nursery:
            _send(greedy, node, offers, rng, nursery)
            for _ in range(0 if offers else 8):
                nursery.start_soon(_compact, greedy, node)
            if rng.random() < 0.6:  # the bystander then meets them after their validation
                await trio.sleep(0.001)
            put = Offer((Put(b"bystander", bytes(rng.choice((1, 200)))),))
            for name, call in (
                ("write", partial(bystander.offer, node, put)),
                ("renewal", partial(bystander.call, partial(node.keep_alive, lease, forward=True))),
                ("write", partial(bystander.offer, node, put)),
                ("revocation", partial(bystander.offer, node, Offer((LeaseRevoke(lease),)))),
            ):
                await _check_wait(world, counter, name, call)


def _send(greedy: Sender, node: Node, offers: list[Offer], rng: random.Random, nursery: trio.Nursery) -> None:
    """Submit all offers at once, in large or small batches, under one client id or many."""
    size, ids = rng.choice((1, 4, 20)), rng.choice((1, 1, 1_000))
    for number, first in enumerate(range(0, len(offers), size)):
        nursery.start_soon(greedy.begin(node, offers[first : first + size], number % ids))


async def _compact(greedy: Sender, node: Node) -> None:
    for _ in range(30):
        await greedy.call(partial(node.compact, Revision(1), forward=True))


async def _check_wait(
    world: World, counter: WorkCounter, name: str, call: Callable[[], Awaitable[Any]]
) -> None:
    began, work_before = world.now, counter.work
    result = await call()
    waited_s, work = world.now - began, counter.work - work_before
    world.log(0, f"a bystander's {name} waited {waited_s:.3f} s, for {work} units of work")
    if not world.options.is_faultless:
        return
    if not isinstance(result[0] if isinstance(result, list) else result, int):
        world.violate(RULE, f"a {name} got {result!r}")
    elif work > WORK_MAX or waited_s > WAIT_S_MAX:
        world.violate(RULE, f"a {name} waited {waited_s:.3f} s, for {work} units of work")
