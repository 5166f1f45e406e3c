"""A background write load for use during cluster operations, with a check of its results."""

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

from journal import sync
from journal.client import ClientConfig
from journal.offers import prefix_range
from tests.support.waiting import until

PATIENCE_S = 120.0
PAUSE_S = 0.02


class Load:
    """One client that puts new keys sequentially. Any failed offer fails the test."""

    def __init__(self, prefix: bytes, endpoints: Sequence[str], **terms: Any) -> None:
        self._prefix = prefix
        self._acknowledged: dict[bytes, int] = {}
        self._stop = threading.Event()
        self._thread = ThreadPoolExecutor(1)
        self._work = self._thread.submit(self._run, endpoints, terms)

    def _run(self, endpoints: Sequence[str], terms: dict[str, Any]) -> None:
        with sync.connect(endpoints, config=ClientConfig(timeout_s=PATIENCE_S), **terms) as journal:
            while not self._stop.wait(PAUSE_S):
                key = b"%s%d" % (self._prefix, len(self._acknowledged))
                self._acknowledged[key] = journal.put(key, b"")

    def goes_on(self) -> None:
        """Wait until three more puts are acknowledged."""
        wanted = len(self._acknowledged) + 3
        until(lambda: len(self._acknowledged) >= wanted or (self._work.done() and self._work.result()))

    def __enter__(self) -> Self:
        self.goes_on()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stop.set()
        self._thread.shutdown()
        self._work.result()

    def check(self, journal: sync.SyncJournal) -> None:
        """Assert that each acknowledged offer was applied once, at the acknowledged revision."""
        stored = {key: (rec.mod, rec.version) for key, rec in journal.scan(*prefix_range(self._prefix)).items}
        assert stored == {key: (revision, 1) for key, revision in self._acknowledged.items()}
