"""The records that ``admission`` keeps of unanswered offers: batches, their parts, and log entries. PURE."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import field
from typing import Any

from journal.errors import JournalError
from journal.intake.costs import Puts
from journal.intake.footprint import Footprint, Growth
from journal.intake.parties import Party
from journal.offer_parts import CLIENT, KIND, LEASE_ID, MUTATIONS, OFFERS, SEQUENCE, RawOffer
from journal.offers import LEASE_REVOKE, RawBatch, Rejected, Verdict
from journal.space import Space
from journal.space.recent import SLOT_BYTES
from journal.space.work import UNKNOWN, Steps
from journal.types import Revision
from journal.util.lazy import dataclass

Reply = Callable[[list[Verdict] | JournalError], None]

KEY_HEAD_BYTES = 3
"""What msgpack adds to a key, at most."""

_NO_LEASES = frozenset[int]()


class Submission:
    """One pending client batch and its verdicts so far."""

    __slots__ = ("is_aside", "missing", "party", "raw", "reply", "revoked", "verdicts")

    def __init__(self, raw: RawBatch, reply: Reply, party: Party) -> None:
        self.is_aside = False
        self.party = party
        self.raw = raw
        self.reply = reply
        self.verdicts: list[Verdict | None] = [None] * len(raw.offers)
        self.missing = len(raw.offers)
        # A revocation always makes the work ``UNKNOWN``, so other batches need not be searched for one.
        self.revoked = _revoked_by(raw) if raw.work >= UNKNOWN else _NO_LEASES

    @property
    def sender(self) -> Hashable:
        """What the offers that must stay in order have in common: their client, or else this batch."""
        return self.raw.client or self


@dataclass(slots=True)
class Part:
    """Some offers of a submission: all of them (``indexes`` None), or those at ``indexes``."""

    submission: Submission
    indexes: Sequence[int] | None
    work: int
    """The offers' estimated CPU cost (``space.work``); at most ``entry_work_max`` once they are split."""
    waited: bool = False
    excess_work: int = 0
    """What a single offer costs beyond ``entry_work_max``."""
    footprint_bytes: int = 0
    measuring: Steps[Footprint] | None = None
    """The unfinished estimate of the first offer's memory and storage use; a later iteration resumes it."""
    replaced_bytes: int | None = None
    """Size of the values that the offers replace, unless counted in ``work``. None until computed."""
    needs_rewrite: bool = False
    """True if the part is one offer whose ranges take long to scan (``rewrites``)."""
    rewriting: tuple[Revision, Steps[RawOffer | Rejected]] | None = None
    """The unfinished rewrite, and the revision that it is valid for."""


@dataclass(slots=True)
class Proposal:
    """A log entry ready to be proposed, and the client offers that wait for its verdicts."""

    value: bytes
    parts: list[Part]
    batches: list[list[Any]] = field(default_factory=list)
    """The decoded batches of ``value``, kept to avoid calling ``unpack_offers`` again."""
    keys: list[bytes] = field(default_factory=list)
    """Keys that the entry writes. A later offer that read one of them waits until it is folded."""
    offers: int = 0
    work: int = 0
    """The estimated CPU cost of folding the entry (``journal.space.work``)."""
    load: int = 0
    """What the entry counts towards the limit on the work in flight."""
    is_cost_unknown: bool = False
    """True if the cost of folding the entry depends on the stored data, as for a range delete."""
    proposed_at: float = 0.0
    growth: Growth | None = None
    """How much the entry may enlarge the values it writes. Computed when a later offer is measured."""
    puts: Puts | None = None
    """The same for the keys that it may add to a range or a lease."""
    key_bytes: tuple[int, int, int] = 0, 0, SLOT_BYTES
    """The numbers of its parts and keys that were counted, and the most they add to the recent keys."""


class Ahead:
    """The entries that are not folded yet, the one being built included, and a batch's ``own`` puts."""

    def __init__(self, entries: Sequence[Proposal], space: Space) -> None:
        self._entries, self._leases = entries, space.leases
        self.own = Puts()

    def puts(self) -> Iterator[Puts]:
        for entry in self._entries:
            entry.puts = entry.puts or Puts()
            yield entry.puts.follow(entry.batches)
        yield self.own

    def key_bytes(self) -> int:
        for entry in self._entries:
            parts, keys, size = entry.key_bytes
            size += sum(map(len, entry.keys[keys:])) + KEY_HEAD_BYTES * (len(entry.keys) - keys)
            for part in entry.parts[parts:]:
                if part.submission.raw.work >= UNKNOWN:  # it may delete keys that it does not name
                    size += part.footprint_bytes
                    for lease in filter(None, map(self._leases.get, part.submission.revoked)):
                        size += lease.key_bytes + KEY_HEAD_BYTES * len(lease.keys)
            entry.key_bytes = len(entry.parts), len(entry.keys), size
        return sum(size for _parts, _keys, size in (entry.key_bytes for entry in self._entries))


def repeats(part: Part, proposal: Proposal) -> bool:
    """Return whether ``proposal`` has a batch that begins with the same offer id as ``part``."""
    raw = part.submission.raw
    first = raw.client, raw.offers[part.indexes[0] if part.indexes else 0][SEQUENCE]
    return bool(raw.client) and any(
        (batch[CLIENT], batch[OFFERS][0][SEQUENCE]) == first for batch in proposal.batches
    )


def _revoked_by(raw: RawBatch) -> frozenset[int]:
    return frozenset(
        mutation[LEASE_ID]
        for offer in raw.offers
        for mutation in offer[MUTATIONS]
        if mutation[KIND] == LEASE_REVOKE
    )
