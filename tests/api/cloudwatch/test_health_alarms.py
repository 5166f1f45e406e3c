"""The alarms of the journal and of schedules, and the ping."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from cluster import offers
from cluster.alarms import alarms, built_in
from cluster.records.events import Endpoint, Webhook, webhook_key
from cluster.records.schedules import RunState, ScheduledRun
from cluster.state import At
from cluster.status import workloads
from cluster.status.nodes import of_nodes
from cluster.status.problems import ProblemType
from journal.status import Alarm
from synod.api.cloudwatch.health_alarms import HealthAlarms
from synod.api.events import pings
from tests.agent.world import world
from tests.api.cloudwatch.test_built_in import report
from tests.api.virtual import api_process
from tests.support.controllers import run_controllers
from tests.support.node_status import said


@pytest.mark.slow
async def test_a_lost_node_of_three_raises_an_alarm_until_it_is_back(tmp_path, autojump_clock):
    async with world(tmp_path, 3) as here:
        here.nodes.has_links = True
        here.nursery.start_soon(run_controllers, here.journal, [HealthAlarms()])
        await here.nodes.kill(3)
        assert list(built_in.raised(await here.until(built_in.raised, 70))) == ["synod:journal/quorum"]
        await here.nodes.start(3)
        state = await here.until(lambda state: not built_in.raised(state))
        assert "node 3" in alarms.find_any(state, "synod:journal/quorum").state.reason
        here.nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("voters", "alive", "is_raised"), [(1, 1, 0), (2, 2, 1), (3, 3, 0), (4, 3, 1), (5, 4, 0), (5, 3, 1)]
)
def test_the_quorum_is_at_risk_if_several_voters_have_none_to_spare(voters, alive, is_raised):
    members = [Mock(node=node, voter=True) for node in range(voters)]
    peers = [Mock(node=node, connected=node < alive, heard_ago_s=0, lag=0) for node in range(1, voters)]
    leader = said(0, leader=0, members=members, peers=peers, alarms=[Alarm("disk_nearly_full", "")])
    quorum, disk, *unknown = (problem for problem in of_nodes([leader], 0) if "journal/" in problem.subject)
    assert bool(quorum.text) == is_raised and disk.text and all(problem.text is None for problem in unknown)


@pytest.mark.parametrize(
    ("states", "is_raised"), [("FAILED", True), ("FAILED SKIPPED STARTED", True), ("FAILED SUCCEEDED", False)]
)
def test_a_schedule_is_judged_by_its_last_run_that_has_ended(states, is_raised):
    runs = (At(ScheduledRun(due_at=0, state=RunState(state)), 1) for state in states.split())
    state, view = Mock(job=lambda *_: None), Mock(runs=dict(enumerate(runs)), progress=None)
    assert bool(workloads._of_schedule(state, view, 0).text) == is_raised


async def test_one_alarm_stands_for_all_beyond_the_limit(tmp_path, autojump_clock, monkeypatch):
    def verdicts(*_):
        return [
            ProblemType.AGENT_AWAY.of(
                "c", name, text="lost" * (name in lost), patience_s=60, is_outage=name == "f"
            )
            for name in "abcdef"
        ]

    def raised(state):
        return sorted(name.rpartition("/")[2] for name in built_in.raised(state))

    monkeypatch.setattr("synod.api.cloudwatch.health_alarms.RAISED_MAX", 2)
    monkeypatch.setattr("synod.api.cloudwatch.health_alarms.of_state", verdicts)
    async with world(tmp_path) as here:
        await here.journal.offer(offers.create_cluster("c"))
        here.nursery.start_soon(run_controllers, here.journal, [HealthAlarms()])
        lost = "abcde"
        state = await here.until(lambda state: raised(state) == ["a", "b", "more"], 80)
        assert alarms.find_any(state, "synod:machine/more").state.reason.startswith("3 more machine alarms")
        revision = await here.journal.revision()
        here.nursery.start_soon(run_controllers, here.journal, [HealthAlarms()])  # a second API process
        await trio.sleep(70)
        assert await here.journal.revision() == revision
        lost = "abcdef"
        await here.until(lambda state: raised(state) == ["a", "b", "f", "more"], 80)
        lost = "de"
        await here.until(lambda state: raised(state) == ["d", "e"], 80)
        here.nursery.cancel_scope.cancel()


async def test_the_ping_stops_for_an_alarm_and_without_a_scheduler_or_the_journal(
    tmp_path, autojump_clock, monkeypatch
):
    async def pings_in_a_minute():
        post.reset_mock()
        await trio.sleep(pings.EVERY_S + 1)
        return [call.args[0].url for call in post.call_args_list]

    monkeypatch.setattr(pings.webhooks, "post", post := AsyncMock())
    monkeypatch.setattr(pings, "lacks", lacks := Mock(return_value=False))
    async with world(tmp_path) as here, api_process(here) as app, trio.open_nursery() as nursery:
        for name in ("chat", "watchdog"):
            endpoint = Endpoint(url=name, signing_key=b"key").pack()
            webhook = Webhook(origin=name, endpoint=endpoint, sealed=False, is_pinged=name == "watchdog")
            await here.journal.put(webhook_key(name), webhook.pack())
        nursery.start_soon(pings.run, app.api)
        assert await pings_in_a_minute() == ["watchdog"]
        await report(here, "it is full")
        assert not await pings_in_a_minute()
        await report(here, "")
        lacks.return_value = True
        assert not await pings_in_a_minute()
        lacks.return_value = False
        await here.nodes.kill(1)
        assert not await pings_in_a_minute()
        nursery.cancel_scope.cancel()
