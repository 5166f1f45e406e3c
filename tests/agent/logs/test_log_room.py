"""By default lines stay as long as their group says, and the disk decides how many fit."""

import random
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from agent.features.logs import Logs
from agent.logs import retention, room
from agent.logs.lines import Line, Wanted
from agent.logs.moved import MovedLogs
from agent.logs.pushed import Parts, Push
from agent.logs.retention import Retention
from agent.logs.room import GRACE_BYTES, Allowance, StoreFull
from agent.logs.store import DROPPED, About, Store
from agent.options import AgentOptions
from agent.runtimes import store_limits
from cluster.records.logs import DAY_MS, GroupRules
from tests.agent.logs.test_log_moved import KEPT, packed

DEFAULTS = store_limits(AgentOptions(endpoints=(), folder=Path()))
GIB = 1 << 30


def write(store, task, data):
    stream = store.create(About(group="g", name=task, task=task, container="c", created_ms=1))
    store.append(stream.key, [Line(stream.end, stream.end + 1, 1, data)], None)
    return stream.key


async def test_a_group_without_a_retention_never_loses_its_lines(tmp_path):
    store, moved, later_ms = Store(tmp_path / "own"), MovedLogs(tmp_path, DEFAULTS), 4000 * DAY_MS
    store.close(key := write(store, "t", b"line"))
    moved.put(KEPT, await packed(b"moved"))
    moved.put(replace(KEPT, group="", task="in-no-group"), await packed(b"moved"))
    limits, rules = Retention(store, DEFAULTS), {"g": GroupRules()}
    limits.rules = rules
    limits.expire(later_ms)
    moved.expire(rules, later_ms)
    assert limits.oldest_ms("g", later_ms) == 0 and store.read(key, Wanted()).lines
    assert [kept.task for kept in moved.kept(later_ms)] == ["t"]


def test_only_settings_that_cut_a_retention_short_are_named():
    def named(**options):
        return [
            text.split()[0]
            for text in store_limits(AgentOptions(endpoints=(), folder=Path(), **options)).unsafe()
        ]

    assert named() == [] and named(keep_logs_days=0) == named(keep_logs_days=30) == ["--keep-logs-days"]
    assert named(kept_logs_bytes_max=GIB) == ["--keep-logs-mib"]


def test_logs_take_half_of_the_spare_room_and_give_none_back_to_a_greedy_neighbour():
    allowance = Allowance(0)
    assert allowance.bytes_max(0, 100 * GIB) == allowance.bytes_max(10 * GIB, 90 * GIB) == 50 * GIB
    for size in (10 * GIB, 10 * GIB + GRACE_BYTES):
        assert allowance.bytes_max(size, -GIB) == 10 * GIB + GRACE_BYTES
    assert allowance.bytes_max(GIB, -GIB) == GIB + GRACE_BYTES, "what has expired is not granted again"
    assert Allowance(5 * GIB).bytes_max(5 * GIB, 0) > 5 * GIB, "a restart drops nothing"


def test_on_a_full_disk_pushes_are_refused_and_a_tasks_loss_is_announced(tmp_path, monkeypatch):
    store, rng = Store(tmp_path, 4096), random.Random(0)
    monkeypatch.setattr(room, "GRACE_BYTES", 0)
    monkeypatch.setattr(retention, "spare_bytes", lambda _: 200_000 - store.size)
    limits = Retention(store, DEFAULTS)
    parts, sent = Parts(store, limits), []
    with pytest.raises(StoreFull, match="more events of greedy"):
        while True:
            parts.append("a-1", Push("greedy", "s", 5, [(5, data := rng.randbytes(4000))]))
            sent.append(data)
    parts.append("b-1", Push("other", "s", 5, [(5, b"still fits")]))
    assert not limits.warning()
    for _ in range(40):
        limits.make_room(key := write(store, "t", rng.randbytes(4000)))
        assert store.size <= 100_000
    assert "near what the disk of the machine allows, at which group g loses" in limits.warning()
    assert DROPPED in store.read(key, Wanted()).lines[0].data.decode()
    assert [line.data for line in parts.read("a-1", Wanted()).lines] == sent


async def test_an_agent_reports_its_setting_and_its_warning_raises_the_alarm(tmp_path, monkeypatch):
    monkeypatch.setattr(Retention, "warning", lambda _: "no room")
    options = AgentOptions(endpoints=(), folder=tmp_path, keep_logs_days=7)
    context = Mock(options=options, engine=None, nursery=AsyncMock(), **{"folder.path": tmp_path})
    context.watched.unsafe = []
    await (await Logs.open(context))._warn_if_full()
    assert "after 7 days" in context.watched.unsafe[0]
    context.agent.presence.set_warning.assert_called_with("no room", source="logs", lacks_room=True)
