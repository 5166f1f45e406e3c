"""What is left of an agent's directory after a power loss: a copy of the device under a mounted ext4."""

import errno
import json
import os
import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from agent.decide.model import Phase
from agent.host.folder import AgentFolder
from agent.process import ProcessRuntime
from agent.supervision import redo
from agent.supervision.redo import RedoLog
from tests.support.agent.processes import ended, local_task, started
from tests.support.waiting import eventually, until


class Disk:
    def __init__(self, place: Path, stack: ExitStack) -> None:
        self._image, self._stack, self._losses = place / "image", stack, 0
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", self._image, "16M"], check=True, capture_output=True)
        self.agent = self._mount(self._image)

    def _mount(self, image: Path) -> Path:
        point = image.with_suffix(".mounted")
        point.mkdir()
        subprocess.run(["mount", "-o", "loop,commit=600,noauto_da_alloc", image, point], check=True)
        self._stack.callback(subprocess.run, ["umount", "--lazy", point], check=True)
        return point / "agent"

    def after_power_loss(self) -> AgentFolder:
        self._losses += 1
        copy = shutil.copy(self._image, self._image.with_name(f"copy{self._losses}"))
        return self.open(self._mount(copy))

    def open(self, path: Path | None = None) -> AgentFolder:
        return self._stack.enter_context(closing(AgentFolder.open(path or self.agent, "default", "i-1")))


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    with ExitStack() as stack:
        yield Disk(tmp_path, stack)


@pytest.mark.system
async def test_a_start_and_an_exit_survive_a_power_loss(disk: Disk, tmp_path: Path) -> None:
    runs = tmp_path / "runs"
    local = local_task("sh", "-c", f"echo ran >>{runs}; exec sleep 600")
    folder, runtime = disk.open(), ProcessRuntime(disk.agent)
    folder.update(seen=7)
    folder.write(local)
    await started(runtime, local)
    await eventually(runs.exists)
    while_running = disk.after_power_loss()
    await runtime.signal("t1", "main", kill=False)
    await ended(runtime)
    await eventually(lambda: not (disk.agent / "tasks/t1/main/lock").exists())
    after_exit = disk.after_power_loss()

    assert (while_running.tasks(), while_running.identity.seen) == ({"t1": local}, 7)
    state = await started(ProcessRuntime(while_running.path), local)
    assert (state.phase, state.exit_code) == (Phase.STOPPED, None)
    assert (await started(ProcessRuntime(after_exit.path), local)).exit_code == 143
    assert runs.read_text() == "ran\n"


@pytest.mark.system
@pytest.mark.parametrize("count", [2, redo.SYNCED_SINGLY_MAX + 1])
def test_a_checkpoint_empties_the_log_and_loses_nothing(disk: Disk, count: int) -> None:
    folder = disk.open()
    tasks = {f"t{number}": local_task("true", task=f"t{number}") for number in range(count)}
    folder.write(*tasks.values())
    folder.update(seen=9)
    folder.checkpoint()()
    assert not list(disk.agent.glob("redo/*/*"))
    after = disk.after_power_loss()
    assert (after.tasks(), after.identity.seen) == (tasks, 9)


@pytest.mark.system
async def test_a_removed_task_does_not_come_back(disk: Disk) -> None:
    folder, runtime = disk.open(), ProcessRuntime(disk.agent)
    folder.write(local_task("true"))
    await started(runtime, local_task("true"))
    await ended(runtime)
    folder.remove("t1")
    assert not list((disk.after_power_loss().path / "tasks").iterdir())


@pytest.mark.system
def test_an_agent_that_was_killed_starts_on_a_full_disk(disk: Disk) -> None:
    folder = disk.open()
    folder.update(seen=7)
    folder._redo.abandon()
    folder._redo.close = folder._write_identity = lambda: None
    folder.close()
    with pytest.raises(OSError, match="No space"), (disk.agent / "filler").open("wb", buffering=0) as filler:
        while True:
            filler.write(bytes(4096))
    assert disk.open().identity.seen == 7


def test_a_log_that_an_older_agent_has_passed_is_not_replayed(tmp_path: Path) -> None:
    with closing(AgentFolder.open(tmp_path / "killed", "default", "i-1")) as folder:
        folder.write(local_task("true"))
        path = shutil.copytree(folder.path, tmp_path / "downgraded")
    shutil.rmtree(path / "tasks/t1")
    identity = json.loads((path / "agent.json").read_text())
    del identity["hasRedoLog"]
    (path / "agent.json").write_text(json.dumps(identity))
    with closing(AgentFolder.open(path, "default", "i-1")) as folder:
        assert not folder.tasks()


def test_a_damaged_line_is_skipped_and_a_living_log_left_alone(tmp_path: Path) -> None:
    log = RedoLog(str(tmp_path), "one")
    for name in "abc":
        log.commit({f"{tmp_path}/{name}": f"text of {name}"})
    redo.recover(str(tmp_path), "one", bool)
    assert not (tmp_path / "a").exists()
    log.abandon()
    segment = tmp_path / "redo/one/1"
    segment.write_bytes(segment.read_bytes().replace(b"text of b", b"text of x") + bytes(100))
    redo.recover(str(tmp_path), "one", bool)
    assert {path.name: path.read_text() for path in tmp_path.glob("?")} == {
        "a": "text of a",
        "c": "text of c",
    }
    assert redo.owners(str(tmp_path)) == []


@pytest.mark.parametrize("failures", [0, 1])
def test_commits_share_a_sync_and_none_returns_without_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failures: int
) -> None:
    log, syncs, durable, results = RedoLog(str(tmp_path), "one"), [], [b""], {}

    def fdatasync(file: int) -> None:
        syncs.append(file)
        if len(syncs) == 1:
            until(lambda: len(log._waiting) == 8)
        if failures and len(syncs) == 2:
            raise OSError(errno.EIO, "Input/output error")
        durable[0] += Path(f"/proc/self/fd/{file}").read_bytes()

    def commit(name: str) -> None:
        try:
            log.commit({f"{tmp_path}/{name}": name})
            results[name] = name.encode() in durable[0]
        except OSError:
            results[name] = "failed"

    monkeypatch.setattr(os, "fdatasync", fdatasync)
    threads = [threading.Thread(target=commit, args=(f"file{number}",)) for number in range(9)]
    for thread in threads:
        thread.start()
        until(lambda: syncs)
    for thread in threads:
        thread.join()
    log.close()
    assert len(syncs) == 2 + failures
    assert sorted(results.values(), key=str) == [True] * (9 - failures) + ["failed"] * failures


def test_a_task_is_removed_however_deep_its_directories_are(tmp_path: Path) -> None:
    with closing(AgentFolder.open(tmp_path, "default", "i-1")) as folder:
        for task in ("removed", "interrupted"):
            folder.write(local_task("true", task=task))
            subprocess.run(["mkdir", "-p", "d/" * 1500], cwd=folder.task_folder(task), check=True)
        folder.remove("removed")
        (folder.task_folder("interrupted") / "task.json").unlink()
    with closing(AgentFolder.open(tmp_path, "default", "i-1")) as folder:
        folder.empty_trash(None)
        assert folder.has_trash, "the next agent goes on with it"
    assert not [*tmp_path.glob("tasks/*"), *tmp_path.glob("trash/*")]
