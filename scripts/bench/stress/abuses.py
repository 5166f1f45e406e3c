"""An application that does, over and over, what costs the nodes most. Each call is within the limits."""

import os
import random
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import batched, cycle
from pathlib import Path

import msgpack

from journal.errors import JournalError
from journal.offers import Adjust, Delete, DeleteRange, LeaseGrant, LeaseRevoke, Offer, Put, prefix_range
from journal.rpc.client.etcd import EtcdClient, node_channel
from journal.rpc.pb import etcd_pb2
from journal.security.access import find_access
from journal.sync import SyncJournal, connect

NAME = "greedy"
TIMEOUT_S = 60.0
MIB = 1024 * 1024


def keys_of(group: str, count: int, key_bytes: int = 0, root: str = "") -> list[bytes]:
    return [f"{root}{NAME}/{group}/{number:07d}".encode().ljust(key_bytes, b"/") for number in range(count)]


def range_of(group: str, root: str = "") -> tuple[bytes, bytes]:
    return prefix_range(f"{root}{NAME}/{group}/".encode())


class Abuses:
    def __init__(self, journal: SyncJournal, etcd: EtcdClient, hoard_mib: int, ends_at: float) -> None:
        """``hoard_mib``: the values of its largest lease. The other abuses grow with that."""
        self._journal, self._etcd, self._hoard_mib, self._ends_at = journal, etcd, hoard_mib, ends_at
        self._count = min(100_000, 125 * hoard_mib)
        self._rng = random.Random()
        self.outcomes = Counter[str]()
        self.light: Sequence[Callable[[], None]] = (
            self.absent_keys,
            self.old_conditions,
            self.small_range_deletes,
            self.large_range_deletes,
            self.small_puts,
            self.many_leases,
            self.unread_tails,
        )
        self.heavy: Sequence[Callable[[], None]] = self.large_lease, self.computed_values, self.large_lists
        """These write so much that they would fill the disks if they ran without a pause."""

    def repeat(self, abuses: Iterable[Callable[[], None]], interval_s: float) -> None:
        for abuse in cycle(abuses):
            if (began := time.monotonic()) >= self._ends_at:
                return
            try:
                abuse()
                self.outcomes[abuse.__name__] += 1
            except JournalError as error:
                self.outcomes[f"{abuse.__name__} ({type(error).__name__})"] += 1
            time.sleep(max(0.1, min(began + interval_s, self._ends_at) - time.monotonic()))

    def _send(self, offers: Iterable[Offer], together: int = 4_000) -> None:
        for part in batched(offers, together, strict=False):
            if time.monotonic() < self._ends_at:
                self._journal.offer_many(part, timeout_s=TIMEOUT_S)

    def _put(self, keys: list[bytes], value: bytes = b"", lease: int = 0) -> None:
        parts = batched(keys, max(1, min(500, MIB // (len(keys[0]) + len(value)))), strict=False)
        self._send((Offer(tuple(Put(key, value, lease) for key in part)) for part in parts), together=32)

    def _new_lease(self) -> int:
        assert self._journal.credentials is not None
        return self._journal.credentials.identity.new_lease(self._rng)

    def absent_keys(self) -> None:
        for _ in range(self._count // 500):
            self._journal.get_many(keys_of(f"absent/{self._rng.random()}", 500, 4_000))

    def old_conditions(self) -> None:
        self._put(keys_of("read", self._count // 2))
        at = self._journal.revision()
        self._put(keys_of("long", 2_200, 4_000))  # more than the index of recent changes holds
        self._send([Offer((Put(key, b""),), ranges=(range_of("read"),), at=at) for key in keys_of("if", 500)])

    def small_range_deletes(self) -> None:
        self._put(keys := keys_of("queue", 200 + self._count // 32))
        self._send([Offer((Delete(key),)) for key in keys[:200]])
        self._send([Offer((DeleteRange(keys[0], key + b"\0"),)) for key in keys[200:]])

    def large_range_deletes(self) -> None:
        self._put(keys := keys_of("bulk", self._count))
        parts = batched(keys, 10_000, strict=False)
        self._send([Offer(tuple(DeleteRange(part[0], part[-1] + b"\0") for part in parts))])

    def small_puts(self) -> None:
        self._send((Offer((Put(key, bytes(100)),)) for key in keys_of("small", self._count)), together=50_000)

    def many_leases(self) -> None:
        """Grant more than the quota allows, and let them expire together."""
        self._send(Offer((LeaseGrant(self._new_lease(), 10_000),)) for _ in range(self._count // 5))

    def unread_tails(self) -> None:
        after = max(0, self._journal.revision() - self._count)
        with ExitStack() as tails:
            for number in range(self._count // 500):
                keys = keys_of(f"watched/{number}", 100, 4_000)
                tails.enter_context(self._journal.tail(after, [range_of("small")[0]], keys=keys))
            self.small_puts()

    def large_lease(self) -> None:
        self._journal.offer(Offer((LeaseGrant(lease := self._new_lease(), 600_000),)), timeout_s=TIMEOUT_S)
        try:
            self._put(keys_of("cache", self._hoard_mib * 10), os.urandom(MIB // 10), lease)
        finally:
            self._journal.offer(Offer((LeaseRevoke(lease),)), timeout_s=TIMEOUT_S)

    def computed_values(self) -> None:
        [key] = keys_of("map", 1)
        self._journal.put(key, msgpack.packb({"rest": os.urandom(1_000_000)}), timeout_s=TIMEOUT_S)
        self._send([Offer((Adjust(key, {"n": 1}, {}, {}),) * 47)] * max(1, self._hoard_mib // 200))

    def large_lists(self) -> None:
        self._put(keys_of("list", min(60, self._hoard_mib), root="etcd/"), os.urandom(MIB))
        start, end = range_of("list")
        request = etcd_pb2.RangeRequest(key=start, range_end=end, sort_target="VALUE")
        with ThreadPoolExecutor(8) as readers:
            sum(readers.map(lambda _number: self._etcd.range(request).count, range(32)))


def misbehave(endpoints: Sequence[str], identity: Path, hoard_mib: int, seconds: float) -> Counter[str]:
    """Run the abuses for about ``seconds``; return how often each ended, and with which error."""
    channels = [node_channel(endpoint, find_access(identity, "require")) for endpoint in endpoints]
    with connect(endpoints, identity=identity) as journal, ThreadPoolExecutor(2) as threads:
        abuses = Abuses(journal, EtcdClient(NAME, channels, TIMEOUT_S), hoard_mib, time.monotonic() + seconds)
        heavy = threads.submit(abuses.repeat, abuses.heavy, seconds / 9)
        abuses.repeat(abuses.light, 0)
        heavy.result()
    return abuses.outcomes
