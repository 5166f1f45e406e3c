"""Queries a cluster from a program that does not run under trio."""

import threading
from collections.abc import Awaitable, Callable, Sequence

lazy import outcome
lazy import trio

from journal.security.access import Access, terms
lazy from cluster.keys import DEFAULT_CLUSTER, alive, parse
lazy from journal.client import ClientConfig, connect
lazy from journal.offers import prefix_range


def alive_instances(
    endpoints: Sequence[str], cluster: str, timeout_s: float, access: Access | None = None
) -> set[str]:
    """Return the container instances of the default cluster whose agents are connected.

    Raises what ``Journal.scan`` raises.
    """

    async def scan() -> set[str]:
        config = ClientConfig(timeout_s=timeout_s)
        async with connect(endpoints, cluster=cluster, config=config, **terms(access)) as journal:
            reply = await journal.scan(*prefix_range(alive(DEFAULT_CLUSTER, "x")[:-1]))
        return {parsed.instance for key, _record in reply.items if (parsed := parse(key))}

    return in_thread(scan)


def in_thread[T](function: Callable[[], Awaitable[T]]) -> T:
    """Run trio in a thread of its own, so that this may be called from anywhere: a script, a
    notebook, or (blocking it) a trio task."""
    result: list[outcome.Outcome[T]] = []
    thread = threading.Thread(
        target=lambda: result.append(outcome.capture(trio.run, function)), name="synod-probe"
    )
    thread.start()
    thread.join()
    return result[0].unwrap()
