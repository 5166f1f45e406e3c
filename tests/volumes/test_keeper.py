"""What an agent makes of a volume's directory, and of the data that a new volume is to start with."""

import itertools
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from agent.decide.model import LocalTask
from agent.decide.volumes import with_image_mounts
from agent.host.folder import volume_directory
from agent.volumes.directories import DirectoryStore
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import StoreUnavailable
from cluster import keys
from cluster.records import HostVolume, TaskDefinition, Volume, VolumeHome, task_of
from journal.client import Journal
from journal.program.logs import get_logger
from journal.types import Revision
from tests.agent.world import CLUSTER, world
from tests.support.volumes import DATA, KEPT, definition
from tests.volumes.world import rows

HOME = VolumeHome(name="kept", instance="here", family="shop-db", replaces=DATA, has_predecessor=True)


def local(name: str, defined: TaskDefinition) -> LocalTask:
    return LocalTask(id=name, task=task_of(defined, created_at=0), revision=Revision(1), definition=defined)


OLD = local("old", replace(definition(), volumes=(Volume(name=DATA, host=HostVolume()),)))
NEW = local("new", definition(name="kept", labels=KEPT))


class Machine:
    """Has the task ``OLD``, which has stopped and written one row."""

    def __init__(self, journal: Journal, folder: Path) -> None:
        self.journal, self.folder, self.data = journal, folder, volume_directory(folder, "kept")
        self.tasks, self.stopped = {OLD.id: OLD}, {OLD.id}
        own = folder / "tasks/old/.volumes" / DATA
        own.mkdir(parents=True)
        (own / "rows").write_text("old")
        self.keeper = VolumeKeeper(
            journal,
            DirectoryStore(folder, "here"),
            folder,
            CLUSTER,
            "here",
            tasks=self.tasks,
            has_stopped=self.stopped.__contains__,
            release=self.remove,
            strays=lambda _task: (),
            log=get_logger(),
        )

    async def remove(self, task: str) -> bool:
        await self.keeper.leave(self.tasks[task])
        self.lose(task)
        return True

    def lose(self, task: str) -> None:
        del self.tasks[task]
        shutil.rmtree(self.folder / "tasks" / task)


@asynccontextmanager
async def machine(folder: Path) -> AsyncIterator[Machine]:
    async with world(folder) as here:
        await here.journal.put(keys.volume(CLUSTER, "kept"), HOME.pack())
        yield Machine(here.journal, folder / "agent")


async def test_a_task_that_is_removed_before_its_successor_starts_hands_its_data_over(tmp_path: Path) -> None:
    async with machine(tmp_path) as it:
        await it.remove("old")
        assert await it.keeper.provide(NEW) == "" and rows(it.data) == ["old"]


@pytest.mark.parametrize("change", ["", "replaced", "moving"])
async def test_while_docker_is_down_a_process_gets_only_a_volume_that_is_as_reported(
    change: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with machine(tmp_path) as it:
        process, survey = replace(NEW, runtime="process"), it.keeper.store.survey
        assert await it.keeper.provide(process) == ""

        async def down() -> None:
            if next(rounds) == 2:
                waiting.cancel()
            raise StoreUnavailable("Docker is down", (await survey())[1])

        rounds = itertools.count()
        monkeypatch.setattr(it.keeper.store, "survey", down)
        monkeypatch.setattr("agent.volumes.keeper.RETRY_S", 0)
        if change == "replaced":
            it.data.with_name("id").write_text("another")
        elif change == "moving":
            await it.journal.put(keys.volume(CLUSTER, "kept"), replace(HOME, moving_to="there").pack())
        with trio.CancelScope() as waiting:
            assert await it.keeper.provide(process) == ""
        assert waiting.cancelled_caught == bool(change)


async def test_an_images_volume_is_for_one_task_until_that_has_stopped(tmp_path: Path) -> None:
    async with machine(tmp_path) as it:
        plain = replace(
            definition(), volumes=(), container_definitions=(replace(NEW.containers[0], mount_points=()),)
        )
        first, second = (with_image_mounts(local(name, plain), "db", {"v": "/d"}) for name in ("1st", "2nd"))
        it.tasks |= {first.id: first, second.id: second}
        for _ in range(2):
            assert await it.keeper.provide_for_image(first, {"v"}) == ""
        assert "task 1st still mounts it" in await it.keeper.provide_for_image(second, {"v"})
        it.stopped.add(first.id)
        assert await it.keeper.provide_for_image(second, {"v"}) == ""


async def test_a_volume_whose_predecessor_is_gone_starts_empty_only_on_request(tmp_path: Path) -> None:
    async with machine(tmp_path) as it:
        it.lose("old")
        assert "synod volume pin kept here --empty" in await it.keeper.provide(NEW) and not it.data.exists()
        await it.journal.put(keys.volume(CLUSTER, "kept"), replace(HOME, has_predecessor=False).pack())
        assert await it.keeper.provide(NEW) == "" and it.data.exists()


async def test_data_is_not_copied_from_a_task_that_still_runs(tmp_path: Path) -> None:
    async with machine(tmp_path) as it:
        it.stopped.clear()
        assert "task old, which has not stopped" in await it.keeper.provide(NEW) and not it.data.exists()


SURVEYS = """
import subprocess, sys, trio
from pathlib import Path
from agent.volumes.directories import DirectoryStore

def show():
    print(trio.run(DirectoryStore(Path(sys.argv[1]), "i").survey)[1]["v"].id)

for _ in range(2):
    subprocess.run(["mount", "-t", "tmpfs", "disk", sys.argv[2]], check=True)
    show()
    subprocess.run(["umount", sys.argv[2]], check=True)
    show()
"""


@pytest.mark.system
@pytest.mark.parametrize("is_linked", [False, True])
def test_the_directory_below_an_unmounted_disk_is_another_volume(tmp_path: Path, is_linked: bool) -> None:
    folder = tmp_path / "an agent"
    data = volume_directory(folder, "v")
    point = tmp_path / "disk" if is_linked else data
    data.parent.mkdir(parents=True)
    data.with_name("id").write_text("1")
    point.mkdir()
    if is_linked:
        data.symlink_to(point)
    command = ["unshare", "--mount", sys.executable, "-c", SURVEYS, str(folder), str(point)]
    ids = subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()
    assert ids[0] == ids[2] != ids[1] == ids[3]
