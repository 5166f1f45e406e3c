"""Translation of an etcd transaction into one offer. No I/O.

The compares are evaluated here, at whatever revision this node has, and the offer is conditional on all
that they read. So the fold rejects a stale plan, which is then made again. The operations' results are not
conditions: they are read afterwards, at the revision before the commit (``results``). A plain put or delete
therefore reads nothing first, and never conflicts.
"""

from typing import Final, NamedTuple

from journal.intake.compares import Compare, Test, deferred
from journal.limits import FOLD_DELETE_RANGE_KEYS_MAX, FOLD_SCAN_RECORDS_MAX
from journal.model.etcd import LABEL as LABEL
from journal.offers import Delete, DeleteRange, Mutation, Offer, Put
from journal.rpc.etcd import keys
from journal.rpc.etcd.checks import REQUEST_BYTES_MAX, Operation, operations
from journal.rpc.etcd.errors import Error, over_limit
from journal.rpc.etcd.view import PAGE_KEYS, View, work_of
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Record
from journal.space.work import Steps

DELETED_KEYS_MAX: Final = 100_000
"""Limit on keys deleted by one request. This many take seconds, during which no other write is applied."""

_FIELDS: Final = (
    ("version", "version"),
    ("create", "create_revision"),
    ("mod", "mod_revision"),
    ("value", "value"),
    ("lease", "lease"),
)
"""Field names in a record and in a compare, indexed by ``Compare.CompareTarget``."""
_PIECE_PAGES_MAX: Final = FOLD_SCAN_RECORDS_MAX // (2 * (4 * PAGE_KEYS + 1_000))
"""Pages of keys per piece when a large range delete is split. Even if each page scans the most records that
``Space.page`` may, a piece stays within half of the fold's scan limit."""


class Write(NamedTuple):
    """A planned put, with the value and lease that ``ignore_value`` and ``ignore_lease`` keep filled in."""

    put: Put
    prev_kv: bool


class Branch(NamedTuple):
    """The branch that a transaction's compares chose, and its planned operations."""

    succeeded: bool
    actions: list[Action]


Action = pb.RangeRequest | pb.DeleteRangeRequest | Write | Branch


class Plan:
    """Translates one etcd request into an offer: run ``decide``, then read ``offer``."""

    def __init__(self, view: View, *, splits: bool = False, visits_deleted: bool = False) -> None:
        """``splits``: split each deleted range, as it may exceed the fold's limit for one mutation.
        ``visits_deleted``: by its tombstones too, if the leader cannot skip them (``intake.rewrites``)."""
        self._view = view
        self._splits, self._visits_deleted = splits, visits_deleted
        self._mutations: list[Mutation] = []
        self._put_bytes = self._deleted_keys = 0
        self._expect: dict[bytes, int] = {}
        self._compared: dict[bytes, int] = {}
        """The modification revisions of the single keys that compares read. ``deferred_offer`` omits them."""
        self._compares: list[Compare] = []
        self._past_revisions: list[int] = []
        self._ranges: dict[keys.Span, None] = {}

    @property
    def offer(self) -> Offer | None:
        """The offer, conditional on every key that the plan read; None if the request writes nothing."""
        if not self._mutations:
            return None
        expect, ranges = tuple((self._compared | self._expect).items()), tuple(self._ranges)
        return Offer(tuple(self._mutations), (), ranges, expect, self._view.revision if ranges else 0, LABEL)

    @property
    def deferred_offer(self) -> Offer | None:
        """The offer in a form whose compares the leader evaluates again, so that a write to a compared key
        conflicts only if it changes the result. None if there are no compares, or too many."""
        offer = Offer(tuple(self._mutations), expect=tuple(self._expect.items()), label=LABEL)
        return deferred(offer, self._compares)

    def decide(self, request: Operation) -> Steps[Action]:
        """Evaluate the compares and collect the writes. On a stale view, a ``CallFailed`` may be spurious."""
        action = yield from self._decide(request)
        if not self._splits and isinstance(request, pb.TxnRequest):
            yield from self._count_ranges()
        for revision in self._past_revisions:  # etcd reports errors in puts first
            self._read(keys.COMPACTED)
            self._view.check_readable(revision)
        return action

    def _count_ranges(self) -> Steps[None]:
        """Enforce ``DELETED_KEYS_MAX`` by counting, unless the fold's limit per range already ensures it."""
        spans = [(op.start, op.end) for op in self._mutations if isinstance(op, DeleteRange)]
        for span in spans if len(spans) * FOLD_DELETE_RANGE_KEYS_MAX > DELETED_KEYS_MAX else ():
            for part in self._view.parts(span):
                self._count_deleted(len(part.rows))
                yield part.work

    def _count_deleted(self, count: int) -> None:
        self._deleted_keys += count
        if self._deleted_keys > DELETED_KEYS_MAX:
            raise over_limit(f"the request deletes over {DELETED_KEYS_MAX} keys: delete narrower ranges")

    def _decide(self, request: Operation) -> Steps[Action]:
        if isinstance(request, pb.PutRequest):
            write = Write(self._put(request), request.prev_kv)
            self._mutations.append(write.put)
            return write
        if isinstance(request, pb.TxnRequest):
            succeeded = True
            for compare in request.compare:
                succeeded = succeeded and (yield from self._holds(compare))
            actions = []
            for operation in operations(request.success if succeeded else request.failure):
                actions.append((yield from self._decide(operation)))
                yield 1
            return Branch(succeeded, actions)
        if isinstance(request, pb.DeleteRangeRequest):
            yield from self._delete(keys.span(request.key, request.range_end))
        elif request.revision > 0:
            self._past_revisions.append(request.revision)
        return request

    def _read(self, key: bytes) -> Record | None:
        record = self._view.get(key)
        self._expect[key] = record.mod if record else 0
        return record

    def _put(self, request: pb.PutRequest) -> Put:
        key, value, lease = keys.PREFIX + request.key, request.value, keys.unsigned(request.lease)
        if request.ignore_value or request.ignore_lease:
            record = self._read(key)
            if record is None:
                raise Error.NO_KEY.failure()
            value = record.value if request.ignore_value else value
            lease = record.lease if request.ignore_lease else lease
        if request.lease:
            granted_at = self._expect[keys.lease_key(lease)] = self._view.lease_granted_at(lease)
            if not granted_at:
                raise Error.NO_LEASE.failure()
        self._put_bytes += len(value)
        if self._put_bytes > REQUEST_BYTES_MAX:
            raise over_limit(f"with what ignore_value keeps, the values are over {REQUEST_BYTES_MAX} bytes")
        return Put(key, value, lease)

    def _holds(self, compare: pb.Compare) -> Steps[bool]:
        (field, operand_field), span = _FIELDS[compare.target], keys.span(compare.key, compare.range_end)
        test = Test(field, compare.result, getattr(compare, operand_field))
        if span[0] >= span[1]:
            return test.passes(None)
        result = yield from self._passes(span, test)
        self._compares.append(Compare(span, test, result))
        return result

    def _passes(self, span: keys.Span, test: Test) -> Steps[bool]:
        if keys.is_single(span):
            record = self._view.get(span[0])
            self._compared[span[0]] = record.mod if record else 0
            yield work_of(record)
            return test.passes(record)
        self._ranges[span], is_empty = None, True
        for part in self._view.parts(span):
            if not all(test.passes(record) for _key, record in part.rows):
                return False
            is_empty = is_empty and not part.rows
            yield part.work
        return not is_empty or test.passes(None)

    def _delete(self, span: keys.Span) -> Steps[None]:
        start, end = span
        if keys.is_single(span):
            self._mutations.append(Delete(start))
            return
        if self._splits:  # the fold's limits are per mutation, and the offer is still atomic
            count = pages = 0
            for part in self._view.parts(span, visits_deleted=self._visits_deleted):
                self._count_deleted(len(part.rows))
                count, pages = count + len(part.rows), pages + 1
                if count >= FOLD_DELETE_RANGE_KEYS_MAX // 2 or pages >= _PIECE_PAGES_MAX:
                    self._mutations.append(DeleteRange(start, part.span[1]))
                    start, count, pages = part.span[1], 0, 0
                yield part.work
        if start < end:
            self._mutations.append(DeleteRange(start, end))
