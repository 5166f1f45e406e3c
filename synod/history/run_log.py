"""Records a call of ``transact`` as its function sees it: each run's reads and writes, and the call's end."""

import inspect
import json
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

from journal.client import LeaseLost, OfferRejected, Transaction
from journal.errors import JournalError, Unavailable
from journal.offers import Adjust, Delete, DeleteRange, Member, Put, SetAdd, SetRemove
from journal.versions import Record
from synod.history.client import error_json, mutation_json, record_json, text, verdict_json
from synod.history.record import Recorder

Fields = dict[str, Any]


class RunLabel(str):
    """A transaction's label, which tells the recorder of offers which run made one, in whatever thread."""

    run: tuple[int, int]


async def record_transact[T](
    recorder: Recorder,
    name: str,
    transact: Callable[[Callable[[Transaction], Awaitable[T]]], Awaitable[T]],
    function: Callable[[Transaction], Awaitable[T]],
) -> T:
    """Record ``transact(function)`` as an operation of the session ``name``."""
    number, count = recorder.number(), 0
    last: _RunLog | None = None
    raised: BaseException | None = None

    @contextmanager
    def recording(log: _RunLog) -> Iterator[None]:
        nonlocal count, raised
        try:
            yield
        except BaseException as error:
            raised = error
            raise
        finally:
            recorder.run(name, number, **log.end((number, count)))
            count += 1

    def run(transaction: Transaction) -> Awaitable[T]:
        nonlocal last
        last = _RunLog(transaction)
        with ExitStack() as stack:
            stack.enter_context(recording(last))
            running = function(transaction)
            # The client reports a function that is not async.
            return (
                _await_within(stack.pop_all(), running, transaction)
                if inspect.isawaitable(running)
                else running
            )

    recorder.invoke(name, number, "transact")
    try:
        result = await transact(run)
    except BaseException as error:
        recorder.complete(name, number, **_error_fields(error, is_the_functions=error is raised))
        raise
    commit = last.transaction.revision if last and last.writes else None
    recorder.complete(name, number, returned=True, commit=commit)
    return result


async def _await_within[T](stack: ExitStack, running: Awaitable[T], transaction: Transaction) -> T:
    with stack:
        result = await running
        await transaction._run_deferred()  # its writes belong to the run
        return result
    raise AssertionError("the recorder suppresses no exception")


def _error_fields(error: BaseException, *, is_the_functions: bool) -> Fields:
    kind = type(error).__name__
    if is_the_functions:
        # After these, the client cannot ask whether the run's reads were current.
        is_cut_short = isinstance(error, Unavailable | LeaseLost) or not isinstance(
            error, Exception | SystemExit
        )
        return {"refused" if is_cut_short else "raised": kind}
    if isinstance(error, OfferRejected):
        return verdict_json(error.receipt)
    # Outside trio, the loss of a lease cancels the calls in its block, whose offers may be in flight.
    if isinstance(error, LeaseLost) or not isinstance(error, Exception):
        return {"unknown": f"cancelled: {kind}"}
    return error_json(error) if isinstance(error, JournalError) else {"refused": kind}


class _RunLog:
    """Wraps the methods of one ``Transaction``, and keeps what passes through them. Threads may share it.

    Arguments of a wrong type are left out: the client reports them, at the latest when it makes the offer.
    """

    def __init__(self, transaction: Transaction) -> None:
        self.transaction = transaction
        self.writes: list[Fields] = []
        self._reads: list[Fields] = []
        self._expected: list[tuple[str, int]] = []
        self._lock = threading.Lock()
        for name, describe_read in _READS.items():
            setattr(transaction, name, partial(self._read, getattr(transaction, name), describe_read))
        for name, describe_write in _WRITES.items():
            setattr(transaction, name, partial(self._write, getattr(transaction, name), describe_write))
        setattr(transaction, "expect", partial(self._expect, transaction.expect))  # noqa: B010

    def end(self, run: tuple[int, int]) -> Fields:
        """Mark the transaction's offer as that of ``run``, and return the fields of the run's event."""
        self.transaction._end()  # now, or another thread could add a write that is not recorded
        if isinstance(self.transaction.label, str):  # the client reports any other type
            self.transaction.label = label = RunLabel(self.transaction.label)
            label.run = run
        with self._lock:
            return {
                "revision": self.transaction.revision or 0,
                "reads": [*self._reads],
                "writes": [*self.writes],
                "expect": [*self._expected],
            }

    async def _read(
        self,
        method: Callable[..., Awaitable[Any]],
        describe: Callable[..., list[Fields]],
        /,
        *arguments: Any,
        **named: Any,
    ) -> Any:
        arguments = tuple([*each] if isinstance(each, Iterator) else each for each in arguments)
        fewest = len(self.writes)
        result = await method(*arguments, **named)
        with self._logging():
            writes = {"writes": [fewest, len(self.writes)]} if self.writes else {}
            self._reads += [read | writes for read in describe(result, *arguments, **named)]
        return result

    def _write(
        self, method: Callable[..., None], describe: Callable[..., Fields], /, *arguments: Any, **named: Any
    ) -> None:
        with self._lock:  # so that no read sees a write that is not logged yet
            method(*arguments, **named)
            with suppress(AttributeError, TypeError, ValueError):
                self.writes.append(json.loads(json.dumps(describe(*arguments, **named))))

    def _expect(self, method: Callable[[bytes, int], None], key: bytes, revision: int) -> None:
        method(key, revision)
        with self._logging():
            self._expected.append((text(key), int(revision)))

    @contextmanager
    def _logging(self) -> Iterator[None]:
        with self._lock, suppress(AttributeError, TypeError, ValueError):
            yield


# Each of these takes the arguments of the method of its name; those of reads take its result first.


def _get(value: bytes | None, key: bytes) -> list[Fields]:
    return [{"get": text(key), "result": None if value is None else text(value)}]


def _get_many(values: Sequence[bytes | None], keys: Sequence[bytes]) -> list[Fields]:
    return [read for key, value in zip(keys, values, strict=False) for read in _get(value, key)]


def _record(record: Record | None, key: bytes) -> list[Fields]:
    return [{"record": text(key), "result": record_json(record)}]


def _scan(
    items: Sequence[tuple[bytes, bytes]],
    start: bytes,
    end: bytes,
    limit: int | None = None,
    *,
    reverse: bool = False,
) -> list[Fields]:
    result = [[text(key), text(value)] for key, value in items]
    return [{"scan": [text(start), text(end)], "limit": limit, "reverse": bool(reverse), "result": result}]


def _put(key: bytes, value: bytes, *, lease: int = 0, ttl_s: float | None = None) -> Fields:
    return mutation_json(Put(key, bytes(value), lease)) | ({} if ttl_s is None else {"ttl_s": ttl_s})


def _adjust(key: bytes, deltas: Mapping[str, Any], **bounds: Mapping[str, Any] | None) -> Fields:
    return mutation_json(Adjust(key, deltas, bounds.get("minimum") or {}, bounds.get("maximum") or {}))


def _members(kind: type[SetAdd | SetRemove], key: bytes, field_name: str, *members: Member) -> Fields:
    return mutation_json(kind(key, field_name, members))


_READS: dict[str, Callable[..., list[Fields]]] = {
    "get": _get,
    "get_many": _get_many,
    "record": _record,
    "scan": _scan,
}
_WRITES: dict[str, Callable[..., Fields]] = {
    "put": _put,
    "delete": lambda key: mutation_json(Delete(key)),
    "delete_range": lambda start, end: mutation_json(DeleteRange(start, end)),
    "adjust": _adjust,
    "set_add": partial(_members, SetAdd),
    "set_remove": partial(_members, SetRemove),
}
