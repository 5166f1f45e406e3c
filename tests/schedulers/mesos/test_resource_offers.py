"""What frameworks are offered, and when."""

from dataclasses import replace
from math import inf

import pytest

from cluster import offers
from cluster.containers.confinement import CONFINES
from cluster.offers.resource_offers import LIFETIME_S, RESCINDED_FILTER_S
from cluster.records import ContainerInstance, attributes, resources, task_of
from schedulers.job import frameworks
from schedulers.job.appetite import OUTSTANDING_MAX, PACE_S, PACED_OFFERS
from schedulers.job.offering import Offering
from schedulers.job.why import waiting
from synod.commands import quotas
from tests.harness.sets import long
from tests.support.schedulers.frameworks import MesosWorld
from tests.support.schedulers.jobs import SLOT, C


def test_a_framework_alone_is_offered_all_of_each_instance():
    world = MesosWorld(4, 2, memory=4096)
    client = world.framework("f", answer_s=inf)
    world.run()
    got = {instance: (it.cpu, it.memory, it.port_ranges, it.held_until) for instance, it in client.got}
    whole = 4096, ((31000, 32000),), world.now + LIFETIME_S
    assert got == {"m0": (4 * SLOT, *whole), "m1": (2 * SLOT, *whole)}
    assert all(it.capacity.record.cpu == 0 for it in world.state.instances(C))


def test_a_framework_that_is_suppressed_gets_nothing_until_it_revives():
    world = MesosWorld(4)
    client = world.framework("f")
    client.subscribe(suppressed=True)
    world.run(100)
    assert not client.got
    client.revive()
    world.run()
    assert client.offers


def test_no_offer_is_made_to_a_framework_that_has_just_left():
    world = MesosWorld(4)
    client, [copy] = world.framework("f"), world.copies
    copy.follow()
    decided = copy.decide()
    client.leave()
    copy.submit(decided)
    assert decided and not client.got


def test_room_that_was_taken_meanwhile_is_not_offered():
    world = MesosWorld(4)
    client, [copy] = world.framework("f"), world.copies
    copy.follow()
    decided = copy.decide()
    world.must(
        offers.place(C, "m0", "t", task_of(client.definition, created_at=0.0), at=world.state.revision)
    )
    copy.submit(decided)
    world.run()
    assert [it.cpu for _, it in client.got] == [3 * SLOT]


def test_offers_of_one_instance_have_ports_of_their_own_that_no_task_has():
    world = MesosWorld(4)
    task = replace(task_of(world.state.definition(world.define()).record, created_at=0.0), ports=(31001,))
    world.must(offers.place(C, "m0", "t", task, at=world.state.revision))
    first, second = world.framework("a", answer_s=inf), world.framework("b", answer_s=inf)
    world.run()
    [(_, one)], [(_, other)] = first.got, second.got
    assert one.port_ranges == ((31000, 31000), (31002, 31750)) and other.port_ranges == ((31751, 31937),)


def test_gpus_go_only_to_a_framework_that_wants_them():
    for wants_gpus, expected in ((False, {}), (True, {"GPU": 2})):
        world = MesosWorld()
        world.machine(4, gpus=2)
        client = world.framework("f", wants_gpus=wants_gpus)
        world.run()
        assert [it.resources for _, it in client.got] == [expected]


def test_a_tenant_is_offered_only_instances_that_can_confine():
    world = MesosWorld(4)
    has = resources(SLOT, 1024)
    world.register("safe", ContainerInstance(registered_resources=has, attributes=attributes({CONFINES: ""})))
    world.share("a")
    client = world.framework("f", team="a", confined=True)
    world.run(20)
    assert {instance for instance, _ in client.got} == {"safe"}


def test_people_see_what_is_offered():
    world = MesosWorld(4, memory=4096)
    world.share("a")
    world.framework("f", team="a", answer_s=inf)
    world.run()
    world.submit("j", world.step())
    assert "room is held for framework/f" in waiting(world.state, C, world.now)[0].reason
    rows = {row["team"]: row.get("offered") for row in quotas._rows(world.state, C, world.now)}
    assert rows == {"": None, "a": {"cpu": 4 * SLOT, "memory": 4096}}


def test_too_little_is_not_offered():
    world = MesosWorld()
    world.register("crumb", ContainerInstance(registered_resources=resources(9, 1024)))
    world.register("tight", ContainerInstance(registered_resources=resources(1024, 31)))
    client = world.framework("f")
    world.run(20)
    assert not client.got


def test_a_filter_holds_for_its_time_unless_there_is_more_room_or_it_revives():
    world = MesosWorld(4)
    world.script = lambda _task: (150, 0)
    world.submit("j", world.step())
    world.run()
    client = world.framework("f", refuse_s=100)
    world.run(99)
    assert len(client.got) == 1
    world.run(2)
    assert len(client.got) == 2
    world.run(50)
    assert [it.cpu for _, it in client.got] == [3 * SLOT, 3 * SLOT, 4 * SLOT]
    client.revive()
    world.run()
    assert len(client.got) == 4


def test_offers_and_tasks_together_stay_within_the_maximum():
    world = MesosWorld(4, 4, 4)
    world.share("a", maximum={"cpu": 6 * SLOT})
    client = world.framework("f", team="a", answer_s=inf)
    world.run(2)
    assert sorted(it.cpu for it in client.offers.values()) == [2 * SLOT, 4 * SLOT]
    client.answer_s, client.wanted = 0.01, 100
    world.run(30)
    assert (client.launched, client.lost) == (6, 0)


def test_offers_are_rescinded_when_the_maximum_no_longer_covers_them():
    world = MesosWorld(4, 4)
    world.share("a")
    client = world.framework("f", team="a", answer_s=inf)
    world.run()
    world.share("a", maximum={"cpu": 4 * SLOT})
    world.run()
    assert [it.cpu for it in client.offers.values()] == [4 * SLOT]
    world.must(offers.set_share(world.state, C, "a", None))
    world.run(20)
    assert not client.offers


@pytest.mark.parametrize("machines", [(12,), (4, 4, 4), (1,) * 12])
def test_offers_are_cut_to_weighted_shares(machines):
    world = MesosWorld(*machines)
    world.share("a", weight=3), world.share("b"), world.share("c", weight=2)
    world.framework("a", team="a", wanted=99), world.framework("b", team="b", wanted=99)
    world.submit("j", world.step(count=99), team="c")
    world.run(30)
    assert world.by_team() == {"a": 6, "b": 2, "c": 4} and not world.stopped


def test_frameworks_of_one_team_take_turns():
    world = MesosWorld(1)
    world.script = lambda _task: (10, 0)
    clients = [world.framework(name, wanted=99) for name in "abc"]
    world.run(295)
    assert [it.launched for it in clients] == [10, 10, 10]


def test_a_framework_that_needs_more_than_its_slice_gets_it_beside_an_idle_one():
    world = MesosWorld(4)
    world.framework("idle", refuse_s=0)
    large = world.framework("large", wanted=1, slots=4, refuse_s=0)
    world.run(5)
    assert large.launched == 1


def test_an_offer_expires_and_its_instance_is_filtered_for_a_while():
    world = MesosWorld(4)
    client = world.framework("f", answer_s=inf)
    world.run(LIFETIME_S - 1)
    assert client.offers
    world.run(RESCINDED_FILTER_S)
    assert not client.offers
    world.run(2)
    assert client.offers


@pytest.mark.parametrize("copies", [1, 2])
def test_a_hoarder_has_a_limited_number_of_offers(copies):
    world = MesosWorld(*[1] * 150, copies=copies)
    client = world.framework("f", answer_s=inf)
    world.run()
    assert len(client.offers) == PACED_OFFERS
    world.run(20)
    assert len(client.offers) == OUTSTANDING_MAX


def test_a_framework_that_acknowledges_nothing_gets_no_more_offers(monkeypatch):
    monkeypatch.setattr(frameworks, "UNACKNOWLEDGED_MAX", 6)
    world = MesosWorld(2)
    world.script = lambda _task: (1, 0)
    client = world.framework("f", wanted=20)
    client.acknowledges = False
    world.run(60)
    assert client.launched == 6
    client.acknowledges = True
    world.run(60)
    assert client.launched == 20


@pytest.mark.slow
@pytest.mark.parametrize("machines", [120, long(400)])
def test_an_idle_framework_is_paced_and_still_sees_every_instance(machines, monkeypatch):
    world, looks = MesosWorld(*[1] * machines), []
    look = Offering._is_worth_a_look
    monkeypatch.setattr(
        Offering, "_is_worth_a_look", lambda *args, **more: looks.append(1) or look(*args, **more)
    )
    client = world.framework("f", refuse_s=0)
    world.run(machines / PACED_OFFERS * PACE_S - 0.5)
    assert len(client.got) == len({instance for instance, _ in client.got}) == machines
    assert len(looks) <= machines and len(world.commits) < 2 * machines + machines + 30

    client.refuse_s = 1e9
    world.run(30)
    looks.clear()
    world.submit("j", world.step(count=5))
    world.run(1000)
    assert len(looks) < 10, "filtered instances are not looked at again"


@pytest.mark.slow
def test_a_framework_that_uses_its_offers_does_not_wait_for_the_pace():
    world = MesosWorld(*[1] * 150)
    world.script = lambda _task: (0.1, 0)
    client = world.framework("f", wanted=600)
    world.run(0.9 * PACE_S)
    assert client.launched == 600


def test_room_too_small_for_its_tasks_comes_only_at_the_pace():
    world = MesosWorld(3)
    client = world.framework("f", wanted=99, slots=2, refuse_s=0)
    world.run(10)
    assert 5 <= len(client.got) <= 12


def test_an_offer_that_never_reached_the_journal_is_made_again():
    world = MesosWorld(1)
    client = world.framework("f", wanted=1)
    [copy] = world.copies
    copy.follow()
    copy.decide()  # and lost on the way
    world.run()
    assert client.got
