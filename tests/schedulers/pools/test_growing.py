"""How many machines a pool asks for."""

from dataclasses import replace
from itertools import pairwise
from math import inf

import pytest

from cluster import keys, offers
from cluster.containers.runtimes import DOCKER, RUNTIME
from cluster.fit.feasible import Judge
from cluster.kinds import Kind
from cluster.offers.pools import machine_started
from cluster.pools.fargate import POOL
from cluster.records import (
    ConstraintType,
    ContainerDefinition,
    DeploymentConfiguration,
    InstanceStatus,
    PlacementConstraint,
    PortMapping,
    QueuedRun,
    SchedulingStrategy,
    TaskDefinition,
)
from cluster.records.pools import MachineState, Switch
from journal.offers import Delete, Offer
from schedulers.pools.decide import decide
from schedulers.pools.upkeep import BACKOFF_FIRST_S, ENDED_KEEP_S
from tests.harness.sets import in_ci, long
from tests.support.schedulers.jobs import SLOT, C
from tests.support.schedulers.pools import BOOT_S, IDLE_S, JOIN_S, PoolWorld, items

DISTINCT = PlacementConstraint(type=ConstraintType.DISTINCT_INSTANCE)


def member_of(expression):
    return (PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=expression),)


def define(w, family, **container):
    main = ContainerDefinition(name="main", **container)
    record = TaskDefinition(family=family, revision=1, cpu=SLOT, memory=1, container_definitions=(main,))
    w.put(keys.task_definition(record.name), record)
    return record.name


@pytest.mark.parametrize("copies", [long(1), 3])
def test_a_team_gets_the_machines_that_its_quota_can_fill(copies):
    w = PoolWorld(copies=copies)
    w.script = lambda _task: (30, 0)
    w.share("a", maximum={"tasks": 8})
    w.submit("j", w.step(count=16), team="a")
    w.run(BOOT_S - 1)
    assert w.outlook().tally.not_counted == ["8 tasks of job/j/s: the quota of team a allows no more"]
    assert w.complete("j") == "SUCCEEDED"
    assert len(w.requests) == 2
    first = w.decisions[0]
    assert (first.size, first.needed, first.desired) == (0, 2, 2)
    assert first.message == "8 tasks wait; 2 needed, 2 desired (target 100%, 0 to 10), and the pool has 0"
    w.run(IDLE_S + 1)
    assert w.machines() == [] and not w.stopped
    w.run(ENDED_KEEP_S)
    written = len(w.commits)
    w.run(3_600)
    assert not w.state.records(Kind.MACHINE, C, "p") and len(w.commits) == written


def test_services_jobs_and_stored_runs_share_machines_the_largest_first():
    w = PoolWorld()
    w.service("web", 2)
    w.submit(
        "j", w.step("small", count=2), w.step("large", count=3, slots=3), w.step("later", 50, after=["large"])
    )
    w.must(offers.enqueue(C, "r", QueuedRun(task_definition=w.define(), count=3)))
    w.run(1)
    assert len(w.requests) == 4


def test_machines_on_their_way_and_free_room_are_counted():
    w = PoolWorld()
    w.machine(2)
    w.service("web", 5)
    w.run(10)
    w.service("web", 6)
    w.run(10)
    assert len(w.requests) == 1
    w.service("web", 7)
    w.run(BOOT_S + 1)
    assert len(w.requests) == 2 and len(w.running()) == 7


def test_a_new_machine_has_less_room_by_its_daemons():
    w = PoolWorld()
    w.service("logs", 0, scheduling_strategy=SchedulingStrategy.DAEMON)
    elsewhere = member_of("attribute:rack == r1")
    w.service("other", 0, scheduling_strategy=SchedulingStrategy.DAEMON, placement_constraints=elsewhere)
    w.run(10)
    assert not w.requests
    w.service("web", 12)
    w.run(1)
    assert len(w.requests) == 4


@pytest.mark.parametrize("seed", in_ci(1, range(3)))
@pytest.mark.parametrize("work", ["service", "job"])
def test_the_work_that_waited_for_a_machine_leaves_room_for_its_daemons(work, seed):
    w = PoolWorld(seed=seed, maximum=2)
    w.script = lambda _task: (inf, 0)
    w.service("app", 12) if work == "service" else w.submit("j", w.step(count=12))
    for name in ("logs", "stats"):
        w.service(name, 0, slots=0.75, scheduling_strategy=SchedulingStrategy.DAEMON)
    w.run(3 * BOOT_S)
    running = [it.task.service for it in w.running()]
    assert (running.count("logs"), running.count("stats"), len(running)) == (2, 2, 8)


def test_ports_and_distinct_instances_take_a_machine_each():
    w = PoolWorld()
    w.service(
        "a", 3, definition=define(w, "a", port_mappings=(PortMapping(container_port=80, host_port=80),))
    )
    w.run(1)
    assert len(w.requests) == 3
    w.service("b", 5, placement_constraints=(DISTINCT,))
    w.run(BOOT_S + 2)
    assert len(w.requests) == 5 and len(w.running()) == 8


def test_what_no_new_machine_could_take_is_not_counted_and_uses_no_quota():
    w = PoolWorld(described={"attributes": {"disk": "ssd"}})
    w.share("a", maximum={"tasks": 2})
    w.submit("large", w.step(count=2, slots=5), team="a")
    w.submit("gpu", w.step(gpus=1))
    w.service("hdd", 1, placement_constraints=member_of("attribute:disk == hdd"))
    w.run(10)
    assert not w.requests
    assert w.outlook().tally.not_counted == [
        "1 task of service/hdd: a new machine does not satisfy memberOf(attribute:disk == hdd) (disk is ssd)",
        "2 tasks of job/large/s: a new machine needs 5120 CPU units, 4096 left",
        "1 task of job/gpu/s: a new machine needs 1 GPU, 0 left",
    ]
    w.submit("ssd", w.step(run={"placement_constraints": member_of("attribute:disk == ssd")}), team="a")
    w.run(1)
    assert len(w.requests) == 1


def test_a_pool_learns_from_its_first_machine_what_its_agents_cannot_do():
    w = PoolWorld()
    w.registers = {RUNTIME: DOCKER}
    w.service("web", 1, definition=define(w, "process", command=("true",)))
    w.run(20 * IDLE_S)
    assert len(w.requests) == 1 and w.machines() == []
    assert "runs Docker, and the task has no image" in w.outlook().tally.not_counted[0]


@pytest.mark.parametrize("runtime", ["process", DOCKER])
def test_one_machine_is_tried_for_a_runtime_that_its_provider_does_not_describe(runtime):
    w = PoolWorld()
    w.registers = {RUNTIME: runtime}
    of_a_command = member_of("attribute:runtime == process or attribute:synod.runtimes exists")
    w.submit("j", w.step(run={"placement_constraints": of_a_command}))
    w.run(10 * IDLE_S)
    assert len(w.requests) == 1 and len(w.started) == (runtime == "process")


def test_a_gang_gets_all_its_machines_or_none():
    w = PoolWorld(maximum=3)
    w.submit("large", w.step(count=13, gang=True))
    w.run(10)
    assert not w.requests and "the whole gang" in w.outlook().tally.not_counted[0]
    assert "can grow" not in w.why("large")
    w.submit("fits", w.step(count=9, gang=True))
    w.run(BOOT_S + 1)
    assert len(w.requests) == 3 and len(w.running("fits")) == 9


@pytest.mark.parametrize("machines", [2, 4])
def test_a_gang_that_fits_the_maximum_gets_the_last_machine_and_preempts_for_the_rest(machines):
    w, own = PoolWorld(maximum=4), {"capacity_provider_strategy": items("p")}
    w.submit("low", w.step(count=3, slots=4))
    w.run(BOOT_S + 1)
    w.submit("gang", w.step(count=machines, slots=4, gang=True, priority=5, run=own))
    w.run(BOOT_S + 60)
    assert len(w.running("gang")) == machines and len(w.stopped) == machines - 1


def test_urgent_work_that_names_no_pool_preempts_and_the_pool_grows_for_its_victim():
    w = PoolWorld()
    w.submit("low", w.step(slots=4))
    w.run(BOOT_S + 1)
    w.submit("urgent", w.step(slots=4, priority=5))
    w.run(BOOT_S / 2)
    assert w.running("urgent") and not w.running("low")
    w.run(BOOT_S)
    assert w.running("low") and len(w.requests) == 2


def test_full_machines_are_not_tried_again_for_each_job(monkeypatch):
    w, asked = PoolWorld(size=20), []
    w.add_pool("q", size=0)
    w.service("web", 20, slots=4)
    w.run(BOOT_S + 1)
    for number in range(50):
        w.submit(f"j{number}", w.step(run={"capacity_provider_strategy": items("p", "q")}))
    w.change_pool(auto_scaling_group_provider=POOL.auto_scaling_group_provider)  # which moves no tasks
    monkeypatch.setattr(Judge, "room", lambda *given, real=Judge.room: asked.append(1) or real(*given))
    assert w.outlook().tally.waiting == 50 and len(asked) < 3 * (20 + 50)


def test_a_machine_is_not_late_while_its_provider_is_starting_others():
    w = PoolWorld(size=2)
    w.must(*decide(w.state, C, w.now, w.rng).offers)
    w.now += JOIN_S - 1
    w.must(machine_started(C, "p", w.state.records(Kind.MACHINE, C, "p")[w.requests[0]], w.now))
    assert not decide(w.state, C, w.now + JOIN_S - 1, w.rng).warning
    assert "was not started by a provider" in decide(w.state, C, w.now + JOIN_S, w.rng).warning


def test_the_work_does_not_grow_with_the_length_of_an_array(monkeypatch):
    asked = []
    monkeypatch.setattr(Judge, "room", lambda *given, real=Judge.room: asked.append(1) or real(*given))
    costs = []
    for count in (100, 100_000):
        w = PoolWorld()
        w.submit("j", w.step(count=count))
        asked.clear()
        assert (w.outlook().needed, w.outlook().desired) == (count // 4, 10)
        costs.append(len(asked))
    assert costs[0] == costs[1]


@pytest.mark.parametrize(
    ("pool", "tasks", "machines"),
    [
        ({"scaling": {"target_capacity": 50}}, 8, 4),
        ({"scaling": {"target_capacity": 80}}, 8, 3),
        ({"scaling": {"target_capacity": 50}}, 0, 0),
        ({"scaling": {"minimum_scaling_step_size": 3}}, 1, 3),
        ({"scaling": {"minimum_scaling_step_size": 3}, "maximum": 2}, 1, 2),
        ({"scaling": {"status": Switch.DISABLED}, "minimum": 1}, 40, 1),
        ({"minimum": 2}, 0, 2),
        ({"maximum": 3}, 40, 3),
        ({"maximum": 3, "size": 5}, 0, 5),
        ({"size": 1}, 40, 1),
        ({"described": {"machines_max": 2}}, 40, 2),
        ({"maximum": 200}, 480, 120),
    ],
)
def test_settings(pool, tasks, machines):
    w = PoolWorld(**pool)
    w.service("web", tasks)
    w.run(BOOT_S + 60 if tasks < 100 else 1)
    assert len(w.requests) == machines


def test_warming_machines_count_against_the_largest_step():
    w = PoolWorld(scaling={"maximum_scaling_step_size": 2, "instance_warmup_period": 200})
    w.service("web", 20)
    sizes = []
    for _ in range(5):
        w.run(99)
        sizes.append(len(w.requests))
    assert sizes == [2, 2, 4, 4, 5]


def test_weights_divide_the_machines_and_a_full_pool_passes_its_share_on():
    w = PoolWorld(maximum=2)
    w.add_pool("q")
    w.service("web", 16, capacity_provider_strategy=items(p=1, q=3))
    w.run(BOOT_S + 1)
    assert (len(w.machines()), len(w.machines(pool="q"))) == (1, 3)
    w.service("web", 48)
    w.run(BOOT_S + 1)
    assert (len(w.machines()), len(w.machines(pool="q")), len(w.running())) == (2, 10, 48)


def test_copies_that_see_different_states_do_not_grow_two_pools_for_one_task():
    w = PoolWorld(copies=2)
    w.add_pool("q")
    w.run(1)
    w.service("web", 1, capacity_provider_strategy=items("p", "q"))
    early, late = w.copies
    early.follow()
    decided = early.decide()
    w.must(Offer((Delete(Kind.PROVIDER.key("p", "s")),)))
    late.follow()
    late.submit(late.decide())
    early.submit(decided)
    assert [name[0] for name in w.requests] == ["q"]


def test_room_is_made_for_a_deployment_and_for_an_operators_drain():
    w = PoolWorld()
    w.service("web", 4)
    w.run(BOOT_S + 10)
    w.service("web", 4, definition=define(w, "next"))
    w.run(BOOT_S + 10)
    assert {it.task.task_definition for it in w.running()} == {"next:1"}
    w.run(IDLE_S + 10)
    [machine] = w.machines()
    w.set_status(machine, InstanceStatus.DRAINING)
    w.run(BOOT_S + 2 * IDLE_S)
    assert len(w.running()) == 4 and not w.state.live_tasks(C, machine)
    assert machine in w.machines(MachineState.JOINED), "the operator has plans for it"


def test_machines_that_never_join_are_given_up_with_backoff_and_one_at_a_time():
    w = PoolWorld()
    w.boot = lambda _name: inf
    w.service("web", 12)
    w.run(JOIN_S + 1)
    assert len(w.machines(MachineState.GIVEN_UP)) == 3 and w.status().failures == 1
    assert w.record(w.requests[0]).reason == "did not join within 600 s"
    w.boot = lambda _name: "no capacity"
    w.run(BACKOFF_FIRST_S * 15)
    times = [it.decided_at for it in w.decisions if it.act == "REQUEST"][1:]
    assert [later - at for at, later in pairwise(times)] == [20, 40, 80]
    assert len(w.requests) == 7 and w.decisions[-1].message == "could not be started: no capacity"
    w.boot = lambda _name: BOOT_S
    w.run(160 + 2 * BOOT_S)
    assert len(w.running()) == 12 and len(w.machines()) == 3 and w.status().failures == 0


def test_a_gang_gets_its_machines_after_a_failure():
    w = PoolWorld()
    w.boot = lambda _name: "no capacity"
    w.submit("j", w.step(count=12, gang=True))
    w.run(1)
    w.boot = lambda _name: BOOT_S
    w.run(BACKOFF_FIRST_S + 2 * BOOT_S)
    assert len(w.running()) == 12


def test_a_machine_that_joins_too_late_gets_no_task():
    w = PoolWorld()
    w.boot = lambda _name: inf
    w.service("web", 1)
    w.run(JOIN_S + 1)
    w.join(w.requests[0])
    w.run(1)
    assert not w.started and w.state.instance(C, w.requests[0]).status is InstanceStatus.INACTIVE


def test_a_machine_whose_agent_died_is_replaced():
    w = PoolWorld(size=2)
    w.service("web", 2)
    w.run(BOOT_S + 10)
    dead, alive = w.machines()
    w.disconnect(dead)
    w.run(JOIN_S - 1)
    assert len(w.requests) == 2
    w.run(BOOT_S + 2)
    assert w.record(dead).state is MachineState.GIVEN_UP
    assert set(w.machines(MachineState.JOINED)) == {alive, w.requests[2]}


@pytest.mark.parametrize(("maximum", "given_up"), [(10, 0), (3, 1)])
def test_a_network_outage_does_not_cost_the_pool_its_machines(maximum, given_up):
    w = PoolWorld(maximum=maximum, minimum=3)
    w.service("web", 12)
    w.run(BOOT_S + 10)
    cut_off, w.boot = w.machines(), lambda _name: inf
    for name in cut_off:
        w.disconnect(name)
    w.run(5 * JOIN_S)
    left = w.machines(MachineState.JOINED)
    assert len(left) == 3 - given_up
    for name in left:
        w.connect(name)
        w.run(20)
    assert w.machines(MachineState.JOINED) == left


def test_a_machine_with_less_than_its_provider_said_does_not_make_the_pool_run_away():
    w = PoolWorld()
    w.join = lambda name, pool, real=w.join: real(name, pool, slots=3)
    w.service("web", 1, slots=4)
    w.run(10 * IDLE_S)
    assert len(w.requests) == 1
    provider = w.state.records(Kind.PROVIDER, "p")["s"].record
    w.put(Kind.PROVIDER.key("p", "s"), replace(provider, cpu=8 * SLOT))
    w.run(1)
    assert len(w.requests) == 2, "the operator has chosen larger machines"


def test_a_pool_grows_until_all_of_a_larger_release_would_fit():
    world = PoolWorld()
    stop_first = DeploymentConfiguration(minimum_healthy_percent=50, maximum_percent=100)
    world.service("web", 8, deployment_configuration=stop_first)
    world.run(BOOT_S + 30)
    world.service("web", 8, slots=2)
    world.run(900)
    assert [view.task.cpu for view in world.running()] == [2 * SLOT] * 8 and len(world.machines()) == 4
