"""Leader-only requests other than offers: keep-alives, compaction, leadership transfer."""

from collections.abc import Awaitable, Callable

import trio

from journal.client.router import Router
from journal.connection import Connection, NotSent
from journal.errors import NotLeader, Overloaded, Unavailable


async def call_leader[T](
    router: Router,
    call: Callable[[Connection], Awaitable[T]],
    timeout_s: float | None,
    *,
    repeat: bool = False,
) -> T:
    """Make ``call`` at the leader, retrying after errors that show that it had no effect. With ``repeat``,
    for idempotent calls, it is also retried after any other ``Unavailable``."""
    limit = float("inf") if timeout_s is None else timeout_s
    attempt_s = min(limit, router.config.attempt_timeout_s) if repeat else limit
    with trio.move_on_after(limit):
        while True:
            try:
                return await router.at_leader(call, attempt_s)
            except NotLeader, NotSent:
                if router.closed:
                    raise
            except Overloaded as error:
                await trio.sleep(error.retry_after_ms / 1000 * router.rng.uniform(1.0, 1.5))
            except Unavailable:
                if not repeat:
                    raise
    raise Unavailable(f"no leader answered within {limit:g} s; last error: {router.last_failure}")
