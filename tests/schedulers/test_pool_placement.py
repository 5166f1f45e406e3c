"""Placement by a capacity provider strategy: of a plan, of services and of jobs."""

from collections import Counter
from dataclasses import replace

import pytest

from cluster import keys
from cluster.fit.strategies import Item
from cluster.kinds import Kind
from cluster.records import Cluster, ContainerInstance, attributes, resources
from cluster.records.pools import (
    POOL_ATTRIBUTE,
    AutoScalingGroupProvider,
    CapacityProvider,
    Machine,
    ManagedScaling,
    PoolStatus,
    Switch,
)
from cluster.records.providers import Provider
from journal.offers import Offer, Put
from synod.api.console.why import of_service
from tests.schedulers.service_world import ServiceWorld, within_bounds
from tests.support.schedulers.jobs import SLOT, C, World
from tests.support.schedulers.placement import plan, request, state_of

MANAGED = AutoScalingGroupProvider(managed_scaling=ManagedScaling(status=Switch.ENABLED))
ZONE = "ecs.availability-zone"


def items(text):
    """``a:3 b:1:2``: name, weight and base."""
    parts = (f"{each}:0".split(":") for each in text.split())
    return tuple(Item(capacity_provider=it[0], weight=int(it[1]), base=int(it[2])) for it in parts)


def growing(cluster, pool, default="", size=1000, **fields):
    """Return the records by which a pool can grow."""
    record = Cluster(
        cluster_name=cluster, capacity_providers=(pool,), default_capacity_provider_strategy=items(default)
    )
    return {
        keys.cluster(cluster): record,
        Kind.POOL.key(pool): CapacityProvider(
            name=pool, **{"auto_scaling_group_provider": MANAGED, **fields}
        ),
        Kind.PROVIDER.key(pool, "s"): Provider(cpu=size, memory=size),
    }


def cluster_of(records=None, **slots):
    """Each instance is in the pool of its first letter, and has room for so many tasks; x is in none."""
    state = state_of(
        **{
            name: {
                "cpu": 100 * n,
                "attributes": {ZONE: name[1:]} | ({POOL_ATTRIBUTE: name[0]} if name != "x" else {}),
            }
            for name, n in slots.items()
        }
    )
    state.jump([(key, record.pack(), 8) for key, record in (records or {}).items()], 8)
    return state


def putting(records):
    return Offer(tuple(Put(key, record.pack()) for key, record in records.items()))


@pytest.mark.parametrize("order", ["", "spread:instanceId", "binpack:cpu"])
def test_base_then_weight_and_the_next_pool_when_one_is_full(order):
    state, pools = cluster_of(a1=3, a2=3, b1=5, c1=2, x=9), items("a:3 b:1:2 c:0")
    found = plan(state, request(14, order, pools=pools))
    assert "".join(found.pools) == "bbaaabaaabbcc" == "".join(it[0] for it in found.placements)
    assert found.unplaced == 1 and not found.awaited
    assert found.why.startswith("pool a has no room and has no provider that starts machines; pool b has")
    assert found.refused["x"].reason == "is not in pool a or b or c" and "instance x" not in found.why


def test_zones_are_even_across_pools():
    state = cluster_of(a1=5, a2=5, b1=5, b2=5)
    for seed in range(10):
        found = plan(state, request(2, f"spread:attribute:{ZONE}", pools=items("a:1 b:1")), seed)
        assert sorted(it[1] for it in found.placements) == ["1", "2"]


def test_a_task_waits_for_a_pool_that_can_grow_and_the_others_get_their_shares():
    state, wanted = cluster_of(growing("c", "a"), a1=1, b1=9), request(6, pools=items("a:2 b:1"))
    found = plan(state, wanted)
    assert (Counter(found.pools), found.awaited) == ({"a": 1, "b": 2}, {"a": 3})
    assert found.why.startswith("pool a has no room and can grow")
    assert not plan(state, replace(wanted, may_wait=False)).unplaced
    one = replace(wanted, count=1, placed={"a": 1})
    state = cluster_of(growing("c", "a"), b1=9)
    assert (plan(state, one).pools, plan(state, replace(one, waiting=2)).pools) == ((), ("b",))


@pytest.mark.parametrize(
    ("records", "why"),
    [
        (growing("c", "a", maximum=1), "is at its maximum of 1 machine"),
        (growing("c", "a", size=99), "a new machine needs 100 CPU units, 99 left"),
        (growing("c", "a", auto_scaling_group_provider=AutoScalingGroupProvider()), "scaling disabled"),
        (growing("c", "a") | {keys.cluster("c"): Cluster(cluster_name="c")}, "is not a capacity provider"),
        (growing("c", "a") | {Kind.PROVIDER.key("a", "s"): Provider(error="x")}, "provider that fails"),
        (
            growing("c", "a") | {Kind.POOL_STATUS.key("c", "a"): PoolStatus(failures=1, retry_at=9.0)},
            "fails to",
        ),
    ],
)
def test_a_pool_that_cannot_grow_is_passed_over(records, why):
    state = cluster_of(records, a1=0, b1=1)
    found = plan(state, request(2, pools=items("a:1 b:0")))
    assert found.pools == ("b",) and why in found.why and not found.awaited


def test_a_machine_on_its_way_is_waited_for_at_the_maximum():
    records = growing("c", "a", maximum=2) | {Kind.MACHINE.key("c", "a", "m"): Machine(name="m")}
    assert plan(cluster_of(records, a1=0, b1=1), request(pools=items("a:1 b:0"))).awaited == {"a": 1}


@pytest.mark.parametrize("order", ["", "spread:instanceId"])
def test_the_default_strategy_is_a_preference(order):
    found = plan(cluster_of(growing("c", "a", default="a:1"), a1=2, b1=1, x=1), request(6, order))
    assert found.pools == ("a", "a", "", "") and sorted(found.placements) == ["a1", "a1", "b1", "x"]
    assert found.awaited == {"a": 2}


def test_strategies_that_were_only_stored_still_place():
    default = items("gone:1:1 FARGATE:-5:1 FARGATE:1")
    stored = {keys.cluster("c"): Cluster(cluster_name="c", default_capacity_provider_strategy=default)}
    assert plan(cluster_of(stored, x=2), request(2)).pools == ("FARGATE", "FARGATE")
    found = plan(cluster_of(a1=2, x=2), request(5, pools=items("FARGATE:0:1 FARGATE_SPOT:0:1")))
    assert set(found.pools) == {"FARGATE", "FARGATE_SPOT"} and found.unplaced == 1 and "pool" not in found.why


def test_fargate_is_waited_for_only_in_a_cluster_without_other_machines():
    served, wanted = (
        {Kind.PROVIDER.key("FARGATE", "s"): Provider(cpu=1000, memory=1000)},
        request(launch_type="FARGATE"),
    )
    assert plan(cluster_of(served), wanted).awaited == {"FARGATE": 1}
    assert not plan(cluster_of(served, x=0), wanted).awaited
    assert not plan(cluster_of(), wanted).awaited
    assert plan(cluster_of(served, x=1), wanted).pools == ("",)


# -- services ---------------------------------------------------------------------------


def test_a_service_keeps_its_proportions_as_it_grows_and_shrinks():
    world = ServiceWorld()
    for name, zone in (("a1", "1"), ("a2", "1"), ("b1", "2"), ("x", "3")):
        world.attributes = {POOL_ATTRIBUTE: name[0]}
        world.add_instance(name, zone=zone, cpu=10_000, memory=10_000)
    world.create(desired=3, capacity_provider_strategy=items("a:3 b:1:1"))
    for count, wanted in ((3, "aab"), (9, "aaaaaabbb"), (5, "aaabb"), (1, "b")):
        world.update(desired=count)
        world.run(30)
        tasks = world.state.service_tasks(world.cluster, "web")
        assert "".join(sorted(it.task.capacity_provider_name for it in tasks)) == wanted
        assert all(it.instance[0] == it.task.capacity_provider_name for it in tasks)


def test_tasks_move_to_another_zone_within_their_pools():
    world = ServiceWorld()
    world.checks.remove(within_bounds)  # which allows no more tasks than are desired

    def add(*names):
        for name in names:
            world.attributes = {POOL_ATTRIBUTE: name[0]}
            world.add_instance(name, zone=name[1])

    add("a1", "b1")
    world.create(
        desired=8, capacity_provider_strategy=items("a:3 b:1"), availability_zone_rebalancing="ENABLED"
    )
    world.run_until(world.steady, 60)
    add("b2")
    world.run(200)
    assert Counter(view.instance for view in world.tasks()) == {"a1": 6, "b2": 2}


def test_a_service_waits_for_its_pool_and_says_so():
    world = ServiceWorld()
    world.must(putting(growing("c", "a")))
    world.attributes = {POOL_ATTRIBUTE: "b"}
    world.add_instance("b1")
    world.create(desired=4, capacity_provider_strategy=items("b:1 a:1"))
    world.run(10)
    assert len(world.tasks()) == 2 and any("pool a has no room and can grow" in it for it in world.events())
    why = of_service(world.state, world.state.service("c", "web"))
    assert why["reasons"][0] == "Pool a has no room and can grow."
    assert (
        why["help"][0].startswith("room in pool a") and "one more instance in pool a or b" in why["help"][1]
    )


# -- jobs -------------------------------------------------------------------------------


def pooled(**slots):
    world = World()
    for name, n in slots.items():
        has = {"registered_resources": resources(n * SLOT, 1 << 20)}
        world.register(name, ContainerInstance(**has, attributes=attributes({POOL_ATTRIBUTE: name})))
    return world


def by_pool(world, job):
    assert all(it.instance == it.task.capacity_provider_name for it in world.running(job))
    return Counter(it.instance for it in world.running(job))


def test_a_job_keeps_its_proportions_as_tasks_end():
    world = pooled(a=20, b=20)
    world.submit("j", world.step(count=99, parallel=8, run={"capacity_provider_strategy": items("a:3 b:1")}))
    world.submit("k", world.step(count=4, run={"capacity_provider_strategy": items("a:1 b:1")}))
    world.run(1)
    assert (by_pool(world, "j"), by_pool(world, "k")) == ({"a": 6, "b": 2}, {"a": 2, "b": 2})
    for task in [it for it in world.running("j") if it.instance == "b"]:
        world.finish(task)
    world.run(1)
    assert by_pool(world, "j") == {"a": 6, "b": 2}


def test_a_job_waits_for_its_pool_without_preempting_and_falls_back_once_that_is_full():
    world = pooled(a=1, b=9)
    world.must(putting(growing(C, "a", size=SLOT)))
    world.submit("low", world.step(run={"capacity_provider_strategy": items("a:1")}))
    world.run(1)
    world.submit("j", world.step(count=4, priority=5, run={"capacity_provider_strategy": items("a:1 b:1")}))
    world.run(100)
    assert by_pool(world, "j") == {"b": 2} and not world.stopped and not world.holds()
    assert world.why("j").startswith("pool a has no room and can grow")
    world.must(putting({Kind.POOL.key("a"): CapacityProvider(name="a")}))
    world.run(1)
    assert by_pool(world, "j") == {"b": 4}


def test_preemption_and_holds_stay_within_the_pools():
    world, only_a = pooled(a=2, b=4), {"capacity_provider_strategy": items("a:1")}
    world.submit("low", world.step(count=2, run=only_a))
    world.run(1)
    world.submit("high", world.step(priority=5, run=only_a))
    world.run(10)
    assert by_pool(world, "high") == {"a": 1} and [it.instance for it in world.stopped] == ["a"]
    world.cancel("low")
    world.submit("large", world.step(slots=2, run=only_a))
    world.run(100)
    assert [instance for instance, _ in world.holds()] == ["a"]
