"""etcd's KV service, optimistically: turn a request into a conditional offer, and retry after a conflict."""

from functools import partial
from typing import Any

from journal.errors import JournalError
from journal.offers import Offer, Put, Reason
from journal.rpc import methods
from journal.rpc.call import CallFailed
from journal.rpc.etcd import keys
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.checks import Operation, check, named_in, operations
from journal.rpc.etcd.counts import Counts
from journal.rpc.etcd.errors import Error, over_limit
from journal.rpc.etcd.plan import LABEL, Action, Plan
from journal.rpc.etcd.ranges import Budget
from journal.rpc.etcd.results import Results
from journal.rpc.etcd.view import View, fill
from journal.rpc.etcd.wire import LongRange
from journal.rpc.pb import etcd_pb2 as pb
from journal.security.policy import Caller
from journal.space.work import Steps

_RESPONSES = {
    pb.RangeRequest: pb.RangeResponse,
    pb.PutRequest: pb.PutResponse,
    pb.DeleteRangeRequest: pb.DeleteRangeResponse,
    pb.TxnRequest: pb.TxnResponse,
}
_PLAIN_GET_FIELDS = frozenset(("key", "serializable"))
PLAIN_TRIES = 2
"""After this many conflicts, a Txn's compares are evaluated at the leader (``journal.intake.compares``)."""


class Kv:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._counts = Counts()
        self._bytes_max = backend.edge.limits.etcd_response_bytes_max

    async def serve(self, request: Operation, caller: Caller) -> Any:
        """Serve Range, Put, DeleteRange or Txn."""
        backend = self._backend
        backend.check_may_use(caller)
        check(request)
        if caller.grant:
            backend.check_may_use(caller, named_in(request))
        if isinstance(request, pb.RangeRequest) and all(
            field.name in _PLAIN_GET_FIELDS for field, _value in request.ListFields()
        ):
            return self._get(request.key, await self._view_for(caller, is_local=request.serializable))
        began, over_limits, conflicts = backend.edge.loop.time(), 0, 0
        # A write may be planned on a stale view, because the fold validates it. Any other outcome must
        # come from a current view.
        reads = _reads(request)
        is_current = reads is not None
        is_local = bool(reads) and all(read.serializable for read in reads or ())
        view = await self._view_for(caller, is_local=is_local) if is_current else backend.view()
        while True:
            try:
                plan, action = await backend.run(partial(_planned, request, view, over_limits), caller=caller)
                offer = plan.offer
            except CallFailed:
                if is_current:
                    raise
                offer = None
            if offer is not None:
                # Only every other try, because a deferred offer always fails if it compares a large range.
                may_defer = conflicts >= PLAIN_TRIES and (conflicts - PLAIN_TRIES) % 2 == 0
                if may_defer and (deferred := plan.deferred_offer):
                    verdict = await backend.commit_deferred(deferred, offer, caller, began)
                else:
                    verdict = await backend.commit(offer, caller)
                if isinstance(verdict, int):
                    return await self._committed(request, caller, action, verdict)
                conflicts += 1
                over_limits += verdict.reason is Reason.LIMIT
                view = await backend.after_conflict(verdict, began)
            elif is_current:
                is_scan = any(read.range_end for read in reads or ())
                return await self._response(request, caller, action, view, view.revision, is_scan=is_scan)
            else:
                view = await backend.current()
            is_current = True

    async def _view_for(self, caller: Caller, *, is_local: bool) -> View:
        """Return the view for a read, once its client has taken the large responses before it."""
        backend = self._backend
        view = await backend.current(linearizable=not is_local)
        if not backend.edge.replies.must_wait(caller):
            return view
        await backend.edge.replies.wait(caller)
        return backend.view()

    def _get(self, key: bytes, view: View) -> pb.RangeResponse:
        """Serve a single-key Range directly: the general path (``Plan``) would be 25 % of the call's time."""
        response = pb.RangeResponse()
        if record := view.get(key := keys.PREFIX + key):
            response.count = 1
            fill(response.kvs.add(), key, record)
        self._backend.sign(response.header, view.revision)
        return response

    async def _committed(self, request: Operation, caller: Caller, action: Action, revision: int) -> Any:
        """Build the response to a committed write. No error from here may imply that the write failed."""
        try:
            return await self._response(
                request, caller, action, View(self._backend.node.space, revision - 1), revision
            )
        except JournalError as error:  # such as a compaction of the journal at this very moment
            self._backend.edge.refused(error)
            raise Error.TIMED_OUT.failure() from None
        except CallFailed:
            why = f"committed at revision {revision}, but the response is over {self._bytes_max} bytes"
            raise over_limit(why) from None

    async def _response(
        self,
        request: Operation,
        caller: Caller,
        action: Action,
        before: View,
        revision: int,
        *,
        is_scan: bool = False,
    ) -> Any:
        budget = Budget(self._bytes_max, is_shared=isinstance(request, pb.TxnRequest))

        def build() -> Steps[Any]:
            response = _RESPONSES[type(request)]()
            budget.used = budget.sorting = 0  # it may be begun again
            long = LongRange(response) if is_scan and isinstance(request, pb.RangeRequest) else None
            yield from Results(before, self._counts, budget).write(action, response, long)
            self._backend.sign(response.header, revision)
            return long if long and long.has_parts else response

        is_read = revision == before.revision
        return await self._backend.run(
            build, lambda: max(budget.used, budget.sorting), caller=caller, is_scan=is_scan, is_read=is_read
        )

    async def compact(self, request: pb.CompactionRequest, caller: Caller) -> pb.CompactionResponse:
        backend = self._backend
        backend.edge.check_allowed(caller, methods.SUBMIT, None)
        backend.check_may_read(caller)
        began, view = backend.edge.loop.time(), await backend.current()
        while True:
            view.check_readable(request.revision)
            if request.revision <= view.compacted():
                raise Error.COMPACTED.failure()
            record = view.get(keys.COMPACTED)
            expect = ((keys.COMPACTED, record.mod if record else 0),)
            offer = Offer((Put(keys.COMPACTED, b"%d" % request.revision),), expect=expect, label=LABEL)
            verdict = await backend.commit(offer, caller)
            if isinstance(verdict, int):
                response = pb.CompactionResponse()
                backend.sign(response.header, verdict)
                return response
            view = await backend.after_conflict(verdict, began)


def _planned(request: Operation, view: View, over_limits: int) -> Steps[tuple[Plan, Action]]:
    """Plan a request whose earlier offers got ``LIMIT`` ``over_limits`` times."""
    plan = Plan(view, splits=over_limits > 0, visits_deleted=over_limits > 1)
    return plan, (yield from plan.decide(request))


def _reads(request: Operation) -> list[pb.RangeRequest] | None:
    """Return a request's Range operations if it is read-only in both branches, otherwise None."""
    if isinstance(request, pb.TxnRequest):
        nested = [*operations(request.success), *operations(request.failure)]
        reads = [operation for operation in nested if isinstance(operation, pb.RangeRequest)]
        return reads if len(reads) == len(nested) else None
    return [request] if isinstance(request, pb.RangeRequest) else None
