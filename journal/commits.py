"""What a slot committed, read back from its entry and the fold's outcome record. PURE.

The outcome record holds only what the entry does not say: which offers did not take effect, what
the computed mutations came to, and the chain. So live tails and historical ones run the same code
on the same bytes, and cannot differ. Changes come out resolved: a reader sees puts and deletes,
never an ``adjust``, and does not need the space to make sense of them.

The record: chain (32 bytes), revision before and after (8 and 8), then msgpack
``[not_applied, computed]``:

* ``not_applied``: per batch a list of ``[offer index, verdict]``, rising: offers that were
  rejected, expired, or repeats whose first verdict is repeated here;
* ``computed``: ``[batch, offer, mutation, result]``, rising. The result of an adjust or set mutation
  is ``[value, lease]``, of a delete_range or lease revoke the list of deleted keys, and of a delete
  that found nothing ``None``.

A tail may be about some keys only (``Interest``). On the wire a single key is named twice, as a key and as a
prefix. A node that does not know of single keys then sends too much, never too little, and the client leaves
out what it did not ask for.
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
    """What a commit did to one key; ``value`` None means that it deleted it."""

    key: bytes
    value: bytes | None
    lease: int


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
    """An outcome record, decoded as far as its head."""

    chain: bytes
    before: Revision
    after: Revision
    body: bytes


def outcome_head(record: bytes) -> Outcome:
    """Return the parts of an outcome record. Raises ``ProtocolViolation``."""
    if len(record) < OUTCOME_HEAD.size:
        raise ProtocolViolation("outcome record is too short")
    chain, before, after = OUTCOME_HEAD.unpack_from(record)
    return Outcome(chain, Revision(before), Revision(after), record[OUTCOME_HEAD.size :])


def accepted_offers(entry: bytes, outcome: bytes) -> list[Any]:
    """Return the raw offers that made a slot's revisions, in their order. Raises ``ProtocolViolation``."""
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
    head = outcome_head(outcome)
    if head.after == head.before:
        return []
    not_applied, computed = msgpack.unpackb(head.body, use_list=False)
    time_ms, batches = unpack_offers(entry)
    results = {(batch, offer, mutation): result for batch, offer, mutation, result in computed}
    revision = head.before
    found: list[Commit] = []
    for batch_index, (client, _acked, _base, offers) in enumerate(batches):
        skipped = {index for index, _verdict in not_applied[batch_index]}
        for index, offer in enumerate(offers):
            if index in skipped:
                continue
            revision = Revision(revision + 1)
            mutations = offer[6]
            if len(mutations) == 1 and mutations[0][0] == PUT:
                _kind, key, value, lease = mutations[0]
                changes: tuple[Change, ...] = (Change(key, value, lease),)
            else:
                changes = _changes(mutations, batch_index, index, results)
            found.append(Commit(revision, slot, time_ms, client, offer[0], offer[1], changes))
    if revision != head.after:
        raise ProtocolViolation(f"slot {slot}: entry and outcome record do not match")
    return found


def _changes(
    mutations: Sequence[Any], batch: int, offer: int, results: dict[tuple[int, int, int], Any]
) -> tuple[Change, ...]:
    changes: dict[bytes, Change] = {}
    for index, mutation in enumerate(mutations):
        kind = mutation[0]
        if kind == PUT:
            changes[mutation[1]] = Change(mutation[1], mutation[2], mutation[3])
        elif kind == DELETE:
            if (batch, offer, index) not in results:
                changes[mutation[1]] = Change(mutation[1], None, 0)
        elif kind == DELETE_RANGE or kind > LEASE_GRANT:
            for key in results[batch, offer, index]:
                changes[key] = Change(key, None, 0)
        elif kind != LEASE_GRANT:
            value, lease = results[batch, offer, index]
            changes[mutation[1]] = Change(mutation[1], value, lease)
    return tuple(changes.values())


class Interest(NamedTuple):
    """Prefixes, none of which covers another one or a key; and keys. With neither: everything."""

    prefixes: tuple[bytes, ...] = ()
    keys: frozenset[bytes] = frozenset()

    def __bool__(self) -> bool:
        """Whether anything is left out."""
        return bool(self.prefixes or self.keys)

    def covers(self, key: bytes) -> bool:
        """Whether a change of ``key`` is of interest."""
        return key in self.keys or key.startswith(self.prefixes) or not self

    def ranges(self) -> list[tuple[bytes, bytes]]:
        """Return the ranges of all that is of interest, in order."""
        single = [(key, key + b"\0") for key in self.keys]
        return sorted([*single, *map(prefix_range, self.prefixes)]) or [(b"", b"")]

    def asked(self) -> tuple[bytes, ...]:
        """Return what to name as prefixes to a node that may not know of single keys.

        None is left out that another one covers: for a node that knows them, a key covers only itself.
        """
        return tuple(sorted([*self.prefixes, *self.keys]))

    def of(self, commits: Sequence[Commit]) -> Sequence[Commit]:
        """Return the commits that are of interest, with only what they change there."""
        if not self:
            return commits
        found = []
        for commit in commits:
            changes = tuple([change for change in commit.changes if self.covers(change.key)])
            if len(changes) == len(commit.changes):
                found.append(commit)
            elif changes:
                found.append(commit._replace(changes=changes))
        return [commit for commit in found if commit.changes]


EVERYTHING: Final = Interest()


def interest(prefixes: Sequence[bytes], keys: Sequence[bytes] = ()) -> Interest:
    """Return the interest in what begins with ``prefixes``, and in ``keys``; with neither, in everything.

    Raises ``InvalidRequest``."""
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
    """Return the prefixes in order, without those that another one covers. Empty: everything."""
    kept: list[bytes] = []
    for prefix in sorted(set(prefixes)):
        if not kept or not prefix.startswith(kept[-1]):
            kept.append(prefix)
    return () if kept[:1] == [b""] else tuple(kept)
