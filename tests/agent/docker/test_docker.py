"""Containers at a real Docker engine: what of a definition reaches them, and what is told of them."""

import hashlib
import subprocess
import threading
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
import trio

from agent.decide.model import Phase
from agent.decide.volumes import Unfit
from agent.docker import Pull, answers
from agent.docker import api as docker_api
from agent.docker import spec as docker_spec
from agent.docker.spec import Image
from agent.docker.starting import REFUSALS_MAX
from agent.host import oom_log
from agent.host.cgroups import Cgroups, remove_group
from agent.supervision.reasons import OUT_OF_MEMORY
from agent.task_hooks import STANDALONE
from cluster.records import (
    ContainerDefinition,
    DockerVolume,
    HealthCheck,
    HealthStatus,
    HostVolume,
    KeyValue,
    LinuxParameters,
    LogConfiguration,
    MountPoint,
    PortMapping,
    Ulimit,
    Volume,
)
from tests.dockerd import Dockerd
from tests.registry import NO_SUCH_IMAGE, Registry, registry
from tests.support.agent.docker import ended, host, of_task, started, unbridged
from tests.support.agent.processes import PAUSE, end_pause, local_task
from tests.support.waiting import eventually

# -- what reaches a container ---------------------------------------------------------------


async def test_a_definition_reaches_its_container(docker: Dockerd, tmp_path: Path) -> None:
    (tmp_path / "shared").mkdir()
    async with host(docker, tmp_path) as here:
        script = (
            "echo $COLOUR $SYNOD_CONTAINER; pwd; id -u; ulimit -n; cat /host/greeting; touch /host/mine;"
            " touch /scratch/x && echo scratch; touch /x || echo readonly; hostname"
        )
        local = here.task(
            "-c",
            script,
            entry_point=("sh",),
            environment=(KeyValue(name="COLOUR", value="red"),),
            working_directory="/tmp",
            user="nobody",
            ulimits=(Ulimit(name="nofile", soft_limit=77, hard_limit=88),),
            readonly_root_filesystem=True,
            hostname="box",
            mount_points=(
                MountPoint(source_volume="host", container_path="/host"),
                MountPoint(source_volume="scratch", container_path="/scratch"),
            ),
            docker_labels={"team": "red"},
            log_configuration=LogConfiguration(log_driver="json-file", options={"max-size": "1m"}),
            memory=64,
            memory_reservation=32,
            cpu=256,
        )
        (tmp_path / "shared" / "greeting").write_text("hello\n")
        (tmp_path / "shared").chmod(0o777)
        local = of_task(
            local,
            volumes=(
                Volume(name="host", host=HostVolume(source_path=str(tmp_path / "shared"))),
                Volume(name="scratch", docker_volume_configuration=DockerVolume(labels={"a": "b"})),
            ),
        )
        local = replace(
            local,
            definition=replace(
                local.definition,
                container_definitions=(replace(local.container("main"), user="0"),),
            ),
        )
        runtime = here.agent()
        await started(runtime, local)
        state = await ended(runtime, local)
        assert (state.phase, state.exit_code, state.reason) == (Phase.STOPPED, 0, None)
        said = await here.logs(local)
        assert [line for line in said.splitlines() if "touch:" not in line] == [
            *("red main", "/tmp", "0", "77", "hello", "scratch", "readonly", "box"),
        ]
        assert (tmp_path / "shared" / "mine").exists()
        found = await here.found(local)
        limits = found["HostConfig"]
        assert (limits["Memory"], limits["MemoryReservation"]) == (64 << 20, 32 << 20)
        assert limits["CpuShares"] == 256
        assert limits["LogConfig"] == {"Type": "json-file", "Config": {"max-size": "1m", "max-file": "2"}}
        labels = found["Config"]["Labels"]
        assert (labels["team"], labels[docker_spec.TASK]) == ("red", local.id)
        volume = await here.api.volume(docker_spec.volume_name(local.id, "scratch"))
        assert volume is not None and volume["Labels"]["a"] == "b"
        await runtime.remove(local)
        await runtime.remove(local)
        assert await here.api.volume(docker_spec.volume_name(local.id, "scratch")) is None
        assert await here.api.inspect(found["Id"]) is None


async def test_ports_are_published_and_told(docker: Dockerd, tmp_path: Path) -> None:
    async with host(docker, tmp_path) as here:
        local = here.task(
            *("sh", "-c", "while true; do echo served | nc -l -p 80; done"),
            port_mappings=(PortMapping(container_port=80),),
        )
        state = await started(here.agent(), local)
        (binding,) = state.network_bindings
        assert (binding.container_port, binding.bind_ip) == (80, "0.0.0.0")
        assert binding.host_port
        said = b""
        while not said:  # until nc listens
            try:
                async with await trio.open_tcp_stream("127.0.0.1", binding.host_port) as stream:
                    said = await stream.receive_some(100)
            except OSError:
                await trio.sleep(0.02)
        assert said == b"served\n"
        taken = here.task(
            "true", port_mappings=(PortMapping(container_port=80, host_port=binding.host_port),)
        )
        state = await started(here.agent(), taken)
        assert state.failed_to_start and state.reason is not None
        assert state.reason.startswith("CannotStartContainerError: Error response from daemon: ")


async def test_an_image_s_digest_a_range_of_ports_and_no_swap(
    docker: Dockerd, images: Registry, tmp_path: Path
) -> None:
    async with host(docker, tmp_path) as here:
        local = here.task(
            *("sleep", "600"),
            image=images.image("digest"),
            port_mappings=(PortMapping(container_port_range="8000-8003"), PortMapping(container_port=80)),
            memory=64,
            linux_parameters=LinuxParameters(max_swap=0),
        )
        state = await started(here.agent(Pull.ALWAYS), local)
        assert state.image_digest == f"sha256:{hashlib.sha256(images.manifest).hexdigest()}"
        in_a_row, single = state.network_bindings
        assert in_a_row.container_port_range == "8000-8003" and single.container_port == 80
        first, _, last = in_a_row.host_port_range.partition("-")
        assert int(last) == int(first) + 3
        found = await here.found(local)
        published = found["NetworkSettings"]["Ports"]
        assert [published[f"{port}/tcp"][0]["HostPort"] for port in range(8000, 8004)] == [
            str(int(first) + number) for number in range(4)
        ]
        limits = found["HostConfig"]
        assert limits["MemorySwap"] == limits["Memory"] == 64 << 20
        imported = await started(here.agent(), here.task("sleep", "600"))
        assert imported.image_digest == "", "it has no manifest at any registry"


async def test_a_tasks_limits_are_its_group_s(docker: Dockerd, tmp_path: Path) -> None:
    groups = Cgroups.find("i-docker", parent="synod-test-docker")
    assert isinstance(groups, Cgroups)
    async with unbridged(docker, tmp_path) as here:
        local = of_task(here.task("sh", "-c", f"{PAUSE}; exec tail /dev/zero"), memory=24, cpu=512)
        runtime = here.agent(cgroups=groups)
        await started(runtime, local)
        await end_pause()
        state = await ended(runtime, local)
        assert (state.exit_code, state.reason) == (
            137,
            "OutOfMemoryError: Container killed due to memory usage",
        )
        group = groups._roots["memory"] / groups.base / local.id
        assert (group / "memory.limit_in_bytes").read_text() == f"{24 << 20}\n"
        await runtime.remove(local)
        assert not group.exists()
    for root in (*groups._roots.values(), *groups._others):
        remove_group(root / groups.base)
        remove_group(root / "synod-test-docker")


async def test_without_groups_a_tasks_limits_are_its_containers(docker: Dockerd, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        local = of_task(here.task("sh", "-c", f"{PAUSE}; exec tail /dev/zero"), memory=16, cpu=512)
        runtime = here.agent()
        await started(runtime, local)
        await end_pause()
        state = await ended(runtime, local)
        assert state.reason == "OutOfMemoryError: Container killed due to memory usage"
        assert (await here.found(local))["HostConfig"]["CpuQuota"] == 50_000


async def test_a_kill_for_memory_that_the_engine_has_missed_explains_only_its_own_run(docker, tmp_path):
    def is_logged(state):  # the kernel logs ten kills in five seconds, and other tests have theirs
        return state.runtime_id in subprocess.check_output(["dmesg"], text=True, errors="replace")

    async with unbridged(docker, tmp_path) as here:
        inspect = here.api.inspect

        async def unaware(name):
            answer = await inspect(name)
            return answer and answer | {"State": answer["State"] | {"OOMKilled": False}}

        here.api.inspect, runtime, state = unaware, here.agent(), None
        while state is None or not is_logged(state):  # ``host`` has a deadline
            script = "[ -e /again ] && exit 3; touch /again; exec tail /dev/zero"
            local = of_task(here.task("sh", "-c", script), memory=16)
            await started(runtime, local)
            state = await ended(runtime, local)
        assert (state.exit_code, state.reason) == (137, OUT_OF_MEMORY)
        with patch.object(oom_log, "LOG", tmp_path / "overwritten"):
            assert await here.agent().inspect(local.id, "main") == state
        await runtime.start(local, "main", 1)
        state = await ended(runtime, local)
        assert (state.attempt, state.exit_code, state.reason) == (1, 3, None)


# -- what is told of a container ----------------------------------------------------------------


async def test_health_is_told_by_events(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A definition's checks are 5 s apart at least; a test does not wait.
    quick = {"Interval": 300_000_000, "Timeout": 5_000_000_000, "Retries": 1, "StartPeriod": 0}
    monkeypatch.setattr(docker_spec, "health_config", lambda check: {"Test": list(check.command), **quick})
    async with unbridged(docker, tmp_path) as here:
        check = HealthCheck(command=("CMD-SHELL", "[ -e /well ]"))
        local = here.task("sleep", "600", health_check=check)
        runtime = here.agent()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runtime.run)
            state = await started(runtime, local)
            while state.health is HealthStatus.UNKNOWN:
                state = await runtime.changed(local.id, "main", state)
            assert state.health is HealthStatus.UNHEALTHY
            exec_id = await here.api.exec_create(str(state.runtime_id), {"Cmd": ["touch", "/well"]})
            async with here.api.exec_attach(exec_id, tty=False) as output:
                while await output.read(4096):
                    pass
            state = await runtime.changed(local.id, "main", state)
            assert (state.phase, state.health) == (Phase.RUNNING, HealthStatus.HEALTHY)
            nursery.cancel_scope.cancel()


async def test_what_somebody_removed_has_vanished_and_is_not_made_again(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with unbridged(docker, tmp_path) as here:
        local = here.task("sleep", "600")
        runtime = here.agent()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runtime.run)
            known = await started(runtime, local)
            await here.api.remove(str(known.runtime_id), force=True)
            state = await runtime.changed(local.id, "main", known)
            while state.phase is Phase.RUNNING or state.exit_code is not None:  # killed first, then gone
                await trio.sleep(0.01)
                state = await runtime.inspect(local.id, "main")
            nursery.cancel_scope.cancel()
        assert state.phase is Phase.STOPPED
        assert state.reason == "ContainerVanishedError: the Docker engine does not have it any more"
        assert state.stopped_at is not None
        await runtime.start(local, "main")
        assert await here.agent().inspect(local.id, "main") == state


async def test_a_stop_is_the_image_s_own_signal(docker: Dockerd, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        local = here.task("sh", "-c", "trap 'exit 3' TERM; echo ready; while :; do sleep 0.05; done")
        runtime = here.agent()
        await started(runtime, local)
        while "ready" not in await here.logs(local):  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert await runtime.signal(local.id, "main", kill=False)
        assert (await ended(runtime, local)).exit_code == 3


async def test_containers_outlive_their_engine_and_nothing_is_taken_for_stopped(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with host(docker, tmp_path) as here:
        goes_on, ends = here.task("sleep", "600"), here.task("sh", "-c", "read x < /gate; exit 5")
        tell, troubles = trio.open_memory_channel[str](float("inf"))
        runtime = here.agent(link=replace(STANDALONE, on_trouble=tell.send_nowait))
        async with tell, troubles, trio.open_nursery() as nursery:
            nursery.start_soon(runtime.run)
            known = await started(runtime, goes_on)
            await started(runtime, ends)
            await trio.to_thread.run_sync(docker.stop)
            with pytest.raises(OSError, match="cannot be reached"):
                await runtime.inspect(goes_on.id, "main")
            with pytest.raises(OSError, match="cannot be reached"):
                await runtime.signal(goes_on.id, "main", kill=False)
            with trio.move_on_after(0.2) as waited:
                await runtime.changed(goes_on.id, "main", known)
            assert waited.cancelled_caught, "away is not stopped"
            while await troubles.receive() != "Docker cannot be reached":
                pass
            await trio.to_thread.run_sync(docker.start)
            while await troubles.receive():
                pass
            assert await runtime.inspect(goes_on.id, "main") == known
            assert await runtime.signal(goes_on.id, "main", kill=True)
            state = await runtime.changed(goes_on.id, "main", known)
            assert (state.phase, state.exit_code) == (Phase.STOPPED, 137), "its events are heard again"
            nursery.cancel_scope.cancel()


async def test_an_engine_that_hangs_is_a_trouble_until_it_answers(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.docker.events.PING_S", 0.05)
    async with unbridged(docker, tmp_path) as here:
        tell, troubles = trio.open_memory_channel[str](float("inf"))
        async with tell, troubles, trio.open_nursery() as nursery:
            nursery.start_soon(here.agent(link=replace(STANDALONE, on_trouble=tell.send_nowait)).run)
            assert await troubles.receive() == ""
            with docker.paused(), monkeypatch.context() as impatient:
                impatient.setattr("agent.docker.api.CALL_S_MAX", 0.05)
                assert await troubles.receive() == "Docker does not answer"
            while await troubles.receive():
                pass
            nursery.cancel_scope.cancel()


async def test_exit_code_255_from_an_engine_that_was_away_is_unknown(docker: Dockerd, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        own, missed = (here.task("sh", "-c", "exit 255") for _ in range(2))
        away = trio.Event()
        runtime = here.agent()
        runtime.on_trouble = lambda why: why and away.set()  # as released programs do
        await started(runtime, own)
        assert (await ended(runtime, own)).exit_code == 255
        with patch.object(here.api, "events", AsyncMock(side_effect=docker_api.DockerAway("killed"))):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(runtime.run)
                await away.wait()
                nursery.cancel_scope.cancel()
        await started(runtime, missed)
        await here.api.wait((await here.found(missed))["Id"], 60)  # another agent would note its own verdict
        state = await runtime.inspect(missed.id, "main")
        assert state.exit_code is None and "lost its exit code" in str(state.reason)
        assert await here.agent().inspect(missed.id, "main") == state
        assert (await runtime.inspect(own.id, "main")).exit_code == 255


# -- what does not start --------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"image": ""}, "CannotCreateContainerError: the definition has no image"),
        *(
            ({"image": image}, "CannotCreateContainerError: Error response from daemon: ")
            for image in ("BB:1", "a//b", "json?", "../containers")
        ),
        ({"image": ":1"}, "CannotCreateContainerError: image ':1' has no name"),
        (
            {"docker_security_options": ("nonsense",)},
            "CannotCreateContainerError: Error response from daemon: invalid --security-opt",
        ),
        (
            {"command": ("no-such-command",), "linux_parameters": None},
            "CannotStartContainerError: Error response from daemon: ",
        ),
    ],
)
async def test_what_does_not_start_says_why(
    docker: Dockerd, tmp_path: Path, fields: dict[str, Any], why: str
) -> None:
    async with host(docker, tmp_path) as here:
        local = here.task("true")
        changed = replace(local.container("main"), **fields)
        local = of_task(local, container_definitions=(changed,))
        state = await started(here.agent(), local)
        assert (state.phase, state.failed_to_start) == (Phase.STOPPED, True)
        assert state.reason is not None and state.reason.startswith(why)
        await here.agent().start(local, "main")
        assert await here.agent().inspect(local.id, "main") == state, "it is tried once"


async def test_what_the_engine_goes_on_refusing_fails_in_the_end(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with host(docker, tmp_path) as here:
        refusal = docker_api.DockerRefused(500, "the layer is damaged")
        monkeypatch.setattr(here.api, "image", AsyncMock(side_effect=refusal))
        local = here.task("true")
        for _ in range(REFUSALS_MAX - 1):
            with pytest.raises(OSError, match="damaged"):
                await here.agent().start(local, "main")
        state = await started(here.agent(), local)
        assert state.failed_to_start and str(state.reason).endswith("daemon: the layer is damaged")


@pytest.mark.parametrize("call", ["create", "start"])
async def test_a_refusal_after_the_engine_went_away_is_not_blamed_on_the_task(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    async with host(docker, tmp_path) as here:
        faults = [docker_api.DockerAway("killed"), docker_api.DockerRefused(500, "already exists")]
        monkeypatch.setattr(here.api, call, AsyncMock(side_effect=faults))
        local = here.task("true")
        with pytest.raises(OSError, match="killed"):
            await here.agent().start(local, "main")
        state = await started(here.agent(), local)
        assert state.reason == "DockerInterruptedError: Error response from daemon: already exists"
        assert state.failed_to_start and await here.api.containers([f"{docker_spec.TASK}={local.id}"]) == []


async def test_what_takes_too_long_is_thrown_away_before_it_counts_as_failed(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker_api, "START_S_MAX", 0.0001)
    async with host(docker, tmp_path) as here:
        local = here.task("sleep", "600")
        state = await started(here.agent(), local)
        assert (
            state.reason == "DockerTimeoutError: Could not transition to running; timed out after waiting 0s"
        )
        assert await here.api.containers([f"{docker_spec.TASK}={local.id}"]) == []


# -- pulls --------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def images() -> Iterator[Registry]:
    with registry() as made:
        yield made


PULLS = [
    # behaviour, is it there, is the registry there: does it run, and how often was it pulled in two starts
    (Pull.DEFAULT, False, True, True, 2),
    (Pull.DEFAULT, True, False, True, 0),
    (Pull.DEFAULT, False, False, False, 0),
    (Pull.ALWAYS, True, True, True, 2),
    (Pull.ALWAYS, True, False, False, 0),
    (Pull.ONCE, False, True, True, 1),
    (Pull.ONCE, True, True, True, 1),
    (Pull.PREFER_CACHED, False, True, True, 1),
    (Pull.PREFER_CACHED, True, False, True, 0),
]


async def test_a_container_that_always_pulls_takes_no_cached_image(
    docker: Dockerd, images: Registry, tmp_path: Path
) -> None:
    async with unbridged(docker, tmp_path) as here:
        image = images.image("forced")
        await here.api.pull(image.removesuffix(":1"), "1")
        images.pulls = 0
        await started(here.agent(Pull.PREFER_CACHED), here.task("true", image=image, always_pulls=True))
        assert images.pulls == 1


@pytest.mark.parametrize(("pull", "is_there", "is_up", "runs", "pulls"), PULLS)
async def test_when_an_image_is_pulled(
    docker: Dockerd,
    images: Registry,
    tmp_path: Path,
    pull: Pull,
    is_there: bool,
    is_up: bool,
    runs: bool,
    pulls: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("agent.docker.pulls.PAUSES_S", ())
    async with unbridged(docker, tmp_path) as here:
        image = images.image(f"{pull}-{is_there}-{is_up}".lower())
        if is_there:
            await here.api.pull(image.removesuffix(":1"), "1")
        images.pulls, images.is_down = 0, not is_up
        try:
            for _ in range(2):
                runtime = here.agent(pull)  # each start under an agent of its own
                state = await started(runtime, here.task("true", image=image))
                if runs:
                    assert not state.failed_to_start, state
                else:
                    assert state.reason is not None
                    assert state.reason.startswith("CannotPullContainerError: Error response from daemon: ")
            assert images.pulls == pulls
        finally:
            images.is_down = False


async def test_a_tenant_does_not_run_the_cached_image_of_anothers_login(docker, tmp_path, monkeypatch):
    monkeypatch.setattr("agent.docker.pulls.PAUSES_S", ())
    login = {"username": "web", "password": "p"}
    monkeypatch.setattr(
        "agent.docker.pulls.login_of", lambda local, _: login if local.task.team == "web" else None
    )
    with registry() as private:
        private.push("private")
        private.authorization = f"Basic {b64encode(b'web:p').decode()}"
        async with unbridged(docker, tmp_path) as here:

            async def runs(team, image=private.image("web"), pull=Pull.DEFAULT):  # noqa: B008
                local = here.task("true", image=image)
                local = replace(local, task=replace(local.task, team=team, confined=bool(team)))
                return not (await started(here.agent(pull), local)).failed_to_start

            assert await runs("web")
            image_id = (await here.api.image(private.image("web")))["Id"]
            assert not await runs("data")
            assert not await runs("data", pull=Pull.PREFER_CACHED)
            assert not await runs("data", image_id)
            private.is_down = True
            assert await runs("web") and await runs("")
            private.is_down, private.authorization = False, ""
            assert await runs("data")


async def test_an_image_that_is_nowhere_says_so(docker: Dockerd, images: Registry, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        state = await started(here.agent(Pull.DEFAULT), here.task("true", image=images.image("absent")))
        assert state.reason is not None
        assert state.reason.startswith("CannotPullContainerError: Error response from daemon: ")
        assert NO_SUCH_IMAGE.search(state.reason)
        assert state.pull_started_at is not None and state.pull_stopped_at is not None


@pytest.fixture
def slow() -> Iterator[Registry]:
    """It holds manifests back. Each test has its own: the engine goes on with a pull that was given up."""
    with registry() as it:
        it.held = threading.Event()
        yield it


async def test_a_stop_does_not_wait_for_a_pull(docker: Dockerd, slow: Registry, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        runtime = here.agent(Pull.ALWAYS)
        local = here.task("true", image=slow.image("slow"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runtime.start, local, "main")
            await eventually(slow.asked.is_set)
            assert await runtime.signal(local.id, "main", kill=False)
        state = await runtime.inspect(local.id, "main")
        assert state.phase is Phase.STOPPED
        assert state.reason == "CannotPullContainerError: the task was stopped while its image was pulled"


async def test_who_waits_for_the_pull_of_another_is_stopped_as_soon(
    docker: Dockerd, slow: Registry, tmp_path: Path
) -> None:
    async with unbridged(docker, tmp_path) as here:
        runtime, image = here.agent(Pull.ALWAYS), slow.image("busy")
        tasks = [here.task("sleep", "600", image=image) for _ in range(5)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runtime.start, tasks[0], "main")
            await eventually(slow.asked.is_set)
            for local in tasks[1:]:
                nursery.start_soon(runtime.start, local, "main")
            await eventually(lambda: runtime.pulls._queues[image].lock.statistics().tasks_waiting == 4)
            for local in tasks[1:3]:
                assert await runtime.signal(local.id, "main", kill=False)
            assert slow.held is not None
            slow.held.set()
        states = [await runtime.inspect(local.id, "main") for local in tasks]
        runs, stopped = Phase.RUNNING, Phase.STOPPED
        assert [state.phase for state in states] == [runs, stopped, stopped, runs, runs]
        why = "CannotStartContainerError: the task was stopped before this container started"
        assert states[1].reason == states[2].reason == why
        made = [await here.api.containers([f"{docker_spec.TASK}={local.id}"]) for local in tasks]
        assert [len(each) for each in made] == [1, 0, 0, 1, 1]
        assert slow.pulls == 2, "all that wait while one pulls are served by the next pull"


@pytest.mark.parametrize("step", ["create_volume", "create"])
async def test_a_stop_holds_until_the_very_start(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    async with unbridged(docker, tmp_path) as here:
        runtime = here.agent()
        local = of_task(here.task("sleep", "600"), volumes=(Volume(name="v"),))
        act = getattr(here.api, step)

        async def stopped_meanwhile(*arguments: Any) -> Any:
            done = await act(*arguments)
            assert await runtime.signal(local.id, "main", kill=False)
            return done

        monkeypatch.setattr(here.api, step, stopped_meanwhile)
        state = await started(runtime, local)
        assert (state.phase, state.started_at) == (Phase.STOPPED, None)
        found = await here.api.containers([f"{docker_spec.TASK}={local.id}"])
        assert [each["State"] for each in found] == (["created"] if step == "create" else [])


# -- words ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "name", "tag", "registry_host"),
    [
        ("busybox", "busybox", "latest", "https://index.docker.io/v1/"),
        ("busybox:1.35", "busybox", "1.35", "https://index.docker.io/v1/"),
        ("team/web:2", "team/web", "2", "https://index.docker.io/v1/"),
        ("docker.io/me/private", "docker.io/me/private", "latest", "https://index.docker.io/v1/"),
        ("registry.test:5000/team/web", "registry.test:5000/team/web", "latest", "registry.test:5000"),
        ("localhost/web:2", "localhost/web", "2", "localhost"),
        ("web@sha256:abc", "web", "sha256:abc", "https://index.docker.io/v1/"),
    ],
)
def test_references_of_images(text: str, name: str, tag: str, registry_host: str) -> None:
    image = Image.parse(text)
    assert (image.name, image.tag, image.registry) == (name, tag, registry_host)
    assert Image.parse(str(image)) == image


def test_the_digest_of_an_image() -> None:
    found = {"RepoDigests": ["other/x@sha256:1", "busybox@sha256:2"]}
    assert answers.digest_of(Image.parse("docker.io/library/busybox:1"), found) == "sha256:2"
    assert answers.digest_of(Image.parse("tagged-here:1"), found) == "sha256:1"
    assert answers.digest_of(Image.parse("web@sha256:abc"), found) == "sha256:abc"
    assert answers.digest_of(Image.parse("busybox"), {}) == ""


def test_swap_is_what_the_definition_says() -> None:
    def limits(max_swap: int | None, swappiness: int | None = None, **fields: Any) -> dict[str, Any]:
        linux = LinuxParameters(max_swap=max_swap, swappiness=swappiness)
        local = of_task(local_task("x", image="i", linux_parameters=linux, **fields), memory=None)
        config = docker_spec.create_config(local, local.container("main"), instance="i")["HostConfig"]
        return {name: config[name] for name in ("MemorySwap", "MemorySwappiness") if name in config}

    assert limits(None, 10, memory=64) == {"MemorySwap": 64 << 20}
    assert limits(None, memory_reservation=64) == {}
    assert limits(0, memory=64) == {"MemorySwap": 64 << 20}
    assert limits(100, 10, memory=64) == {"MemorySwap": 164 << 20, "MemorySwappiness": 10}
    with pytest.raises(Unfit, match="maxSwap needs memory"):
        limits(0, memory_reservation=64)


def test_times_of_the_engine() -> None:
    assert answers.parse_time("2026-01-02T03:04:05.5Z") == 1767323045.5
    assert answers.parse_time("2026-01-02T03:04:05+01:00") == 1767319445.0
    assert answers.parse_time("0001-01-01T00:00:00Z") is None
    assert answers.parse_time(None) is None


def test_a_shared_volume_that_is_only_read() -> None:
    shared = Volume(name="v", docker_volume_configuration=DockerVolume(scope="shared"))
    mount = MountPoint(source_volume="v", container_path="/v", read_only=True)
    container = ContainerDefinition(name="main", image="i", mount_points=(mount,), links=("db:d",))
    local = of_task(local_task("x"), volumes=(shared,), container_definitions=(container,))
    config = docker_spec.create_config(local, container, instance="i")
    assert config["HostConfig"]["Binds"] == ["v:/v:ro"]
    assert config["HostConfig"]["Links"] == ["synod-t1-db:d"]
    assert docker_spec.volumes(local) == [], "a shared volume is not ours to make"
