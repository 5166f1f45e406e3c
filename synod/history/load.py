"""Load generator: runs clients that read, claim, create, delete and tail, and records their history.

``python -m synod.history.load`` is one client process that runs until SIGTERM. Each of its clients
has its own connection and a few workers of one workload (``synod.history.workloads``). The workloads
use few keys, so that conflicts are common, and every type of condition and mutation, so that the
checker covers them all. Workers pause between operations, because the aim is many different
interleavings, not throughput.
"""

import argparse
import os
import random
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import msgpack
import trio

from journal.client import connect
from journal.client.journal import DEFAULT, Timeout
from journal.offers import (
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Offer,
    Put,
    SetAdd,
    SetRemove,
    prefix_range,
)
from journal.rpc.client.connector import new_connector
from journal.util.endpoints import parse_endpoints
from synod.history.client import RecordingClient, TailRecorder
from synod.history.etcd import Etcd
from synod.history.record import Recorder
from synod.history.shared_clients import RUNNERS, SharedClient
from synod.history.workloads import WORKLOADS, Workload

MIXED = "mixed"
COUNTERS = [b"load/counter/%d" % i for i in range(5)]
ITEMS = [b"load/item/%02d" % i for i in range(24)]
ITEM_RANGE = prefix_range(b"load/item/")
CAPACITY = b"load/capacity"
CAPACITY_CPU = 12
VALUE_BYTES = 128


class Mixed(Workload):
    """A workload that picks at random among all kinds of reads, conditions and mutations, on a few keys."""

    claimed = 0
    lease = 0

    async def setup(self) -> None:
        await self._create({CAPACITY: msgpack.packb({"cpu": CAPACITY_CPU, "ports": []})})

    def _value(self) -> bytes:
        return self.rng.randbytes(VALUE_BYTES // 2).hex().encode()

    async def step(self) -> None:
        steps = [
            (6, self._increment),
            (2, self._put),
            (3, self._claim),
            (2, self._port),
            (2, self._create_or_delete),
            (1, self._write_if_range_unchanged),
            (1, self._clear),
            (1, self._many),
            (1, self._lease),
            (3, self._read),
            (1, self._scan),
        ]
        ((_, step),) = self.rng.choices(steps, weights=[weight for weight, _ in steps])
        await step()

    async def _increment(self) -> None:
        """Increment a counter by an optimistic read-modify-write."""
        key = self.rng.choice(COUNTERS)
        records = await self._get([key], self._consistency())
        if not records:
            return
        (record,) = records
        count = int(record.value) if record is not None and record.value else 0
        put = Put(key, b"%d" % (count + 1))
        if self.rng.random() < 0.5:
            await self.client.offer(Offer((put,), reads=(key,), at=self.seen))
        else:
            await self.client.offer(Offer((put,), expect=((key, record.mod if record else 0),)))

    async def _put(self) -> None:
        await self.client.offer(Offer((Put(self.rng.choice(ITEMS), self._value()),)))

    async def _claim(self) -> None:
        """Subtract from the shared capacity counter, or add the last claim back, to test both its bounds."""
        amount = self.claimed if self.claimed else self.rng.randint(1, 4)
        delta = amount if self.claimed else -amount
        adjust = Adjust(CAPACITY, {"cpu": delta}, {"cpu": 0}, {"cpu": CAPACITY_CPU})
        record = Put(b"load/claim/" + self.client.name.encode(), b"%d" % amount)
        if isinstance(await self.client.offer(Offer((adjust, record))), int):
            self.claimed = 0 if self.claimed else amount

    async def _port(self) -> None:
        kind: type[SetAdd | SetRemove] = SetAdd if self.rng.random() < 0.5 else SetRemove
        await self.client.offer(Offer((kind(CAPACITY, "ports", (self.rng.randrange(8000, 8006),)),)))

    async def _create_or_delete(self) -> None:
        key = self.rng.choice(ITEMS)
        if self.rng.random() < 0.6:
            await self.client.offer(Offer((Put(key, self._value()),), expect=((key, 0),)))
        else:
            await self.client.offer(Offer((Delete(key),), reads=(key,), at=self.seen))

    async def _write_if_range_unchanged(self) -> None:
        """Scan a range, then write on condition that the range is unchanged."""
        revision = await self.client.scan(*ITEM_RANGE)
        if revision is not None:
            self.seen = revision
            put = Put(b"load/summary", b"as of %d" % revision)
            await self.client.offer(Offer((put,), ranges=(ITEM_RANGE,), at=revision))

    async def _clear(self) -> None:
        first = self.rng.randrange(len(ITEMS) - 4)
        clear = DeleteRange(ITEMS[first], ITEMS[first + 3])
        await self.client.offer(Offer((clear, Put(b"load/cleared", b"%d" % first))))

    async def _many(self) -> None:
        """Submit a batch of offers, each of which gets its own verdict."""
        offers = [Offer((Put(self.rng.choice(ITEMS), self._value()),)) for _ in range(6)]
        offers.append(Offer((Put(COUNTERS[0], b"0"),), reads=(COUNTERS[0],), at=self.seen))
        await self.client.offer_many(offers)

    async def _lease(self) -> None:
        """Grant a lease with two attached keys, or revoke it, which deletes the keys."""
        if self.lease:
            if isinstance(await self.client.offer(Offer((LeaseRevoke(self.lease),))), int):
                self.lease = 0
            return
        lease = self.rng.randrange(1, 2**62)
        keys = [b"load/bound/%s/%d" % (self.client.name.encode(), i) for i in range(2)]
        puts = [Put(key, self._value(), lease) for key in keys]
        if isinstance(await self.client.offer(Offer((LeaseGrant(lease, 600_000), *puts))), int):
            self.lease = lease

    async def _read(self) -> None:
        keys = [CAPACITY, *self.rng.sample(COUNTERS, 2), self.rng.choice(ITEMS)]
        if self.seen > 1 and self.rng.random() < 0.2:
            await self.client.get(keys, at=self.rng.randrange(max(1, self.seen - 200), self.seen))
        else:
            await self._get(keys, self._consistency())

    async def _scan(self) -> None:
        await self.client.scan(b"load/", b"load0", self._consistency())


ALL_WORKLOADS: dict[str, type[Workload]] = {MIXED: Mixed, **WORKLOADS, "etcd": Etcd}
KINDS = (*ALL_WORKLOADS, *RUNNERS)


def _random_timeouts(load: Load, seed: float) -> Callable[[], Timeout]:
    """Return a timeout generator that cuts some offers short, to exercise indeterminate outcomes."""
    rng = random.Random(seed)
    return lambda: rng.uniform(0.05, 2.0) if rng.random() < load.impatient else DEFAULT


async def _client(
    name: str,
    kind: type[Workload],
    endpoints: Sequence[str],
    cluster: str | None,
    recorder: Recorder,
    load: Load,
    stop: trio.Event,
) -> None:
    rng = random.Random(f"{load.seed}/{name}")
    async with connect(endpoints, cluster=cluster) as journal, AsyncExitStack() as closing:
        setup = RecordingClient(journal, recorder, f"{name}-setup")
        await kind(setup, rng, name).setup()
        connector = new_connector(cluster=cluster)
        closing.push_async_callback(connector.aclose)
        nodes = [await connector.connect(endpoint) for endpoint in endpoints]
        for node in nodes:
            closing.push_async_callback(node.aclose)
        async with trio.open_nursery() as nursery:
            tail = TailRecorder(journal, recorder, f"{name}-tail", load.after)
            if load.tail:
                nursery.start_soon(tail.run)
            async with trio.open_nursery() as workers:
                for number in range(load.workers):
                    client = RecordingClient(
                        journal, recorder, name, _random_timeouts(load, rng.random()), nodes
                    )
                    worker = kind(client, random.Random(rng.random()), f"{name}.{number}")
                    workers.start_soon(_work, worker, load.pause_s, random.Random(rng.random()), stop)
            if load.tail:
                await tail.reach(journal.seen)
            nursery.cancel_scope.cancel()


async def _work(worker: Workload, pause_s: float, rng: random.Random, stop: trio.Event) -> None:
    while not stop.is_set():
        await worker.step()
        with trio.move_on_after(rng.uniform(0, 2 * pause_s)):
            await stop.wait()


@dataclass(slots=True)
class Load:
    """The settings of one load-generating process."""

    clients: int = 2
    workers: int = 2
    pause_s: float = 0.02
    seed: int = 0
    tail: bool = True
    name: str = field(default="load")
    kinds: tuple[str, ...] = (MIXED,)
    """Workload names from ``KINDS``, assigned to the clients round-robin."""
    after: int = 0
    """The revision after which the tails start."""
    impatient: float = 0.0
    """The fraction of offers that get a timeout of at most two seconds."""


async def run(
    endpoints: Sequence[str], cluster: str | None, recorder: Recorder, load: Load, *, leashed: bool = False
) -> None:
    """Run the clients of one process until SIGTERM or SIGINT.

    With ``leashed``, also stop when standard input closes, which happens when the parent process exits. The
    history will not be checked in that case, so operations in flight are abandoned.
    """
    stop = trio.Event()
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:

            async def wait_for_signal() -> None:
                await anext(signals)
                stop.set()

            async def wait_for_stdin_close() -> None:
                async with trio.lowlevel.FdStream(os.dup(sys.stdin.fileno())) as stdin:
                    while await stdin.receive_some():
                        pass
                stop.set()  # threads cannot be cancelled
                nursery.cancel_scope.cancel()

            nursery.start_soon(wait_for_signal)
            if leashed:
                nursery.start_soon(wait_for_stdin_close)
            async with trio.open_nursery() as clients:
                for number in range(load.clients):
                    name = f"{load.name}{number}"
                    kind = load.kinds[number % len(load.kinds)]
                    if kind in RUNNERS:
                        rng = random.Random(f"{load.seed}/{name}")
                        shared = SharedClient(name, recorder, rng, load.workers, load.pause_s, stop.is_set)
                        clients.start_soon(RUNNERS[kind], shared, endpoints, cluster)
                    else:
                        workload = ALL_WORKLOADS[kind]
                        clients.start_soon(_client, name, workload, endpoints, cluster, recorder, load, stop)
            nursery.cancel_scope.cancel()


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m synod.history.load", description=__doc__)
    parser.add_argument("--endpoints", required=True, help="host:port of the nodes, separated by commas")
    parser.add_argument("--cluster", default=None, help="the cluster's id, checked by the nodes")
    parser.add_argument("--file", required=True, type=Path, help="history file to write")
    parser.add_argument("--name", default="load")
    parser.add_argument("--clients", type=int, default=2)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--pause-s", type=float, default=0.02)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--no-tail", action="store_true")
    parser.add_argument("--kinds", default=MIXED, help=f"{', '.join(KINDS)}; with commas")
    parser.add_argument("--after", type=int, default=0, help="revision after which the tails start")
    parser.add_argument("--impatient", type=float, default=0.0, help="fraction of offers that time out early")
    parser.add_argument("--first-op", type=int, default=0, help="offset of the operation numbers")
    parser.add_argument("--leashed", action="store_true", help="exit when standard input closes")
    o = parser.parse_args(arguments)
    kinds = tuple(o.kinds.split(","))
    if unknown := [kind for kind in kinds if kind not in KINDS]:
        parser.error(f"--kinds: there is no kind {unknown[0]!r}")
    recorder = Recorder(o.file, first_op=o.first_op)
    load = Load(o.clients, o.workers, o.pause_s, o.seed, not o.no_tail, o.name, kinds, o.after, o.impatient)
    try:
        trio.run(partial(run, parse_endpoints(o.endpoints), o.cluster, recorder, load, leashed=o.leashed))
    finally:
        recorder.close()
    return 0


if __name__ == "__main__":
    sys.exit(main())
