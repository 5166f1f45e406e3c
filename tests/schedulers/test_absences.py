"""Since when agents are away is written down once, by whichever copy of the scheduler is first."""

import random
from types import SimpleNamespace

import pytest

from cluster.controller import Context
from cluster.offers import create_cluster, register_instance
from journal.offers import Offer, Rejected
from schedulers.losses import Losses
from schedulers.pools.members import Census
from schedulers.service.absences import NOTED_AFTER_S, AbsenceController
from tests.schedulers.service_world import CLUSTER, ServiceWorld
from tests.support.controllers import offers_of
from tests.support.schedulers.placement import state_of

LATEST_S = NOTED_AFTER_S[1]


def world() -> ServiceWorld:
    here = ServiceWorld()
    here.add_instance("a")
    here.add_instance("b")
    return here


def context(here: ServiceWorld, monotonic: float) -> Context:
    return Context(here.state, 100.0 + monotonic, random.Random(1), monotonic)


def notes(copy: AbsenceController, here: ServiceWorld, monotonic: float) -> list[Offer]:
    return list(offers_of(copy, context(here, monotonic)))


def since(here: ServiceWorld, name: str) -> float | None:
    view = here.state.instance(CLUSTER, name)
    assert view is not None
    return view.away_since


def test_an_absence_is_noted_after_a_moment_and_taken_back() -> None:
    here, absences = world(), AbsenceController()
    assert notes(absences, here, 0.0) == []
    assert absences.reconcile(context(here, 0.0), (CLUSTER, "a")).wake_at is None
    here.disconnect("a")
    assert notes(absences, here, 10.0) == [], "it may only restart"
    assert 110.0 < absences.reconcile(context(here, 10.0), (CLUSTER, "a")).wake_at <= 110.0 + LATEST_S
    [note] = notes(absences, here, 10.0 + LATEST_S)
    here.must(note)
    assert (since(here, "a"), since(here, "b")) == (110.0, None)
    assert notes(absences, here, 60.0) == []

    here.connect("a")
    assert since(here, "a") is None, "whatever the note says"
    assert notes(absences, here, 70.0) == []
    [back] = notes(absences, here, 70.0 + LATEST_S)
    here.must(back)
    view = here.state.instance(CLUSTER, "a")
    assert view is not None and view.away is None


def test_who_is_back_in_time_is_not_noted() -> None:
    here, absences = world(), AbsenceController()
    here.disconnect("a")
    notes(absences, here, 0.0)
    here.connect("a")
    assert notes(absences, here, LATEST_S) == []
    here.disconnect("a")
    assert notes(absences, here, LATEST_S) == [], "it is another absence"


def test_of_two_copies_one_writes_and_none_writes_what_is_not_so() -> None:
    here, copies = world(), [AbsenceController(), AbsenceController()]
    here.disconnect("a")
    for copy in copies:
        notes(copy, here, 0.0)
    verdicts = [here.offer(note) for note in [it for copy in copies for it in notes(copy, here, LATEST_S)]]
    assert [isinstance(verdict, Rejected) for verdict in verdicts] == [False, True]
    here.disconnect("b")
    notes(copies[0], here, 10.0)
    [late] = notes(copies[0], here, 10.0 + LATEST_S)
    here.connect("b")
    assert isinstance(here.offer(late), Rejected)
    assert notes(copies[0], here, 20.0 + LATEST_S) == []


def test_the_grace_period_begins_only_when_some_agent_is_connected() -> None:
    here, losses = world(), Losses(60.0)
    here.disconnect("a")
    here.disconnect("b")
    losses.look(here.state, [CLUSTER], 0.0)
    here.connect("a")
    losses.look(here.state, [CLUSTER], 59.0)
    assert [losses.lost(here.state, CLUSTER, "b", now) for now in (118.0, 119.0)] == [False, True]


@pytest.mark.parametrize(("returns", "lost_at"), [(0, 60), (4, 60), (5, 142), (10, 192), (39, 360)])
def test_the_grace_is_put_off_for_a_limited_time_while_many_agents_come_back(returns, lost_at) -> None:
    here, losses, names = world(), Losses(60.0), [f"i{number}" for number in range(40)]
    for number in range(58):  # 100 in all, whose longest backoff is 32 s
        here.add_instance(f"connected{number}")
    for name in names:
        here.add_instance(name)
        here.disconnect(name)
    for step in range(50):
        if 0 < step <= returns:
            here.connect(names[step])
        losses.look(here.state, [CLUSTER], 10.0 * step)
        assert losses.lost(here.state, CLUSTER, "i0", 10.0 * step) == (10 * step >= lost_at)


@pytest.mark.parametrize(
    ("machines", "away", "lost_at"), [(19, 18, 60), (100, 50, 60), (100, 70, 360), (1_000, 700, 1_020)]
)
def test_the_grace_is_put_off_while_most_of_a_large_cluster_is_away(machines, away, lost_at) -> None:
    state = state_of(**{f"i{number}": {"alive": number >= away} for number in range(machines)})
    losses = Losses(60.0)
    for now in range(0, 1_100, 30):
        losses.look(state, ["c"], now)
        assert losses.lost(state, "c", "i0", now) == (now >= lost_at)
        assert losses.lost(state, "c", "i0", now, 5.0) == (now >= lost_at - 55), "a service's own grace"


@pytest.mark.parametrize(("machines", "wait_s"), [(3, 120), (1_000, 960)])
def test_a_pool_waits_for_the_backoff_of_a_large_fleet(machines, wait_s) -> None:
    census = Census(state_of(**{f"i{number}": {} for number in range(machines)}), "c", 0)
    assert census.lost_at(SimpleNamespace(away_since=10), 120) == 10 + wait_s


@pytest.mark.parametrize(("away", "is_waited_for"), [(200, True), (20, False)])
def test_a_large_part_of_a_fleet_may_trickle_back(away, is_waited_for) -> None:
    losses = Losses(60.0)
    for now, back in ((0, 0), (16, 10)):
        state = state_of(**{f"i{number}": {"alive": number >= away - back} for number in range(1_000)})
        losses.look(state, ["c"], now)
        assert not losses.lost(state, "c", "i0", now + 3, 1.0), "not even with a short grace"
    assert losses.lost(state, "c", "i0", 20, 1.0) == losses.lost(state, "c", "i0", 320) != is_waited_for


def test_machines_that_were_lost_long_ago_do_not_delay_the_next_loss() -> None:
    losses, fields = Losses(60.0), {f"i{number}": {"alive": number >= 30} for number in range(40)}
    losses.look(state_of(**fields), ["c"], 0)
    state = state_of(**fields | {"i39": {"alive": False}})
    losses.look(state, ["c"], 1_000)
    assert losses.lost(state, "c", "i39", 1_060)


def test_a_small_cluster_waits_as_long_as_the_whole_journal_needs() -> None:
    here, losses = world(), Losses(60.0)
    record = here.state.instance(CLUSTER, "a").record
    here.must(create_cluster("large"))
    for number in range(98):
        here.must(register_instance("large", f"i{number}", record))
    here.disconnect("b")
    losses.look(here.state, [CLUSTER], 0)
    assert losses.wake_at(0) == 32 + 60
    here.connect("b")
    losses.look(here.state, [CLUSTER], 10)
    here.disconnect("b")
    losses.look(here.state, [CLUSTER], 1_000)
    assert losses.wake_at(1_000) == 1_060, "by now the large cluster is just switched off"
