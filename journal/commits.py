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

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgpack

from journal.decoding import OUTCOME_HEAD as OUTCOME_HEAD
from journal.decoding import Change as Change
from journal.decoding import Commit as Commit
from journal.decoding import commits as commits
from journal.decoding import matching
from journal.entries import unpack_offers
from journal.errors import InvalidRequest, ProtocolViolation
from journal.offer_parts import OFFERS
from journal.offers import prefix_range
from journal.types import Revision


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
        accepted += [offer for index, offer in enumerate(batch[OFFERS]) if index not in skipped]
    return accepted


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
        """Return a tail request's prefixes, among which ``Connection.tail`` also takes the exact keys.
        Items that start with an exact key are kept, because that key matches only itself."""
        return tuple(sorted([*self.prefixes, *self.keys]))

    def of(self, commits: Sequence[Commit]) -> Sequence[Commit]:
        """Return the commits that match the filter, each reduced to its matching changes."""
        return matching(commits, *self) if self else commits


EVERYTHING: Final = Interest()


def interest(prefixes: Sequence[bytes], keys: Sequence[bytes] = ()) -> Interest:
    """Return a tail's filter for ``prefixes`` and exact ``keys`` (none: all). Raises ``InvalidRequest``."""
    prefixes, keys = list_of_bytes("prefixes", prefixes), list_of_bytes("keys", keys)
    if b"" in keys:
        raise InvalidRequest(f"keys[{list(keys).index(b'')}]", "must not be empty")
    if not keys:
        return Interest(outermost(prefixes))
    if b"" in prefixes:
        return EVERYTHING
    kept = outermost(prefixes)
    return Interest(kept, frozenset([key for key in keys if not key.startswith(kept)]))


def list_of_bytes(name: str, given: Any) -> list[bytes]:
    """Return the argument ``name`` as a list of bytes. Raises ``InvalidRequest``."""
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
