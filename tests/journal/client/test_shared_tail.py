"""A tail shared between threads, simulated here by tasks on virtual time."""

from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from journal.client import TailMessage
from journal.client.facade import TailFacade
from journal.client.tails import Tail
from journal.errors import Unavailable


def shared(before=lambda: None, after=lambda: None):
    """Return a tail and its thread-safe wrapper. ``before`` and ``after`` run around each of its waits."""

    async def run(_thread, function, *arguments):
        before()
        result = await function(*arguments)
        after()
        return result

    tail = Tail(Mock(), Mock(), 0, (), False)
    return tail, TailFacade(tail, Mock(run=run))


def message(revision):
    return TailMessage(first=revision, last=revision, commits=(), current=revision)


async def test_tail_read_keeps_its_deadline_when_another_thread_takes_the_arriving_message(autojump_clock):
    tail, facade = shared(after=lambda: tail.take())

    async def send():
        await trio.sleep(6)
        await tail._send.send(message(1))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        assert await facade._next(tail.take, 10) is None
        assert trio.current_time() == 10


async def test_tail_read_still_times_out_when_the_only_message_goes_to_another_waiting_thread(autojump_clock):
    tail, facade = shared(before=lambda: tail._send.send_nowait(message(1)))
    async with trio.open_nursery() as nursery:

        async def other():
            async with facade._waiting:
                await trio.sleep(1)
                await tail.arrival()
                tail.take()

        nursery.start_soon(other)
        await wait_all_tasks_blocked()
        with trio.fail_after(60):
            assert await facade._next(tail.take, 10) is None


async def test_polling_with_zero_timeout_sees_each_message_and_the_close(autojump_clock):
    tail, facade = shared()
    assert await facade._next(tail.take, 0) is None
    tail._send.send_nowait(message(1))
    assert await facade._next(tail.take, 0) == message(1)
    tail._send.close()
    with pytest.raises(Unavailable, match="closed"):
        await facade._next(tail.take, 0)
