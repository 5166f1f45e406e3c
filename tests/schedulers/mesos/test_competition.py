"""Frameworks beside other work: rescinding, and preemption both ways."""

import random
from itertools import pairwise
from math import inf
from types import SimpleNamespace

import pytest

from cluster import offers
from cluster.fit.feasible import need_of
from cluster.offers.resource_offers import SAFE_FOR_S, SLOW_SAFE_FOR_S, make_offer
from cluster.records import SchedulingStrategy, task_of
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import Hold
from journal.client import OffersUnresolved
from journal.errors import OfferInvalid
from schedulers.job.appetite import PREEMPT_AGAIN_S
from schedulers.job.holds import HOLD_AFTER_S
from schedulers.placement import Request
from schedulers.placement.offered import place_over_offers
from schedulers.run_task import RunRequest, run_tasks
from schedulers.service.controller import ServiceController
from scripts.replay.virtual import Copy
from tests.support.schedulers.frameworks import MesosWorld, serve
from tests.support.schedulers.jobs import SLOT, C


def hoarded(*machines, team=""):
    world = MesosWorld(*machines)
    world.share("a"), world.share("b")
    hoarder = world.framework("hoarder", team=team, answer_s=inf)
    world.run()
    return world, hoarder


def test_an_offer_is_rescinded_at_once_for_work_that_ranks_ahead_and_only_as_needed():
    world, hoarder = hoarded(4, 4, 4, team="a")
    world.submit("j", world.step(count=2), team="b")
    world.run()
    assert len(world.running("j")) == 2 and len(hoarder.offers) == 2


def test_any_work_gets_an_offers_room_after_a_short_time():
    world, _ = hoarded(4)
    world.submit("j", world.step())
    world.run(SAFE_FOR_S - 0.1)
    assert not world.running()
    world.run(0.2)
    assert world.running("j")


def test_nothing_is_rescinded_for_work_that_would_not_fit():
    world, hoarder = hoarded(4, 4)
    world.submit("j", world.step(slots=5), priority=5)
    world.run(30)
    assert len(hoarder.offers) == len(hoarder.got) == 2


def test_a_gang_gets_the_room_of_several_offers():
    world, _ = hoarded(2, 2, 2)
    world.submit("j", world.step(count=4, gang=True), priority=5)
    world.run()
    assert len(world.running("j")) == 4


def test_offers_do_not_keep_a_job_from_its_teams_quota():
    world = MesosWorld(4, 4)
    world.share("a", maximum={"cpu": 4 * SLOT})
    world.framework("hoarder", team="a", answer_s=inf)
    world.run()
    world.submit("j", world.step(), team="a")
    world.run(SAFE_FOR_S + 0.1)
    assert world.running("j")


def test_a_task_on_borrowed_quota_gets_an_offers_room():
    world, _ = hoarded(8, 8)
    world.share("a", maximum={"cpu": 6 * SLOT})
    world.submit("first", world.step(slots=3), team="a")
    world.submit("large", world.step(slots=4), team="a")
    world.run(HOLD_AFTER_S + 10)
    world.submit("stream", world.step(count=9), team="a")
    world.run(SAFE_FOR_S + 1)
    assert len(world.running("stream")) == 3


def test_loans_do_not_give_a_framework_the_quota_that_a_task_waits_for():
    world = MesosWorld(8)
    world.share("a", maximum={"cpu": 4 * SLOT})
    world.script = lambda _task: (world.rng.uniform(70, 130), 0)
    world.submit("first", world.step(count=4), team="a", owner="ann")
    world.run(1)
    world.submit("large", world.step(slots=4), team="a", owner="bob")
    world.submit("stream", world.step(count=999), team="a", owner="bob")
    world.framework("f", team="a", wanted=999)
    world.run(500, until=lambda: world.starts("large"))
    assert world.starts("large") and any(it.lender for it in world.starts("stream"))


def test_nothing_is_rescinded_for_a_framework_whose_team_may_run_no_more_tasks():
    world, hoarder = hoarded(4)
    world.share("a", maximum={"tasks": 0})
    other = world.framework("other", team="a", wanted=1)
    world.run(2 * SAFE_FOR_S)
    assert not other.got and len(hoarder.got) == 1


def test_more_offers_are_rescinded_than_one_commit_can_take():
    world = MesosWorld(*[1] * 210)
    world.share("a")
    for number in range(12):
        world.framework(f"f{number}", team="a", answer_s=inf)
    world.run(SAFE_FOR_S - 1)
    assert len(world.holds()) >= 210
    world.share("a", maximum={"cpu": 0})
    world.run()
    assert not world.holds()


def test_a_hoarder_does_not_starve_another_framework():
    world, _ = hoarded(4)
    other = world.framework("other", wanted=4)
    world.run(SAFE_FOR_S + 1)
    assert other.launched == 4


@pytest.mark.parametrize("is_slow", [False, True])
def test_a_framework_that_is_known_to_be_slow_has_time_to_answer_beside_an_idle_one(is_slow):
    world = MesosWorld(4)
    slow = world.framework("slow", wanted=1, answer_s=SAFE_FOR_S + 1)
    slow.subscribe(is_slow=is_slow)
    world.run()
    world.framework("idle")
    world.run(30)
    assert slow.launched == is_slow


def test_a_framework_that_is_behind_with_its_updates_has_time_to_answer():
    world = MesosWorld(4)
    world.script = lambda _task: (1, 0)
    busy = world.framework("busy", wanted=4, refuse_s=0)
    world.run(0.5)
    busy.acknowledges, busy.wanted, busy.answer_s = False, 1, SAFE_FOR_S + 1
    world.run(1)
    world.framework("idle")
    world.run(SAFE_FOR_S + 2)
    assert busy.launched == 5


def test_a_slow_hoarder_delays_other_frameworks_for_a_time_and_jobs_no_more_than_others_do():
    world, hoarder = hoarded(4, 4)
    hoarder.subscribe(is_slow=True)
    other = world.framework("other", wanted=4)
    world.submit("j", world.step(slots=4))
    world.run(SAFE_FOR_S + 0.1)
    assert world.running("j") and not other.launched
    world.run(SLOW_SAFE_FOR_S - SAFE_FOR_S)
    assert other.launched == 4


@pytest.mark.parametrize("strategy", SchedulingStrategy)
def test_a_service_takes_offered_room_by_itself(strategy):
    world, _ = hoarded(4)
    world.others = lambda: [ServiceController()]
    serve(world, 1, scheduling_strategy=strategy)
    world.restart()
    world.copies[0].follow()
    world.copies[0].submit(it for it in world.copies[0].decide() if it[0].label.startswith("service"))
    assert len(world.running()) == 1


@pytest.mark.parametrize(("count", "machines"), [(1, {"m2"}), (3, {"m0", "m1", "m2"})])
def test_offers_do_not_crowd_a_service_onto_one_machine(count, machines):
    world, _ = hoarded(4, 4)
    world.machine(4)
    serve(world, count)
    copy = Copy(world, ServiceController())
    copy.submit(decided for decided in copy.decide() if decided[0].label.startswith("service"))
    assert {task.instance for task in world.running()} == machines


def test_a_plan_takes_offered_room_only_where_nothing_else_fits():
    world, hoarder = hoarded(2)
    definition = hoarder.definition
    world.machine(1)

    def plan(count):
        request = Request(cluster=C, need=need_of(definition), count=count)
        return place_over_offers(world.state, request, random.Random(0), world.now)

    assert plan(1).placements == ("m1",) and not plan(1).rescinds
    larger = plan(3)
    assert not larger.unplaced and not larger.rescinds["m1"]
    task = task_of(definition, created_at=world.now)
    placed = [offers.place(C, it, f"t{n}", task, at=larger.at) for n, it in enumerate(larger.placements)]
    world.must(offers.together(*larger.rescinds["m0"], *placed))
    assert not hoarder.offers


def sliced(machines, slices):
    """Return a world whose machines, of one slot each, are on offer in so many slices."""
    world = MesosWorld(*[1] * machines)
    world.copies = []
    for name in (f"f{number}" for number in range(slices)):
        world.framework(name, answer_s=inf)
        hold = Hold(
            claimant=FRAMEWORK + name,
            cpu=SLOT // slices,
            memory=32,
            taken_at=world.now,
            held_until=world.now + 60,
        )
        for instance in world.state.instance_ids(C):
            world.must(make_offer(C, instance, name, hold, at=world.state.revision))
    return world


@pytest.mark.parametrize("strategy", SchedulingStrategy)
def test_a_services_step_needs_more_offers_rescinded_than_one_commit_can_take(strategy):
    world = sliced(32, 8)
    serve(world, 32, scheduling_strategy=strategy)
    copy = Copy(world, ServiceController())
    copy.submit(it for it in copy.decide() if "service" in it[0].label)
    assert (len(world.running()), len(world.holds())) == (32, 0)


async def run_in(world, **request):
    async def offer_many(batch):
        verdicts = []
        for offer in batch:
            try:
                verdicts.append(world.offer(offer))
            except OfferInvalid as error:
                raise OffersUnresolved([*verdicts, error]) from error
        return verdicts

    async def reached(_revision):
        return world.state

    both = SimpleNamespace(offer_many=offer_many, reached=reached, state=world.state)
    request = RunRequest(definition=world.state.definition(world.define()).record, cluster=C, **request)
    return await run_tasks(both, both, request, rng=world.rng, wall=lambda: world.now)


@pytest.mark.parametrize("gang", [False, True])
async def test_run_tasks_rescinds_in_its_placing_offer(gang):
    world, hoarder = hoarded(2, 2)
    result = await run_in(world, count=4, gang=gang)
    assert (len(result.placed), result.conflicts) == (4, 0) and not hoarder.offers
    assert not any(it.label.startswith("rescind") for it in world.commits)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "slices", "gang"), [(100, 1, True), (30, 16, True), (2, 256, False)])
async def test_run_tasks_needs_more_offers_rescinded_than_one_commit_can_take(count, slices, gang):
    world = sliced(count, slices)
    result = await run_in(world, count=count, gang=gang)
    assert (len(result.placed), result.conflicts) == (count, 0) and not world.holds()
    assert len({it.revision for it in result.placed}) == (1 if gang else count)


async def test_nothing_is_rescinded_for_a_gang_that_is_too_large_for_the_journal():
    world, hoarder = hoarded(300)
    result = await run_in(world, count=300, gang=True)
    assert len(result.failures) == 300 and len(hoarder.offers) == 1


@pytest.mark.slow
@pytest.mark.parametrize("teams", [("", ""), ("a", "b")])
def test_a_prompt_framework_keeps_its_offers_beside_a_full_queue(teams):
    world = MesosWorld(2, 2)
    world.share("a"), world.share("b")
    world.script = lambda _task: (world.rng.uniform(2, 4), 0)
    world.submit("j", world.step(count=10_000, preemptible=False), team=teams[0])
    client = world.framework("f", team=teams[1], wanted=10_000, answer_s=1.0)
    world.run(60)
    assert client.launched > 20 and len(world.starts("j")) > 20
    assert not any(it.label.startswith("rescind") for it in world.commits)


def test_tasks_are_preempted_with_a_reason_and_an_executor_with_its_tasks():
    world = MesosWorld(2, 2)
    world.share("a"), world.share("b", guaranteed={"cpu": SLOT})
    client = world.framework("f", team="a", wanted=4)
    client.uses_executors = True
    world.run(1)
    world.submit("j", world.step(), team="b")
    world.run(1)
    assert world.running("j") and len({it.instance for it in world.preempted()}) == 1
    assert sorted(it.task.framework.is_executor for it in world.preempted()) == [False, False, True]
    assert {it.task.stopped_reason for it in world.preempted()} == {"Preempted to make room for team b"}


def full():
    world = MesosWorld(4, 4)
    world.share("a"), world.share("b")
    world.submit("j", world.step(count=99), team="b")
    world.run(1)
    return world


def test_a_framework_that_wants_more_preempts_up_to_its_share():
    world = full()
    world.framework("f", team="a", wanted=99)
    world.run(300)
    assert world.by_team() == {"a": 4, "b": 4} and len(world.preempted()) == 4


def test_an_idle_framework_preempts_once_and_ever_more_rarely_if_it_keeps_reviving():
    world = full()
    client = world.framework("f", team="a")
    world.run(1000)
    assert len(world.preempted()) == 1
    for _ in range(int(7 * PREEMPT_AGAIN_S[0] / 10)):
        client.revive()
        world.run(10)
    assert len(world.preempted()) == 4 and world.by_team() == {"b": 8}


@pytest.mark.slow
def test_an_idle_framework_recalls_loans_ever_more_rarely_too():
    world = MesosWorld(8)
    world.share("a", maximum={"cpu": 2 * SLOT})
    world.script = lambda _task: (world.rng.uniform(20, 40), 0)
    world.submit("stream", world.step(count=9999, slots=0.25), team="a")
    world.run(1)
    client = world.framework("f", team="a")
    for _ in range(35):
        client.revive()
        world.run(20)
    times = sorted({it.task.stopping_at for it in world.preempted()})
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert len(gaps) >= 3, gaps
    assert all(gap >= PREEMPT_AGAIN_S[0] * 2**number for number, gap in enumerate(gaps)), gaps


def test_a_task_is_not_preempted_for_what_its_team_is_only_offered():
    world = MesosWorld(2)
    world.share("a", guaranteed={"cpu": 2 * SLOT}), world.share("b", priority_max=5)
    world.submit("mine", world.step(slots=2), team="a")
    world.run()
    world.machine(1)
    world.framework("hoarder", team="a", answer_s=inf)
    world.run()
    world.submit("j", world.step(slots=2), team="b", priority=5)
    world.run(30)
    assert not world.preempted()


def test_a_preemption_counts_on_offered_room_and_does_not_conflict_with_other_offers():
    world = MesosWorld(4, 1)
    world.submit("low", world.step(slots=2))
    world.run()
    client = world.framework("f", answer_s=inf)
    world.run()
    world.submit("high", world.step(slots=4), priority=5)
    [copy] = world.copies
    copy.follow()
    decided = copy.decide()
    client.answer(*next((*where, it) for where, it in client.offers.items() if where[0] == "m1"))
    copy.submit(decided)
    assert len(world.preempted()) == 1 and not client.offers
