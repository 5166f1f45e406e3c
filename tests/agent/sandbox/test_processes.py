"""What is particular to processes under bubblewrap."""

import gc
import json
import os
import socket
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import trio

from agent.decide.model import Given
from agent.process import ProcessRuntime
from agent.sandbox.process import probe
from agent.sessions.beside import words_beside
from agent.sessions.command import CannotRun
from cluster.containers.sandbox import UNAVAILABLE
from cluster.records import KeyValue, Secret
from tests.harness.sets import long
from tests.support.waiting import eventually

pytestmark = pytest.mark.system


async def test_it_sees_only_the_system_s_programs(processes, monkeypatch):
    monkeypatch.setenv("TZ", "of the agent")
    other = await processes.start("echo mine >/tmp/file; echo ready; sleep 1000")
    await processes.until_said(other, "ready")
    script = "ls -A / /etc /tmp; echo /proc/[0-9]* /proc/self/fd/*; env | cut -d= -f1; echo x >/dev/stderr"
    _, output = await processes.run(script)
    system = {"bin", "sbin", "lib", "lib32", "lib64", "usr", "alternatives", "ld.so.cache"}
    assert set(output.split()) - system == {
        *("/:", "dev", "etc", "proc", "tmp", "/etc:", "group", "hosts", "passwd", "/tmp:", "x"),
        *("/proc/1", "/proc/2", *(f"/proc/self/fd/{number}" for number in range(4))),  # 3 is the listing
        *("HOME", "LANG", "PATH", "PWD", "USER", "SYNOD_CONTAINER", "SYNOD_TASK"),
    }


async def test_variables_take_effect_only_inside(processes):
    """The dynamic loader names each program that it loads with this variable."""
    container = {
        "environment": (KeyValue(name="LD_DEBUG", value="libs"),),
        "secrets": (Secret(name="TOKEN", value_from="token"),),
    }
    local = processes.task('echo "token $TOKEN"', container=container)
    await processes.runtime.start(replace(local, given=Given(texts={"token": "s3cret"})), "main")
    await processes.ended(local)
    lines = (await processes.output(local)).splitlines()
    assert [line.split()[-1] for line in lines if "transferring control" in line] == ["sh"]
    assert "token s3cret" in lines


async def test_namespaces_and_risky_system_calls_are_denied(processes):
    program = f"""
import ctypes, os, socket
libc = ctypes.CDLL(None, use_errno=True)
print(libc.unshare(0x10000000))
print(libc.syscall(425, 0, 0), os.strerror(ctypes.get_errno()))
for family in {socket.AF_UNIX}, {socket.AF_INET}, {socket.AF_VSOCK}:
    print(libc.socket(family, 1, 0) > 0 or os.strerror(ctypes.get_errno()))
"""
    _, output = await processes.run(("python3", "-c", program))
    denied = "Operation not permitted"
    assert output.splitlines() == ["-1", f"-1 {denied}", "True", "True", denied]


async def test_a_command_that_is_not_there_fails_to_start(processes):
    state, _ = await processes.run(("no-such-program",))
    assert (state.failed_to_start, state.exit_code) == (True, 127)
    assert "no-such-program: No such file or directory" in state.reason
    state, _ = await processes.run("echo 'bwrap: execvp x: No such file or directory'; exit 1")
    assert (state.failed_to_start, state.exit_code, state.reason) == (False, 1, None)


async def test_a_working_directory_cannot_add_options(processes):
    state, _ = await processes.run("true", container={"working_directory": "/tmp\0--setenv\0A\0b"})
    assert state.failed_to_start and "workingDirectory or a containerPath has a NUL byte" in state.reason


async def test_time_ends_while_the_supervisor_reads_nothing(processes):
    local = await processes.start("yes", timeout=2, output=1 << 30)
    await eventually(lambda: processes.inside() or not processes.guards())
    note = processes.folder / "tasks" / local.id / "main" / "supervisor.json"
    supervisor = psutil.Process(json.loads(note.read_text())["pid"])
    supervisor.suspend()
    try:
        await eventually(lambda: not processes.inside())
    finally:
        supervisor.resume()
    assert "time limit" in (await processes.ended(local)).reason


async def test_exec_is_refused(processes):
    local = await processes.start("sleep 1000")
    with pytest.raises(CannotRun, match="is a process in a sandbox"):
        words_beside(processes.folder, local.id, "main", ["id"])


async def test_an_agent_that_cannot_provide_one_says_why(processes, tmp_path, monkeypatch):
    assert probe(None) == {UNAVAILABLE: "its agent has no control groups"}
    local, without = processes.task("true"), ProcessRuntime(tmp_path)
    await without.start(local, "main")
    assert (
        "cannot provide a sandbox: its agent has no control groups" in (await processes.ended(local)).reason
    )
    monkeypatch.setenv("PATH", str(tmp_path))
    assert probe(processes.groups) == {UNAVAILABLE: "bubblewrap (bwrap) is not installed"}
    monkeypatch.setattr("shutil.which", lambda _name: "/usr/bin/env")  # it knows none of bwrap's options
    assert "unrecognized option '--args'" in probe(processes.groups)[UNAVAILABLE]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("runs", [20, long(1_000)])
async def test_nothing_is_left_behind(processes, runs):
    """Most leave a process and a file, and some hit a limit."""
    scripts = [("setsid sleep 1000 & echo x >/tmp/left-behind", 0)] * 18
    scripts += [("yes", 137), ("while :; do sleep 1000 & done", 137)]

    def mounted():
        mounts = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if "tmpfs" in line]
        return [line for line in mounts if str(processes.folder) in line or " /tmp " in line]

    def open_files():
        gc.collect()  # earlier tests' garbage may hold some
        return len(os.listdir("/proc/self/fd"))  # noqa: PTH208

    async def work(numbers):
        for number in numbers:
            script, code = scripts[number % len(scripts)]
            state, _ = await processes.run(script, output=100, processes=16)
            assert state.exit_code == code, state

    await processes.run("true")
    before, files, numbers = mounted(), open_files(), iter(range(runs))
    async with trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(work, numbers)
    assert (processes.processes(), processes.control_groups(), mounted()) == ([], [], before)
    assert open_files() <= files
    assert not any(processes.folder.rglob("left-behind"))
    assert not await trio.Path("/tmp/left-behind").exists()
