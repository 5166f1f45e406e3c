"""Deleted definitions, services, instances, clusters and secrets are erased: real journal, virtual time."""

import gc
import weakref
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace

import pytest
import trio

from cluster import keys, offers
from cluster.records import (
    LastStatus,
    QueuedRun,
    Schedule,
    ServiceStatus,
    ServiceTask,
    Task,
    TaskDefinition,
    TaskStatus,
    Token,
    VolumeHome,
    VolumeInventory,
)
from cluster.records.jobs import Job, Step
from cluster.records.secrets import StoredSecret
from cluster.secrets import store
from cluster.state import ClusterState
from journal.client import OfferRejected
from journal.offers import Offer, Put, prefix_range
from journal.types import Revision
from synod.api.ecs import deleted
from synod.api.ecs.sweep import SWEPT_MAX, Sweep
from synod.api.secretsmanager.secrets import Erasure
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process
from tests.support.api.rivals import always_two, scheduler_count
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

KEEP_S, INTERVAL_S = 20.0, 2.0
RESOURCES = [{"name": name, "type": "INTEGER", "integerValue": 1024} for name in ("CPU", "MEMORY")]


class Stage:
    def __init__(self, app):
        self.api, self.journal, self.ecs = app.api, app.api.journal, Client(app, "ecs")

    async def register(self, family="app"):
        container = {"name": "main", "image": "private-image", "memory": 8}
        reply = await self.ecs("RegisterTaskDefinition", family=family, containerDefinitions=[container])
        return f"{family}:{reply['taskDefinition']['revision']}"

    async def delete(self, *names):
        for name in names:
            await self.ecs("DeregisterTaskDefinition", taskDefinition=name)
        await self.ecs("DeleteTaskDefinitions", taskDefinitions=list(names))

    async def delete_service(self, name):
        """No scheduler runs here to make it INACTIVE."""
        view = (await self.api.live.latest()).service("c", name)
        inactive = replace(view.service, status=ServiceStatus.INACTIVE, deployments=())
        await self.journal.offer(offers.change_service("c", view.service, inactive, view.desired.revision))

    async def keys(self, prefix):
        return [key.decode() for key, _ in (await self.journal.scan(*prefix_range(prefix))).items]

    async def after_sweeps(self, prefix, seconds=3 * INTERVAL_S):
        await trio.sleep(seconds)
        return await self.keys(prefix)


@pytest.fixture
def staged(tmp_path, rivalry):
    @asynccontextmanager
    async def stage(sweeps=True):
        sweepers = scheduler_count() if sweeps else 0
        settings = {
            "deleted_keep_s": KEEP_S,
            "stopped_keep_s": KEEP_S,
            "token_keep_s": KEEP_S,
            "sweep_interval_s": INTERVAL_S,
        }
        async with (
            world(tmp_path) as here,
            api_process(here, **settings) as one,
            api_process(here, **settings) if sweepers == 2 else nullcontext() as two,
            trio.open_nursery() as nursery,
        ):
            for app in (one, two)[:sweepers]:
                nursery.start_soon(
                    run_controllers, app.api.journal, [Sweep(app.api.settings), Erasure(INTERVAL_S)]
                )
            await Client(one, "ecs")("CreateCluster", clusterName="c")
            yield Stage(one)
            nursery.cancel_scope.cancel()

    return stage


@always_two
async def test_deleted_revisions_go_and_their_numbers_are_never_used_again(staged, autojump_clock):
    async with staged() as it:
        names = [await it.register() for _ in range(4)]
        await it.ecs("DeregisterTaskDefinition", taskDefinition="app:1")
        await it.delete(*names[2:])
        assert await it.after_sweeps(b"taskdef/") == ["taskdef/app/1", "taskdef/app/2", "taskdef/app/4"]
        placeholder = (await it.journal.get(b"taskdef/app/4")).value
        assert b"private-image" not in placeholder
        assert TaskDefinition.unpack(placeholder).revision == 4, "earlier releases count on from it"
        with pytest.raises(Failed, match="Unable to describe"):
            await it.ecs("DescribeTaskDefinition", taskDefinition="app:4")
        assert (await it.ecs("ListTaskDefinitions", status="DELETE_IN_PROGRESS"))["taskDefinitionArns"] == []
        assert await it.register() == "app:5"
        assert await it.after_sweeps(b"taskdef/") == ["taskdef/app/1", "taskdef/app/2", "taskdef/app/5"]


@always_two
async def test_an_erased_family_is_not_listed_and_is_not_written_again(staged, autojump_clock):
    async with staged() as it:
        await it.delete(await it.register())
        await it.after_sweeps(b"")
        revision = await it.journal.revision()
        assert (await it.ecs("ListTaskDefinitionFamilies"))["families"] == []
        await it.after_sweeps(b"")
        assert await it.journal.revision() == revision


async def test_a_registration_from_an_old_state_cannot_take_a_number_that_was_erased(staged, autojump_clock):
    async with staged() as it:
        await it.register()
        stale = (await it.api.live.latest()).fork()
        await it.delete(await it.register())
        await it.register()
        assert "taskdef/app/2" not in await it.after_sweeps(b"taskdef/")
        second = replace(stale.definition("app:1").record, revision=2)
        with pytest.raises(OfferRejected):
            await it.journal.offer(offers.register_task_definition(second, at=stale.revision))


RUN = QueuedRun(task_definition="app:1", count=1)


@pytest.mark.parametrize(
    ("key", "record"),
    [
        (keys.task("c", "i", "t"), Task(task_definition="app:1", cpu=1, memory=1)),
        (keys.queued("c", "run"), RUN),
        (keys.schedule("c", "nightly"), Schedule(expression="rate(1 day)", run=RUN)),
        (keys.job("c", "j"), Job(name="j", steps=(Step(name="a", run=RUN),))),
    ],
    ids=["task", "queued run", "schedule", "job"],
)
async def test_a_definition_stays_while_something_refers_to_it(staged, autojump_clock, key, record):
    async with staged() as it:
        first, _ = await it.register(), await it.register()
        await it.journal.put(key, record.pack())
        await it.delete(first)
        assert "taskdef/app/1" in await it.after_sweeps(b"taskdef/")
        await it.journal.delete(key)
        assert await it.after_sweeps(b"taskdef/") == ["taskdef/app/2"]


async def test_a_service_keeps_its_definition_and_is_described_for_a_while_after_its_deletion(
    staged, autojump_clock
):
    async with staged() as it:
        first, _ = await it.register(), await it.register()
        await it.ecs("CreateService", cluster="c", serviceName="web", taskDefinition=first, desiredCount=0)
        await it.delete(first)
        assert "taskdef/app/1" in await it.after_sweeps(b"taskdef/", 2 * KEEP_S)
        await it.delete_service("web")
        assert await it.after_sweeps(b"taskdef/", KEEP_S - 1) == ["taskdef/app/2"]
        described = await it.ecs("DescribeServices", cluster="c", services=["web"])
        assert described["services"][0]["status"] == "INACTIVE"
        assert await it.after_sweeps(b"cluster/") == ["cluster/c"]


@pytest.mark.parametrize(
    ("key", "record"),
    [
        (keys.service_task("c", "web", "t"), ServiceTask(instance="i", deployment="d")),
        (keys.task("c", "i", "t"), Task(task_definition="app:1", cpu=1, memory=1, group="service:web")),
    ],
    ids=["index", "task"],
)
async def test_a_deleted_service_stays_while_it_has_tasks(staged, autojump_clock, key, record):
    async with staged() as it:
        definition = await it.register()
        await it.ecs(
            "CreateService", cluster="c", serviceName="web", taskDefinition=definition, desiredCount=0
        )
        await it.journal.put(key, record.pack())
        await it.delete_service("web")
        assert "cluster/c/service/web" in await it.after_sweeps(b"cluster/", 2 * KEEP_S)


@always_two
async def test_tasks_go_then_their_instance_then_the_cluster_and_memory_holds_none_of_it(
    staged, autojump_clock
):
    async with staged() as it:
        reply = await it.ecs("RegisterContainerInstance", cluster="c", totalResources=RESOURCES)
        instance = reply["containerInstance"]["containerInstanceArn"]
        await it.ecs("RunTask", cluster="c", taskDefinition=await it.register())
        await it.ecs("DeregisterContainerInstance", cluster="c", containerInstance=instance, force=True)
        await it.ecs("DeleteCluster", cluster="c")
        await it.ecs("CreateCluster", clusterName="empty-but-active")
        for token in await it.keys(b"cluster/c/token/"):
            await it.journal.delete(token.encode())
        stages = []
        for _ in range(4 * int(KEEP_S)):
            kinds = {[*key.split("/"), "cluster"][2] for key in await it.after_sweeps(b"cluster/c", 1)}
            stages.append(sorted(kinds & {"cluster", "instance", "task"}) if kinds else [])
        order = [stage for before, stage in zip([None, *stages], stages, strict=False) if stage != before]
        assert order == [["cluster", "instance", "task"], ["cluster", "instance"], ["cluster"], []]
        assert await it.keys(b"cluster/") == ["cluster/empty-but-active"]
        assert (await it.api.live.latest()).cluster_names() == ["empty-but-active"]


async def test_an_instance_stays_while_a_volume_is_pinned_to_it(staged, autojump_clock):
    async with staged() as it:
        reply = await it.ecs("RegisterContainerInstance", cluster="c", totalResources=RESOURCES)
        instance = reply["containerInstance"]["containerInstanceArn"].rpartition("/")[2]
        await it.journal.put(keys.inventory("c", instance), VolumeInventory().pack())
        await it.journal.put(keys.volume("c", "data"), VolumeHome(name="data", instance=instance).pack())
        await it.ecs("DeregisterContainerInstance", cluster="c", containerInstance=instance)
        assert await it.after_sweeps(keys.instance("c", instance), 2 * KEEP_S)
        await it.journal.delete(keys.volume("c", "data"))
        assert await it.after_sweeps(b"cluster/", 2 * KEEP_S) == ["cluster/c"]


@pytest.mark.parametrize("meanwhile", ["created again", "given a record"])
async def test_a_cluster_that_changes_under_the_sweep_is_not_erased(staged, autojump_clock, meanwhile):
    async with staged(sweeps=False) as it:
        await it.ecs("DeleteCluster", cluster="c")
        (unused,) = deleted.unused(await it.api.live.latest(), "c")
        offer = unused.erase()
        if meanwhile == "created again":
            await it.ecs("CreateCluster", clusterName="c")
        else:
            await it.journal.put(keys.queued("c", "run"), RUN.pack())
        with pytest.raises(OfferRejected):
            await it.journal.offer(offer)


def test_the_grace_period_starts_again_when_a_record_changes_or_is_used():
    grace = deleted.GracePeriod(10)
    first, second = (deleted.Unused(b"k", Revision(number), lambda: Offer(())) for number in (1, 2))
    steps = [([first], 0), ([second], 10), ([], 15), ([second], 20), ([second], 29), ([second], 30)]
    assert [grace.expired(*step) for step in steps] == [[], [], [], [], [], [second]]


async def test_what_a_wrong_clock_dated_in_the_future_is_erased_too(staged, autojump_clock):
    async with staged() as it:
        await it.delete(await it.register())
        await it.register()
        definition = (await it.api.live.latest()).definition("app:1").record
        records = {
            keys.task_definition("app:1"): replace(definition, delete_requested_at=1e9),
            keys.token("c", "t"): Token(request="r", created_at=1e9),
            keys.task("c", "gone", "t"): Task(task_definition="other:1", cpu=1, memory=1),
            keys.status("c", "gone", "t"): TaskStatus(last_status=LastStatus.STOPPED, stopped_at=1e9),
        }
        await it.journal.offer(Offer(tuple(Put(key, record.pack()) for key, record in records.items())))
        assert await it.after_sweeps(b"taskdef/") == ["taskdef/app/2"]
        assert len(await it.keys(b"cluster/c/")) >= 3, "a token and a task are kept for their usual time"
        await trio.sleep(2 * KEEP_S)
        assert not any([await it.journal.get(key) for key in records])


async def test_one_sweep_erases_more_than_a_batch(staged, autojump_clock):
    async with staged(sweeps=False) as it:
        await it.delete(await it.register())
        record = (await it.api.live.latest()).definition("app:1").record
        copies = (replace(record, revision=number) for number in range(2, SWEPT_MAX + 50))
        await it.journal.offer_many([offers.register_task_definition(copy) for copy in copies])
        await trio.sleep(2 * INTERVAL_S)
        with trio.move_on_after(INTERVAL_S / 2):
            await run_controllers(it.journal, [Sweep(it.api.settings)])
        assert await it.keys(b"taskdef/") == [f"taskdef/app/{SWEPT_MAX + 49}"]


def test_the_state_keeps_no_deleted_record_alive():
    state, key = ClusterState(), keys.task("c", "i", "t")
    value = Task(task_definition="only-here:1", cpu=1, memory=1).pack()
    state.load([(key, value, 1), (keys.task("c", "i", "u"), value, 1)], 1)
    assert state.task("c", "t").task is state.task("c", "u").task, "equal records are shared"
    record = weakref.ref(state.task("c", "t").task)
    state.load([], 2)
    gc.collect()
    assert record() is None


async def test_a_secret_is_erased_on_its_deletion_date_unless_it_was_restored(
    staged, autojump_clock, monkeypatch
):
    monkeypatch.setattr("cluster.controller.scan.PAGE_KEYS_MAX", 1)
    async with staged() as it:
        now = trio.current_time()
        for name, goes_at in (("kept", None), ("soon", now + 20), ("later", now + 9e9), ("also", now + 20)):
            key, secret = keys.secret(name), StoredSecret(name=name, goes_at=goes_at)
            await it.journal.offer(Offer((Put(key, secret.pack()), Put(keys.sealed(key, "1"), b"sealed"))))
        await it.journal.put(keys.secret("unreadable"), b"of a later version")
        assert len(await it.after_sweeps(b"secret/", 19)) == 9
        stay = [keys.secret(name) for name in ("kept", "later")]
        expected = [*stay, *(keys.sealed(key, "1") for key in stay), keys.secret("unreadable")]
        assert await it.after_sweeps(b"secret/") == sorted(key.decode() for key in expected)
        erasure = store.erasure(stay[1], (await it.journal.get(stay[1])).mod)
        await it.journal.put(stay[1], StoredSecret(name="later").pack())
        with pytest.raises(OfferRejected):
            await it.journal.offer(erasure)
