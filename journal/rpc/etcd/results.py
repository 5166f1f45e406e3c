"""Builds a transaction's response by replaying its actions on the revision before its commit. No I/O."""

from typing import Any, Final

from journal.rpc.etcd import keys
from journal.rpc.etcd.counts import Counts
from journal.rpc.etcd.draft import Draft
from journal.rpc.etcd.plan import Action, Branch, Write
from journal.rpc.etcd.ranges import Budget, RangeRead
from journal.rpc.etcd.view import View, add_all, fill, size_of, work_of
from journal.rpc.etcd.wire import LongRange
from journal.rpc.pb import etcd_pb2 as pb
from journal.space.work import Steps

_RESPONSE_FIELDS: Final = {
    pb.RangeRequest: "response_range",
    Write: "response_put",
    pb.DeleteRangeRequest: "response_delete_range",
    Branch: "response_txn",
}


class Results:
    def __init__(self, before: View, counts: Counts, budget: Budget) -> None:
        self._before = before
        self._revision = before.revision
        """The revision after the actions replayed so far."""
        self._draft = Draft(before, counts)
        self._budget = budget

    def write(self, action: Action, response: Any, long: LongRange | None = None) -> Steps[None]:
        """Fill in ``response`` for one operation of a transaction; see ``RangeRead`` for ``long``. Raises
        ``CallFailed`` if it is too large."""
        if isinstance(action, Write):
            key = action.put.key
            if action.prev_kv and (replaced := self._before.get(key)):
                self._budget.spend(size_of(key, replaced))
                fill(response.prev_kv, key, replaced)
                yield work_of(replaced)
            self._draft.puts[key] = action.put
            self._revision = self._before.revision + 1
        elif isinstance(action, Branch):
            response.succeeded = action.succeeded
            for nested in action.actions:
                yield from self.write(
                    nested, getattr(response.responses.add(), _RESPONSE_FIELDS[type(nested)])
                )
        elif isinstance(action, pb.RangeRequest):
            yield from RangeRead(self._draft, action, response, self._budget, long).steps()
        else:
            yield from self._delete(action, response)
        response.header.revision = self._revision

    def _delete(self, request: pb.DeleteRangeRequest, response: pb.DeleteRangeResponse) -> Steps[None]:
        span = keys.span(request.key, request.range_end)
        for part in self._draft.parts(span, keys_only=not request.prev_kv):
            response.deleted += len(part.rows)
            if request.prev_kv:
                self._budget.spend(sum([size_of(*row) for row in part.rows]))
                add_all(response.prev_kvs, part.rows)
            yield part.work
        if response.deleted:
            self._draft.deleted.append(span)
            self._revision = self._before.revision + 1
