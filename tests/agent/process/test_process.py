"""Containers as real processes: what is known of one never depends on the agent that started it."""

import fcntl
import json
import os
import signal
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
import trio.lowlevel
import trio.testing

from agent.decide.model import STOPPED_BEFORE_START, ContainerState, Phase
from agent.host.folder import log_files
from agent.process import ProcessRuntime
from agent.process.spec import LogLimits
from agent.supervision.state import TERMINATED, boot_id, read_json, start_time
from cluster.records import KeyValue
from tests.support.agent.processes import DEADLINE_S, Machine, ended, local_task, started, until_logged
from tests.support.agent.processes import machine as machine
from tests.support.waiting import eventually

IGNORES_TERM = "trap '' TERM; echo ready; while :; do sleep 1; done"


async def until_stopped(runtime: ProcessRuntime) -> None:
    with trio.fail_after(DEADLINE_S):
        while (await runtime.inspect("t1", "main")).phase is not Phase.STOPPED:  # noqa: ASYNC110
            await trio.sleep(0.01)


async def test_restarts_leave_two_directories_and_all_output(machine: Machine) -> None:
    runtime = machine.agent()
    for attempt in range(5):
        await runtime.start(local_task("echo", str(attempt)), "main", attempt)
        assert (await ended(runtime)).attempt == attempt
    assert sorted(path.name for path in machine.file("").glob("restart.*")) == ["restart.3", "restart.4"]
    assert machine.log().split() == list("01234")


async def test_a_command_runs_and_its_exit_code_and_output_are_kept(machine: Machine) -> None:
    runtime = machine.agent()
    assert await runtime.inspect("t1", "main") == ContainerState()
    await started(runtime, local_task("sh", "-c", "echo out; echo err >&2; exit 7"))
    state = await ended(runtime)
    assert (state.phase, state.exit_code, state.reason) == (Phase.STOPPED, 7, None)
    assert state.started_at is not None and state.stopped_at is not None
    assert state.started_at <= state.stopped_at
    assert machine.log() == "out\nerr\n"


async def test_a_new_agent_finds_the_running_process_and_learns_its_exit_code(machine: Machine) -> None:
    machine.make_gate()
    first = machine.agent()
    before = await started(first, local_task("sh", "-c", "read line < ../gate; exit 42"))
    second = machine.agent()
    assert await second.inspect("t1", "main") == before
    assert before.phase is Phase.RUNNING
    await machine.open_gate()
    assert (await ended(second)).exit_code == 42


async def test_starting_many_times_runs_once(machine: Machine) -> None:
    machine.make_gate()
    local = local_task("sh", "-c", "echo ran; read line < ../gate")
    runtimes = [machine.agent() for _ in range(4)]
    async with trio.open_nursery() as nursery:
        for runtime in runtimes:
            nursery.start_soon(started, runtime, local)
    await until_logged(machine, "ran")
    await started(machine.agent(), local)
    await machine.open_gate()
    state = await ended(runtimes[0])
    assert state.exit_code == 0
    await started(machine.agent(), local)
    assert await machine.agent().inspect("t1", "main") == state
    assert machine.log() == "ran\n"


async def test_a_task_that_was_withdrawn_during_its_start_does_not_run(machine):
    local = replace(local_task("echo", "ran"), is_withdrawn=AsyncMock(return_value=True))
    state = await started(machine.agent(), local)
    assert state.failed_to_start and state.reason == STOPPED_BEFORE_START


async def test_a_command_that_is_not_found_says_so(machine: Machine) -> None:
    runtime = machine.agent()
    state = await started(runtime, local_task("no-such-command-anywhere"))
    assert state.failed_to_start
    assert state.phase is Phase.STOPPED
    assert state.reason == "CannotStartContainerError: command not found: no-such-command-anywhere"
    assert state.exit_code == 127


@pytest.mark.system
async def test_a_closed_directory_in_the_path_does_not_hide_a_typo(machine: Machine, tmp_path: Path) -> None:
    (tmp_path / "closed").mkdir(0o700)
    path = KeyValue(name="PATH", value=f"{tmp_path}/closed:/usr/bin")
    task = local_task("slepe", user="nobody", environment=(path,), working_directory="/")
    state = await started(machine.agent(), task)
    assert (state.reason, state.exit_code) == ("CannotStartContainerError: command not found: slepe", 127)


async def test_a_file_that_may_not_be_executed_says_so(machine: Machine, tmp_path: Path) -> None:
    (tmp_path / "plain").write_text("#!/bin/sh\n")
    state = await started(machine.agent(), local_task(str(tmp_path / "plain")))
    assert state.reason == f"CannotStartContainerError: {tmp_path}/plain: Permission denied"
    assert state.exit_code == 126


async def test_a_missing_working_directory_says_so(machine: Machine) -> None:
    state = await started(machine.agent(), local_task("true", working_directory="/no/such/folder"))
    assert state.reason is not None
    assert state.reason.startswith("CannotStartContainerError: working directory /no/such/folder: No such")


async def test_no_command_at_all_says_so(machine: Machine) -> None:
    state = await started(machine.agent(), local_task())
    assert state.failed_to_start
    assert str(state.reason).startswith("CannotCreateContainerError: the definition has no command")


async def test_environment_and_working_folder(machine: Machine, tmp_path: Path) -> None:
    local = local_task(
        "sh",
        "-c",
        "pwd; echo $COLOUR $SYNOD_TASK $SYNOD_CONTAINER $FROM_AGENT; echo ${SECRET:-none}",
        working_directory=str(tmp_path),
        environment=(KeyValue(name="COLOUR", value="red"),),
    )
    os.environ["SECRET"] = "of the agent"
    try:
        runtime = machine.agent(environment={"FROM_AGENT": "yes"})
        await started(runtime, local)
    finally:
        del os.environ["SECRET"]
    await ended(runtime)
    assert machine.log() == f"{tmp_path}\nred t1 main yes\nnone\n"


async def test_sigterm_ends_the_whole_group(machine: Machine) -> None:
    runtime = machine.agent()
    await started(runtime, local_task("sh", "-c", "sleep 600 & echo $!; wait"))
    await until_logged(machine, "\n")
    helper = int(machine.log())
    assert start_time(helper) is not None
    assert await runtime.signal("t1", "main", kill=False)
    state = await ended(runtime)
    assert state.exit_code == 128 + signal.SIGTERM
    await eventually(lambda: start_time(helper) is None)


async def test_what_ignores_sigterm_is_killed_by_sigkill_even_by_another_agent(machine: Machine) -> None:
    await started(
        machine.agent(), local_task("sh", "-c", "trap '' TERM; echo ready; while :; do sleep 1; done")
    )
    await until_logged(machine, "ready")
    other = machine.agent()
    assert await other.signal("t1", "main", kill=False)
    assert (await other.inspect("t1", "main")).phase is Phase.RUNNING
    assert await other.signal("t1", "main", kill=True)
    assert (await ended(other)).exit_code == 128 + signal.SIGKILL


async def test_processes_left_behind_are_killed_when_the_command_ends(machine: Machine) -> None:
    runtime = machine.agent()
    await started(runtime, local_task("sh", "-c", "sleep 600 & echo $!; exit 3"))
    assert (await ended(runtime)).exit_code == 3
    helper, notice = machine.log().splitlines()
    assert notice == "[synod] killed 1 process still running 2 s after the command exited"
    await eventually(lambda: start_time(int(helper)) is None)


async def test_what_outlives_its_shell_and_its_supervisor_is_killed(machine: Machine) -> None:
    runtime, folder = machine.agent(), machine.folder / "tasks/t1/main"
    script = "(trap '' TERM; exec sh -c 'echo $$; exec sleep 600') & wait"
    shell = (await started(runtime, local_task("sh", "-c", script))).pid
    helper = int(await eventually(lambda: log_files(machine.folder, "t1", "main") and machine.log()))
    (folder / TERMINATED).touch()
    await runtime.signal("t1", "main", kill=False)
    await eventually(lambda: start_time(shell) is None)
    state = await runtime.inspect("t1", "main")
    assert state.phase is Phase.RUNNING and start_time(helper)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(runtime.changed, "t1", "main", state)
        await trio.testing.wait_all_tasks_blocked()
        os.kill(read_json(folder / "supervisor.json")["pid"], signal.SIGKILL)
    await eventually(lambda: start_time(helper) is None)


async def test_the_log_keeps_the_newest_output_within_its_limit(machine: Machine) -> None:
    runtime = machine.agent(logs=LogLimits(10_000, 2))
    program = "import sys\nfor i in range(10000): sys.stdout.write(f'line {i}\\n')"
    await started(runtime, local_task(sys.executable, "-c", program))
    assert (await ended(runtime)).exit_code == 0
    files = log_files(machine.folder, "t1", "main")
    assert [path.name for path in files] == ["log.1", "log"]
    assert all(path.stat().st_size <= 10_000 for path in files)
    assert machine.log().endswith("line 9998\nline 9999\n")
    assert len(machine.log()) >= 10_000


async def test_after_a_restart_of_the_machine_a_pid_means_nothing(machine: Machine) -> None:
    runtime = machine.agent()
    await started(runtime, local_task("true"))
    await ended(runtime)
    machine.file("exit.json").unlink()
    process = json.loads(machine.file("process.json").read_text())
    # The pid is alive, and is another's.
    process.update(pid=os.getpid(), startTime=start_time(os.getpid()), bootId="of another start")
    machine.file("process.json").write_text(json.dumps(process))
    # The supervisor writes the exit code down and then ends: until then the container counts as running.
    await until_stopped(machine.agent())
    state = await machine.agent().inspect("t1", "main")
    assert state.reason == "ContainerVanishedError: the machine was restarted; the exit code is unknown"
    process.update(
        startTime=process["startTime"] - 1,
        bootId=json.loads(machine.file("supervisor.json").read_text())["bootId"],
    )
    machine.file("process.json").write_text(json.dumps(process))
    assert (await machine.agent().inspect("t1", "main")).phase is Phase.STOPPED
    assert await machine.agent().signal("t1", "main", kill=True), "and nobody else is killed"


async def test_a_supervisor_that_died_before_the_command_leaves_nothing(machine: Machine) -> None:
    folder = machine.file("spec.json").parent
    folder.mkdir(parents=True)
    machine.file("supervisor.json").write_text('{"pid": 1, "startTime": 0, "bootId": "x"}')
    runtime = machine.agent()
    assert (await runtime.inspect("t1", "main")).phase is Phase.STOPPED
    await started(runtime, local_task("sh", "-c", "echo ran"))
    assert machine.log() == ""


async def test_a_stop_that_comes_with_the_start_is_not_lost(machine: Machine) -> None:
    local = local_task("sleep", "600")
    runtime, other = machine.agent(), machine.agent()
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runtime.start, local, "main")
            while (await other.inspect("t1", "main")).phase is Phase.CREATED:
                await trio.lowlevel.checkpoint()
            while not await other.signal("t1", "main", kill=False):
                await trio.lowlevel.checkpoint()
    assert (await ended(runtime)).exit_code == 128 + signal.SIGTERM


async def test_output_that_cannot_be_written_is_lost_and_the_task_is_not(machine: Machine) -> None:
    machine.file("log").mkdir(parents=True)
    runtime = machine.agent()
    await started(runtime, local_task("sh", "-c", "echo one; echo two; exit 5"))
    assert (await ended(runtime)).exit_code == 5
    assert "output is lost: " in machine.file("supervisor.log").read_text()


async def test_an_exit_code_waits_until_the_disk_takes_it(machine: Machine) -> None:
    machine.file("exit.json").mkdir(parents=True)
    runtime = machine.agent()
    await started(runtime, local_task("sh", "-c", "exit 5"))
    await eventually(machine.file("supervisor.log").exists)
    await eventually(lambda: "cannot be written yet" in machine.file("supervisor.log").read_text())
    assert (await machine.agent().inspect("t1", "main")).phase is Phase.RUNNING, (
        "its claim is not released yet"
    )
    machine.file("exit.json").rmdir()
    assert (await ended(runtime)).exit_code == 5


async def test_a_process_that_cannot_be_written_down_does_not_run(machine: Machine) -> None:
    machine.file("process.json").mkdir(parents=True)
    runtime = machine.agent()
    state = await started(runtime, local_task("sh", "-c", "echo ran"))
    await until_stopped(runtime)
    state = await runtime.inspect("t1", "main")
    assert state.failed_to_start
    assert state.reason == "CannotStartContainerError: Is a directory"
    assert machine.log() == ""


@pytest.mark.parametrize(("kill", "number"), [(False, signal.SIGTERM), (True, signal.SIGKILL)])
async def test_a_container_under_a_supervisor_of_0_2_0_is_found_and_stopped(machine, kill, number) -> None:
    """This process stands in for the supervisor, which had a plain lock and recorded its own start time."""
    machine.file("lock").parent.mkdir(parents=True)
    machine.file("spec.json").write_text("{}")
    async with trio.open_nursery() as nursery:
        run = partial(trio.run_process, ["sleep", "600"], check=False, start_new_session=True)
        child = await nursery.start(run)
        for name, pid in (("supervisor.json", os.getpid()), ("process.json", child.pid)):
            facts = {"pid": pid, "startTime": start_time(pid), "bootId": boot_id(), "startedAt": 1.0}
            machine.file(name).write_text(json.dumps(facts))
        runtime = machine.agent()
        with machine.file("lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            running = await runtime.inspect("t1", "main")
            assert running.phase is Phase.RUNNING
            assert await runtime.signal("t1", "main", kill=kill)
            assert await child.wait() == -number
            assert await runtime.inspect("t1", "main") == running, "until the supervisor has recorded its end"
            machine.file("exit.json").write_text(json.dumps({"exitCode": 128 + number}))
    assert (await runtime.changed("t1", "main", running)).exit_code == 128 + number
