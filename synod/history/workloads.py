"""Workloads. Each repeats one access pattern that is designed to expose one class of anomaly.

====================  =======================================================================
workload              anomalies that it looks for
====================  =======================================================================
register              lost, stale and reordered writes of single keys
bank                  partial commits and unchecked conditions: the total balance must be constant
lists                 duplicated, lost and reordered appends
counters              ``adjust`` exceeding its bounds under contention
sets                  members added or removed twice
leases                a lease that expires early, or deletes the wrong set of keys
schedulers            capacity or ports allocated twice by optimistic claims, as schedulers make them
readers               stale reads: every node is queried directly, not only the leader
recipes               a lock with two holders, a queue item lost or processed twice, a wrong count
tails                 errors in short-lived filtered tails that start at random revisions
etcd                  errors in etcd's transactions, reads and watches, on any node (``etcd.Etcd``)
mixed                 all other operations, combined (``load.Mixed``)
transact-…            errors in what a transaction's function sees, by each client (``transactors``)
====================  =======================================================================

``synod.history.invariants`` checks each workload's keys at every revision, in addition to the checker's
rules for every offer. Keys are reused, so that the cost of checking stays bounded.
"""

import random
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgpack
import trio

from journal import recipes
from journal.client import Journal
from journal.connection import LINEARIZABLE, LOCAL, Consistency, NotSent, at_least
from journal.errors import JournalError
from journal.offers import Adjust, Delete, LeaseGrant, LeaseRevoke, Mutation, Offer, Put, SetAdd, SetRemove
from journal.versions import Record
from synod.history.client import RecordedJournal, RecordingClient
from synod.history.invariants import ACCOUNTS, BALANCE, INSTANCE_CPU, INSTANCES

REGISTERS = [b"register/%d" % i for i in range(4)]
BANK = [b"bank/%d" % i for i in range(ACCOUNTS)]
COUNTERS = [b"counter/%d" % i for i in range(2)]
SETS = [b"set/%d" % i for i in range(2)]
PORTS = range(9000, 9010)
LIST_ELEMENTS_MAX = 40
TASKS_MAX = 3
LEASE_TTL_MS = (1_000, 2_000, 4_000)
TAIL_PREFIXES = (b"bank/", b"list/", b"capacity/", b"lease/", b"load/item/")
TAIL_KEYS = (b"bank/1", b"bank/12", b"queue/done", b"register/1")
TAIL_S = 3.0
RECIPE_TIMEOUT_S = 5.0
RECIPE_TTL_S = (1.0, 2.0, 4.0)
DIRECT_TIMEOUT_S = 8.0
"""Timeout of a request to a specific node: long enough to get, and check, a paused node's late response."""


@dataclass(slots=True)
class Workload:
    """Base class of a workload's worker: ``setup`` creates its keys, and ``step`` runs one iteration. Each
    worker has its own random generator, so the seed determines its choices."""

    client: RecordingClient
    rng: random.Random
    name: str
    """Unique among all workers of all processes."""
    seen: int = 0

    async def setup(self) -> None:
        pass

    async def step(self) -> None:
        raise NotImplementedError

    async def _create(self, items: dict[bytes, bytes]) -> None:
        """Create these keys in one offer, unless another worker already has."""
        puts = tuple(Put(key, value) for key, value in items.items())
        await self.client.offer(Offer(puts, expect=tuple((key, 0) for key in items)))

    def _consistency(self) -> Consistency:
        return self.rng.choice([LINEARIZABLE, LINEARIZABLE, LOCAL, at_least(self.seen)])

    async def _get(
        self, keys: Sequence[bytes], consistency: Consistency = LINEARIZABLE
    ) -> list[Record | None]:
        """Read keys. Return an empty list if the read failed."""
        response = await self.client.get(keys, consistency)
        if response is None:
            return []
        self.seen = response[0]
        return response[1]


class Register(Workload):
    async def step(self) -> None:
        key = self.rng.choice(REGISTERS)
        draw = self.rng.random()
        value = b"%s %d" % (self.name.encode(), self.rng.randrange(10**6))
        if draw < 0.4:
            await self._get([key], self._consistency())
        elif draw < 0.6:
            await self.client.offer(Offer((Put(key, value),)))
        elif records := await self._get([key], self._consistency()):
            await self.client.offer(
                Offer((Put(key, value),), expect=((key, records[0].mod if records[0] else 0),))
            )


class Bank(Workload):
    async def setup(self) -> None:
        await self._create(dict.fromkeys(BANK, b"%d" % BALANCE))

    async def step(self) -> None:
        if self.rng.random() < 0.2:
            await self.client.scan(b"bank/", b"bank0", self._consistency())
            return
        source, target = self.rng.sample(BANK, 2)
        records = await self._get([source, target], self._consistency())
        if not records or records[0] is None or records[1] is None:
            return
        balance, other = int(records[0].value), int(records[1].value)
        amount = self.rng.randint(0, min(balance, 20))
        puts = (Put(source, b"%d" % (balance - amount)), Put(target, b"%d" % (other + amount)))
        if self.rng.random() < 0.5:
            await self.client.offer(Offer(puts, reads=(source, target), at=self.seen))
        else:
            await self.client.offer(Offer(puts, expect=((source, records[0].mod), (target, records[1].mod))))


class Lists(Workload):
    generation = 0

    async def step(self) -> None:
        key = b"list/%d/%d" % (self.rng.randrange(2), self.generation)
        records = await self._get([key], self._consistency())
        if not records:
            return
        record = records[0]
        value = record.value if record else b""
        if value.count(b",") >= LIST_ELEMENTS_MAX:
            self.generation += 1
            return
        element = b"%s:%d," % (self.name.encode(), self.rng.randrange(10**9))
        await self.client.offer(
            Offer((Put(key, value + element),), expect=((key, record.mod if record else 0),))
        )


class Counters(Workload):
    async def setup(self) -> None:
        for key in COUNTERS:
            await self._create({key: msgpack.packb({"a": 0, "b": 10})})

    async def step(self) -> None:
        key = self.rng.choice(COUNTERS)
        if self.rng.random() < 0.2:
            await self._get([key], self._consistency())
            return
        delta = self.rng.choice([-3, -1, 1, 2])
        deltas = {"a": delta} if self.rng.random() < 0.5 else {"a": delta, "b": -delta}
        await self.client.offer(
            Offer((Adjust(key, deltas, dict.fromkeys(deltas, 0), dict.fromkeys(deltas, 20)),))
        )


class Sets(Workload):
    async def setup(self) -> None:
        for key in SETS:
            await self._create({key: msgpack.packb({"members": []})})

    async def step(self) -> None:
        key, member = self.rng.choice(SETS), self.rng.randrange(12)
        if self.rng.random() < 0.2:
            await self._get([key], self._consistency())
            return
        kind: type[SetAdd | SetRemove] = SetAdd if self.rng.random() < 0.5 else SetRemove
        await self.client.offer(Offer((kind(key, "members", (member,)),)))


class Leases(Workload):
    """Grants a lease, renews it for a while, then revokes or abandons it. An abandoned lease must expire,
    but not before its TTL has elapsed."""

    lease = 0
    renewals = 0

    async def step(self) -> None:
        keys = [b"lease/%s/%d" % (self.name.encode(), i) for i in range(2)]
        if not self.lease:
            lease = self.rng.randrange(1, 2**52)
            puts = [Put(key, b"held", lease) for key in keys]
            grant = LeaseGrant(lease, self.rng.choice(LEASE_TTL_MS))
            if isinstance(await self.client.offer(Offer((grant, *puts))), int):
                self.lease, self.renewals = lease, self.rng.randrange(12)
            return
        await trio.sleep(self.rng.uniform(0.1, 0.6))
        if self.renewals > 0:
            self.renewals -= 1
            # Send half of the renewals to a specific node: a deposed leader must not acknowledge them.
            nodes = self.client.nodes
            node = self.rng.choice(nodes) if nodes and self.rng.random() < 0.5 else None
            kept = await self.client.keep_alive(self.lease, node)
            if kept is False:
                self.lease = 0
            elif kept and self.rng.random() < 0.2:
                await self.client.offer(Offer((Put(keys[0], b"free now"), Put(keys[1], b"held", self.lease))))
            return
        await self._get(keys, self._consistency())
        if self.rng.random() < 0.3:
            await self.client.offer(Offer((LeaseRevoke(self.lease),)))
        self.lease = 0


class Scheduler(Workload):
    """A workload that imitates schedulers: it claims CPU and ports based on possibly stale reads, and relies
    on the journal to reject a claim that exceeds the capacity or takes a used port."""

    async def setup(self) -> None:
        for instance in range(INSTANCES):
            capacity = msgpack.packb({"cpu": INSTANCE_CPU, "ports": []})
            await self._create({b"capacity/%d" % instance: capacity})

    async def step(self) -> None:
        task = b"%s-%d" % (self.name.encode(), self.rng.randrange(TASKS_MAX))
        capacities = [b"capacity/%d" % instance for instance in range(INSTANCES)]
        places = [b"task/%d/%s" % (instance, task) for instance in range(INSTANCES)]
        records = await self._get([*capacities, *places], self._consistency())
        if not records:
            return
        for instance, record in enumerate(records[INSTANCES:]):
            if record is not None:
                await self._stop(instance, places[instance], record)
                return
        left = [msgpack.unpackb(r.value)["cpu"] if r and r.value else 0 for r in records[:INSTANCES]]
        cpu = self.rng.randint(1, 4)
        fitting = [instance for instance in range(INSTANCES) if left[instance] >= cpu]
        instance = min(fitting, key=lambda i: left[i]) if fitting else self.rng.randrange(INSTANCES)
        port = self.rng.choice(PORTS)
        claims: tuple[Mutation, ...] = (
            Adjust(capacities[instance], {"cpu": -cpu}, {"cpu": 0}),
            SetAdd(capacities[instance], "ports", (port,)),
            Put(places[instance], msgpack.packb({"cpu": cpu, "ports": [port]})),
        )
        await self.client.offer(Offer(claims, expect=tuple((place, 0) for place in places)))

    async def _stop(self, instance: int, place: bytes, record: Record) -> None:
        held: dict[str, Any] = msgpack.unpackb(record.value)
        key = b"capacity/%d" % instance
        released: tuple[Mutation, ...] = (
            Adjust(key, {"cpu": held["cpu"]}, {}, {"cpu": INSTANCE_CPU}),
            SetRemove(key, "ports", tuple(held["ports"])),
            Delete(place),
        )
        await self.client.offer(Offer(released, expect=((place, record.mod),)))


class Readers(Workload):
    """Reads from each node directly: a partitioned or lagging node must not serve a stale read."""

    async def step(self) -> None:
        node = self.rng.choice(self.client.nodes)
        keys = [self.rng.choice(REGISTERS), self.rng.choice(BANK), self.rng.choice(COUNTERS)]
        await self.client.get_from(node, keys, DIRECT_TIMEOUT_S)


class Recipes(Workload):
    """Exercises ``journal.recipes``, and imitates a stalled lock holder: it repeats a fenced write after
    releasing the lock. That write may commit only if no other client has acquired the lock since."""

    number = 0

    async def step(self) -> None:
        journal = RecordedJournal(self.client)
        with suppress(JournalError):  # rejected, timed out, failed or indeterminate: the checker validates it
            await self.rng.choice([self._guarded, self._enqueue, self._work, self._count])(journal)

    async def _guarded(self, journal: Journal) -> None:
        held = None
        try:
            async with recipes.lock(
                journal, b"guarded", ttl_s=self.rng.choice(RECIPE_TTL_S), timeout_s=RECIPE_TIMEOUT_S
            ) as held:
                for _ in range(self.rng.randrange(1, 4)):
                    await journal.offer(held.fenced(Put(b"guarded/by", b"%d" % held.revision)))
                    await trio.sleep(self.rng.uniform(0, 0.1))
        finally:
            if held is not None:
                with trio.CancelScope(shield=True), suppress(JournalError):
                    await trio.sleep(self.rng.uniform(0, 0.5))
                    await journal.offer(
                        held.fenced(Put(b"guarded/by", b"%d" % held.revision)), timeout_s=RECIPE_TIMEOUT_S
                    )

    async def _enqueue(self, journal: Journal) -> None:
        self.number += 1
        await recipes.enqueue(journal, b"queue", b"%s:%d" % (self.name.encode(), self.number))

    async def _work(self, journal: Journal) -> None:
        ttl_s = self.rng.choice(RECIPE_TTL_S)
        async with recipes.take(journal, b"queue", ttl_s=ttl_s, timeout_s=RECIPE_TIMEOUT_S) as taken:
            await trio.sleep(self.rng.uniform(0, 0.1))
            if self.rng.random() < 0.2:
                raise NotSent("this consumer fails")
            taken.results.append(Put(b"queue/done", taken.value))

    async def _count(self, journal: Journal) -> None:
        count = await recipes.count(journal, b"tally/all")
        await journal.put(b"tally/got", b"%d" % count)


class Tails(Workload):
    async def step(self) -> None:
        count = self.rng.choice([0, 1, 2])
        prefixes = self.rng.sample(TAIL_PREFIXES, count)
        newest = self.client.journal.seen
        after = max(0, newest - self.rng.randrange(200))
        keys = self.rng.sample(TAIL_KEYS, self.rng.choice([0, 0, 1, 2]))
        with trio.move_on_after(self.rng.uniform(0, TAIL_S)):
            await self.client.tail(after, prefixes, keys)


WORKLOADS: dict[str, type[Workload]] = {
    "register": Register,
    "bank": Bank,
    "lists": Lists,
    "counters": Counters,
    "sets": Sets,
    "leases": Leases,
    "schedulers": Scheduler,
    "readers": Readers,
    "recipes": Recipes,
    "tails": Tails,
}
