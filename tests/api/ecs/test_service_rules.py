"""What ECS's own answers contain is accepted again, and who is gone is not spoken of."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.api.world import Ecs, define, register
from tests.support.api.unenforced import accept_in
from tests.support.waiting import until

Fails = Callable[..., Any]
CONFIGURATION = {
    "deploymentCircuitBreaker": {"enable": True, "rollback": True},
    "maximumPercent": 200,
    "minimumHealthyPercent": 100,
    "alarms": {"alarmNames": [], "rollback": False, "enable": False},
}


def shown(ecs: Ecs, cluster: str, name: str) -> dict[str, Any]:
    found: dict[str, Any] = ecs.describe_services(cluster=cluster, services=[name])["services"][0]
    return found


@pytest.fixture(scope="module")
def lone(ecs: Ecs) -> str:
    """A cluster of one instance without an agent: what is placed there stays PENDING."""
    ecs.create_cluster(clusterName="rules")
    gone = register(ecs, "rules")
    ecs.deregister_container_instance(cluster="rules", containerInstance=gone)
    register(ecs, "rules")
    define(ecs, "rules")
    return "rules"


def test_a_deployment_configuration_as_ecs_answers_it_is_taken_and_comes_back(
    served, ecs: Ecs, lone: str, fails: Fails
) -> None:
    accept_in(served.cluster, "unknown-alarms")
    call = {"cluster": lone, "taskDefinition": "rules", "desiredCount": 0}
    ecs.create_service(serviceName="config", deploymentConfiguration=CONFIGURATION, **call)
    answer = shown(ecs, lone, "config")["deploymentConfiguration"]
    assert answer == {**CONFIGURATION, "strategy": "ROLLING"}
    ecs.update_service(cluster=lone, service="config", deploymentConfiguration=answer)

    threshold = {"type": "COUNT", "value": 7}
    breaker = {"enable": True, "rollback": False, "resetOnHealthyTask": False}
    given = {"deploymentCircuitBreaker": {**breaker, "thresholdConfiguration": threshold}}
    ecs.update_service(cluster=lone, service="config", deploymentConfiguration=given)
    assert shown(ecs, lone, "config")["deploymentConfiguration"] == {**answer, **given}

    threshold["value"] = 0
    fails(
        "InvalidParameterException",
        ecs.update_service,
        cluster=lone,
        service="config",
        deploymentConfiguration=given,
    )
    on = {"alarms": {"alarmNames": ["a"], "rollback": False, "enable": True}, "bakeTimeInMinutes": 3}
    ecs.update_service(cluster=lone, service="config", deploymentConfiguration=on)
    assert shown(ecs, lone, "config")["deploymentConfiguration"].items() > on.items()
    [listed] = ecs.list_service_deployments(cluster=lone, service="config")["serviceDeployments"]
    described = ecs.describe_service_deployments(serviceDeploymentArns=[listed["serviceDeploymentArn"]])
    assert described["serviceDeployments"][0]["alarms"]["alarmNames"] == ["a"]
    on["alarms"]["alarmNames"] = []
    fails(
        "InvalidParameterException",
        ecs.update_service,
        cluster=lone,
        service="config",
        deploymentConfiguration=on,
    )


def test_a_deregistered_instance_is_to_blame_for_nothing(ecs: Ecs, lone: str) -> None:
    [there] = ecs.list_container_instances(cluster=lone)["containerInstanceArns"]
    define(ecs, "huge", container={"memory": 100_000})
    [failure] = ecs.run_task(cluster=lone, taskDefinition="huge")["failures"]
    assert (failure["arn"], failure["reason"]) == (there, "RESOURCE:MEMORY")
    ecs.create_service(cluster=lone, serviceName="huge", taskDefinition="huge", desiredCount=1)
    until(lambda: bool(shown(ecs, lone, "huge")["events"]))
    [event] = shown(ecs, lone, "huge")["events"]
    assert "needs 100000 MiB" in event["message"] and "INACTIVE" not in event["message"]


def test_a_service_that_is_being_deleted_is_not_listed(ecs: Ecs, lone: str) -> None:
    ecs.create_service(cluster=lone, serviceName="leaves", taskDefinition="rules", desiredCount=1)
    until(lambda: shown(ecs, lone, "leaves")["pendingCount"] == 1)
    [arn] = [each for each in ecs.list_services(cluster=lone)["serviceArns"] if each.endswith("/leaves")]
    ecs.delete_service(cluster=lone, service="leaves", force=True)
    assert shown(ecs, lone, "leaves")["status"] == "DRAINING"
    assert arn not in ecs.list_services(cluster=lone)["serviceArns"]


def test_managed_tags_name_the_cluster_and_the_service(ecs: Ecs, lone: str, fails: Fails) -> None:
    own, by_cluster = {"key": "a", "value": "b"}, {"key": "aws:ecs:clusterName", "value": lone}
    by_service = {"key": "aws:ecs:serviceName", "value": "tagged"}
    managed = {"taskDefinition": "rules", "enableECSManagedTags": True, "tags": [own]}
    [task] = ecs.run_task(cluster=lone, **managed)["tasks"]
    assert task["tags"] == [own, by_cluster]
    ecs.create_service(cluster=lone, serviceName="tagged", desiredCount=1, propagateTags="SERVICE", **managed)
    until(lambda: bool(ecs.list_tasks(cluster=lone, serviceName="tagged")["taskArns"]))
    tasks = ecs.list_tasks(cluster=lone, serviceName="tagged")["taskArns"]
    [found] = ecs.describe_tasks(cluster=lone, tasks=tasks, include=["TAGS"])["tasks"]
    assert found["tags"] == [own, by_cluster, by_service]
    fails(
        "InvalidParameterException",
        ecs.untag_resource,
        resourceArn=found["taskArn"],
        tagKeys=["aws:ecs:clusterName"],
    )
    ecs.untag_resource(resourceArn=found["taskArn"], tagKeys=["a"])
    tags = ecs.list_tags_for_resource(resourceArn=found["taskArn"])["tags"]
    assert tags == [by_cluster, by_service]
