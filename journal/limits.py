"""All named limits of the journal. PURE.

There are two kinds. ``Limits`` are settings: each node may have its own, because they only
affect which requests it admits. The ``FOLD_*`` constants affect verdicts, so they are
part of the journal's format: all nodes must agree on them and changing one is a
format change.
"""

from __future__ import annotations

from dataclasses import fields

from journal.util.lazy import dataclass

FOLD_SESSIONS_MAX = 10_000
"""Maximum number of client sessions; the longest idle is evicted first."""

FOLD_SESSION_IDLE_REVISIONS_MAX = 1_000_000
"""A client's session is evicted after this many revisions without an offer from it."""

FOLD_SESSION_WINDOW_OFFERS_MAX = 65_536
"""Maximum distance between a client's sequence number and its lowest unacknowledged one."""

FOLD_DELETE_RANGE_KEYS_MAX = 10_000
"""Keys that one ``delete_range`` may delete; more is rejected."""

FOLD_SESSION_BYTES_MAX = 64 * 1024 * 1024
"""Packed size of the verdicts in all sessions together; above it the longest idle session is evicted."""

FOLD_RECENT_BYTES_MAX = 8 * 1024 * 1024
"""Size of the index of recently changed keys used for range checks; older ``at`` revisions need a scan."""

FOLD_SCAN_RECORDS_MAX = 100_000
"""Records that the fold examines for one range (of an old ``at``, or of a ``delete_range``)."""

FOLD_VALUE_BYTES_MAX = 1024 * 1024
"""Maximum size of a value produced by an ``adjust`` or ``set`` mutation."""

LEASE_ID_BITS = 52
"""Size of generated lease ids: JSON readers keep only 53 bits of a number."""

FOLD_LEASES_MAX = 100_000
FOLD_LEASE_KEYS_MAX = 10_000
"""Keys bound to one lease: they are all deleted at one revision when it ends."""

FOLD_BINDINGS_MAX = 1_000_000
"""Keys bound to all leases together."""

LEASE_TTL_MS_MIN = 500
LEASE_TTL_MS_MAX = 24 * 3600 * 1000

KEY_BYTES_MAX = 4_096
LABEL_BYTES_MAX = 256
CLIENT_ID_BYTES_MAX = 64
FIELD_BYTES_MAX = 256

_VALUE_BYTES_MAX = 1536 * 1024
_OFFER_BYTES_MAX = _VALUE_BYTES_MAX + 128 * 1024
"""Large enough for the largest request of etcd's API. Messages between nodes are bounded by
``batch_bytes_max``, which exceeds this in every version."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """One node's admission and resource limits. ``validate`` checks that they are consistent."""

    value_bytes_max: int = _VALUE_BYTES_MAX
    offer_bytes_max: int = _OFFER_BYTES_MAX
    offer_operations_max: int = 1_024
    """Conditions and mutations of one offer together."""
    offer_result_bytes_max: int = 48 * 1024 * 1024
    """Bytes that one offer computes: the whole value after each ``adjust`` and ``set``, and the keys that its
    ranges delete. Over it the offer is rejected with ``LIMIT``; put many members into one mutation."""
    offer_replaced_bytes_max: int = 256 * 1024 * 1024
    """Existing values that one offer overwrites or deletes. Over it the offer is rejected with ``LIMIT``."""

    batch_offers_max: int = 4_096
    """Offers of one client message."""
    batch_bytes_max: int = 2 * 1024 * 1024
    """A client message, packed."""

    entry_offers_max: int = 4_096
    entry_bytes_max: int = 2 * 1024 * 1024 + 64 * 1024
    """An entry may always carry one whole client batch."""

    entry_work_max: int = 4_096
    """The cost of deciding an entry's offers, where a plain put costs 1 (``journal.space.work``): about 25
    ms. A single offer may exceed it."""
    turn_work_max: int = 2_048
    """After this much checking or folding in one turn, a node handles peer messages and timers before it
    begins another entry."""
    arrivals_work_max: int = 8_192
    """Work spent checking client messages between two turns; further messages wait."""
    turn_answers_max: int = 1_000
    """Peer messages handled, and responses sent to clients, in one turn."""

    window_slots_max: int = 32
    """Slots in flight. A membership entry takes effect this many slots later, so it is
    fixed when a cluster is created (it is checked between peers)."""

    offers_inflight_max: int = 65_536
    inflight_bytes_max: int = 64 * 1024 * 1024
    """Offers admitted and not yet answered; past either limit the error is ``Overloaded``."""

    lease_looks_max: int = 10_000
    """Leases that a leader checks for expiry in one tick, round-robin. With more leases, one may expire a few
    ticks late."""
    lease_ends_max: int = 250
    """Leases that a leader expires in one batch; the next batch follows once it is folded."""
    lease_end_keys_max: int = 1_000
    """Keys bound to the leases of one such batch. One lease always expires atomically, with all its keys."""

    reads_inflight_max: int = 65_536
    peer_queue_bytes_max: int = 64 * 1024 * 1024
    write_queue_bytes_max: int = 64 * 1024 * 1024
    """Accepted values queued for a slow disk. Above this, a node stops proposing, accepting and learning;
    the others continue without it, and it catches up later."""
    learn_bytes_max: int = 1024 * 1024
    """Entries sent to a lagging peer in one message."""
    learned_bytes_max: int = 8 * 1024 * 1024
    """Entries that a node has learned but not yet folded and stored; above this, it requests no more."""

    log_slots_retained: int = 4_096
    """The most recent slots, kept despite compaction: a node that lags by fewer needs no snapshot."""
    log_bytes_retained: int = 512 * 1024 * 1024
    """Fewer slots are kept if their entries exceed this: a busy journal's slots hold a megabyte each."""
    log_reach_bytes: int = 128 * 1024 * 1024
    """Extra log that may be kept beyond the retained history. If a key is overwritten within this much log,
    its old value is read from the log (``older``) instead of being stored again. 1: old values are always
    stored."""
    late_bytes: int = 48 * 1024 * 1024
    """Log bytes folded before a value that replaced another gets its own record, unless it was
    overwritten again by then (``unstored``). A starting node reads this much of the log. 1: at once, as
    always on a node that was the only member when it started."""
    snapshot_chunk_bytes_max: int = 512 * 1024
    """Records in one message of a snapshot (a single one may be bigger)."""
    snapshot_views_max: int = 2
    """Snapshots sent concurrently; each pins on disk the data that is overwritten in the meantime."""
    snapshot_idle_s: float = 60.0
    """A snapshot that is not read for this long is dropped, and the log after it may be trimmed."""
    snapshot_step_records: int = 2_000
    """Records of a snapshot that are verified or installed in one step, between other work."""
    log_trim_step_slots: int = 500

    scan_keys_max: int = 10_000
    scan_bytes_max: int = 1024 * 1024
    """One page of a scan ends at whichever comes first."""

    tails_max: int = 40_000
    """Open tails at one node. An agent has five to seven."""
    tail_message_bytes_max: int = 1024 * 1024
    tail_recent_bytes_max: int = 32 * 1024 * 1024
    """Recent commits kept decoded for the tails that are up to date."""

    space_cache_records_max: int = 1_200_000
    """Records of the space kept decoded in memory (a cache, not a limit on the space). A put to any other
    key costs each node twice as much: many gets make LevelDB compact its tables."""

    disk_reserve_bytes: int = 64 * 1024 * 1024
    """With less than this free on the data directory's file system, offers that add data are refused;
    deletes, compaction, elections and catching up use the reserve."""

    scrub_records_per_step: int = 25
    """Records whose checksums are verified in one step of a scrub."""
    scrub_step_ms: int = 50
    """The pause after each step of a scrub."""
    scrub_interval_s: int = 3_600
    """The interval between the starts of two scrubs, unless a scrub takes longer."""

    def validate(self) -> None:
        """Raise ``ValueError`` if a limit is not positive or two limits contradict each other."""
        for field in fields(self):
            if getattr(self, field.name) <= 0:
                raise ValueError(f"{field.name} must be positive, not {getattr(self, field.name)}")
        # A limit left at its default may exceed an enclosing limit that was lowered: the lower one applies.
        if _VALUE_BYTES_MAX != self.value_bytes_max > self.offer_bytes_max:
            raise ValueError("value_bytes_max must not exceed offer_bytes_max")
        if _OFFER_BYTES_MAX != self.offer_bytes_max > self.batch_bytes_max:
            raise ValueError("offer_bytes_max must not exceed batch_bytes_max")
        if self.batch_bytes_max + 1024 > self.entry_bytes_max:
            raise ValueError("entry_bytes_max must hold one whole batch (batch_bytes_max + 1024)")
        if self.batch_offers_max > self.entry_offers_max:
            raise ValueError("batch_offers_max must not exceed entry_offers_max")
