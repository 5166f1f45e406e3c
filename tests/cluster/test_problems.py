"""One list of problems feeds `synod status`, the console, metrics and webhooks."""

import json
from pathlib import Path

import pytest
import trio

from cluster.alarms import alarms, built_in
from cluster.records.alarms import BUILT_IN
from cluster.status.nodes import of_nodes
from cluster.status.problems import ProblemType, Source, current, of_alarm
from journal.model.heartbeats import Heartbeat
from journal.status import Alarm, NodeMember
from synod.api.cloudwatch.health_alarms import HealthAlarms
from synod.api.console.routes import DATA
from synod.cli.app import run
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.agent.world import world
from tests.api.events.receiver import receiver
from tests.api.world import ALONE
from tests.support.api.console import console, user
from tests.support.controllers import run_controllers
from tests.support.node_status import said
from tests.support.urls import read_url
from tests.support.waiting import DEADLINE_S, until

MANUAL = Path(__file__).parents[2] / "docs/reference/operations.md"
NO_SCHEDULER = "synod:process/no-scheduler"


@pytest.fixture
def cluster(tmp_path):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, api_port=free_ports(1)[0], node_args=ALONE)
    try:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.slow
def test_a_problem_has_one_name_in_status_the_console_metrics_and_a_webhook(cluster, capfd):
    def synod(*words):
        assert run([*words, "--dir", str(cluster.folder)]) == 0
        return capfd.readouterr()

    def in_status():
        return {row["alarm"]: row for row in json.loads(synod("status", "--json").out)["warnings"]}

    with receiver() as (port, chat):
        cluster.start_api()
        wait_api(cluster, DEADLINE_S)
        synod(
            "webhook", "add", "ops", f"http://127.0.0.1:{port}/ops", "--network", "127.0.0.1/32", "--alarms"
        )
        row = until(lambda: in_status().get(NO_SCHEDULER))
        assert row["name"] == "no_scheduler" and row["text"].endswith("Start one with `synod scheduler`")
        assert json.loads(chat.get(timeout=DEADLINE_S)[2])["text"] == f"ALARM {NO_SCHEDULER}: {row['text']}"
    line = f"{row['text']} ({NO_SCHEDULER})"
    assert synod("status").err.splitlines().count(f"warning: {line}") == 1
    assert json.loads(read_url(f"http://{cluster.api_endpoint}{DATA}session"))["warnings"] == [line]
    metrics = read_url(f"http://{cluster.programs()['api']}/metrics").decode()
    assert f'synod_built_in_alarm{{alarm="{NO_SCHEDULER}"}} 1' in metrics


@pytest.mark.parametrize("problem_type", ProblemType, ids=lambda problem_type: problem_type.name)
def test_the_manual_lists_each_problem(problem_type):
    table = MANUAL.read_text().partition("## Built-in alarms")[2]
    alarm = f"`{BUILT_IN}{problem_type.alarm}`" if problem_type.alarm else "| none |"
    name = problem_type.warning and f"`{problem_type.warning}`"
    assert any(alarm in row and name in row for row in table.splitlines())
    if problem_type.alarm:
        problem = problem_type.of("a/b", "c", text="wrong")
        assert of_alarm(problem.alarm, "wrong").type.alarm == problem_type.alarm


def test_no_new_alarm_is_one_that_an_api_of_1_1_0_would_delete():
    groups = ("service/", "schedule/", "machine/", "journal/", "backup/", "certificate/")
    assert {known.alarm for known in ProblemType if known.alarm.startswith(groups)} == {
        *("service/CLUSTER/NAME", "schedule/CLUSTER/NAME", "backup/CLUSTER/VOLUME", "certificate/HOST"),
        *("machine/CLUSTER/ID", "machine/CLUSTER/ID/disk", "journal/quorum", "journal/NODE/disk"),
    }


def test_a_raised_alarm_is_shown_only_for_what_the_caller_cannot_judge():
    members = tuple(NodeMember(node, f"h:{node}", node == 1) for node in (1, 2))
    leader = said(1, members=members, alarms=(Alarm("damaged", "2 records"), Alarm("stopping", "stopping")))
    subjects = ("node/1/damaged", "node/1/disk_slow", "node/2/damaged", "service/c/web")
    problems = current(
        {Source.NODES: of_nodes([leader], 0)}, {BUILT_IN + name: "stored" for name in subjects}
    )
    assert [str(problem) for problem in problems] == [
        "node 1: 2 records (synod:node/1/damaged)",
        "stored (synod:node/2/damaged)",
        "stored (synod:service/c/web)",
    ]


def report_as(monkeypatch, module, errors):
    """Let the nodes list a scheduler that has these errors."""

    def judge(_statuses, now):
        return of_nodes(
            [said(1, processes=(Heartbeat("scheduler", "s", errors=tuple(errors), level=99),))], now
        )

    monkeypatch.setattr(f"{module}.of_nodes", judge)


async def test_changing_figures_cost_no_commit_and_a_problem_that_is_gone_is_resolved(
    tmp_path, autojump_clock, monkeypatch
):
    name = "synod:process/scheduler/s/controller"
    report_as(
        monkeypatch, "synod.api.cloudwatch.health_alarms", errors := ["failed 1 time", "so did another"]
    )
    async with world(tmp_path) as here:
        for _api_process in range(2):
            here.nursery.start_soon(run_controllers, here.journal, [HealthAlarms()])
        assert built_in.raised(await here.until(built_in.raised, 80)) == {name: "scheduler s: failed 1 time"}
        revision, errors[0] = await here.journal.revision(), "failed 2 times"
        await trio.sleep(60)
        assert await here.journal.revision() == revision
        errors.clear()
        state = await here.until(lambda state: not built_in.raised(state), 60)
        assert alarms.find_any(state, name).state.reason == "Resolved: scheduler s: failed 1 time"
        await here.until(lambda state: not alarms.find_any(state, name))
        here.nursery.cancel_scope.cancel()


async def test_the_console_shows_the_nodes_problems_only_to_those_who_may_know(
    tmp_path, autojump_clock, monkeypatch
):
    report_as(monkeypatch, "synod.api.console.alerts", ["a key's error"])
    async with console(tmp_path) as page:
        for action, count in (("synod:DescribeJournal", 1), ("cloudwatch:DescribeAlarms", 1), ("ecs:*", 0)):
            page.who = user(("Allow", action, "*"))
            assert len((await page.ask("session"))["warnings"]) == count


@pytest.mark.parametrize(("members", "is_raised"), [(1, False), (2, True)])
def test_a_clocks_alarm_ends_when_its_node_is_the_only_member(members, is_raised):
    known = tuple(NodeMember(node + 1, f"h:{node}", True) for node in range(members))
    judged = of_nodes([said(1, members=known, time_ms=1_000)], 1)
    problems = current({Source.NODES: judged}, {BUILT_IN + "node/1/clock": "stored"})
    assert any(problem.type is ProblemType.NODE_CLOCK for problem in problems) is is_raised


def test_a_nearly_used_quota_is_one_problem_however_many_nodes_report_it():
    statuses = [said(node, quota_warnings=(("shop", "app/shop uses 9 of its 10 leases"),)) for node in (1, 2)]
    problems = [problem for problem in of_nodes(statuses, 1) if problem.type is ProblemType.QUOTA]
    assert list(map(str, problems)) == ["app/shop uses 9 of its 10 leases (synod:quota/shop)"]
