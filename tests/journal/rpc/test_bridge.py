"""Trio and asyncio in one process: results, errors, cancellation and shutdown on both sides."""

import asyncio
import logging
import os
import signal
import threading
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
import sniffio
import trio
import trio.testing

from journal.errors import Unavailable
from journal.rpc import bridge
from journal.rpc.bridge import AsyncioSide, AsyncioThread, run_guest


@pytest.fixture(autouse=True)
def nothing_is_logged(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail on any logged warning, such as asyncio's 'Task exception was never retrieved'."""
    with caplog.at_level(logging.WARNING):
        yield
    assert caplog.records == []


inline_and_threaded = pytest.mark.parametrize("inline", [True, False], ids=["inline", "threaded"])


# -- guest mode -----------------------------------------------------------------------


@inline_and_threaded
def test_run_guest_returns_the_result_of_the_trio_main_function(inline: bool) -> None:
    async def main(word: str) -> str:
        await trio.lowlevel.checkpoint()
        return word

    assert run_guest(main, "done", inline=inline) == "done"


@inline_and_threaded
def test_run_guest_raises_the_exception_of_the_trio_main_function(inline: bool) -> None:
    async def main() -> None:
        raise ValueError("on purpose")

    with pytest.raises(ValueError, match="on purpose"):
        run_guest(main, inline=inline)


@inline_and_threaded
def test_all_of_trio_works_in_guest_mode(inline: bool) -> None:
    """Timers, nurseries, threads and sockets all wake trio when it runs as a guest."""

    async def main() -> list[str]:
        received: list[str] = []

        async def worker(send: trio.MemorySendChannel[str]) -> None:
            async with send:
                await trio.sleep(0.01)
                await send.send(await trio.to_thread.run_sync(lambda: "thread"))

        async def echo(stream: trio.SocketStream) -> None:
            await stream.send_all(await stream.receive_some(10))

        send, receive = trio.open_memory_channel[str](0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker, send)
            received.extend([item async for item in receive])
            listeners = await nursery.start(partial(trio.serve_tcp, echo, 0, host="127.0.0.1"))
            async with await trio.testing.open_stream_to_socket_listener(listeners[0]) as client:
                await client.send_all(b"socket")
                received.append((await client.receive_some(10)).decode())
            nursery.cancel_scope.cancel()
        with trio.move_on_after(0.01) as scope:
            await trio.sleep_forever()
        assert scope.cancelled_caught
        return received

    assert run_guest(main, inline=inline) == ["thread", "socket"]


@inline_and_threaded
def test_no_wakeup_is_lost_when_events_coincide(inline: bool) -> None:
    """Sockets, host calls, timers and threads at once; a lost wakeup makes the test hang."""

    async def main() -> None:
        loop = bridge.host().loop

        async def play(number: int, mine: trio.socket.SocketType) -> None:
            for step in range(100):
                assert await mine.recv(1) == b"x"
                if (number + step) % 3 == 0:
                    event = trio.Event()
                    loop.call_soon(event.set)
                    await event.wait()
                if (number + step) % 7 == 0:
                    await trio.sleep(0.0001)
                if (number + step) % 11 == 0:
                    await trio.to_thread.run_sync(int)
                if (number + step) % 2 == 0 or step == 99:
                    await mine.send(b"x")
                else:  # after trio's next step, so that host and guest notice it in one loop iteration
                    loop.call_later(0, os.write, mine.fileno(), b"x")

        async def pair(number: int) -> None:
            left, right = trio.socket.socketpair()
            with left, right:
                async with trio.open_nursery() as players:
                    players.start_soon(play, number, left)
                    players.start_soon(play, number + 1, right)
                    await left.send(b"x")

        await trio.sleep(0.01)  # once the guest has waited, the host loop polls for its I/O
        async with trio.open_nursery() as nursery:
            for number in range(20):
                nursery.start_soon(pair, number)

    with_deadline(main, inline)


def with_deadline(main: Any, inline: bool) -> None:
    async def bounded() -> None:
        with trio.fail_after(20):
            await main()

    run_guest(bounded, inline=inline)


@inline_and_threaded
def test_asyncio_code_wakes_a_trio_task_by_setting_its_event_directly(inline: bool) -> None:
    """Set a trio event from asyncio code in the same thread, as gRPC handlers do."""

    async def main() -> None:
        loop = bridge.host().loop
        for _ in range(100):
            event = trio.Event()
            loop.call_soon(event.set)
            await event.wait()
        token = trio.lowlevel.current_trio_token()
        event = trio.Event()
        threading.Thread(target=lambda: token.run_sync_soon(event.set)).start()
        await event.wait()

    run_guest(main, inline=inline)


@inline_and_threaded
def test_trio_code_wakes_an_asyncio_task_by_resolving_its_future_directly(inline: bool) -> None:
    """Resolve an asyncio future from trio code, as the node's callbacks do."""

    async def main() -> int:
        side = bridge.host()

        async def wait_for(future: asyncio.Future[int]) -> int:
            return await future

        future: asyncio.Future[int] = side.loop.create_future()
        result = 0

        async def ask() -> None:
            nonlocal result
            result = await side.run(wait_for, future)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await trio.testing.wait_all_tasks_blocked()
            future.set_result(7)
        return result

    assert run_guest(main, inline=inline) == 7


def test_installed_trio_supports_guest_mode_without_an_io_thread() -> None:
    """Fails if a new trio lacks the internals that the inline guest needs; the threaded one still works."""

    async def main() -> bool:
        readers = _reader_callbacks(bridge.host().loop)
        return any(isinstance(getattr(reader, "__self__", None), bridge._InlineGuest) for reader in readers)

    assert run_guest(main)


def _reader_callbacks(loop: asyncio.AbstractEventLoop) -> list[object]:
    selector = loop._selector  # type: ignore[attr-defined]  # the test looks inside on purpose
    return [key.data[0]._callback for key in selector.get_map().values() if key.data[0] is not None]


@inline_and_threaded
def test_interrupt_cancels_main_and_is_raised_when_it_has_ended(inline: bool) -> None:
    cleaned = []

    async def main() -> None:
        try:
            os.kill(os.getpid(), signal.SIGINT)
            await trio.sleep_forever()
        finally:
            cleaned.append(True)

    with pytest.raises(KeyboardInterrupt):
        run_guest(main, inline=inline)
    assert cleaned == [True]


@inline_and_threaded
def test_trio_main_function_can_receive_signals_under_run_guest(inline: bool) -> None:
    async def main() -> int:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            os.kill(os.getpid(), signal.SIGTERM)
            async for number in signals:
                return number
        raise AssertionError

    assert run_guest(main, inline=inline) == signal.SIGTERM


@inline_and_threaded
def test_sniffio_detects_the_right_library_on_each_side(inline: bool) -> None:
    async def name() -> str:
        return sniffio.current_async_library()

    async def main() -> list[str]:
        return [await bridge.host().run(name), sniffio.current_async_library()]

    assert run_guest(main, inline=inline) == ["asyncio", "trio"]


def test_host_is_available_only_inside_run_guest() -> None:
    with pytest.raises(RuntimeError, match="not inside run_guest"):
        bridge.host()

    async def main() -> bool:
        return bridge.host().same_thread

    assert run_guest(main)
    with pytest.raises(RuntimeError, match="not inside run_guest"):
        bridge.host()


def test_run_guest_can_be_called_twice_in_one_process() -> None:
    async def main() -> None:
        await trio.sleep(0.001)

    run_guest(main)
    run_guest(main)


# -- calls from trio to asyncio, in both arrangements -------------------------------------


class Arrangement:
    """Runs a trio main with an asyncio side, as a guest or with a second thread."""

    def __init__(self, kind: str) -> None:
        self.kind = kind

    def run(self, main: object) -> object:
        if self.kind == "guest":

            async def as_guest() -> object:
                return await main(bridge.host())  # type: ignore[operator]

            return run_guest(as_guest)

        async def with_thread() -> object:
            side = AsyncioThread.acquire()
            try:
                return await main(side)  # type: ignore[operator]
            finally:
                await trio.to_thread.run_sync(AsyncioThread.release)

        return trio.run(with_thread)


@pytest.fixture(params=["guest", "thread"])
def arrangement(request: pytest.FixtureRequest) -> Arrangement:
    return Arrangement(request.param)


def test_call_from_trio_to_asyncio_passes_on_the_result_or_exception(arrangement: Arrangement) -> None:
    async def double(number: int) -> int:
        await asyncio.sleep(0)
        return 2 * number

    async def fail() -> None:
        raise ValueError("in asyncio")

    async def main(side: AsyncioSide) -> None:
        assert await side.run(double, 21) == 42
        with pytest.raises(ValueError, match="in asyncio"):
            await side.run(fail)

    arrangement.run(main)


def test_concurrent_calls_from_trio_to_asyncio_all_return_their_results(arrangement: Arrangement) -> None:
    async def after(seconds: float, number: int) -> int:
        await asyncio.sleep(seconds)
        return number

    async def main(side: AsyncioSide) -> None:
        results = []

        async def one(number: int) -> None:
            results.append(await side.run(after, 0.001 * (number % 3), number))

        async with trio.open_nursery() as nursery:
            for number in range(50):
                nursery.start_soon(one, number)
        assert sorted(results) == list(range(50))

    arrangement.run(main)


def test_cancelled_call_returns_only_after_its_asyncio_task_has_ended(arrangement: Arrangement) -> None:
    steps: list[str] = []
    started = threading.Event()

    async def linger() -> None:
        steps.append("started")
        started.set()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            await asyncio.sleep(0.01)
            steps.append("ended")

    async def main(side: AsyncioSide) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(side.run, linger)
            await trio.to_thread.run_sync(started.wait)
            nursery.cancel_scope.cancel()
        assert steps == ["started", "ended"]

    arrangement.run(main)


def test_call_cancelled_before_it_began_never_runs(arrangement: Arrangement) -> None:
    ran = []

    def work():
        ran.append(True)  # not in the coroutine, where a cancellation that follows could still prevent it
        return asyncio.sleep(0)

    async def main(side: AsyncioSide) -> None:
        with trio.CancelScope() as scope:
            scope.cancel()
            await side.run(work)
        assert scope.cancelled_caught
        await side.run(asyncio.sleep, 0)

    arrangement.run(main)
    assert not ran


def test_exception_during_cancellation_is_dropped_without_logging(arrangement: Arrangement) -> None:
    async def fail_on_cancel() -> None:
        try:
            await asyncio.get_running_loop().create_future()
        except asyncio.CancelledError:
            raise ValueError("while being cancelled") from None

    async def main(side: AsyncioSide) -> None:
        with trio.move_on_after(0.02) as scope:
            await side.run(fail_on_cancel)
        assert scope.cancelled_caught

    arrangement.run(main)


def test_call_whose_asyncio_task_is_cancelled_raises_unavailable(arrangement: Arrangement) -> None:
    async def cancel_myself() -> None:
        task = asyncio.current_task()
        assert task is not None
        task.cancel()
        await asyncio.sleep(1)

    async def main(side: AsyncioSide) -> None:
        with pytest.raises(Unavailable, match="closed"):
            await side.run(cancel_myself)

    arrangement.run(main)


# -- the second thread --------------------------------------------------------------------


async def test_asyncio_thread_is_shared_and_ends_when_its_last_user_releases_it() -> None:
    first = AsyncioThread.acquire()
    second = AsyncioThread.acquire()
    assert first is second
    assert any(thread.name == "synod-asyncio" for thread in threading.enumerate())
    AsyncioThread.release()
    await second.run(asyncio.sleep, 0)
    await trio.to_thread.run_sync(AsyncioThread.release)
    assert not any(thread.name == "synod-asyncio" for thread in threading.enumerate())
    with pytest.raises(Unavailable, match="closed"):
        await first.run(asyncio.sleep, 0)


async def test_posted_callback_runs_in_the_asyncio_loops_thread() -> None:
    side = AsyncioThread.acquire()
    try:
        where: list[int] = []

        def note() -> None:
            where.append(threading.get_ident())

        side.post(note)
        await side.run(asyncio.sleep, 0)
        assert where and where[0] != threading.get_ident()
        assert not side.same_thread
    finally:
        await trio.to_thread.run_sync(AsyncioThread.release)
