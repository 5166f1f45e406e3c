"""The data model of a recorded history, and its parser for JSON lines.

The format is described in ``docs/reference/history-format.md``. Keys and values are bytes; in
JSON, and everywhere in this package, they are represented as latin-1 strings, which are readable
for plain text, lossless for other data, and sort in byte order. Client ids are hexadecimal. Times are
nanoseconds of the machine's monotonic clock, which all processes of one machine share.

The checker must be independent of the system under test: only the recording clients and the
workloads import from ``journal``.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

FORMAT = "synod-history"
VERSION = 1


class HistoryInvalid(ValueError):
    """The history is malformed or incomplete, so it says nothing about the journal's correctness."""


# -- requests ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class OfferRequest:
    """One offer. ``label`` is unique in the whole history: it ties the offer to its commit."""

    label: str
    mutations: tuple[Mapping[str, Any], ...]
    reads: tuple[str, ...] = ()
    ranges: tuple[tuple[str, str], ...] = ()
    expect: tuple[tuple[str, int], ...] = ()
    at: int = 0
    id: tuple[str, int] | None = None
    """(client id, sequence), if the recording client knew it at invocation."""
    by_id: bool = False
    """True if ``id`` ties it to its commit, which then has the application's own label."""
    run: tuple[int, int] | None = None
    """For a transaction's offer: the ``op`` of its client's ``transact``, and the index of the run."""


@dataclass(frozen=True, slots=True)
class GetRequest:
    keys: tuple[str, ...]
    consistency: str
    at_least: int = 0
    at: int | None = None


@dataclass(frozen=True, slots=True)
class ScanRequest:
    start: str
    end: str
    consistency: str
    at_least: int = 0
    at: int | None = None
    reverse: bool = False


@dataclass(frozen=True, slots=True)
class TailRequest:
    after: int
    prefixes: tuple[str, ...] = ()
    node: int | None = None
    """The node that the request was sent to, if the recorder chose one."""
    final: bool = False
    """True for a tail read after the workload stopped: it must reach the end of the history."""
    keys: tuple[str, ...] = ()
    """Exact keys to match, in addition to ``prefixes``."""

    @property
    def is_filtered(self) -> bool:
        return bool(self.prefixes or self.keys)

    def covers(self, key: str) -> bool:
        return key.startswith(self.prefixes) or key in self.keys or not self.is_filtered


@dataclass(frozen=True, slots=True)
class OutcomeRequest:
    """A query for the verdict of the offer with this label."""

    label: str


@dataclass(frozen=True, slots=True)
class CompactRequest:
    revision: int


@dataclass(frozen=True, slots=True)
class KeepAliveRequest:
    """A request to renew a lease for its full TTL."""

    lease: int


@dataclass(frozen=True, slots=True)
class TransactRequest:
    """A call of ``transact``. The operation's ``runs`` say what its function read and wrote."""


Request = (
    OfferRequest
    | GetRequest
    | ScanRequest
    | TailRequest
    | OutcomeRequest
    | CompactRequest
    | KeepAliveRequest
    | TransactRequest
)


# -- responses --------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Accepted:
    revision: int


@dataclass(frozen=True, slots=True)
class Rejected:
    """A rejection. ``revision`` is the conflicting write, and ``label`` its offer's label, if reported."""

    reason: str
    key: str = ""
    revision: int = 0
    where: str = ""
    label: str = ""


@dataclass(frozen=True, slots=True)
class Unknown:
    """An indeterminate result (Jepsen's ``:info``): the operation may or may not have taken effect."""

    why: str


@dataclass(frozen=True, slots=True)
class Refused:
    """A definite failure (Jepsen's ``:fail``): the operation had no effect and never will."""

    why: str


class Record(NamedTuple):
    create: int
    mod: int
    version: int
    lease: int
    value: str


@dataclass(frozen=True, slots=True)
class GetResponse:
    revision: int
    records: tuple[Record | None, ...]


@dataclass(frozen=True, slots=True)
class ScanResponse:
    revision: int
    items: tuple[tuple[str, Record], ...]
    next_key: str | None = None


@dataclass(frozen=True, slots=True)
class Absent:
    """The response to an outcome query for an offer that has not been applied so far."""


@dataclass(frozen=True, slots=True)
class Ended:
    """The completion of a tail or a compaction."""


@dataclass(frozen=True, slots=True)
class KeptAlive:
    """The response to a successful keep-alive: the lease lives at least ``ttl_ms`` from the invocation."""

    ttl_ms: int


@dataclass(frozen=True, slots=True)
class LeaseGone:
    """The response to a keep-alive for a lease that no longer exists."""


@dataclass(frozen=True, slots=True)
class Returned:
    """``transact`` returned its function's result: after a commit at ``commit``, or without one."""

    commit: int | None


@dataclass(frozen=True, slots=True)
class Raised:
    """``transact`` raised its function's own exception."""

    error: str


Response = (
    Accepted
    | Rejected
    | Unknown
    | Refused
    | GetResponse
    | ScanResponse
    | Absent
    | Ended
    | KeptAlive
    | LeaseGone
    | Returned
    | Raised
)


class Change(NamedTuple):
    key: str
    value: str | None
    """The new value, or None if the key was deleted."""
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Commit:
    revision: int
    client: str
    sequence: int
    label: str
    changes: tuple[Change, ...]
    slot: int = 0


@dataclass(frozen=True, slots=True)
class Message:
    """One message of a tail, received at ``time``."""

    time: int
    first: int
    last: int
    commits: tuple[Commit, ...]


class ValueRead(NamedTuple):
    """The value that a transaction's function got for a key."""

    key: str
    result: str | None
    writes: range
    """How many writes the run had made, at each moment of the read."""


class RecordRead(NamedTuple):
    """The record that a transaction's function got for a key, which ignores its own writes."""

    key: str
    result: Record | None


class RangeRead(NamedTuple):
    """The keys and values that a transaction's function got from a scan."""

    start: str
    end: str
    limit: int | None
    reverse: bool
    result: tuple[tuple[str, str], ...]
    writes: range


Read = ValueRead | RecordRead | RangeRead


@dataclass(frozen=True, slots=True)
class Run:
    """One run of a transaction's function, which ended at ``time``. Its reads claim ``revision``."""

    time: int
    revision: int
    reads: tuple[Read, ...]
    writes: tuple[Mapping[str, Any], ...]
    expect: tuple[tuple[str, int], ...]


@dataclass(slots=True)
class Operation:
    """One client operation in a history: its request, and its response if one arrived."""

    client: str
    op: int
    invoked: int
    asked: Request
    completed: int | None = None
    answer: Response | None = None
    messages: list[Message] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)

    @property
    def name(self) -> str:
        return f"{self.client}/{self.op}"


@dataclass(frozen=True, slots=True)
class Note:
    """A nemesis event or another action on the cluster. Reports list the last ones before a violation."""

    time: int
    text: str


@dataclass(frozen=True, slots=True)
class Chain:
    """The running hash of a node's log up to ``slot``. Nodes that applied the same log have the same hash."""

    time: int
    node: int
    slot: int
    chain: str


@dataclass(frozen=True, slots=True)
class Base:
    """The key space at the start of the recording, for a history that does not start at revision 0."""

    revision: int = 0
    items: tuple[tuple[str, Record], ...] = ()


@dataclass(slots=True)
class History:
    operations: list[Operation] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)
    chains: list[Chain] = field(default_factory=list)
    foreign_any: bool = False
    """True if commits by unrecorded clients are expected, such as the demo's schedulers and agents."""
    base: Base = field(default_factory=Base)
    resumed: list[Base] = field(default_factory=list)
    """The key space after each gap in the commits, which an unrecorded client's compaction has caused."""


# -- JSON to objects --------------------------------------------------------------


def _parse_request(kind: str, o: Mapping[str, Any]) -> Request:
    if kind == "offer":
        ident, run = o.get("id"), o.get("run")
        return OfferRequest(
            label=o["label"],
            mutations=tuple(o["mutations"]),
            reads=tuple(o.get("reads", ())),
            ranges=tuple((start, end) for start, end in o.get("ranges", ())),
            expect=tuple((key, revision) for key, revision in o.get("expect", ())),
            at=o.get("at", 0),
            id=(ident[0], ident[1]) if ident else None,
            by_id=o.get("by_id", False),
            run=(run[0], run[1]) if run else None,
        )
    if kind == "get":
        return GetRequest(tuple(o["keys"]), o["consistency"], o.get("at_least", 0), o.get("at"))
    if kind == "scan":
        at_least, reverse = o.get("at_least", 0), o.get("reverse", False)
        return ScanRequest(o["start"], o["end"], o["consistency"], at_least, o.get("at"), reverse)
    if kind == "tail":
        prefixes, keys = tuple(o.get("prefixes", ())), tuple(o.get("keys", ()))
        return TailRequest(o["after"], prefixes, o.get("node"), o.get("final", False), keys)
    if kind == "outcome":
        return OutcomeRequest(o["label"])
    if kind == "compact":
        return CompactRequest(o["revision"])
    if kind == "keep_alive":
        return KeepAliveRequest(o["lease"])
    if kind == "transact":
        return TransactRequest()
    raise HistoryInvalid(f"unknown kind {kind!r}")


def _parse_response(o: Mapping[str, Any]) -> Response:
    if "accepted" in o:
        return Accepted(o["accepted"])
    if "rejected" in o:
        return Rejected(**o["rejected"])
    if "unknown" in o:
        return Unknown(o["unknown"])
    if "refused" in o:
        return Refused(o["refused"])
    if "records" in o:
        return GetResponse(o["revision"], tuple(Record(*r) if r else None for r in o["records"]))
    if "items" in o:
        items = tuple((key, Record(*record)) for key, record in o["items"])
        return ScanResponse(o["revision"], items, o.get("next"))
    if "absent" in o:
        return Absent()
    if "ended" in o:
        return Ended()
    if "ttl_ms" in o:
        return KeptAlive(o["ttl_ms"])
    if "lease_gone" in o:
        return LeaseGone()
    if "returned" in o:
        return Returned(o.get("commit"))
    if "raised" in o:
        return Raised(o["raised"])
    raise HistoryInvalid(f"a completion without a known answer: {sorted(o)}")


def _parse_read(o: Mapping[str, Any]) -> Read:
    result = o["result"]
    if "record" in o:
        return RecordRead(o["record"], Record(*result) if result else None)
    fewest, most = o.get("writes", (0, 0))
    if not 0 <= fewest <= most:
        raise HistoryInvalid(f"writes: expected two ascending counts, got {o['writes']}")
    writes = range(fewest, most + 1)
    if "get" in o:
        return ValueRead(o["get"], result, writes)
    start, end = o["scan"]
    items = tuple((key, value) for key, value in result)
    return RangeRead(start, end, o.get("limit"), o.get("reverse", False), items, writes)


def _parse_run(o: Mapping[str, Any]) -> Run:
    reads = tuple(map(_parse_read, o.get("reads", ())))
    expect = tuple((key, revision) for key, revision in o.get("expect", ()))
    return Run(o["t"], o.get("revision", 0), reads, tuple(o.get("writes", ())), expect)


def parse_commit(o: list[Any]) -> Commit:
    revision, client, sequence, label, changes, slot = o
    return Commit(revision, client, sequence, label, tuple(Change(*change) for change in changes), slot)


def _objects(path: Path) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield (file:line, object) for each line. Ignore a torn last line, which a killed recorder can leave."""
    with path.open("rb") as lines:
        for number, line in enumerate(lines, 1):
            place = f"{path.name}:{number}"
            try:
                parsed = json.loads(line.decode("utf-8-sig"))
            except ValueError as error:
                if line.endswith(b"\n"):
                    raise HistoryInvalid(f"{place}: not JSON in UTF-8: {error}") from None
                return
            if not isinstance(parsed, dict):
                raise HistoryInvalid(f"{place}: not an object")
            yield place, parsed


def load(paths: Iterable[Path]) -> History:
    """Parse the files of one history; each client process writes its own file."""
    history = History()
    running: dict[tuple[str, int], Operation] = {}
    for path in paths:
        for place, o in _objects(path):
            try:
                _add_event(history, running, o)
            except HistoryInvalid as error:
                raise HistoryInvalid(f"{place}: {error}") from None
            except (KeyError, TypeError, ValueError) as error:
                raise HistoryInvalid(f"{place}: {type(error).__name__}: {error}") from None
    history.operations.sort(key=lambda operation: operation.invoked)
    history.notes.sort(key=lambda note: note.time)
    return history


def _add_event(history: History, running: dict[tuple[str, int], Operation], o: Mapping[str, Any]) -> None:
    event = o["event"]
    if event == "begin":
        if (o["format"], o["version"]) != (FORMAT, VERSION):
            raise HistoryInvalid(
                f"format {o['format']!r} version {o['version']}: this reads {FORMAT} {VERSION}"
            )
        history.foreign_any = history.foreign_any or bool(o.get("foreign_any", False))
    elif event == "invoke":
        key = (o["client"], o["op"])
        if key in running:
            raise HistoryInvalid(f"operation {key[0]}/{key[1]} is invoked twice")
        operation = Operation(*key, invoked=o["t"], asked=_parse_request(o["kind"], o))
        running[key] = operation
        history.operations.append(operation)
    elif event == "complete":
        operation = running[(o["client"], o["op"])]
        if operation.completed is not None:
            raise HistoryInvalid(f"operation {operation.name} completes twice")
        if o["t"] < operation.invoked:
            raise HistoryInvalid(f"operation {operation.name} completes before its invocation")
        operation.completed, operation.answer = o["t"], _parse_response(o)
    elif event == "message":
        operation = running[(o["client"], o["op"])]
        commits = tuple(parse_commit(commit) for commit in o["commits"])
        operation.messages.append(Message(o["t"], o["first"], o["last"], commits))
    elif event == "run":
        running[(o["client"], o["op"])].runs.append(_parse_run(o))
    elif event == "note":
        history.notes.append(Note(o["t"], o["text"]))
    elif event == "base":
        base = Base(o["revision"], tuple((key, Record(*record)) for key, record in o["items"]))
        if o.get("resumes"):
            history.resumed.append(base)
        elif history.base.revision:
            raise HistoryInvalid("a second base: a history has one beginning")
        else:
            history.base = base
    elif event == "chain":
        history.chains.append(Chain(o["t"], o["node"], o["slot"], o["chain"]))
    else:
        raise HistoryInvalid(f"unknown event {event!r}")
