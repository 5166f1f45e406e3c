"""The checkers for capacity reservations and Mesos frameworks accept a valid history and detect anomalies."""

import pytest

from synod.history.format import Change, Commit
from synod.history.model import encode
from tests.chaos.control import timed
from tests.chaos.history.frameworks import FrameworkHistory
from tests.chaos.history.placements import Placements
from tests.chaos.mesos.judge import RECONCILED, moves, problems, without_terminal_update
from tests.support.schedulers.frameworks import MesosWorld
from tests.support.schedulers.jobs import C
from tests.synod.chaos.test_job_checks import edited, parsed


@pytest.fixture(scope="module")
def commits():
    """Commits of the real scheduler: one framework's offers expire, another is removed with live tasks."""
    world = MesosWorld(2, 2)
    world.script = lambda task: (5 if task.id == "f-0" else 1000, 0)
    working = world.framework("f", wanted=2)
    world.run(10)
    world.framework("hoarder", answer_s=1000)
    world.run(70)
    working.leave(removed_at=world.now)
    world.run(10)
    return world.commits


def test_valid_framework_history_passes(commits):
    history = FrameworkHistory(C).fold(timed(commits))
    assert (history.violations, history.leftovers()) == ([], [])
    assert (history.placed, history.acknowledged, history.removed) == ({"f-0", "f-1"}, {"f-0"}, {"f"})
    assert not Placements().fold(parsed(commits)).violations


def keeping(change):
    return lambda record: record and {**record, **change}


@pytest.mark.parametrize(
    ("part", "edit", "found"),
    [
        (b"/capacity/", keeping({"cpu": -1}), "exceeds its free capacity"),
        (b"/subscription/", lambda _: None, "is not subscribed"),
        (b"/hold/", keeping({"heldUntil": 2e6}), "for more than 60 s"),
        (b"/task/", keeping({"framework": {"id": "f", "taskId": "same"}}), "same is placed twice"),
        (b"/launched/", lambda it: it, "launched/f/"),
        (b"launch/", lambda it: it, "f-1 of the removed framework f was not deleted"),
        (b"/hold/", lambda it: it, "hold/m"),
        (b"/subscription/", lambda it: it, "subscription/f of"),
        (b"/framework/", lambda it: it, "framework/f of"),
        (b"/status/", keeping({"lastStatus": "RUNNING"}), "task/m"),
    ],
)
def test_corrupted_framework_history_is_detected(commits, part, edit, found):
    history = FrameworkHistory(C).fold(timed(edited(commits, part, edit)))
    assert found in "\n".join([*history.violations, *history.leftovers()])


def test_task_larger_than_its_resource_offer_is_detected(commits):
    assert Placements().fold(parsed(edited(commits, b"/task/", keeping({"cpu": 4096})))).violations


def held(claimant, *later):
    """Check a history in which ``claimant`` reserves capacity for 60 s at time 0. The ``later`` commits
    follow, each given as (time, client, changes)."""
    hold = {"claimant": claimant, "takenAt": 0, "heldUntil": 60}
    steps = [(0, "master", {"subscription/f": {}}), (0, "scheduler", {"hold/m/h": hold}), *later]
    commits = []
    for revision, (now, client, records) in enumerate(steps, start=1):
        changes = [
            Change(f"cluster/default/{key}", None if record is None else encode(record), 0)
            for key, record in records.items()
        ]
        commits.append((now, Commit(revision, client, revision, "", tuple(changes), revision)))
    return FrameworkHistory().fold(commits)


def busy(client, first, last):
    return [(now, client, {}) for now in range(first, last + 1)]


@pytest.mark.parametrize("claimant", ["framework/f", "job/j/step"])
def test_expired_reservation_counts_as_overdue_only_while_a_leader_and_a_scheduler_run(claimant):
    release = (200, "scheduler", {"hold/m/h": None})
    assert not held(claimant, *busy("scheduler", 1, 70), release).violations, "no leader"
    assert not held(claimant, *busy("scheduler", 1, 70), *busy("agent", 71, 200)).violations, "no scheduler"
    (violation,) = held(claimant, *busy("agent", 1, 199), release).violations
    assert "has outlived its limit" in violation


def test_resource_offer_whose_expiry_is_postponed_is_detected():
    again = {"claimant": "framework/f", "takenAt": 50, "heldUntil": 110}
    (violation,) = held("framework/f", (50, "scheduler", {"hold/m/h": again})).violations
    assert "was extended" in violation


def test_framework_failover_is_counted_only_if_it_resubscribes_at_a_different_master():
    steps = ("f", "one"), ("g", "two"), ("f", "one"), ("f", "two")
    assert moves({"what": "subscribed", "framework": name, "at": at} for name, at in steps) == 1


def test_resource_offer_that_outlives_its_subscription_is_detected():
    later = (1, "master", {"subscription/f": None}), *busy("scheduler", 2, 30)
    (violation,) = held("framework/f", *later).violations
    assert "has outlived its framework's subscription" in violation
    assert not held("job/j/step", *later).violations


TASK = "f-0-command-finishes"
LAUNCH, WRITTEN = {"what": "launch", "task": TASK}, [f"begin {TASK}", f"done {TASK}"]


def update(state, uuid="u", reason="", message=""):
    fields = {"state": f"TASK_{state}", "uuid": uuid, "reason": reason, "message": message}
    return {"what": "update", "task": TASK, **fields}


@pytest.mark.parametrize(
    ("heard", "written", "found"),
    [
        (
            [update("RUNNING"), update("FINISHED", "", message=RECONCILED), *[update("FINISHED")] * 2],
            WRITTEN,
            "",
        ),
        ([update("LOST", reason="REASON_AGENT_RESTARTED")], [], ""),
        ([update("LOST", reason="REASON_AGENT_RESTARTED")], WRITTEN[:1], "ended by a fault"),
        ([update("RUNNING")], WRITTEN, "is lost"),
        ([update("FINISHED", "")], WRITTEN, "is lost"),
        (
            [update("LOST", ""), update("FINISHED")],
            WRITTEN,
            "two terminal states: TASK_LOST and TASK_FINISHED",
        ),
        ([update("LOST", "", message="Reconciliation: Task is unknown")], WRITTEN, "Task is unknown"),
        ([update("LOST", "", message="invalid offers")], WRITTEN, "was placed, but its framework was told"),
        ([update("FINISHED")], [*WRITTEN, WRITTEN[0]], "written 2 times"),
        ([update("FINISHED")], [*WRITTEN, "begin other"], "never placed"),
        ([update("FINISHED")], WRITTEN[:1], "never finished its work"),
        ([update("FAILED")], WRITTEN, "ended by a fault"),
    ],
)
def test_status_updates_are_checked_against_the_history_and_task_logs(heard, written, found):
    history = FrameworkHistory(placed={TASK}, acknowledged={TASK})
    reported = "".join(problems(history, [LAUNCH, *heard], written))
    assert found in reported and bool(reported) == bool(found)


def test_preempted_task_may_have_any_terminal_state(commits):
    stopped = edited(commits, b"/task/", keeping({"stoppedReason": "Preempted for a job"}))
    assert FrameworkHistory(C).fold(timed(stopped)).preempted == {"f-0", "f-1"}
    history = FrameworkHistory(placed={TASK}, preempted={TASK})
    assert not list(problems(history, [LAUNCH, update("KILLED")], WRITTEN))


def test_task_without_a_terminal_update_is_detected():
    assert without_terminal_update([LAUNCH, update("RUNNING")]) == [TASK]
    assert without_terminal_update([LAUNCH, update("FINISHED", "", message=RECONCILED)]) == [TASK]
    assert not without_terminal_update(
        [LAUNCH, update("LOST", "", message="Reconciliation: Task is unknown")]
    )
    assert not without_terminal_update([LAUNCH, update("FINISHED")])


def test_task_killed_by_a_machine_fault_must_be_reported_as_lost():
    history = FrameworkHistory(placed={TASK})
    assert not any(problems(history, [LAUNCH, update("LOST")], WRITTEN, {TASK}))
    assert any(problems(history, [LAUNCH, update("FAILED")], WRITTEN, {TASK}))
    assert any(problems(history, [LAUNCH, update("LOST")], WRITTEN, {"another"}))
