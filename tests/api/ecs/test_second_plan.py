"""What is described is what was sent, and what ECS fills in: who compares the two finds nothing to do."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.api.world import Ecs, define
from tests.support.api.unenforced import accept_in

Fails = Callable[..., str]

MAIN = {"name": "main", "image": "busybox", "memory": 32}
FILLED = {
    "cpu": 0,
    "essential": True,
    "environment": [],
    "mountPoints": [],
    "portMappings": [],
    "systemControls": [],
    "volumesFrom": [],
}
"""What ECS adds to a container that says nothing of it."""

EVERYTHING: dict[str, Any] = {
    "name": "all",
    "image": "busybox",
    "memory": 64,
    "memoryReservation": 32,
    "command": [],
    "entryPoint": ["sh", "-c"],
    "environment": [{"name": "B", "value": ""}, {"name": "A", "value": "1"}],
    "secrets": [],
    "workingDirectory": "/",
    "dependsOn": [{"containerName": "main", "condition": "START"}],
    "startTimeout": 30,
    "healthCheck": {"command": ["CMD-SHELL", "true"]},
    "restartPolicy": {"enabled": True, "ignoredExitCodes": [0]},
    "portMappings": [
        {"containerPort": 80, "name": "web", "appProtocol": "http"},
        {"containerPortRange": "90-92"},
    ],
    "mountPoints": [
        {"sourceVolume": "v", "containerPath": "/v"},
        {"sourceVolume": "e", "containerPath": "/e"},
    ],
    "volumesFrom": [{"sourceContainer": "main", "readOnly": False}],
    "hostname": "",
    "dnsServers": [],
    "extraHosts": [{"hostname": "a", "ipAddress": "10.0.0.1"}],
    "user": "0",
    "privileged": False,
    "readonlyRootFilesystem": False,
    "interactive": False,
    "ulimits": [{"name": "nofile", "softLimit": 1, "hardLimit": 2}],
    "linuxParameters": {
        "initProcessEnabled": False,
        "tmpfs": [{"containerPath": "/t", "size": 1}],
        "devices": [],
    },
    "logConfiguration": {"logDriver": "json-file", "options": {}},
    "dockerLabels": {"b": "", "a": "1"},
    "resourceRequirements": [],
    "versionConsistency": "disabled",
}


def described(ecs: Ecs, family: str, **params: Any) -> dict[str, Any]:
    """Register a definition; return how it is described, which is how it was answered."""
    registered = ecs.register_task_definition(family=family, **params)["taskDefinition"]
    found = ecs.describe_task_definition(taskDefinition=family)["taskDefinition"]
    assert found == registered
    return dict(found)


def test_what_was_left_out_stays_out_and_what_was_empty_stays_empty(ecs: Ecs) -> None:
    volumes = [
        {"name": "v"},
        {"name": "e", "efsVolumeConfiguration": {"fileSystemId": "fs-0123456789abcdef0"}},
        {"name": "d", "dockerVolumeConfiguration": {"driver": "local", "labels": {}}},
    ]
    shown = described(ecs, "drift", containerDefinitions=[MAIN, EVERYTHING], volumes=volumes)
    assert shown["containerDefinitions"] == [
        {**FILLED, **MAIN},
        {
            **FILLED,
            **EVERYTHING,
            "healthCheck": {"command": ["CMD-SHELL", "true"], "interval": 30, "timeout": 5, "retries": 3},
            "portMappings": [
                {**EVERYTHING["portMappings"][0], "hostPort": 0, "protocol": "tcp"},
                {**EVERYTHING["portMappings"][1], "protocol": "tcp"},
            ],
        },
    ]
    assert shown["volumes"] == [
        {"name": "v"},
        {
            "name": "e",
            "efsVolumeConfiguration": {"fileSystemId": "fs-0123456789abcdef0", "rootDirectory": "/"},
        },
        {"name": "d", "dockerVolumeConfiguration": {"driver": "local", "labels": {}, "scope": "task"}},
    ]


def test_a_definition_that_was_described_registers_as_the_same(ecs: Ecs) -> None:
    first = described(
        ecs, "again", containerDefinitions=[MAIN, {**EVERYTHING, "mountPoints": []}], cpu="1 vCPU"
    )
    names = ("containerDefinitions", "cpu", "volumes", "placementConstraints")
    second = described(ecs, "again", **{name: first[name] for name in names})
    assert {name: second[name] for name in names} == {name: first[name] for name in names}
    assert (second["cpu"], second["revision"]) == ("1024", first["revision"] + 1)


def test_ports_in_host_mode_are_the_containers(ecs: Ecs) -> None:
    container = {**MAIN, "portMappings": [{"containerPort": 8080}]}
    shown = described(ecs, "host", containerDefinitions=[container], networkMode="host")
    [mapping] = shown["containerDefinitions"][0]["portMappings"]
    assert mapping == {"containerPort": 8080, "hostPort": 8080, "protocol": "tcp"}


def test_one_bad_name_is_one_failure(ecs: Ecs) -> None:
    arn = define(ecs, "deleted")
    ecs.deregister_task_definition(taskDefinition=arn)
    answer = ecs.delete_task_definitions(taskDefinitions=["a/b", "deleted", arn, "deleted:7"])
    assert [one["taskDefinitionArn"] for one in answer["taskDefinitions"]] == [arn]
    assert [one["arn"].rpartition("/")[2] for one in answer["failures"]] == ["b", "deleted", "deleted:7"]
    assert all(one["reason"] for one in answer["failures"])


# -- services and clusters ----------------------------------------------------------------


@pytest.fixture(scope="module")
def planned(ecs: Ecs) -> str:
    ecs.create_cluster(clusterName="planned")
    for _ in range(2):
        define(ecs, "planned", container={"portMappings": [{"containerPort": 80}]})
    return "planned"


def service(ecs: Ecs, cluster: str, name: str, **params: Any) -> dict[str, Any]:
    created = ecs.create_service(
        **{"taskDefinition": "planned:1", **params}, cluster=cluster, serviceName=name, desiredCount=0
    )
    found = ecs.describe_services(cluster=cluster, services=[name], include=["TAGS"])["services"][0]
    assert without_progress(found) == without_progress(created["service"])
    return dict(found)


def without_progress(service: dict[str, Any]) -> dict[str, Any]:
    """Leave out what the scheduler may have written between two calls."""
    progress = dict.fromkeys(("rolloutState", "rolloutStateReason", "updatedAt"))
    return {**service, "events": [], "deployments": [one | progress for one in service["deployments"]]}


def test_what_ecs_fills_in_for_a_service(ecs: Ecs, planned: str) -> None:
    connected = {"enabled": True, "namespace": "a"}
    define(ecs, "addressed-plan", networkMode="awsvpc")
    shown = service(
        ecs,
        planned,
        "filled",
        taskDefinition="addressed-plan:1",
        placementStrategy=[{"type": "spread", "field": "host"}],
        networkConfiguration={"awsvpcConfiguration": {"subnets": ["subnet-1"]}},
        serviceConnectConfiguration=connected,
    )
    network = {"awsvpcConfiguration": {"subnets": ["subnet-1"], "assignPublicIp": "DISABLED"}}
    assert shown["networkConfiguration"] == network
    assert shown["placementStrategy"] == [{"type": "spread", "field": "instanceId"}]
    assert shown["availabilityZoneRebalancing"] == "DISABLED"  # it spreads over something else
    assert shown["deploymentConfiguration"] == {
        "deploymentCircuitBreaker": {"enable": False, "rollback": False},
        "maximumPercent": 200,
        "minimumHealthyPercent": 100,
        "strategy": "ROLLING",
    }
    [deployment] = shown["deployments"]
    assert deployment["networkConfiguration"] == network
    assert deployment["serviceConnectConfiguration"] == connected

    # What was described may be sent again: no new deployment comes of it.
    same = {"networkConfiguration": network, "placementStrategy": shown["placementStrategy"]}
    again = ecs.update_service(cluster=planned, service="filled", **same)["service"]
    assert [one["id"] for one in again["deployments"]] == [deployment["id"]]
    other = {"enabled": False}
    updated = ecs.update_service(cluster=planned, service="filled", serviceConnectConfiguration=other)
    latest = updated["service"]["deployments"][0]
    assert latest["id"] != deployment["id"] and "serviceConnectConfiguration" not in latest


@pytest.mark.parametrize(
    ("params", "rebalanced"),
    [
        ({}, "ENABLED"),
        ({"availabilityZoneRebalancing": "DISABLED"}, "DISABLED"),
        ({"placementStrategy": [{"type": "spread", "field": "attribute:ecs.availability-zone"}]}, "ENABLED"),
        ({"deploymentConfiguration": {"maximumPercent": 100, "minimumHealthyPercent": 0}}, "DISABLED"),
    ],
)
def test_zones_are_rebalanced_where_ecs_can(
    ecs: Ecs, planned: str, params: dict[str, Any], rebalanced: str
) -> None:
    name = f"zones-{sum(map(ord, str(params)))}"
    assert service(ecs, planned, name, **params)["availabilityZoneRebalancing"] == rebalanced


def test_a_load_balancer_names_a_container_and_port_that_are_there(
    served, ecs: Ecs, planned: str, fails: Fails
) -> None:
    accept_in(served.cluster, "unknown-target-groups")

    def balanced(container: str, port: int) -> dict[str, Any]:
        target = {"targetGroupArn": "arn:x", "containerName": container, "containerPort": port}
        return {"cluster": planned, "loadBalancers": [target]}

    new = {"serviceName": "balanced", "taskDefinition": "planned:1", "desiredCount": 0}
    wrong = "InvalidParameterException"
    said = fails(wrong, ecs.create_service, **new, **balanced("mian", 80))
    assert said == "The container mian does not exist in the task definition."
    said = fails(wrong, ecs.create_service, **new, **balanced("main", 81))
    assert said == "The container main did not have a container port 81 defined."
    ecs.create_service(**new, **balanced("main", 80))
    fails(wrong, ecs.update_service, service="balanced", **balanced("mian", 80))
    define(ecs, "unbalanced", container={"name": "other"})
    fails(wrong, ecs.update_service, service="balanced", cluster=planned, taskDefinition="unbalanced")


def test_parameters_are_checked_before_a_feature_is_refused(ecs: Ecs, planned: str, fails: Fails) -> None:
    where = {"cluster": planned, "taskDefinition": "planned:1", "volumeConfigurations": [{"name": "v"}]}
    wrong, unsupported = "InvalidParameterException", "UnsupportedFeatureException"
    where["volumeConfigurations"][0]["managedEBSVolume"] = {"roleArn": "arn:x"}  # type: ignore[index]
    for call, params in ((ecs.run_task, {}), (ecs.create_service, {"serviceName": "v", "desiredCount": 1})):
        fails(unsupported, call, **params, **where)
        fails(wrong, call, **params, **where, placementStrategy=[{"type": "spread", "field": "moon"}])
    fails(wrong, ecs.create_capacity_provider, name="a", tags=[{"key": "k?"}])


@pytest.fixture
def insights(ecs: Ecs) -> Iterator[None]:
    ecs.put_account_setting_default(name="containerInsights", value="enhanced")
    yield
    ecs.put_account_setting_default(name="containerInsights", value="disabled")


def test_a_new_cluster_has_the_accounts_defaults(ecs: Ecs, insights: None) -> None:
    def shown(name: str, **params: Any) -> str:
        ecs.create_cluster(clusterName=name, **params)
        found = ecs.describe_clusters(clusters=[name], include=["SETTINGS"])["clusters"][0]["settings"]
        assert [one["name"] for one in found] == ["containerInsights"]
        return str(found[0]["value"])

    assert shown("insights") == "enhanced"
    assert shown("own-insights", settings=[{"name": "containerInsights", "value": "enabled"}]) == "enabled"
