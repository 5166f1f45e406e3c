"""Handlers that receive offers: the Submit stream and its unary form, SubmitOnce.

Packed batches pass through untouched, and so do their verdicts, unless the client requested
the current values of the keys that caused a rejection.
"""

from collections.abc import Callable
from dataclasses import replace
from random import SystemRandom
from typing import NamedTuple

from journal.errors import InvalidRequest, JournalError
from journal.offers import Rejected, Verdict, pack_verdicts
from journal.rpc import methods
from journal.rpc.codec import pack_typed_batch, pack_verdict
from journal.rpc.errors import pack_error
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.duplex import Duplex
from journal.rpc.server.edge import BidiStream, Edge
from journal.security.identity import Identity
from journal.security.policy import Caller

_REPLY_OFFERS_MAX = 4_096
_BYTES_PER_WEIGHT = 128
_RECEIPT_VALUES_BYTES_MAX = 64 * 1024
_RECEIPT_READ_BYTES_MAX = 4 * 1024 * 1024
"""Limit on the values that are read for one batch's receipts, including those that prove too large."""
_RANDOM = SystemRandom()


class Answer(NamedTuple):
    """The verdicts or the error for one Submit request, before they are encoded."""

    id: int
    packed: bool
    values: bool
    result: list[Verdict] | JournalError
    taken_in: bool


def _weight(result: list[Verdict] | JournalError, packed: bool, values: bool) -> int:
    """Estimate a result's size in a response, in units of one accepted offer."""
    if not isinstance(result, list):
        return 1
    if Rejected not in map(type, result):
        return len(result)
    # A typed receipt contains its key and the winning offer's label twice: as fields and in its message.
    copies = 1 if packed else 2
    size = sum(copies * (len(item.key) + len(item.label)) for item in result if isinstance(item, Rejected))
    return len(result) + (size + values * _RECEIPT_VALUES_BYTES_MAX) // _BYTES_PER_WEIGHT


def _assign_client_id(batch: pb.Batch, who: Identity) -> None:
    """Give an anonymous batch a single-use client id, so that its commits identify the caller."""
    batch.client, batch.acked, batch.base = who.new_client(_RANDOM), 0, 0
    for sequence, offer in enumerate(batch.offers):
        offer.sequence = sequence


class Submissions:
    """Serves Submit and SubmitOnce."""

    def __init__(self, edge: Edge) -> None:
        self._edge = edge

    async def stream(self, context: BidiStream) -> None:

        def take(request: pb.SubmitRequest, reply: Callable[[Answer, int], None]) -> None:
            try:
                self._edge.check_allowed(context.caller, methods.SUBMIT, request)
            except JournalError as error:
                reply(Answer(request.id, False, False, error, False), 1)
            else:
                self.take(request, reply, context.caller)

        duplex = Duplex[Answer](self._edge, context, take, self._pack, message_weight_max=_REPLY_OFFERS_MAX)
        await duplex.run()

    def take(self, request: pb.SubmitRequest, reply: Callable[[Answer, int], None], caller: Caller) -> None:
        """Submit a request to the node; ``reply`` receives the result and its weight, now or later."""
        packed = request.HasField("packed")
        number, values, grant = request.id, request.receipt_values, caller.grant

        def replied(result: list[Verdict] | JournalError) -> None:
            if grant is not None and isinstance(result, list):
                result = list(map(grant.redacted, result))
            reply(Answer(number, packed, values, result, True), _weight(result, packed, values))

        compare = not packed and bool(request.batch.client)
        try:
            data = self._packed_batch(request, caller)
            self._edge.node.submit(
                data, replied, caller, forward=request.forward or not packed, compare=compare
            )
        except JournalError as error:
            reply(Answer(number, packed, values, error, False), 1)

    def _pack(self, answers: list[Answer]) -> pb.SubmitReply:
        return pb.SubmitReply(results=[self.result(answer) for answer in answers])

    def _packed_batch(self, request: pb.SubmitRequest, caller: Caller) -> bytes:
        form = request.WhichOneof("form")
        if form == "packed":
            return request.packed
        if form == "batch":
            if caller.identity is not None and not request.batch.client:
                _assign_client_id(request.batch, caller.identity)
            return pack_typed_batch(request.batch, self._edge.node.space.revision)
        raise InvalidRequest("form", "must be packed or batch")

    def result(self, answer: Answer) -> pb.SubmitResult:
        result = answer.result
        if isinstance(result, JournalError):
            self._edge.refused(result)
            return pb.SubmitResult(id=answer.id, error=pack_error(result, taken_in=answer.taken_in))
        verdicts = self._with_values(result) if answer.values else result
        history = self._edge.node.history
        if answer.packed:
            return pb.SubmitResult(id=answer.id, packed=pack_verdicts(verdicts), history=history)
        typed = pb.SubmitResult(id=answer.id, history=history)
        for verdict in verdicts:  # filled in place, since nested constructors copy
            if isinstance(verdict, int):
                typed.verdicts.verdicts.add(accepted=verdict)
            else:
                typed.verdicts.verdicts.append(pack_verdict(verdict))
        return typed

    def _with_values(self, verdicts: list[Verdict]) -> list[Verdict]:
        """Add the keys' current values to rejection receipts, up to a total size limit."""
        bytes_left, read_bytes = _RECEIPT_VALUES_BYTES_MAX, 0
        completed: list[Verdict] = []
        for verdict in verdicts:
            if isinstance(verdict, Rejected) and verdict.key and read_bytes < _RECEIPT_READ_BYTES_MAX:
                record = self._edge.node.space.get(verdict.key)
                read_bytes += len(record.value) if record is not None else 0
                value = record.value if record is not None and len(record.value) <= bytes_left else None
                bytes_left -= len(value or b"")
                completed.append(replace(verdict, value=value))
            else:
                completed.append(verdict)
        return completed
