"""A day of samples: merging, the file, and what clocks and disks can do to them."""

import errno
import json
import os
import random

import pytest
import structlog
import trio
from structlog.testing import capture_logs

from cluster.measure import frames, recorder
from cluster.measure.history import DAY_S, TRACK_BYTES, History, Query, Sample
from cluster.measure.recorder import FILE, Recorder
from cluster.measure.shapes import USE, Use
from journal.http import Request

T0 = 1_800_000_000


def sample(name, time, cpu=1):
    return Sample(name, {"task": name}, Use.of(time, 5, cpu, 10))


def rows(history, start=0, end=2**32, period_s=1, **match):
    found = history.select(Query(start, end, period_s, match))
    return [Use._make(row) for _, of_track in found for row in of_track]


def test_a_day_is_kept_at_growing_intervals_and_sums_and_extremes_stay_exact():
    rng, history = random.Random(1), History(USE)
    cpu = {time: rng.randrange(1_000) for time in range(T0, T0 + DAY_S + 7_200, 5)}
    for time, value in cpu.items():
        history.add(time, [sample("a", time, value), *([sample("ended", time)] if time < T0 + 600 else [])])
    now, kept = max(cpu), rows(history)
    assert list(history.tracks) == ["a"] and len(kept) < 700
    assert now - DAY_S - 400 < kept[0].time <= now - DAY_S
    for age_s, step_s in ((890, 5), (3 * 3_600 - 100, 60), (DAY_S, 300)):
        assert max(row.seconds for row in kept if row.time > now - age_s) == step_s
    for hour in rows(history, T0 + 7_200, period_s=3_600):
        values = [cpu[time] for time in range(int(hour.time), int(hour.time) + 3_600, 5)]
        assert (hour.samples, *hour.summary("cpu")) == (720, sum(values), min(values), max(values))


def test_beyond_the_limit_the_tracks_that_ended_first_go():
    history = History(USE, bytes_max=10 * (TRACK_BYTES + 100))
    for number in range(25):
        time = T0 + 5 * number
        history.add(time, [sample("lasting", time), sample(f"short-{number}", time)])
    assert set(history.tracks) == {"lasting", *(f"short-{number}" for number in range(17, 25))}


@pytest.mark.parametrize("jump_s", [-5, -2_000, -10 * DAY_S, 2_000, 10 * DAY_S])
def test_a_clock_that_jumps_and_returns_costs_only_history(jump_s):
    history = History(USE)
    for time in [*range(T0, T0 + 3_000, 5), *range(T0 + 3_000 + jump_s, T0 + 3_200 + jump_s, 5)]:
        history.add(time, [sample("a", time)])
        assert rows(history, time)[0].samples == 1
    history.add(T0 + 3_200, [sample("a", T0 + 3_200, 7)])
    assert [row.cpu for row in rows(history, T0 + 3_200)] == [7]
    assert all(row.seconds <= 60 for row in rows(history)), "no time is counted twice"


def saved():
    history = History(USE)
    for time in range(T0, T0 + 1_000, 5):
        history.add(time, [sample(name, time) for name in "abc"])
    parts = frames.of_history(history)
    for time in range(T0 + 1_000, T0 + 1_050, 5):
        samples = [sample(name, time) for name in "abcd"]
        parts.append(frames.of_round(USE, time, samples, history.tracks))
        history.add(time, samples)
    return history, parts


def test_a_file_gives_back_the_history_and_damage_costs_only_its_frame():
    history, parts = saved()
    assert frames.restore(whole := History(USE), b"".join(parts)) == 0
    assert rows(whole, period_s=60) == rows(history, period_s=60) and whole.until == history.until

    parts[1] = parts[1][:-9] + b"\x7f" + parts[1][-8:]
    assert frames.restore(damaged := History(USE), b"".join(parts)[:-3]) == len(parts[1] + parts[-1]) - 3
    assert sorted(damaged.tracks) == ["a", "c", "d"]
    assert rows(damaged, period_s=5, task="c")[-10:] == rows(history, period_s=5, task="c")[-11:-1]


def test_no_damage_invents_a_sample():
    history, parts = saved()
    rng, true = random.Random(2), {row.time: row for row in rows(history, T0 + 300)}
    for _ in range(100):
        data = bytearray(b"".join(parts))
        for _ in range(3):
            at = rng.randrange(len(data))
            data[at : at + rng.randrange(40)] = rng.choice([rng.randbytes(9), bytes(500), frames.MARK, b""])
        frames.restore(found := History(USE), bytes(data))
        assert all(true[row.time] == row for row in rows(found, T0 + 300))


@pytest.fixture
def recording(tmp_path, monkeypatch):
    """Return what runs a new recorder of one directory for so many virtual seconds."""

    async def inline(function, *arguments, **_options):
        return function(*arguments)

    async def take(time):
        if time == T0 + 3_005:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return [sample("a", time)]

    async def record(seconds):
        it = Recorder(USE, tmp_path, lambda: T0 + trio.current_time(), structlog.get_logger())
        with trio.move_on_after(seconds):
            await it.run(trio.lowlevel.checkpoint, take)
        return it

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    return record


async def samples_of(it):
    reply = await it.respond(Request(query_string=f"start=0&end={2**32}&period={2**32}&task=a"))
    return Use._make(json.loads(reply.body)["tracks"][0][1][0]).samples


async def test_the_file_stays_small_and_a_restart_loses_nothing(
    recording, autojump_clock, tmp_path, monkeypatch
):
    monkeypatch.setattr(recorder, "APPENDED_BYTES_MIN", 100)
    await recording(3_001)
    assert (tmp_path / FILE).stat().st_size < 20_000
    assert not (tmp_path / FILE).stat().st_mode & 0o077
    assert await samples_of(await recording(10)) == 601, "but for the one sample that failed"


async def test_a_full_disk_costs_no_sample_and_the_file_catches_up(
    recording, autojump_clock, monkeypatch, tmp_path
):
    opening = os.open

    def full_for_a_while(path, *arguments, **options):
        if str(path).startswith(str(tmp_path)) and 20 < autojump_clock.current_time() < 200:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return opening(path, *arguments, **options)

    monkeypatch.setattr(os, "open", full_for_a_while)
    with capture_logs() as logged:
        assert await samples_of(await recording(301)) == 60
    assert [each["event"] for each in logged] == ["usage.unsaved"]
    assert await samples_of(await recording(1)) == 60


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("end=1&period=1", b"start"),
        ("start=0&end=nan&period=1", b"end"),
        ("start=0&end=1&period=0", b"period"),
    ],
)
async def test_a_bad_query_is_refused(recording, autojump_clock, query, why):
    reply = await (await recording(1)).respond(Request(query_string=query))
    assert reply.status == 400 and why in reply.body
