"""A cache of encoded runs of commits, for tails or watches that send the same data at about the same time.

Readers that keep up all need the run that ends at the current revision. Readers that catch up from different
revisions would each end their runs elsewhere and share none, so they end them where cached runs do. Where
an encoding can be cut, one that starts within a cached run takes the rest of it.
"""

from collections.abc import Hashable
from typing import Final, NamedTuple

from journal.types import Revision
from journal.util.lru import LruCache
lazy from journal.node.fold.tails import TailChunk, TailHub
lazy from journal.node.fold.watches import Watch
lazy from journal.space import Space

RUN_BYTES: Final = 256 * 1024
"""The commits that a reader takes at once. Its first run is not shared with those that start elsewhere."""
REUSE_BYTES_MIN: Final = 32 * 1024
"""A cached run of this size is sent even if more has been committed since."""
RUNS_MAX, RUNS_BYTES_MAX = 128, 16 * 1024 * 1024
"""Limits of the cache. Large runs must fit: after a delay all readers need the same one, and if each encoded
it again, the next delay and the next run would be larger still."""


class Run[T](NamedTuple):
    """The encoding of the commits up to revision ``last``."""

    last: Revision
    encoded: T
    size: int


class Runs[T]:
    """Runs by their first revision and their ``content``: the options that determine the encoding."""

    def __init__(self, hub: TailHub, space: Space) -> None:
        self._hub = hub
        self._space = space
        self._runs: LruCache[tuple[Revision, Hashable], Run[T]] = LruCache(RUNS_BYTES_MAX, self._forget)
        self._large: dict[tuple[Revision, Hashable], Revision] = {}
        """The last revision of each cached run of ``REUSE_BYTES_MIN`` or more."""

    def reuse(self, watch: Watch, content: Hashable) -> Run[T] | None:
        """Return the cached run that ``watch`` needs next, if there is one, and move the watch past it."""
        first, space = watch.first, self._space
        assert first is not None
        run = self._runs.get((first, content))
        if run is None or first <= space.compacted:
            return None
        if run.last < space.revision and run.size < REUSE_BYTES_MIN:
            return None
        self._hub.advance(watch, run.last)
        return run

    def around(self, first: Revision, content: Hashable) -> Run[T] | None:
        """Return a large cached run that starts before revision ``first`` and includes it, if any."""
        if first > self._space.compacted and not self._hub.is_within(first, REUSE_BYTES_MIN):
            for name, last in self._large.items():
                if name[0] < first <= last and name[1] == content:
                    return self._runs.get(name)
        return None

    def take(self, watch: Watch, content: Hashable, bytes_max: int, *, searches: bool) -> TailChunk:
        """Return the commits of a new run for ``watch``, as ``TailHub.take`` does."""
        first, until = watch.first, None
        assert first is not None
        if not self._hub.is_within(first, REUSE_BYTES_MIN):
            boundaries = [
                Revision(start - 1) if start > first else last
                for (start, run_content), last in self._large.items()
                if last >= first and run_content == content
            ]
            until = min(boundaries, default=None)
        return self._hub.take(watch, min(bytes_max, RUN_BYTES), until=until, searches=searches)

    def put(self, first: Revision, content: Hashable, run: Run[T], content_bytes: int = 0) -> None:
        """Cache ``run``. ``content_bytes``: the memory of ``content``, which the cache keeps alive."""
        name = first, content
        if run.size >= REUSE_BYTES_MIN:
            self._large[name] = run.last
        elif self._large:
            self._forget(name)
        self._runs.put(name, run, max(run.size + content_bytes, RUNS_BYTES_MAX // RUNS_MAX))

    def _forget(self, name: tuple[Revision, Hashable]) -> None:
        self._large.pop(name, None)
