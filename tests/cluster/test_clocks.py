"""Which clock is believed, which processes count as missing, and what is done about times in the future."""

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from agent.decide.model import ContainerState
from agent.decide.stamps import Stamps
from cluster import keys
from cluster.messages.offers import Stored
from cluster.messages.records import Envelope, Queue, Sent
from cluster.records import Overlap, RunState, ScheduleProgress
from cluster.records.events import Fired, Rule
from cluster.state import At
from cluster.status.processes import of_processes
from cluster.syntax.time_zones import zone_of
from journal.errors import Unavailable
from journal.model.clocks import Choice, choose
from journal.model.heartbeats import PROCESSES_MAX, TTL_S, Heartbeat, Heartbeats
from journal.offers import Offer, Put
from journal.program.clock import Clock
from journal.program.logs import get_logger
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.heartbeats import exchange
from journal.security.identity import Identity, Role
from journal.security.policy import Caller
from journal.status import PeerStatus
from journal.types import NodeId, Slot
from schedulers.schedule.decide import RAN_EARLY, next_due, repair
from synod.api.core.queues import Queues
from synod.api.events import timing
from tests.schedulers.service_world import CLUSTER, ServiceWorld
from tests.support.node_status import said
from tests.support.schedulers.schedules import World

NOW = 1_800_000_000.0
AHEAD, BEHIND = NOW + 30 * 86_400, NOW - 30 * 86_400


@pytest.mark.parametrize(
    ("own", "nodes", "voters", "last", "chosen"),
    [
        (NOW + 5, [NOW], 1, None, Choice(NOW + 5, True)),
        (NOW, [AHEAD, NOW, NOW], 3, None, Choice(NOW, True)),  # one node is wrong
        (AHEAD, [AHEAD, NOW, NOW], 3, None, Choice(NOW, True)),  # and so is the process on its machine
        (BEHIND, [NOW, NOW], 3, None, Choice(NOW, True)),
        (AHEAD, [AHEAD], 3, NOW, Choice(NOW, True)),  # a machine that is cut off confirms nothing
        (AHEAD, [NOW], 1, None, Choice(NOW, False)),  # one against one
        (NOW + 60, [NOW], 1, None, Choice(NOW + 60, True)),  # too little to stop working for
        (AHEAD, [NOW], 1, NOW, Choice(NOW, True)),  # the process's clock jumped
        (NOW, [AHEAD], 1, NOW, Choice(NOW, True)),  # the node's did
        (AHEAD, [AHEAD], 1, NOW, Choice(AHEAD, True)),  # a laptop woke up
    ],
)
def test_the_majoritys_clock_is_believed_or_else_the_one_that_did_not_jump(own, nodes, voters, last, chosen):
    assert choose(own, nodes, voters, last) == chosen


def test_a_machine_that_wakes_up_has_the_right_time_at_once(monkeypatch):
    """Else a process would take what its neighbour writes meanwhile for the future, and reset it."""
    clock, night_s, read = Clock(get_logger()), 8 * 3_600, time.clock_gettime
    morning = time.time() + night_s
    monkeypatch.setattr(time, "time", lambda: morning)
    assert clock.now() < morning, "a jump is ignored"
    monkeypatch.setattr(time, "clock_gettime", lambda of: read(of) + night_s * (of == time.CLOCK_BOOTTIME))
    assert (clock.now(), clock.problem()) == (morning, "")


@pytest.mark.parametrize("delay_s", [2.5, 12])
async def test_a_process_starts_beside_nodes_that_answer_slowly(delay_s, monkeypatch, autojump_clock):
    monkeypatch.setattr("journal.program.clock._uptime", trio.current_time)
    monkeypatch.setattr(time, "time", lambda: NOW + trio.current_time())

    async def heartbeat(_endpoint, _heartbeat, *, timeout_s):
        await trio.sleep(min(delay_s, timeout_s))
        if timeout_s < delay_s:
            raise Unavailable("too slow")
        return replace(said(1), members=(), time_ms=int(time.time() * 1000))

    clock, journal = Clock(get_logger()), SimpleNamespace(endpoints=["slow"], heartbeat=heartbeat)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(clock.run, journal, Heartbeat("api", "a"))
        with trio.fail_after(60):
            await clock.certain.wait()
        nursery.cancel_scope.cancel()
    assert clock.problem() == ""


async def test_nothing_acts_on_the_time_while_it_is_in_doubt(monkeypatch, autojump_clock):
    monkeypatch.setattr("journal.program.clock._uptime", trio.current_time)
    monkeypatch.setattr(time, "time", lambda: own + trio.current_time())
    own, acted = AHEAD, trio.Event()

    async def heartbeat(_endpoint, _heartbeat, *, timeout_s):
        return replace(said(1), members=(), time_ms=int((NOW + trio.current_time()) * 1000))

    async def act():
        acted.set()

    clock, journal = Clock(get_logger()), SimpleNamespace(endpoints=["one"], heartbeat=heartbeat)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(clock.run, journal, Heartbeat("api", "a"))
        nursery.start_soon(clock.when_certain, act)
        with trio.move_on_after(600):
            await acted.wait()
        assert not acted.is_set()
        own = NOW
        with trio.fail_after(60):
            await acted.wait()
        nursery.cancel_scope.cancel()


def test_a_node_lists_a_process_for_a_while_and_only_so_many():
    heartbeats = Heartbeats()
    heartbeats.receive(Heartbeat("scheduler", "s"), 0)
    heartbeats.receive(Heartbeat("unknown", "u"), 0)
    for number in range(3 * PROCESSES_MAX):
        heartbeats.receive(Heartbeat("agent", str(number), problem="\x1b" * 10_000), 1)
    alive = heartbeats.alive(TTL_S)
    assert len(alive) == PROCESSES_MAX + 1
    assert all(each.problem.isprintable() and len(each.problem) < 2_000 for each in alive)
    assert {each.program for each in heartbeats.alive(TTL_S + 1)} == {"agent"}


@pytest.mark.parametrize(("role", "is_listed"), [(Role.SCHEDULER, True), (Role.AGENT, False)])
def test_only_a_scheduler_counts_as_one(role, is_listed):
    heartbeats, reply = Heartbeats(), pb.NodeStatus()
    request = pb.StatusRequest(heartbeat=pb.Heartbeat(program="scheduler", name="s", is_listed=True))
    exchange(heartbeats, request, Caller(Identity("c", role, "one")), pb.NodeStatus())
    exchange(heartbeats, pb.StatusRequest(), Caller(), reply)
    assert bool(reply.processes) is is_listed


@pytest.mark.parametrize(
    ("facts", "names"),
    [
        ({}, ["no_scheduler", "no_api"]),
        ({"uptime_s": 2.0}, []),
        ({"leader": None}, []),
        ({"peers": (PeerStatus(NodeId(2), True, 0.0, 0.0, Slot(0), 0, ""),)}, []),
        (
            {"peers": (PeerStatus(NodeId(2), False, 60.0, None, Slot(0), 0, "down"),)},
            ["no_scheduler", "no_api"],
        ),
    ],
)
def test_a_process_is_missing_only_if_the_nodes_asked_would_know_of_it(facts, names):
    status = replace(said(1), **{"leader": 1, "uptime_s": 60.0, "time_ms": int(NOW * 1000), **facts})
    assert [problem.name for problem in of_processes([status]) if problem.text] == names


@pytest.mark.parametrize("changed_at", [NOW, AHEAD])
def test_a_schedule_that_a_wrong_clock_put_in_the_future_goes_on_from_now(changed_at):
    world = World(expression="0 * * * *", created_at=changed_at, changed_at=changed_at, starting_deadline=0)
    world.settle(AHEAD + 7_300)
    assert next_due(world.view, zone_of) > AHEAD
    assert world.runs()

    world.must(repair(world.view, NOW))

    assert next_due(world.view, zone_of) == NOW + 3_600
    assert world.runs() == {}
    assert repair(world.view, NOW) is None


@pytest.mark.parametrize("ends", [True, False])
def test_runs_that_took_place_while_all_clocks_were_ahead_are_not_repeated(ends):
    world = World(expression="* * * * *", created_at=NOW, changed_at=NOW, overlap=Overlap.ALLOW)

    def run_at(minutes):
        """Return the minutes that were due for the runs that were started."""
        first = len(world.commits)
        for minute in minutes:
            world.settle(NOW + 60 * minute)
            if ends:
                world.place(NOW + 60 * minute, exit_code=1)
            world.settle(NOW + 60 * minute)
        labels = [commit.label for commit in world.commits[first:]]
        return [n for n in range(20) if f"schedule s: start {keys.due_name(NOW + 60 * n)}" in labels]

    world.must(Offer((Put(keys.schedule_progress("c", "s"), ScheduleProgress(through=NOW + 150).pack()),)))
    assert run_at(range(3, 10)) == list(range(3, 10))
    world.must(repair(world.view, NOW))
    assert repair(world.view, NOW) is None
    assert run_at(range(1, 12)) == [1, 2, 10, 11]
    left = world.runs()[keys.due_name(NOW + 180)]
    assert left == ((RunState.SKIPPED, RAN_EARLY) if ends else (RunState.STARTED, ""))
    assert world.view.progress.record.ran_early == ()


def test_a_rule_that_a_wrong_clock_put_in_the_future_goes_on_from_now():
    rule = Rule(name="r", schedule="rate(1 minute)", created_at=AHEAD, scheduled_at=AHEAD)
    rule = replace(rule, targets={"t": {"Arn": "arn:aws:sqs:us-east-1:123456789012:q"}})
    fired, changed = timing.repair(At(rule, 1), Fired(due_at=AHEAD), 2, NOW).mutations
    rule, fired = Rule.unpack(changed.value), Fired.unpack(fired.value)
    assert timing.next_due(rule, fired) == NOW + 60
    assert timing.repair(At(rule, 3), fired, 3, NOW) is None


@pytest.mark.parametrize(
    ("sent_at", "visible_at", "receives", "is_reset"),
    [(AHEAD, AHEAD, 0, True), (NOW - 9, AHEAD, 1, True), (NOW - 9, NOW + 43_200, 1, False)],
)
def test_a_message_that_a_wrong_clock_hid_becomes_visible(sent_at, visible_at, receives, is_reset):
    queues, queue = Queues(), Queue(name="q", store="s")
    envelope = Envelope(size=1, sent_at=sent_at, visible_at=visible_at, receives=receives)
    queues.store("s").backlog.put(Stored("m", envelope, 1, 1))
    offer = queues.repair(queue, NOW)
    reset = [replace(envelope, sent_at=min(sent_at, NOW), visible_at=NOW)] if is_reset else []
    assert [Envelope.unpack(put.value) for put in (offer.mutations if offer else ())] == reset


def test_a_service_waits_neither_for_a_backoff_nor_for_a_start_in_the_future():
    world = ServiceWorld()
    world.add_instance("i0")
    world.create(desired=1)
    world.run_until(world.steady, 120)
    rollout, ahead = world.state.service(CLUSTER, "web").rollout, world.now + 86_400
    failed = replace(rollout.deployments[0], failed_tasks=1, updated_at=ahead, next_attempt_at=ahead)
    world.must(Offer((Put(keys.rollout(CLUSTER, "web"), replace(rollout, deployments=(failed,)).pack()),)))
    world.update(desired=2)
    world.run_until(lambda: len(world.running()) == 2, 120)

    world.behind_s = -86_400
    world.checks = []  # they go by the reported start
    deployment = world.update(definition=world.define())
    world.run(200)
    assert world.state_of(deployment) == "IN_PROGRESS"
    world.run_until(lambda: world.state_of(deployment) == "COMPLETED", 900)


def test_a_deduplication_id_from_the_future_suppresses_no_message():
    assert not Sent(id="m", position=0, sent_at=NOW).has_expired(NOW + 1)
    assert Sent(id="m", position=0, sent_at=AHEAD).has_expired(NOW)


@pytest.mark.parametrize("wrong", [AHEAD, BEHIND])
def test_a_containers_times_are_moved_to_the_agents_clock_and_stay_there(wrong):
    containers = {("t", "main"): ContainerState(started_at=NOW - 100, stopped_at=wrong - 1)}
    right = {("t", "main"): ContainerState(started_at=NOW - 100, stopped_at=NOW - 1)}
    stamps = Stamps()
    assert stamps.corrected(containers, wrong, NOW) == right
    assert stamps.corrected(containers, NOW + 5, NOW + 5) == right
