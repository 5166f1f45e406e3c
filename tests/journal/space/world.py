"""A test harness that drives a key space as a node does: folds, delayed writes, crashes, compaction."""

from collections import deque
from dataclasses import dataclass, field
from typing import Any

from journal.entries import pack_compaction, pack_offers
from journal.intake.gate import unpack_batch
from journal.limits import Limits
from journal.offers import Offer, Verdict, offer_to_raw, pack_batch, pack_offer
from journal.paxos.effects import Effects
from journal.paxos.messages import AcceptedValue
from journal.space import Folded, Space, moves
from journal.space.spans import is_sentinel
from journal.storage import Write
from journal.storage.log import LogStore
from journal.storage.memory import MemoryStorage
from journal.storage.records import SPANS
from journal.types import Ballot, NodeId, Revision, Slot

LIMITS = Limits()


def batch(*offers: Offer, client: bytes = b"", first: int = 0, acked: int = 0, base: int = 0) -> bytes:
    """Return a validated packed batch with consecutive sequence numbers."""
    packed = [pack_offer(first + index, offer) for index, offer in enumerate(offers)]
    return unpack_batch(pack_batch(client, acked, base, packed), LIMITS).data


def entry(*batches: bytes, time_ms: int = 1_700_000_000_000) -> bytes:
    return pack_offers(time_ms, batches)


def is_of_index(key: bytes) -> bool:
    """Return whether a storage key belongs to the index of live keys."""
    return key[:1] == SPANS or is_sentinel(key)


def listed_keys(space: Space) -> list[bytes]:
    return [key for span in space.versions.live._spans for key in span.keys or ()]


@dataclass
class World:
    """One node's key space, for tests. Its writes wait in ``pending`` until ``flush``."""

    cache_records_max: int = 200_000
    cache_bytes_max: int = 1 << 28
    log_reach_bytes: int = 0
    late_bytes: int = 0
    in_steps: bool = False
    """Fold with ``Space.fold_in_steps``, reading and flushing during its pauses."""
    storage: MemoryStorage = field(default_factory=MemoryStorage)
    entries: list[bytes] = field(default_factory=list)
    pending: list[tuple[Slot, list[Write]]] = field(default_factory=list)
    moving: deque[moves.Move] = field(default_factory=deque)
    chains: list[bytes] = field(default_factory=lambda: [bytes(32)])

    def __post_init__(self) -> None:
        self.space = self._load()

    def _load(self) -> Space:
        return Space.load(
            self.storage,
            cache_records_max=self.cache_records_max,
            cache_bytes_max=self.cache_bytes_max,
            log_reach_bytes=self.log_reach_bytes,
            late_bytes=self.late_bytes,
        )

    def fold(self, value: bytes) -> Folded:
        """Fold a new entry."""
        self.entries.append(value)
        folded = self._fold(value)
        self.chains.append(folded.chain)
        return folded

    def _fold(self, value: bytes) -> Folded:
        slot = Slot(self.space.applied + 1)
        folded = self._fold_in_steps(slot, value) if self.in_steps else self.space.fold(slot, value)
        accepted = Effects(accepted=[AcceptedValue(folded.slot, Ballot(1, NodeId(1)), value)])
        logged = LogStore(self.storage, LIMITS).writes_for(accepted)
        self.pending.append((folded.slot, [*logged, *folded.writes]))
        self.moving.extend(folded.moves)
        return folded

    def _fold_in_steps(self, slot: Slot, value: bytes) -> Folded:
        """Fold incrementally, checking at each pause that reads still see the state before the slot."""
        steps = self.space.fold_in_steps(slot, value)
        before = self._seen()
        while True:
            try:
                next(steps)
            except StopIteration as over:
                folded: Folded = over.value
                return folded
            self.flush(1)
            assert self._seen() == before, f"slot {slot} is seen before it is folded"
            assert not self._premature_verdicts(), f"slot {slot} is reported before it is folded"

    def _premature_verdicts(self) -> list[Verdict | None]:
        """Return the verdicts that report acceptance at a revision that is not visible yet."""
        space = self.space
        sessions = space._sessions._sessions.items()
        verdicts = [space.outcome(client, n) for client, session in sessions for n in range(session.last + 1)]
        return [verdict for verdict in verdicts if isinstance(verdict, int) and verdict > space.revision]

    def _seen(self) -> Any:
        space = self.space
        leases = {id: (lease.ttl_ms, sorted(lease.keys)) for id, lease in space.leases.items()}
        page, _rest = space.page(b"", b"", None, 100, 1 << 20)
        return (
            space.applied,
            space.revision,
            space.chain,
            leases,
            list(page),
            [space.get(key) for key, _ in page],
        )

    def offer(self, *offers: Offer, **batch_options: Any) -> list[Verdict]:
        """Fold a slot of one batch and return its verdicts."""
        [verdicts] = self.fold(entry(batch(*offers, **batch_options))).verdicts
        return verdicts

    def compact(self, revision: int) -> Folded:
        return self.fold(pack_compaction(Revision(revision)))

    def flush(self, count: int | None = None, report: bool = True) -> None:
        """Write the first ``count`` pending batches as one; ``report`` it to the space."""
        taken = self.pending[:count]
        self.pending = self.pending[len(taken) :]
        if taken:
            while self.moving:
                self._move_batch()
            self.storage.write_now([write for _slot, writes in taken for write in writes], sync=True)
            if report:
                self.space.flushed(taken[-1][0])

    def _move_batch(self) -> None:
        self.storage.write_now(moves.next_batch(self.moving, self.storage)[0], sync=True)

    def compact_step(self, records_max: int) -> None:
        writes = self.space.compact_step(records_max)
        if writes:
            self.pending.append((self.space.applied, writes))

    def compact_all(self, records_max: int) -> None:
        """Compact, in steps, until there is nothing left to do."""
        for _ in range(1_000):
            if not self.space.is_compacting:
                return
            self.compact_step(records_max)
            self.flush()
        raise AssertionError("compaction does not come to an end")

    def trim_step(self, slots_max: int) -> None:
        """Trim the log as a node does: only slots that are flushed."""
        flushed = self.pending[0][0] if self.pending else Slot(self.space.applied + 1)
        writes = self.space.slots.trim_step(flushed, slots_max)
        if writes:
            self.pending.append((self.space.applied, writes))

    def crash(self) -> None:
        """Drop the unflushed writes, reload, and fold the lost entries again; the chain hashes must match."""
        if self.moving:
            self._move_batch()
        self.pending, self.moving = [], deque()
        self.storage = self.storage.crashed()
        self.space = self._load()
        assert self.space.chain == self.chains[self.space.applied], f"loaded at slot {self.space.applied}"
        for value in self.entries[self.space.applied :]:
            folded = self._fold(value)
            assert folded.chain == self.chains[folded.slot], f"folded slot {folded.slot} again"


__all__ = ["LIMITS", "World", "batch", "entry", "offer_to_raw"]
