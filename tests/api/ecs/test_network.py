"""FARGATE and awsvpc, as people's own definitions and scripts ask for them."""

from collections.abc import Callable
from typing import Any

import pytest

from cluster import keys
from cluster.records import (
    ContainerDefinition,
    ContainerStatus,
    LastStatus,
    NetworkInterface,
    NetworkMode,
    Task,
    TaskDefinition,
    TaskStatus,
)
from synod.api.ecs.network import attachments
from tests.api.world import Ecs, define
from tests.support.api.states import state_of
from tests.support.api.unenforced import accept_in
from tests.support.waiting import until

VPC = {
    "awsvpcConfiguration": {"subnets": ["subnet-1"], "securityGroups": ["sg-1"], "assignPublicIp": "ENABLED"}
}
SIZE = {"cpu": "256", "memory": "512"}
FARGATE = {"requiresCompatibilities": ["FARGATE"], "networkMode": "awsvpc", **SIZE}
Fails = Callable[..., Any]


def test_a_fargate_task_runs_on_the_clusters_own_machines(served, ecs: Ecs) -> None:
    accept_in(served.cluster, "unknown-security-groups")
    command = {"command": ["sleep", "600"], "portMappings": [{"containerPort": 80}]}
    arn = define(ecs, "fargate", container=command, **FARGATE)
    shown = ecs.describe_task_definition(taskDefinition=arn)["taskDefinition"]
    assert shown["compatibilities"] == ["EC2", "FARGATE"]
    [task] = ecs.run_task(
        taskDefinition="fargate", launchType="FARGATE", platformVersion="LATEST", networkConfiguration=VPC
    )["tasks"]
    try:
        ecs.get_waiter("tasks_running").wait(tasks=[task["taskArn"]], WaiterConfig={"Delay": 1})
        [task] = ecs.describe_tasks(tasks=[task["taskArn"]])["tasks"]
        assert (task["launchType"], task["platformVersion"]) == ("FARGATE", "1.4.0")
        [attachment] = task["attachments"]
        assert attachment["type"] == "ElasticNetworkInterface"
        details = {each["name"]: each["value"] for each in attachment["details"]}
        assert details["subnetId"] == "subnet-1" and details["networkInterfaceId"].startswith("eni-")
        # These agents make no networks, and nobody is told otherwise.
        assert attachment["status"] == "FAILED" and "uses the host's network" in details["reason"]
        assert "privateIPv4Address" not in details
        assert ecs.list_tasks(launchType="FARGATE", family="fargate")["taskArns"] == [task["taskArn"]]
    finally:
        ecs.stop_task(task=task["taskArn"])


def test_a_service_on_a_fargate_capacity_provider(served, ecs: Ecs) -> None:
    accept_in(served.cluster, "unknown-security-groups")
    define(ecs, "spot", container={"command": ["sleep", "600"]}, **FARGATE)
    strategy = [{"capacityProvider": "FARGATE_SPOT", "weight": 1, "base": 0}]
    ecs.create_service(
        serviceName="spot",
        taskDefinition="spot",
        desiredCount=1,
        capacityProviderStrategy=strategy,
        networkConfiguration=VPC,
    )
    try:
        until(lambda: ecs.describe_services(services=["spot"])["services"][0]["runningCount"] == 1)
        [service] = ecs.describe_services(services=["spot"])["services"]
        assert service["capacityProviderStrategy"] == strategy and "launchType" not in service
        [task] = ecs.describe_tasks(tasks=ecs.list_tasks(serviceName="spot")["taskArns"])["tasks"]
        assert task["launchType"] == "FARGATE"
        assert {"name": "subnetId", "value": "subnet-1"} in task["attachments"][0]["details"]
    finally:
        ecs.delete_service(service="spot", force=True)


@pytest.mark.parametrize(
    ("params", "why"),
    [
        ({"networkMode": "none", "container": {"portMappings": [{"containerPort": 80}]}}, "networkMode=none"),
        ({"container": {"portMappings": [{"hostPort": 80}]}}, "needs a containerPort"),
        (
            {"networkMode": "host", "container": {"portMappings": [{"containerPort": 1, "hostPort": 2}]}},
            "match",
        ),
        (
            {"networkMode": "awsvpc", "container": {"portMappings": [{"containerPort": 1, "hostPort": 2}]}},
            "match",
        ),
        ({**FARGATE, "networkMode": "bridge"}, "only supports network mode"),
        ({**FARGATE, "memory": "300"}, "300 memory. Expected memory 512, 1024, 2048."),
        ({**FARGATE, "cpu": "300"}, "memory. Expected CPU 256, 512, 1024,"),
        (
            {"requiresCompatibilities": ["FARGATE"], "networkMode": "awsvpc", "memory": "512"},
            "'cpu' be defined",
        ),
        (
            {"requiresCompatibilities": ["FARGATE"], "networkMode": "awsvpc", "cpu": "256"},
            "'memory' be defined",
        ),
        ({**FARGATE, "container": {"privileged": True}}, "privileged"),
    ],
)
def test_a_definition_that_ecs_refuses(ecs: Ecs, fails: Fails, params: dict[str, Any], why: str) -> None:
    container = {"name": "main", "image": "busybox", "memory": 64, **params.get("container", {})}
    asked = {name: value for name, value in params.items() if name != "container"}
    said = fails(
        "ClientException",
        ecs.register_task_definition,
        family="no",
        containerDefinitions=[container],
        **asked,
    )
    assert why in said


def test_a_network_is_given_where_it_is_wanted_and_only_there(ecs: Ecs, fails: Fails) -> None:
    define(ecs, "own", **FARGATE)
    define(ecs, "bridged", **SIZE)
    for family, params, why in (
        ("own", {}, "must be provided"),
        ("own", {"networkConfiguration": {"awsvpcConfiguration": {"subnets": []}}}, "subnets"),
        ("bridged", {"networkConfiguration": VPC}, "not valid for the given networkMode"),
        ("bridged", {"launchType": "FARGATE"}, "does not support launch_type FARGATE"),
        (
            "own",
            {
                "launchType": "FARGATE",
                "capacityProviderStrategy": [{"capacityProvider": "FARGATE"}],
                "networkConfiguration": VPC,
            },
            "both a launch type and capacity provider",
        ),
    ):
        code = "InvalidParameterException"
        assert why in fails(code, ecs.run_task, taskDefinition=family, **params)
        service = {"serviceName": "no", "desiredCount": 0, "taskDefinition": family}
        assert why in fails(code, ecs.create_service, **service, **params)


def test_the_address_of_a_task_is_shown_as_its_network_interface() -> None:
    definition = TaskDefinition(
        family="web",
        revision=1,
        network_mode=NetworkMode.AWSVPC,
        container_definitions=(ContainerDefinition(name="main", image="i"),),
    )
    task = Task(task_definition="web:1", cpu=1, memory=1, network_configuration=VPC)
    interface = NetworkInterface(private_ipv4_address="10.5.1.7", mac_address="02:42:0a:05:01:07")
    main = ContainerStatus(name="main", last_status=LastStatus.RUNNING, network_interfaces=(interface,))
    status = TaskStatus(last_status=LastStatus.RUNNING, containers=(main,))
    state = state_of(
        {
            keys.task_definition("web:1"): definition,
            keys.task("c", "i", "t"): task,
            keys.status("c", "i", "t"): status,
        }
    )
    view = state.task("c", "t")
    assert view is not None
    [attachment] = attachments(state, view)
    assert (attachment["type"], attachment["status"]) == ("ElasticNetworkInterface", "ATTACHED")
    details = {each["name"]: each["value"] for each in attachment["details"]}
    assert details["privateIPv4Address"] == "10.5.1.7" and details["macAddress"] == interface.mac_address
