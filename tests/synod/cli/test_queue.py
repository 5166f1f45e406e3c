"""Runs that wait for capacity, through the command line: one node, one agent, two schedulers."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from cluster.records.shares import Hold
from synod.cli.queue import _hold_cells
from synod.local import LocalCluster
from tests.support.paced import until
from tests.synod.cli.conftest import ALONE, READY_S, Synod, schedule_soon, synod_process

pytestmark = pytest.mark.slow

SLEEP = ("--", "sleep", "300")


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path_factory.mktemp("queue"), nodes=1, node_args=ALONE)
    try:
        cluster.start()
        cluster.start_agent(1, cpu=1024, memory=1024, attributes={"rack": "r1"})
        cluster.wait_ready(READY_S)
        cluster.wait_agents(READY_S)
        cluster.start_schedulers(2)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(autouse=True)
def here(agents: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> LocalCluster:
    monkeypatch.setenv("SYNOD_DIR", str(agents.folder))
    return agents


def queued(synod: Synod, count: int) -> list[dict[str, Any]]:
    """Return the queue once it holds ``count`` runs, each with the reason why it waits."""

    def explained() -> list[dict[str, Any]]:
        runs = synod("queue", "--json").json["runs"]
        return runs if len(runs) == count and all(run.get("reason") for run in runs) else []

    return until(explained)


def test_a_run_waits_for_capacity_is_shown_and_gets_it(synod: Synod) -> None:
    first = synod("run", "--wait-for-capacity", "--cpu", "1000", *SLEEP)
    assert first.code == 0, first.err
    [blocker] = [line.split()[0] for line in first.out.splitlines()]
    options = ("--wait-for-capacity", "--cpu", "100", "--attributes", "rack=r1", "--owner")
    waiting = synod_process("run", *options, "ann", "--wait", "--json", "--", "true")
    hopeless = synod_process("run", *options, "bob", "--priority", "3", "--", "true")
    runs = queued(synod, 2)
    assert [run["owner"] for run in runs] == ["bob", "ann"], "the higher priority is first"
    assert "needs 100 CPU units, 24 left" in runs[0]["reason"]
    shown = synod("queue").out
    assert "bob" in shown and "0 of 1" in shown and "needs 100 CPU units" in shown

    name = runs[0]["run"].rpartition("-")[2]
    assert synod("unqueue", name).out == f"{runs[0]['run']} was removed from the queue\n"
    gone = synod("unqueue", name)
    assert gone.code == 1 and "no run" in gone.err
    _, err = hopeless.communicate(timeout=READY_S)
    assert hopeless.returncode == 2
    assert "was taken out of the queue" in err and "queued: instance" in err

    assert synod("stop", blocker, "--wait").code == 0
    out, err = waiting.communicate(timeout=READY_S)
    assert waiting.returncode == 0, err
    [task] = json.loads(out)["tasks"]
    assert task["exit_code"] == 0
    assert synod("queue", "--json").json["runs"] == []


def test_what_is_due_runs_and_says_how_it_ended(synod):
    _, added = schedule_soon(synod, "--name", "once", "--cpu", "10", "--", "sh", "-c", "exit 3")
    assert "schedule once" in added.out, added
    nightly = ("cron", "add", "30 2 29 2 *", "--timezone", "Europe/Berlin", "--name", "nightly", "--json")
    assert synod(*nightly, "--definition", "run-sh").json["next"]
    until(lambda: "exit code 3" in synod("cron", "list", "--json").out)
    [task] = [each for each in synod("ps", "--all", "--json").json["tasks"] if each["exit_code"] == 3]
    assert task["started_by"] == "schedule/once"
    assert synod("cron", "rm", "once").code == synod("cron", "pause", "nightly").code == 0
    [row] = synod("cron", "list", "--json").json["schedules"]
    assert (row["name"], row["next"], row["runs"]) == ("nightly", "", "run-sh")
    assert synod("cron", "resume", "nightly").code == synod("cron", "runs", "nightly").code == 0
    assert synod("cron", "rm", "nightly").code == 0
    assert synod("cron", "add", "@yearly", "--", "sh", "-c", "true").code == 0
    for wrong, named in (
        (("add", "@yearly", "--", "sh", "-c", "false"), "schedule run-sh already exists"),
        (("add", "0 0 30 2 *", "--", "true"), "never due"),
        (("add", "@daily", "--definition", "run-sh", "--env", "A=b"), "--env is for a command"),
        (("add", "0 25 * * *", "--", "true"), "hours: '25'"),
        (("add", "@daily", "--timezone", "Europe/Atlantis", "--", "true"), "unknown time zone"),
        (("add", "@daily", "--timezone", "../../etc/passwd", "--", "true"), "unknown time zone"),
        (("add", "@daily"), "expected either a command"),
        (("add", "@daily", "--definition", "none"), "no task definition none"),
        (("rm", "nightly"), "has no schedule nightly"),
    ):
        refused = synod("cron", *wrong)
        assert refused.code in (1, 64) and named in refused.err, refused


def test_a_schedule_that_is_added_again_stays_as_it_was(synod):
    add = ("cron", "add", "@yearly", "--name", "again")
    assert synod(*add, "--timezone", "Europe/Berlin", "-e", "A=1", "--", "true").code == 0
    assert synod("cron", "pause", "again").code == 0
    done = synod(*add, "--", "false")
    assert "stays paused" in done.out and "kept --timezone Europe/Berlin, --env A" in done.err, done
    assert "removed --env A" in synod(*add, "--env-file", "/dev/null", "--", "false").err
    assert synod("cron", "rm", "again").code == 0


def test_a_task_that_is_stopped_has_not_finished_though_it_exits_0(synod, tmp_path):
    script = f"trap 'exit 0' TERM; touch {tmp_path}/up; sleep 300 & wait"
    run = synod_process("run", "--wait-for-capacity", "--gang", "--wait", "--json", "--", "sh", "-c", script)
    until((tmp_path / "up").exists)
    [task] = synod("ps", "--json").json["tasks"]
    assert synod("stop", task["task"]).code == 0
    out, _ = run.communicate(timeout=READY_S)
    [row] = json.loads(out)["tasks"]
    assert (run.returncode, row["exit_code"], row["outcome"]) == (1, 0, "CANCELLED")


def test_held_room_is_shown():
    claimant = "job/large-1/run"
    hold = Hold(claimant=claimant, tasks=2, cpu=512, memory=64, held_until=1.0).to_map()
    assert _hold_cells({"instance": "i-1", **hold}) == ("i-1", claimant, 2, 1024, 128, "tasks there finish")


def test_a_job_file_is_scheduled_or_stored_as_it_is_now(synod, tmp_path):
    file = tmp_path / "etl.yaml"
    file.write_text(f"tasks:\n  a: {{command: 'echo $SYNOD_SCHEDULED_TIME >>{tmp_path}/ran'}}\n")
    times = ("cron", "add", "@yearly", "--job", str(file))
    for more, named in (
        (("--count", "2"), "--count cannot"),
        (("--cpu", "2"), "a job has"),
        (("x",), "either"),
    ):
        refused = synod(*times, *more)
        assert refused.code == 64 and named in refused.err
    due, _ = schedule_soon(synod, "--job", str(file))
    arn = synod("job", "template", "add", str(file), "--json").json["arn"]
    file.unlink()
    until(lambda: synod("cron", "runs", "etl").code, "it has succeeded, and is deleted")
    assert (tmp_path / "ran").read_text() == f"{due}Z\n"
    assert arn in synod("job", "template", "list").out
    assert synod("job", "template", "rm", "etl").out == "template etl is deleted\n"
