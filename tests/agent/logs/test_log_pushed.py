"""Pushed events in an agent's store: read by timestamp, whatever order they came in."""

import random
from dataclasses import replace

import pytest

from agent.logs import pushed
from agent.logs.lines import Line, Wanted
from agent.logs.pushed import Parts, Push
from agent.logs.retention import Limits, Retention
from agent.logs.store import DROPPED, About, Store
from cluster.records.logs import DAY_MS, GroupRules
from tests.harness.sets import in_ci
from tests.support.agent.log_keeper import process

PART = "a" * 32 + "-1"


def opened(folder, bytes_max=1 << 30):
    store = Store(folder, 4096)
    return Parts(store, Retention(store, Limits(days=30, bytes_max=bytes_max, plain_bytes_max=1)))


def paged(parts, wanted):
    found = []
    while lines := parts.read(PART, wanted).lines:
        found = [*lines, *found] if wanted.newest else [*found, *lines]
        wanted = replace(wanted, **{"before": lines[0].place} if wanted.newest else {"after": lines[-1].end})
    return [(line.at_ms, line.data) for line in found]


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(4)))
def test_pages_agree_with_a_sorted_list_after_a_restart(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(pushed, "ZONE_BYTES", 500)
    monkeypatch.setattr("agent.logs.lines.BYTES_MAX", 1500)
    rng, parts, sent = random.Random(seed), opened(tmp_path), []
    for number in range(25):
        start = rng.randrange(1, 100)
        times = sorted(start + rng.randrange(8) for _ in range(rng.randint(1, 9)))
        sent += (batch := [(at_ms, rng.randbytes(rng.choice([1, 9, 40, 1200]))) for at_ms in times])
        parts.append(PART, Push("g", "s", 50 + number, batch))
    parts = opened(tmp_path)
    sent.sort(key=lambda event: event[0])
    for newest in (False, True):
        for since_ms, until_ms, limit in ((0, 999, 1), (0, 999, 1000), (30, 60, 7)):
            wanted = Wanted(since_ms=since_ms, until_ms=until_ms, limit=limit, newest=newest)
            assert paged(parts, wanted) == [event for event in sent if since_ms <= event[0] < until_ms]
    [kept] = parts.kept("g", "")
    assert (kept.first_ms, kept.ended_ms) == (sent[0][0], sent[-1][0])


def test_the_size_limit_drops_the_earliest_events_and_says_so(tmp_path):
    parts, rng = opened(tmp_path, 40_000), random.Random(0)
    sent = [(at_ms, rng.randbytes(5000)) for at_ms in range(1, 20)]
    for event in sent:
        parts.append(PART, Push("g", "s", 50, [event]))
    notice, *left = paged(parts, Wanted(limit=2))
    assert DROPPED in notice[1].decode()
    assert 0 < len(left) < 8 and left == sent[-len(left) :]


async def test_a_part_has_no_task_to_go_with_and_expires_by_its_groups_retention(tmp_path):
    machine = process(tmp_path)
    machine.tasks.clear()
    machine.limits = replace(machine.limits, days=0)
    async with machine.life() as keeper:
        keeper.parts.append(PART, Push("g", "s", 1000, [(5, b"a")]))
        await keeper.expire(machine.read_rules)
        assert paged(keeper.parts, Wanted()) == [(5, b"a")]
        assert keeper.kept("", "") == [], "an earlier API would take it for a task's stream"
        machine.rules, machine.now = GroupRules(days=1), 2 * DAY_MS / 1000
        await keeper.expire(machine.read_rules)
        keeper.parts.append(PART, Push("g", "s", 2 * DAY_MS, [(2 * DAY_MS, b"b")]))
        assert paged(keeper.parts, Wanted()) == [(2 * DAY_MS, b"b")]


def test_many_small_groups_neither_evict_a_tasks_lines_nor_leave_their_directories(tmp_path):
    store, rng = Store(tmp_path, 4096), random.Random(0)
    retention = Retention(store, Limits(days=30, bytes_max=40_000, plain_bytes_max=1))
    key = store.create(About(group="app", name="s", task="t", container="c", created_ms=1)).key
    store.append(key, [line := Line(0, 9000, 1, rng.randbytes(9000))], None)
    parts = Parts(store, retention)
    for number in range(30):
        parts.append(f"{number:032x}-1", Push(f"g{number}", "s", 50, [(50, b"x")]))
    assert store.read(key, Wanted()).lines == (line,) and store.size <= 40_000
    holding = sum(stream.has_lines for stream in store.streams())
    parts.prune()
    assert len(list(tmp_path.iterdir())) == holding + retention.emptied_max < 31
