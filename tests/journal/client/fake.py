"""An in-memory journal, and fake nodes with injectable faults.

``FakeJournal`` is a single shared state without consensus: a deliberately simple fold with the real
one's guarantees (exactly once by id, expiry by base), which also counts independently how often each
id took effect. A ``FakeNode`` can be leader or follower, lag, be down, hang, or return wrong data.
``Faults`` decides what happens to each message, from a seed or a script.
"""

import random
from bisect import bisect_right
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

import msgpack
import trio

from journal.client import ClientConfig, Journal, connect
from journal.commits import Change, Commit, Interest, interest
from journal.connection import Connection, Consistency, GetReply, Level, NotSent, ScanReply, TailMessage
from journal.errors import (
    LeaseNotFound,
    NotLeader,
    Overloaded,
    RevisionCompacted,
    RevisionInFuture,
    Unavailable,
    VaultClosed,
    WrongCluster,
)
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.offers import (
    EXPIRED,
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Offer,
    Put,
    RawBatch,
    Reason,
    Rejected,
    Verdict,
)
from journal.pages import Page
from journal.paxos.changes import MemberChange
from journal.snapshots.serve import SnapshotPart
from journal.space.range_set import resume_at
from journal.status import Activity, NodeMember, NodeStatus
from journal.types import NodeId, Revision, Slot
from journal.versions import Record
from synod.testing.sim.determinism import sleep
from tests.support.journal.offers import offer_from_raw

LATENCY_S = 0.001


class _RejectedError(Exception):
    def __init__(self, receipt: Rejected) -> None:
        self.receipt = receipt


@dataclass
class _Session:
    floor: int = 0
    verdicts: dict[int, Verdict] = field(default_factory=dict)


class FakeJournal:
    """The commit history, the key space at every revision, and the client sessions."""

    def __init__(self) -> None:
        self.commits: list[Commit] = []
        self.history: dict[bytes, list[tuple[int, Record | None]]] = {}
        self.sessions: dict[bytes, _Session] = {}
        self.forgotten_floor = 0
        self.leases: dict[int, int] = {}  # id -> ttl_ms
        self.compacted = Revision(0)
        self.applied: Counter[tuple[bytes, int]] = Counter()
        """How often each offer id took effect, counted independently of the sessions."""
        self.submissions: list[RawBatch] = []
        self._moved = trio.Event()

    @property
    def revision(self) -> Revision:
        return Revision(len(self.commits))

    async def moved(self) -> None:
        await self._moved.wait()

    def forget(self, client: bytes) -> None:
        """Evict a client's session, as the real fold does with the one that has been idle longest."""
        self.sessions.pop(client, None)
        self.forgotten_floor = self.revision + 1

    # -- reads ----------------------------------------------------------------------

    def get(self, key: bytes, at: int | None = None) -> Record | None:
        versions = self.history.get(key, [])
        index = bisect_right(versions, self.revision if at is None else at, key=lambda item: item[0])
        return versions[index - 1][1] if index else None

    def scan(self, start: bytes, end: bytes, at: int) -> list[tuple[bytes, Record]]:
        keys = [key for key in sorted(self.history) if start <= key and (not end or key < end)]
        found = [(key, self.get(key, at)) for key in keys]
        return [(key, record) for key, record in found if record is not None]

    def modified(self, key: bytes) -> int:
        versions = self.history.get(key)
        return versions[-1][0] if versions else 0

    # -- the fold -------------------------------------------------------------------

    def fold(self, raw: RawBatch) -> list[Verdict]:
        self.submissions.append(raw)
        session = self.sessions.get(raw.client)
        if session is None:
            if raw.base < self.forgotten_floor:
                return [EXPIRED for _ in raw.offers]
            session = self.sessions[raw.client] = _Session()
        if raw.acked > session.floor:
            session.floor = raw.acked
            session.verdicts = {s: v for s, v in session.verdicts.items() if s >= raw.acked}
        verdicts: list[Verdict] = []
        for raw_offer in raw.offers:
            sequence, offer = offer_from_raw(raw_offer)
            if sequence < session.floor:
                verdicts.append(EXPIRED)
                continue
            if sequence not in session.verdicts:
                session.verdicts[sequence] = self._apply(raw.client, sequence, offer)
            verdicts.append(session.verdicts[sequence])
        moved, self._moved = self._moved, trio.Event()
        moved.set()
        return verdicts

    def _apply(self, client: bytes, sequence: int, offer: Offer) -> Verdict:
        try:
            changes = self._changes(offer)
        except _RejectedError as no:
            return no.receipt
        revision = Revision(self.revision + 1)
        self.applied[client, sequence] += 1
        for change in changes.values():
            old = self.get(change.key)
            record = None
            if change.value is not None:
                created = old.create if old else revision
                version = old.version + 1 if old else 1
                record = Record(created, revision, version, change.lease, change.value)
            self.history.setdefault(change.key, []).append((revision, record))
        commit = Commit(revision, Slot(revision), 0, client, sequence, offer.label, tuple(changes.values()))
        self.commits.append(commit)
        for mutation in offer.mutations:
            if isinstance(mutation, LeaseGrant):
                self.leases[mutation.lease] = mutation.ttl_ms
            elif isinstance(mutation, LeaseRevoke):
                del self.leases[mutation.lease]
        return revision

    def _changes(self, offer: Offer) -> dict[bytes, Change]:
        if offer.at > self.revision:
            raise _RejectedError(Rejected(Reason.FUTURE, "at", revision=self.revision))
        if (offer.reads or offer.ranges) and offer.at < self.compacted:
            raise _RejectedError(Rejected(Reason.COMPACTED, "at", revision=self.compacted))
        for index, key in enumerate(offer.reads):
            if self.modified(key) > offer.at:
                raise _RejectedError(Rejected(Reason.READ, f"reads[{index}]", key, self.modified(key)))
        for index, (start, end) in enumerate(offer.ranges):
            for key in self.history:
                if start <= key and (not end or key < end) and self.modified(key) > offer.at:
                    raise _RejectedError(Rejected(Reason.RANGE, f"ranges[{index}]", key, self.modified(key)))
        for index, (key, expected) in enumerate(offer.expect):
            record = self.get(key)
            if (record.mod if record else 0) != expected:
                raise _RejectedError(
                    Rejected(Reason.EXPECT, f"expect[{index}]", key, record.mod if record else 0)
                )
        changes: dict[bytes, Change] = {}
        for index, mutation in enumerate(offer.mutations):
            self._mutate(f"mutations[{index}]", mutation, changes)
        return changes

    def _mutate(self, where: str, mutation: Any, changes: dict[bytes, Change]) -> None:
        def value_of(key: bytes) -> bytes | None:
            if key in changes:
                return changes[key].value
            record = self.get(key)
            return record.value if record else None

        match mutation:
            case Put(key, put, lease):
                if lease and lease not in self.leases:
                    raise _RejectedError(Rejected(Reason.LEASE, where, key, actual=lease))
                changes[key] = Change(key, put, lease)
            case Delete(key):
                if value_of(key) is not None:
                    changes[key] = Change(key, None, 0)
            case DeleteRange(start, end):
                present = {key for key, _record in self.scan(start, end, self.revision)}
                written = {key for key in changes if start <= key and (not end or key < end)}
                for key in sorted(present | written):
                    if value_of(key) is not None:
                        changes[key] = Change(key, None, 0)
            case Adjust(key, deltas, minimum, maximum):
                value = value_of(key)
                if value is None:
                    raise _RejectedError(Rejected(Reason.ABSENT, where, key))
                fields = msgpack.unpackb(value)
                for name, delta in deltas.items():
                    result = fields.get(name, 0) + delta
                    if not minimum.get(name, result) <= result <= maximum.get(name, result):
                        actual = fields.get(name, 0)
                        raise _RejectedError(Rejected(Reason.BOUNDS, where, key, field=name, actual=actual))
                    fields[name] = result
                changes[key] = Change(key, msgpack.packb(fields), 0)
            case LeaseGrant(lease, _ttl_ms):
                if lease in self.leases:
                    raise _RejectedError(Rejected(Reason.LEASE, where, revision=1, actual=lease))
            case LeaseRevoke(lease):
                if lease not in self.leases:
                    raise _RejectedError(Rejected(Reason.LEASE, where, actual=lease))
                for key, record in self.scan(b"", b"", self.revision):
                    if record.lease == lease:
                        changes[key] = Change(key, None, 0)
            case _:
                raise NotImplementedError(mutation)


# -- nodes -------------------------------------------------------------------------------


class Fault(Enum):
    """The network fault, if any, to inject into one submit message."""

    NONE = auto()
    REQUEST_LOST = auto()  # never arrives, and the connection breaks
    REPLY_LOST = auto()  # takes effect, and the connection breaks
    SILENT_REQUEST = auto()  # never arrives, and the call hangs
    SILENT_REPLY = auto()  # takes effect, and the call hangs
    LATE = auto()  # the connection breaks, but the request arrives much later
    TWICE = auto()  # arrives, and a duplicate arrives much later
    OVERLOADED = auto()


BAD = tuple(fault for fault in Fault if fault is not Fault.NONE)


@dataclass
class Faults:
    """Chooses each submit message's fault: from ``script`` first, then with probability ``rate``."""

    rng: random.Random = field(default_factory=lambda: random.Random(0))
    rate: float = 0.0
    kinds: Sequence[Fault] = BAD
    script: list[Fault] = field(default_factory=list)
    late_s: float = 1.0

    def fault(self) -> Fault:
        if self.script:
            return self.script.pop(0)
        return self.rng.choice(self.kinds) if self.rng.random() < self.rate else Fault.NONE


class FakeNode:
    """A fake node: its role, how far it lags behind the shared journal, and the faults to inject."""

    def __init__(self, endpoint: str, journal: FakeJournal) -> None:
        self.endpoint = endpoint
        self.journal = journal
        self.leads = False
        self.hint: str | None = None
        self.up = True
        self.silent = False
        self.stalls = False
        """Simulates a stalled disk on the leader: submits hang, and other calls succeed."""
        self.answers_after_s = 0.0
        """The delay between applying a submit and responding."""
        self.frozen_at: Revision | None = None  # partitioned: stuck at this revision without knowing it
        self.cluster = "c"
        self.limits = Limits()
        self.submits = 0
        self.calls = 0
        self.arrival = 0.0
        self.tails = 0
        self.spoil_tail: Callable[[TailMessage], Sequence[TailMessage]] | None = None
        self.spoil_read: Callable[[Revision], int] = lambda revision: revision

    @property
    def revision(self) -> Revision:
        return self.journal.revision if self.frozen_at is None else self.frozen_at


class FakeCluster:
    """The fake nodes of one journal; also serves as the client's connector."""

    def __init__(self, nodes: int = 3, faults: Faults | None = None) -> None:
        self.journal = FakeJournal()
        self.nodes = {f"n{i}:1": FakeNode(f"n{i}:1", self.journal) for i in range(1, nodes + 1)}
        self.faults = faults or Faults()
        self.nursery: trio.Nursery | None = None
        self.max_submits = 0  # at once
        self.lead("n1:1")

    @property
    def endpoints(self) -> list[str]:
        return list(self.nodes)

    def lead(self, endpoint: str | None, *, hints: bool = True) -> None:
        """Make ``endpoint`` the leader; None: no leader."""
        for node in self.nodes.values():
            node.leads = node.endpoint == endpoint
            node.hint = endpoint if hints else None

    async def connect(self, endpoint: str) -> Connection:
        await sleep(LATENCY_S)
        return FakeConnection(self, self.nodes[endpoint])

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()

    async def later(self, raw: RawBatch) -> None:
        await trio.sleep(self.faults.late_s * self.faults.rng.uniform(0.2, 2.0))
        self.journal.fold(raw)


class FakeConnection:
    """Implements ``Connection`` for a fake node."""

    def __init__(self, cluster: FakeCluster, node: FakeNode) -> None:
        self._cluster = cluster
        self._node = node
        self._closed = False
        self._submits = 0

    @property
    def endpoint(self) -> str:
        return self._node.endpoint

    async def _travel(self) -> None:
        node = self._node
        node.calls += 1
        # Calls arrive in the order of sending, however trio schedules the waiting tasks.
        node.arrival = max(node.arrival + 1e-7, trio.current_time() + LATENCY_S)
        await trio.sleep_until(node.arrival)
        if self._closed:
            raise NotSent("closed")
        if node.silent:
            await trio.sleep_forever()
        if not node.up:
            raise Unavailable(f"{node.endpoint}: connection refused")
        if node.cluster != "c":
            raise WrongCluster(f"{node.endpoint} is of cluster {node.cluster}")

    async def submit(self, data: bytes) -> list[Verdict]:
        cluster, node, journal = self._cluster, self._node, self._node.journal
        node.submits += 1
        self._submits += 1
        cluster.max_submits = max(cluster.max_submits, self._submits)
        try:
            await self._travel()
            raw = unpack_batch(data, node.limits)
            if not node.leads:
                raise NotLeader(NodeId(9) if node.hint else None, node.hint)
            if node.stalls:
                await trio.sleep_forever()
            if len(raw.offers) > node.limits.offers_inflight_max:
                raise Overloaded("offers_inflight_max", node.limits.offers_inflight_max, 10)
            fault = cluster.faults.fault()
            if fault is Fault.OVERLOADED:
                raise Overloaded("offers_inflight_max", 1, 10)
            if fault in (Fault.LATE, Fault.TWICE):
                assert cluster.nursery is not None
                cluster.nursery.start_soon(cluster.later, raw)
            if fault in (Fault.REQUEST_LOST, Fault.LATE):
                raise Unavailable("connection broken")
            if fault is Fault.SILENT_REQUEST:
                await trio.sleep_forever()
            verdicts = journal.fold(raw)
            await sleep(LATENCY_S + node.answers_after_s)
            if fault is Fault.REPLY_LOST:
                raise Unavailable("connection broken")
            if fault is Fault.SILENT_REPLY:
                await trio.sleep_forever()
            return verdicts
        finally:
            self._submits -= 1

    async def _barrier(self, at: Revision | None, consistency: Consistency) -> Revision:
        node = self._node
        await self._travel()
        if consistency.level is Level.LINEARIZABLE and node.frozen_at is not None:
            raise Unavailable("no leader confirmed the read")
        while node.revision < consistency.revision:
            await node.journal.moved() if node.frozen_at is None else await trio.sleep_forever()
        if at is not None and at > node.revision:
            raise RevisionInFuture(at, node.revision)
        if at is not None and at < node.journal.compacted:
            raise RevisionCompacted(at, node.journal.compacted)
        return Revision(node.spoil_read(node.revision if at is None else at))

    async def get(self, keys: Sequence[bytes], *, at: Revision | None, consistency: Consistency) -> GetReply:
        revision = await self._barrier(at, consistency)
        return GetReply(revision, [self._node.journal.get(key, revision) for key in keys])

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        at: Revision | None,
        consistency: Consistency,
        limit_keys: int,
        limit_bytes: int = 0,
        reverse: bool = False,
    ) -> ScanReply:
        revision = await self._barrier(at, consistency)
        found = self._node.journal.scan(start, end, revision)[:: -1 if reverse else 1]
        limit = min(limit_keys, self._node.limits.scan_keys_max)
        bytes_max = self._node.limits.scan_bytes_max
        page, bytes_left = Page(), min(limit_bytes or bytes_max, bytes_max)
        for key, record in found[:limit]:
            page.append(key, record)
            if (bytes_left := bytes_left - len(key) - len(record.value)) <= 0:
                break
        next_key = resume_at(found[len(page)][0], reverse) if len(found) > len(page) else None
        return ScanReply(revision, page, next_key)

    @asynccontextmanager
    async def tail(
        self,
        after: Revision,
        prefixes: Sequence[bytes],
        *,
        keys: Sequence[bytes] = (),
        progress_interval_s: float = 1.0,
    ) -> AsyncIterator[AsyncIterator[TailMessage]]:
        await self._travel()
        wanted = interest([prefix for prefix in prefixes if prefix not in keys], keys)
        self._node.tails += 1
        try:
            async with aclosing(self._messages(after, wanted, progress_interval_s)) as messages:
                yield messages
        finally:
            self._node.tails -= 1

    async def _messages(
        self, after: Revision, wanted: Interest, progress_interval_s: float
    ) -> AsyncGenerator[TailMessage]:
        node = self._node
        while True:
            if node.silent:
                await trio.sleep_forever()
            if not node.up:
                raise Unavailable("the stream broke")
            current = node.revision
            if after > current:
                raise RevisionInFuture(after, current)
            if after < node.journal.compacted:
                raise RevisionCompacted(Revision(after + 1), node.journal.compacted)
            last = min(Revision(after + 5), current)
            commits = node.journal.commits[after:last]
            message = TailMessage(Revision(after + 1), last, wanted.of(commits), current)
            for spoiled in [message] if node.spoil_tail is None else node.spoil_tail(message):
                yield spoiled
            after = last
            await sleep(LATENCY_S)
            if after >= node.revision:
                with trio.move_on_after(progress_interval_s):
                    await node.journal.moved()

    async def lease_keep_alive(self, lease: int) -> int:
        await self._travel()
        if not self._node.leads:
            raise NotLeader(None, self._node.hint)
        if lease not in self._node.journal.leases:
            raise LeaseNotFound(lease)
        return self._node.journal.leases[lease]

    async def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        await self._travel()
        session = self._node.journal.sessions.get(client, _Session())
        return EXPIRED if sequence < session.floor else session.verdicts.get(sequence)

    async def heartbeat(self, heartbeat: object) -> NodeStatus:
        return await self.status()

    async def status(self) -> NodeStatus:
        await self._travel()
        node = self._node
        role = "leader" if node.leads else "follower"
        revision = node.revision
        return NodeStatus(
            node=NodeId(int(node.endpoint[1])),
            cluster=node.cluster,
            endpoint=node.endpoint,
            role=role,
            leader=None,
            ballot="1.1",
            revision=revision,
            applied=Slot(revision),
            chosen=Slot(revision),
            lag=0,
            chain="",
            compacted=node.journal.compacted,
            disk_bytes=0,
            offers_inflight=0,
            tails=node.tails,
            leases=len(node.journal.leases),
            uptime_s=0.0,
            members=(),
            health="ok",
        )

    async def transfer_leadership(self, to: NodeId | None) -> None:
        await self._travel()
        if not self._node.leads:
            raise NotLeader(None, self._node.hint)
        self._cluster.lead(f"n{to or 2}:1")

    async def compact(self, revision: Revision, *, force: bool = False) -> Revision:
        await self._travel()
        if not self._node.leads:
            raise NotLeader(None, self._node.hint)
        if revision > self._node.journal.revision:
            raise RevisionInFuture(revision, self._node.journal.revision)
        self._node.journal.compacted = revision
        return revision

    async def change_members(self, change: MemberChange) -> tuple[NodeMember, ...]:
        raise NotImplementedError

    async def seal(self, name: bytes, data: bytes) -> bytes:
        raise VaultClosed("a fake node has no keys")

    async def open_sealed(self, name: bytes, sealed: bytes, reason: bytes) -> bytes:
        raise VaultClosed("a fake node has no keys")

    async def activity(self) -> Activity:
        await self._travel()
        return Activity((), (0,), (0,), ())

    async def chain(self, slot: Slot) -> bytes | None:
        await self._travel()
        return None

    async def read_snapshot(self, view: int, after: bytes) -> SnapshotPart:
        raise NotImplementedError

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()
        self._closed = True


@asynccontextmanager
async def client(cluster: FakeCluster, seed: int = 1, **settings: Any) -> AsyncIterator[Journal]:
    """Open a client of ``cluster``. Delayed messages are delivered until the block ends."""
    async with trio.open_nursery() as nursery:
        cluster.nursery = nursery
        async with connect(
            cluster.endpoints,
            connector=cluster,
            config=ClientConfig(**settings),
            rng=random.Random(seed),
        ) as journal:
            yield journal
        nursery.cancel_scope.cancel()
