"""All named limits of the journal. PURE.

There are two kinds. ``Limits`` are settings: each node may have its own, because they only affect which
requests it admits. The ``FOLD_*`` constants affect verdicts, so all nodes must agree on them, and changing
one is a change of the journal's format.
"""

from dataclasses import fields

from journal.util.lazy import dataclass

FOLD_SESSIONS_MAX = 10_000
"""Maximum number of client sessions; the longest idle is evicted first."""

FOLD_SESSION_IDLE_REVISIONS_MAX = 1_000_000
"""A client's session is evicted after this many revisions without an offer from it."""

FOLD_SESSION_WINDOW_OFFERS_MAX = 65_536
"""Maximum distance between a client's sequence number and its lowest unacknowledged one."""

FOLD_DELETE_RANGE_KEYS_MAX = 10_000
"""Keys that one ``delete_range`` may delete; an offer that would delete more is rejected."""

FOLD_SESSION_BYTES_MAX = 64 * 1024 * 1024
"""Bytes of verdicts remembered for all clients' retries; above this the longest idle session is evicted."""

FOLD_RECENT_BYTES_MAX = 8 * 1024 * 1024
"""Bytes of the index of recently changed keys. A range condition older than the index needs a scan."""

FOLD_SCAN_RECORDS_MAX = 100_000
"""Records that the fold may scan to check one range condition or to apply one ``delete_range``. Deleted
keys count until they are compacted, unless the leader can rewrite the offer to skip them."""

FOLD_VALUE_BYTES_MAX = 1024 * 1024
"""Maximum size of a value produced by an ``adjust`` or ``set`` mutation."""

LEASE_ID_BITS = 52
"""Size of generated lease ids: JSON readers keep only 53 bits of a number."""

FOLD_LEASES_MAX = 100_000
"""Maximum number of leases."""

FOLD_LEASE_KEYS_MAX = 10_000
"""Maximum keys bound to one lease: they are all deleted at one revision when it ends."""

FOLD_LEASE_MORE_KEYS_MAX = 100_000
"""The same for a lease of etcd's API. Their size is limited to that of 10,000 longest keys."""

FOLD_BINDINGS_MAX = 1_000_000
"""Maximum keys bound to all leases together."""

LEASE_TTL_MS_MIN = 500
"""Shortest TTL of a lease."""

LEASE_TTL_MS_MAX = 9_000_000_000_000
"""Longest TTL, the same as in etcd."""

KEY_BYTES_MAX = 4_096
LABEL_BYTES_MAX = 256
CLIENT_ID_BYTES_MAX = 64
FIELD_BYTES_MAX = 256

_VALUE_BYTES_MAX = 1536 * 1024
_OFFER_BYTES_MAX = _VALUE_BYTES_MAX + 128 * 1024
"""The default size limit of an offer; it fits the largest request of etcd's API. Messages between nodes
are bounded by ``batch_bytes_max``, which exceeds this in every version."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """One node's admission and resource limits. ``validate`` checks that they are consistent."""

    value_bytes_max: int = _VALUE_BYTES_MAX
    offer_bytes_max: int = _OFFER_BYTES_MAX
    offer_operations_max: int = 1_024
    """Conditions plus mutations in one offer."""
    offer_result_bytes_max: int = 48 * 1024 * 1024
    """Limit on the bytes that one offer computes: the whole value after each ``adjust`` and ``set``, and the
    keys its ranges delete. Beyond it the verdict is ``LIMIT``; put many set members in one mutation."""
    offer_decoded_bytes_max: int = 4 * 1024 * 1024
    """Bytes of the different values that one offer changes by ``adjust`` and ``set``; else it is rejected
    with ``LIMIT``. Decoded, a value of small items takes up to a hundred times its size."""
    offer_replaced_bytes_max: int = 256 * 1024 * 1024
    """Bytes of existing values that one offer may overwrite, delete or name in its conditions; else it is
    rejected with ``LIMIT``. The first lease that it revokes does not count."""
    offer_deleted_keys_max: int = 100_000
    """Keys that one offer may delete by ranges, and by revoking further leases."""
    lease_bytes_max: int = 1024 * 1024 * 1024
    """Bytes of the values of one lease, not counting those below 1 KiB. Once it has more, an offer that would
    add to them is rejected with ``LIMIT``. Writes wait while a node reads them at the lease's end."""
    leased_key_bytes_max: int = 64 * 1024 * 1024
    """Bytes of all leased keys, which nodes keep in memory. Above this, only keys of up to 256 bytes can be
    bound to a lease."""

    batch_offers_max: int = 4_096
    """Offers in one batch, which is one message from a client."""
    batch_bytes_max: int = 2 * 1024 * 1024
    """Serialized size of one client's batch of offers."""

    entry_offers_max: int = 4_096
    entry_bytes_max: int = 2 * 1024 * 1024 + 64 * 1024
    """Size of one log entry; it must hold the largest client batch."""

    entry_work_max: int = 4_096
    """Limit on the estimated CPU cost of folding one log entry, in units of one put (``journal.space.work``).
    The default takes about 25 ms. A single offer may exceed it."""
    turn_work_max: int = 2_048
    """CPU budget, in units of one put, for checking or folding entries in one iteration of a node's loop.
    After this much, it handles peer messages and timers before it begins another entry."""
    arrivals_work_max: int = 8_192
    """CPU budget, in units of one put, for validating client batches per loop iteration; the rest wait."""
    turn_answers_max: int = 1_000
    """Peer messages handled, and responses sent to clients, in one iteration of a node's loop."""

    window_slots_max: int = 32
    """Slots proposed but not yet chosen (Paxos's alpha). A membership entry takes effect this many slots
    later, so the value is fixed when a cluster is created, and peers check that they agree."""

    offers_inflight_max: int = 65_536
    inflight_bytes_max: int = 64 * 1024 * 1024
    """Bytes of offers that await a verdict; above this or ``offers_inflight_max``, ``Overloaded``."""

    lease_looks_max: int = 10_000
    """Leases that a leader checks for expiry in one tick, round-robin. With more leases, one may expire a few
    ticks late."""
    lease_ends_max: int = 250
    """Leases that a leader expires in one batch; the next batch follows once it is folded."""
    lease_end_keys_max: int = 1_000
    """Keys deleted by one batch of lease expiries. A single lease always expires with all its keys."""

    reads_inflight_max: int = 65_536
    peer_queue_bytes_max: int = 64 * 1024 * 1024
    write_queue_bytes_max: int = 64 * 1024 * 1024
    """Accepted values queued for a slow disk. Above this, a node stops proposing, accepting and learning;
    the other nodes continue without it, and it catches up later."""
    learn_bytes_max: int = 1024 * 1024
    """Bytes of chosen entries sent to a lagging peer in one message."""
    learned_bytes_max: int = 8 * 1024 * 1024
    """Bytes of chosen entries not yet folded and stored; above this, a lagging node requests no more."""

    log_slots_retained: int = 4_096
    """The most recent slots, kept despite compaction: a node that lags by fewer needs no snapshot."""
    log_bytes_retained: int = 512 * 1024 * 1024
    """Byte cap on the ``log_slots_retained`` slots, since a busy journal's slots hold a megabyte each."""
    log_reach_bytes: int = 128 * 1024 * 1024
    """Extra log that may be kept beyond the retained history. If a key is overwritten within this much log,
    its old value is read from the log instead of being stored again. With 1, old values are always stored."""
    late_bytes: int = 48 * 1024 * 1024
    """Write-back delay, in log bytes: a key's new value stays only in the log for this long, so a hot key is
    not stored on every put. A node that stops under load reads this much of the log when it starts. With 1
    there is no delay, as on any node that was the only member when it started."""
    snapshot_chunk_bytes_max: int = 512 * 1024
    """Bytes of records in one message of a snapshot; a single record may be larger."""
    snapshot_views_max: int = 2
    """Snapshots sent concurrently; each pins on disk the data that is overwritten in the meantime."""
    snapshot_idle_s: float = 60.0
    """A snapshot that is not read for this long is dropped, and the log after it may be trimmed."""
    snapshot_step_records: int = 2_000
    """Records of a snapshot that are verified or installed in one step, between other work."""
    log_trim_step_slots: int = 500

    scan_keys_max: int = 10_000
    scan_bytes_max: int = 1024 * 1024
    """Bytes in one page of a scan; the page also ends at ``scan_keys_max`` keys."""

    tails_max: int = 40_000
    """Open tails at one node. An agent has five to seven."""
    tail_message_bytes_max: int = 1024 * 1024
    tail_recent_bytes_max: int = 32 * 1024 * 1024
    """Bytes of recent commits cached, decoded, for the tails that are up to date."""

    space_cache_records_max: int = 1_200_000
    """Records in the in-memory cache of the key space. A put to an uncached key costs each node twice as
    much, because the many lookups make LevelDB compact its tables."""

    disk_reserve_bytes: int = 64 * 1024 * 1024
    """With less than this free on the data directory's file system, offers that add data are refused;
    deletes, compaction, elections and catching up use the reserve."""

    scrub_records_per_step: int = 25
    """Records whose checksums are verified in one step of a scrub (the background check for corruption)."""
    scrub_step_ms: int = 50
    """The pause after each step of a scrub, unless the store is too large to finish in time with it."""
    scrub_interval_s: int = 3_600
    """The interval between the starts of two scrubs, unless a scrub takes longer."""
    scrub_pass_s_max: int = 86_400
    """The running time within which a scrub finishes, however large the store. It resumes after a restart."""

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
