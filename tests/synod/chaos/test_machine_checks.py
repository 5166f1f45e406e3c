"""The checkers for machine faults allow unavoidable damage, and detect injected anomalies beyond it."""

import itertools
import random
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from cluster.offers.tasks import stopping
from cluster.records import LastStatus, StopCode, TaskStatus
from cluster.records.tasks import MACHINE_RESTARTED, MACHINE_SHUT_DOWN
from cluster.state import At
from journal.errors import JournalError
from synod.local import LocalClusterError
from tests.chaos import control
from tests.chaos.history.jobs import JobHistory
from tests.chaos.invariants import REASONS, WEB_TASKS, Broken, are_services_at_full_count, check_history
from tests.chaos.jobs import problems as job_problems
from tests.chaos.jobs import unexplained_failures
from tests.chaos.machines import probes
from tests.chaos.machines.faults import require_write, schedule
from tests.chaos.machines.outages import GRACE_S, KEEPALIVE_S, Fault, Outage, is_casualty, lost_requests
from tests.chaos.traffic import Outcome, Route
from tests.schedulers.service_world import ServiceWorld


def serving():
    world = ServiceWorld(0, cluster="default")
    for number in range(3):
        world.add_instance(f"i{number}")
    world.create("web", desired=WEB_TASKS)
    world.run_until(world.steady, 30)
    return world


def rebooted():
    """Return a simulated cluster that has just lost a task to a machine's reboot, and that ``Outage``."""
    world = serving()
    task = world.running()[0]
    end = {"stop_code": StopCode.TERMINATION_NOTICE, "stopped_reason": MACHINE_SHUT_DOWN}
    world.report_change(task.id, last_status=LastStatus.STOPPED, stopped_at=world.now, **end)
    return world, Outage(Fault.REBOOT, task.instance, world.now - 1, world.now + 1)


def test_checker_allows_a_task_stop_only_during_an_outage_of_the_tasks_own_machine():
    world, outage = rebooted()
    check_history(world.commits, [outage])
    for other in ({"instance": "another"}, {"began": world.now + 0.5}, {"ended": world.now - 0.5}):
        with pytest.raises(Broken, match="5 healthy tasks of web"):
            check_history(world.commits, [outage._replace(**other)])


def test_machine_outage_does_not_excuse_a_scheduler_stopping_a_task_of_a_service_below_minimum():
    world, outage = rebooted()
    world.must(stopping(world.running()[0], StopCode.SERVICE_SCHEDULER_INITIATED, REASONS[0], world.now))
    with pytest.raises(Broken, match="4 healthy tasks of web"):
        check_history(world.commits, [outage])


def test_service_that_has_not_recovered_is_detected():
    world, _ = rebooted()
    assert not are_services_at_full_count(world.state)
    world.run(30)
    assert are_services_at_full_count(world.state) and not are_services_at_full_count(
        world.state, without="i0"
    )


@pytest.fixture(scope="module")
def task():
    return next(task for task in serving().running() if task.instance == "i0")


def excusing(task):
    return {fault for fault in Fault if is_casualty(task, [Outage(fault, "i0", 100.0, 200.0)])}


@pytest.mark.parametrize(
    ("code", "reason", "faults"),
    [
        (StopCode.TERMINATION_NOTICE, MACHINE_SHUT_DOWN, {Fault.REBOOT}),
        (StopCode.TERMINATION_NOTICE, MACHINE_RESTARTED, {Fault.POWER_CUT}),
        (StopCode.TASK_FAILED_TO_START, "No space left on device", {Fault.FULL_DISK}),
        (StopCode.ESSENTIAL_CONTAINER_EXITED, "Essential container in task exited", set()),
        (StopCode.ESSENTIAL_CONTAINER_EXITED, "DiskPressureError: a neighbour of the greedy task", set()),
    ],
)
def test_task_stop_reported_by_an_agent_is_allowed_only_if_the_machine_fault_explains_it(
    task, code, reason, faults
):
    status = TaskStatus(last_status=LastStatus.STOPPED, stop_code=code, stopped_reason=reason, stopped_at=150)
    for created_at, expected in ((105, faults), (115, faults - {Fault.FULL_DISK})):
        placed = At(replace(task.task, created_at=created_at), 1)
        assert excusing(replace(task, desired=placed, observed=At(status, 1))) == expected


@pytest.mark.parametrize(
    ("reason", "after_s", "faults"),
    [
        ("Container instance i0 is gone", GRACE_S, {Fault.LONG_CUT, Fault.REBOOT, Fault.POWER_CUT}),
        ("Container instance i0 is gone", GRACE_S - 1, set()),
        ("Task failed ELB health checks", 5, {Fault.SHORT_CUT, Fault.LONG_CUT, Fault.POWER_CUT}),
        ("Task failed ELB health checks", 101, set()),
    ],
)
def test_task_stop_by_a_scheduler_is_allowed_only_if_the_machine_fault_explains_it(
    task, reason, after_s, faults
):
    record = replace(task.task, stopped_reason=reason, stopping_at=100 + after_s)
    assert excusing(replace(task, desired=At(record, 1))) == faults


CUT = Outage(Fault.POWER_CUT, "i0", 100.0, 200.0, connections=1)
HUNG = Outcome(Route("127.0.0.1", 80, "web"), 99.9, 114.9, "", "TimeoutError")


def test_one_request_may_fail_per_balancer_connection_to_a_machine_that_lost_power():
    assert lost_requests([HUNG, HUNG._replace(began=100.1)], [CUT]) == {HUNG}


@pytest.mark.parametrize(
    ("outcome", "fault"),
    [
        *((HUNG, fault) for fault in (Fault.REBOOT, Fault.FULL_DISK, Fault.GREEDY_TASK)),
        (HUNG._replace(failure="status 503"), Fault.POWER_CUT),
        (HUNG._replace(ended=99.95), Fault.POWER_CUT),
        (HUNG._replace(began=101 + KEEPALIVE_S, ended=150.0), Fault.POWER_CUT),
    ],
)
def test_failed_request_is_a_violation_unless_it_was_sent_to_an_unresponsive_machine(outcome, fault):
    assert not lost_requests([outcome], [CUT._replace(fault=fault)])


@pytest.mark.parametrize(
    ("fault", "outcomes", "greedy_reason", "is_right"),
    [
        (Fault.REBOOT, ["LOST", "SUCCEEDED"], "", True),
        (Fault.REBOOT, ["SUCCEEDED"], "", False),
        (Fault.POWER_CUT, ["FAILED"], "", False),
        (Fault.POWER_CUT, ["LOST"], "", False),
        (Fault.LONG_CUT, ["SUCCEEDED"], "", True),
        (Fault.LONG_CUT, ["LOST", "SUCCEEDED"], "", False),
        (Fault.GREEDY_TASK, ["SUCCEEDED"], "DiskPressureError: ", True),
        (Fault.GREEDY_TASK, ["FAILED"], "DiskPressureError: ", False),
        (Fault.GREEDY_TASK, ["SUCCEEDED"], "Essential container in task exited", False),
        (Fault.EXCEEDED_CLAIM, ["SUCCEEDED"], "DiskPressureError: ", False),
    ],
)
def test_jobs_on_a_faulty_machine_must_have_the_outcomes_expected_for_that_fault(
    fault, outcomes, greedy_reason, is_right
):
    history = JobHistory(
        outcomes={("witness-0", "witness", 0, number): outcome for number, outcome in enumerate(outcomes, 1)},
        attempts={("greedy-0", "greedy", 0, 1): {"stoppedReason": greedy_reason}},
        states={"greedy-0": "FAILED"},
    )
    assert any(probes.problems(history, [CUT._replace(fault=fault)])) != is_right


@pytest.mark.parametrize(
    ("index", "attempt", "is_right"),
    [
        (1, {"outcome": "FAILED", "task": "other", "exitCode": 1}, True),
        (1, {"outcome": "FAILED", "task": "casualty", "exitCode": 143}, False),
        (0, {"outcome": "FAILED", "task": "casualty", "exitCode": 1}, False),
        (0, {"outcome": "LOST", "task": "casualty"}, True),
        (0, {"outcome": "LOST", "task": "other"}, False),
    ],
)
def test_unexplained_failed_or_lost_attempt_is_detected(index, attempt, is_right):
    history = JobHistory(attempts={("j", "array", index, 1): attempt})
    assert any(unexplained_failures(history, {"casualty"}, ())) != is_right


def test_job_checker_allows_only_the_disk_filling_job_to_fail():
    history = JobHistory(states={"greedy-0": "FAILED", "j": "FAILED"})
    assert list(job_problems(history, [], {"greedy-0"})) == ["job j is FAILED"]


def test_write_refused_during_a_machine_fault_is_detected():
    async def refuse(_key, _value):
        raise JournalError("no space")

    with pytest.raises(Broken, match="full disk: a write failed: no space"):
        trio.run(require_write, SimpleNamespace(put=refuse), "full disk")


def test_machine_fault_schedule_first_injects_every_fault_on_a_machine_that_runs_a_journal_node():
    first = dict(itertools.islice(schedule(random.Random(0), [1], [1, 2, 3]), len(Fault)))
    assert first == dict.fromkeys(Fault, 1)


def test_run_without_root_lists_the_skipped_faults_and_continues(monkeypatch, capsys, tmp_path):
    def start(chaos):
        raise LocalClusterError(type(chaos.cluster).__name__)

    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(control.ControlChaos, "start", start)
    assert control.main([]) == 2
    assert capsys.readouterr().out.splitlines() == [
        "without full disks, reboots, power cuts, cut links and Docker faults: they need root",
        "cannot run the test: LocalCluster",
    ]
