"""What must never happen is impossible by the offers themselves, however wrong their author is.

A state machine of schedulers and agents with outdated ideas offers everything they might;
after each commit nothing is oversubscribed, and what is left and what is claimed make up
what was registered. Then each rule is taken out of the offers, and the machine must notice.
"""

import random
from collections.abc import Callable
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster import offers
from cluster.records import (
    ContainerDefinition,
    DesiredStatus,
    LastStatus,
    StopCode,
    Task,
    TaskDefinition,
    TaskStatus,
)
from cluster.records.transitions import IllegalTransition
from journal.offers import Adjust, Delete, Offer, Put
from journal.types import Revision
from tests.cluster.naive import Refused
from tests.support.cluster.anarchy import CLUSTER, Anarchy, Violation


def run(seed: int, steps: int = 150, spoil: Callable[[Offer], Offer] = lambda offer: offer) -> Anarchy:
    world = Anarchy(random.Random(seed), spoil)
    for _ in range(steps):
        world.step()
    return world


@pytest.mark.long
@given(st.integers(0, 2**32))
@settings(max_examples=40, deadline=None)
def test_no_promise_is_ever_broken(seed: int) -> None:
    run(seed)


@pytest.mark.slow
def test_the_worlds_above_are_busy() -> None:
    """Else they would show nothing: offers of every kind are accepted, and refused."""
    world = [run(seed) for seed in range(20)]
    labels = [commit.label for each in world for commit in each.journal.commits]
    for kind in ("place", "RUNNING", "STOPPED", "stop ", "forget", "connect", "change instance", "DRAINING"):
        assert sum(kind in label for label in labels) > 10, kind
    for kind in ("service web: place", "abandon", "place 2"):
        assert sum(kind in label for label in labels) > 3, kind
    assert sum(len(each.sent) for each in world) - len(labels) > 100, "refused"


def without_minimum(offer: Offer) -> Offer:
    return offer._replace(
        mutations=tuple(replace(m, minimum={}) if isinstance(m, Adjust) else m for m in offer.mutations),
    )


def without_reads(offer: Offer) -> Offer:
    return offer._replace(reads=())


def without_expect(offer: Offer) -> Offer:
    return offer._replace(expect=())


def without_release(offer: Offer) -> Offer:
    return offer._replace(mutations=offer.mutations[:1]) if "STOPPED" in offer.label else offer


def without_task_expect(offer: Offer) -> Offer:
    """Reports that do not stand on the task."""
    return offer._replace(expect=offer.expect[:1]) if offer.label.startswith("agent") else offer


def without_placement_expect(offer: Offer) -> Offer:
    return offer._replace(expect=()) if "place" in offer.label else offer


def without_ranges(offer: Offer) -> Offer:
    return offer._replace(ranges=())


def without_abandons_expect(offer: Offer) -> Offer:
    """Tasks given up that may be connected again, under a service that counts them no more."""
    return offer._replace(mutations=offer.mutations[1:]) if offer.label.startswith("abandon") else offer


def without_index(offer: Offer) -> Offer:
    """Reports that leave the service's line."""
    left = tuple(m for m in offer.mutations if not isinstance(m, Delete))
    return offer._replace(mutations=left) if offer.label.startswith("agent") else offer


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "broken"),
    [
        (without_minimum, "oversubscribed"),
        (without_reads, "not there to take it"),
        (without_expect, "do not make up|ports taken|placed twice"),
        (without_placement_expect, "do not make up|ports taken|placed twice"),
        (without_release, "do not make up|ports taken"),
        (without_ranges, "more tasks than wanted|two tasks of a group"),
        (without_index, "a stopped task counts"),
        (without_abandons_expect, "is not counted"),
    ],
)
def test_each_rule_is_needed(spoil: Callable[[Offer], Offer], broken: str) -> None:
    """Planted bugs: with a rule taken out, some world breaks a promise."""
    with pytest.raises(Violation, match=broken):
        for seed in range(200):
            run(seed, spoil=spoil)


def test_a_task_is_not_reported_after_it_was_forgotten() -> None:
    world = Anarchy(random.Random(0))
    task = Task(task_definition="f:1", cpu=1, memory=1)
    placed = world.journal.offer(offers.place(CLUSTER, "a", "t", task, at=world.journal.revision))
    stopped = TaskStatus(last_status=LastStatus.STOPPED)
    late = offers.report(CLUSTER, "a", "t", task, placed, stopped, before=None, before_revision=Revision(0))
    reported = world.journal.offer(late)
    world.journal.offer(offers.forget(CLUSTER, "a", "t", placed, stopped, reported))
    with pytest.raises(Refused, match="EXPECT"):
        world.journal.offer(late)
    world.journal.offer(without_task_expect(late))  # which is why it stands on the task
    with pytest.raises(Violation):
        world.check()


def test_a_released_claim_is_not_released_again() -> None:
    running = TaskStatus(last_status=LastStatus.RUNNING)
    stopped = TaskStatus(last_status=LastStatus.STOPPED)
    task = Task(task_definition="f:1", cpu=1, memory=1, ports=(80,))

    def report(status: TaskStatus, before: TaskStatus | None) -> Offer:
        return offers.report(
            "c", "i", "t", task, Revision(5), status, before=before, before_revision=Revision(7)
        )

    assert len(report(stopped, running).mutations) == 3
    assert len(report(running, None).mutations) == 1
    with pytest.raises(IllegalTransition):
        report(running, stopped)
    again = report(stopped, stopped)  # a correction of what was reported
    assert [type(m) for m in again.mutations] == [Put]


def test_a_stop_is_refused_where_it_says_nothing_new() -> None:
    task = Task(task_definition="f:1", cpu=1, memory=1, desired_status=DesiredStatus.STOPPED)
    with pytest.raises(IllegalTransition, match="STOPPED already"):
        offers.stopped(task, code=StopCode.USER_INITIATED, reason="", now=0.0)
    with pytest.raises(IllegalTransition):
        offers.place("c", "i", "t", task, at=Revision(1))


def test_a_stop_keeps_what_a_later_version_wrote() -> None:
    task = Task(task_definition="f:1", cpu=1, memory=1, extra={"later": 1})
    stopped = offers.stopped(task, code=StopCode.USER_INITIATED, reason="why", now=3.0)
    assert stopped.extra == {"later": 1}
    assert (stopped.stop_code, stopped.stopped_reason, stopped.stopping_at) == ("UserInitiated", "why", 3.0)


def test_running_tasks_cannot_be_forgotten() -> None:
    with pytest.raises(IllegalTransition):
        offers.forget("c", "i", "t", Revision(1), TaskStatus(last_status=LastStatus.RUNNING), Revision(2))


def test_labels_stay_within_the_journals_limit() -> None:
    long = "x" * 255
    definition = TaskDefinition(
        family=long, revision=1, cpu=1, memory=1, container_definitions=(ContainerDefinition(name="c"),)
    )
    assert len(offers.register_task_definition(definition).label) <= 256
