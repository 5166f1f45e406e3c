"""Revisions observed by clients over time: the lower bound for any operation invoked later."""

from bisect import bisect_left
from collections.abc import Iterable
from functools import partial
from itertools import accumulate
from operator import itemgetter

from synod.history.format import Accepted, GetResponse, Operation, Rejected, ScanResponse


class ObservedRevisions:
    """Index from a time to the highest revision observed before it, and the operation that observed it."""

    def __init__(self, observations: Iterable[tuple[int, int, Operation]]) -> None:
        ordered = sorted(observations, key=itemgetter(0))
        self._times = [time for time, _, _ in ordered]
        seen = ((revision, operation) for _, revision, operation in ordered)
        self._highest: list[tuple[int, Operation]] = list(accumulate(seen, partial(max, key=itemgetter(0))))

    def before(self, time: int) -> tuple[int, Operation | None]:
        """Return the highest revision observed strictly before ``time`` and its operation, or (0, None)."""
        index = bisect_left(self._times, time)
        return self._highest[index - 1] if index else (0, None)


def observations(operation: Operation) -> Iterable[tuple[int, int, Operation]]:
    """Yield (time, revision, operation) for every revision that ``operation`` observed."""
    for message in operation.messages:
        if message.last >= message.first:
            yield message.time, message.last, operation
    answer, completed = operation.answer, operation.completed
    if completed is None:
        return
    if isinstance(answer, Accepted | GetResponse | ScanResponse | Rejected):
        yield completed, answer.revision, operation
