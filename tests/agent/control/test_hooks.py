"""Hooks of containers: their labels, the agent's decisions, and its shell on virtual time.

Real processes and containers are in ``test_both_runtimes.py``.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
import structlog
import trio
from trio.testing import MockClock

from agent.control.hooks import PROBE_S_MAX, START_TRIES_MAX, Hooks
from agent.decide.actions import Drain, Terminate, WriteDown
from agent.decide.idleness import Idleness
from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.post_start import WAITS, Progress
from agent.sessions.command import CannotRun, Wanted
from cluster.containers.confinement import tenant_refusal
from cluster.fit.demands import HOOKS, demands_of
from cluster.records import LastStatus, StopCode
from cluster.records.container_hooks import (
    DRAIN_LABEL,
    DRAIN_TIMEOUT_LABEL,
    IDLE_INTERVAL_LABEL,
    IDLE_LABEL,
    Hook,
    drain_step,
)
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions, HookCommand
from cluster.state import At
from journal.types import Revision
from synod.commands.service_edits import Edits, edited, empty_definition
from synod.commands.session import Misused
from tests.agent.decide.test_reconcile import (
    DEFINITION,
    LOCAL,
    LOCAL_STOPPED,
    MAIN,
    RUNNING,
    STOPPED_TASK,
    decide,
    desired,
    only_report,
    reported,
)

WHERE = ("t", "main")
LABELS = {DRAIN_LABEL: "drain", DRAIN_TIMEOUT_LABEL: "100", IDLE_LABEL: "idle"}
HOOKED = replace(DEFINITION, container_definitions=(replace(MAIN, docker_labels=LABELS),))


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("a b", ("/bin/sh", "-c", "a b")),
        ("[ -e f ]", ("/bin/sh", "-c", "[ -e f ]")),
        (' ["a", "b"]', ("a", "b")),
    ],
)
def test_a_command_is_a_json_list_or_for_a_shell(text: str, command: tuple[str, ...]) -> None:
    assert drain_step({DRAIN_LABEL: text}) == Hook(command, 120)


@pytest.mark.parametrize(
    ("labels", "said"),
    [
        *(({DRAIN_LABEL: it}, "expected a command") for it in (" ", "[]", "[1]", "a\0", '["\\ud800"]')),
        *(({IDLE_LABEL: "a", IDLE_INTERVAL_LABEL: it}, "from 1 to 3600") for it in ("0", "3601", "5s", "²")),
        ({DRAIN_LABEL: "[" * 20_000}, "has over 16384 characters"),
        ({DRAIN_TIMEOUT_LABEL: "5"}, "has no effect without io.synod.drain"),
        ({"io.synod.drain-timeout": "5"}, "is unknown; expected one of"),
    ],
)
def test_invalid_labels_are_refused(labels: dict[str, str], said: str) -> None:
    assert said in (replace(MAIN, docker_labels=labels).problem() or "")


def test_tenants_may_have_hooks_and_only_agents_get_them() -> None:
    assert tenant_refusal(HOOKED, "web") is None
    assert HOOKS in demands_of(HOOKED)
    assert HOOKS not in demands_of(DEFINITION)


def test_options_set_and_remove_the_labels() -> None:
    def labels(definition: dict[str, Any]) -> dict[str, str]:
        return dict(definition["containerDefinitions"][0]["dockerLabels"])

    made = edited(empty_definition("a"), Edits(drain_command="drain", drain_timeout=100, idle_command="idle"))
    assert labels(made) == LABELS
    assert labels(edited(made, Edits(drain_command=""))) == {IDLE_LABEL: "idle"}
    with pytest.raises(Misused, match="no --idle-cmd"):
        edited(empty_definition("a"), Edits(idle_interval=5))


def test_sigterm_waits_for_the_drain_step_of_what_runs() -> None:
    def actions(state: ContainerState, **more: Any) -> tuple[object, ...]:
        local = {"t": replace(LOCAL_STOPPED, definition=HOOKED)}
        return decide(
            desired=desired(STOPPED_TASK, 4), local=local, containers={WHERE: state}, **more
        ).actions

    starting = ContainerState(phase=Phase.STARTING)
    assert actions(RUNNING) == (Drain(*WHERE),)
    assert actions(RUNNING, drained={WHERE}) == (Terminate(*WHERE),)
    assert actions(starting) == (Terminate(*WHERE),)
    assert actions(starting, unseen={WHERE}) == (), "after a restart of the agent it may well run"


def test_idle_is_written_on_change_only_and_a_new_agent_keeps_it() -> None:
    view = {"local": {"t": replace(LOCAL, definition=HOOKED)}, "containers": {WHERE: RUNNING}}
    busy = only_report(decide(**view, reported=reported(LastStatus.PENDING))).status
    assert busy.idle is False
    before = {"t": At(busy, Revision(5))}
    assert not decide(**view, reported=before, idle={WHERE: False}).actions
    idle = only_report(decide(**view, reported=before, idle={WHERE: True})).status
    assert idle == replace(busy, idle=True)
    assert not decide(**view, reported={"t": At(idle, Revision(6))}).actions


def test_busy_counts_at_once_and_idle_after_three_passes() -> None:
    known, seen = Idleness(), []
    for result in "++-++-+++-":
        known = known.after(passed=result == "+")
        seen.append(known.is_idle)
    assert seen == [None, None, *[False] * 6, True, False]


@dataclass
class Commands:
    """Each drain step takes ``takes_s``; each probe is the next of ``probes``, as (seconds, exit code)."""

    takes_s: float = float("inf")
    refusals: int = 0
    probes: list[tuple[float, int]] = field(default_factory=list)
    drains: list[float] = field(default_factory=list)

    @asynccontextmanager
    async def start(self, wanted: Wanted) -> AsyncIterator[Any]:
        self._next = (self.takes_s, 1)
        if wanted.command[-1] == "idle":
            self._next = self.probes.pop(0)
        elif self.refusals:
            self.refusals -= 1
            raise CannotRun("Docker is away")
        else:
            self.drains.append(trio.current_time())
        yield self

    async def hear(self, _data: bytes) -> None:
        pass

    async def run(self, _say: object) -> int:
        await trio.sleep(self._next[0])
        return self._next[1]


@asynccontextmanager
async def agent(
    path: Path, commands: Commands, local: LocalTask | None = None
) -> AsyncIterator[tuple[Hooks, trio.abc.ReceiveChannel[str]]]:
    """One agent process; the channel has its news."""
    (path / "tasks" / "t").mkdir(parents=True, exist_ok=True)
    tell, news = trio.open_memory_channel[str](10)
    tasks: dict[str, LocalTask] = {"t": local or replace(LOCAL, definition=HOOKED)}
    log = structlog.get_logger()
    hooks = Hooks(path, tasks, commands.start, look_at=tell.send_nowait, wall=trio.current_time, log=log)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hooks.attend, *WHERE, RUNNING)
        yield hooks, news
        nursery.cancel_scope.cancel()


async def drained_at(path: Path, commands: Commands) -> float:
    async with agent(path, commands) as (hooks, news):
        hooks.drain(*WHERE)
        await news.receive()
        assert hooks.drained == {WHERE}
    return trio.current_time()


@pytest.mark.parametrize(("away_s", "runs", "ends"), [(20, [0, 50], 100), (200, [0], 230)])
async def test_an_interrupted_drain_step_runs_again_for_the_time_that_it_has_left(
    tmp_path: Path, autojump_clock: MockClock, away_s: int, runs: list[int], ends: int
) -> None:
    commands = Commands()
    async with agent(tmp_path, commands) as (hooks, _):
        hooks.drain(*WHERE)
        await trio.sleep(30)
    await trio.sleep(away_s)
    assert await drained_at(tmp_path, commands) == ends
    assert commands.drains == runs


async def test_a_drain_step_that_failed_is_over_and_one_that_could_not_start_is_not(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    commands = Commands(takes_s=5, refusals=2)
    assert await drained_at(tmp_path, commands) == 7
    assert await drained_at(tmp_path, commands) == 7
    assert commands.drains == [2]


async def test_a_probe_that_hangs_means_busy(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with agent(tmp_path, Commands(probes=[*[(0, 0)] * 5, (float("inf"), 0)])) as (hooks, news):
        await news.receive()
        assert (trio.current_time(), hooks.idle) == (30, {WHERE: True})
        await news.receive()
        assert (trio.current_time(), hooks.idle) == (60 + PROBE_S_MAX, {WHERE: False})
    assert not hooks.idle


@pytest.mark.parametrize(
    ("code", "ends"), [(StopCode.USER_INITIATED, 3600), (StopCode.TERMINATION_NOTICE, 120)]
)
async def test_a_preempted_task_cannot_drain_for_long(
    tmp_path: Path, autojump_clock: MockClock, code: StopCode, ends: int
) -> None:
    slow = replace(MAIN, docker_labels={DRAIN_LABEL: "drain", DRAIN_TIMEOUT_LABEL: "3600"})
    definition = replace(DEFINITION, container_definitions=(slow,))
    local = replace(LOCAL, definition=definition, task=replace(STOPPED_TASK, stop_code=code))
    async with agent(tmp_path, Commands(), local) as (hooks, news):
        hooks.drain(*WHERE)
        await news.receive()
    assert trio.current_time() == ends


def with_hooks(**commands: str) -> LocalTask:
    """Return a task with a hook for each letter of ``post_start`` and ``pre_stop``."""
    hooks: Any = {key: tuple(HookCommand(command=(it,)) for it in text) for key, text in commands.items()}
    main = replace(MAIN, docker_labels={OPTIONS_LABEL: ContainerOptions(**hooks).label()})
    return replace(LOCAL, definition=replace(DEFINITION, container_definitions=(main,)))


@dataclass
class Letters:
    """Each command takes 10 s. ``x`` fails, and ``n`` cannot start."""

    ran: str = ""

    @asynccontextmanager
    async def start(self, wanted: Wanted) -> AsyncIterator[Any]:
        self.ran += wanted.command[0]
        if self.ran[-1] == "n":
            raise CannotRun("no such user")
        yield self

    async def hear(self, _data: bytes) -> None:
        pass

    async def run(self, _say: object) -> int:
        await trio.sleep(10)
        return 3 * self.ran.endswith("x")


def test_a_task_runs_once_post_start_has_succeeded() -> None:
    def decided(state: ContainerState, progress: Progress) -> Any:
        local = {"t": with_hooks(post_start="ab")}
        return decide(local=local, containers={WHERE: state}, post_start={WHERE: progress})

    running = replace(RUNNING, started_at=1.0)
    waiting = only_report(decided(running, Progress(succeeded=1))).status
    assert (waiting.last_status, waiting.containers[0].reason) == (LastStatus.PENDING, WAITS)
    assert only_report(decided(running, Progress(succeeded=2))).status.last_status is LastStatus.RUNNING

    [stop] = decided(running, Progress(failure="it failed")).actions
    assert isinstance(stop, WriteDown)
    assert (stop.local.task.stop_code, stop.local.task.stopped_reason) == (
        StopCode.TASK_FAILED_TO_START,
        "it failed",
    )

    exited = replace(running, phase=Phase.STOPPED, exit_code=0, stopped_at=2.0)
    codes = [only_report(decided(exited, Progress(succeeded=count))).status.stop_code for count in (1, 2)]
    assert codes == [StopCode.TASK_FAILED_TO_START, StopCode.ESSENTIAL_CONTAINER_EXITED]


def test_sigterm_waits_for_pre_stop_even_during_post_start() -> None:
    local = {"t": replace(LOCAL_STOPPED, definition=with_hooks(post_start="a", pre_stop="b").definition)}
    view = {"desired": desired(STOPPED_TASK, 4), "local": local, "containers": {WHERE: RUNNING}}
    assert decide(**view).actions == (Drain(*WHERE),)
    assert decide(**view, drained={WHERE}).actions == (Terminate(*WHERE),)


@pytest.mark.parametrize(
    ("hooks", "ran", "succeeded", "failure"),
    [
        ("abc", "abbc", 3, ""),
        ("axc", "axx", 1, "post_start[1] failed: exit code 3"),
        ("anc", "a" + "n" * (5 + START_TRIES_MAX), 1, "post_start[1] failed: no such user"),
    ],
)
async def test_post_start_runs_in_order_until_one_fails_and_outlasts_its_agent(
    tmp_path: Path, autojump_clock: MockClock, hooks: str, ran: str, succeeded: int, failure: str
) -> None:
    commands: Any = Letters()
    for lifetime_s in (14.5, 100, 100):
        async with agent(tmp_path, commands, with_hooks(post_start=hooks)) as (process, _):
            await trio.sleep(lifetime_s)
    progress = process.post_start[WHERE]
    assert (commands.ran, progress.succeeded) == (ran, succeeded)
    assert progress.failure.partition(": ")[2] == failure


@pytest.mark.parametrize(("hooks", "ran"), [("ab", "ab"), ("axb", "ax"), ("a" * 20, "a" * 12)])
async def test_pre_stop_runs_in_order_until_one_fails_or_its_time_is_over(
    tmp_path: Path, autojump_clock: MockClock, hooks: str, ran: str
) -> None:
    commands: Any = Letters()
    async with agent(tmp_path, commands, with_hooks(pre_stop=hooks)) as (process, news):
        process.drain(*WHERE)
        await news.receive()
        assert process.drained == {WHERE} and commands.ran[:12] == ran and trio.current_time() <= 120
