"""A master decodes other schedulers' tasks only where it needs them, and never all at once."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from cluster import offers
from cluster.feed import share
from cluster.keys import Kind
from cluster.records import ConstraintType, ContainerDefinition, PlacementConstraint, TaskDefinition, task_of
from cluster.state.deferred import Deferred
from synod.api.core.live import LiveState
from synod.api.core.ports import port
from synod.api.mesos.streams import Streams
from synod.server.mesos import dialect
from tests.agent.world import CLUSTER
from tests.support.api.mesos import task_info, value
from tests.support.api.mesos_master import master

LOOKS_AT_TASKS = TaskDefinition(
    family="shy",
    revision=1,
    cpu=10,
    memory=32,
    container_definitions=(ContainerDefinition(name="main", command=("true",)),),
    placement_constraints=(
        PlacementConstraint(type=ConstraintType.MEMBER_OF, expression="runningTasksCount < 9"),
    ),
)


@asynccontextmanager
async def lazy_master(path, monkeypatch):
    """With another scheduler's task. Fails if a question decodes what has been deferred in one step."""
    at_once, take = [], Deferred.take_kinds
    monkeypatch.setattr(Deferred, "take_kinds", lambda *args: at_once.append(take(*args)) or at_once[-1])
    async with master(path) as it, share(it.shared.here.journal, lazy=True) as feed:
        journal, instance = it.shared.here.journal, feed.state.instance_ids(CLUSTER)[1]
        at = await journal.offer(offers.register_task_definition(LOOKS_AT_TASKS))
        await journal.offer(
            offers.place(CLUSTER, instance, "other", task_of(LOOKS_AT_TASKS, created_at=0), at=at)
        )
        api = replace(it.shared.app.api, live=LiveState(journal, feed))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(api.live.run)
            it.shared.app = replace(it.shared.app, api=api)
            it.respond = port(
                it.shared.app, dialect(CLUSTER, Streams(api, feed, CLUSTER, trio.Event(), nursery))
            )
            yield it, feed.state
            nursery.cancel_scope.cancel()
    assert not any(at_once)


async def test_a_launch_needs_other_tasks_only_for_a_constraint(tmp_path, autojump_clock, monkeypatch):
    async with lazy_master(tmp_path, monkeypatch) as (it, state):
        framework = await it.subscribe("admin")
        assert await it.launch("admin", framework, task_info("plain")) is None
        assert Kind.TASK in state._tables.deferred.kinds
        assert await it.launch("admin", framework, task_info("shy", LOOKS_AT_TASKS.name)) is None
        assert not state._tables.deferred.kinds


@pytest.mark.parametrize("kind", ["SUBSCRIBE", "UPDATE_FRAMEWORK"])
async def test_a_framework_that_changes_its_team_has_them_decoded_in_steps(
    tmp_path, autojump_clock, monkeypatch, kind
):
    async with lazy_master(tmp_path, monkeypatch) as (it, state):
        framework = await it.subscribe("admin", role="later")
        await it.shared.quota("later")
        info = {"name": "moved", "role": "later", "id": value(framework[0])}
        assert (await it.call("admin", framework, kind, {"framework_info": info})).status == 200
        assert it.record(framework).team == "later"
        assert not state._tables.deferred.kinds


@pytest.mark.parametrize(
    "path", ["/state", "/files/debug", "/files/browse?path=%2Fframeworks%2Ff%2Fexecutors%2Fe%2Fruns%2Flatest"]
)
async def test_a_listing_decodes_them_in_steps(tmp_path, autojump_clock, monkeypatch, path):
    async with lazy_master(tmp_path, monkeypatch) as (it, state):
        assert (await it.ask("admin", "GET", path)).status in (200, 404)
        assert not state._tables.deferred.kinds
