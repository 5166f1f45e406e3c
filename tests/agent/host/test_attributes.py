"""What an agent says of its machine, in ECS's names."""

import json
from pathlib import Path
from typing import Any

import pytest

from agent.host.attributes import cloud_attributes, docker_capabilities, machine_attributes

AT_EC2: dict[str, Any] = {
    "v1": {"availability_zone": "eu-west-1b", "region": "eu-west-1"},
    "ds": {"meta_data": {"ami-id": "ami-1", "instance-type": "t3.small", "placement": {}}},
}


def test_a_machine_of_no_cloud(tmp_path: Path) -> None:
    assert machine_attributes("aarch64", cloud_init=tmp_path / "none") == {
        "ecs.os-type": "linux",
        "ecs.os-family": "LINUX",
        "ecs.cpu-architecture": "arm64",
        "ecs.instance-type": "external",
        "ecs.availability-zone": "local",
    }


def test_what_a_cloud_has_said(tmp_path: Path) -> None:
    file = tmp_path / "instance-data.json"
    file.write_text(json.dumps(AT_EC2))
    known = machine_attributes("x86_64", cloud_init=file)
    assert known["ecs.cpu-architecture"] == "x86_64"
    assert (known["ecs.ami-id"], known["ecs.instance-type"]) == ("ami-1", "t3.small")
    assert known["ecs.availability-zone"] == "eu-west-1b"


@pytest.mark.parametrize(
    "told", [[], {}, {"v1": 1}, {"ds": {"meta_data": "redacted for non-root user"}}, None]
)
def test_what_cannot_be_read_says_nothing(told: Any) -> None:
    assert cloud_attributes(told) == {}


def test_what_an_engine_can_do() -> None:
    version = {"ApiVersion": "1.26", "MinAPIVersion": "1.24"}
    info = {
        "Plugins": {"Log": ["json-file", "awslogs"], "Volume": ["local", "rexray"], "Network": None},
        "SecurityOptions": ["name=apparmor", "name=seccomp,profile=builtin"],
    }
    able = set(docker_capabilities(version, info, has_file_systems=True))
    old = {name.removeprefix("com.amazonaws.ecs.capability.") for name in able if name.startswith("com.")}
    assert old == {
        *("docker-remote-api.1.24", "docker-remote-api.1.25", "docker-remote-api.1.26"),
        *("privileged-container", "apparmor"),
        *("logging-driver.awslogs", "logging-driver.json-file", "logging-driver.none"),
    }
    assert {"ecs.capability.docker-plugin.rexray", "ecs.capability.efs"} <= able
