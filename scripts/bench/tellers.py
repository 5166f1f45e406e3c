"""One Python program that moves money between accounts, on Synod or on etcd; ``transact`` starts it.

It reads a ``Job`` as a line of JSON, connects and prints a line. The next line of its input is the time at
which the measurement begins. Afterwards it prints its ``Tally``. With one account, it increments that.
"""

import asyncio
import json
import random
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import trio

from journal import aio, client, sync
from journal.client import OfferRejected, Transaction
from journal.client.facade import finish
from journal.rpc.pb import etcd_pb2 as pb
from scripts.bench import etcd, tls

Keys = Sequence[bytes]


@dataclass(frozen=True, slots=True)
class Job:
    """What one program does. ``client`` is a key of ``CLIENTS``."""

    client: str
    endpoints: list[str]
    prefix: str
    accounts: int
    tasks: int
    seconds: float
    etcd_identity: str | None = None

    def account_keys(self) -> list[bytes]:
        return [b"%s%d" % (self.prefix.encode(), number) for number in range(self.accounts)]


@dataclass(slots=True)
class Tally:
    """The results of a program's transfers."""

    latencies_ms: list[float] = field(default_factory=list)
    """Of the transfers that were acknowledged within the measured time."""
    balances: dict[str, int] = field(default_factory=dict)
    """What all acknowledged transfers have added to each account."""
    gave_up: int = 0


def moved(keys: Keys, values: Sequence[bytes | None]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the accounts' keys and new values: the first gains 1, and the second, if any, loses it."""
    for key, value, change in zip(keys, values, (1, -1), strict=False):
        yield key, b"%d" % (int(value or 0) + change)


class Tellers:
    """The loops of a program's tasks or threads, which each make one transfer after another."""

    def __init__(self, job: Job) -> None:
        self.job, self.tally, self._keys = job, Tally(), job.account_keys()
        self._begin = self._end = 0.0
        self._ends: list[tuple[Keys, bool]] = []

    def await_start(self) -> None:
        print("ready", flush=True)
        self._begin = float(sys.stdin.readline())
        self._end = self._begin + self.job.seconds

    async def loop(self, transfer: Callable[[Keys], Awaitable[object]]) -> None:
        while (started := time.monotonic()) < self._end:
            keys = random.sample(self._keys, min(2, len(self._keys)))
            try:
                await transfer(keys)
            except OfferRejected:
                self._ends.append((keys, False))
                continue
            self._ends.append((keys, True))
            if self._begin <= (now := time.monotonic()) <= self._end:
                self.tally.latencies_ms.append((now - started) * 1000)

    def in_threads(self, transfer: Callable[[Keys], object]) -> None:
        async def blocking(keys: Keys) -> None:
            transfer(keys)

        self.await_start()
        with ThreadPoolExecutor(self.job.tasks) as pool:
            list(pool.map(lambda _: finish(self.loop(blocking)), range(self.job.tasks)))

    async def in_asyncio(self, transfer: Callable[[Keys], Awaitable[object]]) -> None:
        self.await_start()
        await asyncio.gather(*(self.loop(transfer) for _ in range(self.job.tasks)))

    def counted(self) -> Tally:
        balances = self.tally.balances
        for keys, is_acknowledged in self._ends:
            self.tally.gave_up += not is_acknowledged
            for key, change in zip(keys if is_acknowledged else (), (1, -1), strict=False):
                balances[key.decode()] = balances.get(key.decode(), 0) + change
        return self.tally


# -- Synod --------------------------------------------------------------------------


async def transfer(keys: Keys, transaction: Transaction) -> None:
    for key, value in moved(keys, await transaction.get_many(keys)):
        transaction.put(key, value)


async def transfer_by_gets(keys: Keys, transaction: Transaction) -> None:
    for key, value in moved(keys, [await transaction.get(key) for key in keys]):
        transaction.put(key, value)


def blocking_transfer(keys: Keys, transaction: sync.SyncTransaction) -> None:
    for key, value in moved(keys, transaction.get_many(keys)):
        transaction.put(key, value)


def by_aio(
    tellers: Tellers,
    function: Callable[[Keys, Transaction], Awaitable[None]] = transfer,
    *,
    has_replica: bool = False,
) -> None:
    async def main() -> None:
        async with aio.connect(tellers.job.endpoints) as journal, AsyncExitStack() as stack:
            await journal.leader()
            prefix = tellers.job.prefix.encode()
            replica = await stack.enter_async_context(journal.replica(prefix)) if has_replica else None
            await tellers.in_asyncio(lambda keys: journal.transact(partial(function, keys), replica=replica))

    asyncio.run(main())


def by_trio(tellers: Tellers) -> None:
    async def main() -> None:
        async with client.connect(tellers.job.endpoints) as journal, trio.open_nursery() as nursery:
            await journal.leader()
            tellers.await_start()
            for _ in range(tellers.job.tasks):
                nursery.start_soon(tellers.loop, lambda keys: journal.transact(partial(transfer, keys)))

    client.run(main)


def by_sync(tellers: Tellers) -> None:
    with sync.connect(tellers.job.endpoints) as journal:
        journal.leader()
        tellers.in_threads(lambda keys: journal.transact(partial(blocking_transfer, keys)))


# -- etcd ---------------------------------------------------------------------------


async def etcd_transfer(txn: Callable[[pb.TxnRequest], Awaitable[pb.TxnResponse]], keys: Keys) -> None:
    """Transfer in etcd's best form: one Txn reads both keys, without a barrier, and a failed commit returns
    their new values."""
    reads = [pb.RequestOp(request_range=pb.RangeRequest(key=key, serializable=True)) for key in keys]
    response = await txn(pb.TxnRequest(success=reads))
    while True:
        pairs = [next(iter(read.response_range.kvs), pb.KeyValue()) for read in response.responses]
        unchanged = [
            pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=pair.mod_revision)
            for key, pair in zip(keys, pairs, strict=True)
        ]
        puts = [
            pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
            for key, value in moved(keys, [pair.value for pair in pairs])
        ]
        response = await txn(pb.TxnRequest(compare=unchanged, success=puts, failure=reads))
        if response.succeeded:
            return


def _txn(channel: Any) -> Any:
    return channel.unary_unary(etcd.TXN, pb.TxnRequest.SerializeToString, pb.TxnResponse.FromString)


def _etcd_address(job: Job) -> tuple[str, Path | None]:
    return job.endpoints[0], Path(job.etcd_identity) if job.etcd_identity else None


def by_grpc_aio(tellers: Tellers) -> None:
    async def main() -> None:
        async with tls.aio_channel(*_etcd_address(tellers.job)) as channel:
            await channel.channel_ready()
            await tellers.in_asyncio(partial(etcd_transfer, _txn(channel)))

    asyncio.run(main())


def by_grpcio(tellers: Tellers) -> None:
    with tls.channel(*_etcd_address(tellers.job)) as channel:
        call = _txn(channel)

        async def txn(request: pb.TxnRequest) -> Any:
            return call(request)

        call(pb.TxnRequest())
        tellers.in_threads(lambda keys: finish(etcd_transfer(txn, keys)))


CLIENTS: dict[str, Callable[[Tellers], None]] = {
    "aio": by_aio,
    "aio, replica": partial(by_aio, has_replica=True),
    "aio, two gets": partial(by_aio, function=transfer_by_gets),
    "client": by_trio,
    "sync": by_sync,
    "grpc.aio": by_grpc_aio,
    "grpcio": by_grpcio,
}


def main() -> None:
    tellers = Tellers(Job(**json.loads(sys.stdin.readline())))
    CLIENTS[tellers.job.client](tellers)
    print(json.dumps(asdict(tellers.counted())))


if __name__ == "__main__":
    main()
