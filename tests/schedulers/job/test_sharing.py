"""Order, preemption, holds and quotas."""

from collections import Counter

import pytest

from cluster import keys, offers
from cluster.offers import succession
from cluster.offers.shares import charge_late
from cluster.offers.tasks import abandoning
from cluster.records import Cluster, Deployment, QueuedRun, Service, StopCode, task_of
from journal.offers import Delete, Offer, Put
from schedulers.job.holds import HELD_FOR_S, HOLD_AFTER_S
from schedulers.job.why import waiting
from schedulers.preemption import PREEMPTIONS_MAX
from schedulers.service.controller import ServiceController
from tests.support.schedulers.jobs import SLOT, C, Copy, World


def plain(world, instance, slots, name, team="", group=""):
    """Return the offer that places a task as ``synod run`` does."""
    task = task_of(
        world.state.definition(world.define(slots)).record, created_at=world.now, team=team, group=group
    )
    return offers.place(C, instance, name, task, at=world.state.revision)


def serve(world, count, team="", slots=1):
    definition = world.define(slots)
    deployments = (Deployment(id="d", task_definition=definition),)
    service = Service(
        service_name="web",
        task_definition=definition,
        desired_count=count,
        deployments=deployments,
        team=team,
    )
    world.must(Offer((Put(keys.cluster(C), Cluster(cluster_name=C).pack()),)))
    world.must(Offer((Put(keys.service(C, "web"), service.pack()),)))


def test_a_guarantee_goes_before_priority_and_priority_before_share():
    world = World()
    world.share("sure", guaranteed={"cpu": 2 * SLOT})
    world.share("urgent", priority_max=5)
    world.share("plain")
    world.submit("plain", world.step(count=9), team="plain")
    world.submit("urgent", world.step(count=3), team="urgent", priority=5)
    world.submit("sure", world.step(count=9), team="sure")
    assert [each.job for each in waiting(world.state, C, world.now)] == ["sure", "urgent", "plain"]
    world.machine(6)
    world.run(100)
    assert world.by_team() == {"sure": 2, "urgent": 3, "plain": 1} and not world.stopped


def test_a_claimed_priority_counts_only_within_the_team():
    world = World(4)
    world.share("a"), world.share("b")
    world.submit("modest", world.step(count=9), team="a")
    world.submit("later", world.step(count=9), team="b", priority=1)
    world.submit("boastful", world.step(count=9), team="b", priority=9_999)
    world.run(100)
    assert Counter(each.task.job.job for each in world.running()) == {"modest": 2, "boastful": 2}


def test_an_unused_guarantee_is_lent_and_taken_back_at_once():
    world = World(4)
    world.share("owner", guaranteed={"cpu": 3 * SLOT}), world.share("borrower", weight=100, priority_max=9)
    world.submit("borrower", world.step(count=9), team="borrower", priority=9)
    world.run(1)
    assert world.by_team() == {"borrower": 4}
    world.submit("owner", world.step(count=9), team="owner")
    world.run()
    assert world.by_team() == {"owner": 3, "borrower": 1}
    world.submit("operator", world.step(count=9), priority=9_999)
    world.run(1000)
    assert world.by_team() == {"owner": 3, "": 1}, "nobody preempts a team within its guarantee"
    assert not any("owner/" in each.task.stopped_reason for each in world.stopped), "it names the team only"


def test_a_guarantee_of_cpu_does_not_cover_all_memory():
    world = World(8, memory=1000)
    world.share("a", guaranteed={"cpu": 4 * SLOT}), world.share("b")
    world.submit("a", world.step(count=9, slots=0.25, memory=250), team="a")
    world.submit("b", world.step(count=9, slots=0.25, memory=250), team="b")
    world.run(100)
    assert world.by_team() == {"a": 2, "b": 2}


def test_the_fewest_and_least_important_tasks_are_preempted():
    world = World(6)
    world.submit("pair", world.step(slots=2), priority=1)
    world.submit("low", world.step(count=2))
    world.submit("middle", world.step(count=2), priority=2)
    world.run(1)
    world.submit("one", world.step(), priority=9)
    world.submit("two", world.step(slots=2), priority=8)
    world.run(until=lambda: world.running("two"))
    assert [each.task.job.job for each in world.stopped[:2]] == ["low", "pair"]


def test_only_tasks_that_may_be_interrupted_are_preempted():
    world = World(3)
    world.must(plain(world, "m0", 1, "plain"))
    world.must(offers.enqueue(C, "stored", QueuedRun(task_definition=world.define(), count=1)))
    world.submit("steady", world.step(preemptible=False))
    world.run()
    world.submit("urgent", world.step(), priority=9)
    world.run(1000)
    assert len(world.running()) == 3 and not world.stopped


def test_a_task_that_was_preempted_often_is_left_to_finish():
    world = World(1)
    world.script = lambda task: (1, 0) if task.task.job.job != "patient" else (1000, 0)
    world.submit("patient", world.step())
    for number in range(PREEMPTIONS_MAX + 2):
        world.run(5)
        world.submit(f"urgent{number}", world.step(), priority=9)
    assert world.complete("patient") == "SUCCEEDED"
    assert world.outcomes("patient") == ["PREEMPTED"] * PREEMPTIONS_MAX + ["SUCCEEDED"]


def test_a_gang_is_preempted_whole_and_preempts_only_if_all_of_it_fits():
    world = World(2, 2)
    world.submit("gang", world.step(count=3, gang=True))
    world.submit("steady", world.step(preemptible=False))
    world.run(1)
    world.submit("four", world.step(count=4, gang=True), priority=9)
    world.run(10)
    assert not world.stopped
    world.submit("two", world.step(count=2, gang=True), priority=8)
    world.run(10)
    assert len(world.running("two")) == 2 and world.outcomes("gang") == ["PREEMPTED"] * 3


def test_freed_room_never_shows_as_free():
    world = World(2)
    world.stop_s = 10
    world.submit("low", world.step(count=2))
    world.run(1)
    world.submit("urgent", world.step(slots=2), priority=9)
    world.run(1)
    for task in world.stopped:
        world.finish(task)
        assert not isinstance(world.offer(plain(world, "m0", 1, "thief")), int)
    world.run()
    assert world.running("urgent")


def test_a_team_at_its_maximum_preempts_its_own_tasks_only():
    world = World(4)
    world.stop_s = 10
    world.share("a", maximum={"tasks": 2}, priority_max=9), world.share("b")
    world.submit("other", world.step(), team="b")
    world.submit("low", world.step(count=5), team="a", priority=1)
    world.run(1)
    world.submit("urgent", world.step(), team="a", priority=9)
    world.run(100)
    assert [each.task.job.job for each in world.stopped] == ["low"] and world.running("urgent")


def test_small_tasks_do_not_keep_a_large_one_from_its_teams_quota():
    world = World(16)
    world.share("a", maximum={"cpu": 4 * SLOT})
    world.script = lambda task: (20 + task.task.job.index % 7, 0)
    world.submit("first", world.step(count=4), team="a")
    world.submit("never", world.step(slots=5), team="a")
    world.submit("large", world.step(slots=4), team="a")
    world.submit("stream", world.step(count=1000), team="a")
    assert world.complete("large", HOLD_AFTER_S + 50) == "SUCCEEDED"
    assert "needs more than team a's maximum of cpu=4096" in world.why("never")
    world.run(1)
    assert len(world.running("stream")) == 4


def quota_awaited_for_an_hour(**stream):
    """Of a maximum of 6 slots, 3 are in use for an hour. A task of 4 waits, and then tasks of 1 come."""
    world = World(8, 8, 8)
    world.stop_s = 5
    world.share("a", maximum={"cpu": 6 * SLOT})
    world.script = lambda task: (3600 if task.task.job.job == "first" else 50_000, 0)
    world.submit("first", world.step(slots=3), team="a")
    world.submit("large", world.step(slots=4), team="a")
    world.run(HOLD_AFTER_S + 1)
    world.submit("stream", world.step(count=9, **stream), team="a")
    world.run(3000)
    return world


def test_awaited_quota_is_lent_and_taken_back_when_that_is_enough():
    world = quota_awaited_for_an_hour()
    assert len(world.running("stream")) == 3 and not world.stopped
    world.run(600)
    assert len(world.running("large")) == 1 and len(world.running("stream")) == 2
    assert [each.task.job.job for each in world.stopped] == ["stream"]


def test_awaited_quota_is_not_lent_to_tasks_that_cannot_be_stopped():
    world = quota_awaited_for_an_hour(preemptible=False)
    assert not world.running("stream")
    world.run(600)
    assert len(world.running("large")) == 1 and not world.stopped


def test_only_what_was_borrowed_is_taken_back():
    world = World(8, 8)
    world.share("a", maximum={"cpu": 4 * SLOT})
    world.submit("small", world.step(count=3), team="a")
    world.submit("large", world.step(slots=4), team="a")
    world.run(1000)
    assert len(world.running("small")) == 3 and not world.stopped


def test_no_room_is_held_on_a_machine_that_cannot_empty():
    world = World(1, 1)
    serve(world, 2)
    for name in ("m0", "m1"):
        world.must(plain(world, name, 0.125, f"web-{name}", group="service:web"))
    world.submit("large", world.step())
    world.run(HOLD_AFTER_S + 1)
    assert not world.holds()


def test_room_is_held_on_one_machine_where_tasks_are_young_and_binds_plain_runs():
    world = World(2, 2)
    world.must(plain(world, "m0", 0.5, "eternal"))
    world.run(1000)
    world.must(plain(world, "m1", 1, "young"))
    for name in ("large", "larger"):
        world.submit(name, world.step(slots=2, memory=len(name)))
    world.run(HOLD_AFTER_S - 1)
    assert not world.holds()
    world.run(2)
    assert [(name, hold.claimant) for name, hold in world.holds()] == [("m1", "job/large/s")]
    assert not isinstance(world.offer(plain(world, "m1", 0.5, "thief")), int)
    world.submit("small", world.step(count=4, slots=0.5))
    world.run()
    assert len(world.running("small")) == 3 and "room is held for job/large/s" in world.why("small")


def test_a_more_important_task_takes_held_room_over():
    world = World(2)
    world.must(plain(world, "m0", 1, "long"))
    world.submit("large", world.step(slots=2))
    world.run(HOLD_AFTER_S + 1)
    world.submit("urgent", world.step(), priority=1)
    world.run()
    assert world.running("urgent") and not world.holds()


@pytest.mark.parametrize("how", ["cancelled", "disconnected", "expired"])
def test_a_hold_is_released_once(how):
    world = World(2)
    world.copies = [Copy(world), Copy(world)]
    world.must(plain(world, "m0", 1, "long"))
    world.submit("large", world.step(slots=2))
    world.run(HOLD_AFTER_S + 1)
    [name] = world.state.holds_on(C, "m0")
    {"cancelled": world.cancel, "disconnected": lambda _: world.disconnect("m0"), "expired": len}[how](
        "large"
    )
    world.run(HELD_FOR_S if how == "expired" else 0)
    assert name not in world.state.holds_on(C, "m0")
    assert world.state.instance(C, "m0").capacity.record.cpu == (-SLOT if how == "expired" else SLOT)


def test_owners_take_turns_task_by_task():
    world = World()
    for owner in "abc":
        world.submit(owner, world.step(count=20), owner=owner)
    world.run()
    world.machine(8)
    world.run()
    assert Counter(each.job for each in world.starts()) == {"a": 3, "b": 3, "c": 2}
    before = len(world.started)
    for _ in range(6):
        world.finish(world.running()[0])
        world.run()
    assert Counter(each.job for each in world.starts()[before:]) == {"a": 2, "b": 2, "c": 2}


def test_jobs_leave_a_service_its_room_and_are_preempted_for_it():
    world = World(3)
    serve(world, 1)
    world.submit("j", world.step(count=9))
    world.run(100)
    assert len(world.running("j")) == 2
    world.must(plain(world, "m0", 1, "web-1", group="service:web"))
    serve(world, 2)
    world.run(100)
    assert len(world.stopped) == 1 and len(world.running("j")) == 1


@pytest.mark.parametrize("preemptible", [True, False])
def test_a_services_room_is_held_until_the_offer_that_places_it(preemptible):
    world = World(3)
    world.submit("j", world.step(count=9, preemptible=preemptible))
    world.run(1)
    serve(world, 1, slots=2)
    for task in [] if preemptible else world.running()[:2]:
        world.run(HOLD_AFTER_S + 1)
        world.finish(task)
        world.run()
    world.run(10)
    assert len(world.running()) == 1
    assert not isinstance(world.offer(plain(world, "m0", 1, "thief")), int)
    world.copies = [Copy(world, ServiceController()) for _ in range(2)]
    world.run()
    assert len(world.state.service_index(C, "web")) == 1 and len(world.running()) == 2 and not world.holds()


def test_a_service_takes_its_held_room_though_its_tasks_have_changed_size():
    world = World(2)
    world.stop_s = 10
    world.submit("j", world.step(count=2))
    world.run(1)
    world.copies = [Copy(world, ServiceController())]
    serve(world, 1, slots=2)
    world.run(5)
    assert world.holds()
    serve(world, 1)
    world.run(20)
    assert len(world.state.service_index(C, "web")) == len(world.running("j")) == 1 and not world.rejected


def test_racing_placements_cannot_exceed_a_maximum_and_do_not_conflict_below_it():
    world = World(8, 8)
    world.share("a", maximum={"cpu": 3 * SLOT})
    racing = [plain(world, f"m{number % 2}", 1, f"t{number}", team="a") for number in range(5)]
    assert [isinstance(world.offer(each), int) for each in racing] == [True] * 3 + [False] * 2
    world.share("a", maximum={"cpu": SLOT})
    world.finish(world.running()[0])
    assert not isinstance(world.offer(racing[3]), int)
    world.share("a")
    assert isinstance(world.offer(racing[3]), int)


def test_a_late_abandonment_does_not_refund_a_second_time():
    world = World(1, 1)
    world.share("a")
    world.submit("j", world.step(), team="a")
    world.run()
    [task] = world.running()
    world.disconnect(task.instance)
    late = abandoning(task, StopCode.TERMINATION_NOTICE, "", world.now)
    world.finish(task)
    assert not isinstance(world.offer(late), int) and world.charged("a") == 0


def take_in(world, name):
    """Enter a task of team a, as its agent does after a restore."""
    task = task_of(world.state.definition(world.define()).record, created_at=world.now, team="a")
    world.must(succession.take_in(C, "m0", name, task))
    return world.state.task(C, name)


@pytest.mark.parametrize("is_share_first", [True, False])
def test_a_task_that_was_taken_in_counts_against_the_maximum(is_share_first):
    world = World(4)
    if is_share_first:
        world.share("a", maximum={"tasks": 2})
    taken = take_in(world, "t")
    world.run()
    world.share("a", maximum={"tasks": 2})
    world.run()
    world.submit("j", world.step(count=3), team="a")
    world.run()
    assert (len(world.running("j")), world.charged("a")) == (1, 2)
    world.finish(taken)
    world.run()
    assert (len(world.running("j")), world.charged("a")) == (2, 2)


def test_a_task_that_stops_while_it_is_charged_late_leaves_no_charge():
    world = World(4)
    world.share("a")
    late = charge_late(taken := take_in(world, "t"))
    world.finish(taken)
    assert not isinstance(world.offer(late), int) and world.charged("a") == 0


def test_a_quota_that_was_deleted_is_written_again():
    world = World(4)
    world.share("a", maximum={"tasks": 2})
    world.submit("j", world.step(count=3), team="a")
    world.run()
    world.must(Offer((Delete(keys.quota(C, "a")),)))
    world.run()
    assert world.charged("a") == 2 == len(world.running())


def test_a_team_without_a_share_waits_and_is_told_why():
    world = World(1)
    world.submit("low", world.step())
    world.submit("j", world.step(), team="new")
    world.run(100)
    assert "team new has no share" in world.why("j") and not world.stopped
    world.finish(world.running()[0])
    world.run()
    world.share("new")
    world.run()
    assert world.running("j")


def test_a_hold_does_not_take_the_room_of_a_task_that_goes_first():
    world = World(3)
    world.must(plain(world, "m0", 1, "long"))
    world.submit("large", world.step(slots=3))
    world.now += HOLD_AFTER_S
    world.submit("urgent", world.step(), priority=1)
    world.run()
    assert world.running("urgent") and len(world.holds()) == 1 and not world.rejected


def test_a_team_is_not_preempted_below_its_guarantee_while_another_is_over():
    world = World(4)
    world.share("sure", guaranteed={"cpu": 3 * SLOT}), world.share("over")
    world.submit("sure", world.step(count=3), team="sure")
    world.submit("over", world.step(), team="over")
    world.run(1)
    world.submit("operator", world.step(count=4), priority=9)
    world.run(100)
    assert [each.task.team for each in world.stopped] == ["over"]


def test_a_team_preempts_no_more_than_its_share_while_victims_are_stopping():
    world = World(8)
    world.stop_s = 100
    world.share("a"), world.share("b", guaranteed={"cpu": 5 * SLOT})
    world.submit("a", world.step(count=8), team="a")
    world.run(1)
    world.submit("b", world.step(count=8), team="b")
    world.run(1000)
    assert len(world.stopped) == 5 and world.by_team() == {"a": 3, "b": 5}


def test_copies_that_choose_different_victims_stop_only_one():
    world = World(*[1] * 12)
    world.submit("low", world.step(count=12))
    world.run(1)
    world.copies, world.stop_s = [Copy(world) for _ in range(4)], 10
    world.submit("urgent", world.step(), priority=9)
    world.run(100)
    assert len(world.stopped) == 1


def test_one_large_victim_is_better_than_two_small_ones():
    world = World(7)
    world.submit("large", world.step(slots=3))
    world.run(1)
    world.submit("small", world.step(count=4))
    world.run(1)
    world.submit("urgent", world.step(slots=3), priority=9)
    world.run(100)
    assert [each.task.job.job for each in world.stopped] == ["large"]


def test_a_team_is_not_told_the_name_of_another_teams_job():
    world = World(2)
    world.share("a"), world.share("b")
    world.must(plain(world, "m0", 1, "long"))
    world.submit("secret", world.step(slots=2), team="a")
    world.run(HOLD_AFTER_S + 1)
    world.submit("curious", world.step(), team="b")
    world.run()
    assert "room is held for others" in world.why("curious")


def test_a_malformed_quota_is_written_again_beside_a_malformed_share():
    world = World(4)
    world.share("a", maximum={"tasks": 2}), world.share("b", maximum={"tasks": 1})
    world.submit("j", world.step(), team="b")
    world.run()
    of_b = world.state.quota(C, "b")
    world.must(Offer((Put(keys.quota(C, "a"), b"junk"), Put(keys.Kind.SHARE.key(C, "b"), b"junk"))))
    world.run()
    assert world.state.quota(C, "a").record.left("tasks") == 2 and world.state.quota(C, "b") == of_b
