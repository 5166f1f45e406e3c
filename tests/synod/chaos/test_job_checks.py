"""The checkers for jobs and quotas accept a valid history and detect injected anomalies."""

import msgpack
import pytest

from synod.history.client import commit_json
from synod.history.format import parse_commit
from tests.chaos.history.jobs import JobHistory
from tests.chaos.history.placements import Placements
from tests.chaos.jobs import problems
from tests.support.schedulers.jobs import C, World


@pytest.fixture(scope="module")
def commits():
    world = World(2)
    world.share("a", maximum={"tasks": 2})
    world.script = lambda task: (10, int(task.task.job.attempt == task.task.job.index == 1))
    world.submit("j", world.step("array", 3, attempts=2), world.step("join", after=["array"]), team="a")
    world.run(15)
    world.submit("urgent", world.step("array", slots=2), team="a", priority=1)
    assert world.complete("j") == "SUCCEEDED" and world.stopped
    return world.commits


def parsed(commits):
    return [parse_commit(commit_json(commit)) for commit in commits]


def edited(commits, part, edit):
    """Apply ``edit`` to each record whose key contains ``part``; drop the change if it returns None."""

    def changes(commit):
        for change in commit.changes:
            if part not in change.key:
                yield change
            elif (record := edit(change.value and msgpack.unpackb(change.value))) is not None:
                yield change._replace(value=msgpack.packb(record))

    return [commit._replace(changes=tuple(changes(commit))) for commit in commits]


def test_valid_job_history_passes(commits):
    assert not JobHistory(C).fold(parsed(commits)).violations
    assert not Placements().fold(parsed(commits)).violations


@pytest.mark.parametrize(
    ("part", "edit", "found"),
    [
        (b"/share/", lambda it: {**it, "maximum": {"tasks": 1}}, "team a: tasks"),
        (b"/charge/", lambda it: it, "still charged"),
        (b"/charge/", lambda it: None, "without a charge"),
        (b"attempt/", lambda it: None, "had no outcome"),
        (b"/join/", lambda it: None, "its job has ended"),
        (b"attempt/", lambda it: {**it, "number": 9}, "was not running"),
        (b"attempt/", lambda it: {**it, "outcome": "SUCCEEDED"}, "did not exit with 0"),
        (b"attempt/", lambda it: {**it, "outcome": "SUCCEEDED"}, "again after it had succeeded"),
    ],
)
def test_corrupted_job_history_is_detected(commits, part, edit, found):
    assert found in "\n".join(JobHistory(C).fold(parsed(edited(commits, part, edit))).violations)


def test_capacity_subtracted_without_a_reservation_record_is_detected(commits):
    assert Placements().fold(parsed(edited(commits, b"/hold/", lambda _: None))).violations


RIGHT = ["begin j array 0 1", "done j array 0 1", "begin j join 0 1", "done j join 0 1"]


@pytest.mark.parametrize(
    ("lines", "found"),
    [
        (RIGHT, ""),
        ([*RIGHT, RIGHT[0]], "written 2 times"),
        (RIGHT[:3], "never finished"),
        ([*RIGHT, "begin j array 0 2"], "has no outcome"),
        ([RIGHT[0], RIGHT[2], RIGHT[1], RIGHT[3]], "before its dependencies"),
    ],
)
def test_attempt_outcomes_are_checked_against_task_logs(lines, found):
    history = JobHistory(outcomes={("j", step, 0, 1): "SUCCEEDED" for step in ("array", "join")})
    reported = "".join(problems(history, lines))
    assert found in reported and bool(reported) == bool(found)
