"""Events from the commits of real agents and schedulers, on virtual time."""

import inspect
import json
import random
from collections import defaultdict
from dataclasses import replace

import pytest
import trio

from cluster import keys
from cluster.fit.feasible import DISTINCT_INSTANCE, MEMBER_OF
from cluster.records import (
    Deployment,
    DeploymentCircuitBreaker,
    DeploymentConfiguration,
    Rollout,
    Service,
    Task,
)
from cluster.records.events import PUBLISHED, Entry, Published
from cluster.state import ClusterState
from schedulers.service import events as said
from schedulers.service.rolling import Member, Phase
from schedulers.service.rollout import Progress
from synod.api.stream.actions import action
from synod.api.stream.event import Type, iso
from synod.api.stream.reading import revision_before
from synod.cli.events import line
from synod.commands.events import event_row
from tests.agent.world import memory_runtime
from tests.api.events.world import assert_translates, site

pytestmark = pytest.mark.slow


def details(events, kind):
    return [json.loads(event.json)["detail"] for event in events if event.type is kind]


async def last_events_are_what_is_described(here):
    last = {one.resource: one for one in await here.events() if one.type in (Type.TASK, Type.INSTANCE)}
    assert len(last) == 3
    await assert_translates(here.journal)
    for arn, event in last.items():
        member = "tasks" if event.type is Type.TASK else "containerInstances"
        operation = f"ecs:Describe{member[0].upper()}{member[1:]}"
        (shown,) = (await here.call(operation, include=["TAGS"], **{member: [arn]}))[member]
        detail = json.loads(event.json)["detail"]
        for name in shown.keys() - {"runningTasksCount", "pendingTasksCount"}:  # they make no event
            assert detail[name] == (iso(shown[name]) if name.endswith("At") else shown[name]), name


async def test_the_life_of_a_service_reads_the_same_from_every_revision(autojump_clock, tmp_path):
    async with site(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.world.start_agent(runtime)
        await here.world.until_connected()
        await here.world.define()
        here.start(lambda: here.schedule("service", healthy_after_s=0.5, grace_s=600))
        await here.call("ecs:CreateService", serviceName="web", taskDefinition="f", desiredCount=2)
        await trio.sleep(5)
        await last_events_are_what_is_described(here)
        await agent.kill()
        await here.world.until(lambda state: state.instance("default", "i-a").away)
        await last_events_are_what_is_described(here)
        await here.world.start_agent(runtime)
        await trio.sleep(5)
        await here.call("ecs:UpdateService", service="web", desiredCount=0)
        await trio.sleep(5)
        await last_events_are_what_is_described(here)

        events = await here.events()
        for revision in range(await here.journal.revision() + 1):
            assert await here.events(revision) == [one for one in events if one.position.revision > revision]
        for event in events:
            after = await revision_before(here.journal, event.time_ms)
            assert all((one.position.revision > after) == (one.time_ms >= event.time_ms) for one in events)

    assert len({json.loads(event.json)["id"] for event in events}) == len(events)
    lives = defaultdict(list)
    for task in details(events, Type.TASK):
        lives[task["taskArn"]].append(task)
    for life in lives.values():
        assert [task["version"] for task in life] == sorted({task["version"] for task in life})
        assert life[0]["lastStatus"] == "PENDING"
        assert [(task["lastStatus"], task["desiredStatus"], task["connectivity"]) for task in life[-5:]] == [
            ("RUNNING", "RUNNING", "CONNECTED"),
            ("RUNNING", "RUNNING", "DISCONNECTED"),
            ("RUNNING", "RUNNING", "CONNECTED"),
            ("RUNNING", "STOPPED", "CONNECTED"),
            ("STOPPED", "STOPPED", "CONNECTED"),
        ]
    names = [one["eventName"] for one in details(events, Type.DEPLOYMENT)]
    assert names == ["SERVICE_DEPLOYMENT_IN_PROGRESS", "SERVICE_DEPLOYMENT_COMPLETED"]
    assert [one["eventName"] for one in details(events, Type.SERVICE)] == ["SERVICE_STEADY_STATE"] * 2
    assert sum("RUNNING f:1; its instance is disconnected" in line(event_row(event)) for event in events) == 2


async def test_a_placement_failure_has_the_reason_that_run_task_gives(autojump_clock, tmp_path):
    cases = {
        "RESOURCE:CPU": ({"cpu": 2000}, []),
        "RESOURCE:MEMORY": ({"memory": 2000}, []),
        "RESOURCE:PORTS": ({"portMappings": [{"containerPort": 22, "hostPort": 22}]}, []),
        "RESOURCE:GPU": ({"resourceRequirements": [{"type": "GPU", "value": "1"}]}, []),
        "RESOURCE:PORTS_UDP": (
            {"portMappings": [{"containerPort": 53, "hostPort": 53, "protocol": "udp"}]},
            [],
        ),
        MEMBER_OF: ({}, [{"type": "memberOf", "expression": "attribute:a == b"}]),
        DISTINCT_INSTANCE: ({}, [{"type": "distinctInstance"}]),
    }
    async with site(tmp_path) as here:
        await here.world.start_agent(memory_runtime(), ports=(22,))
        await here.world.until_connected()
        here.start(here.schedule, "service")
        for number, (more, constraints) in enumerate(cases.values()):
            name, container = f"s{number}", {"name": "c", "image": "i", "command": ["x"], "memory": 9, **more}
            await here.call("ecs:RegisterTaskDefinition", family=name, containerDefinitions=[container])
            wanted = {"desiredCount": 2, "placementConstraints": constraints}
            await here.call("ecs:CreateService", serviceName=name, taskDefinition=name, **wanted)
            await trio.sleep(1)
        assert [one["reason"] for one in details(await here.events(), Type.SERVICE)] == list(cases)


@pytest.mark.parametrize("why", ["is not meant by attribute:a == b", "fails memberOf(attribute:a == b)"])
def test_a_member_of_refusal_is_recognized_in_any_stored_wording(why):
    assert action(said.unable("s", f"instance i {why} (no a)"))["reason"] == MEMBER_OF


@pytest.mark.parametrize("was_completed", [True, False])
async def test_a_failure_comes_before_its_rollback(autojump_clock, tmp_path, was_completed):
    old, new = (Deployment(id=name, task_definition="f:1") for name in ("old", "new"))
    breaker = DeploymentConfiguration(
        deployment_circuit_breaker=DeploymentCircuitBreaker(enable=True, rollback=True)
    )
    service = Service(
        service_name="s", task_definition="f:1", deployments=(old,), deployment_configuration=breaker
    )
    first = Progress(service, Rollout(), 1.0, random.Random(1))
    first.observe([Member(id="t", instance="i", phase=Phase.HEALTHY, deployment="old")])
    if was_completed:
        first.complete()
    second = Progress(replace(service, deployments=(new, old)), first.rollout(), 2.0, random.Random(2))
    second.failed_tasks("new", 3, "")
    second.break_circuit(ClusterState(), "default")
    async with site(tmp_path) as here:
        await here.journal.put(keys.service("c", "s"), service.pack())
        for progress in (first, second):
            await here.journal.put(keys.rollout("c", "s"), progress.rollout().pack())
        assert [(it["eventType"], it["reason"]) for it in details(await here.events(), Type.DEPLOYMENT)] == [
            ("INFO", "ECS deployment old in progress."),
            *[("INFO", "ECS deployment old completed.")] * was_completed,
            ("INFO", "ECS deployment new in progress."),
            ("ERROR", "ECS deployment circuit breaker: tasks failed to start."),
            ("INFO", "ECS deployment circuit breaker: rolling back to deploymentId old."),
        ]


def test_every_message_of_the_scheduler_has_its_name_or_is_known_to_have_none():
    cases = [
        (said.steady, [], "SERVICE_STEADY_STATE"),
        (said.inconsistent, ["has reached a steady state"], "SERVICE_TASK_START_IMPAIRED"),
        (said.unable, ["of anything"], "SERVICE_TASK_PLACEMENT_FAILURE"),
        (said.unhealthy, [["t"] * 20], "SERVICE_TASKS_UNHEALTHY"),
        (said.unhealthy, [["t"], said.illness("g")], "SERVICE_TASKS_UNHEALTHY"),
        (said.lost, ["i", ["t"]], "SERVICE_TASKS_LOST"),
        (said.registered, [1, "g"], "SERVICE_TARGETS_REGISTERED"),
        (said.deregistered, [1, "g"], "SERVICE_TARGETS_DEREGISTERED"),
        (said.draining, ["d", 1], "SERVICE_TARGETS_DRAINING"),
        (said.rebalancing, [{"a": 2, "b": 0}], "SERVICE_REBALANCING_STARTED"),
        (said.rebalanced, [{"a": 1, "b": 1}], "SERVICE_REBALANCING_COMPLETED"),
        (said.not_moved, [600], "SERVICE_REBALANCING_FAILED"),
        (said.stuck, [], "SERVICE_DEPLOYMENT_BLOCKED"),
        (said.not_restarted, ["t", 1], None),
        (said.warning, ["subnet s does not exist"], "SERVICE_CONFIGURATION_WARNING"),
        (said.not_restored, [["registry r no longer exists"]], None),
        (said.waits, ["waits for service db to start"], None),
        *((say, [["t"]], None) for say in (said.started, said.stopped)),
        *((say, ["d"], None) for say in (said.completed, said.failed, said.rolling_back)),
        (said.unevaluated, ["d", "a"], None),
        (said.alarmed, ["d", ["a"]], None),
        (said.alarms_ignored, ["d", "a"], None),
        (said.no_alarm, ["a"], None),
        (said.baking, ["d", 1], None),
        (said.newer_images, [{"app": "sha256:0"}], None),
        (said.taken_over, ["i"], None),
        (said.of_deployment, ["d", "runs job j first"], None),
    ]
    functions = filter(inspect.isfunction, vars(said).values())
    messages = {say for say in functions if "service" in inspect.signature(say).parameters}
    assert {say for say, *_ in cases} == messages
    for say, given, name in cases:
        assert (action(say("registered", *given)) or {}).get("eventName") == name


async def test_failures_for_want_of_an_instance_an_agent_or_a_definition(autojump_clock, tmp_path):
    async def failure(name, definition="f:1"):
        deployments = (Deployment(id=name, task_definition=definition),)
        service = Service(
            service_name=name, task_definition=definition, desired_count=1, deployments=deployments
        )
        await here.journal.put(keys.service("default", name), service.pack())
        await trio.sleep(2)
        first, *_ = details([one for one in await here.events() if one.service == name], Type.SERVICE)
        return first.get("reason", first["eventName"])

    async with site(tmp_path) as here:
        await here.task_target()
        here.start(here.schedule, "service")
        assert await failure("a", "gone:1") == "SERVICE_TASK_CONFIGURATION_FAILURE"
        assert await failure("b") == "RESOURCE:INSTANCE"
        agent = await here.world.start_agent(memory_runtime())
        await here.world.until_connected()
        await agent.kill()
        await here.world.until(lambda state: state.instance("default", "i-a").away)
        assert await failure("c") == "AGENT"
        await here.call("ecs:UpdateContainerInstancesState", containerInstances=["i-a"], status="DRAINING")
        assert await failure("d") == "RESOURCE:INSTANCE"


async def test_described_versions_rise_through_a_disconnect(autojump_clock, tmp_path):
    async def look():
        await trio.sleep(5)
        instances = await here.call("ecs:DescribeContainerInstances", containerInstances=["i-a"])
        tasks = await here.call("ecs:DescribeTasks", tasks=[task["taskArn"]])
        seen.append((instances["containerInstances"][0]["version"], tasks["tasks"][0]["version"]))

    async with site(tmp_path) as here:
        seen, runtime = [], memory_runtime()
        await here.world.define()
        for _ in range(2):
            agent = await here.world.start_agent(runtime)
            await here.world.until_connected()
            if not seen:
                (task,) = (await here.call("ecs:RunTask", taskDefinition="f"))["tasks"]
            await look()
            await agent.kill()
            await here.world.until(lambda state: not state.instance("default", "i-a").connected)
            await look()
        here.start(here.schedule, "service")
        await look()
    for versions in zip(*seen, strict=True):
        assert list(versions) == sorted(set(versions))


async def test_broken_records_stop_no_reader_and_text_stays_text(autojump_clock, tmp_path):
    entry = Entry(id="1", source="s", detail_type="t", time=0.0, detail="{\n}")
    odd = Task(task_definition=":", cpu=1, memory=1, stopped_reason="\n\nid: 9\x1b[2J")
    async with site(tmp_path) as here:
        await here.journal.put(PUBLISHED, Published(entries=(entry,)).pack())
        for value in (b"junk", replace(odd, created_at=1e300).pack(), odd.pack()):
            await here.journal.put(keys.task("c", "i", "t"), value)
        (event,) = await here.events()
    assert event.json.decode().isprintable() and line(event_row(event)).isprintable()
