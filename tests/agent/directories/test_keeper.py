"""A keeper whose shared file system hangs, or whose own store is full."""

import os
import threading
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import memory_stream_pair

from agent.client.reach import AgentAway, reach
from agent.directories.archives import MIB, Tree, pack, pack_trees
from agent.directories.collector import Collector
from agent.directories.copies import CopyServer
from agent.directories.fetcher import Fetcher
from agent.directories.keeper import DirectoryKeeper
from agent.directories.model import Archive, ArchiveRequest, Content, Source
from agent.directories.serve import ArchiveServer
from agent.directories.shared import THREADS, SharedStore
from agent.directories.sources import Sources
from agent.directories.store import Full
from agent.docker.api import DockerApi
from agent.host import job_directories
from agent.host.job_directories import create_home
from agent.host.room import spare_bytes
from agent.store.blobs import OverQuota, Owner
from agent.store.client import Away
from agent.store.keeper import SHUNNED_S, BundleKeeper
from agent.volumes.channel import Channel
from cluster import keys
from cluster.records import (
    Attribute,
    ContainerInstance,
    ContainerStatus,
    LastStatus,
    StopCode,
    TaskOverride,
    TaskStatus,
)
from cluster.records.jobs import JobState, Outcome
from cluster.records.tasks import JobTask
from cluster.storage.bundles import KEEPS_FILES
from journal.program.logs import get_logger
from tests.agent.directories.driven import CLUSTER
from tests.agent.directories.test_records import record, submit
from tests.agent.world import world
from tests.support.agent.processes import local_task
from tests.support.agent.stores import local_store
from tests.support.waiting import DEADLINE_S, eventually

ARCHIVE = Archive("j", "a", 0, 1, Content.OUTPUT)
STOPPED = TaskStatus(last_status=LastStatus.STOPPED)


class Mount:
    """Every access blocks while ``answers`` is clear."""

    def __init__(self, path):
        self.path, self.answers, self.blocked = path, threading.Event(), 0
        self.answers.set()

    def __call__(self):
        self.blocked += not self.answers.is_set()
        assert self.answers.wait(2 * DEADLINE_S)
        return self.path


@pytest.fixture
def mount(tmp_path):
    yield (mount := Mount(tmp_path / "shared"))
    mount.answers.set()


@asynccontextmanager
async def keeping(folder, shared=None, *, wait_s=0.0, kept_max=100 * MIB):
    async with world(folder) as here, trio.open_nursery() as nursery:
        store, log = local_store(folder / "jobs", kept_max), get_logger()
        (scratch := folder / "scratch").mkdir()
        await submit(here.journal)
        yield (
            here.journal,
            DirectoryKeeper(
                task_folder=lambda task: (folder / task).mkdir(exist_ok=True) or folder / task,
                sources=Sources(here.journal, CLUSTER),
                fetcher=Fetcher(
                    here.journal, CLUSTER, "me", None, store, shared, scratch, wait_s=wait_s, bytes_max=MIB
                ),
                store=store,
                shared=shared,
                bytes_max=MIB,
                links_inputs=True,
                is_stopping=lambda _task: False,
                make_room=Collector(here.journal, CLUSTER, store, log).make_room,
                owner=AsyncMock(return_value=Owner()),
                free_quota=AsyncMock(),
                tell=Mock(),
                finished=Mock(),
                nursery=nursery,
                log=log,
            ),
        )


def task(index=0, **fields):
    local = local_task("true", task=f"t{index}")
    job = JobTask(job="j", step="b", index=index, attempt=1, directories=True, **fields)
    return replace(local, task=replace(local.task, job=job))


async def share_and_hang(journal, shared, mount, folder):
    (made := folder / "made").mkdir()
    (made / "f").write_bytes(b"42" * MIB)
    size = shared.save(ARCHIVE, partial(pack, made, bytes_max=2 * MIB, tick=lambda: None))
    await record(journal, 0, 1, Outcome.SUCCEEDED, output_bytes=size)
    mount.answers.clear()


async def test_a_task_stops_while_its_inputs_hang(tmp_path, mount):
    shared, local = SharedStore(mount, wait_s=10 * DEADLINE_S), task(inputs=("a",))
    async with keeping(tmp_path, shared) as (journal, keeper):
        await share_and_hang(journal, shared, mount, tmp_path)
        keeper.nursery.start_soon(keeper.provide, local)
        await eventually(lambda: mount.blocked)
        assert keeper.is_fetching_for(local.id)
        assert await eventually(lambda: keeper.finish(local, STOPPED)) == STOPPED
        assert not shared.is_hung, "a cancelled call is not overdue yet"


async def test_inputs_on_a_hung_mount_are_lost_after_the_wait(tmp_path, mount):
    shared = SharedStore(mount, wait_s=0.1)
    async with keeping(tmp_path, shared) as (journal, keeper):
        await share_and_hang(journal, shared, mount, tmp_path)
        problem = await keeper.provide(task(inputs=("a",)))
        assert "the output of a[0] is lost: the shared file system does not answer" in problem


async def test_inputs_are_not_lost_if_the_mount_answers_within_the_wait(tmp_path, mount):
    shared = SharedStore(mount, wait_s=0.1)

    async def recover():
        await eventually(lambda: shared.is_hung)
        mount.answers.set()

    async with keeping(tmp_path, shared, wait_s=DEADLINE_S) as (journal, keeper):
        await share_and_hang(journal, shared, mount, tmp_path)
        keeper.nursery.start_soon(recover)
        assert await keeper.provide(task(inputs=("a",))) == ""
    assert (tmp_path / "t0/.job/inputs/a/0/f").read_bytes() == b"42" * MIB


async def test_a_hung_mount_takes_few_threads_and_is_used_again_when_it_answers(tmp_path, mount):
    shared = SharedStore(mount, wait_s=0.2)
    save = partial(shared.call, partial(shared.save, ARCHIVE, lambda file: file.write(b"x")), 1)

    async def refused(act):
        with pytest.raises(OSError, match="does not answer"):
            await act()

    mount.answers.clear()
    async with trio.open_nursery() as nursery:
        for _ in range(3 * THREADS):
            nursery.start_soon(refused, save)
            nursery.start_soon(refused, Collector(Mock(), CLUSTER, shared, get_logger()).collect)
    assert mount.blocked <= 2 * THREADS

    # Another agent is not told that the archive is missing.
    server = ArchiveServer(
        Mock(),
        CLUSTER,
        [local_store(tmp_path, 1)],
        shared,
        Mock(),
        secure=False,
        sources=Mock(),
        on_damage=Mock(),
    )
    ours, theirs = memory_stream_pair()
    asked = ArchiveRequest.of(CLUSTER, [Source(ARCHIVE, "me", 1)])
    await server._serve(asked, Mock(), Channel(theirs, frozenset()))
    await theirs.aclose()
    assert await ours.receive_some() == b""

    mount.answers.set()
    shared.wait_s = DEADLINE_S
    await eventually(lambda: not shared.is_hung)
    assert await save() == 1


async def test_tasks_that_end_together_all_get_room_in_a_full_store(tmp_path):
    size, tasks = 100_000, [task(index) for index in range(8)]
    exited = replace(
        STOPPED, containers=(ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=0),)
    )
    async with keeping(tmp_path, kept_max=10 * size) as (journal, keeper):
        for number in range(10):
            await submit(journal, f"old-{number}", state=JobState.SUCCEEDED, ended_at=1.0)
            keeper.store.save(ARCHIVE._replace(job=f"old-{number}"), lambda file: file.write(bytes(size)))
        for local in tasks:
            output = job_directories.create(local, keeper.task_folder(local.id))["output"]
            await trio.Path(output, "f").write_bytes(bytes(size - 5000))
        await eventually(lambda: all([keeper.finish(local, exited) for local in tasks]))  # noqa: C419
        assert [keeper.finish(local, exited).containers[0].reason for local in tasks] == [None] * 8


async def reason_after_saving(keeper, local, size):
    main = ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=0)
    output = job_directories.create(local, keeper.task_folder(local.id))["output"]
    await trio.Path(output, "f").write_bytes(bytes(size))
    finish = partial(keeper.finish, local, replace(STOPPED, containers=(main,)))
    await eventually(lambda: finish() and not os.path.lexists(output))
    return finish().containers[0].reason


def disk_of(folder, free_mib):
    """Of 28 MiB, the agent wants 19.25 free, and 3.5 are allowed regardless."""
    # Only outputs are looked into: an ended task's other directories may be going at this moment.
    files = [*folder.glob("jobs/*/*/*"), *folder.glob("t*/.job/output/f")]
    return Mock(free=free_mib * MIB - sum(file.stat().st_size for file in files), total=28 * MIB)


@pytest.mark.parametrize(("free_mib", "saved"), [(26, 6), (12.9, 3)])
async def test_outputs_do_not_fill_a_disk_and_ended_jobs_give_way(tmp_path, monkeypatch, free_mib, saved):
    monkeypatch.setattr("shutil.disk_usage", lambda _path: disk_of(tmp_path, free_mib))
    async with keeping(tmp_path) as (journal, keeper):
        await submit(journal, "old", state=JobState.SUCCEEDED, ended_at=1.0)
        keeper.store.save(ARCHIVE._replace(job="old"), lambda file: file.write(bytes(MIB)))
        reasons = [await reason_after_saving(keeper, task(index), MIB) for index in range(saved + 1)]
        assert reasons[:-1] == [None] * saved and "disk is nearly full" in reasons[-1]
        assert keeper.store.jobs() == ["j"]


async def test_room_is_made_once_although_the_collector_passes_during_the_save(tmp_path, monkeypatch):
    async with keeping(tmp_path) as (journal, keeper):
        for number in range(16):
            await submit(journal, f"old{number}", state=JobState.SUCCEEDED, ended_at=1.0 + number)
            keeper.store.save(ARCHIVE._replace(job=f"old{number}"), lambda file: file.write(bytes(MIB // 2)))

        def pack_beside_collector(*arguments, **options):
            keeper.store.collected()
            return pack_trees(*arguments, **options)

        monkeypatch.setattr("shutil.disk_usage", lambda _path: disk_of(tmp_path, 25))
        monkeypatch.setattr("agent.directories.keeper.pack_trees", pack_beside_collector)
        assert await reason_after_saving(replace(keeper, bytes_max=9 * MIB), task(), 4 * MIB) is None
        assert len({*keeper.store.jobs()} - {"j"}) == 14


async def test_an_output_over_the_claim_is_not_saved(tmp_path):
    local = replace(task(), task=replace(task().task, overrides=TaskOverride(disk=1)))
    async with keeping(tmp_path) as (_journal, keeper):
        reason = await reason_after_saving(replace(keeper, bytes_max=9 * MIB), local, 2 * MIB)
        assert "over the task's disk limit of 1 MiB" in reason and not keeper.store.used


async def test_a_checkpoint_is_not_saved_into_the_journals_reserve(tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _path: Mock(free=100 * MIB, total=10_000 * MIB))
    (tmp_path / "checkpoint").mkdir()
    (tmp_path / "checkpoint" / "f").write_bytes(bytes(2 * MIB))
    async with keeping(tmp_path) as (_journal, keeper):
        with pytest.raises(OSError, match="disk is nearly full"):
            await keeper._store(ARCHIVE, [Tree(tmp_path / "checkpoint")], Mock(), 9 * MIB)
        assert keeper.store.used == 0


@pytest.mark.parametrize("is_unpacked", [False, True])
async def test_inputs_are_not_copied_into_the_journals_reserve(tmp_path, mount, monkeypatch, is_unpacked):
    shared = SharedStore(mount, wait_s=DEADLINE_S)
    async with keeping(tmp_path, shared) as (journal, keeper):
        await share_and_hang(journal, shared, mount, tmp_path)
        mount.answers.set()
        if is_unpacked:
            assert await keeper.provide(task(1, inputs=("a",))) == ""
            keeper.links_inputs = False
        monkeypatch.setattr("shutil.disk_usage", lambda _path: Mock(free=100 * MIB, total=10_000 * MIB))
        assert "disk is nearly full" in await keeper.provide(task(inputs=("a",)))


async def test_room_in_a_quota_is_made_again_when_another_task_has_taken_it(tmp_path):
    (tmp_path / "output").mkdir()
    async with keeping(tmp_path) as (_journal, keeper):
        over = OverQuota(Owner("lab", 1), 5, 1, 1)
        keeper.store.save, keeper.free_quota = (
            Mock(side_effect=[over, over, 5, over]),
            AsyncMock(return_value=True),
        )
        assert await keeper._store(ARCHIVE, [Tree(tmp_path / "output")], Mock(), MIB) == 5
        keeper.free_quota.return_value = False
        with pytest.raises(OverQuota):
            await keeper._store(ARCHIVE, [Tree(tmp_path / "output")], Mock(), MIB)


async def finished(keeper, local, code, runtime_id="1", **files):
    """Return the report of a task that has written files of these sizes."""
    home = create_home(keeper.task_folder(local.id))
    for path, size in files.items():
        (home / path).parent.mkdir(parents=True, exist_ok=True)
        (home / path).write_bytes(bytes(size))
    status = TaskStatus(
        last_status=LastStatus.STOPPED,
        stop_code=StopCode.ESSENTIAL_CONTAINER_EXITED,
        containers=(
            ContainerStatus(
                name="main", last_status=LastStatus.STOPPED, exit_code=code, runtime_id=runtime_id
            ),
        ),
    )
    return await eventually(lambda: keeper.finish(local, status))


async def test_a_failed_tasks_files_displace_nothing(tmp_path):
    async with keeping(tmp_path, kept_max=1) as (_journal, keeper):
        keeper.make_room = AsyncMock(return_value=False)
        status = await finished(keeper, task(), 3, **{"output/f": 1})
        assert (status.exit_code, status.containers[0].reason, status.output_bytes) == (3, None, None)
        assert "its files are not kept" in status.not_kept and not keeper.make_room.called


async def test_a_tagged_directory_that_makes_an_output_too_large_is_named_instead(tmp_path):
    async with keeping(tmp_path) as (_journal, keeper):
        files = {"output/f": 900_000, "files/target/CACHEDIR.TAG": 400_000}
        status = await finished(keeper, task(), 0, **files)
        assert status.output_bytes and (status.stopped_reason, status.left_out) == (None, "'target'")


async def test_a_container_whose_files_cannot_be_read_from_its_engine_runs_again(tmp_path):
    async with keeping(tmp_path) as (_journal, keeper), DockerApi(tmp_path / "gone.sock") as engine:
        keeper.engine = engine
        assert (await finished(keeper, replace(task(), runtime="docker"), 0)).was_interrupted


async def test_a_container_that_was_never_created_is_not_read(tmp_path):
    async with keeping(tmp_path) as (_journal, keeper), DockerApi(tmp_path / "gone.sock") as engine:
        keeper.engine = engine
        status = await finished(keeper, replace(task(), runtime="docker"), 1, runtime_id=None)
        assert not status.not_kept


async def test_a_container_whose_files_take_too_long_to_read_has_failed(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.directories.containers.COPY_S_MAX", 0)
    async with keeping(tmp_path) as (_journal, keeper):
        keeper.engine = Mock(inspect=lambda _name: trio.Event().wait())
        status = await finished(keeper, replace(task(), runtime="docker"), 0)
        assert "took over 0 s" in status.containers[0].reason and not status.was_interrupted


async def test_expired_data_is_no_credit_when_the_disk_is_low_later(tmp_path, monkeypatch):
    async with keeping(tmp_path) as (_journal, keeper):
        keeper.store.save(ARCHIVE._replace(job="expired"), lambda file: file.write(bytes(5 * MIB)))
        monkeypatch.setattr("shutil.disk_usage", lambda _path: Mock(free=10 * MIB, total=28 * MIB))
        assert not await keeper.make_room(4 * MIB, "") and not keeper.store.used


async def test_copies_of_results_give_way_only_as_far_as_the_disk_is_short(tmp_path, monkeypatch):
    store = local_store(tmp_path / "copies", 100 * MIB)
    for job, index in (("large", 0), ("large", 1), ("large", 2), ("small", 0)):
        store.save(ARCHIVE._replace(job=job, task_index=index), lambda file: file.write(bytes(MIB)))
    server = CopyServer(keeper=Mock(), store=store, collector=Mock(), audit=Mock(), log=get_logger())
    total = 10_000 * MIB
    roomy = -spare_bytes(0, total)
    monkeypatch.setattr(
        "shutil.disk_usage", lambda _path: Mock(free=roomy + 4 * MIB - store.used, total=total)
    )
    await server.give_way()
    assert store.sizes() == {"large": 3 * MIB, "small": MIB}
    await server.give_way(2 * MIB)
    assert store.sizes() == {"large": MIB, "small": MIB}
    roomy -= 10 * MIB
    await server.give_way()
    assert not store.used


async def test_the_replacement_of_a_lost_copy_evicts_no_other(tmp_path):
    store, collector = local_store(tmp_path / "copies", 10), AsyncMock()
    store.save(ARCHIVE, lambda file: file.write(bytes(9)))
    server = CopyServer(keeper=Mock(), store=store, collector=collector, audit=Mock(), log=get_logger())
    with pytest.raises(Full):
        async with server.room_for(2):
            pass
    assert not collector.make_room.called
    async with server.room_for(2, evicting_for="job"):
        assert collector.make_room.called


async def test_a_machine_that_does_not_answer_delays_one_copy_and_not_each(tmp_path, autojump_clock):
    asked = []

    async def hang(instance, _address):
        asked.append(instance)
        await trio.sleep(10)
        raise Away("no answer")

    async with world(tmp_path) as here:
        other = ContainerInstance(
            registered_resources=(), logs="127.0.0.1:1", attributes=(Attribute(name=KEEPS_FILES),)
        )
        await here.journal.put(keys.instance(CLUSTER, "other"), other.pack())
        keeper = BundleKeeper(tmp_path / "store", here.journal, CLUSTER, "me", None)
        for pause_s, times in ((0, 1), (0, 1), (SHUNNED_S, 2)):
            await trio.sleep(pause_s)
            with pytest.raises(Away):
                await keeper.to_another("me", hang, pools_too=False)
            assert asked == ["other"] * times


@pytest.mark.parametrize("address", ["", "127.0.0.1:port"])
async def test_a_machine_with_a_bad_address_in_its_record_is_only_away(address):
    with pytest.raises(AgentAway, match="not HOST:PORT"):
        await reach(Mock(), address, "other")


async def test_room_that_another_task_takes_at_once_is_made_again(tmp_path, monkeypatch):
    def save(job):
        keeper.store.save(ARCHIVE._replace(job=job), lambda file: file.write(bytes(100_000)))

    def delete_and_refill(job):
        monkeypatch.undo()
        keeper.store.delete_job(job)
        save("rival")

    async with keeping(tmp_path, kept_max=300_000) as (journal, keeper):
        await submit(journal, "rival")
        for job in ("old-1", "old-2", "old-3"):
            await submit(journal, job, state=JobState.SUCCEEDED, ended_at=1.0)
            save(job)
        monkeypatch.setattr(keeper.store, "delete_job", delete_and_refill)
        assert await reason_after_saving(keeper, task(0), 95_000) is None
