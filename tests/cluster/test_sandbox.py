"""What a sandboxed definition is, what contradicts it, and where it is placed."""

from dataclasses import replace

import pytest

from cluster.containers.confinement import hazards_of
from cluster.containers.sandbox import ATTRIBUTE, UNAVAILABLE, SandboxRefused, memory_mib, refusal, sandboxed
from cluster.fit.feasible import need_of
from cluster.records import ContainerOverride, Sandbox, TaskDefinition, TaskOverride
from tests.support.cluster.demands import refusals
from tests.support.schedulers.placement import state_of

EFS = [{"name": "d", "efsVolumeConfiguration": {"fileSystemId": "fs-1"}}]
INSTANCES = {"able": {ATTRIBUTE: "bubblewrap"}, "old": {}, "unable": {UNAVAILABLE: "bwrap is not installed"}}


def definition(container=(), **fields):
    containers = [{"name": "c", "command": ["true"], **dict(container)}]
    return TaskDefinition.from_map(
        {"family": "f", "revision": 1, "containerDefinitions": containers, **fields}
    )


def state():
    return state_of(**{name: {"attributes": attributes} for name, attributes in INSTANCES.items()})


def test_it_is_idempotent_and_survives_the_journal():
    made = sandboxed(definition(), Sandbox(timeout=5))
    assert sandboxed(made) == made == TaskDefinition.unpack(made.pack())
    assert made.sandbox == Sandbox(timeout=5) and refusal(made) is None
    assert not hazards_of(made), "a confined agent takes it"
    assert hazards_of(replace(made, sandbox=None)), "but not a copy that has lost its limits"


@pytest.mark.parametrize(
    ("container", "fields", "mib"),
    [({}, {}, 256), ({"memory": 32}, {}, 32), ({"memoryReservation": 48}, {}, 48), ({}, {"memory": 64}, 64)],
)
def test_it_claims_its_memory_limit(container, fields, mib):
    made = sandboxed(definition(container, **fields))
    assert memory_mib(made) == made.claim().memory == mib


def test_overrides_neither_remove_the_memory_limit_nor_add_a_role():
    made = sandboxed(definition({"memory": 32}))
    none = TaskOverride(memory=0, container_overrides=(ContainerOverride(name="c", memory=0),))
    assert memory_mib(made, none) == 256
    assert refusal(made, TaskOverride(task_role_arn="admin")) == "a sandbox cannot have taskRoleArn"


@pytest.mark.parametrize(
    ("container", "fields", "named"),
    [
        ({"portMappings": [{"containerPort": 80}]}, {}, "portMappings"),
        ({"privileged": True}, {}, "privileged"),
        ({"user": "root"}, {}, "user"),
        ({"healthCheck": {"command": ["CMD", "true"]}}, {}, "healthCheck"),
        ({"restartPolicy": {"enabled": True}}, {}, "restartPolicy"),
        ({"linuxParameters": {"capabilities": {"add": ["ALL"]}}}, {}, "linuxParameters"),
        ({"resourceRequirements": [{"type": "GPU", "value": "1"}]}, {}, "resourceRequirements"),
        ({"dockerSecurityOptions": ["seccomp=unconfined"]}, {}, "dockerSecurityOptions"),
        ({"readonlyRootFilesystem": False}, {}, "readonlyRootFilesystem false"),
        ({"logConfiguration": {"logDriver": "syslog"}}, {}, "log driver 'syslog'"),
        ({"ofALaterVersion": 1}, {}, "ofALaterVersion"),
        ({"mountPoints": [{"sourceVolume": "d"}]}, {"volumes": EFS}, "a writable mount"),
        ({}, {"volumes": [{"name": "d", "host": {"sourcePath": "/srv"}}]}, "a host path"),
        ({}, {"volumes": [{"name": "d"}]}, "volume d"),
        ({}, {"taskRoleArn": "admin"}, "taskRoleArn"),
        ({"dockerLabels": {"io.synod.drain": "true"}}, {}, "a drain step"),
        ({}, {"pidMode": "host"}, "pidMode"),
        ({}, {"networkMode": "host"}, "networkMode host"),
        ({}, {"sandbox": {"syscalls": 1}}, "the unknown limit 'syscalls'"),
        ({}, {"containerDefinitions": [{"name": "a"}, {"name": "b"}]}, "more than one container"),
    ],
)
def test_what_contradicts_a_sandbox_is_refused_by_name(container, fields, named):
    with pytest.raises(SandboxRefused, match=f"^a sandbox cannot have {named}"):
        sandboxed(definition(container, **fields))


def test_a_limit_out_of_range_is_refused():
    with pytest.raises(SandboxRefused, match="timeout 0 is outside 1 to 604800 s"):
        sandboxed(definition(), Sandbox(timeout=0))


def test_only_an_agent_that_provides_sandboxes_is_chosen():
    found = refusals(state(), need_of(sandboxed(definition())))
    assert {name: each and each.reason for name, each in found.items()} == {
        "able": None,
        "old": "cannot provide a sandbox: it does not run `synod agent`",
        "unable": "cannot provide a sandbox: bwrap is not installed",
    }


def test_a_scheduler_that_ignores_the_field_chooses_the_same():
    need = need_of(replace(sandboxed(definition()), sandbox=None))
    assert [name for name, each in refusals(state(), need).items() if each is None] == ["able"]
