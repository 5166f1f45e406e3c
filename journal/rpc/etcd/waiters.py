"""What a node remembers of its Lock and Campaign calls, so that those that fail leave no key behind."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.server.edge import Edge

DISMISS_S: Final = 2.0
"""How long a node that stops waits for its waiters' keys to be deleted. There may be no leader."""
DISMISS_POLL_S: Final = 0.01
GIVEN_UP_KEYS_MAX, GIVEN_UP_VERSIONS_MAX = 1_024, 256


class GivenUp:
    """Which versions of a key were put by this node's calls that have given up. If all were, no call holds
    the lock through it. Only the keys of repeated calls stay here, and the oldest are forgotten."""

    def __init__(self) -> None:
        self._versions: dict[tuple[bytes, int], set[int]] = {}

    def add(self, own: pb.KeyValue) -> int:
        """Add the version ``own``. Return the highest one that is given up if all before it are, else 0."""
        versions = self._versions.setdefault((own.key, own.create_revision), set())
        if len(self._versions) > GIVEN_UP_KEYS_MAX:
            del self._versions[next(iter(self._versions))]
        if own.version <= GIVEN_UP_VERSIONS_MAX:
            versions.add(own.version)
        return len(versions) if len(versions) == max(versions, default=0) else 0

    def forget(self, own: pb.KeyValue) -> None:
        self._versions.pop((own.key, own.create_revision), None)


class Waiters:
    """The calls that wait at this node, and the tasks that delete the keys of those that have failed."""

    def __init__(self) -> None:
        self.given_up = GivenUp()
        self._waiting: set[asyncio.Timeout] = set()
        self._leaving: set[asyncio.Task[None]] = set()
        self._is_dismissed = False

    @asynccontextmanager
    async def waiting(self) -> AsyncIterator[None]:
        """Run a call until ``dismiss``, which makes it raise ``Unavailable``."""
        if self._is_dismissed:
            raise Edge.stopping()
        self._waiting.add(limit := asyncio.timeout(None))
        try:
            async with limit:
                yield
        except TimeoutError:
            raise Edge.stopping() from None
        finally:
            self._waiting.discard(limit)

    def leave(self, deletion: Coroutine[Any, Any, None]) -> None:
        """Run a ``deletion`` in a task that outlives its call."""
        self._leaving.add(task := asyncio.create_task(deletion))
        task.add_done_callback(self._leaving.discard)

    async def dismiss(self) -> None:
        """Fail all calls, now and later, and wait a little until their keys are gone."""
        if not self._is_dismissed:
            self._is_dismissed = True
            for limit in self._waiting:
                limit.reschedule(0)
        with suppress(TimeoutError):
            async with asyncio.timeout(DISMISS_S):
                while self._waiting or self._leaving:  # noqa: ASYNC110  # once in a node's life
                    await asyncio.sleep(DISMISS_POLL_S)
