"""The commits of a slot, reconstructed from its log entry and the fold's outcome record. PURE.

The outcome record holds only what is not in the entry: the offers that did not take effect, the results of
computed mutations, and the running hash of the folded log (*chain*). So live and historical tails run the
same code on the same bytes, and cannot differ. Changes are fully resolved: a reader sees puts and deletes,
never an ``adjust``, and does not need the key space to interpret them.

The record: chain (32 bytes), revision before and after (8 and 8), then msgpack
``[not_applied, computed]``:

* ``not_applied``: per batch a list of ``[offer index, verdict]``, in ascending order: offers that were
  rejected or expired, and duplicates, which get their original verdict;
* ``computed``: ``[batch, offer, mutation, result]``, in ascending order. The result of an adjust or set
  mutation is ``[value, lease]``, of a delete_range or lease revoke the list of deleted keys, and of a delete
  of an absent key ``None``.

A tail can be filtered by key (``Interest``). On the wire an exact key is sent twice, as a key and as a
prefix. A node too old to support exact keys then sends too much, never too little, and the client drops
the changes that it did not request.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

import msgpack

from journal.entries import KIND_OFFERS, kind_of, unpack_offers
from journal.errors import InvalidRequest, ProtocolViolation
from journal.offers import DELETE, DELETE_RANGE, LEASE_GRANT, PUT, prefix_range
from journal.types import Revision, Slot

OUTCOME_HEAD: Final = Struct(">32sQQ")  # chain, revision before, revision after


class Change(NamedTuple):
    """A commit's change to one key. A ``value`` of None means that the key was deleted."""

    key: bytes
    value: bytes | None
    lease: int


class _Recreation(Change):
    """A put of a key that the same offer deleted before, so its versions start again. It equals the plain
    ``Change``, and is sent as one. Only etcd's watches tell the two apart, by their type."""

    __slots__ = ()


class Commit(NamedTuple):
    """An accepted offer, as a tail delivers it. Each key appears in ``changes`` at most once."""

    revision: Revision
    slot: Slot
    time_ms: int
    """The leader's wall clock when it proposed the entry; informational."""
    client: bytes
    sequence: int
    label: str
    changes: tuple[Change, ...]


class Outcome(NamedTuple):
    """The stored result of folding one slot: running hash, revisions before and after, and packed body."""

    chain: bytes
    before: Revision
    after: Revision
    body: bytes


def outcome_head(record: bytes) -> Outcome:
    """Decode the header of a slot's stored fold result. Raises ``ProtocolViolation``."""
    if len(record) < OUTCOME_HEAD.size:
        raise ProtocolViolation("outcome record is too short")
    chain, before, after = OUTCOME_HEAD.unpack_from(record)
    return Outcome(chain, Revision(before), Revision(after), record[OUTCOME_HEAD.size :])


def accepted_offers(entry: bytes, outcome: bytes) -> list[Any]:
    """Return a slot's accepted offers as msgpack tuples, in revision order. Raises ``ProtocolViolation``."""
    not_applied, _computed = msgpack.unpackb(outcome_head(outcome).body, use_list=False)
    accepted = []
    for batch, verdicts in zip(unpack_offers(entry)[1], not_applied, strict=True):
        skipped = {index for index, _verdict in verdicts}
        accepted += [offer for index, offer in enumerate(batch[3]) if index not in skipped]
    return accepted


def commits(slot: Slot, entry: bytes, outcome: bytes) -> list[Commit]:
    """Return the commits of ``slot`` in revision order. Raises ``ProtocolViolation``."""
    if kind_of(entry) != KIND_OFFERS:
        return []
    if len(outcome) < OUTCOME_HEAD.size:
        raise ProtocolViolation("outcome record is too short")
    _chain, revision, after = OUTCOME_HEAD.unpack_from(outcome)
    if after == revision:
        return []
    not_applied, computed = msgpack.unpackb(outcome[OUTCOME_HEAD.size :], use_list=False)
    time_ms, batches = unpack_offers(entry)
    results = {result[:3]: result[3] for result in computed} if computed else {}
    new = tuple.__new__  # twice as fast as the constructor of a named tuple
    slot_commits: list[Commit] = []
    for batch_index, (client, _acked, _base, offers) in enumerate(batches):
        verdicts = not_applied[batch_index]
        skipped = {index for index, _verdict in verdicts} if verdicts else ()
        for index, offer in enumerate(offers):
            if index in skipped:
                continue
            revision += 1
            mutations = offer[6]
            if len(mutations) == 1 and mutations[0][0] == PUT:
                changes: tuple[Change, ...] = (new(Change, mutations[0][1:]),)
            else:
                changes = _changes(mutations, batch_index, index, results)
            slot_commits.append(new(Commit, (revision, slot, time_ms, client, offer[0], offer[1], changes)))
    if revision != after:
        raise ProtocolViolation(f"slot {slot}: entry and outcome record do not match")
    return slot_commits


def _changes(
    mutations: Sequence[Any], batch: int, offer: int, results: dict[tuple[int, int, int], Any]
) -> tuple[Change, ...]:
    changes: dict[bytes, Change] = {}
    deleted: list[bytes] = []
    new = tuple.__new__
    for index, mutation in enumerate(mutations):
        kind = mutation[0]
        if kind == PUT:
            changes[mutation[1]] = new(Change, mutation[1:])
        elif kind == DELETE:
            if (batch, offer, index) not in results:
                changes[mutation[1]] = new(Change, (mutation[1], None, 0))
                deleted.append(mutation[1])
        elif kind == DELETE_RANGE or kind > LEASE_GRANT:
            for key in results[batch, offer, index]:
                changes[key] = new(Change, (key, None, 0))
            deleted += results[batch, offer, index]
        elif kind != LEASE_GRANT:
            value, lease = results[batch, offer, index]
            changes[mutation[1]] = Change(mutation[1], value, lease)
    for key in deleted:
        if changes[key].value is not None:
            changes[key] = _Recreation(*changes[key])
    return tuple(changes.values())


class Interest(NamedTuple):
    """A tail's key filter: prefixes and exact keys, without overlaps. An empty filter matches all keys."""

    prefixes: tuple[bytes, ...] = ()
    keys: frozenset[bytes] = frozenset()

    def __bool__(self) -> bool:
        """Return whether the filter excludes any key."""
        return bool(self.prefixes or self.keys)

    def covers(self, key: bytes) -> bool:
        return key in self.keys or key.startswith(self.prefixes) or not self

    def ranges(self) -> list[tuple[bytes, bytes]]:
        """Return the key ranges that the filter matches, in order."""
        single = [(key, key + b"\0") for key in self.keys]
        return sorted([*single, *map(prefix_range, self.prefixes)]) or [(b"", b"")]

    def asked(self) -> tuple[bytes, ...]:
        """Return a tail request's prefixes, which include the exact keys for nodes that know only prefixes.
        Items that start with an exact key are kept, because on a newer node that key matches only itself."""
        return tuple(sorted([*self.prefixes, *self.keys]))

    def of(self, commits: Sequence[Commit]) -> Sequence[Commit]:
        """Return the commits that match the filter, each reduced to its matching changes."""
        if not self:
            return commits
        matching = []
        prefixes, keys = self
        for commit in commits:
            changes = [each for each in commit.changes if each.key in keys or each.key.startswith(prefixes)]
            if changes:
                is_whole = len(changes) == len(commit.changes)
                matching.append(commit if is_whole else Commit(*commit[:-1], tuple(changes)))
        return matching


EVERYTHING: Final = Interest()


def interest(prefixes: Sequence[bytes], keys: Sequence[bytes] = ()) -> Interest:
    """Return a tail's filter for ``prefixes`` and exact ``keys`` (none: all). Raises ``InvalidRequest``."""
    prefixes, keys = _list_of_bytes("prefixes", prefixes), _list_of_bytes("keys", keys)
    if b"" in keys:
        raise InvalidRequest(f"keys[{list(keys).index(b'')}]", "must not be empty")
    if not keys:
        return Interest(outermost(prefixes))
    if b"" in prefixes:
        return EVERYTHING
    kept = outermost(prefixes)
    return Interest(kept, frozenset([key for key in keys if not key.startswith(kept)]))


def _list_of_bytes(name: str, given: Any) -> list[bytes]:
    if given and isinstance(given, (bytes, str)):
        raise InvalidRequest(name, f"must be a list of bytes, not {type(given).__name__}")
    keys = list(given)
    for index, key in enumerate(keys):
        if not isinstance(key, bytes):
            raise InvalidRequest(f"{name}[{index}]", f"must be bytes, not {type(key).__name__}")
    return keys


def outermost(prefixes: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return the prefixes sorted, without those that another one covers. An empty result means all keys."""
    kept: list[bytes] = []
    for prefix in sorted(set(prefixes)):
        if not kept or not prefix.startswith(kept[-1]):
            kept.append(prefix)
    return () if kept[:1] == [b""] else tuple(kept)
