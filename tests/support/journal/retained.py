"""Measures the memory that objects keep alive, without trusting their own counters."""

import gc
import tracemalloc
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

from journal.space.passes import FoldedSlot

_SHARED = (type, ModuleType, CodeType, BuiltinFunctionType)


def reachable(roots: Iterable[object], is_inside: Callable[[str], bool]) -> Iterator[object]:
    """Yield each object that ``roots`` lead to, once. ``is_inside`` gets the module of its class, or of a
    function itself, and says whether to include it."""
    seen, unvisited = set[int](), list(roots)
    while unvisited:
        referent: Any = unvisited.pop()
        if id(referent) in seen or isinstance(referent, _SHARED):
            continue
        seen.add(id(referent))
        kind = type(referent)
        if not is_inside((referent if kind is FunctionType else kind).__module__ or ""):
            continue
        yield referent
        if kind is FunctionType:  # its closure, but not its module's globals
            unvisited += referent.__closure__ or ()
        elif kind is FoldedSlot:  # which hides its fields from the collector if it is compiled
            unvisited += referent.entry, referent.outcome
        else:
            unvisited += gc.get_referents(referent)


@contextmanager
def traced() -> Iterator[Callable[[], int]]:
    """Yield a function that returns the bytes that were allocated in the block, and are still in use."""

    def in_use() -> int:
        gc.collect(1)
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        yield in_use
    finally:
        tracemalloc.stop()
