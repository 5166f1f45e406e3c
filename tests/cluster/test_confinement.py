"""What a confined agent refuses, and that placement says so."""

from typing import Any

import pytest

from cluster.containers.confinement import Confinement, hazards_of
from cluster.fit.feasible import need_of
from cluster.records.bundles import ProjectFiles
from tests.support.cluster.demands import definition, refusals
from tests.support.schedulers.placement import state_of

FS = {"volume.fs-1": "/mnt"}
INSTANCES = {
    "open": FS,
    "docker": FS | Confinement("docker").attributes(since=1),
    "process": FS | Confinement("process", frozenset({"www-data"})).attributes(since=1),
}
BOTH, DOCKER, PROCESS = ["docker", "process"], ["docker"], ["process"]


def container(**given: Any) -> dict[str, Any]:
    """The second container of a task: every one counts."""
    return {"containerDefinitions": [{"name": "a", "memory": 1}, {"name": "b", "memory": 1, **given}]}


def linux(**given: Any) -> dict[str, Any]:
    return container(linuxParameters=given)


def volume(**given: Any) -> dict[str, Any]:
    return {"volumes": [{"name": "v", **given}]}


def tmpfs(*options: str) -> dict[str, Any]:
    return linux(tmpfs=[{"containerPath": "/t", "size": 1, "mountOptions": list(options)}])


@pytest.mark.parametrize(
    ("given", "refusing", "words"),
    [
        (container(privileged=True), BOTH, "privileged (container b)"),
        (linux(capabilities={"add": ["CHOWN", "SYS_ADMIN"]}), BOTH, "capability 'SYS_ADMIN'"),
        (linux(capabilities={"add": ["all"]}), BOTH, "capability 'all'"),
        (linux(capabilities={"add": ["MKNOD"]}), BOTH, "capability 'MKNOD'"),
        (linux(devices=[{"hostPath": "/dev/sda"}]), BOTH, "device '/dev/sda'"),
        (tmpfs("rw", "rbind"), BOTH, "tmpfs option 'rbind'"),
        (tmpfs("mode=1,dev"), BOTH, "tmpfs option"),
        (container(dockerSecurityOptions=["seccomp=unconfined"]), BOTH, "security option"),
        (container(dockerSecurityOptions=["no-new-privileges:false"]), BOTH, "security option"),
        (container(ulimits=[{"name": "rtprio", "softLimit": 9, "hardLimit": 9}]), BOTH, "ulimit rtprio"),
        ({"pidMode": "host"}, BOTH, "pidMode 'host'"),
        ({"pidMode": "container:other"}, BOTH, "pidMode"),
        ({"ipcMode": "host"}, BOTH, "ipcMode 'host'"),
        (volume(host={"sourcePath": "/var/lib"}), BOTH, "host path '/var/lib' (volume 'v')"),
        (volume(dockerVolumeConfiguration={"driverOpts": {"o": "bind"}}), BOTH, "driverOpts"),
        (volume(dockerVolumeConfiguration={"driver": "local-persist"}), BOTH, "volume driver"),
        (volume(name="/etc", dockerVolumeConfiguration={"scope": "shared"}), BOTH, "a name with"),
        (volume(name="../../x"), BOTH, "a name with"),
        (volume(name=".."), BOTH, "a name with"),
        ({"networkMode": "host"}, DOCKER, "networkMode host"),
        (volume(efsVolumeConfiguration={"fileSystemId": "fs-1", "rootDirectory": "/a"}), DOCKER, "rootDir"),
        (container(logConfiguration={"logDriver": "syslog"}), DOCKER, "log driver 'syslog'"),
        (container(logConfiguration={"logDriver": "awsfirelens"}), DOCKER, "log driver"),
        (container(firelensConfiguration={"type": "fluentbit"}), DOCKER, "firelensConfiguration"),
        *((container(user=user), PROCESS, f"user '{user}'") for user in ("root", "00", "synod", "nobody:0")),
        ({}, [], ""),
        (container(privileged=False, user="nobody", dockerSecurityOptions=["no-new-privileges"]), [], ""),
        (container(user="www-data", logConfiguration={"logDriver": "awslogs"}), [], ""),
        (linux(capabilities={"drop": ["ALL"], "add": ["cap_net_bind_service"]}), [], ""),
        (tmpfs("noexec", "mode=1777"), [], ""),
        ({"networkMode": "awsvpc", "pidMode": "task", "ipcMode": "none", **volume(host={})}, [], ""),
        (volume(name="shop_db.1", dockerVolumeConfiguration={"scope": "shared", "driver": "local"}), [], ""),
        (volume(efsVolumeConfiguration={"fileSystemId": "fs-1", "rootDirectory": "/"}), [], ""),
    ],
)
def test_placement_says_why_a_confined_agent_refuses(
    given: dict[str, Any], refusing: list[str], words: str
) -> None:
    state = state_of(**{name: {"attributes": each} for name, each in INSTANCES.items()})
    found = {name: why for name, why in refusals(state, need_of(definition(**given))).items() if why}
    assert sorted(found) == refusing
    for refusal in found.values():
        assert refusal.code == "ATTRIBUTE"
        assert "--confine" in refusal.reason and words in refusal.reason


@pytest.mark.parametrize("flaw", ["", "not sent", "written", "a process", "a tenant's"])
def test_only_a_containers_read_only_copy_is_no_host_path(flaw: str) -> None:
    mount = {"sourceVolume": "v", "containerPath": "/v", "readOnly": flaw != "written"}
    labels = {} if flaw == "a process" else {"io.synod.options": "{}"}
    given = container(image="app", mountPoints=[mount], dockerLabels=labels) | volume(
        host={"sourcePath": "/a/b"}
    )
    files = ProjectFiles(directory="/a", sent=("/a/c" if flaw == "not sent" else "/a/b",), digest="0" * 64)
    hazards = hazards_of(definition(**given), "lab" if flaw == "a tenant's" else "", files=files)
    assert hazards.everywhere == (("host path '/a/b' (volume 'v')",) if flaw else ())
