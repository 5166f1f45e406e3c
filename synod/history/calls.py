"""Records every call of an application's client, without changing what the application sees.

``journal.sync``, ``journal.aio``, transactions, replicas and recipes all end in a few methods of one trio
client. ``record_calls`` wraps those, on that one object. Offers keep their labels: ids tie them to commits.
"""

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

from journal.client import Journal, OfferId, SnapshotPage, Tail, TailMessage
from journal.client.pending import Pending
from journal.client.reads import PageSize
from journal.connection import Consistency, GetReply, ScanReply
from journal.errors import JournalError, LeaseNotFound
from journal.offers import Offer, Verdict
from synod.history.client import (
    NEVER,
    commit_json,
    error_json,
    get_json,
    offer_json,
    read_options_json,
    scan_json,
    text,
    verdict_json,
)
from synod.history.record import Recorder
from synod.history.run_log import RunLabel, record_transact

type Call[T] = Callable[..., Awaitable[T]]
Fields = dict[str, Any]


def record_calls(journal: Journal, recorder: Recorder, name: str, before_compaction: Call[None]) -> None:
    """Record the calls of ``journal``, which has made none yet, as those of the session ``name``.

    ``before_compaction`` must record the commits so far: the check needs them all.
    """
    calls = _Calls(recorder, name, journal._submitter.client, before_compaction)
    for owner, method, wrapper in (
        (journal._submitter, "enqueue", calls.enqueue),
        (journal._submitter, "_deliver", calls.answer),
        (journal._submitter, "_give_up", calls.answer),
        (journal._reads, "get_many", calls.get),
        (journal._reads, "page", calls.scan),
        (journal._router.spare, "keep_alive", calls.renew),
        (journal, "keep_alive", calls.keep_alive),
        (journal, "outcome", calls.outcome),
        (journal, "compact", calls.compact),
        (journal, "_tail", calls.tail),
        (journal, "_transact", calls.transact),
    ):
        setattr(owner, method, partial(wrapper, getattr(owner, method)))


class _Calls:
    """The wrappers. Each takes the method that it wraps, and then that method's arguments."""

    def __init__(self, recorder: Recorder, name: str, client: bytes, before_compaction: Call[None]) -> None:
        self._recorder = recorder
        self._name = name
        self._client = client
        self._before_compaction = before_compaction
        self._offers: dict[int, int] = {}
        """The operation of each offer, by its sequence number."""

    def _invoke(self, kind: str, request: Callable[[int], Fields]) -> int | None:
        """Return the operation's number; None for arguments of a wrong type, which the client reports."""
        with suppress(AttributeError, TypeError, ValueError):
            number = self._recorder.number()
            self._recorder.invoke(self._name, number, kind, **request(number))
            return number
        return None

    def _complete(self, number: int | None, response: Fields) -> None:
        if number is not None:
            self._recorder.complete(self._name, number, **response)

    async def _call[T](
        self,
        kind: str,
        request: Callable[[], Fields],
        call: Callable[[], Awaitable[T]],
        response: Callable[[T], Fields],
    ) -> T:
        number = self._invoke(kind, lambda _number: request())
        try:
            result = await call()
        except JournalError as error:
            is_gone = kind == "keep_alive" and isinstance(error, LeaseNotFound)
            self._complete(number, {"lease_gone": True} if is_gone else {"unknown": str(error)})
            raise
        self._complete(number, response(result))
        return result

    def enqueue(self, method: Callable[..., Pending], offer: Offer, *rest: Any) -> Pending:
        tie: Fields = {"by_id": True}
        if isinstance(label := getattr(offer, "label", None), RunLabel):
            tie["run"], offer = [*label.run], offer._replace(label=str(label))
        pending = method(offer, *rest)  # it is sent later
        tie["id"] = [self._client.hex(), pending.sequence]
        number = self._invoke("offer", lambda op: offer_json(offer) | tie | {"label": f"{self._name}/{op}"})
        if number is not None:
            self._offers[pending.sequence] = number
        return pending

    def answer(self, method: Callable[..., None], pending: Pending, *rest: Any) -> None:
        has_caller = pending.waiter is not None
        method(pending, *rest)
        if has_caller:
            result = pending.result
            response = error_json(result) if isinstance(result, JournalError) else verdict_json(result)
            self._complete(self._offers.get(pending.sequence), response)

    async def transact[T](self, method: Call[T], port: object, function: Call[T], **terms: Any) -> T:
        return await record_transact(self._recorder, self._name, partial(method, port, **terms), function)

    async def outcome(self, method: Call[Verdict | None], offer_id: OfferId, **terms: Any) -> Verdict | None:
        call = partial(method, offer_id, **terms)
        if offer_id.client != self._client or offer_id.sequence not in self._offers:
            return await call()
        request = {"label": f"{self._name}/{self._offers[offer_id.sequence]}"}
        return await self._call(
            "outcome",
            lambda: request,
            call,
            lambda verdict: NEVER if verdict is None else verdict_json(verdict),
        )

    async def get(
        self, method: Call[GetReply], keys: Sequence[bytes], at: int | None, level: Consistency, *rest: Any
    ) -> GetReply:
        def request() -> Fields:
            return {"keys": [*map(text, keys)], **read_options_json(level, at)}

        return await self._call("get", request, partial(method, keys, at, level, *rest), get_json)

    async def scan(
        self,
        method: Call[ScanReply],
        start: bytes,
        end: bytes,
        at: int | None,
        level: Consistency,
        limit_keys: int,
        timeout_s: float | None,
        size: PageSize | None = None,
        reverse: bool = False,
    ) -> ScanReply:
        def request() -> Fields:
            direction = {"reverse": True} if reverse else {}
            return {"start": text(start), "end": text(end), **direction, **read_options_json(level, at)}

        call = partial(method, start, end, at, level, limit_keys, timeout_s, size, reverse)
        return await self._call("scan", request, call, scan_json)

    async def keep_alive(self, method: Call[int], lease: int, **terms: Any) -> int:
        call = partial(method, lease, **terms)
        return await self._call("keep_alive", lambda: {"lease": lease}, call, lambda ms: {"ttl_ms": ms})

    async def renew(self, method: Call[int], connection: object, lease: int, *rest: Any) -> int:
        return await self.keep_alive(lambda _lease: method(connection, lease, *rest), lease)

    async def compact(self, method: Call[int], revision: int, **terms: Any) -> int:
        await self._before_compaction()
        call = partial(method, revision, **terms)
        return await self._call("compact", lambda: {"revision": revision}, call, lambda _: {"ended": True})

    @asynccontextmanager
    async def tail(self, method: Callable[..., Any], *arguments: Any) -> AsyncIterator[Tail[Any]]:
        async with method(*arguments) as tail:
            tail._arrived = _Arrivals(tail, self._recorder, self._name)
            yield tail


class _Arrivals(deque[TailMessage | SnapshotPage]):
    """A tail's queue, which records what enters it. After a snapshot, whose pages are recorded as scans, the
    history has a new tail."""

    def __init__(self, tail: Tail[Any], recorder: Recorder, name: str) -> None:
        super().__init__()
        self._recorder = recorder
        self._name = name
        self._after = tail.revision
        prefixes, keys = tail.interest
        self._filter = {"prefixes": [*map(text, prefixes)], "keys": [*map(text, sorted(keys))]}
        self._number: int | None = None

    def append(self, message: TailMessage | SnapshotPage) -> None:
        if isinstance(message, SnapshotPage):
            self._after, self._number = message.revision, None
        else:
            is_first = self._number is None
            self._number = self._number or self._recorder.number()
            session = f"{self._name}-tail-{self._number}"
            if is_first:
                self._recorder.invoke(session, self._number, "tail", after=self._after, **self._filter)
            commits = [*map(commit_json, message.commits)]
            self._recorder.message(session, self._number, message.first, message.last, commits)
        super().append(message)
