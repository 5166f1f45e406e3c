"""What ``synod logs`` prints: all the lines asked for, as text, or a failure."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from agent.client.deletions import Deletions
from agent.client.follow import Selection, written
from agent.client.logs import LogReader, LogsAway, LogsRemoved
from agent.control.machine import Machine as Containers
from agent.decide.model import ContainerState
from agent.docker.log_driver import LogDefaults, log_config
from agent.logs.engine import of_engine
from agent.logs.lines import LINE_BYTES_MAX, Line, Lines, Wanted, split
from agent.logs.overflow import PART_BYTES, full_bytes
from agent.logs.store import DROPPED, About, Store
from agent.process.spec import LogLimits
from agent.task_hooks import HookRunner
from cluster.records import LastStatus, LogConfiguration
from cluster.records.logs import LogGroupDeletion
from journal.errors import Unavailable
from tests.dockerd import Dockerd
from tests.harness.sets import in_ci, long
from tests.support.agent.cluster import DEADLINE_S, container
from tests.support.agent.docker import ended, started, unbridged
from tests.support.agent.log_files import LOG
from tests.support.agent.log_keeper import STOPPED, Machine, Spooled, awslogs, no_room, process


def view(task: str, status: LastStatus = LastStatus.RUNNING) -> Any:
    stopped, record = status is LastStatus.STOPPED, SimpleNamespace(task_definition="")
    return SimpleNamespace(id=task, last_status=status, stopped=stopped, task=record, status=None)


class Agents:
    """Answers from a real store."""

    def __init__(self, folder: Path) -> None:
        self.store = Store(folder)
        self.errors: dict[str, LogsAway] = {}
        self.backlog: list[list[str]] = []
        """Lines that each read collects too late for its own page."""
        self.troubles: list[str] = []

    def write(self, task: str, texts: Sequence[str]) -> None:
        end = self.store.create(About(group="g", name=task, task=task, container="main", created_ms=0)).end
        lines = [Line(at, at + 1, 1, text.encode()) for at, text in enumerate(texts, end)]
        self.store.append((task, "main"), lines, None)

    async def read(self, _state: Any, task: Any, name: str, wanted: Wanted) -> Lines:
        if task.id in self.errors:
            raise self.errors[task.id]
        page = self.store.read((task.id, name), wanted)
        if self.backlog:
            self.write(task.id, self.backlog.pop(0))
            return replace(page, more=True)
        return page

    async def logs(
        self,
        views: list[Any],
        lines: int | None = None,
        *,
        is_one_task: bool = False,
        pause: Callable[[], Awaitable[None]] | None = None,
    ) -> list[str]:
        """Return what is printed; with ``pause`` it follows."""
        state: Any = SimpleNamespace(definition=lambda _: None)
        selection = Selection(None, 0, lines, pause is not None, is_one_task)
        pause = pause or trio.lowlevel.checkpoint
        pieces = [
            piece
            async for piece in written(
                cast(LogReader, self), lambda: state, lambda _: views, pause, selection
            )
        ]
        self.troubles = [piece.trouble for piece in pieces if piece.trouble]
        return [piece.data.decode()[:-1] for piece in pieces if piece.data]


@pytest.mark.slow
@pytest.mark.parametrize("count", in_ci(3, [0, 10_001, 99_999, 1, 30, 10_000, 25_000]))
async def test_the_last_lines_of_each_container_span_pages(tmp_path: Path, count: int) -> None:
    agents = Agents(tmp_path)
    texts = [str(number) for number in range(26_000)], [f"{number:100000}" for number in range(40)]
    for task, each in zip("ab", texts, strict=True):
        agents.write(task, each)
    expected = [text for each in texts for text in each[max(len(each) - count, 0) :]]
    assert await agents.logs([view("a"), view("b")], count) == expected


async def test_the_last_lines_wait_for_a_collector_that_is_behind(tmp_path: Path) -> None:
    agents = Agents(tmp_path)
    agents.backlog = [["1", "2", "3"], ["4", "5", "6"]]
    assert await agents.logs([view("a")], 2) == ["5", "6"]


async def test_following_begins_before_the_agent_knows_the_task(tmp_path: Path) -> None:
    agents, views = Agents(tmp_path), [view("a", LastStatus.PENDING)]
    agents.errors["a"] = LogsRemoved("unknown")

    async def run_task() -> None:
        agents.errors.clear()
        agents.write("a", ["1", "2", "3"])
        views[0] = view("a", LastStatus.STOPPED)

    assert await agents.logs(views, 1, is_one_task=True, pause=run_task) == ["1", "2", "3"]
    assert agents.troubles == []


async def test_only_a_task_of_a_service_that_never_ran_may_lack_its_log(tmp_path: Path) -> None:
    agents, old = Agents(tmp_path), view("old", LastStatus.STOPPED)
    agents.write("new", ["up"])
    agents.errors["old"] = LogsRemoved("removed")
    assert await agents.logs([old, view("new")]) == ["up"] and agents.troubles == ["removed"]
    with pytest.raises(LogsAway, match="the log could not"):
        await agents.logs([old], is_one_task=True)
    with pytest.raises(LogsAway, match="1 of 2"):
        await agents.logs([view("old"), view("new")])
    ran = view("old", LastStatus.STOPPED)
    ran.status = SimpleNamespace(started_at=1.0, stopped_at=2.0)
    with pytest.raises(LogsAway, match="1 of 2"):
        await agents.logs([ran, view("new")])
    agents.errors["old"] = LogsAway("serves no logs", is_gone=True)
    with pytest.raises(LogsAway, match="1 of 2"):
        await agents.logs([old, view("new")])


async def test_a_follower_remembers_deletions_while_the_journal_is_unavailable() -> None:
    async def get_many(_keys: Any) -> Any:
        if not answers:
            raise Unavailable("no leader")
        return SimpleNamespace(records=[None, SimpleNamespace(value=answers.pop().pack())])

    answers = [LogGroupDeletion(name="g", deleted_at=7.0)]
    journal: Any = SimpleNamespace(get_many=get_many)
    deletions, plain = Deletions(journal), container("plain", "")
    logged = container("main", "", log_configuration=awslogs())
    for _ in range(2):
        assert await deletions.times_ms([logged, plain, None]) == [7000, 0, 0]
    assert await Deletions(journal).times_ms([plain]) == [0]
    with pytest.raises(LogsAway, match="whether the log group was deleted: no leader"):
        await Deletions(journal).times_ms([logged])


async def test_a_page_is_not_the_last_if_collecting_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrote, machine = Spooled(tmp_path, monkeypatch), process(tmp_path)
    wrote.write("first\n")
    async with machine.life() as keeper:
        assert await machine.new(keeper) == ["first"]
        monkeypatch.setattr(Store, "append", no_room)
        wrote.write("second\n")
        machine.place = 0
        with pytest.raises(OSError, match="No space"):
            await machine.new(keeper)


async def test_the_last_lines_fail_if_collecting_does(tmp_path: Path) -> None:
    class Stuck(Agents):
        reads = 0

        async def read(self, state: Any, task: Any, name: str, wanted: Wanted) -> Lines:
            self.reads += 1
            assert self.reads < 10, "it would ask for ever"
            page = await super().read(state, task, name, wanted)
            if not page.lines:
                raise LogsAway("no space")
            return replace(page, more=True)

    agents = Stuck(tmp_path)
    agents.write("a", ["1"])
    with pytest.raises(LogsAway, match="the log could not be read"):
        await agents.logs([view("a")], 1)


async def test_a_log_is_not_complete_before_its_container_is_adopted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrote, here = Spooled(tmp_path, monkeypatch), process(tmp_path)

    async def inspect(_task: str, _container: str) -> ContainerState:
        return STOPPED

    nothing: Any = lambda *_: None  # noqa: E731
    runtime: Any = SimpleNamespace(inspect=inspect)
    quiet = dict.fromkeys(("attend", "under_way", "wake", "look_at"), nothing)
    machine = Containers(runtime, HookRunner(()), log=LOG, folder=tmp_path, **quiet)
    here.states, here.adopted = machine.containers, machine.adopted
    for text in ("first", "second"):  # without a stored stream, and with one
        wrote.write(f"{text}\n")
        machine.expect(here.tasks)
        async with here.life() as keeper, trio.open_nursery() as nursery:
            with monkeypatch.context() as impatient:
                impatient.setattr("agent.logs.keeper.READ_WAIT_S", 0)
                with pytest.raises(OSError, match="has not inspected the container"):
                    await keeper.read("t", "main", Wanted(after=100))
            monkeypatch.setattr("agent.logs.keeper.READ_WAIT_S", DEADLINE_S)
            nursery.start_soon(machine.adopt)
            assert await here.new(keeper) == [text]


@pytest.mark.parametrize("character", "é€😀")
@pytest.mark.parametrize("shift", range(4))
def test_a_long_line_is_cut_between_characters(character: str, shift: int) -> None:
    text = "x" * shift + character * LINE_BYTES_MAX
    pieces = [data for _, _, data in split(text.encode() + b"\n", ended=False)]
    assert "".join(data.decode() for data in pieces) == text
    assert max(map(len, pieces)) <= LINE_BYTES_MAX


def test_a_long_line_that_is_no_text_is_cut_at_the_limit() -> None:
    pieces = split(b"\x80" * (LINE_BYTES_MAX + 1), ended=True)
    assert [len(data) for _, _, data in pieces] == [LINE_BYTES_MAX, 1]


def test_json_file_is_the_buffer_where_local_cannot_be() -> None:
    assert log_config(awslogs(), has_terminal=True)["Type"] == "json-file"
    assert log_config(awslogs(), LogDefaults(has_local=False))["Type"] == "json-file"


async def test_a_containers_long_lines_stay_text(docker: Dockerd, tmp_path: Path) -> None:
    sizes = 10_000, 100_000, PART_BYTES // 3
    script = "".join(f"yes € | head -n {size} | tr -d '\\n'; echo x; " for size in sizes) + "printf end"
    async with unbridged(docker, tmp_path) as here:
        local, runtime = here.task("sh", "-c", script, log_configuration=awslogs()), here.agent()
        await started(runtime, local)
        await ended(runtime, local)
        machine, first = Machine(tmp_path, local, of_engine(here.api)), LINE_BYTES_MAX // 3
        async with machine.life() as keeper:
            found = await machine.new(keeper)
    expected = [(10_000, "x"), (first, ""), (100_000 - first, "x"), (PART_BYTES // 3, "x"), (0, "end")]
    assert [(text.count("€"), text.lstrip("€")) for text in found] == expected


@pytest.mark.parametrize(("count", "has_lost"), [(9000, False), (20_000, True)])
async def test_a_buffer_that_overflowed_before_the_first_read_is_marked(
    docker: Dockerd, tmp_path: Path, count: int, has_lost: bool
) -> None:
    async with unbridged(docker, tmp_path) as here:
        local = here.task("seq", str(count), log_configuration=awslogs())
        runtime = here.agent(logs=LogDefaults(LogLimits(buffer_bytes_max=320_000)))
        await started(runtime, local)
        await ended(runtime, local)
        machine = Machine(tmp_path, local, of_engine(here.api))
        async with machine.life() as keeper:
            found = await machine.new(keeper)
    assert (found[0], found[-1]) == (f"[synod] {DROPPED}" if has_lost else "1", str(count))


@pytest.mark.parametrize(
    ("line", "options", "has_terminal"),
    [
        long("plain", {}, False),
        (r'\t"<&>"\\ \033 \377 \342\200\250 €', {}, False),
        ("plain", {"tag": "<a, b> {{.Name}}", "labels-regex": "synod"}, False),
        ("plain", {"tag": "x"}, True),
    ],
    ids=["plain", "escapes", "attributes", "terminal"],
)
async def test_the_size_of_a_json_log_is_never_underestimated(
    docker: Dockerd, tmp_path: Path, line: str, options: dict[str, str], has_terminal: bool
) -> None:
    logs = LogConfiguration(log_driver="json-file", options=options)
    async with unbridged(docker, tmp_path) as here:
        script = f"for _ in $(seq 300); do printf '{line}\\n'; done"
        local = here.task("sh", "-c", script, log_configuration=logs, pseudo_terminal=has_terminal)
        runtime = here.agent()
        await started(runtime, local)
        await ended(runtime, local)
        size = (await trio.Path((await here.found(local))["LogPath"]).stat()).st_size
        batches: Any = await of_engine(here.api)(local.id, "main")
        for full, has_reached in (size, True), (size + size // 5, False):
            assert next(batches(None, full_bytes=full)).lacks_start is has_reached


async def test_the_first_batch_of_a_json_log_tells_of_its_overflow(docker: Dockerd, tmp_path: Path) -> None:
    logs = LogConfiguration(log_driver="json-file", options={"max-size": "10k", "max-file": "65"})
    async with unbridged(docker, tmp_path) as here:
        local, runtime = here.task("seq", "20000", log_configuration=logs), here.agent()
        await started(runtime, local)
        await ended(runtime, local)
        batches = await of_engine(here.api)(local.id, "main")
        assert batches is not None
        assert [batch.lacks_start for batch in batches(None)] == [True, False, False]


@pytest.mark.parametrize(
    ("size", "files", "full"),
    [("100", "3", 200), ("1.5M", "2", 1_500_000), ("1kb", "2", 1000), ("1m", "1", None), ("-1", "2", None)],
)
def test_sizes_are_read_as_the_engine_does(size: str, files: str, full: int | None) -> None:
    assert full_bytes({"max-size": size, "max-file": files}) == full
