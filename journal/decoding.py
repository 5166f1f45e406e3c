"""The hot loops of ``journal.commits``, which describes the formats and is the module to import. PURE.

Like ``journal.space.plain``, this source is compiled if possible, with the types in ``decoding.pxd``.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

import msgpack

from journal.entries import KIND_OFFERS, unpack_offers
from journal.errors import ProtocolViolation
from journal.offers import DELETE, DELETE_RANGE, LEASE_GRANT, PUT
from journal.types import Revision, Slot

OUTCOME_HEAD: Final = Struct(">32sQQ")  # chain, revision before, revision after
_PLAIN: Final[tuple[Any, Any]] = ((),), ()
_PLAIN_BODY: Final = msgpack.packb(_PLAIN)
"""The usual body in a quiet journal: one batch, all of it applied, and nothing computed."""


class Change(NamedTuple):
    """A commit's change to one key. A ``value`` of None means that the key was deleted."""

    key: bytes
    value: bytes | None
    lease: int

    @property
    def previous(self) -> bytes | None:
        """The key's value before the commit; None if it was absent. Only with ``previous=True``."""
        raise AttributeError("this change has no previous value: pass previous=True to tail or consume")


class _Reversal(Change):
    """A change to a key that the same offer both put and deleted. After such a put the key's versions start
    again, and before such a deletion the key may not have existed. It equals the plain ``Change``, and is
    sent as one. Only etcd's watches tell the two apart, by their type."""

    __slots__ = ()


class Commit(NamedTuple):
    """An accepted offer, as a tail delivers it. Each key appears in ``changes`` at most once."""

    revision: Revision
    slot: Slot
    time_ms: int
    """When the entry was proposed, by a majority of the nodes' clocks; informational."""
    client: bytes
    sequence: int
    label: str
    changes: tuple[Change, ...]


def commits(slot: Slot, entry: bytes, outcome: bytes) -> list[Commit]:
    """Return the commits of ``slot`` in revision order. Raises ``ProtocolViolation``."""
    if not entry or entry[0] != KIND_OFFERS:
        return []
    if len(outcome) < OUTCOME_HEAD.size:
        raise ProtocolViolation("outcome record is too short")
    _chain, revision, after = OUTCOME_HEAD.unpack_from(outcome)
    if after == revision:
        return []
    body = outcome[OUTCOME_HEAD.size :]
    not_applied, computed = _PLAIN if body == _PLAIN_BODY else msgpack.unpackb(body, use_list=False)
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
    written: set[bytes] = set()
    new = tuple.__new__
    for index, mutation in enumerate(mutations):
        kind = mutation[0]
        if kind == PUT:
            changes[mutation[1]] = new(Change, mutation[1:])
            written.add(mutation[1])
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
        if key in written:
            changes[key] = _Reversal(*changes[key])
    return tuple(changes.values())


def matching(
    candidates: Sequence[Commit], prefixes: tuple[bytes, ...], keys: frozenset[bytes]
) -> list[Commit]:
    """Return the commits that change one of ``keys`` or a key under ``prefixes``, with only such changes."""
    matches = []
    for commit in candidates:
        whole = commit[6]
        changes = [each for each in whole if _is_wanted(each[0], prefixes, keys)]
        if changes:
            matches.append(
                commit if len(changes) == len(whole) else tuple.__new__(Commit, (*commit[:6], tuple(changes)))
            )
    return matches


def _is_wanted(key: bytes, prefixes: tuple[bytes, ...], keys: frozenset[bytes]) -> bool:
    return key.startswith(prefixes) or key in keys
