"""From a runtime's buffer into the store: each line once, whenever the agent is stopped."""

import gzip
import json
import random
from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from typing import Any, cast

import pytest

from agent.client.local_logs import LocalLog
from agent.docker.log_driver import LogDefaults
from agent.host.folder import AgentFolder
from agent.logs import engine
from agent.logs.engine import EngineLog, Message, of_engine
from agent.logs.lines import LINE_BYTES_MAX, NO_ROOM, OVERFLOWED, Wanted
from agent.logs.store import DROPPED, Store
from agent.process.spec import LogLimits
from agent.supervision.container import write_end
from agent.supervision.output import Log
from agent.supervision.redo import RedoLog
from cluster.records.logs import DAY_MS, GroupRules
from tests.dockerd import Dockerd
from tests.harness.sets import in_ci, long
from tests.support.agent.docker import ended, started, unbridged
from tests.support.agent.log_keeper import Machine, Spooled, awslogs, no_room, process
from tests.support.agent.processes import local_task

GAP = f"[synod] {OVERFLOWED}"


async def test_a_process_loses_no_line_to_restarts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote, machine, rng = (
        Spooled(tmp_path, monkeypatch, size=100, files=50),
        process(tmp_path),
        random.Random(1),
    )
    sent = "".join(f"{number} {'x' * rng.randrange(150)}\n" for number in range(200)) + "no end"
    found, local, seen_locally = list[str](), LocalLog(tmp_path, "t", "main"), b""
    for start in range(0, len(sent), 1000):
        wrote.write(sent[start : start + 1000])
        if rng.random() < 0.3:
            wrote.restart()
            seen_locally += b"".join(local.new())
        async with machine.life() as keeper:
            found += await machine.new(keeper)
        assert len(list(wrote.container.glob("spool.*[0-9]"))) <= 3, "what is collected is deleted"
    wrote.end()
    assert (seen_locally + b"".join(local.new())).decode() == sent
    local.skip_to_last(30)
    assert b"".join(local.new()).decode().split("\n") == sent.split("\n")[-30:]
    async with machine.life() as keeper:
        await machine.remove_task(keeper)
    async with machine.life() as keeper:
        assert found + await machine.new(keeper) == sent.split("\n")
        assert [stream["name"] for stream in keeper.kept("g", "web/")] == ["web/main/t"]
        assert keeper.kept("g", "api/") == keeper.kept("h", "") == []


async def test_a_task_is_collected_before_it_goes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote, machine = Spooled(tmp_path, monkeypatch), process(tmp_path)
    async with machine.life() as keeper:
        assert await machine.new(keeper) == []
        wrote.write("last words")
        wrote.end()
        await machine.remove_task(keeper)
        assert await machine.new(keeper) == ["last words"]


async def test_a_full_disk_does_not_keep_a_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote, machine = Spooled(tmp_path, monkeypatch), process(tmp_path)
    wrote.write("first\n")
    async with machine.life() as keeper:
        assert await machine.new(keeper) == ["first"]
        with monkeypatch.context() as full:
            full.setattr(Store, "append", no_room)
            wrote.write("second\n")
            wrote.end()
            await machine.remove_task(keeper)
            await keeper.expire(machine.read_rules)
        await keeper.expire(machine.read_rules)
    async with machine.life() as keeper:
        assert await machine.new(keeper) == [f"[synod] {NO_ROOM}"]


def test_output_that_was_lost_at_the_very_end_is_marked(tmp_path: Path) -> None:
    log = Log(str(tmp_path / "log"), 1000, 2)
    (tmp_path / "log").mkdir()
    log.write(b"lost\n")
    (tmp_path / "log").rmdir()
    with closing(RedoLog(str(tmp_path), "test")) as redo:
        write_end(redo, str(tmp_path), {"exitCode": 0}, log)
    log.close()
    assert "[synod] 5 bytes were dropped here" in (tmp_path / "log").read_text()


def test_an_exit_code_waits_for_room_although_its_complaint_has_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.supervision.container.put_text", no_room)
    monkeypatch.setattr("agent.supervision.output.print", no_room, raising=False)
    monkeypatch.setattr("agent.supervision.container.time.sleep", lambda _seconds: monkeypatch.undo())
    with closing(RedoLog(str(tmp_path), "test")) as redo:
        write_end(redo, str(tmp_path), {"exitCode": 3})
    assert json.loads((tmp_path / "exit.json").read_text()) == {"exitCode": 3}


async def test_a_spool_that_overflows_is_marked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote, machine = Spooled(tmp_path, monkeypatch, size=10, files=3), process(tmp_path)
    wrote.write("first\n")
    async with machine.life() as keeper:
        assert await machine.new(keeper) == ["first"]
    wrote.write("".join(f"{number}\n" for number in range(100)))
    async with machine.life() as keeper:
        marker, *rest = await machine.new(keeper)
    assert marker == GAP and rest == [str(number) for number in range(100 - len(rest), 100)] and rest


async def test_an_event_is_joined_across_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote = Spooled(tmp_path, monkeypatch)
    machine = process(tmp_path, **{"awslogs-multiline-pattern": "^(INFO|ERROR)"})
    wrote.write("INFO a\nERROR b\n  at x\n")
    async with machine.life() as keeper:
        assert await machine.new(keeper) == ["INFO a"]
    wrote.write("  at y\nINFO c\n")
    async with machine.life() as keeper:
        assert await machine.new(keeper) == ["ERROR b\n  at x\n  at y"]
        machine.now += 10
        assert await machine.new(keeper) == ["INFO c"], "an event does not wait for the next one for ever"


async def test_the_groups_rules_reach_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote, machine = Spooled(tmp_path, monkeypatch), process(tmp_path)
    wrote.write("old\n")
    wrote.write("new\n", after_s=2 * DAY_MS / 1000)
    machine.now, machine.rules = wrote.now, GroupRules(days=1)
    async with machine.life() as keeper:
        await machine.new(keeper)
        await keeper.expire(machine.read_rules)
    machine.place, machine.rules = 0, GroupRules()
    async with machine.life() as keeper:
        assert await machine.new(keeper) == ["new"]
        await machine.remove_task(keeper)
        machine.rules = GroupRules(deleted_ms=round(wrote.now * 1000) + 1)
        await keeper.expire(machine.read_rules)
        assert not keeper.has("t", "main") and not list((tmp_path / "logs").iterdir())


async def test_what_an_earlier_agent_archived_stays_readable(tmp_path: Path) -> None:
    """Its places were the engine's times, which may be out of order."""
    folder, ns = tmp_path / "streams" / "t.main", 999_000_000_000
    folder.mkdir(parents=True)
    parts = [[(10, "one"), (30, "two")], [(20, "thr\udcffee"), (40, "four")]]
    for number, part in enumerate(parts):
        rows = [[ns + at, ns + at + 1, 999_000, text] for at, text in part]
        (folder / f"{number}.gz").write_bytes(gzip.compress(json.dumps(rows).encode()))
    about = {"group": "g", "name": "web/main/t", "task": "t", "container": "main", "size": 99}
    bounds = [[ns + part[0][0], ns + part[-1][0] + 1, 999_000] for part in parts]
    about |= {"created_ms": 1, "ended_ms": 999_000, "parts": bounds}
    (folder / "stream.json").write_text(json.dumps(about))
    (tmp_path / "streams" / "half.main").mkdir()
    machine = process(tmp_path)
    machine.tasks.clear()
    for _ in range(2):
        async with machine.life() as keeper:
            assert [stream["name"] for stream in keeper.kept("g", "")] == ["web/main/t"]
            lines = (await keeper.read("t", "main", Wanted())).lines
            assert [line.data for line in lines] == [b"one", b"two", b"thr\xffee", b"four"]
            assert (await keeper.read("t", "main", Wanted(after=ns + 11))).lines == lines[1:], "an old token"
    assert not list((tmp_path / "streams").iterdir())


def test_the_logs_of_a_half_removed_task_go(tmp_path: Path) -> None:
    folder = AgentFolder.open(tmp_path, "default", "i")
    for task in ("half", "whole"):
        folder.write(local_task("true", task=task))
        (folder.task_folder(task) / "log").touch()
    (folder.task_folder("half") / "task.json").unlink()
    folder.close()
    AgentFolder.open(tmp_path, "default", "i").close()
    assert [path.parent.name for path in tmp_path.glob("tasks/*/log")] == ["whole"]


class Engine:
    """An engine's log, of which the oldest messages may be rotated away."""

    def __init__(self) -> None:
        self.log: list[Message] = []
        self.sent = 0
        self.cursor: Any = None

    def write(self, at_ns: int, data: bytes, *, is_error: bool = False) -> None:
        self.log.append((is_error, b"2026-01-02T03:04:05.%09dZ " % at_ns, data))

    def messages(self, tail: int | None) -> Generator[Message]:
        for message in self.log[-tail:] if tail else self.log:
            self.sent += 1
            yield message

    def new(self, *, has_ended: bool = False) -> list[str]:
        found = []
        for batch in engine.batches(cast(EngineLog, self), self.cursor, has_ended=has_ended):
            self.cursor = batch.cursor
            found += [line.data.decode() for line in batch.lines]
        return found


@pytest.mark.parametrize("seed", in_ci(5, range(20)))
def test_timestamps_out_of_order_lose_and_repeat_nothing(seed: int) -> None:
    rng, log = random.Random(seed), Engine()
    expected, found, clocks, begun = list[str](), list[str](), [10**6, 10**6], ["", ""]
    for number in range(500):
        side = rng.random() < 0.5
        if not begun[side]:  # the parts of a long line share their time
            clocks[side] += rng.choice([1, 1, 1, 50, 900]) if number != 250 else -(10**5)
        text = f"{number}."
        begun[side] += text
        if rng.random() < 0.7:
            expected.append(begun[side])
            begun[side], text = "", text + "\n"
        log.write(clocks[side], text.encode(), is_error=side)
        if rng.random() < (0.5 if number < 10 or seed % 2 else 0.02):
            found += log.new()
    assert found + log.new(has_ended=True) == expected + [text for text in begun if text]
    assert log.new(has_ended=True) == []


def test_a_pass_costs_what_is_new_and_marks_what_is_gone() -> None:
    log = Engine()
    for number in range(10_000):
        log.write(number, b"%d\n" % number)
    assert len(log.new()) == 10_000
    for number in range(10_000, 10_100):
        log.write(number, b"%d\n" % number)
    log.sent = 0
    assert len(log.new()) == 100 and log.sent < 500
    log.log.clear()
    log.write(20_000, b"late\n")
    assert log.new() == [GAP, "late"]


BOTH = "seq 1 20000 & seq 20001 40000 >&2; wait; head -c 300000 /dev/zero | tr '\\0' y; printf '\\nend'"


@pytest.mark.parametrize("logs", [awslogs(), long(None)], ids=["awslogs", "none"])
async def test_a_container_is_paged_while_it_writes(docker: Dockerd, tmp_path: Path, logs: Any) -> None:
    async with unbridged(docker, tmp_path) as here:
        local = here.task("sh", "-c", BOTH, log_configuration=logs)
        runtime = here.agent(logs=LogDefaults(LogLimits(1 << 17, 64, 1 << 23)))
        machine, found = Machine(tmp_path, local, of_engine(here.api)), list[str]()
        await started(runtime, local)
        while "end" not in found or "40000" not in found:
            async with machine.life() as keeper:
                found += await machine.new(keeper)
        # The engine reads two pipes, so lines are in order only within each.
        errors = dict.fromkeys(map(str, range(20001, 40001)))
        long = ["y" * LINE_BYTES_MAX, "y" * (300000 - LINE_BYTES_MAX)]
        assert [text for text in found if text in errors] == [*errors]
        assert [text for text in found if text not in errors] == [*map(str, range(1, 20001)), *long, "end"]
        await ended(runtime, local)
        async with machine.life() as keeper:
            await machine.remove_task(keeper)
            assert keeper.has(local.id, "main") is (logs is not None)


async def test_a_container_with_a_terminal_is_read(docker: Dockerd, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        script = "echo one; head -c 40000 /dev/zero | tr '\\0' y; printf '\\nend'"
        local, runtime = here.task("sh", "-c", script, pseudo_terminal=True), here.agent()
        await started(runtime, local)
        await ended(runtime, local)
        machine = Machine(tmp_path, local, of_engine(here.api))
        async with machine.life() as keeper:
            assert await machine.new(keeper) == ["one", "y" * 40000, "end"]


async def test_a_containers_files_are_bounded_and_the_loss_is_marked(docker: Dockerd, tmp_path: Path) -> None:
    async with unbridged(docker, tmp_path) as here:
        local, runtime = here.task("seq", "20000"), here.agent(logs=LogDefaults(LogLimits(50_000, 2)))
        await started(runtime, local)
        await ended(runtime, local)
        path = Path((await here.found(local))["LogPath"])
        assert sum(each.stat().st_size for each in path.parent.glob(f"{path.name}*")) < 101_000
        machine = Machine(tmp_path, local, of_engine(here.api))
        async with machine.life() as keeper:
            marker, *rest = await machine.new(keeper)
        assert marker == f"[synod] {DROPPED}"
        assert rest == [str(number) for number in range(20001 - len(rest), 20001)]
