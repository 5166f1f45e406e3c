"""A framework's task on a machine that is cut off may well run on: it is given up only for something."""

from math import inf

import pytest

from cluster.fit.demands import Demand
from cluster.offers.tasks import stopping
from cluster.records import StopCode
from schedulers.losses import UNREACHABLE_S_MAX
from scripts.replay.virtual import GRACE_S
from tests.support.schedulers.frameworks import MesosWorld
from tests.support.schedulers.jobs import SLOT

pytestmark = pytest.mark.slow


def cut_off(tasks, *, uses_executors=False, **framework):
    """Return a framework whose tasks' grace is over, in a cluster without room."""
    world = MesosWorld(tasks)
    world.script = lambda _task: (100_000, 0)
    client = world.framework("f", wanted=tasks, **framework)
    client.uses_executors = uses_executors
    world.run(1)
    client.answer_s = inf
    world.machine(0), world.disconnect("m0")
    world.run(GRACE_S + 30)
    return world, client


def test_tasks_that_fit_nowhere_else_run_on_through_a_partition():
    world, client = cut_off(2)
    world.connect("m0"), world.machine(2)
    world.run(10)
    assert len(client.tasks) == 2 and not world.stopped


def test_as_many_are_given_up_as_there_is_room_for():
    world, client = cut_off(3)
    world.machine(1)
    world.run(30)
    assert len(client.tasks) == 2


def test_room_counts_that_a_finished_task_has_left_and_is_on_offer():
    world, client = cut_off(1)
    world.connect("m0"), world.machine(1), world.submit("j", world.step(preemptible=False))
    world.run(10)
    world.disconnect("m0")
    world.run(GRACE_S + 1)
    assert client.tasks
    world.finish(*world.running("j"))
    world.run(10)
    assert client.offers and not client.tasks


def test_an_executor_is_given_up_when_there_is_room_for_all_its_tasks():
    world, client = cut_off(2, uses_executors=True)
    world.machine(1)
    world.run(10)
    assert not world.stopped
    world.machine(2)
    world.run(10)
    assert not client.tasks


def test_an_executor_that_is_stopped_needs_no_room_and_takes_its_tasks_along():
    world, client = cut_off(2, uses_executors=True)
    [executor] = [task for task in client.tasks if task.task.framework.is_executor]
    world.must(stopping(executor, StopCode.USER_INITIATED, "Shut down", world.now))
    world.run(10)
    assert not client.tasks


def test_without_room_a_task_is_given_up_after_the_long_limit():
    world, client = cut_off(1)
    world.run(UNREACHABLE_S_MAX - 40)
    assert client.tasks
    world.run(20)
    assert not client.tasks


def test_no_task_is_given_up_while_its_framework_is_cut_off_too():
    world, client = cut_off(1, failover_timeout_s=1000)
    client.leave(), world.machine(1)
    world.run(200)
    assert client.tasks
    client.subscribe()
    world.run(10)
    assert not client.tasks


def test_a_machine_that_cannot_run_the_task_is_no_room(monkeypatch):
    world, client = cut_off(1)
    monkeypatch.setattr("schedulers.mesos.unreachable.demands_of", lambda *_, **__: (Demand("docker", None),))
    world.machine(1)
    world.run(30)
    assert client.tasks


@pytest.mark.parametrize(
    ("preemptible", "job_task_s", "is_given_up"),
    [(True, 9999, True), (False, 100.7, True), (False, 9999, False)],
)
def test_room_counts_that_the_framework_could_win_from_a_queue_of_jobs(preemptible, job_task_s, is_given_up):
    world = MesosWorld(1)
    world.script = lambda task: (job_task_s if task.task.job else 100_000, 0)
    world.share("a", guaranteed={"cpu": SLOT}), world.share("b")
    world.framework("f", team="a", wanted=1)
    world.run(1)
    world.machine(2), world.submit("j", world.step(count=100, preemptible=preemptible), team="b")
    world.run(20)
    world.disconnect("m0")
    world.run(GRACE_S + 250)
    assert any(view.task.framework for view in world.stopped) == is_given_up


def test_one_slot_pays_for_another_task_only_after_the_framework_has_used_it():
    world, client = cut_off(3)
    world.machine(1)
    world.run(400)
    assert len(client.tasks) == 2
    client.answer_s, client.wanted, world.script = 0.01, 3, lambda _task: (0.5, 0)
    client.revive()
    world.run(400, until=lambda: len(world.stopped) > 1)
    client.wanted = 0
    world.run(70)
    assert len(client.tasks) < 2


def test_a_slot_that_one_framework_leaves_unused_pays_for_a_task_of_another():
    world = MesosWorld(4)
    world.script = lambda _task: (100_000, 0)
    clients = [world.framework(name, wanted=2, refuse_s=20) for name in "ab"]
    world.run(30, until=lambda: all(len(client.tasks) == 2 for client in clients))
    for client in clients:
        client.wanted = 0
    world.machine(0), world.disconnect("m0")
    world.run(GRACE_S + 30)
    world.machine(1)
    world.run(400)
    assert [len(client.tasks) for client in clients] == [1, 1]
