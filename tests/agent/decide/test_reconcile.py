"""What the agent is told to do: rule by rule, then through a crash after each action."""

from dataclasses import replace
from typing import Any

import pytest

from agent.decide.actions import (
    Confirm,
    FetchDefinition,
    FetchSecrets,
    ForgetFolder,
    ForgetRecords,
    Kill,
    Report,
    Start,
    Terminate,
    WriteDown,
)
from agent.decide.bursts import BURST_S_MAX, Bursts
from agent.decide.machine_end import Boots
from agent.decide.model import ContainerState, Given, LocalTask, Phase, Signalled
from agent.decide.reconcile import KILL_AGAIN_S, Decision, is_empty, reconcile
from agent.decide.view import View
from cluster.records import (
    ContainerDefinition,
    DesiredStatus,
    LastStatus,
    Secret,
    StopCode,
    Task,
    TaskDefinition,
    TaskStatus,
)
from cluster.records.tasks import MACHINE_RESTARTED, FrameworkTask
from cluster.state import At
from journal.types import Revision

MAIN = ContainerDefinition(name="main", command=("true",), stop_timeout=30)
SIDE = ContainerDefinition(name="side", command=("true",), essential=False, stop_timeout=5)
DEFINITION = TaskDefinition(family="web", revision=1, cpu=1, memory=1, container_definitions=(MAIN, SIDE))
TASK = Task(task_definition="web:1", cpu=1, memory=1)
STOPPED_TASK = replace(
    TASK,
    desired_status=DesiredStatus.STOPPED,
    stop_code=StopCode.USER_INITIATED,
    stopped_reason="by hand",
)
RUNNING = ContainerState(phase=Phase.RUNNING, started_at=5.0, runtime_id="77")
LOCAL = LocalTask(id="t", task=TASK, revision=Revision(3), definition=DEFINITION)
LOCAL_STOPPED = replace(LOCAL, task=STOPPED_TASK, revision=Revision(4))


def ended(code: int | None = 0, at: float = 9.0, **fields: Any) -> ContainerState:
    return replace(RUNNING, phase=Phase.STOPPED, exit_code=code, stopped_at=at, **fields)


def desired(task: Task | None = TASK, revision: int = 3) -> dict[str, At[Task]]:
    return {"t": At(task, Revision(revision))} if task else {}


def reported(last: LastStatus | None, **fields: Any) -> dict[str, At[TaskStatus]]:
    return {"t": At(TaskStatus(last_status=last, **fields), Revision(5))} if last else {}


def states(main: ContainerState, side: ContainerState) -> dict[tuple[str, str], ContainerState]:
    return {("t", "main"): main, ("t", "side"): side}


def decide(**fields: Any) -> Decision:
    view: dict[str, Any] = {
        "desired": desired(),
        "definitions": {"web:1": DEFINITION},
        "now": 1000.0,
        "wall": 10.0,
        **fields,
    }
    return reconcile(View(**view))


def only_report(decision: Decision) -> Report:
    (action,) = decision.actions
    assert isinstance(action, Report)
    return action


# -- a task arrives ---------------------------------------------------------------


def test_its_definition_is_fetched_then_it_is_written_down_then_started() -> None:
    assert decide(definitions={}).actions == (FetchDefinition("web:1", Revision(3)),)
    assert decide().actions == (WriteDown(LOCAL),)
    assert decide(local={"t": LOCAL}).actions == (Start(LOCAL, "main"), Start(LOCAL, "side"))
    half = decide(local={"t": LOCAL}, containers={("t", "main"): RUNNING})
    assert half.actions == (Start(LOCAL, "side"),)


def test_running_is_reported_once_all_containers_run() -> None:
    report = only_report(decide(local={"t": LOCAL}, containers=states(RUNNING, RUNNING)))
    assert report.status.last_status is LastStatus.RUNNING
    assert report.status.started_at == 5.0
    assert report.before is None
    settled = decide(
        local={"t": LOCAL},
        containers=states(RUNNING, RUNNING),
        reported={"t": At(report.status, Revision(5))},
    )
    assert settled == Decision((), None, steady=("t",))


def test_a_definition_that_does_not_exist_ends_the_task() -> None:
    report = only_report(decide(definitions={"web:1": None}))
    assert report.status.stop_code is StopCode.TASK_FAILED_TO_START
    assert report.status.stopped_reason == (
        "CannotCreateContainerError: task definition web:1 does not exist"
    )


def test_its_secrets_are_there_before_any_container_starts() -> None:
    main = replace(MAIN, secrets=(Secret(name="PASSWORD", value_from="db"),))
    local = replace(LOCAL, definition=replace(DEFINITION, container_definitions=(main, SIDE)))
    assert decide(local={"t": local}).actions == (FetchSecrets(local),)
    given = {"t": Given({"db": "hello"})}
    assert decide(local={"t": local}, given=given).actions == (Start(local, "main"), Start(local, "side"))
    (written,) = decide(local={"t": local}, given={"t": Given(problem="it is missing")}).actions
    assert isinstance(written, WriteDown)
    task = written.local.task
    assert (task.desired_status, task.stop_code) == (DesiredStatus.STOPPED, StopCode.TASK_FAILED_TO_START)
    assert task.stopped_reason == "it is missing"


def test_a_task_stopped_before_it_started_never_starts() -> None:
    report = only_report(decide(desired=desired(STOPPED_TASK), definitions={}))
    assert report.status.last_status is LastStatus.STOPPED
    assert report.status.stop_code is StopCode.USER_INITIATED
    assert report.status.stopped_reason == "by hand"
    assert report.status.stopped_at == 10.0
    # The same where it had been written down, or one of its containers had started.
    assert decide(desired=desired(STOPPED_TASK, 4), local={"t": LOCAL}).actions == (WriteDown(LOCAL_STOPPED),)
    report = only_report(decide(desired=desired(STOPPED_TASK, 4), local={"t": LOCAL_STOPPED}))
    assert [c.last_status for c in report.status.containers] == [LastStatus.STOPPED] * 2
    half = decide(
        desired=desired(STOPPED_TASK, 4),
        local={"t": LOCAL_STOPPED},
        containers={("t", "main"): RUNNING},
    )
    assert half.actions == (Terminate("t", "main"),)


def test_stops_come_before_starts() -> None:
    other = replace(LOCAL, id="a")
    decision = decide(
        desired={"a": At(TASK, Revision(3)), **desired(STOPPED_TASK, 4)},
        local={"a": other, "t": LOCAL_STOPPED},
        containers=states(RUNNING, RUNNING),
    )
    assert [type(action) for action in decision.actions] == [Terminate, Terminate, Start, Start]


# -- a task stops -----------------------------------------------------------------


def test_a_stop_is_written_down_before_it_is_carried_out() -> None:
    running: dict[str, Any] = {
        "desired": desired(STOPPED_TASK, 4),
        "containers": states(RUNNING, RUNNING),
        "reported": reported(LastStatus.RUNNING),
    }
    assert decide(local={"t": LOCAL}, **running).actions == (WriteDown(LOCAL_STOPPED),)
    assert decide(local={"t": LOCAL_STOPPED}, **running).actions == (
        Terminate("t", "main"),
        Terminate("t", "side"),
    )


def test_sigkill_comes_after_the_containers_stop_timeout() -> None:
    stopping: dict[str, Any] = {
        "desired": desired(STOPPED_TASK, 4),
        "local": {"t": LOCAL_STOPPED},
        "containers": states(RUNNING, RUNNING),
        "signalled": {("t", "main"): Signalled(1000.0), ("t", "side"): Signalled(1000.0)},
        "reported": reported(LastStatus.RUNNING),
    }
    assert decide(now=1004.9, **stopping) == Decision((), 1005.0)
    assert decide(now=1005.0, **stopping) == Decision((Kill("t", "side"),), 1030.0)
    stopping["signalled"][("t", "side")] = Signalled(1000.0, 1005.0)
    assert decide(now=1006.0, **stopping) == Decision((), 1005.0 + KILL_AGAIN_S)
    assert decide(now=1010.0, **stopping).actions == (Kill("t", "side"),), "a signal may be lost"
    assert decide(now=1030.0, **stopping).actions == (Kill("t", "main"), Kill("t", "side"))


def test_stopped_is_reported_when_nothing_of_it_is_left() -> None:
    stopping: dict[str, Any] = {
        "desired": desired(STOPPED_TASK, 4),
        "local": {"t": LOCAL_STOPPED},
        "signalled": {("t", "side"): Signalled(1000.0)},
        "reported": reported(LastStatus.RUNNING),
    }
    assert decide(containers=states(ended(143), RUNNING), **stopping).actions == ()
    report = only_report(decide(containers=states(ended(143), ended(0, 11.0)), **stopping))
    assert report.status.stop_code is StopCode.USER_INITIATED
    assert report.status.stopped_reason == "by hand"
    assert report.status.stopped_at == 11.0
    assert report.status.exit_code == 143
    assert report.desired.revision == 4
    assert report.before is not None and report.before.revision == 5


def test_the_end_of_an_essential_container_ends_the_task() -> None:
    view: dict[str, Any] = {"local": {"t": LOCAL}, "reported": reported(LastStatus.RUNNING)}
    assert decide(containers=states(ended(3), RUNNING), **view).actions == (Terminate("t", "side"),)
    report = only_report(decide(containers=states(ended(3), ended(143, 9.5)), **view))
    assert report.status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED
    assert report.status.stopped_reason == "Essential container in task exited"
    assert report.status.exit_code == 3


def test_the_end_of_another_container_does_not() -> None:
    view: dict[str, Any] = {"local": {"t": LOCAL}, "reported": reported(LastStatus.RUNNING)}
    report = only_report(decide(containers=states(RUNNING, ended(3)), **view))
    assert report.status.last_status is LastStatus.RUNNING
    assert [c.last_status for c in report.status.containers] == [LastStatus.RUNNING, LastStatus.STOPPED]
    view["reported"] = {"t": At(report.status, Revision(6))}
    assert decide(containers=states(RUNNING, ended(3)), **view).actions == (), "it is told once"


def test_an_end_before_running_was_reported_is_reported_at_once() -> None:
    report = only_report(decide(local={"t": LOCAL}, containers=states(ended(0), ended(0))))
    assert report.status.last_status is LastStatus.STOPPED
    assert report.status.started_at == 5.0


def test_a_container_that_did_not_start_gives_the_reason_and_keeps_its_code() -> None:
    why = "CannotStartContainerError: command not found: foo"
    failed = ContainerState(phase=Phase.STOPPED, exit_code=127, reason=why, failed_to_start=True)
    report = only_report(decide(local={"t": LOCAL}, containers=states(failed, ContainerState())))
    assert report.status.stop_code is StopCode.TASK_FAILED_TO_START
    assert report.status.stopped_reason == why
    assert report.status.exit_code == 127
    assert report.status.containers[0].reason == why


def test_a_stop_that_comes_after_its_own_end_does_not_change_why() -> None:
    report = only_report(
        decide(desired=desired(STOPPED_TASK, 4), local={"t": LOCAL}, containers=states(ended(3), ended(0)))
    )
    assert report.status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED


# -- trust in what is older or gone ---------------------------------------------------


def test_a_stop_that_was_written_down_is_not_taken_back_by_an_older_state() -> None:
    decision = decide(
        desired=desired(TASK, 3), local={"t": LOCAL_STOPPED}, containers=states(RUNNING, RUNNING)
    )
    assert [type(action) for action in decision.actions if not isinstance(action, Report)] == [
        Terminate,
        Terminate,
    ]
    decision = decide(desired=desired(TASK, 3), local={"t": LOCAL_STOPPED})
    assert not any(isinstance(action, Start) for action in decision.actions)


def test_nothing_is_stopped_because_the_journal_is_away() -> None:
    view: dict[str, Any] = {"desired": None, "definitions": {}}
    running = states(RUNNING, RUNNING)
    assert decide(local={"t": LOCAL}, containers=running, **view).actions == ()
    # What was decided before goes on: stops, and starts that were written down.
    assert decide(local={"t": LOCAL_STOPPED}, containers=running, **view).actions == (
        Terminate("t", "main"),
        Terminate("t", "side"),
    )
    assert decide(local={"t": LOCAL}, **view).actions == (Start(LOCAL, "main"), Start(LOCAL, "side"))


def test_every_task_of_a_deregistered_instance_is_to_stop() -> None:
    running: dict[str, Any] = {"containers": states(RUNNING, RUNNING), "deregistered": True}
    (written,) = decide(local={"t": LOCAL}, **running).actions
    assert isinstance(written, WriteDown)
    assert written.local.task.desired_status is DesiredStatus.STOPPED
    assert written.local.task.stopped_reason == "Container instance was deregistered"
    assert decide(local={"t": LOCAL}, **running, desired=None).actions == (), "it was not heard what runs"
    assert only_report(decide(deregistered=True)).status.last_status is LastStatus.STOPPED


def test_an_instance_is_empty_when_nothing_is_left_and_every_end_was_reported() -> None:
    gone = {("t", "main"): ended(), ("t", "side"): ended()}
    stopped = reported(LastStatus.STOPPED)
    assert is_empty(View(desired=desired(), containers=gone, reported=stopped))
    assert is_empty(View(desired={}))
    assert not is_empty(View(desired=None)), "the journal was not heard"
    assert not is_empty(View(desired=desired(), containers=gone, reported=reported(LastStatus.RUNNING)))
    assert not is_empty(View(desired={}, containers=states(RUNNING, ended()))), "an orphan"


def test_an_orphan_is_confirmed_before_it_is_stopped() -> None:
    orphan: dict[str, Any] = {"desired": {}, "local": {"t": LOCAL}, "containers": states(RUNNING, RUNNING)}
    assert decide(**orphan).actions == (Confirm("t"),)
    assert decide(gone=frozenset("t"), **orphan).actions == (Terminate("t", "main"), Terminate("t", "side"))
    orphan["containers"] = states(ended(), ended(at=11.0))
    assert decide(gone=frozenset("t"), wall=12.0, **orphan).actions == ()
    late = decide(gone=frozenset("t"), wall=12.0 + 3 * 3600, **orphan)
    assert late.actions == (ForgetFolder("t"),)


def test_a_task_whose_record_cannot_be_read_is_left_alone() -> None:
    decision = decide(
        desired={}, local={"t": LOCAL}, containers=states(RUNNING, RUNNING), unreadable=frozenset("t")
    )
    assert decision.actions == ()


def test_what_ran_and_left_no_trace_has_vanished() -> None:
    report = only_report(decide(reported=reported(LastStatus.RUNNING)))
    assert report.status.last_status is LastStatus.STOPPED
    assert report.status.stopped_reason is not None
    assert report.status.stopped_reason.startswith("ContainerVanishedError: ")


def test_after_stopped_was_reported_nothing_starts_and_nothing_is_reported() -> None:
    stopped: dict[str, Any] = {"reported": reported(LastStatus.STOPPED, stopped_at=9.0)}
    assert decide(**stopped).actions == ()
    assert decide(local={"t": LOCAL}, **stopped).actions == ()
    assert decide(local={"t": LOCAL}, containers=states(ended(), ended()), **stopped).actions == ()
    # A process that is there all the same must go: its claim is released.
    decision = decide(local={"t": LOCAL}, containers=states(RUNNING, ended()), **stopped)
    assert decision.actions == (Terminate("t", "main"),)


def test_a_task_with_which_all_is_done_is_settled_and_passed_over() -> None:
    stopped: dict[str, Any] = {"reported": reported(LastStatus.STOPPED, stopped_at=9.0)}
    assert decide(**stopped).settled == ("t",)
    assert decide(local={"t": LOCAL}, containers=states(ended(), ended()), **stopped).settled == ("t",)
    left = decide(local={"t": LOCAL}, containers=states(RUNNING, ended()), **stopped)
    assert left.settled == (), "something of it is left"
    assert decide().settled == ()
    assert decide(unsettled=set()) == Decision((), None)


@pytest.mark.parametrize("local", [{}, {"t": LOCAL}])
def test_stopped_tasks_are_forgotten_after_their_time(local: dict[str, LocalTask]) -> None:
    stopped = reported(LastStatus.STOPPED, stopped_at=9.0)
    view: dict[str, Any] = {"local": local, "containers": states(ended(), ended()), "reported": stopped}
    assert decide(wall=9.0 + 3 * 3600, **view).actions == ()
    expected = (ForgetRecords("t", desired()["t"], stopped["t"]),)
    assert decide(wall=10.0 + 3 * 3600, **view).actions == expected


def test_a_task_whose_end_was_told_late_is_kept_from_then_on() -> None:
    """Its agent was away for a day: who asks what became of it is to find out."""
    day = 86_400.0
    main, side = ended(7, at=9.0), ended(0, at=9.0)
    told = only_report(decide(local={"t": LOCAL}, containers=states(main, side), wall=day)).status
    assert (told.stopped_at, told.told_at) == (9.0, day)
    after: dict[str, Any] = {
        "local": {"t": LOCAL},
        "containers": states(main, side),
        "reported": {"t": At(told, Revision(5))},
        "keep_stopped_s": 100.0,
    }
    assert decide(**after, wall=day + 100).actions == ()
    assert [type(action) for action in decide(**after, wall=day + 101).actions] == [ForgetRecords]


# -- stops wait for their service's starts ----------------------------------------


@pytest.mark.parametrize(
    ("code", "starting", "waits"),
    [
        (StopCode.SERVICE_SCHEDULER_INITIATED, {"web": 1001.0}, True),
        (StopCode.SERVICE_SCHEDULER_INITIATED, {"web": 1000.0}, False),
        (StopCode.SERVICE_SCHEDULER_INITIATED, {"other": 1001.0}, False),
        (StopCode.USER_INITIATED, {"web": 1001.0}, False),
    ],
)
def test_a_replaced_task_is_stopped_after_its_services_starts(code, starting, waits):
    task = replace(STOPPED_TASK, group="service:web", stop_code=code)
    decision = decide(
        desired=desired(task),
        local={"t": replace(LOCAL, task=task)},
        containers=states(RUNNING, RUNNING),
        starting=starting,
    )
    assert (Terminate("t", "main") not in decision.actions) is waits
    assert decision.wake_at == (1001.0 if waits else None)


def test_a_burst_ends_with_its_last_start_and_later_starts_do_not_prolong_it():
    bursts, starting = Bursts(), ContainerState(phase=Phase.STARTING)
    bursts.begin("web", ("a", "main"), 1.0)
    bursts.begin("web", ("b", "main"), 9.0)
    assert bursts.under_way({("a", "main"): RUNNING, ("b", "main"): starting}) == {"web": 1.0 + BURST_S_MAX}
    assert bursts.under_way({("b", "main"): RUNNING}) == {}
    bursts.begin("web", ("c", "main"), 50.0)
    assert bursts.under_way({("c", "main"): starting}) == {"web": 50.0 + BURST_S_MAX}


LOST = [("one", MACHINE_RESTARTED)]


@pytest.mark.parametrize(
    ("ledger", "executor", "written"),
    [
        pytest.param(ContainerState(), ContainerState(), [("two", None)], id="never-started"),
        pytest.param(ContainerState(), ContainerState(phase=Phase.STARTING), [], id="unseen"),
        pytest.param(ContainerState(), ended(None), LOST, id="no-ledger"),
        pytest.param(ContainerState(), RUNNING, LOST, id="no-ledger-and-restarted-by-hand"),
        pytest.param(ContainerState(), None, LOST, id="no-ledger-and-no-executor"),
        pytest.param(None, ContainerState(), [], id="unseen-ledger"),
        pytest.param(ContainerState(phase=Phase.STARTING), RUNNING, LOST, id="ledger-says-starting"),
        pytest.param(RUNNING, ended(None), LOST, id="old-ledger"),
        pytest.param(RUNNING, RUNNING, LOST, id="old-ledger-and-restarted-by-hand"),
        pytest.param(RUNNING, ContainerState(), LOST, id="old-ledger-and-no-container"),
        pytest.param(RUNNING, None, LOST, id="old-ledger-and-no-executor"),
    ],
)
def test_a_power_cut_loses_every_task_that_an_executor_may_have_had(ledger, executor, written) -> None:
    task = replace(TASK, framework=FrameworkTask(id="f", task_id="t", executor_id="e", executor="e"))
    executors = {"e": replace(LOCAL, id="e", boot="one")} if executor else {}
    decision = decide(
        desired=desired(task),
        local={"t": replace(LOCAL, task=task, boot="one"), **executors},
        containers={
            ("t", "main"): ledger or ContainerState(phase=Phase.STARTING),
            ("e", "main"): executor or ContainerState(),
        },
        unseen=[] if ledger else [("t", "main")],
        boots=Boots(current="two"),
        unsettled={"t"},
    )
    assert [(each.local.boot, each.local.task.stopped_reason) for each in decision.actions] == written
    assert not decision.settled and not decision.steady
