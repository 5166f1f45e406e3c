"""A well-behaved application, which measures what it suffers."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from journal.errors import JournalError, LeaseNotFound, Unavailable
from journal.sync import connect

NAME = "modest"
LEASES, TTL_S = 20, 10.0
"""The TTL is that of a lock."""
PAUSE_S, TIMEOUT_S = 0.1, 60.0


class Waits(NamedTuple):
    longest_s: float
    p99_s: float
    failures: int


class Suffered(NamedTuple):
    puts: Waits
    renewals: Waits
    lost_leases: int


def _repeat(call: Callable[[], object], is_over: Callable[[], bool]) -> Waits:
    waits_s, failures = [0.0], 0
    while not is_over():
        began = time.monotonic()
        try:
            call()
        except JournalError:
            failures += 1
        waits_s.append(time.monotonic() - began)
        time.sleep(PAUSE_S)
    return Waits(max(waits_s), sorted(waits_s)[len(waits_s) * 99 // 100], failures)


def stand_by(endpoints: Sequence[str], identity: Path, is_over: Callable[[], bool]) -> Suffered:
    """Hold leases, and put a key and renew a lease ten times a second, until ``is_over``."""
    key = f"{NAME}/key".encode()
    with (
        connect(endpoints, identity=identity) as journal,
        ExitStack() as held,
        ThreadPoolExecutor(1) as thread,
    ):
        leases = [held.enter_context(journal.lease(TTL_S, revoke=False)) for _ in range(LEASES)]
        puts = thread.submit(_repeat, lambda: journal.put(key, b"value", timeout_s=TIMEOUT_S), is_over)
        renewals = _repeat(lambda: journal.keep_alive(leases[0].id, timeout_s=TIMEOUT_S), is_over)
        alive = 0
        with suppress(Unavailable):
            for lease in leases:
                with suppress(LeaseNotFound):
                    alive += bool(journal.keep_alive(lease.id, timeout_s=TIMEOUT_S))
        return Suffered(puts.result(), renewals, LEASES - alive)
