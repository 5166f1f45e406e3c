"""Checks the bytes that a node retains, in runs with the scenario ``hoarder``.

The node's own counters are not used: the checker follows references from the node, so it also finds a cache
that counts wrongly, or that has no limit. Such a run has limits of kilobytes, which one client can exceed.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final

import journal.intake.entry_check
import journal.node.fold.log_index
import journal.node.fold.summaries
import journal.space.moves
import journal.space.older
import journal.space.recent
import journal.space.versions
import journal.storage.batches
from journal.space import Folded
from journal.space.work import Steps
from journal.storage import Write
from journal.storage.records import HISTORY, number_of
from tests.sim.hoarder import FILLING, KEY_BYTES, LONG_KEYS, VALUE_BYTES
from tests.sim.scenario_options import scenarios_of
from tests.support.journal.retained import reachable
lazy from synod.testing.sim.machine import Life
lazy from tests.sim.options import Options
lazy from tests.sim.world import World

AT_REST_RULE = "a node retains no more bytes than its caches may"
FOLD_RULE = "a slot's old values are not all in memory at once"
LOOK_S: Final = 0.5
LONG_BYTES: Final = 1_000
"""Shorter strings are not counted: in a short run, limits on their number bound them."""
CACHE_BYTES: Final = 12_000
"""The limit of each cache."""
KEPT_BYTES: Final = 6_000
"""The limit on the stored values that a slot keeps in memory, and on a batch of the others."""
CHECKED_BYTES: Final = 150_000
"""The cache of validated entries is larger, because it must hold any message."""

_CACHES: Final[Sequence[tuple[object, str]]] = (
    (journal.space.recent, "FOLD_RECENT_BYTES_MAX"),
    (journal.node.fold.summaries, "CACHE_BYTES_MAX"),
    (journal.node.fold.log_index, "STRETCHES_BYTES_MAX"),
    (journal.node.fold.log_index, "DECODED_BYTES_MAX"),
    (journal.node.fold.log_index, "ENTRIES_BYTES_MAX"),
    (journal.node.fold.log_index, "LONG_SLOTS_BYTES_MAX"),
)
AT_REST_BYTES_MAX: Final = 2 * (CACHE_BYTES * (len(_CACHES) + 2) + CHECKED_BYTES) + 16 * KEY_BYTES * len(
    LONG_KEYS
)
"""Each cache, with those of keys and of older versions, may hold its items both packed and decoded. The long
keys that exist are in several tables."""


def small_limits(options: Options) -> list[tuple[object, str, Any]]:
    """Return the constants that a run with a hoarder overrides, each with its owner."""
    if "hoarder" not in scenarios_of(options):
        return []
    return [
        *((module, name, CACHE_BYTES) for module, name in _CACHES),
        (journal.intake.entry_check, "DECODED_BYTES_MAX", CHECKED_BYTES),
        (journal.space.older.OlderVersions.__init__, "__defaults__", (CACHE_BYTES,)),
        (journal.space.versions, "TOMBSTONES_CACHED_MAX", 3),
        (journal.space.versions, "READ_BYTES_MAX", KEPT_BYTES),
        (journal.space.moves, "KEPT_BYTES_MAX", KEPT_BYTES),
        (journal.space.moves, "BATCH_BYTES", KEPT_BYTES),
        (journal.storage.batches, "BATCH_BYTES", KEPT_BYTES),
    ]


@cache
def _is_of_a_node(module: str) -> bool:
    """Return whether a class or function of ``module`` is part of a node, not of its surroundings."""
    is_outside = module.startswith(("journal.client", "journal.storage.memory"))
    return module in ("builtins", "collections", "functools") or (
        module.startswith("journal.") and not is_outside
    )


def _strings(*roots: object) -> list[bytes]:
    return [
        item for item in reachable(roots, _is_of_a_node) if type(item) is bytes and len(item) >= LONG_BYTES
    ]


class MemoryChecker:
    """Measures one node process: all of it now and then, and the result of each slot that ends many keys."""

    def __init__(self, world: World, life: Life) -> None:
        self._world, self._life, self._look_at = world, life, 0.0
        self._old_bytes_max: dict[int, int] = {}
        """By the revisions of those slots: the bytes of old values that may be in memory."""
        node: Any = life.node
        node.space._cache_bytes_max = node.space.versions._cache_bytes_max = CACHE_BYTES
        self._real_turn, node._turn = node._turn, self._turn
        self._real_fold, node.space.fold = node.space.fold, self._fold
        self._real_steps, node.space.fold_in_steps = node.space.fold_in_steps, self._steps
        self._real_write: Callable[..., Any] = life.disk.write
        life.disk.write = self._write  # type: ignore[method-assign]

    def _check(self, rule: str, what: str, size: int, size_max: int) -> None:
        peaks = self._world.watch.peaks
        peaks[what] = max(peaks.get(what, 0), size)
        if size > size_max and self._life.is_alive:
            self._world.violate(rule, f"node {self._life.host.number}: {size} {what}, over {size_max}")

    def _turn(self) -> None:
        self._real_turn()
        node = self._life.node
        # What waits for the disk or for the fold has its own limits (``Watch.measure``).
        is_at_rest = not (node.parts.folding or node.parts.writer.log_bytes or node.space.versions._unflushed)
        if is_at_rest and self._world.now >= self._look_at and not node.parts.core._acceptor.log:
            self._look_at = self._world.now + LOOK_S
            size_max = AT_REST_BYTES_MAX + 3 * node.config.limits.tail_recent_bytes_max
            self._check(AT_REST_RULE, "bytes at rest", sum(map(len, _strings(node))), size_max)

    def _fold(self, *arguments: Any) -> Folded:
        stored_to = self._life.node.space.versions.flushed_revision
        return self._checked(self._real_fold(*arguments), stored_to)

    def _steps(self, *arguments: Any) -> Steps[Folded]:
        stored_to = self._life.node.space.versions.flushed_revision
        return self._checked((yield from self._real_steps(*arguments)), stored_to)

    def _checked(self, folded: Folded, stored_to: int) -> Folded:
        """Check a slot's result. The disk had the values up to revision ``stored_to`` when the slot began."""
        if b"hoard/" in folded.outcome:
            commits = self._world.watch.commits[stored_to : folded.revision]
            unstored = sum(
                FILLING in (change.value or b"") for commit in commits for change in commit.changes
            )
            size_max = KEPT_BYTES + (1 + unstored) * (VALUE_BYTES + 100)
            self._old_bytes_max |= dict.fromkeys(range(folded.first_revision, folded.revision + 1), size_max)
            strings = _strings(folded, self._life.node.space.versions._unflushed[-1])
            size = sum(len(string) for string in strings if FILLING in string)
            self._check(FOLD_RULE, "bytes of values in a slot", size, 3 * size_max)
        return folded

    def _write(self, writes: Sequence[Write], *, sync: bool) -> Any:
        by_revision = Counter[int]()
        for key, value in writes if self._life.is_ready else ():  # a rebuild has its own, larger batches
            if key.startswith(HISTORY) and value and FILLING in value:
                by_revision[number_of(key[:9])] += len(value)
        for revision in by_revision.keys() & self._old_bytes_max.keys():
            size_max = self._old_bytes_max[revision] + KEPT_BYTES + VALUE_BYTES + 100
            self._check(FOLD_RULE, "bytes of old values in a write", by_revision[revision], size_max)
        return self._real_write(writes, sync=sync)
