"""Builds a transaction's response by replaying its actions on the revision before its commit. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from journal.offers import Put
from journal.rpc.etcd import keys
from journal.rpc.etcd.errors import over_limit
from journal.rpc.etcd.plan import Action, Branch, Write
from journal.rpc.etcd.view import RESPONSE_BYTES_MAX, Part, Row, View, fill, size_of, work_of
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Record
from journal.space.work import Steps
from journal.types import Revision

_SORT_FIELDS: Final = ("", "version", "create", "mod", "value")
"""Record field names, indexed by ``RangeRequest.SortTarget``."""
_RESPONSE_FIELDS: Final = {
    pb.RangeRequest: "response_range",
    Write: "response_put",
    pb.DeleteRangeRequest: "response_delete_range",
    Branch: "response_txn",
}


class Results:
    def __init__(self, before: View) -> None:
        self._before = before
        self._revision = before.revision
        """The revision after the actions replayed so far."""
        self._puts: dict[bytes, Put] = {}
        self._deleted: list[keys.Span] = []
        self._bytes_left = RESPONSE_BYTES_MAX

    def write(self, action: Action, response: Any) -> Steps[None]:
        """Fill in ``response`` for one operation of a transaction. Raises ``CallFailed`` if too large."""
        if isinstance(action, Write):
            key = action.put.key
            if action.prev_kv and (replaced := self._before.get(key)):
                self._reserve_bytes(size_of(key, replaced))
                fill(response.prev_kv, key, replaced)
                yield work_of(replaced)
            self._puts[key] = action.put
            self._revision = self._before.revision + 1
        elif isinstance(action, Branch):
            response.succeeded = action.succeeded
            for nested in action.actions:
                yield from self.write(
                    nested, getattr(response.responses.add(), _RESPONSE_FIELDS[type(nested)])
                )
        elif isinstance(action, pb.RangeRequest):
            yield from self._range(action, response)
        else:
            yield from self._delete(action, response)
        response.header.revision = self._revision

    def _delete(self, request: pb.DeleteRangeRequest, response: pb.DeleteRangeResponse) -> Steps[None]:
        span = keys.span(request.key, request.range_end)
        for part in self._parts(span):
            response.deleted += len(part.rows)
            if request.prev_kv:
                yield from self._add(response.prev_kvs, part.rows)
            yield part.work
        if response.deleted:
            self._deleted.append(span)
            self._revision = self._before.revision + 1

    def _range(self, request: pb.RangeRequest, response: pb.RangeResponse) -> Steps[None]:
        span, limit = keys.span(request.key, request.range_end), max(request.limit, 0)
        past = View(self._before.space, request.revision)
        is_sorted = request.sort_target or request.sort_order == request.DESCEND
        keeps_values = not request.keys_only or request.sort_target == request.VALUE
        kept: list[Row] = []
        size = 0
        for part in past.parts(span) if request.revision > 0 else self._parts(span):
            response.count += len(part.rows)
            if not request.count_only and (is_sorted or not response.more):
                rows = _filtered(request, part.rows)
                rows = rows if keeps_values else _without_values(rows)
                kept += rows
                size += sum([size_of(*row) for row in rows])
                if limit and len(kept) > limit:
                    response.more = True
                    # Sorting after every page would make a large limit quadratic.
                    if len(kept) > 2 * limit or size > self._bytes_left:
                        kept = _sorted(request, kept)[:limit]
                        size = sum([size_of(*row) for row in kept])
                self._check_fits(size)
            yield part.work
        kept = _sorted(request, kept)[: limit or None]
        yield from self._add(response.kvs, _without_values(kept) if request.keys_only else kept)

    def _parts(self, span: keys.Span) -> Iterator[Part]:
        """Yield the keys in ``span``, with the transaction's earlier puts and deletes applied."""
        for part in self._before.parts(span):
            start, end = part.span
            deleted = [(low, high) for low, high in self._deleted if low < end and start < high]
            puts = [put for key, put in self._puts.items() if start <= key < end]
            work = part.work + (len(self._puts) + len(self._deleted) + len(deleted) * len(part.rows)) // 16
            if not (deleted or puts):
                yield part._replace(work=work)
                continue
            rows = {key: row for key, row in part.rows if not any(low <= key < high for low, high in deleted)}
            rows.update({put.key: self._record(put, rows.get(put.key)) for put in puts})
            yield Part(sorted(rows.items()), part.span, work + len(puts))

    def _record(self, put: Put, replaced: Record | None) -> Record:
        revision = Revision(self._before.revision + 1)
        create, version = (replaced.create, replaced.version + 1) if replaced else (revision, 1)
        return Record(create, revision, version, put.lease, put.value)

    def _add(self, messages: Any, rows: Sequence[Row]) -> Steps[None]:
        for key, record in rows:
            self._reserve_bytes(size_of(key, record))
            fill(messages.add(), key, record)
            yield work_of(record)

    def _reserve_bytes(self, size: int) -> None:
        self._check_fits(size)
        self._bytes_left -= size

    def _check_fits(self, size: int) -> None:
        if size > self._bytes_left:
            raise over_limit(f"the response is over {RESPONSE_BYTES_MAX} bytes: read in pages, with a limit")


def _filtered(request: pb.RangeRequest, rows: Sequence[Row]) -> list[Row]:
    mod_min, mod_max = request.min_mod_revision, request.max_mod_revision or 2**63
    create_min, create_max = request.min_create_revision, request.max_create_revision or 2**63
    return [
        row for row in rows if mod_min <= row[1].mod <= mod_max and create_min <= row[1].create <= create_max
    ]


def _sorted(request: pb.RangeRequest, rows: list[Row]) -> list[Row]:
    field, descends = _SORT_FIELDS[request.sort_target], request.sort_order == request.DESCEND
    if field:
        return sorted(rows, key=lambda row: getattr(row[1], field), reverse=descends)
    return sorted(rows, reverse=True) if descends else rows


def _without_values(rows: Sequence[Row]) -> list[Row]:
    return [(key, record._replace(value=b"")) for key, record in rows]
