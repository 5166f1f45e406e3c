"""What a role may write into its own keys must not harm those who read it."""

from dataclasses import replace
from itertools import permutations
from math import inf, nan
from random import Random

import pytest

from agent.decide.traffic import DELAY_S_MAX, MARGIN_S, Traffic
from cluster import keys, offers
from cluster.codec import RecordInvalid
from cluster.controller import Context
from cluster.network.names import place_of
from cluster.records import (
    Away,
    ContainerStatus,
    LastStatus,
    NetworkBinding,
    QueuedRun,
    ScheduleProgress,
    SeenTarget,
    SeenTargets,
    TargetState,
    TaskStatus,
)
from journal.offers import Delete, Offer, Put
from schedulers.job.controller import JobController
from schedulers.job.why import why_waiting
from tests.cluster.naive import NaiveJournal
from tests.support.cluster.records import DEFINITION, INSTANCE, TAKEN, TASK
from tests.support.controllers import offers_of


@pytest.mark.parametrize(
    ("inside", "outside", "port"),
    [("79-81", "7-9", 8), ("79-81", "7-8", 0), ("79-81", "", 0), ("x", "y", 0), ("1-999999", "1-999999", 0)],
)
def test_malformed_port_ranges_publish_nothing(inside, outside, port):
    binding = NetworkBinding(container_port_range=inside, host_port_range=outside)
    container = ContainerStatus(name="c", last_status=LastStatus.RUNNING, network_bindings=(binding,))
    status = TaskStatus(last_status=LastStatus.RUNNING, containers=(container,))
    journal, at = NaiveJournal(), ("prod", "a1", "t")
    journal.offer(Offer((Put(keys.task(*at), TASK.pack()), Put(keys.status(*at), status.pack()))))
    state = journal.state()
    task = state.task("prod", "t")
    assert task and place_of(state, task, "c", 80)[1] == port == dict(binding.pairs()).get(80, 0)


@pytest.mark.parametrize("time", [nan, inf, -inf, 1e18])
def test_a_time_that_is_no_date_is_malformed(time):
    for record in (
        TaskStatus(last_status=LastStatus.RUNNING, started_at=time),
        replace(TASK, protected_until=time),
        Away(since=time),
        ScheduleProgress(through=time),
    ):
        with pytest.raises(RecordInvalid, match="is not a time"):
            type(record).unpack(record.pack())


@pytest.mark.parametrize("order", list(permutations("abc")), ids="".join)
def test_a_task_that_is_taken_in_hides_no_other_of_that_id(order):
    journal = NaiveJournal()
    for on in order:
        journal.offer(Offer((Put(keys.task("prod", on, "t"), (TASK if on == "b" else TAKEN).pack()),)))
    for found, deleted in ("ba", "bb", "cc"):
        for state in (journal.state(), journal.followed()):
            task = state.task("prod", "t")
            assert task and task.instance == found
        journal.offer(Offer((Delete(keys.task("prod", deleted, "t")),)))
    assert journal.followed().task("prod", "t") is None


@pytest.mark.parametrize("name", ["web:latest", DEFINITION.name])
def test_a_queued_run_waits_if_its_definition_is_misnamed_or_an_agents(name):
    journal = NaiveJournal()
    journal.offer(offers.register_instance("prod", "a1", INSTANCE))
    journal.offer(offers.take_in_definition(DEFINITION, 0.0))
    journal.offer(Offer((Put(keys.queued("prod", "q"), QueuedRun(task_definition=name, count=1).pack()),)))
    assert not list(offers_of(JobController(), Context(journal.state(), 0.0, Random(1))))
    assert why_waiting(journal.state(), "prod", ["q"]) == {"q": f"task definition {name} does not exist"}


def test_no_hold_keeps_a_task_from_stopping():
    traffic, target = Traffic(), SeenTarget(group="web", state=TargetState.HEALTHY, drain_s=2**62)
    traffic.hear_hold("t", "b1", SeenTargets(targets=(target,)))
    assert traffic.draining(lambda _task: True, 0.0) == {"t": DELAY_S_MAX + MARGIN_S}
