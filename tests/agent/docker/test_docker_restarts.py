"""A restart of Docker is no failure of its containers."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.docker import DockerRuntime
from agent.docker.restarts import STOPPED, UNSEEN
from agent.docker.stopping import stop_all
from agent.host.boots import read_stops
from agent.net import probes
from agent.task_hooks import STANDALONE
from cluster.records import HealthCheck, HealthStatus, NetworkMode, PortMapping
from cluster.records.memberships import Membership
from tests.dockerd import Dockerd, dockerd
from tests.support.agent.docker import Host, host, of_task, started, unbridged
from tests.support.waiting import eventually

pytestmark = pytest.mark.system


async def listening(here: Host, nursery: trio.Nursery, **link: object) -> DockerRuntime:
    is_connected = trio.Event()
    runtime = here.agent(link=replace(STANDALONE, on_trouble=lambda why: why or is_connected.set(), **link))
    nursery.start_soon(runtime.run)
    await is_connected.wait()
    return runtime


async def until(runtime: DockerRuntime, local: LocalTask, **wanted: object) -> ContainerState:
    state = await runtime.inspect(local.id, "main")
    while state != replace(state, **wanted):
        assert state.phase is Phase.RUNNING, state
        state = await runtime.changed(local.id, "main", state)
    return state


async def at_sigterm(here: Host, runtime: DockerRuntime, act: str, **fields: object) -> LocalTask:
    """Start a task that runs ``act`` when it gets SIGTERM."""
    local = here.task(
        "sh", "-c", f"trap '{act}' TERM; echo ready; while :; do sleep 600 & wait; done", **fields
    )
    await started(runtime, local)
    while "ready" not in await here.logs(local):  # noqa: ASYNC110
        await trio.sleep(0.02)
    return local


async def test_probes_pass_while_the_engine_is_away_and_its_own_checks_resume(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = HealthCheck(command=("CMD", "test", "-e", "/tmp/well"), interval=1, timeout=3, start_period=600)
    probe = HealthCheck(command=("TCP", "80"), interval=1, timeout=30, retries=1, start_period=600)
    results, passes = [], probes.passes

    async def counted(*arguments: object) -> bool:
        results.append(has_passed := await passes(*arguments))
        return has_passed

    async def allow_all(_local: LocalTask, _namespace: int) -> None:
        pass

    monkeypatch.setattr(probes, "passes", counted)
    async with host(docker, tmp_path) as here, trio.open_nursery() as nursery:
        runtime = await listening(here, nursery, restriction=lambda: allow_all)
        checked = await at_sigterm(here, runtime, "touch /tmp/well", health_check=command)
        probed = here.task("httpd", "-f", health_check=probe, port_mappings=(PortMapping(container_port=80),))
        probed = of_task(probed, network_mode=NetworkMode.AWSVPC)
        probed = replace(probed, task=replace(probed.task, membership=Membership(groups=("sg-1",))))
        await started(runtime, probed)
        healthy = await until(runtime, probed, health=HealthStatus.HEALTHY)
        results.clear()
        nursery.start_soon(runtime.changed, probed.id, "main", healthy)
        await eventually(lambda: results)
        await trio.to_thread.run_sync(docker.stop)
        try:
            results.clear()
            await eventually(lambda: len(results) > 1)
        finally:
            await trio.to_thread.run_sync(docker.start)
        assert all(results)
        await runtime.signal(checked.id, "main", kill=False)
        await until(runtime, checked, health=HealthStatus.HEALTHY)
        await runtime.signal(probed.id, "main", kill=True)
        await runtime.pauses.remove(probed)
        nursery.cancel_scope.cancel()


async def test_a_stop_without_the_agent_is_noted_first(docker: Dockerd, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        local = await at_sigterm(here, runtime := here.agent(), "exit 0")
        await trio.to_thread.run_sync(stop_all, docker.socket, "i-docker", 30.0, here.folder)
        assert read_stops(here.folder) == {local.id: {"main"}}
        assert (await runtime.inspect(local.id, "main")).exit_code == 0


@pytest.fixture
def without_live_restore() -> Iterator[Dockerd]:
    with dockerd(options=["--live-restore=false"]) as engine:
        yield engine


async def test_what_a_stopping_engine_ends_has_no_exit_code(
    without_live_restore: Dockerd, tmp_path: Path
) -> None:
    engine, ends = without_live_restore, []

    async def watch(runtime: DockerRuntime, local: LocalTask, known: ContainerState) -> None:
        ends.append(await runtime.changed(local.id, "main", known))

    async with unbridged(engine, tmp_path) as here, trio.open_nursery() as nursery:
        runtime = await listening(here, nursery)
        own, quick, slow = [
            await at_sigterm(here, runtime, act) for act in ("exit 3", "exit 0", "sleep 2; exit 1")
        ]
        await runtime.signal(own.id, "main", kill=False)
        assert (await until(runtime, own, phase=Phase.STOPPED)).exit_code == 3
        for local in (quick, slow):  # the engine tells of the first end while it waits for the second
            nursery.start_soon(watch, runtime, local, await runtime.inspect(local.id, "main"))
        await trio.to_thread.run_sync(engine.stop)
        await trio.to_thread.run_sync(engine.start)
        await eventually(lambda: len(ends) == 2)
        assert {(state.exit_code, state.reason) for state in ends} == {(None, STOPPED)}
        assert (await runtime.inspect(own.id, "main")).exit_code == 3
        assert (await here.agent().inspect(quick.id, "main")).reason == STOPPED, "the next agent knows it too"
        unseen = await at_sigterm(here, runtime, "exit 0")
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):  # no agent runs now, and the restart turns live-restore on
            await trio.to_thread.run_sync(engine.stop)
            engine.options = tuple(it for it in engine.options if it != "--live-restore=false")
            await trio.to_thread.run_sync(engine.start)
            state = await here.agent().inspect(unseen.id, "main")
            assert (state.exit_code, state.reason) == (None, UNSEEN)
            assert (await here.agent().inspect(own.id, "main")).exit_code == 3, "an agent saw that end"
