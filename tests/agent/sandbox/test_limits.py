"""Each limit holds and is named, in every kind of sandbox."""

import socket
from dataclasses import replace

import pytest

from agent.sandbox import bubblewrap
from agent.sandbox.task import user_of
from agent.supervision.reasons import OUT_OF_MEMORY
from cluster.records import KeyValue, MountPoint, Volume
from cluster.records.tasks import JobTask
from tests.harness.sets import in_ci, long
from tests.support.agent.processes import PAUSE, end_pause
from tests.support.waiting import eventually

pytestmark = pytest.mark.system


READ_ONLY = {
    "definition": {"volumes": (Volume(name="d", efs_volume_configuration={"fileSystemId": "fs-1"}),)},
    "container": {"mount_points": (MountPoint(source_volume="d", container_path="/data", read_only=True),)},
}


GUARDS = pytest.mark.parametrize("kind", ["bubblewrap", "docker", long("gvisor")])
"""For what the guard does, which is the same under Docker and gVisor."""


def reached(limit):
    return 137, f"SandboxLimitError: the {limit} was reached"


async def test_it_has_its_own_user_and_only_scratch_space_to_write_to(boxes, kind, tmp_path):
    (tmp_path / "fs").mkdir(mode=0o777)
    (tmp_path / "fs").chmod(0o777)
    (tmp_path / "fs" / "case").write_text("given\n")
    (tmp_path / "secret").write_text("of the host")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        script = f"""
            id -u; pwd; cat /data/case; echo $GREETING
            for place in / /bin /etc /dev /data /tmp; do touch $place/x 2>/dev/null && echo $place; done
            cat {tmp_path}/secret 2>/dev/null
            busybox nc -w 5 127.0.0.1 {listener.getsockname()[1]} </dev/null 2>/dev/null || echo refused
            grep -c : /proc/net/dev
            grep -E '^(CapEff|NoNewPrivs)' /proc/self/status | tr -d '\\t'
            exit 3
        """
        container = {**READ_ONLY["container"], "environment": (KeyValue(name="GREETING", value="hello"),)}
        state, output = await boxes.run(script, container=container, definition=READ_ONLY["definition"])
        with pytest.raises(BlockingIOError):
            listener.accept()
    user = str(user_of(boxes.tasks[0].id))
    expected = [user, "/tmp", "given", "hello", "/tmp", "refused", "1", f"CapEff:{0:016}", "NoNewPrivs:1"]
    assert output.splitlines() == (
        expected[:-1] if kind == "gvisor" else expected
    )  # its /proc lacks that line
    assert (state.exit_code, state.reason) == (3, None)


@GUARDS
async def test_time_ends_while_no_agent_looks(boxes):
    local = await boxes.start(
        "exec >&- 2>&-; trap '' TERM; setsid sleep 1000 & while :; do :; done", timeout=1
    )
    await eventually(lambda: (boxes.folder / "tasks" / local.id / "main" / "sandbox.json").exists())
    await eventually(lambda: not boxes.processes())
    state = await boxes.ended(local)
    assert (state.exit_code, state.reason) == reached("time limit of 1 s")


@pytest.mark.parametrize(
    "script", [long("yes"), "printf %600s; printf %401s >&2"], ids=["endless", "one more"]
)
@GUARDS
async def test_output(boxes, kind, script):
    local = await boxes.start(script, output=1000)
    state = await boxes.ended(local)
    assert (state.exit_code, state.reason) == reached("output limit of 1000 bytes")
    if kind == "bubblewrap":
        assert len(await boxes.output(local)) == 1000


async def test_a_task_at_its_limits_succeeds(boxes):
    script = "for n in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15; do sleep 1000 & done; printf %1000s ''"
    state, output = await boxes.run(script, output=1000, processes=16)
    assert (state.exit_code, state.reason, len(output)) == (0, None, 1000)


async def test_memory(boxes, kind):
    pause = PAUSE if kind == "docker" else "true"
    local = await boxes.start(
        f"{pause}; dd if=/dev/zero of=/dev/null bs=400M count=1 && echo fits", memory=96
    )
    if kind == "docker":
        await end_pause()
    state = await boxes.ended(local)
    assert (state.exit_code, state.reason) == (137, OUT_OF_MEMORY)
    assert "fits" not in await boxes.output(local)


async def test_processes(boxes, kind):
    script = "for n in $(seq 300); do sleep 1000 & echo $n; done; echo all; wait"
    state, output = await boxes.run(script, processes=16, memory=512)
    assert "all" not in output
    if kind == "gvisor":  # it refuses the process, and does not tell the guard
        assert "can't fork" in output
    else:
        assert (state.exit_code, state.reason) == reached("process limit of 16")
    assert max(int(line) for line in output.splitlines() if line.isdecimal()) <= 16


async def test_scratch(boxes, kind):
    script = "for n in 1 2 3; do head -c 1500000 /dev/zero >/tmp/$n && echo wrote $n; done"
    state, output = await boxes.run(script + "; sleep 1000" * (kind != "gvisor"), scratch=2)
    assert "wrote 2" not in output and "wrote 3" not in output
    if kind != "gvisor":  # its /tmp cannot be measured from outside
        assert (state.exit_code, state.reason) == reached("scratch limit of 2 MiB")


@pytest.mark.parametrize(
    "script",
    [
        "head -c 600000 /dev/zero | tee $SYNOD_CHECKPOINT/a >$SYNOD_OUTPUT/b; sleep 1000",
        "mkdir $SYNOD_OUTPUT/d && cd $SYNOD_OUTPUT/d && touch $(seq 256)",
    ],
    ids=["bytes", "entries"],
)
@GUARDS
async def test_a_job_s_directories_count_as_scratch(boxes, script):
    local = boxes.task(f"touch $SYNOD_INPUTS/x && exit; {script}", scratch=1)
    job = JobTask(job="j", step="s", index=0, attempt=1, directories=True)
    (boxes.folder / "tasks" / local.id).mkdir(parents=True)
    await boxes.runtime.start(replace(local, task=replace(local.task, job=job)), "main")
    state = await boxes.ended(local)
    assert (state.exit_code, state.reason) == reached("scratch limit of 1 MiB")


async def test_sigterm_reaches_the_command(boxes):
    local = await boxes.start("trap 'exit 7' TERM; echo ready; sleep 1000 & wait")
    await boxes.until_said(local, "ready")
    await boxes.runtime.signal(local.id, "main", kill=False)
    state = await boxes.ended(local)
    assert (state.exit_code, state.reason) == (7, None)


@pytest.mark.parametrize("kind", in_ci(1, ["bubblewrap", "docker", "gvisor"]))
async def test_a_sandbox_does_not_outlive_its_guard(boxes):
    local = await boxes.start("echo ready; sleep 1000")
    await boxes.until_said(local, "ready")
    [guard] = [each for each in boxes.guards() if each.uids().real == 0]
    guard.kill()
    await eventually(lambda: not boxes.guards())
    assert (await boxes.ended(local)).exit_code == 137
    await eventually(lambda: not boxes.processes())


@GUARDS
async def test_the_agent_refuses_what_contradicts_a_sandbox(boxes):
    local = boxes.task("true")
    local = replace(local, definition=replace(local.definition, pid_mode="host"))
    await boxes.runtime.start(local, "main")
    state = await boxes.ended(local)
    assert state.failed_to_start
    assert state.reason == "CannotCreateContainerError: a sandbox cannot have pidMode"


def test_sigterm_reaches_parents_before_their_children(tmp_path, monkeypatch):
    sent, procs = [], tmp_path / "cgroup.procs"
    procs.write_text("300 32767 32760 32761")
    monkeypatch.setattr(bubblewrap.os, "kill", lambda pid, _signal: sent.append(pid))
    assert bubblewrap._terminate(str(procs), 32760) and sent == [32761, 32767, 300]
