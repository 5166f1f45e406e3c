"""Runs a user's scenario over many seeds, and reports the first that fails."""

import inspect
import os
import random
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import zip_longest
from typing import NamedTuple
from unittest.mock import patch

import trio

from synod.history import HistoryInvalid, check
from synod.history.format import Operation, TailRequest
from synod.local.plan import NODES_MAX
from synod.testing.sim import determinism
from synod.testing.sim.guard import Guard
from synod.testing.sim.host import leaves_of
from synod.testing.sim.simulation import CommitRecorder, Simulation, draw, play
from synod.testing.sim.world import RUN_ENDS, World

Scenario = Callable[[Simulation], Awaitable[object]]

SEEDS = 100
VIRTUAL_S_MAX = 600.0
FAULTS_SHOWN = 20
DIFFERENCE_CHARS = 400
_NODE_EVENTS = ("KILLED", "POWER LOST", "PAUSED", "STOPPED", "FAILED", "leader.elected")
_ASYNCIO_HINT = (
    "synod_sim runs trio, and cannot simulate asyncio: use trio.sleep and trio.open_nursery,"
    " or test this code on real nodes, with synod_cluster.connect_asyncio()"
)


class SimulationFailed(AssertionError):
    """A seed failed. The message has the command that repeats it."""


class _Run(NamedTuple):
    world: World
    problem: str
    """Empty if the run passed."""
    cause: BaseException | None = None

    def events(self) -> list[str]:
        """Return all that two runs of a seed must have in common."""
        ending = type(self.cause).__name__ if self.cause else "a failure" if self.problem else "success"
        return [*map(str, self.world.recorder.events or ()), *map(str, self.world.lines), f"end: {ending}"]


class Simulator:
    """The value of the fixture ``synod_sim``. ``command`` runs the test; ``seed`` replaces all seeds."""

    def __init__(self, command: str, *, nodes: int = 3, seed: int | None = None) -> None:
        if type(nodes) is not int or not 1 <= nodes <= NODES_MAX:
            raise ValueError(f"nodes: expected a number from 1 to {NODES_MAX}, got {nodes!r}")
        self._command, self._nodes, self._seed = command, nodes, seed

    def __call__(self, scenario: Scenario, *, seeds: int = SEEDS) -> None:
        """Run ``scenario`` on a new cluster for each seed from 1 to ``seeds``. Raises ``AssertionError``."""
        __tracebackhide__ = True
        if inspect.iscoroutine(scenario):
            scenario.close()
        if not callable(scenario):
            raise TypeError(f"expected an async function that takes a simulation, got {scenario!r}")
        if type(seeds) is not int or seeds < 1:
            raise ValueError(f"seeds: expected a positive number, got {seeds!r}")
        if trio.lowlevel.in_trio_run():
            raise RuntimeError("synod_sim starts trio itself: call it from a test that is not async")
        chosen = range(1, seeds + 1) if self._seed is None else [self._seed]
        for seed in chosen:
            run = self._run(scenario, seed)
            if run.problem or seed in (chosen[0], chosen[-1]):
                self._require_same(run, self._run(scenario, seed))
            if run.problem:
                raise self._failure(run.world, run.problem) from run.cause

    def _run(self, scenario: Scenario, seed: int) -> _Run:
        __tracebackhide__ = True
        world, guard, cause = World(draw(seed, self._nodes)), Guard(), None
        world.recorder.events, world.watch = [], CommitRecorder(world.recorder)
        main = partial(world.run, partial(play, world, scenario), VIRTUAL_S_MAX)
        try:
            with _seeded_random(seed):
                guard.run(partial(determinism.run, seed, main, cpu_s_max=0))  # the guard has the limit
        except BaseException as error:
            cause = leaves_of(error)[0]
            if isinstance(cause, KeyboardInterrupt):
                raise cause from None
        if guard.error:
            raise self._failure(world, str(guard.error)) from guard.error
        if world.violations and world.violations[0].rule == RUN_ENDS:
            advice = "stop endless clients with trio.move_on_after"
            return _Run(world, f"the scenario still runs after {VIRTUAL_S_MAX:g} virtual s: {advice}")
        if world.violations:
            return _Run(world, f"violated: {world.violations[0]}")
        if isinstance(cause, RuntimeError) and "event loop" in str(cause):
            return _Run(world, f"RuntimeError: {cause}. {_ASYNCIO_HINT}", cause)
        if cause:
            return _Run(world, f"{type(cause).__name__}: {cause}", cause)
        # The folds are a complete tail, so the final one has nothing left to deliver.
        end = Operation("end", 0, invoked=0, asked=TailRequest(after=world.recorder.revision, final=True))
        world.recorder.history.operations.append(end)
        try:
            report = check(world.recorder.finished())
        except HistoryInvalid as error:
            return _Run(world, f"the history cannot be checked: {error}")
        return _Run(world, "" if report.ok else f"the history shows a bug in Synod:\n{report}")

    def _require_same(self, run: _Run, again: _Run) -> None:
        __tracebackhide__ = True
        for first, second in zip_longest(run.events(), again.events(), fillvalue="nothing"):
            if first != second:
                same = next(at for at, (one, other) in enumerate(zip_longest(first, second)) if one != other)
                if same > DIFFERENCE_CHARS // 2:  # or the difference might be cut off
                    first, second = (f"…{event[same - DIFFERENCE_CHARS // 2 :]}" for event in (first, second))
                raise SimulationFailed(
                    f"the code is not deterministic: two runs of seed {run.world.options.seed} differ.\n"
                    f"  first:  {first[:DIFFERENCE_CHARS]}\n  second: {second[:DIFFERENCE_CHARS]}\n"
                    "Use trio.current_time(), not time or datetime; give each random.Random a seed;"
                    " sort sets; and keep no state outside the scenario."
                ) from run.cause or again.cause

    def _failure(self, world: World, problem: str) -> SimulationFailed:
        faults = [
            f"  {line.time:8.3f} s  {f'node {line.column}: ' if line.column else ''}{line.text}"
            for line in world.lines
            if not line.column or line.text.startswith(_NODE_EVENTS)
        ]
        seed = world.options.seed
        if self._seed is None and (earlier := len(faults) - FAULTS_SHOWN) > 0:
            faults[:earlier] = [f"  … and {earlier} before these, which the command below shows"]
        lines = [f"seed {seed} failed: {problem}", "events:", *faults]
        command = f"{self._command} --synod-seed={seed}"
        if (hash_seed := os.environ.get("PYTHONHASHSEED", "")).isdigit():
            command = f"PYTHONHASHSEED={hash_seed} {command}"
        return SimulationFailed("\n".join([*lines, f"repeat it: {command}"]))


@contextmanager
def _seeded_random(seed: int) -> Iterator[None]:
    """Seed ``random``, and for this thread the source of ``secrets`` and ``uuid4``: a recipe uses it too."""
    state, thread, real_urandom = random.getstate(), threading.get_ident(), os.urandom
    entropy = random.Random(f"synod-sim/{seed}/urandom")

    def urandom(size: int, /) -> bytes:
        return entropy.randbytes(size) if threading.get_ident() == thread else real_urandom(size)

    random.seed(seed)
    try:
        with patch.object(os, "urandom", urandom), patch.object(random, "_urandom", urandom):
            yield
    finally:
        random.setstate(state)
