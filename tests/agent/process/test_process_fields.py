"""A process obeys the fields of its definition, or is refused by their names."""

import json
from dataclasses import replace
from typing import Any

import pytest

from agent.decide.model import LocalTask
from agent.decide.process_fields import unmet_fields
from cluster.containers.sandbox import sandboxed
from cluster.records import NetworkMode, TaskDefinition
from tests.support.agent.processes import Machine, local_task, machine, started, until_logged

pytestmark = pytest.mark.system

__all__ = ["machine"]

DROP = {"linuxParameters": {"capabilities": {"drop": ["ALL"]}}}
NO_NEW = {"dockerSecurityOptions": ["no-new-privileges:true"]}


def defined(fields: dict[str, Any], **of_task: Any) -> TaskDefinition:
    main = {"name": "main", "command": ["true"], "memory": 64, **fields}
    return TaskDefinition.from_map({"family": "f", "revision": 1, "containerDefinitions": [main], **of_task})


def unmet(
    definition: TaskDefinition, *, is_root: bool = True, is_confined: bool = False, has_resolver: bool = False
) -> str:
    [main] = definition.container_definitions
    return ", ".join(
        unmet_fields(definition, main, is_root=is_root, is_confined=is_confined, has_resolver=has_resolver)
    )


@pytest.mark.parametrize(
    ("definition", "named"),
    [
        (defined({}, networkMode="none"), "networkMode"),
        (defined({}, ipcMode="none"), "ipcMode"),
        (defined({"disableNetworking": True}), "disableNetworking"),
        (defined({"dockerSecurityOptions": ["no-new-privileges", "apparmor:a"]}), "dockerSecurityOptions"),
        (defined(DROP | NO_NEW), "capabilities.drop"),
        (defined({"linuxParameters": {"tmpfs": [{"containerPath": "/t", "size": 1}]}}), "tmpfs"),
        (defined({"linuxParameters": {"devices": [{"hostPath": "/a", "containerPath": "/b"}]}}), "devices"),
        (defined({"systemControls": [{"namespace": "net.a", "value": "1"}]}), "systemControls"),
        (defined({"hostname": "a"}), "hostname"),
        (defined({"dnsServers": ["192.0.2.1"]}), "dnsServers"),
        (defined({"dnsSearchDomains": ["a.example"]}), "dnsSearchDomains"),
        (defined({"extraHosts": [{"hostname": "a", "ipAddress": "192.0.2.1"}]}), "extraHosts"),
    ],
)
def test_a_field_that_only_a_container_obeys_is_named(definition: TaskDefinition, named: str) -> None:
    assert named in unmet(definition)


def test_what_holds_anyway_is_accepted() -> None:
    assert not unmet(defined({"dnsServers": ["192.0.2.1"]}), has_resolver=True)
    assert not unmet(sandboxed(defined({"disableNetworking": True})))
    assert not unmet(defined(DROP), is_root=False, is_confined=True)
    assert not unmet(defined(DROP | NO_NEW), is_root=False) and unmet(defined(DROP), is_root=False)
    assert not unmet(defined({"dockerSecurityOptions": ["seccomp=unconfined"], "disableNetworking": False}))
    assert not unmet(defined({"linuxParameters": {"devices": [{"hostPath": "/a"}]}}))


def without_network() -> LocalTask:
    local = local_task("true", disable_networking=True)
    return replace(local, definition=replace(local.definition, network_mode=NetworkMode.NONE))


async def test_a_process_does_not_start_without_its_protections(machine: Machine) -> None:
    state = await started(machine.agent(), without_network())
    assert state.failed_to_start and "cannot obey networkMode none, disableNetworking;" in str(state.reason)


async def test_an_agent_with_its_kept_setting_starts_it_as_before(machine: Machine) -> None:
    state = await started(machine.agent(ignores_fields=True), without_network())
    assert not state.failed_to_start


async def test_a_process_obeys_no_new_privileges_and_does_not_count_as_confined(machine: Machine) -> None:
    local = local_task(
        "grep", "NoNewPrivs", "/proc/self/status", docker_security_options=("no-new-privileges",)
    )
    await started(machine.agent(), local)
    await until_logged(machine, "NoNewPrivs:\t1\n")
    assert json.loads(machine.file("spec.json").read_text())["isConfined"] is False
