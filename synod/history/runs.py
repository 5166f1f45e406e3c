"""Compares what one run of a transaction's function read with the reference model."""

from bisect import bisect_left
from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice
from operator import itemgetter

from synod.history.format import RangeRead, Read, RecordRead, Run, ValueRead
from synod.history.model import Model, State

_COMPUTED = "a value that is computed at the commit, and cannot be read \N{HORIZONTAL ELLIPSIS}"
"""No recorded value equals this, because it is not latin-1."""


class RunView:
    """The key space as a run must see it: a state of ``model``, overlaid with the run's earlier writes."""

    def __init__(self, run: Run, model: Model) -> None:
        self._run, self._model = run, model
        self._writes: dict[str, list[tuple[int, str | None]]] = {}
        """The index and the value of each write to a key."""
        self._deleted_ranges: list[tuple[int, str, str]] = []
        for index, write in enumerate(run.writes):
            match write:
                case {"put": key, "value": value}:
                    self._writes.setdefault(key, []).append((index, value))
                case {"delete": key}:
                    self._writes.setdefault(key, []).append((index, None))
                case {"adjust": key} | {"add": key} | {"remove": key}:
                    self._writes.setdefault(key, []).append((index, _COMPUTED))
                case {"delete_range": [start, end]}:
                    self._deleted_ranges.append((index, start, end))
        self._written_keys = sorted(self._writes)

    def wrong_read(self, revision: int) -> str | None:
        """Describe the first read whose result is not that of ``revision``, if there is one."""
        state = self._model.at(revision)
        for read in self._run.reads:
            if read.result not in self._results(read, state):
                expected = next(self._results(read, state))
                return f"{_describe(read)} gave {read.result!r:.200}, but was {expected!r:.200}"
        return None

    def failed_expectation(self, revision: int) -> str | None:
        """Describe the first call of ``expect`` that does not hold at ``revision``, if there is one."""
        for key, expected in self._run.expect:
            record = self._model.at(revision).get(key)
            if (actual := record.mod if record else 0) != expected:
                return f"{key!r} was expected at revision {expected}, but was at {actual}"
        return None

    def changes(self, after: int, upto: int) -> list[int]:
        """Return the revisions in (after, upto] that changed a key that the run read or expected."""
        keys = {key for key, _ in self._run.expect}
        for read in self._run.reads:
            keys.update(
                self._model.now.keys(read.start, read.end) if isinstance(read, RangeRead) else [read.key]
            )
        return sorted({revision for key in keys for revision in self._model.modifications(key, after, upto)})

    def _results(self, read: Read, state: State) -> Iterator[object]:
        """Yield each correct result of ``read``. It may or may not see a write made while it waited."""
        if isinstance(read, RecordRead):
            record = state.get(read.key)
            yield record
            if record and read.result:
                yield self._model.recreated(read.key, record, read.result.create)
        elif isinstance(read, ValueRead):
            yield from (self._value(read.key, state, writes) for writes in read.writes)
        else:
            yield from (self._items(read, state, writes) for writes in read.writes)

    def _value(self, key: str, state: State, writes: int) -> str | None:
        """Return the value of ``key`` after the run's first ``writes`` writes."""
        own = self._writes.get(key, [])
        if count := bisect_left(own, writes, key=itemgetter(0)):
            written, value = own[count - 1]
        else:
            record = state.get(key)
            written, value = -1, record.value if record else None
        is_deleted = any(
            written < index < writes and start <= key and (not end or key < end)
            for index, start, end in self._deleted_ranges
        )
        return None if is_deleted else value

    def _items(self, read: RangeRead, state: State, writes: int) -> tuple[tuple[str, str], ...]:
        written, reverse = self._written_keys, read.reverse
        own = written[bisect_left(written, read.start) : bisect_left(written, read.end) if read.end else None]
        stored = state.keys(read.start, read.end, reverse=reverse)
        keys = (key for key, _ in groupby(merge(stored, own[::-1] if reverse else own, reverse=reverse)))
        items = ((key, value) for key in keys if (value := self._value(key, state, writes)) is not None)
        return tuple(islice(items, read.limit))


def _describe(read: Read) -> str:
    if not isinstance(read, RangeRead):
        return f"{'record' if isinstance(read, RecordRead) else 'get'} {read.key!r}"
    limit = "" if read.limit is None else f" with limit {read.limit}"
    return f"{'reverse ' * read.reverse}scan [{read.start!r}, {read.end!r}){limit}"
