"""``synod pool``'s operations, the events of decisions, and the metric, on virtual time."""

import json
from dataclasses import replace
from math import inf
from unittest.mock import AsyncMock

import pytest
import trio

from cluster import keys
from cluster.kinds import Kind
from cluster.measure.pools import PoolSource
from cluster.offers.common import delete_if
from cluster.records import Cluster, VolumeHome
from cluster.state import ClusterState
from cluster.storage.log_homes import STILL_MOVING
from journal.offers import Delete, Offer
from synod.api.aws.errors import ApiError, invalid, server
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.strategies import LISTED_MAX
from synod.api.stream.derive import fold
from synod.api.stream.event import Type
from synod.cli.events import line
from synod.commands.session import Failed, Misused, Rejected, Session
from tests.support.schedulers.jobs import C
from tests.support.schedulers.pools import BOOT_S, IDLE_S, JOIN_S, PoolWorld, items


@pytest.fixture
def w(monkeypatch, autojump_clock):
    """A world with ``command``, which runs an operation on its journal."""
    world = PoolWorld(maximum=3)

    async def change(_journal, _feed, decide):
        offer, result = decide(world.state)
        if offer is not None:
            world.must(offer)
        return result

    async def until(condition):
        await trio.sleep(0 if condition(world.state) else inf)

    class Here(Session):
        journal = None

        def wall(self):
            return world.now

        async def feed(self):
            return world

        async def no_scheduler(self):
            return ""

        async def statuses_until(self, program):
            return []

        def note(self, text):
            world.notes.append(text)

    async def command(operation, cluster=C, **params):
        return await Here().call("synod", operation, {"cluster": cluster, **params})

    Here.__abstractmethods__ = frozenset()
    monkeypatch.setattr("synod.commands.pools.change", change)
    world.command, world.notes, world.until = command, [], until
    return world


async def whys(w):
    return [it["why"] for it in (await w.command("DescribePool", name="p"))["machines"]]


async def test_a_size_by_hand_and_the_way_back_with_the_reason_for_each_machine(autojump_clock, w):
    await w.command("ScalePool", name="p", size=4)
    w.run(1)
    assert await whys(w) == ["its agent has not joined yet"] * 4
    w.run(BOOT_S)
    assert await whys(w) == ["the size was set to 4 by hand"] * 4
    w.put(keys.volume(C, "v"), VolumeHome(name="v", instance=w.requests[0]))
    shown = await w.command("ScalePool", name="p", automatic=True, settings={"minimum": 2, "idle_s": 100})
    assert (shown["mode"], shown["size"], shown["settings"]["maximum"]) == ("automatic", None, 3)
    w.run(40)
    assert sorted(await whys(w)) == [
        "it holds volume v",
        *["it is not needed, and is drained in 60 s"] * 2,
        "the pool's minimum is 2",
    ]
    w.run(61)
    w.disconnect(next(it for it in w.machines() if it != w.requests[0]))
    w.run(100)
    assert "its agent is disconnected; it is given up in 500 s" in await whys(w)


async def test_it_says_what_keeps_a_pool_from_growing(autojump_clock, w):
    async def obstacles():
        return (await w.command("ListPools"))["pools"][0]["obstacles"]

    w.service("web", 20)
    w.run(1)
    assert await obstacles() == ["it needs 5 machines, and its maximum is 3"]
    w.boot = lambda _name: inf
    await w.command("ScalePool", name="p", settings={"maximum": 5})
    w.run(JOIN_S + 1)
    assert await obstacles() == [
        "machines failed to start or join 1 time in a row; the next attempt is in 9 s"
    ]
    assert "did not join within 600 s" in await whys(w)
    w.must(Offer((Delete(Kind.PROVIDER.key("p", "s")),)))
    assert "no scheduler has a provider" in (await obstacles())[0]


async def test_an_operator_releases_a_machine_that_is_kept(autojump_clock, w):
    w.lists("m")
    [obstacle] = (await w.command("DescribePool", name="p"))["obstacles"]
    assert "`synod pool release p MACHINE`" in obstacle and "had no record" in (await whys(w))[0]
    with pytest.raises(Failed, match="started no machine x"):
        await w.command("ReleaseFromPool", name="p", machines=["m", "x"], force=True)
    with pytest.raises(Rejected, match="machine m may hold"):
        await w.command("ReleaseFromPool", name="p", machines=["m"])
    w.join("m")
    w.put(keys.volume(C, "v"), VolumeHome(name="v", instance="m"))
    w.run(IDLE_S)
    assert not (await w.command("DescribePool", name="p"))["obstacles"]
    assert (await w.command("ScalePool", name="p", size=0))["obstacles"] == [obstacle]
    w.forced.add("m")
    for _ in range(2):
        await w.command("ReleaseFromPool", name="p", machines=["m"], force=True)
        w.run(1)
    assert w.record("m").has_ended and w.acts() == ["KEEP", "JOIN", "RELEASE"]


async def test_a_machine_is_released_only_when_its_logs_have_been_moved(autojump_clock, w, monkeypatch):
    await w.command("ScalePool", name="p", size=1)
    w.run(BOOT_S + 5)
    [name] = w.machines()
    w.put(keys.instance(C, name), replace(w.state.instance(C, name).record, logs="127.0.0.1:1"))
    invoke = AsyncMock(side_effect=[invalid("no machine stays"), server(STILL_MOVING), {}])
    monkeypatch.setattr(Session, "invoke", invoke)
    with pytest.raises(ApiError, match="no machine stays"):
        await w.command("ReleaseFromPool", name="p", machines=[name])
    assert w.record(name).is_wanted
    await w.command("ReleaseFromPool", name="p", machines=[name])
    assert not w.record(name).is_wanted and invoke.await_count == 3


async def test_an_operator_limits_the_pool_fargate(autojump_clock, w):
    await w.command("ScalePool", name="FARGATE", settings={"maximum": 1})
    with pytest.raises(Rejected, match="only --max"):
        await w.command("ScalePool", name="FARGATE", size=1)
    w.put(Kind.PROVIDER.key("FARGATE", "s"), w.outlook().pool.provider)
    w.service("web", 20, launch_type="FARGATE")
    w.run(2 * BOOT_S)
    assert len(w.machines(pool="FARGATE")) == len(w.requests) == 1


async def test_adding_a_pool_to_a_cluster_conflicts_with_its_deletion_and_has_a_limit(autojump_clock, w):
    deletion = delete_if(Kind.POOL.key("p"), w.state.records(Kind.POOL)["p"].revision)
    await w.command("CreatePool", cluster="default", name="p")
    assert not isinstance(w.offer(deletion), int)
    w.put(keys.cluster(C), Cluster(cluster_name=C, capacity_providers=tuple(map(str, range(LISTED_MAX)))))
    with pytest.raises(Rejected, match=f"at most {LISTED_MAX}"):
        await w.command("CreatePool", name="q")


async def test_creating_and_deleting_keep_the_clusters_strategy_right(autojump_clock, w):
    def listed(cluster):
        record = w.state.cluster(cluster).record
        return record.capacity_providers, [
            it.capacity_provider for it in record.default_capacity_provider_strategy
        ]

    for _ in range(2):
        await w.command("CreatePool", name="q", settings={"maximum": 7})
    assert listed(C) == (("p", "q"), ["p"])
    with pytest.raises(Rejected, match="exists with other settings"):
        await w.command("CreatePool", name="q", settings={"maximum": 8})
    await w.command("CreatePool", cluster="default", name="q")
    assert listed("default") == (("q",), ["q"])
    await w.command("ScalePool", name="q", size=0)
    assert w.notes == ["synod: this also applies to the pool's machines in default"]
    w.service("web", 0, capacity_provider_strategy=items("q"))
    with pytest.raises(Rejected, match="in the strategy of service web"):
        await w.command("DeletePool", name="q")
    assert (await w.command("DeletePool", name="q", force=True))["other_clusters"] == ["default"]
    for operation in ("DeletePool", "ScalePool"):
        with pytest.raises(Failed, match="has no pool q"):
            await w.command(operation, name="q")
    await w.command("DeletePool", cluster="default", name="q")
    assert w.state.cluster("default").record == Cluster(cluster_name="default")
    assert list(w.state.records(Kind.POOL)) == ["p"]


@pytest.mark.parametrize(
    ("params", "error"),
    [
        ({"name": "a/b"}, "is not 1 to 255 letters"),
        ({"name": "Fargate2"}, "cannot begin with"),
        ({"settings": {"minimum": 11}}, "maximum: expected 11 to 10000, got 10"),
        ({"settings": {"target_percent": 0}}, "^targetCapacity: expected 1 to 100, got 0"),
        ({"settings": {"idle_s": "soon"}}, "idleS: expected"),
        ({"settings": {"maximun": 1}}, "did you mean maximum"),
    ],
)
async def test_bad_settings_are_refused(autojump_clock, w, params, error):
    with pytest.raises(Misused, match=error):
        await w.command("CreatePool", **{"name": "q", **params})
    assert "q" not in w.state.records(Kind.POOL)


async def test_decisions_are_events_and_the_reservation_has_a_history(autojump_clock, w):
    start = w.now
    w.service("web", 8)
    w.run(200)
    w.service("web", 4)
    w.run(IDLE_S + 100)
    state, arns = ClusterState(), EcsArns("r", "1")
    events = [it for commit in w.commits for it in fold(state, commit, arns) if it.type is Type.POOL]
    details = [json.loads(it.json)["detail"] for it in events]
    assert [(it["decision"], it["size"], it["needed"], it["desired"]) for it in details] == [
        ("REQUEST", 0, 2, 2),
        *[("JOIN", 2, 2, 2)] * 2,
        ("DRAIN", 2, 1, 1),
        ("RELEASE", 1, 1, 1),
    ]
    row = {
        "type": Type.POOL,
        "time_ms": 0,
        "cluster": C,
        "resource": events[0].resource,
        "json": events[0].json,
    }
    assert f"prod/p            REQUEST {' '.join(details[0]['machines'])}; 8 tasks wait" in line(row)

    source = PoolSource(lambda: w.state, lambda: w.now)
    [metric] = await source.listed()
    points = (await source.read(metric, start - 100, start + 1_000, 100)).points
    assert [(it.time - start, it.minimum, it.maximum) for it in points] == [
        (0, 100, 200),
        (100, 100, 100),
        *[(time, 50, 50) for time in (200, 300, 400)],
        *[(time, 100, 100) for time in (500, 600)],
    ]
