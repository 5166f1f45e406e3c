"""ACCEPT and DECLINE."""

from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.kinds import Kind
from cluster.offers import frameworks
from cluster.records import (
    ConstraintType,
    ContainerDefinition,
    InstanceStatus,
    PlacementConstraint,
    StopCode,
    Task,
    TaskDefinition,
)
from cluster.records.frameworks import EXECUTORS
from cluster.records.instances import workload_name
from cluster.records.shares import Share
from journal.offers import Delete, Offer, Put
from synod.api.auth.policy.charging import Payer
from synod.api.mesos import answers, launches
from synod.api.mesos.answers import OFFERS_MAX
from synod.api.mesos.launches import INFO_BYTES_MAX
from synod.api.mesos.programs import Defaults
from synod.api.mesos.wire import Message
from tests.api.mesos.world import CPUS, MEM, C, F, World
from tests.harness.sets import in_ci
from tests.support.api.mesos import accept, executor_info, resources, states, statuses, task_info, value

DOCKER = {"type": "DOCKER", "docker": {"image": "busybox", "network": "BRIDGE"}}


def filters(world):
    return {name: at.record for name, at in world.state.records(Kind.OFFER_FILTER, C, F).items()}


def test_an_accept_is_one_commit_that_places_tasks_and_declines_the_rest():
    world = World()
    offer, before = world.hold(cpus=1, mem=1000), len(world.commits)
    tasks = [task_info("one", mem=190.73, ports=[31001]), task_info("two", "sleep 1", cpus=0.5, mem=10)]
    assert world.answer(accept([offer], tasks, refuse_s=30)) == []
    assert len(world.commits) == before + 1 and not world.state.room_held(C)
    one = world.task("one").task
    assert (one.cpu, one.memory, one.ports, one.group) == (102, 190, (31001,), "framework:demo")
    assert one.task_definition == world.task("two").task.task_definition == "mesos-demo:1"
    assert world.container("two").argv == ("/bin/sh", "-c", "sleep 1")
    left = filters(world)["a"]
    assert (left.amounts, left.refused_until) == ({"cpu": 410, "memory": 800}, world.now + 30)


@pytest.mark.slow
@pytest.mark.parametrize(("cpus", "count"), in_ci(2, [(0.1, 10), (0.333, 3), (0.001, 1000)]))
def test_tasks_that_fit_by_the_numbers_of_mesos_fit(cpus, count):
    world = World()
    assert world.launch(*(task_info(f"t{n}", cpus=cpus, mem=1) for n in range(count)), cpus=1) == []


def test_all_that_an_offer_shows_can_be_launched():
    world = World()
    offer_id = world.hold(cpus=1946 / 1024, GPU=2)
    (offer,) = world.events()[0]["offers"]["offers"]
    everything = [each for each in offer["resources"] if each["name"] != "ports"]
    assert [each["name"] for each in everything] == ["cpus", "mem", "gpus", "disk"]
    assert world.answer(accept([offer_id], [{**task_info("t"), "resources": everything}])) == []
    assert world.task("t").task.resources == {"GPU": 2}


@pytest.mark.parametrize(
    ("task", "why"),
    [
        (task_info("t", cpus=4), "more resources (cpus:4; mem:32) than available (cpus:3.9; mem:4064)"),
        ({**task_info("t"), "resources": resources(gpus=1)}, "gpus:1"),
        ({**task_info("t"), "resources": resources(gpus=0.5)}, "gpus must be a whole number"),
        ({**task_info("t"), "resources": resources(cpu=0.1)}, "cpus, mem, gpus, disk or ports, got 'cpu'"),
        ({**task_info("t"), "resources": []}, "no resources"),
        (task_info("t", mem=-1), "must not be negative"),
        (task_info("t", ports=[31010]), "port 31010, which is not available"),
        (task_info("t", ports=[31000]), "port 31000, which is not available"),
        (task_info("first"), "duplicate ID"),
        (task_info("a/b"), "no slash"),
        (task_info("t", agent_id=value("b")), "invalid agent b"),
        (task_info("t", {}), "task.command.value: is required"),
        (task_info("t", "a\0b"), "NUL"),
        (task_info("t", check={"type": "TCP"}), "task.check is not supported"),
        (task_info("t", container={"volumes": [{"container_path": "/a"}]}), "volumes needs an image"),
        (task_info("t", data="x" * INFO_BYTES_MAX), "more than 384 KiB"),
        ({**task_info("t", executor=executor_info()), "command": value("x")}, "not both"),
        (task_info("t", executor=executor_info(type="DEFAULT")), "default executor"),
        (task_info("t", executor=executor_info(resources=resources(cpus=4))), "more resources"),
    ],
)
def test_an_invalid_task_gets_an_error_and_its_neighbours_run(task, why):
    world = World()
    (status,) = world.launch(task_info("first", ports=[31000]), task, task_info("last"))
    assert (status["state"], status["reason"]) == ("TASK_ERROR", "REASON_TASK_INVALID")
    assert why in status["message"] and "uuid" not in status
    assert len(world.state.tasks(C)) == 2 and world.task("last")


def test_an_id_is_taken_until_the_end_of_its_task_is_acknowledged():
    world = World()
    world.launch(task_info("t"))
    world.finish(world.task("t"))
    assert "duplicate" in world.launch(task_info("t"))[0]["message"]
    world.now += 10
    world.drain()
    assert world.launch(task_info("t")) == []


@pytest.mark.parametrize(
    ("attributes", "task", "why"),
    [
        ({"runtime": "process"}, task_info("t", container=DOCKER), "runtime=docker"),
        ({"runtime": "docker"}, task_info("t"), "has no image"),
        ({EXECUTORS: None}, task_info("t", executor=executor_info()), "executor API"),
    ],
)
def test_a_task_that_its_agent_cannot_run_gets_an_error(attributes, task, why):
    world = World()
    world.machine("c", **attributes)
    (status,) = world.launch(task, instance="c")
    assert status["state"] == "TASK_ERROR" and why in status["message"]


@pytest.mark.parametrize(("capability", "state"), [("", "TASK_LOST"), ("PARTITION_AWARE", "TASK_DROPPED")])
def test_invalid_offers_lose_their_tasks_and_free_the_valid_offers(capability, state):
    world = World(capabilities=[{"type": capability}])
    stale, others = world.hold(), world.hold(claimant="framework/other")
    world.rescind(stale)
    for more in ([stale], [others], [world.hold("b")], ["nonsense"]):
        (status,) = statuses(world.answer(accept([world.hold(), *more], [task_info("t")], refuse_s=60)))
        assert (status["state"], status["reason"]) == (state, "REASON_INVALID_OFFERS")
    assert list(world.state.room_held(C)["a"]) == [others[2:]] and not world.state.holds_on(C, "b")
    assert not world.state.tasks(C) and not filters(world)


def test_a_framework_is_noted_as_slow_when_it_loses_tasks_to_an_offer_that_has_gone():
    world = World()
    used, gone = world.hold(), world.hold()
    world.rescind(gone)
    for body in (*[accept([used], [task_info("t")])] * 2, accept([gone], [])):
        world.answer(body)
    world.answer(accept([world.hold(), world.hold("b")], [task_info("u")]))
    assert not frameworks.subscription_of(world.state, C, F).record.is_slow
    world.answer(accept([gone], [task_info("u")]))
    assert frameworks.subscription_of(world.state, C, F).record.is_slow


def test_what_changed_on_the_agent_since_the_offer_loses_the_task():
    world = World()
    world.must(offers.register_task_definition(definition()))
    rival = Task(task_definition="web:1", cpu=0, memory=0, ports=(31000,))
    offer = world.hold()
    world.must(offers.place(C, "a", "rival", rival, at=world.state.revision))
    assert states(world.answer(accept([offer], [task_info("port", ports=[31000])]))) == [
        ("port", "TASK_LOST")
    ]

    offer, _ = world.hold(), world.hold(cpus=CPUS, claimant="job/large/s")
    assert states(world.answer(accept([offer], [task_info("room")]))) == [("room", "TASK_LOST")]

    first, second, view = world.hold("b"), world.hold("b"), world.state.instance(C, "b")
    world.must(Offer((Delete(keys.alive(C, "b")),)))
    assert states(world.answer(accept([first], [task_info("away")]))) == [("away", "TASK_LOST")]
    world.connect("b")
    world.must(
        offers.set_instance_status(C, "b", view.record, view.registration.revision, InstanceStatus.DRAINING)
    )
    assert states(world.answer(accept([second], [task_info("drained")]))) == [("drained", "TASK_LOST")]


def test_an_agent_that_is_not_ready_loses_the_task_so_that_it_is_tried_again():
    world = World()
    offer, alive = world.hold(), world.state.instance(C, "a").alive.record
    world.must(Offer((Put(keys.alive(C, "a"), replace(alive, trouble="its disk is full").pack()),)))
    assert states(world.answer(accept([offer], [task_info("late")]))) == [("late", "TASK_LOST")]


def test_a_task_like_one_that_has_filled_a_disk_is_lost():
    world = World()
    world.answer(accept([world.hold()], [task_info("first")]))
    (task,), record = (view.task for view in world.state.tasks(C)), world.state.instance(C, "a").record
    record = replace(record, filled_by=(workload_name(task.team, task.group, task.task_definition),))
    world.must(Offer((Put(keys.instance(C, "a"), record.pack()),)))
    assert states(world.answer(accept([world.hold()], [task_info("again")]))) == [("again", "TASK_LOST")]


def test_offers_of_one_agent_are_added_up():
    world = World()
    both = [world.hold(cpus=1), world.hold(cpus=1, ports=((31500, 31500),))]
    assert world.answer(accept([*both, both[0]], [task_info("t", cpus=2, ports=[31000, 31500])])) == []
    assert not world.state.room_held(C)


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        lambda n: task_info(f"t{n}", ports=[31000 + n]),
        lambda n: task_info(f"t{n}", {"value": "x", "uris": [value(f"/file/{n}")]}),
        lambda n: task_info(f"t{n}", executor=executor_info(f"e{n % 3}"), data="x" * 20_000),
    ],
)
def test_hundreds_of_tasks_take_several_commits_and_the_room_stays_held(make):
    world = World(Payer("data"))
    world.must(offers.set_share(world.state, C, "data", Share()))
    halves = [world.hold(cpus=CPUS / 2, mem=MEM // 2, ports=((31000 + n, 31149 + n),)) for n in (0, 150)]
    free = []
    world.events()
    tasks = map(make, range(300))
    assert (
        world.answer(
            accept(halves, tasks), lambda: free.append(world.state.instance(C, "a").capacity.record.cpu)
        )
        == []
    )
    assert len(free) >= 2 and not any(free)
    assert all(world.task(f"t{n}") for n in range(300)) and not world.state.room_held(C)
    assert world.events() == []


def test_a_rescind_in_the_middle_of_an_accept_loses_no_task_silently():
    world = World()
    offer, names = world.hold(cpus=CPUS, mem=MEM), [f"t{n}" for n in range(300)]
    lost = states(world.answer(accept([offer], map(task_info, names)), lambda: world.rescind(offer)))
    placed = [view.task.framework.task_id for view in world.state.tasks(C)]
    assert placed and {state for _, state in lost} == {"TASK_LOST"}
    assert sorted([*placed, *dict(lost)]) == sorted(names)


def test_a_decline_filters_for_five_seconds_unless_it_says_otherwise():
    world = World()
    world.answer({"offer_ids": [value(world.hold())], "filters": {"refuse_seconds": 0}})
    assert not filters(world)
    many = [world.hold("ab"[n % 2], cpus=0.25, mem=1) for n in range(5 * OFFERS_MAX)]
    world.answer({"offer_ids": [value(each) for each in (*many, "a.gone")]})
    assert {name: it.refused_until - world.now for name, it in filters(world).items()} == {"a": 5, "b": 5}
    assert not world.state.room_held(C)
    world.must(frameworks.revive(world.state, C, F, world.now))
    assert not filters(world)


def test_other_operations_are_refused_as_mesos_refuses_invalid_ones():
    world = World()
    group = {"type": "LAUNCH_GROUP", "launch_group": {"task_group": {"tasks": [task_info("t")]}}}
    operations = [{"type": "RESERVE"}, {"type": "CREATE", "id": value("op")}, group]
    operation, task = world.answer({"offer_ids": [value(world.hold())], "operations": operations})
    assert operation["update_operation_status"]["status"]["state"] == "OPERATION_ERROR"
    assert task["update"]["status"]["reason"] == "REASON_TASK_GROUP_INVALID"
    assert not world.state.room_held(C)


def test_a_team_is_charged_up_to_its_maximum_and_a_tenant_is_confined():
    world = World(Payer("data", confined=True))
    world.must(offers.set_share(world.state, C, "data", Share(maximum={"tasks": 2})))
    privileged = {**DOCKER, "docker": {**DOCKER["docker"], "privileged": True}}
    refused = world.launch(
        task_info("root", container=privileged),
        task_info("unlimited", mem=0),
        *(task_info(name, container=DOCKER) for name in ("one", "two", "three")),
    )
    said = {each["task_id"]["value"]: (each["state"], each["message"]) for each in refused}
    assert said["three"] == ("TASK_LOST", "Team data is at its maximum of tasks")
    assert "refuses privileged" in said["root"][1] and "needs mem" in said["unlimited"][1]
    task = world.task("one").task
    assert (task.team, task.confined, task.family) == ("data", True, "data-mesos-demo")


def definition(**fields):
    main = ContainerDefinition(name="app", image="nginx", cpu=512, memory=256)
    return TaskDefinition(family="web", revision=1, container_definitions=(main,), **fields)


def test_a_command_that_names_a_definition_runs_it_under_its_constraints():
    world = World()
    alone = PlacementConstraint(
        type=ConstraintType.MEMBER_OF,
        expression="runningTasksCount == 0 and not(task:group == framework:demo)",
    )
    world.must(offers.register_task_definition(definition(placement_constraints=(alone,))))
    command = {"value": "web:1", "environment": {"variables": [{"name": "A", "value": "b"}]}}
    (second,) = world.launch(task_info("one", command, mem=300), task_info("two", "web:1"))
    task = world.task("one").task
    assert (task.task_definition, task.cpu, task.memory) == ("web:1", 512, 300)
    assert world.container("one").environment[0].value == "b" and "memberOf" in second["message"]
    (after,) = world.launch(task_info("plain"), task_info("after", "web:1"), instance="b")
    assert "memberOf" in after["message"]
    assert "no effect" in world.launch(task_info("t", "web:1", container=DOCKER))[0]["message"]
    assert world.launch(task_info("shell", "web:2")) == [] and world.container("shell").argv[-1] == "web:2"


def test_a_definition_that_was_about_to_be_collected_is_used_again():
    world = World()
    world.launch(task_info("one"))
    at = world.state.definition("mesos-demo:1")
    world.must(
        offers.common.put_if(
            keys.task_definition("mesos-demo:1"), at.revision, replace(at.record, unused_since=1.0)
        )
    )
    world.launch(task_info("two"))
    assert [each.record.unused_since for each in world.state.revisions("mesos-demo")] == [None]


def test_an_executor_is_started_once_for_each_agent_and_again_after_its_end():
    world = World()
    executor = executor_info(resources=resources(cpus=1, mem=64))
    assert world.launch(*(task_info(name, executor=executor) for name in ("one", "two"))) == []
    assert world.launch(task_info("three", executor=executor), cpus=0.1) == []
    assert world.launch(task_info("elsewhere", executor=executor), instance="b") == []
    first = world.executor()
    assert {world.task(name).task.framework.executor for name in ("one", "two", "three")} == {first.id}
    assert world.task("elsewhere").task.framework.executor == world.executor(instance="b").id
    assert (first.task.cpu, world.task("one").task.cpu) == (1024, 102)
    assert (
        "not compatible"
        in world.launch(task_info("t", executor=executor_info(command="other")))[0]["message"]
    )

    world.must(offers.tasks.stopping(first, StopCode.USER_INITIATED, "", world.now))
    assert world.launch(task_info("t", executor=executor))[0]["state"] == "TASK_LOST"
    offer = world.hold()
    world.finish(world.executor())
    assert world.answer(accept([offer], [task_info("t", executor=executor)])) == []
    assert [each["type"] for each in world.events()] == ["FAILURE"]
    assert world.executor().id != first.id and not any(
        first.id.encode() in it for it in world.keys(Kind.LAUNCH)
    )


def test_disk_is_a_limit_of_a_task_and_adds_to_its_executors():
    world = World()
    executor = executor_info(resources=resources(cpus=1, mem=64, disk=5))
    size = resources(cpus=0.1, mem=32, disk=9.5)
    assert (
        world.launch(task_info("own", resources=size), task_info("in", resources=size, executor=executor))
        == []
    )
    views = world.task("own"), world.task("in"), world.executor()
    assert [view.task.overrides.disk for view in views] == [10, 10, 5]
    # As for an executor that an earlier release has launched.
    assert world.launch(task_info("a", executor=executor_info("old", resources=resources(cpus=1)))) == []
    assert (
        world.launch(task_info("b", executor=executor_info("old", resources=resources(cpus=1, disk=5)))) == []
    )


def decided(world, task):
    """Return an ACCEPT, and its offer that is not committed yet."""
    offer = world.hold()
    tasks, _ = launches.read(world.state, Message(accept([offer], [task])), Defaults(family="mesos-demo"), 0)
    answer = answers.Answer(cluster=C, framework=F, offer_ids=[offer], tasks=tasks)
    return answer, answers.next_step(world.state, answer, world.now, world.rng).offer


def test_a_removed_framework_launches_nothing():
    world = World()
    answer, offer = decided(world, task_info("t"))
    world.must(frameworks.tear_down(world.state, C, F, world.now))
    assert not isinstance(world.offer(offer), int)
    assert answers.next_step(world.state, answer, world.now, world.rng).offer is None


def test_no_task_is_launched_into_an_executor_that_has_just_ended():
    world = World()
    world.launch(task_info("first", executor=executor_info()))
    _, offer = decided(world, task_info("t", executor=executor_info()))
    world.finish(world.executor())
    assert not isinstance(world.offer(offer), int)


def test_a_repeated_accept_does_not_report_its_running_tasks_lost():
    world = World()
    call = accept([world.hold()], [task_info("t")])
    assert world.answer(call) == world.answer(call) == [] and len(world.state.tasks(C)) == 1
