"""A grpcio client's Submit stream, which carries its batches of offers.

All batches of a connection share one stream, opened by the first batch and reopened by the first after a
failure. On a failure, a batch that was never written raises ``NotSent``; one written but not answered
raises ``Unavailable``, since its outcome is unknown.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import grpc
import grpc.aio
import trio
from google.protobuf.message import DecodeError

from journal.connection import NotSent
from journal.errors import JournalError, Overloaded, PermissionDenied, Unavailable, WrongCluster
from journal.model.witness import Pin
from journal.rpc import methods
from journal.rpc.bridge import AsyncioSide
from journal.rpc.errors import error_of_call
from journal.rpc.pb import journal_pb2 as pb


class Batch:
    """A batch of offers in flight on a Submit stream, with the event that its submitter waits on."""

    __slots__ = ("abandoned", "answered", "data", "error", "forward", "result", "written")

    def __init__(self, data: bytes, forward: bool) -> None:
        self.forward = forward
        self.data = data
        self.answered = trio.Event()
        self.result: pb.SubmitResult | None = None
        self.error: JournalError | None = None
        self.written = False
        self.abandoned = False


class SubmitStream:
    """A connection's Submit stream. ``begin`` and ``result_of`` run on trio, the rest on asyncio."""

    def __init__(self, channel: grpc.aio.Channel, side: AsyncioSide, pin: Pin, endpoint: str) -> None:
        self._open = channel.stream_stream(
            methods.SUBMIT.path,
            request_serializer=methods.encode,
            response_deserializer=methods.SUBMIT.decode_reply,
        )
        self._side = side
        self._pin = pin
        self._endpoint = endpoint
        # Shared between the two sides: trio appends, asyncio removes.
        self._outbox: deque[Batch] = deque()
        self._flush_posted = False
        self._token: trio.lowlevel.TrioToken | None = None
        # Used only on the asyncio side:
        self._ids = 0
        self._unwritten: deque[tuple[int, Batch]] = deque()
        self._waiting: dict[int, Batch] = {}
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._closed = False

    def begin(self, data: bytes, *, forward: bool = False) -> Batch:
        """Submit one batch without waiting; pass the result to ``result_of``."""
        if self._token is None:
            self._token = trio.lowlevel.current_trio_token()
        batch = Batch(data, forward)
        self._outbox.append(batch)
        if not self._flush_posted:  # one wake-up of asyncio covers all batches queued until it runs
            self._flush_posted = True
            self._side.post(self._flush)
        return batch

    async def result_of(self, batch: Batch) -> pb.SubmitResult:
        """Wait for a batch's result. Raises ``JournalError``."""
        try:
            await batch.answered.wait()
        except trio.Cancelled:
            batch.abandoned = True
            raise
        if batch.error is not None:
            raise batch.error
        assert batch.result is not None
        return batch.result

    # asyncio side:

    def _flush(self) -> None:
        self._flush_posted = False
        while self._outbox:
            self._ids += 1
            batch = self._outbox.popleft()
            self._waiting[self._ids] = batch
            self._unwritten.append((self._ids, batch))
        if self._closed:
            self._fail(None)
        elif self._task is None:
            self._task = self._side.loop.create_task(self._run())
        self._wake.set()

    async def _run(self) -> None:
        """Run the stream until it fails, then fail its outstanding batches."""
        call = self._open(metadata=self._pin.metadata)
        failure: JournalError | None = None
        writer = self._side.loop.create_task(self._write(call))
        try:
            await self._read(call)
        except grpc.aio.AioRpcError as error:
            failure = error_of_call(error.code(), error.details(), error.trailing_metadata(), self._endpoint)
        except (DecodeError, grpc.aio.UsageError, asyncio.InvalidStateError) as error:
            failure = Unavailable(f"{self._endpoint}: {error}")
        finally:
            call.cancel()
            await ended(writer)
            self._task = None
            self._fail(failure)

    async def _read(self, call: Any) -> None:
        while (reply := await call.read()) is not grpc.aio.EOF:
            answered: list[Batch] = []
            for result in reply.results:
                batch = self._waiting.pop(result.id, None)
                if batch is not None:
                    batch.result = result
                    answered.append(batch)
            self._answer(answered)
        if await call.code() is not grpc.StatusCode.OK:
            raise grpc.aio.AioRpcError(
                await call.code(),
                await call.initial_metadata(),
                await call.trailing_metadata(),
                await call.details(),
            )

    async def _write(self, call: Any) -> None:
        # Write nothing until the node has accepted the stream, so that if it never does, the queued
        # batches were certainly not submitted.
        if methods.MD_NODE not in dict(await call.initial_metadata() or ()):
            return  # refused: the status says why, and the reader gets it
        while not call.done():
            if not self._unwritten:
                self._wake.clear()
                await self._wake.wait()
                continue
            number, batch = self._unwritten.popleft()
            if batch.abandoned:
                self._waiting.pop(number, None)
                continue
            batch.written = True
            await call.write(pb.SubmitRequest(id=number, packed=batch.data, forward=batch.forward))

    def _fail(self, failure: JournalError | None) -> None:
        """Fail every outstanding batch, with an error that says whether it may have been submitted."""
        text = str(failure) if failure is not None else f"the connection to {self._endpoint} was closed"
        failed = list(self._waiting.values())
        self._waiting.clear()
        self._unwritten.clear()
        for batch in failed:
            if isinstance(failure, WrongCluster):
                batch.error = type(failure)(text)
            elif batch.written:
                batch.error = Unavailable(f"{text}; the outcome of the batch is unknown")
            elif isinstance(failure, Overloaded):
                batch.error = Overloaded(failure.limit, failure.value, failure.retry_after_ms)
            elif isinstance(failure, PermissionDenied):
                batch.error = PermissionDenied(text)
            else:
                batch.error = NotSent(text)
        self._answer(failed)

    def _answer(self, batches: list[Batch]) -> None:
        if batches and self._token is not None:
            to_trio(self._side, self._token, _set_answered, batches)

    async def close(self) -> None:
        """End the stream; batches on it fail."""
        self._closed = True
        if self._task is not None:
            await ended(self._task)
        self._flush()


def _set_answered(batches: list[Batch]) -> None:
    for batch in batches:
        batch.answered.set()


# -- between the two sides --------------------------------------------------------------------


def to_trio(
    side: AsyncioSide, token: trio.lowlevel.TrioToken, function: Callable[..., object], *arguments: Any
) -> None:
    """Schedule ``function`` on the trio side; do nothing if trio has finished."""
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(function, *arguments)


async def ended(task: asyncio.Task[None]) -> None:
    """Cancel a task, wait for it, and retrieve its exception so that asyncio does not log it."""
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.exception()
