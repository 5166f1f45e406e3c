"""From agents' histories to metrics and ``synod top``, on virtual time."""

import json
import random
from contextlib import suppress
from types import SimpleNamespace as Stub
from urllib.parse import urlencode

import pytest
import structlog
import trio

from cluster.measure import gather
from cluster.measure.gather import ASK_S, AT_ONCE_MAX, Gatherer, parse
from cluster.measure.history import DAY_S, Query, Sample
from cluster.measure.recorder import Recorder
from cluster.measure.shapes import MACHINE, USE, Use
from cluster.measure.usage import UsageSource
from cluster.peers import AgentAway, Peer
from cluster.records import InstanceStatus
from cluster.records.metrics import Metric
from journal.http import Request
from journal.security.identity import Role
from synod.api.auth.policy.charging import TEAM, denied
from synod.api.aws.errors import ApiError
from synod.commands.session import Misused, Permissions
from synod.commands.top import get_usage

NOW = 1_800_000_001
TASKS = {  # id: machine, service, team, CPU reserved, CPU used, seconds that it has run
    "w1": ("a", "web", "shop", 200, 100, 2_000),
    "w2": ("b", "web", "shop", 400, 600, 2_000),
    "free": ("a", "free", "", 0, 256, 2_000),
    "job": ("b", "", "data", 100, 100, 30),
}


class Machines:
    """Two agents' recorders, the network to them, and what the state says of them."""

    def __init__(self, folder):
        self.recorders = {name: Recorder(USE, folder, lambda: NOW, structlog.get_logger()) for name in "ab"}
        self.asked, self.frozen, self.away, self.statuses = [], set(), {}, {}
        self.teams, self.given_up = {"web": "shop", "free": ""}, {}
        for name, recorder in self.recorders.items():
            recorder._loaded.set()
            for time in range(NOW - 1_996, NOW, 5):
                recorder.history.add(time, list(self._samples(name, time)))

    def _samples(self, name, time):
        totals = {"used": 0, "reserved": 0, "offered": 1_000}
        for task, (host, service, team, reserved, used, age_s) in TASKS.items():
            if host == name and time > NOW - age_s:
                labels = {
                    "kind": "task",
                    "task": task,
                    "service": service,
                    "team": team,
                    "cpu": str(reserved),
                }
                yield Sample(task, {**labels, "memory": "50"}, Use.of(time, 5, used, 10))
                totals.update(used=totals["used"] + used, reserved=totals["reserved"] + reserved)
        for kind, total in totals.items():
            yield Sample(kind, {"kind": kind, **MACHINE}, Use.of(time, 5, total, 100))

    async def ask(self, peer, _path, query):
        self.asked.append(peer.name)
        if peer.name in self.frozen:
            await trio.sleep_forever()
        reply = await self.recorders[peer.name].respond(Request(query_string=urlencode(query)))
        return Stub(status_code=self.statuses.get(peer.name, reply.status), content=reply.body, text="no")

    async def aclose(self):
        pass

    def instance(self, _cluster, name):
        where = {"connected": name not in self.away, "away_since": self.away.get(name)}
        return Stub(id=name, record=Stub(logs=name), status=InstanceStatus.ACTIVE, **where)

    def instances(self, cluster):
        return [self.instance(cluster, name) for name in self.recorders]

    def tasks(self, _cluster, group):
        of = (task for task in TASKS if group == f"service:{TASKS[task][1]}")
        return list(map(self._view, of))

    def _view(self, task):
        record = Stub(stopping_at=self.given_up.get(task))
        return Stub(id=task, cluster="c", instance=TASKS[task][0], stopped=False, status=None, task=record)

    def service(self, _cluster, name):
        return Stub(service=Stub(service_name=name, team=self.teams[name])) if name in self.teams else None

    def service_tasks(self, cluster, name):
        return self.tasks(cluster, f"service:{name}")

    def live_tasks(self, _cluster, instance):
        return [self._view(task) for task in TASKS if TASKS[task][0] == instance]

    def task(self, _cluster, _task):
        return None


@pytest.fixture
def machines(tmp_path, monkeypatch):
    it = Machines(tmp_path)
    monkeypatch.setattr(gather, "Peers", lambda *_, **__: it)
    it.source = UsageSource(lambda: it, Gatherer(None, lambda: NOW))
    return it


async def read(machines, name, service="", period_s=20):
    dimensions = {"ClusterName": "c", **({"ServiceName": service} if service else {})}
    metric = Metric(namespace="AWS/ECS", name=name, dimensions=dimensions)
    return await machines.source.read(metric, NOW - 20.1, NOW - 0.1, period_s)


async def test_utilization_is_of_the_reservation_or_else_of_one_core(machines):
    (point,), is_complete, unit = await read(machines, "CPUUtilization", "web")
    assert (point[1:], is_complete, unit) == ((8, 800, 50, 150), True, "Percent")
    assert [it.average for it in (await read(machines, "MemoryUtilization", "web", 10)).points] == [20, 20]
    assert (await read(machines, "CPUUtilization")).points[0].average == pytest.approx(52.8)
    assert (await read(machines, "CPUReservation")).points[0].average == 35
    assert not (await read(machines, "CPUReservation", "web")).points
    machines.asked.clear()
    assert (await read(machines, "CPUUtilization", "free")).points[0].average == 25
    assert machines.asked == ["a"], "only who has a task of it"


async def test_a_frozen_agent_is_waited_for_once_and_the_result_says_so(machines, autojump_clock):
    machines.frozen.add("b")
    for _ in range(2):
        found = await machines.source.tasks("c", "web", NOW - 10, NOW, 10)
        assert found["w1"].cpu.complete and found["w1"].cpu.points[0].average == 50
        assert found["w2"].cpu[:2] == ((), False)
        assert trio.current_time() == ASK_S
    machines.frozen.clear()
    await trio.sleep(gather.SILENT_S + 1)
    assert (await read(machines, "CPUUtilization", "web")).complete


async def test_any_number_of_frozen_agents_is_asked_a_few_at_a_time_and_given_up(machines, autojump_clock):
    machines.frozen = {str(number) for number in range(200)}
    peers = [Peer(Role.AGENT, name, name) for name in machines.frozen]
    found = await Gatherer(None, lambda: NOW).gather(peers, USE, Query(NOW - 10, NOW, 10, {}))
    assert set(found.missing) == machines.frozen
    assert len(machines.asked) == 2 * AT_ONCE_MAX and trio.current_time() < 2 * ASK_S


@pytest.mark.parametrize(
    ("fault", "is_complete"),
    [
        (lambda it: it.statuses.update(b=404), False),
        (lambda it: it.statuses.update(b=403), False),
        (lambda it: it.away.update(b=NOW - 5), False),
        (lambda it: it.away.update(b=NOW - 500), False),
        (lambda it: (it.away.update(b=NOW - 500), it.given_up.update(w2=NOW - 400)), True),
        (lambda it: it.recorders["b"].history.add(NOW - 100, []), False),  # its clock is behind
    ],
)
async def test_no_data_is_never_a_zero(machines, fault, is_complete):
    fault(machines)
    series = await read(machines, "CPUUtilization", "web")
    assert (series.points[0].average, series.complete) == (50, is_complete)


async def test_a_silent_machine_is_missed_only_by_what_ran_on_it(machines):
    async def missing(**match):
        return (await machines.source.ask("c", Query(NOW - 900, NOW, 300, match))).missing

    machines.statuses["b"] = 404
    assert (await missing())["b"].startswith("it answered 404")
    machines.away["b"] = NOW - 5
    assert await missing(service="web") and not await missing(service="free")


async def test_a_service_does_not_inherit_the_usage_of_a_former_owner_of_its_name(machines):
    machines.teams = {"free": "shop"}
    for service in ("free", "web"):
        assert not (await read(machines, "CPUUtilization", service)).points


def test_a_malformed_answer_is_an_agent_that_did_not_answer():
    rng, row = random.Random(3), list(Use.of(NOW, 5, 1, 1))
    body = json.dumps({"until": NOW, "columns": USE.fields, "tracks": [[["x"], [row]]]})
    assert parse("a", body.encode(), USE, 1) == ([("a", ("x",), [tuple(row)])], NOW)
    for _ in range(2_000):
        at, word = (
            rng.randrange(len(body)),
            rng.choice(["", "0", "-", "NaN", "1e999", "null", "[]", "{}", '"']),
        )
        with suppress(AgentAway):
            for track in parse("a", (body[:at] + word + body[at + rng.randrange(4) :]).encode(), USE, 1)[0]:
                assert all(0 <= Use._make(it).integral("cpu") < 1e90 for it in track.rows)


class Tenant(Permissions):
    def allows(self, need):
        return need.context[TEAM] == "shop"

    async def require_own_work(self, *_):
        pass

    async def require_all(self, needs):
        if not all(map(self.allows, needs)):
            raise denied("Not authorized.")


async def top(machines, view, permissions=None, **given):
    async def feed(*_):
        return Stub(state=machines)

    session = Stub(wall=lambda: NOW, feed=feed, require_cluster=feed, agent_access=lambda: None)
    machines.notes = []
    session.note = machines.notes.append
    session.permissions = permissions or Permissions()
    found = await get_usage(session, cluster="c", view=view, **given)
    return [(row["name"], row["tasks"], row["cpu"], row["cpu_reserved"]) for row in found[view]]


async def test_top_now_over_a_span_and_in_the_past(machines):
    assert await top(machines, "tasks", limit=2) == [("w2", 1, 600, 400), ("free", 1, 256, 0)]
    assert await top(machines, "machines") == [("b", 2, 700, 500), ("a", 2, 356, 200)]
    teams = await top(machines, "teams", since_ms=(NOW - 60) * 1_000)
    assert teams == [("shop", 2, 700, 600), ("", 1, 256, 0), ("data", 0.5, 50, 50)]
    assert not machines.notes
    await top(machines, "teams", since_ms=(NOW - 3 * DAY_S) * 1_000)
    assert "over the 2000 s" in machines.notes[0]
    for ago_s in (100, 895, 905, 1_530):  # rows become a minute apart
        at_ms = (NOW - ago_s) * 1_000
        assert await top(machines, "services", at_ms=at_ms) == [("web", 2, 700, 600), ("free", 1, 256, 0)]
        assert "job" not in str(await top(machines, "tasks", at_ms=at_ms))
    for wrong in ({"at_ms": NOW - 2 * DAY_S}, {"since_ms": NOW + 600}, {"since_ms": NOW, "at_ms": NOW - 1}):
        with pytest.raises(Misused):
            await top(machines, "tasks", **{name: it * 1_000 for name, it in wrong.items()})


async def test_top_shows_a_tenant_its_own_team_and_no_machine(machines):
    seen = [row[0] for view in ("tasks", "services", "teams") for row in await top(machines, view, Tenant())]
    assert seen == ["w2", "w1", "web", "shop"]
    with pytest.raises(ApiError, match=r"top teams`\. Not authorized"):
        await top(machines, "machines", Tenant())
