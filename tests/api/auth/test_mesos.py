"""The Mesos master's calls and paths, by every kind of user, in a cluster that teams share."""

from dataclasses import replace

import pytest
import trio

from cluster.offers import frameworks
from journal.errors import JournalError
from synod.api.auth.limits import Shares
from synod.api.mesos import calls, streams, tools
from synod.server.mesos import UNAVAILABLE_DELAY_S
from tests.agent.world import CLUSTER
from tests.harness.sets import in_ci
from tests.support.api.mesos import accept, statuses, task_info, value
from tests.support.api.mesos_master import DOCKER, OTHERS, master, next_event

pytestmark = pytest.mark.slow

CALLERS = ("unsigned", "stranger", *OTHERS, "zebra", "owner", "data", "admin")


async def admitted(ask):
    """Return the callers that a request is not refused to."""
    found = {caller: (await ask(caller)).status for caller in CALLERS}
    assert max(found.values()) < 500, found
    return {caller for caller, status in found.items() if status not in (401, 403)}


async def test_who_may_subscribe_and_who_is_charged(tmp_path, autojump_clock):
    async with master(tmp_path, agents="a") as it:
        assert await admitted(it.try_subscribe) == {"colleague", "data", "zebra", "owner", "admin", "limited"}
        assert await admitted(lambda who: it.try_subscribe(who, role="data")) == {
            "colleague",
            "data",
            "admin",
        }
        for caller, role, expected in [
            ("data", "*", ("data", True)),
            ("data", "no-team", ("data", True)),
            ("both", "zebra", ("zebra", True)),
            ("admin", "data", ("data", False)),
            ("owner", "no-team", ("", False)),
        ]:
            record = it.record(await it.subscribe(caller, role=role))
            assert (record.team, record.confined, record.owner) == (*expected, caller)


@pytest.mark.parametrize("owner", in_ci(1, ["data", "admin"]))
async def test_only_its_own_user_makes_a_frameworks_calls(tmp_path, autojump_clock, owner):
    async with master(tmp_path, agents="a") as it:
        framework = await it.subscribe(owner, role="data")
        for kind in (kind for kind in calls._NAMES if kind not in ("SUBSCRIBE", "TEARDOWN")):
            assert await admitted(lambda who, kind=kind: it.call(who, framework, kind)) == {owner}, kind
        assert (await it.call("colleague", framework, "TEARDOWN")).status == 403
        assert await admitted(lambda who: it.try_subscribe(who, id=value(framework[0]), role="data")) == {
            owner
        }


async def test_no_tenant_takes_over_an_unconfined_framework_from_before_there_were_users(
    tmp_path, autojump_clock
):
    async with master(tmp_path, agents="a") as it:
        framework = await it.subscribe("admin", role="data")
        ownerless = replace(it.record(framework), owner="")
        await it.shared.here.journal.offer(
            frameworks.put_framework(it.shared.state, CLUSTER, framework[0], ownerless)
        )
        assert await admitted(lambda who: it.call(who, framework, "REVIVE")) == {"admin", "limited"}


async def test_a_call_does_not_outlast_its_subscription(tmp_path, autojump_clock, monkeypatch):
    def after_moving(handler):
        async def late(call):
            moved.append(await it.subscribe("admin", id=value(call.id)))
            await handler(call)

        return late

    monkeypatch.setattr(calls, "_HANDLERS", {kind: after_moving(it) for kind, it in calls._HANDLERS.items()})
    async with master(tmp_path, agents="a") as it:
        moved = [await it.subscribe("admin")]
        name, offer = moved[0][0], await it.hold(moved[0])
        await it.call("admin", moved[-1], "ACCEPT", accept([offer], [task_info("t", mem=32)]))
        await it.call("admin", moved[-1], "UPDATE_FRAMEWORK", {"framework_info": {"name": "stale"}})
        await it.call("admin", moved[-1], "SUPPRESS")
        state = await it.shared.app.api.live.latest()
        assert len(moved) == 4 and not frameworks.launched_task(state, CLUSTER, name, "t")
        assert state.resource_offers(CLUSTER)[name], "it is the new subscription's"
        assert not frameworks.subscription_of(state, CLUSTER, name).record.suppressed
        assert it.record(moved[-1]).name == "of-admin"


async def test_a_launch_needs_what_run_task_needs(tmp_path, autojump_clock):
    async with master(tmp_path, agents="a") as it:
        await it.shared.define("data-role", taskRoleArn="arn:aws:iam::123456789012:role/admin")
        await it.shared.define("free")
        privileged = {"docker": {**DOCKER["docker"], "privileged": True}}
        tenant, limited, owner = [await it.subscribe(caller) for caller in ("data", "limited", "owner")]
        for caller, framework, task, why in [
            ("data", tenant, task_info("a", "zebra-f:1"), "ecs:RunTask"),
            ("data", tenant, task_info("b", "data-role:1"), "iam:PassRole"),
            ("data", tenant, task_info("c", container=privileged), "cannot use privileged"),
            ("data", tenant, task_info("d", {"value": "x", "user": "root"}), "cannot use user 'root'"),
            ("limited", limited, task_info("e"), "ecs:RegisterTaskDefinition"),
        ]:
            status = await it.launch(caller, framework, task)
            assert status["reason"] == "REASON_TASK_UNAUTHORIZED" and why in status["message"]
        assert not it.shared.state.tasks(CLUSTER) and not it.shared.state.room_held(CLUSTER)

        assert await it.launch("data", tenant, task_info("f", container=DOCKER)) is None
        assert await it.launch("data", tenant, task_info("g", "data-f:1")) is None
        assert await it.launch("owner", owner, task_info("h", container=privileged)) is None
        assert await it.launch("limited", limited, task_info("i", "free:1")) is None
        assert (await it.call("limited", limited, "KILL", {"task_id": value("i")})).status == 403
        assert (await it.call("limited", limited, "TEARDOWN")).status == 403
        assert (await it.call("data", tenant, "KILL", {"task_id": value("f")})).status == 202


async def test_tools_show_and_tear_down_only_what_is_the_callers(tmp_path, autojump_clock):
    async with master(tmp_path, agents="a") as it:
        framework = await it.subscribe("data", role="data")
        await it.launch("data", framework, task_info("t", container=DOCKER))
        members = {"reader", "colleague", "owner", "data", "admin"}
        for name in ("state", "state-summary", "frameworks", "tasks", "roles", "slaves"):
            assert await admitted(lambda who, name=name: it.ask(who, "GET", f"/{name}")) == {
                *members,
                "zebra",
            }
            shown = {
                who
                for who in CALLERS
                if framework[0].encode() in (await it.ask(who, "GET", f"/master/{name}")).body
            }
            assert shown == (members if name != "slaves" else set()), name
        for path in tools.PUBLIC:
            assert await admitted(lambda who, path=path: it.ask(who, "GET", path)) == set(CALLERS)
        body = f"frameworkId={framework[0]}".encode()
        assert await admitted(lambda who: it.ask(who, "POST", "/teardown", body)) == members - {"reader"}
        assert it.record(framework).removed_at is not None


@pytest.mark.parametrize("failure", [JournalError("no leader"), trio.TooSlowError()])
async def test_whatever_keeps_a_master_from_the_journal_is_a_late_503(
    tmp_path, autojump_clock, monkeypatch, failure
):
    def fail(*_, **__):
        raise failure

    async with master(tmp_path, agents="a") as it:
        monkeypatch.setattr(streams.Streams, "open", fail)
        began = trio.current_time()
        assert (await it.try_subscribe("admin")).status == 503
        assert trio.current_time() >= began + UNAVAILABLE_DELAY_S


async def test_answers_that_a_framework_owes_do_not_count_against_its_users_rate(tmp_path, autojump_clock):
    async with master(tmp_path, agents="a") as it:
        framework = await it.subscribe("admin")
        await it.shared.define("f")
        assert await it.launch("admin", framework, task_info("t", "f:1")) is None
        while not (sent := statuses([await next_event(framework[1])])):
            pass
        answers = [
            ("ACKNOWLEDGE", {name: sent[0][name] for name in ("agent_id", "task_id", "uuid")}),
            ("DECLINE", {"offer_ids": [value(await it.hold(framework))]}),
            ("ACCEPT", {"offer_ids": [value(await it.hold(framework))]}),
        ]
        launching = accept([await it.hold(framework)], [task_info("u", "f:1")])
        it.shared.app.gate._shares = Shares(0.001, 1, 64)
        assert [(await it.call("admin", framework, "REVIVE")).status for _ in "12"] == [202, 429]
        assert (await it.call("admin", framework, "ACCEPT", launching)).status == 429
        for kind, body in answers:  # a repetition is not owed
            assert [(await it.call("admin", framework, kind, body)).status for _ in "12"] == [202, 429], kind


@pytest.mark.parametrize("count", in_ci(1, [100, 300]))
async def test_a_burst_of_calls_waits_for_its_turn_instead_of_being_refused(count, tmp_path, autojump_clock):
    async with master(tmp_path, agents="a") as it:
        framework, answers = await it.subscribe("admin"), []
        it.shared.app.gate._shares = Shares(1e6, 10**6, it.shared.app.api.settings.user_inflight_max)

        async def reconcile():
            answers.append((await it.call("admin", framework, "RECONCILE", {"tasks": []})).status)

        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(reconcile)
        assert answers == [202] * count


async def test_heartbeats_and_the_limit_of_streams(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_MAX", 1)
    async with master(tmp_path, agents="a") as it:
        framework = await it.subscribe("admin")
        began = trio.current_time()
        assert [(await next_event(framework[1]))["type"] for _ in range(3)] == ["HEARTBEAT"] * 3
        assert trio.current_time() - began == pytest.approx(2 * streams.HEARTBEAT_S)
        began = trio.current_time()
        assert (await it.try_subscribe("admin")).status == 503
        assert trio.current_time() - began >= UNAVAILABLE_DELAY_S
        await framework[1].stream.aclose()
        await it.shared.until(lambda _: it.record(framework).disconnected_at is not None)
        await trio.sleep(1)
        unread = await it.try_subscribe("admin")
        await trio.sleep(streams.BEGIN_S + 1)
        assert unread.status == (await it.try_subscribe("admin")).status == 200
