"""Conversion of commits to the responses of one watch. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from journal.commits import Change, Commit, Interest
from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import over_limit
from journal.rpc.etcd.view import KEY_VALUE_BYTES, RESPONSE_BYTES_MAX, fill, size_of
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Record, Space

MESSAGE_BYTES: Final = 1024 * 1024
"""Target size of a watch response. It is split only between revisions, unless the watch allows fragments."""


class WatchSpec(NamedTuple):
    """A watch's key range, start revision and options."""

    span: keys.Span
    first: int  # the start revision
    puts: bool
    deletes: bool
    prev_kv: bool
    fragment: bool

    @classmethod
    def of(cls, request: pb.WatchCreateRequest, revision: int) -> WatchSpec:
        return cls(
            keys.span(request.key or b"\0", request.range_end),
            request.start_revision or revision + 1,
            request.NOPUT not in request.filters,
            request.NODELETE not in request.filters,
            request.prev_kv,
            request.fragment,
        )

    @property
    def interest(self) -> Interest:
        """A tail filter that covers at least the watched keys."""
        if keys.is_single(self.span):
            return Interest(keys=frozenset(self.span[:1]))
        return Interest(prefixes=(keys.covering_prefix(self.span),))


def responses(
    space: Space, wanted: WatchSpec, commits: Sequence[Commit]
) -> Iterator[pb.WatchResponse | None]:
    """Yield responses with the events of ``commits``, and None between events, where the caller may pause.

    A response's header has the revision of its last event. Raises ``RevisionCompacted``, and ``CallFailed``
    for a revision too large for one response.
    """
    start, end = wanted.span
    response, size, is_first = pb.WatchResponse(), 0, True
    for commit in commits:
        if commit.revision < wanted.first:
            continue
        for change in commit.changes:
            if not start <= change.key < end or not (wanted.deletes if change.value is None else wanted.puts):
                continue
            if not is_first:
                yield None
            before, is_first = None, False
            if wanted.prev_kv or change.value is None:
                before = space.get(change.key, commit.revision - 1)
            if change.value is None and before is None:
                continue  # a single offer through the journal's own API put the key and deleted it again
            is_same_revision = response.header.revision == commit.revision
            if size >= MESSAGE_BYTES and (wanted.fragment or not is_same_revision):
                response.fragment = is_same_revision
                yield response
                response, size = pb.WatchResponse(), 0
            size += _add(response, space, commit.revision, change, before if wanted.prev_kv else None)
            if size > RESPONSE_BYTES_MAX:
                why = f"the events of revision {commit.revision} are over {RESPONSE_BYTES_MAX} bytes"
                raise over_limit(f"{why}: watch with fragment")
    if response.events:
        yield response


def _add(
    response: pb.WatchResponse, space: Space, revision: int, change: Change, before: Record | None
) -> int:
    """Add the event for ``change`` to a watch response, and return its approximate size in bytes."""
    response.header.revision = revision
    event, key = response.events.add(), change.key
    if change.value is None:
        event.type, event.kv.key, event.kv.mod_revision = event.DELETE, keys.outside(key), revision
    else:
        record = space.get(key, revision)  # a commit lacks the version and the create revision
        assert record is not None, (key, revision)
        fill(event.kv, key, record)
    if before is not None:
        fill(event.prev_kv, key, before)
    return len(key) + len(change.value or b"") + KEY_VALUE_BYTES + (size_of(key, before) if before else 0)
