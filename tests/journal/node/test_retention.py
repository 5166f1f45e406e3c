"""History retention: the policy, the ages of revisions, and the readers that compaction waits for."""

import pytest
import trio

from cluster.records.events import ROUTED, Routed, rule_key
from cluster.workload import ClusterWorkload
from journal.limits import Limits
from journal.model.clocks import Bounds
from journal.model.retention import DEFAULTS, KEY, Retention, effective_retention
from journal.node.fold.retention import NOTES_MAX, PRECISION, HistoryAges, RevisionAges, history_bytes_max
from journal.offers import Offer, Put
from tests.journal.node.cluster import put, running, submit
from tests.support.journal.timers import timers as timers

HOUR_S = 3_600
MINUTE = Retention(hours=1 / 60)


async def keep(leader, retention):
    await submit(leader, Offer((Put(KEY, retention.pack()),)))


async def compact(leader, revision, **more):
    done = trio.Event()
    leader.compact(revision, lambda _result: done.set(), **more)
    await done.wait()
    return leader.space.compacted


@pytest.mark.parametrize(
    ("record", "options", "expected"),
    [
        (None, {}, Retention(0, 0, 0, False)),
        (None, {"node_hours": 5}, Retention(5, 0, 0, True)),
        (DEFAULTS, {}, Retention(72, 0, 10, True)),
        (DEFAULTS, {"node_revisions": 9}, Retention(0, 9, 10, True)),
        (Retention(hours=2, disk_percent=50).pack(), {"node_revisions": 9}, Retention(2, 0, 50, True)),
        (Retention().pack(), {"node_hours": 5}, Retention(0, 0, 0, True)),
    ],
)
def test_retention_record_overrides_node_options_which_override_the_defaults(record, options, expected):
    assert effective_retention(record, **options) == expected


@pytest.mark.parametrize(
    "record",
    [
        b"",
        b"[]",
        b"\xff",
        b"[" * 100_000,
        b'{"hours": -1}',
        b'{"hours": NaN}',
        b'{"hours": true}',
        b'{"days": 1}',
    ],
    ids=range(8),
)
def test_malformed_retention_record_is_refused(record):
    with pytest.raises(ValueError, match=r"expected|unknown"):
        effective_retention(record)


def test_revision_ages_use_bounded_memory_and_are_never_overestimated():
    ages, now = RevisionAges(), 0
    for now in range(0, 30 * 24 * HOUR_S, 20):
        ages.note(now, now)
    assert len(ages._samples) <= NOTES_MAX
    for age in (100, HOUR_S, 72 * HOUR_S, 29 * 24 * HOUR_S):
        assert now - age * (1 + 2 / PRECISION) - 20 <= ages.revision_at(now - age) <= now - age


@pytest.mark.parametrize(
    ("times_s", "wall_s", "older_than_150_s"),
    [
        ((0, 100, 200, 300), 300, 2),
        ((0, 100, 200, 300), 10**6, 2),  # this node's clock is ahead
        ((0, 100, 200, 10**6), 300, 2),  # the last leader's was
        ((0, 100, -(10**6), 300), 300, 3),  # one was behind: its entry is no older than the one before
        ((0, 10**6, 200, 300), 300, 1),
    ],
)
def test_wrong_wall_clock_does_not_age_revisions_from_before_startup(times_s, wall_s, older_than_150_s):
    ages = HistoryAges(0.0, wall_s)
    ages.load_past([(time * 1000, number) for number, time in enumerate(times_s, 1)])
    ages.note_time(Bounds(wall_s + 10, wall_s + 10), len(times_s))
    assert ages.older_than(160, 10.0) == older_than_150_s


def test_long_retention_does_not_need_days_without_a_restart():
    day_s, wall_s = 86_400, 10**9
    ages = HistoryAges(0.0, wall_s)
    ages.load_past([((wall_s - 400 * day_s) * 1000, 1), (wall_s * 1000, 2)])
    ages.note_time(Bounds(wall_s, wall_s), 2)
    assert [ages.older_than(365 * day_s, hours * 3600) for hours in (2, 4)] == [0, 1]


def test_history_size_limit_shrinks_with_free_space_and_is_absent_if_retention_is_only_by_age():
    sizes = {"capacity": 10_000, "reserve": 160}
    assert history_bytes_max(Retention(disk_percent=10), available=9_000, **sizes) == 1_000
    assert history_bytes_max(Retention(disk_percent=10), available=500, **sizes) == 260
    assert history_bytes_max(Retention(disk_percent=10), available=0, **sizes) == 10
    assert history_bytes_max(Retention(hours=1), available=0, **sizes) is None


async def test_new_journal_gets_the_default_retention_once_and_before_any_client_offer(autojump_clock):
    async with running(3, bounds_history=True) as cluster:
        leader = await cluster.leader()
        assert await submit(leader, put("first")) == [2]
        await cluster.kill(leader.config.node)
        leader = await cluster.leader()
        assert await submit(leader, put("second")) == [3]
        assert leader.status().retention == Retention(72, 0, 10, True)


async def test_journal_with_existing_data_does_not_get_the_default_retention(autojump_clock):
    """The node crashes before its fold results are stored, so its journal looks empty when it is elected."""
    async with running(1, flush_interval_s=3600.0) as cluster:
        await submit(await cluster.leader(), put("old"))
        await cluster.kill(1)
        cluster.settings["bounds_history"] = True
        await cluster.start(1)
        assert cluster.nodes[1].space.revision == 0
        leader = await cluster.leader()
        assert await submit(leader, put("new")) == [2]
        assert leader.status().retention == Retention()


@pytest.mark.slow
async def test_retention_change_takes_effect_without_a_restart(autojump_clock):
    async with running(3) as cluster:
        leader = await cluster.leader()
        [old] = await submit(leader, put("old"))
        await trio.sleep(70)
        await submit(leader, put("young"))
        assert leader.space.compacted == 0
        await keep(leader, MINUTE)
        await cluster.until(lambda: leader.space.compacted == old, within_s=3)
        await keep(leader, Retention())
        await trio.sleep(70)
        assert leader.space.compacted == old


async def test_leader_grants_a_followers_compaction_request_only_if_the_retention_has_a_size_limit(
    autojump_clock,
):
    async with running(3) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("a"), put("b"))
        disk_space = cluster.nodes[leader.config.node % 3 + 1].parts.disk_space
        disk_space.surveyed = disk_space.surveyed._replace(compact_to=2)
        await trio.sleep(5)
        assert leader.space.compacted == 0
        await keep(leader, Retention(disk_percent=10))
        await cluster.until(lambda: leader.space.compacted == 2)


async def test_revision_ages_survive_a_restart(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        [old] = await submit(leader, put("old"))
        await trio.sleep(70)
        await submit(leader, put("young"))
        await trio.sleep(1)
        await cluster.kill(1)
        await cluster.start(1)
        leader = await cluster.leader()
        await keep(leader, MINUTE)
        await cluster.until(lambda: leader.space.compacted == old, within_s=5)


async def test_malformed_retention_record_keeps_all_history_and_raises_an_alarm(autojump_clock):
    async with running(1, retain_revisions=1) as cluster:
        leader = await cluster.leader()
        await submit(leader, Offer((Put(KEY, b"3 days"),)), put("a"), put("b"))
        await trio.sleep(5)
        assert leader.space.compacted == 0
        [alarm] = leader.alarms()
        assert alarm.name == "history_unbounded" and "synod/retention is malformed" in alarm.text


@pytest.mark.parametrize("rule", ["r", "bus/r"])
async def test_compaction_keeps_revisions_unread_by_event_rules_unless_forced_or_the_disk_is_full(
    autojump_clock, rule
):
    limits = Limits(disk_reserve_bytes=200_000)
    async with running(1, limits, workload=ClusterWorkload()) as cluster:
        leader = await cluster.leader()
        await submit(leader, put("a"), put("b"))
        assert await compact(leader, 1) == 1, "without a rule, no events need routing"
        await submit(leader, Offer((Put(rule_key(rule), b""),)), *map(put, "cdef"))
        assert await compact(leader, 7) == 3, "a rule needs what follows its creation"
        await submit(leader, Offer((Put(ROUTED, Routed(revision=4).pack()),)))
        await keep(leader, Retention(revisions=1))
        await trio.sleep(5)
        assert leader.space.compacted == 4
        assert await compact(leader, 5, force=True) == 5
        cluster.storages[1].capacity_bytes = cluster.storages[1].size_bytes() + 100_000
        await cluster.until(lambda: leader.space.compacted == leader.space.revision - 1)
