"""Frameworks that go away, and instances and clusters that do."""

from math import inf

import pytest

from cluster import keys, offers
from cluster.keys import Kind
from cluster.records import Cluster, ClusterStatus, ContainerOverride, InstanceStatus, TaskOverride
from cluster.records.frameworks import ExecutorEvent
from schedulers.mesos.upkeep import FILTERS_SWEPT_S, MASTER_LOST_S, REMOVED
from scripts.replay.virtual import GRACE_S
from tests.support.schedulers.frameworks import MesosWorld, put
from tests.support.schedulers.jobs import C


def busy(**fields):
    """Return a framework with a task and an offer."""
    world = MesosWorld(1)
    client = world.framework("f", wanted=1, refuse_s=1e9, **fields)
    world.run(1)
    client.answer_s = inf
    world.machine(1)
    world.run(1)
    assert client.tasks and client.offers
    return world, client


@pytest.mark.parametrize(
    ("timeout_s", "master_lives", "kept_s"), [(30, True, 30), (0, False, MASTER_LOST_S), (500, False, 500)]
)
def test_an_absent_framework_loses_its_offers_at_once_and_all_else_in_time(timeout_s, master_lives, kept_s):
    world, client = busy(failover_timeout_s=timeout_s)
    [task] = client.tasks
    world.must(put(Kind.EXECUTOR_EVENT.key(C, task.instance, task.id, "1"), ExecutorEvent(data="eA==")))
    client.leave(**({"disconnected_at": world.now} if master_lives else {}))
    world.run()
    assert not world.holds()
    world.run(kept_s - 1)
    assert client.tasks
    world.restart()
    world.run(2)
    assert [it.task.stopped_reason for it in world.stopped] == [REMOVED]
    kinds = Kind.FRAMEWORK, Kind.OFFER_FILTER, Kind.LAUNCHED_TASK, Kind.LAUNCH, Kind.EXECUTOR_EVENT
    assert not any(world.scan(kind.key(C)) for kind in kinds)


def test_a_framework_that_comes_back_in_time_keeps_its_tasks():
    world, client = busy(failover_timeout_s=30)
    client.leave(disconnected_at=world.now)
    world.run(29)
    world.now += 2
    [copy] = world.copies
    decided = copy.decide()
    client.subscribe()
    copy.submit(decided)
    world.run(1000)
    assert decided and client.tasks and not world.stopped


def test_tasks_on_a_lost_instance_are_given_up_and_refunded():
    world = MesosWorld(1)
    world.share("a")
    client = world.framework("f", team="a", wanted=1)
    world.run(1)
    world.machine(1), world.disconnect("m0")
    world.run(GRACE_S - 1)
    assert client.tasks
    world.run(2)
    assert not client.tasks and not world.charged("a")


@pytest.mark.parametrize("is_removed", [True, False])
def test_tasks_that_are_too_large_for_one_offer_are_all_ended(is_removed):
    world = MesosWorld(12)
    client = world.framework("f")
    client.overrides = TaskOverride(
        container_overrides=(ContainerOverride(name="main", command=("x" * 100_000,)),)
    )
    for _ in range(2):
        client.wanted = 6
        client.revive()
        world.run(2)
    assert len(client.tasks) == 12
    if is_removed:
        client.leave(removed_at=world.now)
    else:
        world.machine(12), world.disconnect("m0")
    world.run(GRACE_S + 1)
    assert not client.tasks


@pytest.mark.parametrize("drains", [True, False])
def test_offers_go_with_their_instance(drains):
    world, client = busy()
    view = world.state.instance(C, "m1")
    if drains:
        where = C, "m1", view.record, view.registration.revision
        world.must(offers.set_instance_status(*where, InstanceStatus.DRAINING))
    else:
        world.disconnect("m1")
    world.run()
    assert not client.offers


def test_a_deleted_cluster_takes_its_frameworks_along():
    world = MesosWorld()
    client = world.framework("f")
    world.run()
    world.must(put(keys.cluster(C), Cluster(cluster_name=C, status=ClusterStatus.INACTIVE)))
    world.run()
    assert client.stored is None and world.state.is_empty(C)


def test_expired_filters_are_deleted():
    world = MesosWorld(1)
    client = world.framework("f")
    world.run(1)
    client.subscribe(suppressed=True)
    assert world.scan(Kind.OFFER_FILTER.key(C))
    world.run(FILTERS_SWEPT_S)
    assert not world.scan(Kind.OFFER_FILTER.key(C))
