"""Containers of one task that share their processes and memory."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.decide.model import LocalTask, Phase
from agent.decide.volumes import Unfit
from agent.docker import spec
from agent.docker.pause import program
from agent.docker.stopping import stop_all
from cluster.records import LinuxParameters, SystemControl
from tests.dockerd import Dockerd
from tests.support.agent.docker import Host, host, of_task

PLAIN = LinuxParameters(init_process_enabled=False)


def pair(here: Host, first: str, second: str, **fields: Any) -> LocalTask:
    """A task of two containers, ``main`` and ``other``."""
    main = here.task("sh", "-c", first, linux_parameters=PLAIN)
    other = replace(main.container("main"), name="other", command=("sh", "-c", second))
    here.tasks[-1] = of_task(main, container_definitions=(main.container("main"), other), **fields)
    return here.tasks[-1]


async def pause(here: Host, local: LocalTask) -> str:
    found = await here.api.inspect(spec.pause_name(local.id))
    return str(found["State"]["Status"]) if found else "none"


async def until_let_go(here: Host, local: LocalTask) -> None:
    while await pause(here, local) == "running":  # noqa: ASYNC110
        await trio.sleep(0.02)


async def test_containers_of_a_task_share_processes_and_memory(docker: Dockerd, tmp_path: Path) -> None:
    async with host(docker, tmp_path) as here:
        local = pair(
            here,
            "echo hello > /dev/shm/greeting; exec sleep 777",
            "until ps | grep -q 'sleep 77[7]'; do sleep 0.05; done; cat /dev/shm/greeting; exit 3",
            pid_mode="task",
            ipc_mode="task",
        )
        runtime = here.agent()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runtime.run)
            for name in ("main", "other"):
                await runtime.start(local, name)
            state = await runtime.inspect(local.id, "other")
            while state.phase is Phase.RUNNING:
                state = await runtime.changed(local.id, "other", state)
            assert state.exit_code == 3
            assert await pause(here, local) == "running", "another one lives on"
            assert await runtime.signal(local.id, "main", kill=True)
            await until_let_go(here, local)
            await runtime.start(local, "other", 1)
            state = await runtime.inspect(local.id, "other")
            assert (state.phase, state.attempt) == (Phase.RUNNING, 1)
            assert await pause(here, local) == "running", "who starts again has it again"
            assert await runtime.signal(local.id, "other", kill=True)
            await until_let_go(here, local)
            await runtime.remove(local)
            assert await pause(here, local) == "none"
            nursery.cancel_scope.cancel()


async def test_a_pause_goes_last_when_everything_is_stopped(docker: Dockerd, tmp_path: Path) -> None:
    async with host(docker, tmp_path) as here:
        script = "trap 'exit 5' TERM; echo ready; while :; do sleep 0.05; done"
        local = pair(here, script, script, pid_mode="task")
        runtime = here.agent()
        await runtime.start(local, "main")
        while "ready" not in await here.logs(local):  # noqa: ASYNC110
            await trio.sleep(0.02)
        assert await trio.to_thread.run_sync(stop_all, docker.socket, "i-docker", 10.0) == 1
        assert (await runtime.inspect(local.id, "main")).exit_code == 5, "it could end in its own way"
        assert await pause(here, local) == "exited"
        await here.api.remove(spec.pause_name(local.id))


async def test_a_pause_exits_at_the_sigterm_of_a_shutdown(docker: Dockerd, tmp_path: Path) -> None:
    async with host(docker, tmp_path) as here:
        local = pair(here, "exec sleep 777", "true", pid_mode="task")
        await here.agent().start(local, "main")
        name = spec.pause_name(local.id)
        for signal in ("SIGSTOP", "SIGCONT", "SIGHUP"):
            await here.api.kill(name, signal)
        assert await pause(here, local) == "running"
        await here.api.kill(name, "SIGTERM")
        await until_let_go(here, local)
        assert (await here.api.inspect(name))["State"]["ExitCode"] == 0
        await here.api.remove(name)


def test_what_is_shared_is_set_where_it_is_shared() -> None:
    from tests.support.agent.processes import local_task

    controls = (
        SystemControl(namespace="kernel.shmmax", value="1"),
        SystemControl(namespace="net.core.somaxconn", value="2"),
    )
    linux = LinuxParameters(shared_memory_size=64)
    local = local_task("x", image="i", system_controls=controls, linux_parameters=linux)
    main = local.container("main")
    alone = spec.create_config(local, main, instance="i")["HostConfig"]
    assert (len(alone["Sysctls"]), alone["PidMode"], alone["ShmSize"]) == (2, "", 64 << 20)
    local = of_task(local, ipc_mode="task")
    shared = spec.create_config(local, main, instance="i")["HostConfig"]
    assert (shared["IpcMode"], shared["PidMode"]) == ("container:synod-pause-t1", "")
    assert shared["Sysctls"] == {"net.core.somaxconn": "2"} and "ShmSize" not in shared
    held = spec.pause_config(local, "i", "p")["HostConfig"]
    assert (held["Sysctls"], held["ShmSize"]) == ({"kernel.shmmax": "1"}, 64 << 20)


def test_the_program_is_there_for_two_kinds_of_machines() -> None:
    assert program("amd64")[:4] == program("arm64")[:4] == b"\x7fELF"
    with pytest.raises(Unfit, match="pidMode and ipcMode task are not supported on riscv64"):
        program("riscv64")
