"""The feature's rounds, one by one: real files and processes, a stand-in agent and an imagined disk."""

import itertools
import os
import subprocess
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from agent.decide.disk import BYTES, MIB, lines_of
from agent.decide.model import ContainerState, Phase
from agent.disk import created, families, leavings, meter
from agent.features.disk import Disk
from agent.host.folder import volume_directory
from agent.host.temporary import link_to
from agent.process import ProcessRuntime, accounts
from cluster.offers import stopped
from cluster.records import (
    ContainerStatus,
    HostVolume,
    LastStatus,
    MountPoint,
    StopCode,
    TaskOverride,
    TaskStatus,
    Volume,
)
from cluster.records.disk import EVICTED
from tests.agent.disk.test_disk_meter import holding, put, start_time
from tests.support.agent.processes import local_task
from tests.support.waiting import eventually

CAPACITY = 64 * MIB
LINES = lines_of(BYTES, CAPACITY)


def allocate(path, mib):
    """Like ``put``, without the cost of writing."""
    with put(path, 0).open("ab") as file:
        os.posix_fallocate(file.fileno(), 0, mib * MIB)
    return path


def failure(exit_code=1, **facts):
    main = ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=exit_code)
    return TaskStatus(last_status=LastStatus.STOPPED, containers=(main,), **{"stop_code": EVICTED, **facts})


def open_files_of_ours(pids, *rest, real=created.open_files):
    """Looking into all other processes of the machine would be most of what a search costs."""
    ours = []
    for pid in pids:
        with suppress(ProcessLookupError):
            ours += [pid] * (os.getpgid(pid) == os.getpgrp())
    return real(ours, *rest)


class Machine:
    def __init__(self, folder, monkeypatch):
        self.folder, self.free, self.evicted, self.fetching = folder, CAPACITY, {}, set()
        self.agent = Mock(local={}, host_of=str, evict=self.evict, is_emptying_trash=False, confinement=None)
        self.agent.machine.containers, self.agent.has_stopped = {}, lambda _task: False
        self.agent.presence.tell_filler = AsyncMock()
        sizes = {"f_frsize": 1, "f_blocks": CAPACITY, "f_favail": 0, "f_files": 0}
        monkeypatch.setattr(os, "statvfs", lambda _path: SimpleNamespace(f_bavail=self.free, **sizes))
        monkeypatch.setattr("agent.features.disk.ROUND_S", 600)
        monkeypatch.setattr(created, "TEMPORARY", [str(folder.with_name("tmp"))])  # other tests write to /tmp
        monkeypatch.setattr(created, "open_files", open_files_of_ours)
        folder.mkdir()

    @asynccontextmanager
    async def running(self, reserve_for=None):
        """What the feature does in the background is done at the end."""
        async with trio.open_nursery() as nursery:
            context = Mock(agent=self.agent, engine=None, nursery=nursery, runtimes=Mock(docker=None))
            context.folder.path, context.options.task_file_systems = self.folder, {}
            context.options.reserve_for = reserve_for
            context.feature.return_value = AsyncMock(is_fetching_for=self.fetching.__contains__)
            self.disk = Disk(context, "", "")
            yield

    def evict(self, task, reason):
        self.evicted.setdefault(task, reason)
        local = self.agent.local[task]
        self.agent.local[task] = replace(local, task=stopped(local.task, code=EVICTED, reason=reason, now=0))

    def start(self, local):
        self.disk.before_write(local)
        self.agent.local[local.id] = self.disk.before_start(local)
        start_time(self.folder)

    async def end(self, local, exit_code, **facts):
        """Return whether it is said to have filled the disk, by the time that its stop may be reported."""
        (tell := self.agent.presence.tell_filler).reset_mock()
        await eventually(lambda: self.disk.on_stop(local, failure(exit_code, **facts)))
        return tell.await_count == 1

    async def round(self, *, pid=0):
        """``pid``: the process of the task "hog"."""
        state = ContainerState(phase=Phase.RUNNING if pid else Phase.STOPPED, runtime_id=str(pid))
        self.agent.machine.containers["hog", "main"] = state
        self.disk._look()
        await self.disk._round()


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.decide.disk.STOP_S", 0)  # how fast the rounds follow must not matter
    monkeypatch.setattr("agent.decide.disk.NOTICE_S", 600)
    return Machine(tmp_path / "agent", monkeypatch)


async def test_a_writer_in_its_real_directory_leaves_the_machine_ready_for_all_but_its_retry(
    machine, tmp_path, monkeypatch
):
    monkeypatch.setattr(created, "TEMPORARY", [str(tmp_path)])
    hog, machine.free = local_task("true", task="hog"), LINES.kept
    hog = replace(hog, task=replace(hog.task, group="service:web"))
    async with machine.running():
        machine.start(hog)
        with holding(big := put(tmp_path / "project" / "big"), cwd=big.parent) as pid:
            await machine.round(pid=pid)
            put(big, 3)
            machine.free -= 3 * MIB
            await machine.round(pid=pid)
        await machine.round()
    assert f"it wrote to {big}" in machine.evicted["hog"] and big.exists()
    machine.agent.presence.set_trouble.assert_not_called()
    assert "has less than" in machine.agent.presence.set_warning.call_args.args[0]
    assert machine.agent.presence.set_warning.call_args.kwargs["lacks_room"]
    machine.agent.presence.set_refused_services.assert_called_with(("/service:web f:1",))
    retry = replace(hog, id="retry")
    other = replace(hog, id="other", task=replace(hog.task, team="other"))
    for local in (hog, retry, other):
        machine.disk.before_write(local)
        assert machine.disk.needs_preparing(local) == (local is retry)
    assert "files that stay" in await machine.disk.prepare(retry)


@pytest.mark.parametrize("walked_before", [False, True])
@pytest.mark.parametrize("after_a_gain", [False, True])
async def test_an_open_file_is_seen_to_grow_in_a_volume_that_takes_long_to_walk(
    machine, monkeypatch, walked_before, after_a_gain
):
    def entries(top, skipped=()):
        return itertools.repeat((top, machine.folder.stat())) if top == str(volume) else real(top, skipped)

    hog, volume, real = local_task("true", task="hog"), volume_directory(machine.folder, "v"), meter.entries
    monkeypatch.setattr("agent.disk.places.written_volumes", lambda _local: {"v"})
    monkeypatch.setattr(meter, "OPEN_FILES_S", 600)
    monkeypatch.setattr(meter, "written_bytes", lambda _pids: 0)
    async with machine.running():
        machine.start(hog)
        with holding(big := put(volume / "deep" / "big")) as pid:
            machine.free = LINES.low - MIB
            if walked_before:
                await machine.round(pid=pid)
            monkeypatch.setattr(meter, "entries", entries)
            monkeypatch.setattr("agent.features.disk.ROUND_S", 0.01)
            machine.free = LINES.kept - 2 * MIB * after_a_gain  # none of this loss is its doing
            await machine.round(pid=pid)
            while not machine.disk._meters["hog"].is_complete:
                await machine.round(pid=pid)
            machine.free = LINES.kept
            await machine.round(pid=pid)
            assert not machine.evicted
            for _ in range(3):
                put(big, 2)
                machine.free -= 2 * MIB
                await machine.round(pid=pid)
    assert list(machine.evicted) == ["hog"] and f"it wrote to {volume}" in machine.evicted["hog"]
    machine.agent.presence.set_trouble.assert_not_called()


@pytest.mark.parametrize("exits_first", [False, True])
async def test_a_claim_holds_in_a_tmpfs_and_what_a_killed_task_filled_goes(machine, monkeypatch, exits_first):
    if exits_first:
        machine.agent.evict = machine.evicted.setdefault
    hog = local_task("true", task="hog")
    with TemporaryDirectory(dir="/dev/shm") as temporary:
        monkeypatch.setattr(created, "TEMPORARY", [temporary])
        async with machine.running():
            machine.start(replace(hog, task=replace(hog.task, overrides=TaskOverride(disk=1))))
            with holding(big := put(Path(temporary, "big"))) as pid:
                await machine.round(pid=pid)
                put(big, 2)
                await machine.round(pid=pid)
            await machine.round()
        assert "DiskLimitError" in machine.evicted["hog"] and big.exists() == exits_first


async def test_pressure_deletes_no_temporary_file_on_another_disk(machine, monkeypatch):
    with TemporaryDirectory(dir="/dev/shm") as temporary:
        monkeypatch.setattr(created, "TEMPORARY", [temporary])
        machine.free = LINES.kept
        async with machine.running():
            machine.start(local_task("true", task="hog"))
            with holding(dump := put(Path(temporary, "dump"))) as pid:
                await machine.round(pid=pid)
                put(dump, 2)
                put(machine.folder / "tasks" / "hog" / "main" / "work" / "file", 12)
                machine.free = LINES.critical - 1
                for _ in range(2):
                    await machine.round(pid=pid)
            await machine.round()
        assert "DiskPressureError" in machine.evicted["hog"] and dump.exists()


async def test_a_jump_of_an_old_file_in_a_pinned_volume_is_traced(machine, monkeypatch):
    monkeypatch.setattr("agent.disk.places.written_volumes", lambda local: {"hog"} & {local.id})
    table, machine.free = put(volume_directory(machine.folder, "hog") / "table"), LINES.low
    put(machine.folder / "tasks" / "neighbour" / "main" / "work" / "file", 2)
    async with machine.running():
        for task in ("hog", "neighbour"):
            machine.start(local_task("true", task=task))
        await machine.round()
        put(table, 12)
        machine.free = LINES.critical - 1
        for _ in range(4):
            await machine.round()
    assert [*machine.evicted] == ["hog"] and table.exists()


async def test_a_task_is_stopped_when_its_inputs_fill_the_disk(machine):
    async with machine.running():
        machine.start(local_task("true", task="hog"))
        machine.fetching.add("hog")
        machine.free = LINES.critical - 1
        await machine.round()
    assert "was fetching its image or inputs" in machine.evicted["hog"]


async def test_its_own_temporary_files_count_against_a_claim_and_their_link_goes_with_it(
    machine, monkeypatch
):
    monkeypatch.setattr("agent.host.temporary.LINKS", machine.folder / "links")
    hog = local_task("true", task="hog")
    spilled = put(machine.folder / "tasks/hog/main/tmp/spilled", 2)
    link = link_to(spilled.parent)
    async with machine.running():
        machine.start(replace(hog, task=replace(hog.task, overrides=TaskOverride(disk=1))))
        await machine.round()
    assert "DiskLimitError" in machine.evicted["hog"]
    await ProcessRuntime(machine.folder).remove(hog)
    assert not await trio.Path(link).exists()


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    monkeypatch.setattr(created, "TEMPORARY", [str(tmp_path / "tmp")])
    return tmp_path / "tmp"


def working_in(directory, task, command="true"):
    local = of_family(task, task)
    main = replace(local.containers[0], working_directory=str(directory), command=(command,))
    definition = replace(local.definition, container_definitions=(main,))
    return replace(local, definition=definition, task=replace(local.task, group=task), runtime="process")


@pytest.mark.parametrize(
    ("file", "neighbour_in", "exit_code", "has_filled"),
    [
        ("project/big", "elsewhere", 0, True),
        ("project/big", "project", 0, False),
        ("project/big", "project", 1, True),
        ("project/theirs/big", "project/theirs", 0, False),
        ("project/theirs/big", "project/theirs", 1, True),
        ("project/big", "", 0, False),
        ("tmp/big", "elsewhere", 1, True),
        ("tmp/big", "elsewhere", 0, False),
        ("elsewhere/big", "elsewhere", 1, False),
    ],
)
async def test_a_task_that_fills_the_disk_and_ends_between_two_looks(
    machine, temporary, tmp_path, monkeypatch, file, neighbour_in, exit_code, has_filled
):
    monkeypatch.setattr("agent.decide.disk.QUICK_S", 0)
    task, neighbour = working_in(tmp_path / "project", "hog"), working_in(tmp_path / neighbour_in, "other")
    async with machine.running():
        machine.start(task), machine.start(neighbour)
        allocate(tmp_path / file, 20)
        machine.free = LINES.critical
        assert await machine.end(task, exit_code) == has_filled
        machine.agent.presence.set_disk_short.assert_called_once_with(True)


@pytest.mark.parametrize("command", ["cd '{}/a b' || exit; ./fill", "dd of={}/a:b/big", 'fill "{}/a b/big"'])
async def test_the_paths_that_a_command_names_are_searched(machine, temporary, tmp_path, command):
    task = replace(local_task("sh", "-c", command.format(tmp_path), task="hog"), runtime="process")
    async with machine.running():
        machine.start(task)
        allocate(tmp_path / ("a:b" if "a:b" in command else "a b") / "big", 20)
        machine.free = LINES.critical
        assert await machine.end(task, 0)


@pytest.mark.parametrize(
    ("whose", "facts", "has_filled"),
    [
        ({"group": "service:web"}, {}, True),
        ({"group": "service:web"}, {"stopped_at": 4e9}, False),
        ({}, {"stopped_at": 4e9}, True),
        ({"confined": True}, {}, False),
        ({}, {"stopped_reason": "DiskLimitError: over its claim"}, False),
    ],
)
async def test_who_is_suspected_of_files_in_tmp(machine, temporary, monkeypatch, whose, facts, has_filled):
    monkeypatch.setattr("agent.decide.disk.BRISK_S", 1e10)  # however long it has run
    task = working_in("", "hog")
    task = replace(task, task=replace(task.task, **whose))
    async with machine.running():
        machine.start(task)
        allocate(temporary / "big", 20)
        machine.free = LINES.critical
        assert await machine.end(task, 1, **facts) == has_filled


async def test_a_crowd_that_fails_together_is_searched_once_and_each_by_its_own_start(
    machine, temporary, tmp_path, monkeypatch
):
    monkeypatch.setattr(leavings, "find", find := Mock(wraps=leavings.find))
    hog, *later = (working_in(tmp_path / "project", f"t{number}") for number in range(20))
    async with machine.running():
        machine.start(hog)
        allocate(tmp_path / "project/big", 20)
        start_time(machine.folder)
        for task in later:
            machine.start(task)
        machine.free = LINES.critical
        for task in (*later, hog):
            machine.disk.on_stop(task, failure())
    machine.agent.presence.tell_filler.assert_awaited_once_with("/t0 f:1")
    find.assert_called_once()


async def test_a_restarted_agent_examines_a_container_by_its_host_volume(machine, tmp_path):
    task = local_task("true", task="hog", mount_points=(MountPoint(source_volume="v", container_path="/v"),))
    volume = Volume(name="v", host=HostVolume(source_path=str(tmp_path / "data")))
    task = replace(task, definition=replace(task.definition, volumes=(volume,)))
    machine.agent.local["hog"], started_at, machine.free = task, start_time(machine.folder), LINES.critical
    allocate(tmp_path / "data/big", 20)
    start_time(machine.folder)
    async with machine.running():
        assert await machine.end(task, 0, started_at=started_at)


@pytest.mark.parametrize("path", ["//", "/a\0b", "{}/loop/x", "{}/tmp/"])
async def test_odd_paths_end_no_agent_and_lead_to_nobodys_files(
    machine, temporary, tmp_path, monkeypatch, path
):
    monkeypatch.setattr("agent.decide.disk.QUICK_S", 0)
    (tmp_path / "loop").symlink_to("loop")
    task = working_in(path := path.format(tmp_path), "odd")
    async with machine.running():
        machine.start(task)
        allocate(temporary / "big", 20)
        machine.free = LINES.critical
        assert not await machine.end(task, 0)
    assert families.delete(12345, 0, [path]) == 0


async def test_a_task_that_is_too_new_to_be_measured_is_evicted_with_its_family(machine):
    async with machine.running():
        machine.start(local_task("true", task="new"))
        machine.disk._evict("new", "its family")
    assert machine.evicted == {"new": "its family"}


@pytest.mark.parametrize("file", ["project/big", "tmp/big"])
@pytest.mark.parametrize("stop_code", [EVICTED, StopCode.USER_INITIATED])
async def test_a_quick_task_is_suspected_however_it_ends(machine, temporary, tmp_path, file, stop_code):
    task = working_in(tmp_path / "project", "hog")
    async with machine.running():
        machine.start(task), machine.start(working_in(tmp_path / "project", "neighbour"))
        allocate(tmp_path / file, 20)
        machine.free = LINES.critical
        assert await machine.end(task, 0, stop_code=stop_code)
    assert machine.disk.context.log.warning.call_args.kwargs["largest"] == str(tmp_path / file)
    for machine.free in (LINES.critical, LINES.kept):
        machine.disk._look()
        warning = machine.agent.presence.set_warning.call_args.args[0]
        assert warning.endswith(f"a task has left {tmp_path / file}") == (machine.free == LINES.critical)


@pytest.mark.parametrize("overlaps", [False, True])
async def test_an_ended_task_shares_a_directory_only_with_those_beside_it(
    machine, tmp_path, monkeypatch, overlaps
):
    monkeypatch.setattr("agent.decide.disk.QUICK_S", 0)
    earlier, task = (working_in(tmp_path / "project", name) for name in ("earlier", "hog"))
    machine.free = LINES.critical
    async with machine.running():
        machine.start(earlier)
        await machine.end(earlier, 0, stopped_at=4e9 if overlaps else None)
        machine.start(task)
        allocate(tmp_path / "project/big", 20)
        assert await machine.end(task, 0) != overlaps


@pytest.mark.parametrize(
    ("own", "theirs", "their_directory", "has_filled"),
    [
        ("sleep 1", "fallocate big; true", "project", False),
        ("fallocate big", "cat big", "project", True),
        ("./fill", "cat big.txt", "project", True),
        ("./fill", "cat big", "elsewhere", True),
    ],
)
async def test_a_file_that_only_a_neighbours_command_names_is_the_neighbours(
    machine, temporary, tmp_path, own, theirs, their_directory, has_filled
):
    task = working_in(tmp_path / "project", "one", own)
    async with machine.running():
        machine.start(task), machine.start(working_in(tmp_path / their_directory, "other", theirs))
        allocate(tmp_path / "project/big", 20)
        machine.free = LINES.critical
        assert await machine.end(task, 0) == has_filled


async def test_a_word_of_a_neighbour_clears_one_file_at_most(machine, tmp_path):
    task = working_in(tmp_path / "project", "one")
    async with machine.running():
        machine.start(task), machine.start(working_in(tmp_path / "project", "other", "sleep 9"))
        for number in range(10):
            put(tmp_path / "project" / str(number), 2)
        machine.free = LINES.critical
        assert await machine.end(task, 1)


async def test_a_confined_neighbour_does_not_answer_for_a_file_that_is_not_its_users(
    machine, tmp_path, monkeypatch
):
    monkeypatch.setattr(accounts, "recorded", lambda _folder: {os.getuid() + 1: "other"})
    task, other = (
        working_in(tmp_path / "project", "one"),
        working_in(tmp_path / "project", "other", "cat big"),
    )
    async with machine.running():
        machine.start(task), machine.start(replace(other, task=replace(other.task, confined=True)))
        allocate(tmp_path / "project/big", 20)
        machine.free = LINES.critical
        assert await machine.end(task, 0)


@pytest.mark.parametrize("is_its_own", [False, True])
async def test_only_its_users_files_count_against_a_confined_process(
    machine, tmp_path, monkeypatch, is_its_own
):
    monkeypatch.setattr(accounts, "recorded", lambda _folder: {os.getuid() + (not is_its_own): "hog"})
    task, machine.agent.confinement = working_in(tmp_path / "project", "hog"), Mock()
    async with machine.running():
        machine.start(task)
        allocate(tmp_path / "project/big", 20)
        machine.free = LINES.critical
        assert await machine.end(task, 1) == is_its_own


async def test_old_files_and_those_that_others_still_write_are_not_a_failed_tasks(machine, temporary):
    task = working_in(temporary, "victim")
    allocate(temporary / "old", 20)
    start_time(machine.folder)
    async with machine.running():
        machine.start(task)
        with holding(allocate(temporary / "open", 20)):
            machine.free = LINES.critical
            assert not await machine.end(task, 1)


async def test_a_journal_that_takes_no_name_does_not_hold_a_stop_back_for_ever(
    machine, tmp_path, monkeypatch
):
    monkeypatch.setattr("agent.features.disk_fillers.TELLING_S", 0.05)
    machine.agent.presence.tell_filler = lambda _workload: trio.Event().wait()
    task = working_in(tmp_path / "project", "hog")
    async with machine.running():
        machine.start(task)
        allocate(tmp_path / "project/big", 20)
        machine.free = 0
        assert machine.disk.on_stop(task, TaskStatus(last_status=LastStatus.STOPPED)) is None
    machine.agent.look_at.assert_called_once_with("hog")


def put_as(user, path, mib):
    for each in (put(path, mib), *(() if path.parent.name == "tmp" else (path.parent,))):
        os.chown(each, user, user)
    return path


def of_family(family, task):
    local = local_task("true", task=task)
    return replace(local, definition=replace(local.definition, family=family))


def process_of(user, program="cat", **more):
    return subprocess.Popen([program], stdin=subprocess.PIPE, user=user, **more)


@pytest.mark.system
async def test_a_family_that_fills_tmp_at_once_loses_its_tasks_and_then_its_files(machine, temporary):
    greedy, modest = (accounts.family_id(machine.folder, name) for name in ("greedy", "modest"))
    small, roots = put_as(modest, temporary / "small", 2), put(temporary / "roots", 9)
    async with machine.running():
        with process_of(modest) as neighbour:
            with process_of(greedy) as one, process_of(greedy) as other:
                for task, process in {"hog": one, "sibling": other, "neighbour": neighbour}.items():
                    machine.start(of_family("modest" if process is neighbour else "greedy", task))
                    state = ContainerState(phase=Phase.RUNNING, runtime_id=str(process.pid))
                    machine.agent.machine.containers[task, "main"] = state
                big = [put_as(greedy, temporary / name, 6) for name in ("big", "directory/big")]
                machine.free = LINES.critical - 1
                for _ in range(4):
                    await machine.round(pid=one.pid)
                await eventually(lambda: not machine.disk._busy)
                assert {*machine.evicted} == {"hog", "sibling"} and all(map(Path.exists, big))
            del machine.agent.machine.containers["sibling", "main"]
            await machine.round()
    assert "family held 13 MiB in /tmp" in machine.evicted["sibling"]
    assert {*temporary.iterdir()} == {small, roots}


@pytest.mark.system
@pytest.mark.parametrize(("free", "left"), [(LINES.low, 4), (LINES.low - 1, 3), (LINES.kept, 2)])
async def test_what_ended_families_have_left_in_tmp_goes_largest_first(machine, temporary, free, left):
    large, small, busy = (accounts.family_id(machine.folder, name) for name in "abc")
    owners = {"of-another-agent": (accounts.FIRST, 5), "busy": (busy, 5), "small": (small, 1)}
    files = [put_as(user, temporary / name, mib) for name, (user, mib) in owners.items()]
    files.append(put_as(large, temporary / "large", 2))
    machine.free = free
    with process_of(busy):
        async with machine.running():
            await machine.round()
    assert {*temporary.iterdir()} == {*files[:left]}


@pytest.mark.system
async def test_an_ended_familys_directory_keeps_what_others_have_there_and_a_volume_stays(machine, temporary):
    ended, between = (accounts.family_id(machine.folder, name) for name in ("ended", "between"))
    stays = [put_as(between, temporary / "shared/others", 1), put(temporary / "shared/roots")]
    goes = put_as(ended, temporary / "shared/own", 2)
    stays += [put_as(ended, temporary / "volume/data", 2), put_as(between, temporary / "for-the-next", 3)]
    machine.free = LINES.kept
    (program := machine.folder / os.fsdecode(b"not-utf-8-\xff")).symlink_to("/bin/cat")
    with process_of(0, program):
        async with machine.running():
            machine.disk.context.options.task_file_systems = {"fs": str(temporary / "volume")}
            machine.start(of_family("between", "has-no-process-now"))
            await machine.round()
    assert all(map(Path.exists, stays)) and not goes.exists()


def test_only_entries_that_went_are_counted(temporary, monkeypatch):
    monkeypatch.setattr("agent.disk.families.running_users", set)
    facts = put(temporary / "goes").stat()
    put(temporary / "stays")
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: (temporary / "goes").unlink())
    assert families.delete(facts.st_uid, facts.st_dev, ()) == 1


@pytest.mark.system
async def test_a_file_that_is_traced_to_one_task_costs_its_sibling_nothing(machine, temporary):
    user, machine.free = accounts.family_id(machine.folder, "f"), LINES.kept
    async with machine.running():
        for task in ("hog", "sibling"):
            machine.start(local_task("true", task=task))
        big = put_as(user, temporary / "big", 1)
        with (
            big.open("ab") as file,
            process_of(user, stdout=file) as hog,
        ):
            await machine.round(pid=hog.pid)
            put(big, 17)
            machine.free = LINES.critical - 1
            await machine.round(pid=hog.pid)
        for _ in range(3):
            await machine.round()
    assert [*machine.evicted] == ["hog"] and not big.exists()
