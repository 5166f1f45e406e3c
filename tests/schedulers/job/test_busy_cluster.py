"""Faults that show only when a cluster is full, as in the replay of a trace."""

import random
from functools import partial

import pytest

from cluster.records.shares import Hold
from schedulers.job import holds
from schedulers.job.holds import HOLD_AFTER_S
from schedulers.job.ledger import Held, Ledger, Tentative
from tests.support.schedulers.jobs import World


def test_room_that_one_job_gives_back_is_not_planned_for_another_before_that_is_accepted():
    world = World(2)
    world.submit("busy", world.step(preemptible=False))
    world.run()
    world.submit("large", world.step(slots=2))
    world.run(HOLD_AFTER_S + 1)
    assert world.holds()
    world.submit("a-small-one", world.step())
    world.machine(2)
    world.run()
    assert len(world.running()) == 3 and not world.rejected


def test_a_job_that_raises_leaves_only_committed_changes_in_the_ledger():
    world = World(2)
    [cluster] = world.state.cluster_names()
    [before] = world.state.instances(cluster)
    ledger = Ledger(world.state, cluster, dict, random.Random(0))
    hold = partial(Hold, claimant="job/j", memory=1, taken_at=0, held_until=1)
    released, kept = Held(before.id, "a", hold(cpu=1)), Held(before.id, "b", hold(cpu=10))
    with pytest.raises(ZeroDivisionError), Tentative(ledger, [released, kept]) as tentative:
        tentative.commit([released])
        raise ZeroDivisionError
    assert ledger.state.instance(cluster, before.id).capacity.record.cpu == before.capacity.record.cpu + 1


def test_a_search_looks_at_no_task_where_all_victims_together_are_too_little(monkeypatch):
    world = World(8)
    world.submit("stays", world.step(), priority=9)
    world.submit("low", world.step(count=7))
    world.run()
    monkeypatch.delattr(holds, "Victim")
    world.submit("large", world.step(slots=8), priority=5)
    world.run(HOLD_AFTER_S - 1)
    assert not world.stopped


def test_room_is_held_though_it_is_free_only_in_the_round_that_refills_it():
    world = World(4)
    world.script = lambda _task: (40, 0)
    for number in range(4):  # they end at different times
        world.submit(f"first{number}", world.step(preemptible=False))
        world.run(10)
    world.submit("stream", world.step(count=1000, preemptible=False))
    world.run(3)
    tiny = world.step(count=1000, slots=0, parallel=1)  # searches for victims are made, and in vain
    world.submit("tiny", tiny)
    world.submit("large", world.step(slots=4), priority=1)
    world.run(HOLD_AFTER_S + 50)
    assert world.starts("large")


def test_a_job_that_has_all_its_tasks_does_not_rank_its_team():
    world = World(4)
    world.share("a", guaranteed={"cpu": 4096}, priority_max=9), world.share("b", priority_max=9)
    world.submit("large", world.step(slots=3), team="a", priority=1)
    world.submit("small", world.step(), team="a")
    world.submit("borrowed", world.step(), team="b", priority=9)
    world.run()
    assert world.by_team() == {"a": 2} and not world.stopped
