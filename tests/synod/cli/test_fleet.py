"""``synod instance`` and ``synod service`` on a real cluster: what operators do with both."""

import json
from collections.abc import Iterator
from typing import Any

import psutil
import pytest

from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.support.paced import until
from tests.support.urls import read_url
from tests.synod.cli.conftest import ALONE, READY_S, Synod

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(
        tmp_path_factory.mktemp("fleet"),
        nodes=1,
        agents=2,
        schedulers=1,
        api_port=free_ports(1)[0],
        node_args=ALONE,
        agent_args=("--lease-ttl", "2"),
        agent_size=(1000, 1000),
    )
    try:
        cluster.set_healthy_after(0.5)
        cluster.start()
        cluster.start_api()
        cluster.wait_ready(READY_S)
        cluster.wait_agents(READY_S)
        wait_api(cluster, READY_S)
        for seconds in ("600", "700"):
            container = {"name": "main", "image": "-", "command": ["sleep", seconds], "cpu": 10, "memory": 10}
            ecs(cluster, "RegisterTaskDefinition", family="web", containerDefinitions=[container])
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(autouse=True)
def here(fleet: LocalCluster, monkeypatch: pytest.MonkeyPatch, synod: Synod) -> Iterator[LocalCluster]:
    """Each test begins with two agents and no service."""
    monkeypatch.setenv("SYNOD_DIR", str(fleet.folder))
    yield fleet
    for row in synod("service", "list", "--json").json["services"]:
        assert synod("service", "rm", row["service"], "--force", "--wait").code == 0
    if len(fleet.agents) < 2:
        assert synod("up", "--detach", "--agents", "2", "--timeout", "120").code == 0


def ecs(cluster: LocalCluster, operation: str, **params: Any) -> Any:
    target = {"X-Amz-Target": f"AmazonEC2ContainerServiceV20141113.{operation}"}
    body = json.dumps(params).encode()
    return json.loads(read_url(f"http://{cluster.api_endpoint}/", body, target, timeout_s=READY_S))


def test_a_service_is_scaled_updated_rolled_back_and_removed(synod: Synod, fleet: LocalCluster) -> None:
    ecs(fleet, "CreateService", serviceName="web", taskDefinition="web:1", desiredCount=1)
    scaled = synod("service", "scale", "web", "2", "--wait", "--json").json
    assert (scaled["running"], scaled["desired"], scaled["deployments"][0]["state"]) == (2, 2, "COMPLETED")
    refused = synod("service", "rollback", "web")
    assert refused.code == 2
    assert "never ran another version with healthy tasks" in refused.err and "web:1, web:2" in refused.err

    before = synod("service", "show", "web", "--json").json
    assert synod("service", "restart", "web", "--wait").code == 0
    after = synod("service", "show", "web", "--json").json
    assert len(after["tasks"]) == 2 and not set(after["tasks"]) & set(before["tasks"])

    assert synod("service", "rollback", "web", "--to", "web:2", "--wait").code == 0
    back = synod("service", "rollback", "web", "--wait")
    assert back.code == 0 and "rolling web back from web:2 to web:1" in back.err
    assert "has reached a steady state" in back.err, "what happens is told while it waits"
    shown = synod("service", "show", "web")
    assert "web:1" in shown.out and "deployment completed" in shown.out
    [row] = synod("service", "list", "--json").json["services"]
    assert (row["service"], row["definition"], row["running"]) == ("web", "web:1", 2)

    kept = synod("service", "rm", "web")
    assert kept.code == 2 and "web has a desired count of 2" in kept.err and "--force" in kept.err
    assert synod("service", "rm", "web", "--force", "--wait").code == 0
    assert synod("service", "list", "--json").json["services"] == []
    every = synod("service", "list", "--all", "--json").json["services"]
    assert [row["status"] for row in every if row["service"] == "web"] == ["INACTIVE"]
    assert synod("ps", "--json").json["tasks"] == []


def test_an_instance_is_drained_and_removed_and_an_absent_agent_is_told(
    synod: Synod, fleet: LocalCluster
) -> None:
    one, two = fleet.agents
    instances = {number: str(fleet.instance_of(number)) for number in (one, two)}
    listed = synod("instance", "list", "--json").json["instances"]
    assert {row["instance"] for row in listed} == set(instances.values())
    assert {(row["cpu"], row["cpu_left"], row["status"]) for row in listed} == {(1000, 1000, "ACTIVE")}
    ecs(fleet, "CreateService", serviceName="moves", taskDefinition="web:1", desiredCount=2)
    assert synod("service", "scale", "moves", "2", "--wait").code == 0

    first = instances[one][:8]
    refused = synod("instance", "remove", first)
    assert refused.code == 2 and f"container instance {first} has 1 task\n" in refused.err
    drained = synod("instance", "drain", first, "--wait")
    assert drained.code == 0 and "synod: moves: " in drained.err, "it says what it waits for"
    rows = synod("ps", "--json").json["tasks"]
    assert {row["instance"] for row in rows} == {instances[two]}, "its tasks went elsewhere"
    activated = synod("instance", "activate", first, "--json").json["instances"]
    assert [row["status"] for row in activated] == ["ACTIVE"]

    fleet.kill_agent(two)
    until(lambda: all(row.get("agent_away_since") for row in synod("ps", "--json").json["tasks"]))
    rows = synod("ps", "--json").json["tasks"]
    assert {(row["last_status"], row["agent_away"]) for row in rows} == {("RUNNING", True)}
    assert "agent away since " in synod("ps").out and "away since " in synod("instance", "list").out
    fleet.start_agent(two)
    fleet.wait_agents(READY_S)
    assert not any(row["agent_away"] for row in synod("ps", "--json").json["tasks"])

    done = synod("instance", "remove", instances[two], "--force", "--wait", "--json")
    assert [row["status"] for row in done.json["instances"]] == ["INACTIVE"]
    assert fleet.agents == [one] and fleet.first_agents(2) == [one, two + 1], "another one takes its place"
    again = synod("instance", "activate", instances[two])
    assert again.code == 2 and "removed permanently" in again.err


def test_unknown_names_are_told_what_there_is(synod: Synod, fleet: LocalCluster) -> None:
    ecs(fleet, "CreateService", serviceName="frontend", taskDefinition="web:1", desiredCount=0)
    for arguments, said in (
        (("service", "scale", "frontned", "1"), "has no service frontned: did you mean frontend?"),
        (
            ("service", "rollback", "frontend", "--to", "wbe:1"),
            "no task definition wbe:1: did you mean web:1",
        ),
        (("service", "list", "--cluster-name", "defualt"), "no cluster defualt: did you mean default?"),
        (("instance", "drain", "nobody"), "has no container instance nobody: there are "),
    ):
        done = synod(*arguments)
        assert done.code == 1 and said in done.err, done
    assert synod("service", "scale", "frontend", "-1").code == 64


@pytest.mark.parametrize("is_erased", [False, True])
def test_an_agent_whose_instance_was_removed_by_the_api_is_not_in_the_way(
    synod: Synod, fleet: LocalCluster, is_erased: bool
) -> None:
    before = fleet.agents
    number = before[0]
    agent = fleet.running()[f"agent-{number}"]
    ecs(fleet, "DeregisterContainerInstance", containerInstance=str(fleet.instance_of(number)), force=True)
    until(lambda: fleet.running().get(f"agent-{number}") != agent)
    if is_erased:  # as the API's sweep does an hour later
        assert synod("del", "--force", f"cluster/default/instance/{fleet.instance_of(number)}").code == 0
    up = synod("up", "--detach", "--agents", str(len(before)), "--timeout", "60")
    assert up.code == 0, up
    assert f"agent-{number} is not started: its instance was removed" in up.err
    assert number not in fleet.agents and len(fleet.agents) == len(before), "another one takes its place"
    listed = {row["instance"] for row in synod("instance", "list", "--json").json["instances"]}
    assert listed == {fleet.instance_of(each) for each in fleet.agents}


@pytest.mark.unforked
def test_up_starts_schedulers_anew_for_another_setting_and_only_then(
    synod: Synod, fleet: LocalCluster
) -> None:
    def scheduler() -> psutil.Process:
        return psutil.Process(fleet.running()["scheduler-1"])

    before = scheduler()
    assert synod("up", "--detach", "--healthy-after", "0.5").code == 0
    assert scheduler().pid == before.pid
    assert synod("up", "--detach", "--healthy-after", "0.75").code == 0
    words = scheduler().cmdline()
    assert words[words.index("--healthy-after") + 1] == "0.75"
    refused = synod("up", "--detach", "--healthy-after", "-1")
    assert refused.code == 64 and "--healthy-after" in refused.err
