"""Base class for a journal client that runs in a background thread against a local cluster."""

import threading
from abc import ABC, abstractmethod

import trio

from cluster.feed import Feed, share
from journal.client import Journal, connect
from synod.local import LocalCluster


class Background(ABC):
    """A journal client in a background thread. It runs a subclass's ``_work`` from creation to ``stop``."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._stopping = threading.Event()
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(cluster,), daemon=True)
        self._thread.start()

    @property
    def is_working(self) -> bool:
        return self._thread.is_alive()

    def stop(self) -> None:
        """Stop and join the thread. Re-raise its exception, if it failed."""
        self._stopping.set()
        self._thread.join()
        error, self._error = self._error, None
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        if error is not None:
            raise error

    @abstractmethod
    async def _work(self, journal: Journal, feed: Feed) -> None: ...

    async def _sleep_or_stop(self, seconds: float) -> bool:
        """Sleep for up to ``seconds``; return True if ``stop`` was called."""
        return await trio.to_thread.run_sync(self._stopping.wait, seconds)

    def _run(self, cluster: LocalCluster) -> None:
        async def connected() -> None:
            async with connect(cluster.endpoints, **cluster.terms) as journal, share(journal) as feed:
                await self._work(journal, feed)

        try:
            trio.run(connected)
        except BaseException as error:
            self._error = error
