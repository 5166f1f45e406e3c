"""The drivers that run a node's loop, timers and disk writes, on trio and on asyncio, behave alike."""

import threading
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

import pytest
import trio

from journal.errors import StorageFailed
from journal.node import TrioClock
from journal.node.trio_driver import TrioDriver
from journal.ports import Driver
from journal.rpc import bridge
from journal.rpc.driver import HostDriver
from journal.storage import Write
from journal.storage.memory import MemoryStorage

Case = Callable[[Driver], Awaitable[None]]
PATIENCE_S = 20.0


def by_trio(case: Case) -> None:
    async def main() -> None:
        with trio.fail_after(PATIENCE_S):
            await case(TrioDriver(TrioClock(lambda: 0)))

    trio.run(main)


def by_host(case: Case) -> None:
    async def main() -> None:
        with trio.fail_after(PATIENCE_S):
            await case(HostDriver(bridge.host().loop))

    bridge.run_guest(main)


@pytest.fixture(params=[by_trio, by_host], ids=["trio", "host"])
def drive(request: pytest.FixtureRequest) -> Callable[[Case], None]:
    run: Callable[[Case], None] = request.param
    return run


class Turns:
    """A stand-in for the node's loop that counts its iterations (turns); ``upto`` waits for a given count."""

    def __init__(self) -> None:
        self.count = 0
        self._changed = trio.Event()

    def __call__(self) -> None:
        self.count += 1
        self._changed.set()

    async def upto(self, count: int) -> None:
        while self.count < count:
            await self._changed.wait()
            self._changed = trio.Event()


class GatedStorage(MemoryStorage):
    """A storage whose writes, async or blocking, wait until the test releases them."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = threading.Semaphore(0)
        """Each release lets one write through."""

    async def write(self, writes: Iterable[Write], *, sync: bool) -> None:
        await trio.to_thread.run_sync(self.gate.acquire)
        MemoryStorage.write_now(self, writes, sync=sync)

    def write_now(self, writes: Iterable[Write], *, sync: bool) -> None:
        self.gate.acquire()
        super().write_now(writes, sync=sync)


class FailingStorage(MemoryStorage):
    def write_now(self, writes: Iterable[Write], *, sync: bool) -> None:
        raise StorageFailed("sync failed: EIO")


async def failure(driver: Driver, turn: Callable[[], None]) -> BaseException | None:
    """Return the exception that ``run`` raises, unwrapped if it is in a group of one."""
    try:
        await driver.run(turn)
    except BaseExceptionGroup as group:
        (error,) = group.exceptions
        return error
    except Exception as error:
        return error
    return None


def test_wake_runs_the_nodes_loop_once_even_if_it_is_repeated(drive: Callable[[Case], None]) -> None:
    async def case(driver: Driver) -> None:
        turns = Turns()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run, turns)
            driver.wake()
            await turns.upto(1)
            before = turns.count
            for _ in range(50):
                driver.wake()
            await turns.upto(before + 1)
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            assert turns.count == before + 1
            nursery.cancel_scope.cancel()

    drive(case)


def test_wake_during_an_iteration_of_the_nodes_loop_causes_another_iteration(
    drive: Callable[[Case], None],
) -> None:
    async def case(driver: Driver) -> None:
        turns = Turns()

        def turn() -> None:
            turns()
            if turns.count < 5:
                driver.wake()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run, turn)
            driver.wake()
            await turns.upto(5)
            nursery.cancel_scope.cancel()

    drive(case)


def test_write_is_stored_then_its_callback_runs_and_then_the_nodes_loop(
    drive: Callable[[Case], None],
) -> None:
    async def case(driver: Driver) -> None:
        storage, turns, callbacks = MemoryStorage(), Turns(), []

        def written() -> None:
            callbacks.append((storage.get(b"key"), turns.count))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run, turns)
            driver.wake()
            await turns.upto(1)
            driver.write(storage, [(b"key", b"value")], sync=True, written=written)
            await turns.upto(2)
            assert callbacks == [(b"value", 1)]
            assert storage.unsynced_batches == 0
            nursery.cancel_scope.cancel()

    drive(case)


def test_nodes_loop_keeps_running_while_a_disk_write_is_pending(drive: Callable[[Case], None]) -> None:
    async def case(driver: Driver) -> None:
        storage, turns, written = GatedStorage(), Turns(), trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run, turns)
            driver.wake()
            await turns.upto(1)
            driver.write(storage, [(b"key", b"value")], sync=True, written=written.set)
            for count in (2, 3):
                driver.wake()
                await turns.upto(count)
            assert not written.is_set()
            storage.gate.release()
            await written.wait()
            nursery.cancel_scope.cancel()

    drive(case)


def test_exception_in_the_nodes_loop_stops_the_driver(drive: Callable[[Case], None]) -> None:
    async def case(driver: Driver) -> None:
        turns = 0

        def turn() -> None:
            nonlocal turns
            turns += 1
            driver.wake()
            raise StorageFailed("a record is damaged")

        driver.wake()
        assert isinstance(await failure(driver, turn), StorageFailed)
        assert turns == 1

    drive(case)


def test_failed_write_stops_the_driver_without_running_its_callback(drive: Callable[[Case], None]) -> None:
    async def case(driver: Driver) -> None:
        callbacks: list[int] = []
        turns = Turns()

        def turn() -> None:
            turns()
            if turns.count == 1:
                driver.write(
                    FailingStorage(), [(b"key", b"")], sync=True, written=lambda: callbacks.append(1)
                )

        driver.wake()
        assert isinstance(await failure(driver, turn), StorageFailed)
        assert (callbacks, turns.count) == ([], 1)

    drive(case)


def test_write_in_flight_at_cancellation_completes_and_calls_back(drive: Callable[[Case], None]) -> None:
    """Otherwise a stopping node's final write would follow a gap in its storage."""

    async def case(driver: Driver) -> None:
        storage, turns, callbacks = GatedStorage(), Turns(), []
        ended = trio.Event()

        async with trio.open_nursery() as nursery:

            async def cancelled() -> None:
                with trio.CancelScope() as scope:
                    nursery.start_soon(cancel, scope)
                    await driver.run(turns)
                ended.set()

            async def cancel(scope: trio.CancelScope) -> None:
                await turns.upto(1)
                driver.write(
                    storage,
                    [(b"key", b"value")],
                    sync=True,
                    written=lambda: callbacks.append(storage.get(b"key")),
                )
                scope.cancel()
                for _ in range(20):
                    await trio.lowlevel.checkpoint()
                assert not ended.is_set()
                storage.gate.release()

            driver.wake()
            nursery.start_soon(cancelled)
        assert callbacks == [b"value"]

    drive(case)


def test_cancellation_waits_for_a_write_started_right_after_the_previous_one(
    drive: Callable[[Case], None],
) -> None:
    async def case(driver: Driver) -> None:
        storage, turns, callbacks = GatedStorage(), Turns(), []
        ended = trio.Event()

        def write(number: int) -> None:
            driver.write(storage, [(b"key", b"")], sync=True, written=lambda: callbacks.append(number))

        def turn() -> None:
            turns()
            if turns.count <= 2:
                write(turns.count)

        async def let_through(scope: trio.CancelScope) -> None:
            await turns.upto(1)
            storage.gate.release()
            await turns.upto(2)  # the second batch is under way
            scope.cancel()
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            assert (callbacks, ended.is_set()) == ([1], False)
            storage.gate.release()

        async with trio.open_nursery() as nursery:
            driver.wake()
            with trio.CancelScope() as scope:
                nursery.start_soon(let_through, scope)
                await driver.run(turn)
            ended.set()
        assert callbacks == [1, 2]

    drive(case)


def test_new_alarm_replaces_the_pending_one(drive: Callable[[Case], None]) -> None:
    async def case(driver: Driver) -> None:
        rung: list[str] = []
        done = trio.Event()

        def ring(name: str) -> None:
            rung.append(name)
            if len(rung) == 1:
                driver.set_timer(3_600, partial(ring, "never"))
                driver.set_timer(0.0, partial(ring, "second"))
            else:
                done.set()

        async with trio.open_nursery() as nursery:
            driver.set_timer(0.0, partial(ring, "replaced"))
            driver.set_timer(0.001, partial(ring, "first"))
            nursery.start_soon(driver.run, lambda: None)
            await done.wait()
            nursery.cancel_scope.cancel()
        assert rung == ["first", "second"]

    drive(case)


def test_delayed_wake_is_not_held_up_by_a_later_one_that_was_requested_before(
    drive: Callable[[Case], None],
) -> None:
    async def case(driver: Driver) -> None:
        turns = Turns()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(driver.run, turns)
            driver.wake()
            await turns.upto(1)
            driver.wake_in(3_600)
            driver.wake_in(0.001)
            await turns.upto(2)
            nursery.cancel_scope.cancel()

    drive(case)
