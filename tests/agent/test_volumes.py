"""Volumes are what the definition says, or the task is refused: data does not vanish."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.decide.model import LocalTask, Phase
from agent.decide.volumes import Unfit, mounts_of, shared_folder
from agent.process import ProcessRuntime
from cluster.records import (
    ContainerDefinition,
    DockerVolume,
    FileSystem,
    HostVolume,
    MountPoint,
    Volume,
    VolumeFrom,
)
from tests.dockerd import Dockerd
from tests.support.agent.docker import Host, ended, of_task, started, unbridged
from tests.support.agent.processes import ended as process_ended
from tests.support.agent.processes import local_task

FS = "fs-0123456789abcdef0"
DATA = (MountPoint(source_volume="data", container_path="/data"),)
READ_ONLY = (MountPoint(source_volume="data", container_path="/data", read_only=True),)
SHARED = DockerVolume(scope="shared", autoprovision=False)


def efs(**fields: Any) -> Volume:
    return Volume.from_map({"name": "data", "efsVolumeConfiguration": {"fileSystemId": FS, **fields}})


@pytest.mark.parametrize(
    ("given", "system"),
    [
        ({"efsVolumeConfiguration": {"fileSystemId": FS}}, FileSystem(FS)),
        ({"efsVolumeConfiguration": {"fileSystemId": FS, "rootDirectory": "/"}}, FileSystem(FS)),
        ({"efsVolumeConfiguration": {"fileSystemId": FS, "rootDirectory": "/a/b/"}}, FileSystem(FS, "a/b")),
        (
            {"efsVolumeConfiguration": {"fileSystemId": FS, "rootDirectory": "../../etc"}},
            FileSystem(FS, "etc"),
        ),
        (
            {
                "efsVolumeConfiguration": {
                    "fileSystemId": FS,
                    "rootDirectory": "/",
                    "authorizationConfig": {"accessPointId": "fsap-1", "iam": "ENABLED"},
                }
            },
            FileSystem("fsap-1"),
        ),
        (
            {
                "fsxWindowsFileServerVolumeConfiguration": {
                    "fileSystemId": "fs-2",
                    "rootDirectory": r"share\x",
                }
            },
            FileSystem("fs-2", "share/x"),
        ),
        (
            {"s3filesVolumeConfiguration": {"fileSystemArn": "arn:aws:s3files:r:1:file-system/fs-3"}},
            FileSystem("fs-3"),
        ),
        ({"host": {"sourcePath": "/x"}}, None),
        ({}, None),
    ],
)
def test_the_file_system_of_a_volume(given: dict[str, Any], system: FileSystem | None) -> None:
    volume = Volume.from_map({"name": "data", **given})
    assert volume.file_system == system
    assert volume.to_map() == {"name": "data", **given}, "it is shown as it came"


def test_where_a_file_system_is_or_why_there_is_none() -> None:
    assert shared_folder(efs(rootDirectory="/a"), {FS: "/mnt/shared"}) == "/mnt/shared/a"
    assert shared_folder(efs(), {FS: "/mnt/shared"}) == "/mnt/shared"
    assert shared_folder(Volume(name="x"), {}) is None
    with pytest.raises(Unfit, match=rf"file system {FS} is not on this machine \(synod agent --volume {FS}="):
        shared_folder(efs(), {"fs-other": "/mnt"})
    with pytest.raises(Unfit, match="volume data: volume that is configured at launch is not supported"):
        shared_folder(Volume(name="data", configured_at_launch=True), {})
    with pytest.raises(Unfit, match="tapeVolumeConfiguration is not supported"):
        shared_folder(Volume.from_map({"name": "data", "tapeVolumeConfiguration": {}}), {})


def test_mounts_come_from_other_containers_too() -> None:
    own = MountPoint(source_volume="own", container_path="/data")
    first = ContainerDefinition(name="main", command=("x",), mount_points=DATA)
    second = replace(first, name="b", mount_points=(), volumes_from=(VolumeFrom(source_container="main"),))
    third = replace(
        second, name="c", volumes_from=(VolumeFrom(source_container="b", read_only=True),), mount_points=()
    )
    fourth = replace(third, name="d", mount_points=(own,))
    local = of_task(local_task("x"), container_definitions=(first, second, third, fourth))
    assert [mounts_of(local, container) for container in local.containers] == [DATA, DATA, READ_ONLY, (own,)]


# -- at Docker -------------------------------------------------------------------------------


async def says(here: Host, local: LocalTask, **options: Any) -> str:
    """Run a task to its end; return what it wrote, or why it did not start."""
    runtime = here.agent(**options)
    state = await started(runtime, local)
    if state.phase is Phase.RUNNING:
        state = await ended(runtime, local)
    return state.reason or await here.logs(local)


async def test_a_file_system_keeps_what_a_task_wrote(docker: Dockerd, tmp_path: Path) -> None:
    (tmp_path / "shared" / "web").mkdir(parents=True)
    systems = {FS: str(tmp_path / "shared")}
    async with unbridged(docker, tmp_path) as here:

        def task(script: str, mounts: tuple[MountPoint, ...] = DATA, **fields: Any) -> LocalTask:
            return of_task(here.task("sh", "-c", script, mount_points=mounts), volumes=(efs(**fields),))

        script = "ls /data; touch /data/kept"
        assert await says(here, task(script), file_systems=systems) == "web\n"
        assert await says(here, task(script), file_systems=systems) == "kept\nweb\n"
        assert await says(here, task(script, rootDirectory="/web"), file_systems=systems) == ""
        assert (tmp_path / "shared" / "web" / "kept").exists()
        said = await says(here, task("touch /data/no", READ_ONLY), file_systems=systems)
        assert "Read-only file system" in said
        said = await says(here, task(script, rootDirectory="/typo"), file_systems=systems)
        assert said.startswith("CannotCreateContainerError: ") and "bind source path does not exist" in said
        assert not (tmp_path / "shared" / "typo").exists()
        said = await says(here, task(script))
        assert said.startswith(f"CannotCreateContainerError: volume data: file system {FS} is not on this")


async def test_a_shared_volume_that_is_not_to_be_made_must_be_there(docker: Dockerd, tmp_path: Path) -> None:
    name = f"shared-{tmp_path.name}"
    async with unbridged(docker, tmp_path) as here:

        def task(volume: DockerVolume = SHARED) -> LocalTask:
            mounts = (MountPoint(source_volume=name, container_path="/data"),)
            local = here.task("sh", "-c", "ls /data; touch /data/kept", mount_points=mounts)
            return of_task(local, volumes=(Volume(name=name, docker_volume_configuration=volume),))

        why = f"CannotCreateContainerError: volume {name} does not exist, and autoprovision is not set"
        assert await says(here, task()) == why
        assert await here.api.volume(name) is None
        assert await says(here, task(replace(SHARED, autoprovision=True))) == ""
        assert await says(here, task()) == "kept\n"
        for local in here.tasks:
            await here.api.remove(f"synod-{local.id}-main", force=True)
        await here.api.remove_volume(name)


# -- as processes ----------------------------------------------------------------------------


@pytest.mark.system
async def test_processes_have_shared_file_systems_and_keep_off_what_is_read_only(tmp_path: Path) -> None:
    shared = tmp_path / "shared it"
    (shared / "below").mkdir(parents=True)
    (shared / "greeting").write_text("hello\n")
    await trio.run_process(["mount", "-t", "tmpfs", "-o", "nosuid", "none", str(shared / "below")])
    runtime = ProcessRuntime(tmp_path, file_systems={FS: str(shared)})
    script = 'cat "$SYNOD_VOLUME_DATA/greeting"; touch "$SYNOD_VOLUME_DATA/x" "$SYNOD_VOLUME_DATA/below/x"'
    try:
        local = of_task(local_task("sh", "-c", script, mount_points=READ_ONLY), volumes=(efs(),))
        await runtime.start(local, "main")
        assert (await process_ended(runtime)).exit_code == 1
        said = (tmp_path / "tasks" / "t1" / "main" / "log").read_text()
        assert said.startswith("hello\n") and said.count("Read-only file system") == 2
        (shared / "below" / "mine").write_text("the machine itself may write")
    finally:
        await trio.run_process(["umount", str(shared / "below")])


@pytest.mark.parametrize(
    ("volume", "why"),
    [
        (efs(), f"volume data: file system {FS} is not on this machine"),
        (Volume(name="data", docker_volume_configuration=SHARED), "volume data is Docker's; run the task"),
        (
            Volume(name="data", docker_volume_configuration=DockerVolume(driver="rexray/ebs")),
            "volume data is Docker's; run the task",
        ),
    ],
)
async def test_a_volume_that_processes_cannot_have_is_refused(
    tmp_path: Path, volume: Volume, why: str
) -> None:
    runtime = ProcessRuntime(tmp_path)
    await runtime.start(of_task(local_task("true", mount_points=DATA), volumes=(volume,)), "main")
    reason = (await runtime.inspect("t1", "main")).reason
    assert reason is not None and reason.startswith(f"CannotCreateContainerError: {why}")


async def test_a_process_sees_the_volumes_of_another(tmp_path: Path) -> None:
    (tmp_path / "host").mkdir()
    runtime = ProcessRuntime(tmp_path)
    other = ContainerDefinition(name="other", command=("x",), mount_points=DATA)
    local = local_task(
        "sh", "-c", "touch $SYNOD_VOLUME_DATA/mine", volumes_from=(VolumeFrom(source_container="other"),)
    )
    volume = Volume(name="data", host=HostVolume(source_path=str(tmp_path / "host")))
    local = of_task(
        local, container_definitions=(*local.definition.container_definitions, other), volumes=(volume,)
    )
    await runtime.start(local, "main")
    assert (await process_ended(runtime)).exit_code == 0
    assert (tmp_path / "host" / "mine").exists()
