"""Recipe behaviour specific to ``journal.sync``; ``test_three_clients`` covers the rest."""

import random
import signal
import threading
import time
from collections.abc import Iterator

import pytest

from journal import recipes
from journal.connection import TailMessage
from journal.recipes import LeaseLost
from journal.sync import SyncJournal, connect

from .fake import FakeCluster


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
def journal(cluster: FakeCluster) -> Iterator[SyncJournal]:
    with connect(cluster.endpoints, connector=cluster, rng=random.Random(1)) as journal:
        yield journal


def test_lost_lock_raises_at_the_end_of_the_block(journal: SyncJournal, cluster: FakeCluster) -> None:
    with pytest.raises(LeaseLost), recipes.lock(journal, b"job", ttl_s=1.0) as held:
        cluster.journal.leases.clear()
        deadline = time.monotonic() + 30
        while held.lease.sure:
            assert time.monotonic() < deadline


def test_keyboard_interrupt_removes_the_lock_waiter(journal: SyncJournal) -> None:
    """A waiter left by an interrupted notebook cell would get the lock later, and hold it until closed."""
    main = threading.main_thread().ident
    assert main is not None
    seen: list[TailMessage] = []

    def interrupt() -> None:
        with journal.tail(0, [b"job/line/"]) as tail:
            while sum(len(message.commits) for message in seen) < 2:
                seen.append(next(tail))
        signal.pthread_kill(main, signal.SIGINT)

    with recipes.lock(journal, b"job") as held:
        thread = threading.Thread(target=interrupt)
        thread.start()
        with pytest.raises(KeyboardInterrupt), recipes.lock(journal, b"job"):
            raise AssertionError
        thread.join()
        assert [key for key, _record in journal.scan(b"job/line/", b"job/line0").items] == [held.key]
