"""What a stream sends: offers, updates, messages and failures."""

import base64
import random
import uuid
from dataclasses import replace

import pytest

from cluster import keys
from cluster.kinds import Kind
from cluster.offers import frameworks
from cluster.offers.tasks import abandoning, stopping
from cluster.records import ContainerStatus, HealthStatus, LastStatus, StopCode
from cluster.records.frameworks import Notice, Subscription
from cluster.records.tasks import TAKEN_IN
from cluster.storage.mesos_paths import marathon_id
from journal.offers import Delete, Offer
from synod.api.auth.policy.charging import Payer
from synod.api.mesos import outbox, registration, updates
from synod.api.mesos.outbox import REPEAT_S, Outboxes
from synod.api.mesos.wire import Message, dumps, event
from tests.api.mesos.world import C, F, World
from tests.harness.sets import in_ci
from tests.support.api.mesos import executor_info, states, statuses, task_info, value

OF_TASKS = Kind.LAUNCHED_TASK, Kind.LAUNCH, Kind.EXECUTOR_EVENT, Kind.FRAMEWORK_MESSAGE


def kinds(events):
    return [each["type"] for each in events]


def kill(world, name, code=StopCode.USER_INITIATED):
    world.must(stopping(world.task(name), code, "Stopped by a test", world.now))


def lose(world, *views):
    world.must(Offer((Delete(keys.alive(C, "a")),)))
    for view in views:
        world.must(abandoning(view, StopCode.TERMINATION_NOTICE, "Its instance is lost", world.now))


def another_process(world):
    world.outboxes = Outboxes(C)
    world.subscribe(f"s{len(world.commits)}")


def test_an_offer_is_sent_once_and_rescinded_only_if_the_framework_did_not_answer_it():
    world = World(role="batch")
    declined, rescinded, _ = world.hold(), world.hold("b"), world.hold(claimant="framework/other")
    world.rescind(world.hold())  # before it was sent
    ((first, second),) = (each["offers"]["offers"] for each in world.events())
    assert [first["id"], second["id"]] == [value(declined), value(rescinded)]
    assert (first["hostname"], first["allocation_info"]) == ("10.0.0.1", {"role": "batch"})
    assert first["attributes"] == [{"name": "rack", "type": "TEXT", "text": value("r1")}]
    assert first["resources"][-1]["ranges"] == {"range": [{"begin": 31000, "end": 31009}]}
    world.answer({"offer_ids": [value(declined)]})
    world.rescind(rescinded)
    assert world.events() == [event("RESCIND", offer_id=value(rescinded))]


def test_a_loss_can_be_acknowledged_after_the_agent_has_come_back_with_an_update():
    world = World()
    world.launch(task_info("t", executor=executor_info("e")))
    lose(world, world.task("t"))
    (lost,) = statuses(world.events())
    world.say(world.task("t"), 1, {"state": "TASK_RUNNING"})
    assert lost["state"] == "TASK_LOST" and world.acknowledge(lost)
    world.now += REPEAT_S
    assert not statuses(world.events()) and not world.keys(Kind.LAUNCHED_TASK, Kind.EXECUTOR_EVENT)


def test_an_update_is_repeated_and_holds_back_the_next_until_it_is_acknowledged():
    world = World()
    world.launch(task_info("t"))
    assert world.events() == []
    world.finish(world.task("t"))  # its agent never reported RUNNING
    (running,) = statuses(world.events())
    assert (
        running["state"] == "TASK_RUNNING" and uuid.UUID(bytes=base64.b64decode(running["uuid"])).version == 4
    )
    world.now += REPEAT_S - 1
    assert world.events() == [] and not world.acknowledge({**running, "uuid": "other"})
    world.now += 1
    assert statuses(world.events()) == [running]
    assert world.acknowledge(running) and not world.acknowledge(running)

    (finished,) = statuses(world.events())
    another_process(world)
    assert statuses(world.events()) == [finished] and finished["state"] == "TASK_FINISHED"
    assert world.keys(*OF_TASKS) and world.acknowledge(finished) and not world.keys(*OF_TASKS)
    world.now += REPEAT_S
    assert world.events() == []


OUT_OF_MEMORY = ContainerStatus(
    name="main", last_status=LastStatus.STOPPED, exit_code=137, reason="OutOfMemoryError: x"
)


@pytest.mark.parametrize(
    ("asked", "end", "expected"),
    [
        (None, {"exit_code": 3}, ["RUNNING", "FAILED", None]),
        (None, {"containers": (OUT_OF_MEMORY,)}, ["RUNNING", "FAILED", "CONTAINER_LIMITATION_MEMORY"]),
        (
            None,
            {"exit_code": None, "stop_code": StopCode.TASK_FAILED_TO_START},
            ["FAILED", "CONTAINER_LAUNCH_FAILED"],
        ),
        (
            None,
            {"exit_code": 137, "stopped_reason": "DiskLimitError: x"},
            ["RUNNING", "FAILED", "CONTAINER_LIMITATION_DISK"],
        ),
        (StopCode.USER_INITIATED, {"exit_code": 0}, ["RUNNING", "KILLED", None]),
        (StopCode.USER_INITIATED, {"exit_code": None}, ["KILLED", "TASK_KILLED_DURING_LAUNCH"]),
        (
            StopCode.USER_INITIATED,
            {"stop_code": StopCode.ESSENTIAL_CONTAINER_EXITED},
            ["RUNNING", "FINISHED", None],
        ),
        (StopCode.TERMINATION_NOTICE, {"exit_code": 143}, ["RUNNING", "LOST", "CONTAINER_PREEMPTED"]),
    ],
)
def test_how_a_task_ends(asked, end, expected):
    world = World()
    world.launch(task_info("t"))
    if asked:
        kill(world, "t", asked)
    world.finish(world.task("t"), **end)
    told = world.drain()
    assert [each["state"] for each in told] == [f"TASK_{each}" for each in expected[:-1]]
    assert told[-1].get("reason") == (expected[-1] and f"REASON_{expected[-1]}")


@pytest.mark.parametrize(
    ("asked", "said", "expected"),
    [
        (StopCode.TERMINATION_NOTICE, {"state": "TASK_KILLED"}, "TASK_LOST"),
        (
            StopCode.TERMINATION_NOTICE,
            {"state": "TASK_FAILED", "reason": "REASON_EXECUTOR_TERMINATED"},
            "TASK_LOST",
        ),
        (StopCode.TERMINATION_NOTICE, {"state": "TASK_FINISHED"}, "TASK_FINISHED"),
        (StopCode.USER_INITIATED, {"state": "TASK_KILLED"}, "TASK_KILLED"),
    ],
)
def test_a_preempted_task_is_lost_also_inside_an_executor(asked, said, expected):
    world = World()
    world.launch(task_info("t", executor=executor_info()))
    kill(world, "t", asked)
    world.say(world.task("t"), 1, said)
    world.finish(world.task("t"), None)
    (end,) = world.drain()
    assert (end["state"], end.get("reason") == updates.PREEMPTED) == (expected, expected == "TASK_LOST")


def test_tasks_of_a_lost_agent_and_tasks_whose_records_are_gone_are_lost():
    world = World()
    world.launch(task_info("one"), task_info("two"))
    lose(world, world.task("one"), world.task("two"))
    events = world.events()
    assert states(events) == [("one", "TASK_LOST"), ("two", "TASK_LOST")]
    assert [each for each in events if each["type"] == "FAILURE"] == [event("FAILURE", agent_id=value("a"))]
    world.launch(task_info("gone", cpus=0, mem=0), instance="b")
    world.must(Offer((Delete(keys.task(C, "b", world.task("gone").id)),)))
    assert states(world.events()) == [("gone", "TASK_LOST")]


def test_health_and_killing_are_reported_and_an_overtaken_update_can_be_acknowledged():
    world = World(capabilities=[{"type": "TASK_KILLING_STATE"}])
    world.launch(task_info("t"))
    world.start(world.task("t"), health_status=HealthStatus.HEALTHY)
    assert [each.get("healthy") for each in world.drain()] == [None, True]
    world.start(world.task("t"), health_status=HealthStatus.UNHEALTHY)
    (unhealthy,) = statuses(world.events())
    world.start(world.task("t"), health_status=HealthStatus.HEALTHY)
    assert world.events() == [] and world.acknowledge(unhealthy)
    assert [each["healthy"] for each in (unhealthy, *world.drain())] == [False, True]
    kill(world, "t")
    assert [each["state"] for each in world.drain()] == ["TASK_KILLING"]


def test_an_executors_updates_pass_whole_and_in_order_and_its_own_end_wins():
    world = World()
    world.launch(task_info("t", executor=executor_info()), task_info("silent", executor=executor_info()))
    task = world.task("t")
    world.start(task)
    assert world.events() == []
    world.say(task, 1, {"state": "TASK_STARTING", "uuid": "MQ==", "task_id": value("another")})
    world.say(task, 2, {"state": "TASK_FINISHED", "uuid": "Mg==", "data": "cmVzdWx0", "later": [1]})
    (starting,) = world.drain()
    assert (starting["uuid"], starting["task_id"], starting["executor_id"]) == (
        "MQ==",
        value("t"),
        value("e"),
    )
    world.finish(world.task("t"), 1)
    (end,) = world.drain()
    assert (end["state"], end["data"], end["later"]) == ("TASK_FINISHED", "cmVzdWx0", [1])

    executor = world.executor()
    at = frameworks.launched_executor(world.state, C, F, "a", "e")
    world.must(frameworks.send_message(C, F, at, "1", "eA=="))
    world.say(executor, 1, data="aGk=")
    ids = {"agent_id": value("a"), "executor_id": value("e")}
    assert world.outbox.take(world.state, world.now).events == [event("MESSAGE", **ids, data="aGk=")]
    world.finish(executor, 2)  # before the message was deleted
    world.finish(world.task("silent"), None)
    events = world.events()
    assert events[1:] == [event("FAILURE", **ids, status=512)]
    (silent,) = statuses(events)
    assert (silent["state"], silent["reason"]) == ("TASK_FAILED", "REASON_EXECUTOR_TERMINATED")
    assert world.acknowledge(silent) and not world.keys(*OF_TASKS, Kind.LAUNCHED_EXECUTOR)


@pytest.mark.parametrize(("capability", "unknown"), [("", "TASK_LOST"), ("PARTITION_AWARE", "TASK_UNKNOWN")])
def test_reconciliation(capability, unknown):
    world = World(capabilities={"type": capability})
    world.launch(task_info("staging"), task_info("running"), task_info("ended"))
    world.start(world.task("running"))
    world.start(world.task("ended"))
    world.drain()
    world.finish(world.task("ended"))
    every = updates.reconciled(world.state, C, F, {}, world.now)
    assert dict(states(every)) == {
        "staging": "TASK_STAGING",
        "running": "TASK_RUNNING",
        "ended": "TASK_FINISHED",
    }
    assert all("uuid" not in each and each["reason"] == "REASON_RECONCILIATION" for each in statuses(every))
    assert states(updates.reconciled(world.state, C, F, {"x": "a"}, world.now)) == [("x", unknown)]


def test_a_reconciled_state_never_follows_a_newer_update(monkeypatch):
    monkeypatch.setattr(outbox, "BURST_MAX", 1)
    world = World()
    world.launch(task_info("t"))
    world.events()
    world.outbox.reply(updates.reconciled(world.state, C, F, {"x": "", "t": ""}, world.now))
    world.start(world.task("t"))
    assert states(world.events()) == [("x", "TASK_LOST"), *[("t", "TASK_RUNNING")] * 2]


def reconcile_elsewhere(world, name):
    """Return what delivers the answer that another master gives now."""
    events = updates.reconciled(world.state, C, F, {name: ""}, world.now)
    notice = Notice(events=tuple(map(dumps, events)))
    number = frameworks.number(world.state, world.rng)
    return lambda: world.must(frameworks.notify(C, F, Subscription(stream="s1"), number, notice))


def test_another_masters_answer_to_reconcile_is_never_older_than_what_was_sent():
    world = World()
    unknown = reconcile_elsewhere(world, "t")
    world.launch(task_info("t"))
    staging = reconcile_elsewhere(world, "t")
    world.start(world.task("t"))
    world.drain()
    unknown(), staging()
    assert states(world.events()) == [("t", "TASK_RUNNING")] * 2

    running, late = reconcile_elsewhere(world, "t"), reconcile_elsewhere(world, "t")
    world.finish(world.task("t"))
    (finished,) = statuses(world.events())
    running()
    assert states(world.events()) == [("t", "TASK_FINISHED")]
    world.acknowledge(finished)
    late()
    assert world.events() == []  # neither running, nor lost


def test_an_answer_to_reconcile_does_not_overtake_an_update():
    world = World()
    world.launch(task_info("t", executor=executor_info()), task_info("u"))
    world.say(world.task("t"), 1, {"state": "TASK_FINISHED", "data": "cmVzdWx0"})
    world.finish(world.task("t"))
    reconcile_elsewhere(world, "t")()
    update, answer = statuses(world.events())
    assert (update.get("data"), answer["reason"]) == ("cmVzdWx0", "REASON_RECONCILIATION")
    world.acknowledge(update)

    world.start(world.task("u"))
    world.events()
    lose(world, world.task("u"))  # RUNNING is repeated until it is acknowledged
    reconcile_elsewhere(world, "u")()
    world.now += REPEAT_S
    assert [each["state"] for each in statuses(world.events())] == ["TASK_RUNNING"] * 2


def test_a_newer_subscription_ends_the_older_stream_and_takes_over_its_offers():
    world = World()
    world.hold()
    world.events()
    older = world.outbox
    world.subscribe("s2")
    assert older.take(world.state, world.now).events == [event("ERROR", message="Framework failed over")]
    assert older.is_over and frameworks.disconnect(world.state, C, F, "s1", world.now) is None
    world.outboxes.close(older)
    assert kinds(world.events()) == ["OFFERS"]
    world.rescind("a.h1")
    assert kinds(world.events()) == ["RESCIND"]
    world.must(frameworks.tear_down(world.state, C, F, world.now))
    assert world.events() == [] and world.outbox.is_over
    with pytest.raises(registration.Refused, match="has been removed"):
        world.subscribe("s3")


def test_a_framework_that_came_back_is_spared_no_longer():
    world = World()
    away = replace(frameworks.framework_of(world.state, C, F).record, disconnected_at=1.0, spared_until=2.0)
    world.must(frameworks.put_framework(world.state, C, F, away))
    world.subscribe("s2")
    back = frameworks.framework_of(world.state, C, F).record
    assert (back.disconnected_at, back.spared_until) == (None, None)


def test_a_framework_without_tasks_is_charged_to_the_team_that_its_role_is_now():
    def team_after(payer):
        world.payer = payer
        world.subscribe(role="data")
        return frameworks.framework_of(world.state, C, F).record.team

    world = World(role="data")
    world.launch(task_info("t"))
    assert team_after(Payer("data")) == ""
    world.finish(world.task("t"))
    assert [team_after(it) for it in (Payer("data"), Payer())] == ["data", ""]
    world = World(Payer("data", confined=True), role="data")
    assert team_after(Payer()) == "data"


def test_which_frameworks_may_subscribe(monkeypatch):
    world = World()
    issued = registration.new_id(world.rng)
    with pytest.raises(registration.Refused, match="has been removed"):
        world.subscribe(framework=issued, id=value(issued))
    for reserved in (TAKEN_IN, marathon_id(C)):
        with pytest.raises(registration.Refused, match="is reserved"):
            world.subscribe(framework=reserved, id=value(reserved))
    world.subscribe(framework="from-mesos-0001", id=value("from-mesos-0001"))
    world.payer = Payer("data", confined=True)
    with pytest.raises(registration.Refused, match="another team's"):
        world.subscribe(role="data")
    monkeypatch.setattr(registration, "TENANT_FRAMEWORKS_MAX", 1)
    world.subscribe(framework="first")
    with pytest.raises(registration.Refused, match="Team data has 1 frameworks"):
        world.subscribe(framework="second")
    monkeypatch.setattr(registration, "FRAMEWORKS_MAX", 3)
    with pytest.raises(registration.Refused, match="has 3 frameworks"):
        world.subscribe(framework="fourth")
    roleless = registration.info_of(Message({"capabilities": [{"type": 6}]}))
    assert registration.is_suppressed(roleless, Message({}))


def test_replies_from_another_process_are_sent_once_and_a_reader_that_falls_behind_is_dropped(monkeypatch):
    world, error = World(), event("ERROR", message="x")
    for number in "12":
        world.must(frameworks.notify(C, F, Subscription(stream="s1"), number, Notice(events=(dumps(error),))))
        taken = world.outbox.take(world.state, world.now)
        assert taken.events == [error]
    for chore in taken.chores:
        world.must(chore)
    assert not world.keys(Kind.FRAMEWORK_NOTICE)
    monkeypatch.setattr(outbox, "REPLIES_BYTES_MAX", 1000)
    world.outbox.reply([error] * 100)
    assert world.outbox.is_over


def test_after_a_snapshot_nothing_is_missed():
    world = World()
    world.launch(task_info("t"))
    old = world.hold()
    world.events()
    listening, world.outboxes = world.outboxes, Outboxes(C)
    world.rescind(old)
    world.hold()
    world.start(world.task("t"))
    assert listening.touched(world.state, None) == {world.outbox}
    assert kinds(world.events()) == ["UPDATE", "RESCIND", "OFFERS"]


@pytest.mark.parametrize("count", in_ci(1, [20, 300]))
def test_a_commit_costs_what_it_touched(count, monkeypatch):
    world = World()
    world.launch(*(task_info(f"t{n}", cpus=0.01, mem=1) for n in range(count)))
    world.events()
    looked_at, due = [], updates.due
    monkeypatch.setattr(updates, "due", lambda *given: looked_at.append(given[-1].task_id) or due(*given))
    world.start(world.task("t7"))
    assert states(world.events()) == [("t7", "TASK_RUNNING")] and looked_at == ["t7"]


@pytest.mark.parametrize("seed", in_ci(2, range(10)))
def test_whatever_is_lost_on_the_way_every_task_is_told_running_and_then_its_one_end(seed):
    world, rng, names = World(), random.Random(seed), [f"t{n}" for n in range(12)]
    world.launch(*map(task_info, names))
    ids, heard = {name: world.task(name).id for name in names}, {name: {} for name in names}
    while world.keys(Kind.LAUNCHED_TASK):
        view = world.state.task(C, ids[rng.choice(names)])
        if not view.stopped:
            rng.choice((world.start, world.finish))(view)
        world.now += rng.choice((0, 0, REPEAT_S))
        if rng.random() < 0.1:
            another_process(world)
        for status in (each for each in statuses(world.events()) if rng.random() < 0.6):
            heard[status["task_id"]["value"]][status["uuid"]] = status["state"]
            if rng.random() < 0.6:
                world.acknowledge(status)
    assert all(list(each.values()) == ["TASK_RUNNING", "TASK_FINISHED"] for each in heard.values())
