"""A client that records its operations, and the final read of every node's tail and hash chain.

It only translates calls of ``journal`` into history events and makes no decisions of its
own, so the checker sees exactly what the journal's real client did.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import trio

from journal.client import Journal, OfferRejected, OffersUnresolved, OfferUnknown, TailMessage
from journal.client.journal import DEFAULT, Timeout
from journal.commits import Commit
from journal.connection import (
    LINEARIZABLE,
    CanRenew,
    Connection,
    Connector,
    Consistency,
    GetReply,
    Level,
    ScanReply,
)
from journal.errors import JournalError, LeaseNotFound, RevisionCompacted, Unavailable
from journal.offers import (
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Mutation,
    Offer,
    Put,
    Rejected,
    SetAdd,
    SetRemove,
    Verdict,
)
from journal.types import Revision, Slot
from journal.versions import Record
from synod.history.record import Recorder

TAIL_ATTEMPTS = 3
"""How often to try reading a node's final tail. A node drops a connection that is not read for 4 s, which
happens if this process stalls under load."""
TAIL_TIMEOUT_S = 20.0
"""The time allowed at shutdown for a tail to catch up with its own client's offers."""
NEVER = {"refused": "settled: not committed, and never will be"}
ETCD_LABEL_KEY = b"etcd/label"
"""The key to which an etcd transaction writes its label, since its commit has no label of its own."""


def text(data: bytes) -> str:
    """Return bytes in the history's string representation (latin-1)."""
    return data.decode("latin-1")


def mutation_json(mutation: Mutation) -> dict[str, Any]:
    match mutation:
        case Put(key, value, lease):
            bound = {"lease": lease} if lease else {}
            return {"put": text(key), "value": text(value), **bound}
        case Delete(key):
            return {"delete": text(key)}
        case DeleteRange(start, end):
            return {"delete_range": [text(start), text(end)]}
        case Adjust(key, deltas, minimum, maximum):
            bounds = {"minimum": dict(minimum), "maximum": dict(maximum)}
            return {"adjust": text(key), "deltas": dict(deltas), **bounds}
        case SetAdd(key, field, members):
            return {"add": text(key), "field": field, "members": list(members)}
        case SetRemove(key, field, members):
            return {"remove": text(key), "field": field, "members": list(members)}
        case LeaseGrant(lease, ttl_ms):
            return {"lease_grant": lease, "ttl_ms": ttl_ms}
        case LeaseRevoke(lease):
            return {"lease_revoke": lease}


def offer_json(offer: Offer) -> dict[str, Any]:
    return {
        "label": offer.label,
        "at": offer.at,
        "reads": [text(key) for key in offer.reads],
        "ranges": [[text(start), text(end)] for start, end in offer.ranges],
        "expect": [[text(key), revision] for key, revision in offer.expect],
        "mutations": [mutation_json(mutation) for mutation in offer.mutations],
    }


def verdict_json(verdict: Verdict) -> dict[str, Any]:
    if isinstance(verdict, int):
        return {"accepted": verdict}
    if isinstance(verdict, Rejected):
        receipt = {"reason": verdict.reason.value.lower(), "where": verdict.where, "key": text(verdict.key)}
        return {"rejected": {**receipt, "revision": verdict.revision, "label": verdict.label}}
    return {"unknown": str(verdict)}


def record_json(record: Record | None) -> list[Any] | None:
    if record is None:
        return None
    return [record.create, record.mod, record.version, record.lease, text(record.value)]


def get_json(reply: GetReply) -> dict[str, Any]:
    return {"revision": reply.revision, "records": [*map(record_json, reply.records)]}


def scan_json(reply: ScanReply) -> dict[str, Any]:
    items = [[text(key), record_json(record)] for key, record in reply.items]
    next_key = None if reply.next_key is None else text(reply.next_key)
    return {"revision": reply.revision, "items": items, "next": next_key}


def commit_json(commit: Commit) -> list[Any]:
    changes = [
        [text(change.key), None if change.value is None else text(change.value), change.lease]
        for change in commit.changes
    ]
    label = next(
        (text(change.value or b"") for change in commit.changes if change.key == ETCD_LABEL_KEY), commit.label
    )
    return [commit.revision, commit.client.hex(), commit.sequence, label, changes, commit.slot]


def error_json(error: JournalError) -> dict[str, Any]:
    """Return the history's completion fields for an operation that raised ``error``: unknown or refused.

    The client guarantees that only ``OfferUnknown`` is indeterminate: after any other error the
    offer was not committed and never will be. The checker verifies this.
    """
    if isinstance(error, OfferUnknown):
        return {"unknown": str(error)}
    return {"refused": f"{type(error).__name__}: {error}"}


def read_options_json(consistency: Consistency, at: int | None) -> dict[str, Any]:
    asked: dict[str, Any] = {"consistency": consistency.level.value}
    if consistency.level is Level.AT_LEAST:
        asked["at_least"] = consistency.revision
    if at is not None:
        asked["at"] = at
    return asked


class RecordingClient:
    """A ``Journal`` whose offers and reads are recorded under ``name``.

    The checker treats it as one session, whose reads must be monotonic.
    """

    def __init__(
        self,
        journal: Journal,
        recorder: Recorder,
        name: str,
        patience_s: Callable[[], Timeout] = lambda: DEFAULT,
        nodes: Sequence[Connection] = (),
    ) -> None:
        """``patience_s`` returns the timeout for each offer whose caller gives none.
        ``nodes`` are direct connections, for requests that must go to a specific node."""
        self.journal = journal
        self.name = name
        self._recorder = recorder
        self._offer_timeout_s = patience_s
        self.nodes = nodes

    async def offer(
        self, offer: Offer, *, timeout_s: Timeout = DEFAULT, on_answer: Callable[[], None] = lambda: None
    ) -> Verdict | JournalError:
        """Submit an offer under a unique label. Errors are returned, not raised.

        If the result is indeterminate, query the outcome after calling ``on_answer``, and record that too.
        """
        label, outcome = await self._offer(offer, timeout_s)
        on_answer()
        if isinstance(outcome, OfferUnknown):
            await self._query_outcome(outcome, label)
        return outcome.receipt if isinstance(outcome, OfferRejected) else outcome

    async def _offer(self, offer: Offer, timeout_s: Timeout) -> tuple[str, Revision | JournalError]:
        """Submit and record an offer. Return its label, and its revision or the error."""
        number, labelled = self._invoke(offer)
        outcome: Revision | JournalError
        try:
            outcome = await self.journal.offer(
                labelled, timeout_s=self._offer_timeout_s() if timeout_s is DEFAULT else timeout_s
            )
        except JournalError as error:
            outcome = error
        self._complete(number, outcome.receipt if isinstance(outcome, OfferRejected) else outcome)
        return labelled.label, outcome

    async def offer_many(self, offers: Sequence[Offer]) -> Sequence[Verdict | JournalError]:
        """Submit several offers as one batch."""
        invoked = [self._invoke(offer) for offer in offers]
        outcomes: Sequence[Verdict | JournalError]
        try:
            outcomes = await self.journal.offer_many([labelled for _, labelled in invoked])
        except OffersUnresolved as unresolved:
            outcomes = unresolved.verdicts
        except JournalError as error:
            outcomes = [error] * len(invoked)
        for (number, _), outcome in zip(invoked, outcomes, strict=True):
            self._complete(number, outcome)
        return outcomes

    def _invoke(self, offer: Offer) -> tuple[int, Offer]:
        number = self._recorder.number()
        labelled = offer._replace(label=f"{self.name}/{number}")
        self._recorder.invoke(self.name, number, "offer", **offer_json(labelled))
        return number, labelled

    def _complete(self, number: int, outcome: Verdict | JournalError) -> None:
        answer = error_json(outcome) if isinstance(outcome, JournalError) else verdict_json(outcome)
        self._recorder.complete(self.name, number, **answer)

    @contextmanager
    def _operation(
        self, name: str, kind: str, timeout_s: float = math.inf, **asked: Any
    ) -> Iterator[Callable[..., None]]:
        """Record an invocation and yield a function to complete it. Errors are recorded, not raised."""
        number = self._recorder.number()
        self._recorder.invoke(name, number, kind, **asked)
        complete = partial(self._recorder.complete, name, number)
        try:
            with trio.fail_after(timeout_s):
                yield complete
        except JournalError as error:
            complete(**error_json(error))
        except trio.TooSlowError:
            complete(unknown=f"no response within {timeout_s:g} s")

    async def _query_outcome(self, unknown: OfferUnknown, label: str) -> None:
        number = self._recorder.number()
        self._recorder.invoke(self.name, number, "outcome", label=label)
        try:
            verdict = await self.journal.outcome(unknown.id)
        except JournalError as error:
            self._recorder.complete(self.name, number, unknown=str(error))
            return
        self._recorder.complete(self.name, number, **(NEVER if verdict is None else verdict_json(verdict)))

    async def get(
        self, keys: Sequence[bytes], consistency: Consistency = LINEARIZABLE, at: int | None = None
    ) -> tuple[Revision, list[Record | None]] | None:
        """Read keys. Return None if the read failed; the failure is recorded."""
        with self._operation(
            self.name, "get", keys=[*map(text, keys)], **read_options_json(consistency, at)
        ) as complete:
            reply = await self.journal.get_many(keys, consistency=consistency, at=at)
            complete(**get_json(reply))
            return reply.revision, reply.records
        return None

    async def scan(
        self, start: bytes, end: bytes, consistency: Consistency = LINEARIZABLE, at: int | None = None
    ) -> Revision | None:
        """Read a whole range. Return the revision of the read, or None if it failed."""
        asked = {"start": text(start), "end": text(end), **read_options_json(consistency, at)}
        with self._operation(self.name, "scan", **asked) as complete:
            reply = await self.journal.scan(start, end, consistency=consistency, at=at)
            complete(**scan_json(reply))
            return reply.revision
        return None

    async def get_from(self, node: Connection, keys: Sequence[bytes], timeout_s: float) -> None:
        """Send a linearizable read directly to one node, leader or not, bypassing the client library's
        routing and retries."""
        asked = {
            "keys": [*map(text, keys)],
            "endpoint": node.endpoint,
            **read_options_json(LINEARIZABLE, None),
        }
        with self._operation(f"{self.name}-direct", "get", timeout_s, **asked) as complete:
            reply = await node.get(keys, at=None, consistency=LINEARIZABLE)
            complete(**get_json(reply))

    async def keep_alive(
        self, lease: int, node: Connection | None = None, timeout_s: float = 10.0
    ) -> bool | None:
        """Renew a lease, through the client library or directly at ``node``. Return False if the lease is
        gone, and None if the request failed."""
        asked: dict[str, Any] = {} if node is None else {"endpoint": node.endpoint, "timeout_s": timeout_s}
        with self._operation(self.name, "keep_alive", lease=lease, **asked) as complete:
            try:
                if lease % 2 and isinstance(node, CanRenew):  # as agents renew; the same guarantee applies
                    ttl_ms, _generation = await node.lease_renew(lease)
                else:
                    ttl_ms = await (node.lease_keep_alive if node else self.journal.keep_alive)(lease)
                complete(ttl_ms=ttl_ms)
            except LeaseNotFound:
                complete(lease_gone=True)
                return False
            return True
        return None

    async def tail(self, after: int, prefixes: Sequence[bytes] = (), keys: Sequence[bytes] = ()) -> None:
        """Record a tail until cancelled, or until it fails because its position was compacted."""
        number = self._recorder.number()
        name = f"{self.name}-tail-{number}"
        asked = {"prefixes": [text(prefix) for prefix in prefixes], "keys": [text(key) for key in keys]}
        self._recorder.invoke(name, number, "tail", after=after, **asked)
        try:
            async with self.journal.tail(after, prefixes, keys=keys) as messages:
                async for message in messages:
                    if message.last >= message.first:
                        commits = [commit_json(commit) for commit in message.commits]
                        self._recorder.message(name, number, message.first, message.last, commits)
        except JournalError as error:
            self._recorder.complete(name, number, **error_json(error))


class RecordedJournal(Journal):
    """A ``Journal`` for code built on top of it, such as recipes. Each offer is recorded through a
    ``RecordingClient`` under a unique label; errors are raised as usual."""

    def __init__(self, client: RecordingClient) -> None:
        vars(self).update(vars(client.journal))
        self._client = client

    async def offer(self, offer: Offer, *, timeout_s: Timeout = DEFAULT) -> Revision:
        _, outcome = await self._client._offer(offer, timeout_s)
        if isinstance(outcome, JournalError):
            raise outcome
        return outcome


class TailRecorder:
    """The client's recorded tail. It resumes on another node when its node fails."""

    def __init__(self, journal: Journal, recorder: Recorder, name: str, after: int = 0) -> None:
        self._journal = journal
        self._recorder = recorder
        self._name = name
        self._position = after
        self._moved = trio.Event()

    async def run(self) -> None:
        number = self._recorder.number()
        self._recorder.invoke(self._name, number, "tail", after=self._position)
        async with self._journal.tail(self._position) as messages:
            async for message in messages:
                if isinstance(message, TailMessage) and message.last >= message.first:
                    commits = [commit_json(commit) for commit in message.commits]
                    self._recorder.message(self._name, number, message.first, message.last, commits)
                    self._move(message.last)

    async def run_across_gaps(self) -> None:
        """Like ``run``. If a compaction overtakes the tail, record the key space, and resume from there."""
        while True:
            with suppress(RevisionCompacted):
                return await self.run()
            with suppress(RevisionCompacted, Unavailable):
                reply = await self._journal.scan(b"", b"")
                items = [[text(key), record_json(record)] for key, record in reply.items]
                self._recorder.base(reply.revision, items, resumes=True)
                self._move(reply.revision)

    def _move(self, position: int) -> None:
        self._position = position
        self._moved.set()
        self._moved = trio.Event()

    async def reach(self, revision: int) -> None:
        """Wait until the tail has delivered ``revision``. A tail that hangs fails the process."""
        with trio.fail_after(TAIL_TIMEOUT_S):
            while self._position < revision:
                await self._moved.wait()


async def record_tail(
    connection: Connection,
    recorder: Recorder,
    name: str,
    *,
    upto: int,
    node: int | None = None,
    after: int = 0,
    prefixes: Sequence[bytes] = (),
    final: bool = False,
) -> None:
    """Record one node's tail from ``after`` to exactly ``upto``. Later commits are dropped: otherwise a lease
    expiry in the meantime would appear in one node's tail but not in another's."""
    number = recorder.number()
    asked = {"after": after, "prefixes": [text(prefix) for prefix in prefixes], "node": node, "final": final}
    recorder.invoke(name, number, "tail", **asked)
    position = after

    async def resume() -> None:
        nonlocal position
        async with connection.tail(Revision(position), prefixes) as messages:
            async for message in messages:
                last = min(message.last, upto)
                commits = [commit_json(commit) for commit in message.commits if commit.revision <= last]
                if last >= message.first:
                    recorder.message(name, number, message.first, last, commits)
                    position = last
                if position >= upto:
                    break

    if position < upto:
        try:
            await _retry_if_dropped(resume)
        except RevisionCompacted as error:
            recorder.complete(name, number, **error_json(error))
            raise
    recorder.complete(name, number, ended=True)


async def _retry_if_dropped[T](read: Callable[[], Awaitable[T]]) -> T:
    for _ in range(TAIL_ATTEMPTS - 1):
        with suppress(Unavailable):
            return await read()
    return await read()


async def record_end(
    connector: Connector,
    nodes: dict[int, str],
    recorder: Recorder,
    *,
    after: int = 0,
    timeout_s: float = 20.0,
) -> int:
    """Record the final state of every node; return the last revision.

    A linearizable read gives the last revision. Then record each node's unfiltered tail up to it (from
    ``after``, if earlier revisions are compacted), and each node's hash chain at a few slots that
    all nodes have folded. No client may submit offers in the meantime.
    """
    with trio.fail_after(timeout_s):
        connections = {node: await connector.connect(endpoint) for node, endpoint in nodes.items()}
        first = next(iter(connections.values()))
        reply = await first.get([b"x"], at=None, consistency=LINEARIZABLE)
        last = reply.revision
        async with trio.open_nursery() as nursery:
            for node, connection in connections.items():
                nursery.start_soon(_record_node, connection, recorder, node, after, last)
        applied = [(await connection.status()).applied for connection in connections.values()]
        lowest = min(applied)
        for slot in sorted({max(1, lowest * part // 4) for part in range(1, 5)}):
            for node, connection in connections.items():
                chain = await connection.chain(Slot(slot))
                if chain is not None:
                    recorder.chain(node, slot, chain.hex())
        return last


async def _earliest_tail_start(connection: Connection, after: int) -> int:
    """Return the revision after which this node can serve a tail; a node that caught up from a snapshot has
    no earlier log. The checker requires that the tails together cover every revision."""
    try:
        async with connection.tail(Revision(after), ()) as messages:
            async for _message in messages:
                break
    except RevisionCompacted as compacted:
        return compacted.compacted - 1
    return after


async def _record_node(connection: Connection, recorder: Recorder, node: int, after: int, last: int) -> None:
    name = f"end-of-node-{node}"
    while True:
        after = min(last, await _retry_if_dropped(partial(_earliest_tail_start, connection, after)))
        with suppress(RevisionCompacted):  # by a client that is still running
            return await record_tail(
                connection, recorder, name, upto=last, node=node, after=after, final=True
            )
