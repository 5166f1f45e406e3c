"""The supervisor that containers share: its life, its death, its limits, and both ways to start a process."""

import gc
import json
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from agent.decide.model import ContainerState, Phase
from agent.process import ProcessRuntime
from agent.process.runtime import run_beside
from agent.supervision import launch
from agent.supervision.state import start_time, stat_of
from cluster.records import KeyValue, Secret, Ulimit
from tests.agent.docker.test_given import given
from tests.support.agent.processes import DEADLINE_S, Machine, ended, local_task, started, until_logged
from tests.support.agent.processes import machine as machine
from tests.support.waiting import eventually

FORKS = {"ulimits": (Ulimit(name="core", soft_limit=0, hard_limit=0),)}
BOTH_WAYS = pytest.mark.parametrize("fields", [{}, FORKS], ids=["spawned", "forked"])


def supervisor_of(machine: Machine, task: str = "t1") -> int:
    return json.loads((machine.folder / "tasks" / task / "main" / "supervisor.json").read_text())["pid"]


async def killed(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    await eventually(lambda: start_time(pid) is None and len(list(Path(f"/proc/{pid}/task").glob("*"))) < 2)


async def end_of(runtime: ProcessRuntime, task: str) -> ContainerState:
    with trio.fail_after(DEADLINE_S):
        state = await runtime.inspect(task, "main")
        while state.phase is Phase.RUNNING:
            state = await runtime.changed(task, "main", state)
    return state


async def test_one_supervisor_serves_an_agent_and_leaves_after_it_and_its_last_task(machine: Machine) -> None:
    runtime = machine.agent()
    await started(runtime, local_task("true", task="t2"))
    await end_of(runtime, "t2")
    await started(runtime, local_task("sleep", "600"))
    pid = supervisor_of(machine)
    assert supervisor_of(machine, "t2") == pid
    del runtime
    gc.collect()
    successor = machine.agent()
    await started(successor, local_task("true", task="t3"))
    assert supervisor_of(machine, "t3") != pid, "a new agent, perhaps of a new release, has its own"
    assert await successor.signal("t1", "main", kill=False)
    assert (await ended(successor)).exit_code == 128 + signal.SIGTERM
    await eventually(lambda: start_time(pid) is None)
    assert not list(machine.folder.glob(f"redo/supervisor.{pid}.*"))
    assert not [path for path in machine.file("").iterdir() if path.is_fifo()]


async def test_a_supervisor_leaves_although_its_directory_is_gone(tmp_path: Path) -> None:
    machine = Machine(tmp_path / "agent")
    state = await started(machine.agent(), local_task("sleep", "600"))
    pid = supervisor_of(machine)
    await trio.run_process(["rm", "-r", machine.folder])
    os.kill(int(state.runtime_id or ""), signal.SIGKILL)
    await eventually(lambda: start_time(pid) is None)


@BOTH_WAYS
async def test_tasks_survive_their_supervisor_with_output_secrets_and_exit_code(
    machine: Machine, fields: dict
) -> None:
    machine.make_gate()
    script = "read _ <../gate; echo unattended; touch wrote; until [ -e end ]; do sleep 0.02; done; exit 42"
    secrets = (Secret(name="WORD", value_from="db"),)
    runtime = machine.agent()
    state = await started(runtime, given(local_task("sh", "-c", script, secrets=secrets, **fields), db="s3"))
    await killed(supervisor_of(machine))
    await machine.open_gate()
    await eventually(machine.file("work/wrote").exists)
    assert await runtime.inspect("t1", "main") == state
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ended, runtime)
        await until_logged(machine, "unattended")
        assert await run_beside(machine.file(""), ["sh", "-c", '[ "$WORD" = s3 ]'], DEADLINE_S)
        machine.file("work/end").touch()
    state = await runtime.inspect("t1", "main")
    if tuple(map(int, os.uname().release.split(".")[:2])) >= (6, 15):
        assert (state.exit_code, state.reason) == (42, None)
    else:  # init may reap it first
        assert state.exit_code == 42 or "its supervisor was killed" in (state.reason or "")


async def test_an_end_that_nobody_saw_is_reported_as_such(machine: Machine) -> None:
    runtime = machine.agent()
    state = await started(runtime, local_task("sleep", "600"))
    await killed(supervisor_of(machine))
    assert await runtime.signal("t1", "main", kill=False)
    await eventually(lambda: start_time(int(state.runtime_id or "")) is None)
    state = await ended(runtime)
    assert state.exit_code is None
    assert state.reason == "ContainerVanishedError: its supervisor was killed; the exit code is unknown"
    assert await started(runtime, local_task("sleep", "600")) == state, "it must not run a second time"
    assert (await started(runtime, local_task("true", task="t2"))).runtime_id, "another supervisor takes over"


async def test_a_task_that_signals_its_parent_harms_nobody(machine: Machine) -> None:
    runtime = machine.agent()
    before = await started(runtime, local_task("sleep", "600"))
    script = "for name in TERM USR1 USR2 HUP INT QUIT ALRM TSTP; do kill -$name $PPID; done; exit 3"
    await started(runtime, local_task("sh", "-c", script, task="t2"))
    assert (await end_of(runtime, "t2")).exit_code == 3
    assert await runtime.inspect("t1", "main") == before
    assert start_time(supervisor_of(machine)) is not None


async def test_a_log_that_blocks_holds_up_no_other_task(machine: Machine) -> None:
    machine.file("").mkdir(parents=True)
    os.mkfifo(machine.file("log"))  # opening it waits for a reader
    runtime = machine.agent()
    await started(runtime, local_task("echo", "stuck"))
    await eventually(machine.file("log.times").exists)
    await started(runtime, local_task("sh", "-c", "echo free; exit 4", task="t2"))
    assert (await end_of(runtime, "t2")).exit_code == 4
    assert (await runtime.inspect("t1", "main")).phase is Phase.RUNNING
    assert await trio.to_thread.run_sync(machine.file("log").read_text) == "stuck\n"
    assert (await ended(runtime)).exit_code == 0


async def test_a_fault_with_one_container_ends_no_other(machine: Machine) -> None:
    runtime = machine.agent()
    before = await started(runtime, local_task("sleep", "600"))
    (machine.folder / "tasks/t2/main/lock").mkdir(parents=True)
    await runtime.start(local_task("true", task="t2"), "main")
    assert "IsADirectoryError" in (machine.folder / "tasks/t2/main/supervisor.log").read_text()
    assert await runtime.inspect("t1", "main") == before
    assert start_time(supervisor_of(machine)) is not None


@pytest.mark.parametrize("is_asked_again", [True, False])
async def test_a_supervisor_that_does_not_respond_is_replaced_and_starts_nothing_late(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, is_asked_again: bool
) -> None:
    runtime, local = machine.agent(), local_task("echo", "ran")
    await started(runtime, local_task("true", task="t2"))
    await end_of(runtime, "t2")
    os.kill(stuck := supervisor_of(machine, "t2"), signal.SIGSTOP)
    try:
        await eventually(lambda: stat_of(stuck)[0] == b"T")
        with monkeypatch.context() as patch:
            patch.setattr("agent.process.supervisors.RESPONSE_S_MAX", 0.01)
            assert (await started(runtime, local)).phase is Phase.CREATED
        if is_asked_again:
            await started(runtime, local)
            assert (await ended(runtime)).exit_code == 0
    finally:
        os.kill(stuck, signal.SIGCONT)
    await eventually(lambda: start_time(stuck) is None)
    assert machine.log() == "ran\n" * is_asked_again, "otherwise it may have been reported as stopped"


CROWD = """
import resource, sys, trio
from pathlib import Path
from agent.process import ProcessRuntime
from tests.support.agent.processes import local_task

async def main():
    runtime = ProcessRuntime(Path(sys.argv[1]))
    for number in range(30):
        await runtime.start(local_task("sh", "-c", "ulimit -n; exec sleep 600", task=f"t{number}"), "main")

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 128))
trio.run(main)
"""


@pytest.mark.slow
async def test_past_its_limit_of_open_files_a_supervisor_gets_a_second_one(machine: Machine) -> None:
    await trio.run_process([sys.executable, "-c", CROWD, machine.folder], cwd=Path(__file__).parents[3])
    logs = [machine.folder / f"tasks/t{number}/main/log" for number in range(30)]
    await eventually(lambda: all(log.exists() and log.read_text() for log in logs))
    assert {log.read_text() for log in logs} == {"64\n"}, "a task has the agent's limit"
    assert len({supervisor_of(machine, f"t{number}") for number in range(30)}) == 4


@BOTH_WAYS
@pytest.mark.parametrize("shell", [("sh", "-c"), ("bash", "-c")])
async def test_a_process_inherits_nothing_of_its_supervisor(
    machine: Machine, fields: dict, shell: tuple[str, str]
) -> None:
    runtime = machine.agent()
    await started(runtime, local_task("sleep", "600", task="t2"))
    state = await started(runtime, local_task(*shell, 'echo "$0|$1"; exec sleep 600', "a b", "$c", **fields))
    proc = trio.Path(f"/proc/{state.runtime_id}")
    await eventually(
        lambda: Path(proc, "comm").read_text() == "sleep\n" and stat_of(int(proc.name))[0] == b"S"
    )
    await until_logged(machine, "a b|$c\n")
    await eventually(lambda: sorted(each.name for each in Path(proc, "fd").iterdir()) == ["0", "1", "2"])
    assert str(await (proc / "fd/0").readlink()) == "/dev/null"
    assert (
        await (proc / "oom_score_adj").read_text() == await trio.Path("/proc/self/oom_score_adj").read_text()
    )
    status = dict(line.split(":\t") for line in (await (proc / "status").read_text()).splitlines())
    assert int(status["SigBlk"], 16) == int(status["SigIgn"], 16) & 0x7FFFFFFF == 0
    limit = resource.prlimit(int(proc.name), resource.RLIMIT_NOFILE)
    assert limit == resource.getrlimit(resource.RLIMIT_NOFILE)


async def test_a_command_gets_exactly_its_environment(machine: Machine) -> None:
    runtime = machine.agent()
    for number, name in enumerate(("PLAIN", "a.b-c", "IFS", "PWD", "OPTIND", "PPID", "SYNOD_GO", "_")):
        task, variable = f"t{number}", KeyValue(name=name, value="a 'b'\n$c")
        await started(runtime, local_task("env", "-0", task=task, environment=(variable,)))
        assert (await end_of(runtime, task)).exit_code == 0
        folder = machine.folder / "tasks" / task / "main"
        seen = dict(each.split("=", 1) for each in (folder / "log").read_text().split("\0")[:-1])
        assert seen == json.loads((folder / "spec.json").read_text())["env"], name


@pytest.mark.parametrize(
    ("content", "why"), [("echo ran\n", "Exec format error"), ("#!/no/such/shell\n", "command not found")]
)
async def test_a_file_that_the_kernel_refuses_fails_to_start(
    machine: Machine, content: str, why: str
) -> None:
    program = machine.folder / "program"
    program.write_text(content)
    program.chmod(0o755)
    state = await started(machine.agent(), local_task(str(program)))
    assert state.failed_to_start and why in (state.reason or "")


async def test_a_syntax_error_is_the_shells_own(machine: Machine) -> None:
    runtime = machine.agent()
    await started(runtime, local_task("sh", "-c", "echo ran; ("))
    assert (await ended(runtime)).exit_code == 2
    assert machine.log().startswith("sh: 1: Syntax error")


@pytest.mark.parametrize("argv", [["touch", "ran"], ["sh", "-c", "touch ran"]])
@pytest.mark.parametrize("special", [{}, {"limits": [(resource.RLIMIT_CORE, 0, 0)]}])
def test_a_process_that_is_not_released_executes_nothing(tmp_path: Path, argv: list, special: dict) -> None:
    spec = {"argv": argv, "env": {"PATH": os.defpath}, "cwd": str(tmp_path), **special}
    program = (
        "import json, sys; from agent.supervision.launch import *\n"
        "child = launch(json.loads(sys.argv[1]), [1], None, Inherited())\n"
        "print(child.failed >= 0); child.close(); print(child.reap())"
    )
    output = subprocess.check_output([sys.executable, "-c", program, json.dumps(spec)], text=True)
    assert output.split() == [str(bool(special)), str(launch.NOT_RELEASED)], "only what is special is forked"
    assert not (tmp_path / "ran").exists()
