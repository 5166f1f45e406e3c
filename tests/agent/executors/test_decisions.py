"""The ledger of a task inside an executor, and an executor's limits."""

import json
from dataclasses import replace

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.executors import ledger, limits, wire
from agent.executors.ledger import Ending, Ledger
from agent.executors.limits import Size
from agent.executors.session import EVENTS_MAX, Session
from cluster.records import ContainerDefinition, ContainerOverride, Task, TaskDefinition, TaskOverride
from journal.types import Revision

LAUNCHED = Ledger(launch_revision=1, is_launched=True)
GONE = Ending(wire.FAILED, "REASON_EXECUTOR_TERMINATED", "it has gone")


def update(uuid: str, state: str = wire.RUNNING, message: str = "") -> wire.Update:
    return wire.Update("t", uuid, state, message, "{}")


def task(cpu: int, memory: int, *, confined: bool = False) -> Task:
    return Task(task_definition="d:1", cpu=cpu, memory=memory, confined=confined)


def test_a_state_follows_only_what_is_in_the_journal() -> None:
    known = ledger.accepted(ledger.accepted(LAUNCHED, update("a"), 1.0), update("b", wire.FINISHED), 2.0)
    phases = [ledger.state_of(known).phase]
    while known.pending:
        known = Ledger.from_map(json.loads(json.dumps(ledger.recorded(known, 3.0).to_map())))
        phases.append(ledger.state_of(known).phase)
    assert phases == [Phase.STARTING, Phase.RUNNING, Phase.STOPPED]
    state = ledger.state_of(known)
    assert (state.exit_code, state.started_at, state.stopped_at, known.recorded) == (0, 2.0, 2.0, 2)


def test_a_task_has_each_update_once_and_one_end() -> None:
    known = ledger.accepted(LAUNCHED, update("a"), 1.0)
    assert ledger.is_duplicate(known, update("a")) and not ledger.is_duplicate(known, update("b"))
    finished = ledger.accepted(known, update("b", wire.FINISHED), 1.0)
    assert ledger.is_duplicate(finished, update("c", wire.FINISHED))
    assert ledger.ended(finished, GONE, "task", {}, 2.0) == finished
    assert ledger.is_duplicate(ledger.ended(known, GONE, "task", {}, 2.0), update("c", wire.FINISHED))


def test_a_failure_has_no_exit_code_and_a_short_printable_reason() -> None:
    known = ledger.accepted(LAUNCHED, update("a", wire.FAILED, "\x1b\ud800x" * 1000), 1.0)
    state = ledger.state_of(ledger.recorded(known, 1.0))
    assert state.exit_code is None and state.reason is not None
    assert state.reason.isprintable() and len(state.reason) <= ledger.REASON_CHARACTERS_MAX


def test_no_limit_keeps_a_task_from_ending() -> None:
    known = LAUNCHED
    for number in range(ledger.PENDING_MAX):
        assert not ledger.is_full(known, update(str(number)))
        known = ledger.accepted(known, update(str(number)), 1.0)
    end = update("end", wire.KILLED)
    assert ledger.is_full(known, update("more")) and not ledger.is_full(known, end)
    assert ledger.may_record(known, ledger.UNACKNOWLEDGED_MAX - 1)
    assert not ledger.may_record(known, ledger.UNACKNOWLEDGED_MAX)
    assert ledger.may_record(ledger.accepted(known, end, 1.0), ledger.UNACKNOWLEDGED_MAX)


def test_a_task_is_missed_only_if_its_executor_never_had_it() -> None:
    assert ledger.was_missed(LAUNCHED, is_listed=False)
    assert not ledger.was_missed(LAUNCHED, is_listed=True)
    assert not ledger.was_missed(Ledger(), is_listed=False)
    assert not ledger.was_missed(ledger.accepted(LAUNCHED, update("a"), 1.0), is_listed=False)


def test_an_executor_has_a_time_to_subscribe_and_to_obey_kill() -> None:
    kills = {"slow": (1.0, 90.0), "due": (2.0, 30.0)}
    assert limits.next_deadline(None, True, {}) is None
    first, again, kill = (
        limits.next_deadline(*each) for each in ((5.0, False, {}), (5.0, True, kills), (None, True, kills))
    )
    assert first and (first.at, first.ending.code) == (65.0, "REASON_EXECUTOR_REGISTRATION_TIMEOUT")
    assert again and (again.at, again.ending.code) == (65.0, "REASON_EXECUTOR_REREGISTRATION_TIMEOUT")
    assert kill and kill.at == 32.0 and "task due within 30 s" in kill.ending.message
    assert limits.kill_limit_s({"kill_policy": {"grace_period": {"nanoseconds": "2000000000"}}}) == 32.0
    assert limits.kill_limit_s({"kill_policy": [1]}) == limits.KILL_S


def test_tasks_do_not_finish_because_their_executor_exits_with_0() -> None:
    state = ContainerState(phase=Phase.STOPPED, exit_code=0)
    assert limits.ending_of(state, was_stopped=False, lost_its_agent=False).state == wire.FAILED
    assert limits.ending_of(state, was_stopped=False, lost_its_agent=True).state == wire.LOST
    full = replace(state, reason="OutOfMemoryError: killed")
    assert limits.ending_of(full, was_stopped=False, lost_its_agent=True).code.endswith("LIMITATION_MEMORY")


def test_an_executor_is_as_large_as_its_claim_and_its_tasks() -> None:
    assert limits.size_of(task(50, 64), [task(100, 10), task(200, 20)]) == Size(350, 94)
    assert limits.size_of(task(0, 0), []) == Size(limits.CPU_MIN, limits.OWN_MEMORY_MIB)
    assert limits.size_of(task(0, 0, confined=True), []).memory == limits.TENANT_MEMORY_MIB


def test_memory_shrinks_no_further_than_to_what_is_used_and_use_does_not_raise_it() -> None:
    wanted, current = Size(100, 64), Size(900, 500)
    assert limits.next_size(wanted, current, 1) == wanted
    assert limits.next_size(wanted, current, 200) == Size(100, 200 + limits.HEADROOM_MIB)
    assert limits.next_size(wanted, current, 499) == limits.next_size(wanted, current, None) == Size(100, 500)
    assert limits.next_size(Size(100, 600), current, 499).memory == 600


def test_a_resized_executor_keeps_its_command() -> None:
    container = ContainerDefinition(name="main", command=("x",), memory=8)
    overrides = TaskOverride(container_overrides=(ContainerOverride(name="main", command=("y",), memory=16),))
    local = LocalTask(
        id="e",
        task=replace(task(0, 0), overrides=overrides),
        revision=Revision(1),
        definition=TaskDefinition(family="d", revision=1, container_definitions=(container,)),
    )
    assert limits.sized(local, Size(200, 300)).containers == (
        replace(container, command=("y",), cpu=200, memory=300),
    )


async def test_subscribing_without_reading_does_not_pile_up_events() -> None:
    session = Session("executor", None, None)  # type: ignore[arg-type]  # it has no tasks
    for round in "abc":
        updates = tuple(update(f"{round}{number}") for number in range(EVENTS_MAX))
        stream = session.subscribe(wire.Subscribe(frozenset(), updates))
    assert b'"uuid":"b0"' in await anext(stream)
