"""The plots' routes, on virtual time. Agents' answers come from one real history."""

import json

import pytest
from botocore.awsrequest import AWSRequest

from cluster.measure.gather import Found, Gathered, Gatherer
from cluster.measure.history import History, Sample
from cluster.measure.shapes import MACHINE, TASK, USE, USED, Use
from tests.agent.world import CLUSTER
from tests.support.api.callers import signed_by
from tests.support.api.tenants import read, shared_cluster


@pytest.fixture
def history(monkeypatch):
    kept = History(USE)

    async def gather(_self, _peers, _shape, query):
        return Gathered([Found("a", labels, rows) for labels, rows in kept.select(query)], {})

    monkeypatch.setattr(Gatherer, "gather", gather)
    return kept


async def test_a_service_is_plotted_up_to_any_time_and_for_its_own_team(tmp_path, autojump_clock, history):
    async with shared_cluster(tmp_path) as it:

        async def said(caller, query):
            request = AWSRequest("GET", f"http://api.example/_synod/console/usage?cluster={CLUSTER}&{query}")
            return json.loads(await read(await it.app.respond(signed_by(caller, "synod", request))))

        await it.aws("data", "CreateService", serviceName="data-web", taskDefinition="data-f", desiredCount=0)

        now = 1_800_000_000
        object.__setattr__(it.app.api, "wall", lambda: now)
        for time in range(now - 3600, now, 5):
            used = {
                ("a", "data"): 100,
                ("b", "data"): 300 if time < now - 1800 else 100,
                ("c", "zebra"): 9000,
            }
            samples = [
                Sample(task, {"kind": TASK, "service": "data-web", "team": team}, Use.of(time, 5, cpu, 7))
                for (task, team), cpu in used.items()
            ]
            history.add(time, [*samples, Sample("m", {**MACHINE, "kind": USED}, Use.of(time, 5, 42, 1))])

        hour = await said("data", f"id=data-web&of=services&span=3600&until={now}")
        assert hour["cpu"] == [[now - 3600 + 60 * n, 200 if n < 30 else 100] for n in range(60)]
        assert {memory for _, memory in hour["memory"]} == {7}
        then = await said("data", f"id=data-web&of=services&until={now - 1800}")
        assert then["cpu"] == hour["cpu"][25:30]

        assert "not authorized" in (await said("zebra", "id=data-web&of=services"))["message"]
        assert "not authorized" in (await said("data", "id=i-a&of=machines"))["message"]
        assert (await said("admin", f"id=i-a&of=machines&until={now}"))["cpu"][-1][1] == 42
        assert "at most 86400" in (await said("admin", "id=i-a&of=machines&span=86401"))["message"]
