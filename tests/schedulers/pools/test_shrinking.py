"""Which machines a pool gives up, and when."""

from itertools import pairwise

import pytest

from cluster import keys, offers
from cluster.controller import Result
from cluster.fit.demands import JOB_DIRECTORIES, SHARED_DIRECTORIES
from cluster.kinds import Kind
from cluster.records import (
    DeploymentConfiguration,
    InstanceStatus,
    PlacementStrategy,
    SchedulingStrategy,
    StrategyType,
    VolumeCopy,
    VolumeHome,
    VolumeInventory,
    task_of,
)
from cluster.records.pools import MachineState, Switch
from journal.offers import Delete, Offer, Put
from schedulers.pools.decide import decide
from tests.support.schedulers.jobs import C
from tests.support.schedulers.pools import BOOT_S, IDLE_S, JOIN_S, PoolWorld, items


def with_machines(count, **pool):
    """Return a world whose pool has so many machines, and has just gone back to automatic."""
    w = PoolWorld(size=count, **pool)
    w.run(BOOT_S + 1)
    w.change_pool(size=None)
    return w


def placing(w, instance, task="t"):
    record = task_of(w.state.definition(w.define()).record, created_at=w.now)
    return offers.place(C, instance, task, record, at=w.state.revision)


def next_offer(w):
    [offer] = decide(w.state, C, w.now, w.rng).offers
    return offer


def spread(w):
    return sorted(len(w.state.live_tasks(C, name)) for name in w.machines())


@pytest.mark.parametrize("is_placement_first", [True, False])
def test_a_placement_and_the_removal_of_its_machine_exclude_each_other(is_placement_first):
    w = with_machines(1)
    w.run(IDLE_S - 1)
    w.now += 1
    both = [placing(w, w.requests[0]), next_offer(w)]
    assert both[1].label == "pool p: drain 1"
    first, second = both if is_placement_first else reversed(both)
    w.must(first)
    assert not isinstance(w.offer(second), int)
    w.run(10 * IDLE_S)
    assert len(w.machines()) == len(w.running()) == is_placement_first


@pytest.mark.parametrize("arrival", ["task", "volume", "inventory"])
def test_what_arrives_on_a_draining_machine_rejects_its_release(arrival):
    w = with_machines(1)
    w.run(IDLE_S - 1)
    w.now += 1
    w.must(next_offer(w))
    release, [name] = next_offer(w), w.requests
    assert release.label == "pool p: release 1"
    if arrival == "task":
        w.must(placing(w, name))
    elif arrival == "volume":
        w.put(keys.volume(C, "v"), VolumeHome(name="v", instance="other", moving_to=name))
    else:
        w.put(keys.inventory(C, name), VolumeInventory(volumes={"v": VolumeCopy()}))
    assert not isinstance(w.offer(release), int)
    w.run(10 * IDLE_S)
    assert w.machines(MachineState.JOINED) == [name]


def test_each_machine_too_many_waits_its_own_idle_time_across_restarts():
    w = PoolWorld(group={"managed_termination_protection": Switch.ENABLED})
    w.service("web", 3, slots=4)
    w.run(BOOT_S + 10)
    sizes = []
    for count, seconds in [(2, 200), (0, 99), (0, 2), (0, 198), (0, 2)]:
        w.service("web", count, slots=4)
        w.restart()
        w.run(seconds)
        sizes.append(len(w.machines()))
    assert sizes == [3, 3, 2, 2, 0]


def test_dips_shorter_than_the_idle_time_cost_no_machine():
    w = PoolWorld()
    for count in [12, 0] * 5:
        w.service("web", count)
        w.run(IDLE_S - 1)
    assert len(w.requests) == 3 and set(w.acts()) == {"REQUEST", "JOIN"}


def test_the_emptiest_machines_are_drained_if_their_tasks_fit_elsewhere_and_daemons_go_last():
    w = with_machines(4)
    w.service("logs", 0, slots=0.5, scheduling_strategy=SchedulingStrategy.DAEMON)
    w.service("web", 6)
    w.run(10)
    emptiest = {name for name in w.machines() if len(w.state.live_tasks(C, name)) == 2}
    assert spread(w) == [2, 2, 3, 3]
    w.run(IDLE_S + 60)
    assert spread(w) == [4, 4] and emptiest.isdisjoint(w.machines())
    assert [it.task.service for it in w.stopped] == ["web", "web", "logs", "logs"]
    assert all("that no other machine in use has room for" in why for why in w.outlook().stays.values())


@pytest.mark.parametrize(
    "group", [{"managed_termination_protection": Switch.ENABLED}, {"managed_draining": Switch.DISABLED}]
)
def test_with_protection_or_without_draining_only_empty_machines_go(group):
    w = with_machines(3, group=group)
    w.service("web", 2)
    w.run(10 * IDLE_S)
    assert spread(w) == [1, 1] and not w.stopped


def test_a_drain_lets_a_jobs_task_finish_and_is_undone_when_demand_returns():
    w = with_machines(2)
    w.service("web", 2)
    w.run(10)
    w.stop_s = 1_000
    w.run(IDLE_S)
    [draining] = w.machines(MachineState.DRAINING)
    w.service("web", 7)
    w.run(10)
    assert w.state.instance(C, draining).status is InstanceStatus.ACTIVE
    assert len(w.requests) == 2 and w.acts()[-1] == "UNDRAIN"

    w, first = PoolWorld(), {}
    w.script = lambda task: (2_000 if first.setdefault(task.instance, task.id) == task.id else 10, 0)
    w.submit("j", w.step(count=5, slots=1))
    assert w.complete("j") == "SUCCEEDED" and not w.stopped
    w.run(1)
    drain, release = (next(it for it in w.decisions if it.act == act) for act in ("DRAIN", "RELEASE"))
    assert release.decided_at - drain.decided_at > 1_000


@pytest.mark.parametrize("is_draining", [False, True])
def test_a_machine_stays_in_use_if_a_quota_has_no_room_for_successors(is_draining):
    w = with_machines(2)
    w.share("a", maximum={"tasks": 2 + is_draining})
    w.service("web", 2, team="a")
    w.run(2 * IDLE_S, until=lambda: w.machines(MachineState.DRAINING))
    w.share("a", maximum={"tasks": 2})
    w.run(20 * IDLE_S)
    assert len(w.machines(MachineState.JOINED)) == 2 and w.acts().count("DRAIN") == is_draining
    assert all("the quota of team a has no room" in why for why in w.outlook().stays.values())


def test_a_drain_is_undone_for_a_service_that_waits_behind_one_of_the_same_shape():
    w = with_machines(2)
    w.service("web", 2)
    w.run(5)
    w.change_pool(size=1)
    w.must(next_offer(w))
    for number in range(3):
        w.must(placing(w, w.machines(MachineState.JOINED)[0], f"t{number}"))
    w.service("a", 1)
    w.run(5)
    assert w.acts()[-2:] == ["DRAIN", "UNDRAIN"]


def test_a_service_that_asks_to_be_spread_keeps_two_machines():
    w = with_machines(3)
    w.service("web", 3, placement_strategy=(PlacementStrategy(type=StrategyType.SPREAD, field="instanceId"),))
    w.run(10 * IDLE_S)
    assert spread(w) == [1, 2]


def test_an_operator_can_undo_a_drain():
    w = with_machines(2)
    w.service("web", 2)
    w.stop_s = 1_000
    w.run(IDLE_S + 10)
    w.set_status(w.machines(MachineState.DRAINING)[0], InstanceStatus.ACTIVE)
    w.run(IDLE_S - 10)
    assert len(w.machines(MachineState.JOINED)) == 2


def test_a_machine_whose_drains_are_undone_is_tried_ever_more_rarely():
    w = with_machines(2)
    w.service("web", 2)
    w.run(10)
    w.put(keys.volume(C, "v"), VolumeHome(name="v", instance=w.requests[0]))
    w.copies[0].controllers[-2].reconcile = lambda _context, _key: Result()  # so no task moves
    for _ in range(3):
        w.run(100 * IDLE_S, until=lambda: w.machines(MachineState.DRAINING))
        w.set_status(w.requests[1], InstanceStatus.ACTIVE)
        w.run(0)
    times = [it.decided_at for it in w.decisions if it.act == "DRAIN"]
    assert [round((later - at) / IDLE_S) for at, later in pairwise(times)] == [3, 5]


def test_tasks_that_name_their_pools_are_not_moved_out_of_one_whose_turn_it_would_be():
    w = PoolWorld()
    w.add_pool("q")
    w.service("web", 2, capacity_provider_strategy=items("p", "q"))
    w.run(10 * IDLE_S)
    assert set(w.acts()) == {"REQUEST", "JOIN"}


def protect(w, name):
    w.service("web", 2)
    w.run(5)
    [view] = w.state.live_tasks(C, name)
    w.protect(view, 100 * IDLE_S)
    w.service("web", 1)


def rigid(w, name):
    bounds = DeploymentConfiguration(minimum_healthy_percent=100, maximum_percent=100)
    other = next(it for it in w.machines() if it != name)
    w.set_status(other, InstanceStatus.DRAINING)
    w.service("web", 1, deployment_configuration=bounds)
    w.run(1)
    w.set_status(other, InstanceStatus.ACTIVE)


KEEPS = {
    "holds volume v": lambda w, name: w.put(keys.volume(C, "v"), VolumeHome(name="v", instance=name)),
    "holds volume homeless": lambda w, name: w.put(
        keys.inventory(C, name), VolumeInventory(volumes={"homeless": VolumeCopy()})
    ),
    "which is protected": protect,
    "which nothing would restart elsewhere": lambda w, name: w.must(placing(w, name)),
    "which its service may neither stop nor replace first": rigid,
}


@pytest.mark.parametrize("why", KEEPS)
def test_what_would_be_lost_keeps_a_machine_even_at_size_zero_and_without_its_agent(why):
    w = with_machines(2)
    name = w.machines()[0]
    KEEPS[why](w, name)
    w.machine(8)
    w.change_pool(size=0)
    w.run(10 * IDLE_S)
    assert w.machines() == [name] and w.outlook().stays[name].endswith(why)
    assert w.state.instance(C, name).status is InstanceStatus.ACTIVE
    if why.startswith("holds") or "nothing" in why:
        w.disconnect(name)
        w.run(2 * JOIN_S)
        assert w.machines() == [name]


def test_a_volume_of_a_shared_docker_engine_keeps_no_machine_while_another_agent_has_it():
    w = with_machines(2)
    for name in (*w.machines(), w.machine(1)):
        w.put(keys.inventory(C, name), VolumeInventory(store="engine", volumes={"v": VolumeCopy()}))
    w.run(IDLE_S + 1)
    assert w.machines() == []


def test_an_unreadable_volume_keeps_every_machine():
    w = with_machines(1)
    w.must(Offer((Put(keys.volume(C, "v"), b"damaged"),)))
    w.run(2 * IDLE_S)
    assert len(w.machines()) == 1


@pytest.mark.parametrize(
    ("end", "directories", "why"),
    [
        ({"exit_code": 0, "output_bytes": 5}, "", "holds an output of job j"),
        ({"exit_code": 1, "checkpoint_bytes": 5}, "", "holds unfinished work of job j"),
        ({"exit_code": 1, "output_bytes": 5}, "", "holds unfinished work of job j"),
        ({"exit_code": 0, "checkpoint_bytes": 5}, "", ""),
        ({"exit_code": 0, "output_bytes": 5}, SHARED_DIRECTORIES, ""),
    ],
)
def test_a_jobs_only_data_keeps_a_machine_until_the_job_expires(end, directories, why):
    w = PoolWorld()
    w.registers, w.script = {JOB_DIRECTORIES.attribute: directories}, lambda _task: (10, end)
    w.submit("j", w.step(directories=True), keep_s=10 * IDLE_S)
    w.complete("j")
    w.run(9 * IDLE_S)
    assert list(w.outlook().stays.values()) == ([why] if why else []) and len(w.machines()) == bool(why)
    w.run(2 * IDLE_S + 1)
    assert w.machines() == []


def test_a_machine_stays_until_the_outcome_of_its_last_attempt_is_recorded():
    w = PoolWorld()
    w.submit("j", w.step(directories=True))
    w.run(BOOT_S + 1)
    w.finish(w.running()[0], {"exit_code": 0, "output_bytes": 5})
    w.change_pool(size=0)
    while result := decide(w.state, C, w.now, w.rng).offers:  # the job scheduler is down
        w.must(result[0])
    w.run(1)
    assert w.machines(MachineState.JOINED) == w.requests


def test_machines_that_were_joined_by_hand_count_and_stay():
    w = PoolWorld(minimum=2)
    w.join("own", is_started=False)
    w.run(BOOT_S + 1)
    assert len(w.requests) == 1
    w.change_pool(size=0)
    w.run(1)
    assert w.machines() == [] and w.outlook().stays == {"own": "was not started by Synod"}
    assert w.state.instance(C, "own").status is InstanceStatus.ACTIVE


def test_a_machine_that_is_not_needed_any_more_goes_before_it_joins():
    w = PoolWorld(size=2)
    w.run(1)
    w.change_pool(size=1)
    w.run(1)
    assert len(w.machines(MachineState.GONE)) == len(w.machines()) == 1 and w.status().failures == 0


def test_a_deregistered_machine_is_stopped():
    w = with_machines(1)
    w.set_status(w.requests[0], InstanceStatus.INACTIVE)
    w.run(1)
    assert w.machines(MachineState.GONE) == w.requests


def test_a_deleted_pool_gives_up_its_machines_once_they_are_empty_and_leaves_nothing():
    w = with_machines(2)
    w.service("web", 1)
    w.run(1)
    w.machine(4)
    w.must(Offer((Delete(Kind.POOL.key("p")),)))
    w.run(10 * IDLE_S)
    assert spread(w) == [1] and not w.stopped
    w.service("web", 0)
    w.run(1)
    assert not w.scan(Kind.POOL_STATUS.key(C))
