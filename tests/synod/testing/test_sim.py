"""The fixture ``synod_sim``: its faults, its reports, and what it refuses."""

import ast
import asyncio
import itertools
import os
import random
import re
import secrets
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from journal import recipes
from journal.client import fences
from journal.client.reads import Reads
from journal.errors import JournalError
from synod.testing.sim import determinism, guard, seeds
from synod.testing.sim.seeds import SimulationFailed, Simulator
from tests.harness.sets import long

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
TUTORIAL = (ROOT / "docs/tutorials/test-your-application.md").read_text()
COUNTER, COUNTER_FIX, GUESTS = re.findall(
    r"```python\n(.*?)```", TUTORIAL.split("## Find rare bugs in the simulator")[1], re.DOTALL
)[:3]
[REGISTRATION] = re.findall(
    r"```python\n(.*?)```", (ROOT / "docs/reference/testing.md").read_text(), re.DOTALL
)
simulate = Simulator("pytest")


def run_test_in(source, simulator):
    names = {}
    exec(source, names)
    [test] = [value for name, value in names.items() if name.startswith("test_")]
    test(simulator)


def with_client(client):
    return lambda sim: sim.run(client)


# -- the tutorial ------------------------------------------------------------------------------------


def test_the_tutorials_blind_retry_fails_and_the_printed_command_repeats_it(tmp_path):
    def report(command, hash_seed):
        variables = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
        command = [sys.executable, "-m", *command, "-p", "synod.testing.plugin", "--tb=short"]
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
        assert done.returncode == 1, done.stdout + done.stderr
        return re.search(r"seed \d+ failed.*?repeat it: PYTHONHASHSEED=\d (.*?)\n", done.stdout, re.DOTALL)

    (tmp_path / "test_counter.py").write_text(COUNTER)
    first = report(["pytest", "test_counter.py"], "1")
    assert first[0].splitlines()[0] in TUTORIAL
    assert f"repeat it: {first[1]}\n" in TUTORIAL
    lines = first[0].replace("HASHSEED=1", "HASHSEED=2").splitlines()
    again, shown = report(shlex.split(first[1]), "2")[0].splitlines(), seeds.FAULTS_SHOWN + 1
    assert re.search(r"replies to client-\d are lost|is paused|are delayed", "\n".join(again))
    assert (again[0], again[-shown:]) == (lines[0], lines[-shown:])
    assert f"and {len(again) - len(lines) + 1} before these" in lines[-shown - 1]


def test_the_seed_that_finds_the_tutorials_blind_retry_passes_with_its_fix():
    simulator = Simulator("pytest", seed=int(re.search(r"--synod-seed=(\d+)", TUTORIAL)[1]))
    with pytest.raises(SimulationFailed, match="failed: AssertionError"):
        run_test_in(COUNTER, simulator)
    run_test_in(COUNTER + COUNTER_FIX, simulator)


def test_the_tutorials_guest_is_lost_only_without_the_locks_fence(monkeypatch):
    simulator = Simulator("pytest", seed=30)
    run_test_in(GUESTS, simulator)
    monkeypatch.setattr(fences, "with_fences", lambda offer, _fences: offer)
    with pytest.raises(SimulationFailed, match="failed: AssertionError"):
        run_test_in(GUESTS, simulator)


@pytest.mark.long
@pytest.mark.parametrize("source", [COUNTER + COUNTER_FIX, GUESTS], ids=["retry", "lock"])
def test_the_tutorials_fixes_pass_with_every_seed(source):
    run_test_in(source, simulate)


# -- schedulers, faults and the history --------------------------------------------------------------


def everywhere_with(fill_free):
    """Return a scenario in which two copies of a scheduler must give each matching instance one task."""

    async def scenario(sim):
        async def everywhere(journal):
            async with sim.open_scheduler("everywhere", journal) as scheduler:
                async for _state in scheduler.changes():
                    await fill_free(scheduler, scheduler.instances("attribute:rack == r1"))
                    if len(scheduler.tasks()) == 2:
                        return

        await eval(compile(REGISTRATION, "testing.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), {"sim": sim})
        for name, rack in ("a", "r1"), ("b", "r1"), ("c", "r2"):
            await sim.add_instance(name, attributes={"rack": rack})
        with trio.move_on_after(90):
            await sim.run(everywhere, everywhere)
        async with sim.open_scheduler("everywhere", sim.journal) as scheduler:
            assert sorted(task.instance for task in scheduler.state.tasks("default")) == ["a", "b"]

    return scenario


@pytest.mark.parametrize("seed", [6, long(None)])
def test_the_tutorials_scheduler_places_each_task_once(seed):
    """With seed 6 an offer of each copy times out, and no later change wakes them."""

    async def fill_free(scheduler, instances):
        for instance in instances:
            if scheduler.is_free(instance):
                await scheduler.fill(instance, scheduler.definition("logs"), on=instance)

    Simulator("pytest", seed=seed)(everywhere_with(fill_free), seeds=50)


def test_a_scheduler_that_acts_on_an_earlier_state_is_caught():
    async def fill_free(scheduler, instances):
        used = {task.instance for task in scheduler.tasks().values()}
        for instance in sorted({*instances} - used):
            await scheduler.fill(f"copy-{len(scheduler.tasks())}", scheduler.definition("logs"), on=instance)

    with pytest.raises(SimulationFailed, match=r"\['a', 'b', 'b'\]"):
        simulate(everywhere_with(fill_free))


def test_a_frozen_tree_of_tasks_runs_no_code_while_others_do():
    ticks = {"frozen": [], "free": []}

    async def tick(name):
        for _ in range(3):
            await trio.sleep(1)
            ticks[name].append(trio.current_time())

    async def main():
        freezer = determinism.Freezer()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tick, "free")
            with freezer.enclosing():
                nursery.start_soon(tick, "frozen")
            await trio.sleep(1.5)
            freezer.freeze()
            await trio.sleep(10)
            freezer.thaw()

    determinism.run(1, main)
    assert ticks == {"frozen": [1, 11.5, 12.5], "free": [1, 2, 3]}


def test_clients_are_paused_and_can_be_cancelled_meanwhile():
    gaps = []

    async def client(journal):
        async def tick():
            while True:
                began = trio.current_time()
                await trio.sleep(0.5)
                gaps.append(trio.current_time() - began)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(tick)
            while True:
                with suppress(JournalError):
                    await journal.get(b"a")
                    await journal.put(b"a", b"")
                await trio.sleep(0.3)

    async def scenario(sim):
        with trio.move_on_after(6) as scope:
            await sim.run(client)
        assert trio.current_time() < scope.deadline + 0.1
        await sim.journal.compact(await sim.journal.put(b"a", b"1"))

    simulate(scenario, seeds=4)
    assert max(gaps) > 1


def test_a_wrong_read_is_found_in_the_history(monkeypatch):
    async def get_many(self, *arguments):
        reply = await original(self, *arguments)
        return reply._replace(records=[None] * len(reply.records))

    async def client(journal):
        await journal.get(b"a", timeout_s=None)

    async def scenario(sim):
        await sim.journal.put(b"a", b"1")
        await sim.run(client)

    original = Reads.get_many
    monkeypatch.setattr(Reads, "get_many", get_many)
    with pytest.raises(SimulationFailed, match=r"(?s)the history shows a bug in Synod.*client-1"):
        simulate(scenario, seeds=1)


@pytest.mark.parametrize("nodes", [1, long(2), long(5)])
def test_results_come_in_the_order_of_the_clients_and_random_is_seeded(nodes):
    async def write(journal):
        with suppress(JournalError):
            await journal.put(b"a", random.randbytes(4))
        return "write"

    async def idle(_journal):
        return "idle"

    async def scenario(sim):
        for _ in range(2):
            assert await sim.run(write, idle) == ["write", "idle"]

    Simulator("pytest", nodes=nodes)(scenario, seeds=3)


def test_recipes_and_the_systems_randomness_repeat_with_the_seed():
    drawn, real_urandom = [], os.urandom

    async def client(journal):
        with suppress(JournalError):
            await recipes.enqueue(journal, b"queue", b"item")
            async with recipes.take(journal, b"queue"), recipes.semaphore(journal, b"permits", 2):
                await recipes.count(journal, b"count")
            async with recipes.double_barrier(journal, b"barrier", 1):
                pass

    async def scenario(sim):
        drawn.append((uuid.uuid4(), secrets.token_hex()))
        await sim.run(client)

    simulate(scenario, seeds=2)
    assert drawn[0] == drawn[1] != drawn[2] == drawn[3]
    assert os.urandom is random._urandom is real_urandom


def test_a_repeated_seed_shows_the_events_that_were_left_out(monkeypatch):
    async def fails(_journal):
        raise KeyError

    monkeypatch.setattr(seeds, "FAULTS_SHOWN", 1)
    with pytest.raises(SimulationFailed, match=r"events:\n.* 1 before these.*\n.*HEALED"):
        simulate(with_client(fails))
    with pytest.raises(SimulationFailed, match=r"events:\n.*leader.elected.*\n.*HEALED"):
        Simulator("pytest", seed=1)(with_client(fails))


# -- what cannot be simulated --------------------------------------------------------------------------


def test_code_that_is_not_deterministic_is_reported():
    numbers = itertools.count()
    with pytest.raises(SimulationFailed, match=r"(?s)not deterministic.*'value': '0'.*'value': '1'"):
        simulate(lambda sim: sim.journal.put(b"a", b"%d" % next(numbers)))


def test_a_difference_at_the_end_of_a_long_value_is_shown():
    numbers = itertools.count()
    with pytest.raises(SimulationFailed, match=r"first: .*xx0.*\n.*second: .*xx1"):
        simulate(lambda sim: sim.journal.put(b"a", b"x" * 1000 + b"%d" % next(numbers)))


async def sleeps(_journal):
    with suppress(Exception):
        time.sleep(1000)  # noqa: ASYNC251


async def starts_a_thread(_journal):
    await trio.to_thread.run_sync(threading.Event().wait)


async def reads_a_socket(_journal):
    left, right = trio.socket.socketpair()
    with left, right:
        await left.recv(1)


async def blocks(_journal):
    left, right = socket.socketpair()
    with left, right:
        left.recv(1)


async def spins(_journal):
    while True:
        with suppress(Exception):
            sum(range(1000))


async def never_ends(_journal):
    await trio.sleep_forever()


@pytest.mark.parametrize(
    ("client", "limit", "message"),
    [
        (sleeps, None, "time.sleep cannot be simulated"),
        (starts_a_thread, None, "a thread cannot be simulated"),
        (reads_a_socket, None, "real I/O cannot be simulated"),
        (blocks, (guard, "BLOCKED_SAMPLES_MAX", 5), "blocked on real I/O"),
        (spins, (guard, "CPU_S_MAX", 0.3), "does a loop never sleep"),
        (never_ends, (seeds, "VIRTUAL_S_MAX", 5), "still runs after 5 virtual s: stop endless clients"),
    ],
)
def test_code_that_would_hang_gets_an_error(client, limit, message, monkeypatch):
    if limit:
        monkeypatch.setattr(*limit)
    with pytest.raises(SimulationFailed, match=f"seed 1 failed: .*{message}"):
        simulate(with_client(client))


def test_the_guard_does_not_interrupt_its_own_clean_up(monkeypatch):
    set_event = threading.Event.set

    def signalled(event):
        signal.raise_signal(signal.SIGURG)
        set_event(event)

    def overruns():
        watcher._symptom = "too slow"
        monkeypatch.setattr(threading.Event, "set", signalled)

    watcher = guard.Guard()
    watcher.run(overruns)
    assert watcher.error is None


@pytest.mark.parametrize("call", [lambda: asyncio.sleep(1), asyncio.gather, asyncio.TaskGroup().__aenter__])
def test_asyncio_code_gets_a_hint(call):
    with pytest.raises(SimulationFailed, match=r"cannot simulate asyncio.*connect_asyncio"):
        simulate(with_client(lambda _journal: call()))


def test_bad_arguments_are_named():
    with pytest.raises(ValueError, match="seeds: expected a positive number, got 0"):
        simulate(never_ends, seeds=0)
    with pytest.raises(ValueError, match="nodes: expected a number"):
        Simulator("pytest", nodes=0)
    with pytest.raises(TypeError, match="expected an async function"):
        simulate(never_ends(None))
    with pytest.raises(SimulationFailed, match="expected async functions that take a journal"):
        simulate(with_client(None))


def test_a_missing_async_or_await_is_named():
    def blocking(_):
        pass

    async def forgets(sim):
        sim.run(never_ends).close()

    for scenario in blocking, with_client(blocking):
        with pytest.raises(SimulationFailed, match="expected an async function, got blocking"):
            simulate(scenario)
    with pytest.raises(SimulationFailed, match="ran nothing: write `await"):
        simulate(forgets, seeds=1)


async def test_an_async_test_is_told_not_to_be_one():
    with pytest.raises(RuntimeError, match="a test that is not async"):
        simulate(never_ends)
