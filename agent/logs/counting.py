"""Counts the stored lines of a group that match its metric filters, from a cursor on.

Agents do the matching, so no line crosses the network for it. They remember nothing: the API
(``synod.api.logs.counter``) sends the cursor, and commits the new one together with the counts.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from agent.logs.lines import NOTICE, Line, Lines, Wanted
from agent.logs.pushed import as_received
from agent.logs.store import PUSHED, Store, Stream
from cluster.codec import Record
from cluster.kinds import digest
from cluster.query.automaton import WORK_MAX, Budget
from cluster.query.log_patterns import FilterInvalid, json_passes, matcher
from cluster.records.logs import LogCursor, MetricFilter, StreamMark
from journal.util.lazy import dataclass

SEARCHED_BYTES_MAX = 32 << 20
"""Of one request. A line counts once for each pass of the patterns, with ``LINE_COST_BYTES`` more."""
LINE_COST_BYTES = 200
STREAM_COST_BYTES = 32 << 10
SEARCHED_STEPS_MAX = WORK_MAX // 4
"""Of regular expressions, after which a request ends. The rest of their budgets is for its last line."""
MARKS_MAX = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class CountRequest(Record):
    group: str
    filters: tuple[MetricFilter, ...]
    cursor: LogCursor


@dataclass(frozen=True, slots=True, kw_only=True)
class Counts(Record):
    matched: tuple[int, ...]
    unmatched: tuple[int, ...]
    """Lines, for each filter."""
    cursor: LogCursor
    is_behind: bool = False

    def problem(self) -> str | None:
        if len(self.matched) != len(self.unmatched) or min((*self.matched, *self.unmatched), default=0) < 0:
            return "expected two counts of lines for each filter"
        return f"a cursor has at most {MARKS_MAX} marks" if len(self.cursor.marks) > MARKS_MAX else None


class _Tally:
    def __init__(self, filters: Sequence[MetricFilter], since_ms: int) -> None:
        self.matched, self.unmatched = [0] * len(filters), [0] * len(filters)
        self.searched = 0
        self._budgets = [Budget() for _ in filters]  # one each, so that a slow pattern fails alone
        self._tests = [
            (max(it.created_ms, since_ms), matcher(it.pattern, budget))
            for it, budget in zip(filters, self._budgets, strict=True)
        ]
        self._passes = sum(json_passes(it.pattern) or len(it.pattern.split()) or 1 for it in filters)

    @property
    def is_spent(self) -> bool:
        steps = sum(budget.spent for budget in self._budgets)
        return self.searched >= SEARCHED_BYTES_MAX or steps >= SEARCHED_STEPS_MAX

    def add(self, at_ms: int, data: bytes) -> None:
        self.searched += (len(data) + LINE_COST_BYTES) * self._passes
        if data.startswith(NOTICE):
            return
        text = data.decode("utf-8", "replace")
        for number, (since_ms, fits) in enumerate(self._tests):
            if at_ms >= since_ms:
                with suppress(FilterInvalid):  # too slow on this line, which must not hold up the rest
                    (self.matched if fits(text) else self.unmatched)[number] += 1


def active_groups(store: Store, since_ms: int) -> list[str]:
    """Return the groups that have lines from a time on."""
    return sorted({stream.about.group for stream in store.streams() if stream.last_ms >= since_ms} - {""})


def count(store: Store, request: CountRequest) -> Counts:
    """Count a bounded number of lines, beginning with the stream that is furthest behind.

    Blocks. Raises ``OSError`` and ``FilterInvalid``.
    """
    since_ms, marks = request.cursor.since_ms, dict(request.cursor.marks)
    tally = _Tally(request.filters, since_ms)
    own = (it for it in store.streams() if it.about.group == request.group and it.has_lines)
    streams = {_id_of(stream): stream for stream in own if stream.last_ms >= since_ms}
    for id in sorted(streams, key=lambda id: marks.get(id, StreamMark()).last_ms):
        stream, after = streams[id], marks.get(id, StreamMark()).end
        if stream.about.container == PUSHED:
            after = max(after, stream.state or 0)  # see ``Parts.add``
        if after >= stream.end or tally.is_spent:
            continue
        tally.searched += STREAM_COST_BYTES
        for line in _lines(store, stream, after, since_ms):
            tally.add(*(as_received(line) if stream.about.container == PUSHED else (line.at_ms, line.data)))
            marks[id] = StreamMark(end=line.end, last_ms=line.at_ms)
            if tally.is_spent:
                break
    return Counts(
        matched=tuple(tally.matched),
        unmatched=tuple(tally.unmatched),
        cursor=_bounded(since_ms, marks),
        is_behind=tally.is_spent,
    )


def _id_of(stream: Stream) -> str:
    """A part that was emptied and is written to again has new places, and another time of creation."""
    about = stream.about
    return digest(f"{about.task}/{about.container}/{about.created_ms}")[:16]


def _lines(store: Store, stream: Stream, after: int, since_ms: int) -> Iterator[Line]:
    page = Lines((), after, more=True)
    while page.more:
        page = store.read(stream.key, Wanted(after=page.next, since_ms=since_ms))
        yield from page.lines


def _bounded(since_ms: int, marks: Mapping[str, StreamMark]) -> LogCursor:
    """Times never decrease along a stream, so ``since_ms`` can stand for the marks before it."""
    times = sorted((mark.last_ms for mark in marks.values()), reverse=True)
    if len(times) > MARKS_MAX:
        since_ms = max(since_ms, times[MARKS_MAX] + 1)
    return LogCursor(since_ms=since_ms, marks={id: it for id, it in marks.items() if it.last_ms >= since_ms})
