"""Runs controllers in tests: in the real runtime, or by hand without a journal."""

import random
from collections.abc import Callable, Iterable, Iterator, Sequence

import trio

from cluster import keys
from cluster.controller import ALL, Context, Controller, Key
from cluster.controller.runtime import Runtime, prefixes_of
from cluster.feed import share
from journal.client import Journal
from journal.offers import Offer
from journal.program.logs import get_logger


async def run_controllers(
    journal: Journal,
    controllers: Sequence[Controller],
    *,
    seed: int = 0,
    wall: Callable[[], float] = trio.current_time,
    started: Callable[[Runtime], object] = lambda _runtime: None,
) -> None:
    """Run them on a feed of their own until cancelled."""
    async with share(journal, also=prefixes_of(controllers)) as feed:
        runtime = Runtime(journal, feed, controllers, rng=random.Random(seed), wall=wall, log=get_logger())
        started(runtime)
        await runtime.run()


def count(runtimes: Iterable[Runtime], what: str) -> int:
    """Return the sum of one of ``Worker.counts``."""
    return sum(worker.counts[what] for runtime in runtimes for worker in runtime.workers)


def concerned(controller: Controller, context: Context, changed: Iterable[bytes]) -> list[Key]:
    """Return the keys that these changed records concern."""
    found: set[Key] = set()
    for parsed in filter(None, map(keys.parse, changed)):
        if parsed.kind in controller.kinds:
            found.update(controller.keys_for(context, parsed))
    return sorted((found - {ALL}).union(controller.keys(context) if ALL in found else ()))


def offers_of(controller: Controller, context: Context, due: Iterable[Key] | None = None) -> Iterator[Offer]:
    """Yield what a controller offers for these keys, or for all. Raises the error of a part."""
    for key in list(controller.keys(context)) if due is None else due:
        result = controller.reconcile(context, key)
        yield from result.offers
        for part in result.parts.values():
            if isinstance(part, Exception):
                raise part
            yield part
