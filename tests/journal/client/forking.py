"""A program that forks in every state of its clients: ``forking.py ENDPOINTS PREFIX``. It prints "ok"."""

import asyncio
import contextvars
import gc
import multiprocessing
import os
import random
import signal
import sys
import threading
import warnings

import trio

from journal import aio, client, recipes, sync
from journal.client import client_thread
from journal.connection import NotSent
from journal.errors import RevisionInFuture
from journal.offers import Put

warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
ENDPOINTS, PREFIX = sys.argv[1], sys.argv[2].encode()
FORK = multiprocessing.get_context("fork")
os.register_at_fork(after_in_child=lambda: signal.alarm(120))  # a child that hangs does not outlive the test


def in_child(function):
    child = FORK.Process(target=function, daemon=True)
    child.start()
    child.join(60)
    assert child.exitcode == 0, (function, child.exitcode)


def own():
    with sync.connect(ENDPOINTS) as journal:
        journal.put(PREFIX + b"own", b"")


def own_under_trio():
    async def main():
        async with client.connect(ENDPOINTS) as journal:
            await journal.put(PREFIX + b"trio", b"")

    trio.run(main)


def fails():
    journal.get(b"a", at=10**9)


# Closed before the fork. With SYNOD_TRANSPORT=grpcio, the trio client has started grpcio's threads.
own()
gc.disable()
own_under_trio()
in_child(gc.collect)
gc.enable()
in_child(own)
in_child(own_under_trio)


# A trio client is open in another thread.
async def stay_open():
    async with client.connect(ENDPOINTS) as journal:
        await journal.revision()
        is_open.set()
        await trio.to_thread.run_sync(may_close.wait)


is_open, may_close = threading.Event(), threading.Event()
threading.Thread(target=trio.run, args=(stay_open,), daemon=True).start()
is_open.wait()
in_child(lambda: sys.exit(len(os.listdir("/proc/self/task")) - 1))  # noqa: PTH208  (no thread of grpcio's)
in_child(own_under_trio)
may_close.set()

patient = client.ClientConfig(timeout_s=60, attempt_timeout_s=60, tail_silence_max_s=200)
journal, awaited = sync.connect(ENDPOINTS, config=patient, rng=random.Random(PREFIX)), aio.connect(ENDPOINTS)
asyncio.run(awaited.put(PREFIX + b"aio", b""))
with recipes.lock(journal, PREFIX + b"lock", ttl_s=200) as held, journal.tail(keys=[PREFIX + b"id"]) as tail:
    seen = journal.put(PREFIX + b"id", b"parent")

    def inherited():
        assert journal.seen >= seen
        journal.put(PREFIX + b"id", b"child")
        asyncio.run(awaited.put(PREFIX + b"aio", b""))
        try:
            next(tail)
        except NotSent as error:
            assert "before a fork" in str(error)
        else:
            raise AssertionError("the parent's tail")
        in_grandchild = os.fork()
        if not in_grandchild:
            os._exit(0 if journal.put(PREFIX + b"id", b"grandchild") else 1)
        assert os.waitpid(in_grandchild, 0)[1] == 0
        journal.close()

    in_child(inherited)
    in_child(lambda: journal.put(PREFIX + b"id", b"sibling"))
    in_child(own)
    in_child(journal.close)
    if not (pid := os.fork()):
        sys.exit(0)  # unwinds both ``with`` blocks, then runs the interpreter's exit handlers
    assert os.waitpid(pid, 0)[1] == 0

    commits = [next(tail.commits()) for _ in range(4)]
    assert len({commit.client for commit in commits}) == 4
    journal.offer(held.fenced(Put(PREFIX + b"fenced", b"")))
    assert journal.counters.tail_resumptions == 0, "the parent's connections are unharmed"

    after_release = contextvars.copy_context()


def write_late():
    try:
        after_release.run(journal.put, PREFIX + b"late", b"")
    except recipes.LeaseLost:
        return
    raise AssertionError("a child of the lock's block has written without the lock")


in_child(write_late)

recipes.enqueue(journal, PREFIX + b"queue", b"item")
with recipes.take(journal, PREFIX + b"queue", ttl_s=200) as job:
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0
        assert journal.get(job.held.key) is not None
if not pid:  # it has left the block without an error
    os._exit(0)

# While the client's thread holds a lock that the child needs.
lock, is_holding, has_forked = threading.Lock(), threading.Event(), threading.Event()
client_thread.FORK_TIMEOUT_S = 60


async def busy(_journal):
    with lock:
        is_holding.set()
        while not trio.lowlevel.current_statistics().run_sync_soon_queue_size and not has_forked.is_set():
            pass  # until the fork handler asks this thread to pause


os.register_at_fork(after_in_parent=has_forked.set)
caller = threading.Thread(target=journal.call, args=(busy,))
caller.start()
is_holding.wait()
in_child(lambda: sys.exit(lock.locked()))
caller.join()

with FORK.Pool(1) as pool:
    try:
        pool.apply_async(fails).get(60)
    except RevisionInFuture as error:
        assert error.asked == 10**9
        print("ok")
