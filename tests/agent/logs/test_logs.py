"""What containers wrote, line by line: each once and in order, whatever becomes of the files meanwhile."""

import random
from pathlib import Path
from typing import Any, cast

import httpx
import pytest
import trio

from agent.client.logs import ASKED_AT_ONCE, LogReader
from agent.client.merge import Stream, merged
from agent.docker.log_driver import LogDefaults, log_config
from agent.logs.files import read
from agent.logs.lines import LINE_BYTES_MAX, OVERFLOWED, Line, Lines, Wanted
from agent.logs.serve import PATH, answering, listen_for_logs
from agent.process.spec import LogLimits
from cluster.peers import address_towards
from cluster.records import LogConfiguration
from journal.http import HttpServer
from tests.harness.sets import in_ci
from tests.support.agent.log_files import LOG, Wrote


def texts(lines: Lines | list[Line]) -> list[str]:
    return [line.data.decode() for line in (lines.lines if isinstance(lines, Lines) else lines)]


def test_each_line_is_read_once_though_files_are_put_aside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrote, rng = Wrote(tmp_path, monkeypatch), random.Random(5)
    sent, place, found = "", 0, list[str]()
    expected: list[str] = []
    for number in range(300):
        line = f"{number} " + "x" * rng.randrange(40)
        expected.append(line)
        sent += line + "\n"
        cut = rng.randrange(len(sent) + 1)  # what is written at once ends anywhere
        wrote.write(sent[:cut], after_s=0.004)
        sent = sent[cut:]
        if rng.random() < 0.1:
            wrote.restart()
        if rng.random() < 0.5:
            answer = wrote.read(after=place, limit=rng.randrange(1, 20))
            found += texts(answer)
            place = answer.next
    wrote.write(sent)
    found += texts(wrote.all(7, place))
    assert found == expected


def test_lines_have_the_time_at_which_they_came(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote = Wrote(tmp_path, monkeypatch, size=6)
    wrote.now -= 1
    for name in ("zero", "one", "two", "three", "four"):
        wrote.write(f"{name}\n")
    lines = wrote.read().lines
    assert [(line.data, line.at_ms) for line in lines] == [
        (f"[synod] {OVERFLOWED}".encode(), 1_001_000),
        (b"two", 1_002_000),
        (b"three", 1_003_000),
        (b"four", 1_004_000),
    ], "the first file is gone, and half a line is none"
    assert texts(wrote.read(since_ms=1_002_001)) == ["three", "four"]
    assert texts(wrote.read(since_ms=1_002_000, until_ms=1_004_000)) == ["two", "three"]
    assert texts(wrote.read(since_ms=9_999_999)) == []
    newest = wrote.read(newest=True, limit=2)
    assert texts(newest) == ["three", "four"]
    assert texts(wrote.read(newest=True, before=newest.lines[0].place, limit=1)) == ["two"]
    assert texts(wrote.read(newest=True, until_ms=1_004_000, limit=1)) == ["three"]


def test_a_line_without_an_end_is_one_when_nothing_follows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrote = Wrote(tmp_path, monkeypatch, size=10 * LINE_BYTES_MAX)
    wrote.write("one\r\ntw")
    first = wrote.read()
    assert texts(first) == ["one"]
    wrote.write("o")
    wrote.end()
    rest = wrote.read(after=first.next)
    assert texts(rest) == ["two"] and not rest.more
    assert wrote.read(after=rest.next) == Lines((), rest.next)
    wrote.write("\n" + "y" * (2 * LINE_BYTES_MAX + 5) + "\n")
    assert [len(line.data) for line in wrote.all(1, rest.next)] == [0, LINE_BYTES_MAX, LINE_BYTES_MAX, 5]


def backward(wrote: Wrote, rng: random.Random, before: int | None = None, **times: int) -> list[Line]:
    found: list[Line] = []
    while lines := wrote.read(newest=True, before=before, limit=rng.choice([1, 2, 50]), **times).lines:
        found[:0] = lines
        before = lines[0].place
    return found


@pytest.mark.parametrize("seed", in_ci(1, range(12)))
def test_long_lines_are_paged_alike_in_both_directions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    wrote, rng = Wrote(tmp_path, monkeypatch, size=700_000, files=100), random.Random(seed)
    sent = []
    for _ in range(8):
        character = rng.choice("xé€😀")
        size = rng.choice([0, 1, 1, 2, 5]) * LINE_BYTES_MAX + rng.choice([-1, 0, 1, rng.randrange(99_999)])
        sent.append("a" * rng.randrange(2) + character * (size // len(character.encode())))
    text = "\n".join(sent) + rng.choice(["\n", "z"])
    for start in range(0, len(text), 100_000):
        wrote.write(text[start : start + 100_000])
    wrote.end()
    lines = wrote.all(rng.choice([1, 3, 50]))
    assert "".join(texts(lines)) == text.replace("\n", "")
    assert [line.place for line in lines] == [0, *(line.end for line in lines[:-1])]
    assert backward(wrote, rng) == lines
    for _ in range(4):
        since, until = sorted(rng.choice(lines).at_ms + rng.choice([0, 1]) for _ in range(2))
        within = [line for line in lines if since <= line.at_ms < until]
        assert backward(wrote, rng, since_ms=since, until_ms=until) == within
        assert list(wrote.read(since_ms=since, until_ms=until, limit=1).lines) == within[:1]


def test_paging_backward_survives_the_loss_of_a_long_lines_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wrote = Wrote(tmp_path, monkeypatch, size=400_000, files=3)
    text = "".join(f"{number:010}" for number in range(119_000))
    wrote.write(text + "\n")
    [last] = wrote.read(newest=True, limit=1).lines
    wrote.write("y" * 20_000)
    gap, *rest = texts([*backward(wrote, random.Random(0), last.place), last])
    assert gap == f"[synod] {OVERFLOWED}" and "".join(rest) == text[400_000:]


def test_a_log_without_times_is_read_as_well(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote = Wrote(tmp_path, monkeypatch)
    (wrote.container / "log").write_text("old\n")
    assert texts(wrote.read()) == ["old"]
    wrote.write("new\n")
    assert texts(wrote.read()) == ["old", "new"]


async def test_an_agent_serves_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote = Wrote(tmp_path, monkeypatch)
    wrote.container.joinpath("log").write_bytes(b"h\xff\x1bi\n")
    sockets, address = await listen_for_logs("", ["127.0.0.1:7401"], LOG)
    assert address.startswith("127.0.0.1:")
    async with trio.open_nursery() as nursery:

        async def read_known(task, container, wanted):
            return read(tmp_path, task, container, wanted) if (task, container) == ("t", "main") else None

        respond = answering(read_known, lambda *_: [])
        nursery.start_soon(HttpServer(respond, LOG).serve, sockets)
        async with httpx.AsyncClient(base_url=f"http://{address}", trust_env=False, verify=False) as client:
            good = {"task": "t", "container": "main"}
            answer = await client.get(PATH, params={**good, **Wanted(limit=5).to_query()})
            assert Lines.from_map(answer.json()).lines[0].data == b"h\xff\x1bi"
            for wrong, status in (
                ({"task": "../t"}, 400),
                ({"container": ""}, 400),
                ({"limit": "0"}, 400),
                ({"after": "-1"}, 400),
                ({"since": "now"}, 400),
                ({"task": "other"}, 404),
            ):
                answer = await client.get(PATH, params={**good, **wrong})
                assert answer.status_code == status, (wrong, answer.text)
            assert (await client.post(PATH, params=good)).status_code == 405
            assert (await client.get("/")).status_code == 404
        nursery.cancel_scope.cancel()


async def test_logs_may_be_served_nowhere() -> None:
    assert await listen_for_logs("off", ["127.0.0.1:1"], LOG) == ([], "")
    assert await listen_for_logs("127.0.0.1:99999", ["127.0.0.1:1"], LOG) == ([], "")
    with pytest.raises(OSError, match="no endpoint"):
        address_towards([])


def test_what_a_full_disk_loses_is_marked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrote = Wrote(tmp_path, monkeypatch)
    wrote.write("one\n")
    file = wrote.log.fd
    with Path("/dev/full").open("wb") as full:
        wrote.log.fd = full.fileno()
        wrote.write("two\n")
        wrote.write("three\n")
    wrote.log.fd = file
    wrote.write("four\n")
    lost = "[synod] 10 bytes were dropped here: No space left on device"
    assert [text for text in texts(wrote.read()) if text] == ["one", lost, "four"]


def test_files_are_not_read_with_each_others_times(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A rotation renames the files first, and then their times."""
    wrote = Wrote(tmp_path, monkeypatch, size=4, files=2)
    for text in ("one", "two", "six"):
        wrote.write(f"{text}\n")
    (wrote.container / "log").replace(wrote.container / "log.1")

    def finish_rotation(_seconds: float) -> None:
        (wrote.container / "log.times").replace(wrote.container / "log.1.times")
        (wrote.container / "log").touch()

    monkeypatch.setattr("agent.logs.files.time.sleep", finish_rotation)
    assert [(line.place, line.data) for line in wrote.read(after=8).lines] == [(8, b"six")]


def test_the_engines_files_are_bounded() -> None:
    def config(driver: str, **options: str) -> Any:
        return log_config(LogConfiguration(log_driver=driver, options=options), defaults)

    defaults = LogDefaults(LogLimits(1000, 3, 6400))
    bounded = {"Type": "json-file", "Config": {"max-size": "1000", "max-file": "3"}}
    assert log_config(None, defaults) == config("json-file") == bounded
    assert config("json-file", **{"max-size": "1m"})["Config"] == {"max-size": "1m", "max-file": "3"}
    assert log_config(None, LogDefaults(driver="journald")) == {}, "the operator chose that"
    assert config("syslog", tag="x") == {"Type": "syslog", "Config": {"tag": "x"}}
    assert config("awslogs", mode="non-blocking", **{"awslogs-group": "g"}) == {
        "Type": "local",
        "Config": {"max-size": "100", "max-file": "65", "mode": "blocking", "compress": "false"},
    }


@pytest.mark.parametrize("is_backward", [False, True])
async def test_a_merge_asks_only_for_the_streams_that_it_reaches(is_backward: bool) -> None:
    asked = set[str]()

    class Reader:
        async def read(self, _state: Any, _view: Any, container: str, wanted: Wanted) -> Lines:
            asked.add(container)
            lines = [Line(at, at + 1, int(container) + 5 * at, b"") for at in range(2)]
            return Lines(tuple(filter(wanted.fits, lines)), 2)

    nothing: Any = None
    streams = [
        Stream(nothing, str(at), Wanted(newest=is_backward), is_backward, at + 5 * is_backward)
        for at in range(200)
    ]
    found = []
    async for number, line in merged(streams, cast(LogReader, Reader()), lambda: nothing):
        found.append((line.at_ms, number))
        assert len(asked) <= len(found) + 2 * ASKED_AT_ONCE
    assert len(found) == 400 and found == sorted(set(found), reverse=is_backward)
