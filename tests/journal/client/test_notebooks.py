"""The synchronous client as used in a notebook: opened without ``with``, interrupted, or never closed."""

import gc
import random
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from journal.connection import NotSent, TailMessage
from journal.sync import SyncJournal, SyncTail, connect
from synod.local import LocalCluster

from .fake import FakeCluster


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
def journal(cluster: FakeCluster) -> Iterator[SyncJournal]:
    with connect(cluster.endpoints, connector=cluster, rng=random.Random(1)) as journal:
        yield journal


def clients() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "journal-client"]


def test_close_without_a_with_block_revokes_leases_and_stops_the_client_thread(cluster: FakeCluster) -> None:
    journal = connect(cluster.endpoints, connector=cluster)
    assert journal.put(b"a", b"1") == 1
    with pytest.raises(NotSent, match="closed"), journal.lease(5.0):
        journal.close()
        assert not cluster.journal.leases, "what was held is given back"
        assert not clients()
    with pytest.raises(NotSent, match="closed"):
        journal.get(b"a")
    journal.close()


def test_unreferenced_client_stops_its_thread(cluster: FakeCluster) -> None:
    journal = connect(cluster.endpoints, connector=cluster)
    with journal.tail(0) as tail:
        journal.put(b"a", b"1")
        (thread,) = clients()
        del journal
        gc.collect()
        assert next(tail).last == 1, "who still reads keeps it"
    del tail
    gc.collect()
    thread.join(30)
    assert not thread.is_alive()


@pytest.mark.slow
def test_interpreter_exits_cleanly_with_unclosed_clients(processes: LocalCluster) -> None:
    program = """if True:
        import sys
        from journal.sync import connect
        journal = connect(sys.argv[1])
        other = connect(sys.argv[1])
        print(journal.put(b"notebook", b"") > 0, other.get(b"notebook").value)
        held = journal.lease(60.0)
        other.put(b"notebook/held", b"", lease=held.__enter__().id)
        """
    command = [sys.executable, "-X", "dev", "-W", "error", "-c", program, ",".join(processes.endpoints)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "True b''\n", "")
    with connect(processes.endpoints) as journal:
        assert journal.get(b"notebook/held") is None, "its lease was given back"


def test_keyboard_interrupt_cancels_the_wait_in_the_client_thread(journal: SyncJournal) -> None:
    """A wait that outlived an interrupted notebook cell would consume the next cell's message."""
    main = threading.main_thread().ident
    assert main is not None

    def interrupt() -> None:
        journal.put(b"a", b"1")  # read by the main thread, which then waits for more
        while journal.get(b"read") is None:
            pass
        signal.pthread_kill(main, signal.SIGINT)

    with journal.tail(0, [b"a"]) as tail:
        thread = threading.Thread(target=interrupt)
        with pytest.raises(KeyboardInterrupt):
            thread.start()
            for message in tail:
                if message.commits:
                    journal.put(b"read", b"")
        thread.join()
        revision = journal.put(b"a", b"2")
        assert revision in [
            commit.revision for message in _upto(tail, revision) for commit in message.commits
        ]


def _upto(tail: SyncTail, revision: int) -> Iterator[TailMessage]:
    while tail.revision < revision:
        yield next(tail)
