"""A container's options hold on a real engine."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.decide.model import Phase
from agent.decide.statuses import task_health
from agent.docker import spec
from agent.docker.confined import confined
from cluster.codec import RecordInvalid
from cluster.containers.runtimes import runtime_for
from cluster.records import ContainerDefinition, HealthStatus, HostVolume, MountPoint, PortMapping, Volume
from cluster.records.container_options import OPTIONS_LABEL, CheckTimes, ContainerOptions, File
from tests.dockerd import Dockerd, dockerd
from tests.support.agent.docker import ended, host, of_task, started, text_of, unbridged
from tests.support.agent.images import derived_image
from tests.support.agent.processes import local_task

OWN = "synod-test:own"
"""An image with an entrypoint and a health check."""


@pytest.fixture(scope="module")
def engine() -> Iterator[Dockerd]:
    with dockerd() as running:
        derived_image(running, OWN, 'ENTRYPOINT ["echo", "entrypoint"]', "HEALTHCHECK CMD true")
        yield running


def with_(**options: Any) -> dict[str, Any]:
    return {"docker_labels": {OPTIONS_LABEL: ContainerOptions(**options).label()}}


@pytest.mark.system
async def test_limits_addresses_and_signals_reach_the_engine(engine: Dockerd, tmp_path: Path):
    async with host(engine, tmp_path) as machine:
        options = with_(
            cpu_limit=0.25,
            pids_limit=20,
            stop_signal="SIGUSR1",
            log_driver="local",
            host_addresses={"0:80/tcp": ("127.0.0.1",)},
        )
        ports = (PortMapping(container_port=80), PortMapping(container_port=81))
        local, runtime = machine.task("sleep", "600", port_mappings=ports, **options), machine.agent()
        state = await started(runtime, of_task(local, cpu=None))
        assert [each.bind_ip for each in state.network_bindings] == ["127.0.0.1", "0.0.0.0"]
        given = (await machine.found(local))["HostConfig"]
        assert (given["CpuQuota"] / given["CpuPeriod"], given["PidsLimit"]) == (0.25, 20)
        assert given["LogConfig"]["Type"] == "local"
        await runtime.signal(local.id, "main", kill=False)
        assert (await ended(runtime, local)).exit_code == 128 + 10


@pytest.mark.system
async def test_files_groups_and_an_empty_entrypoint(engine: Dockerd, tmp_path: Path):
    async with unbridged(engine, tmp_path) as machine:
        file = File(path="/run/secrets/key", content="sécret\n", uid=7, gid=12, mode=0o040)
        options = with_(files=(file,), group_add=("12",), no_entrypoint=True)
        script = "cat /run/secrets/key; stat -c %u:%g:%a /run/secrets/key"
        local, runtime = (
            machine.task("sh", "-c", script, image=OWN, user="nobody", **options),
            machine.agent(),
        )
        await started(runtime, local)
        await ended(runtime, local)
        assert await machine.logs(local) == "sécret\n7:12:40\n"
        assert OPTIONS_LABEL not in (await machine.found(local))["Config"]["Labels"]


@pytest.mark.system
async def test_the_check_of_an_image_counts_if_there_is_one(engine: Dockerd, tmp_path: Path):
    async with unbridged(engine, tmp_path) as machine, trio.open_nursery() as nursery:
        options, runtime = with_(health=CheckTimes(interval_ms=100), no_entrypoint=True), machine.agent()
        nursery.start_soon(runtime.run)
        local = machine.task("sleep", "600", image=OWN, **options)
        state = await started(runtime, local)
        while state.health is HealthStatus.UNKNOWN:
            state = await runtime.changed(local.id, "main", state)
        assert task_health(local.containers, {"main": state}) is HealthStatus.HEALTHY
        without = await started(runtime, machine.task("sleep", "600", **options))
        assert without.failed_to_start
        assert "has no HEALTHCHECK" in str(without.reason)
        nursery.cancel_scope.cancel()


@pytest.mark.system
async def test_a_container_has_the_network_of_another(engine: Dockerd, tmp_path: Path):
    async with host(engine, tmp_path) as machine:
        local, runtime = machine.task("sleep", "600", hostname="shared"), machine.agent()
        side = replace(local.containers[0], name="side", command=("hostname",), hostname="")
        side = replace(side, **with_(network_of="main"))
        local = machine.tasks[-1] = of_task(local, container_definitions=(*local.containers, side))
        await started(runtime, local)
        await runtime.start(local, "side")
        await machine.api.wait(spec.container_name(local.id, "side"), 30)
        assert await text_of(machine.api, spec.container_name(local.id, "side")) == "shared\n"


@pytest.mark.system
async def test_a_confined_container_may_mount_a_volume_that_is_a_directory(engine: Dockerd, tmp_path: Path):
    async with unbridged(engine, tmp_path) as machine:
        binds = [f"{tmp_path}/volumes/data/data:/data"]
        config = await confined({"HostConfig": {"Binds": binds}}, machine.api)
        assert config["HostConfig"]["Binds"] == binds


def test_nocopy_is_dropped_for_a_volume_that_is_a_directory():
    mounts = (MountPoint(source_volume="data", container_path="/data"),)
    local = local_task("true", mount_points=mounts, **with_(mount_options={"/data": ("nocopy", "z")}))
    volumes = (Volume(name="data", host=HostVolume(source_path="/agent/data")),)
    local = replace(local, definition=replace(local.definition, volumes=volumes))
    assert spec.binds(local, local.containers[0]) == ["/agent/data:/data:z"]


def test_options_are_never_lost_on_a_process():
    definition = local_task("true", image=OWN, **with_(cpu_limit=1)).definition
    assert runtime_for(definition, ("process", "docker")) == "docker"


@pytest.mark.system
async def test_an_option_of_a_later_release_is_not_ignored(engine: Dockerd, tmp_path: Path):
    async with host(engine, tmp_path) as machine:
        state = await started(machine.agent(), machine.task("true", docker_labels={OPTIONS_LABEL: '{"x":1}'}))
        assert (state.phase, state.failed_to_start) == (Phase.STOPPED, True)
        assert "does not know the option 'x'" in str(state.reason)


@pytest.mark.system
@pytest.mark.parametrize(
    "label",
    [
        *(
            "",
            "[]",
            "null",
            "[" * 100_000,
            '{"cpuLimit":"1"}',
            '{"cpuLimit":NaN}',
            '{"stopSignal":"\\ud800"}',
        ),
        *('{"logDriver":"syslog"}', '{"mountOptions":{"/a":["rw"]}}', '{"hostAddresses":{"a":["b"]}}'),
        *('{"files":[{"path":"/a/../b"}]}', '{"files":[{"path":"/a","mode":2541}]}', '{"networkOf":"b"}'),
    ],
    ids=lambda label: label[:40],
)
def test_a_bad_label_is_refused(label: str):
    with pytest.raises(RecordInvalid, match=OPTIONS_LABEL):
        ContainerDefinition.from_map({"name": "a", "dockerLabels": {OPTIONS_LABEL: label}})
