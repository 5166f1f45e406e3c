"""Which snapshots are kept, listed and restored."""

import bz2
import gzip
import lzma
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from zoneinfo import ZoneInfo

import pytest

from agent.backups.compression import is_empty_stream
from cluster.records.backups import KEEP_MAX, Action, BackupPlan, BackupRun, Snapshot
from cluster.storage.backups import BackupRefused
from cluster.storage.snapshots import expired, listed, next_baseline, to_restore, with_baselines

PLAN = BackupPlan(volume="data", repository="/r", secret="restic", series="ours", keep=2)
RESTORE = BackupRun(action=Action.RESTORE, plan=PLAN, created_at=0)


def snapshots(*names):
    """Each name is a series, a copy, and a number."""
    return [
        Snapshot(id=name, created_at=0, series=name.split()[0], copy=name.split()[1], size=1, baseline=0)
        for name in names
    ]


def after_hourly_backups(sizes, zone=UTC, **settings):
    """Return what is left. They begin on Thursday, 1 January 1970."""
    kept = []
    for hour, size in enumerate(sizes):
        baseline = next_baseline(kept, "ours")
        new = Snapshot(id=str(hour), created_at=hour * 3_600, series="ours", size=size, baseline=baseline)
        removed = expired(kept, new, replace(PLAN, **settings), zone)
        kept = [*(snapshot for snapshot in kept if snapshot not in removed), new]
    return kept


def test_a_snapshot_pushes_out_only_those_of_its_own_plan_and_copy():
    saved = snapshots("ours lost 1", "theirs new 2", "ours new 3", "ours new 4", "ours new 5")

    def removed(newest, keep):
        return expired(saved, saved[newest], replace(PLAN, keep=keep), UTC)

    assert removed(-1, 2) == [saved[2]]
    assert removed(2, 1) == saved[3:], "whatever the clocks said, the new one stays"
    assert removed(-1, 0) == removed(-1, 4) == []


@pytest.mark.parametrize(
    ("sizes", "left"),
    [
        ([100, 101, 20, 21, 22], [100, 101, 20, 21, 22]),
        ([100, 101, 20, 21, 102], [101, 20, 21, 102]),
        ([100, 101, 20, 21, 102, 103], [102, 103]),
        ([100, 70, 60, 50], [60, 50]),
        ([1024, 600, 330, 180], [1024, 600, 330, 180]),
        ([100, 70, 60, 50, 40, 30], [60, 50, 40, 30]),
        ([100, None, 20, 21], [100, None, 20, 21]),
    ],
)
def test_a_shrunken_snapshot_takes_no_good_ones_place(sizes, left):
    assert [snapshot.size for snapshot in after_hourly_backups(sizes)] == left


def test_nothing_is_pruned_while_no_earlier_size_is_known():
    assert len(after_hourly_backups([None, 20], keep=1)) == 2
    assert None in [snapshot.size for snapshot in after_hourly_backups([20, None, 20], keep=1)]


def test_hollow_snapshots_from_before_an_upgrade_are_recognized():
    untagged = [replace(snapshot, baseline=None) for snapshot in after_hourly_backups([100, 1, 1])]
    assert [snapshot.has_shrunk for snapshot in with_baselines(untagged)] == [False, True, True]
    assert next_baseline(with_baselines(untagged), "ours") == 100


def test_a_snapshot_of_unknown_size_is_restored_only_by_name():
    with pytest.raises(BackupRefused, match="its size cannot be read"):
        to_restore(after_hourly_backups([100, None]), RESTORE, None)


def test_an_accepted_size_replaces_the_largest():
    largest, small = after_hourly_backups([100, 10])
    assert next_baseline([largest, replace(small, baseline=0)], "ours") == 10


def test_a_snapshot_that_is_last_only_by_a_future_date_is_restored_only_by_name():
    fresh, stale = snapshots("ours a fresh", "ours a stale")
    stale = replace(stale, created_at=1e9)
    with pytest.raises(BackupRefused, match="in the future"):
        to_restore([fresh, stale], RESTORE, "a")
    assert to_restore([fresh, replace(stale, position=1)], RESTORE, "a").id == stale.id


def test_the_last_snapshots_of_days_weeks_and_months_are_kept_in_the_plans_zone():
    zone = ZoneInfo("Asia/Tokyo")
    kept = after_hourly_backups([1] * 24 * 70, zone, keep_daily=3, keep_weekly=2, keep_monthly=3)
    times = [f"{datetime.fromtimestamp(snapshot.created_at, zone):%m-%d %H}" for snapshot in kept]
    assert times == ["01-31 23", "02-28 23", "03-08 23", "03-10 23", "03-11 23", "03-12 07", "03-12 08"]


def test_many_shrunken_snapshots_do_not_hide_the_good_one():
    good, hollow = after_hourly_backups([100, 1])
    saved = [good, *(replace(hollow, id=f"h{number}") for number in range(KEEP_MAX))]
    assert listed(saved) == (good, *saved[2:])
    with pytest.raises(BackupRefused, match="less than half the size of 0"):
        to_restore(saved, RESTORE, None)


def test_the_latest_is_restored_unless_it_is_anothers_or_of_data_that_replaced_a_loss():
    saved = snapshots("ours lost 1", "ours new 2", "theirs x 3")
    assert to_restore(saved, RESTORE, None) == to_restore(saved[1:2], RESTORE, "new") == saved[1]
    assert to_restore(saved, replace(RESTORE, snapshot="theirs"), "new") == saved[2]
    for among, asked in ((saved[:2], ""), (saved[2:], ""), (saved, "ours"), (saved, "none"), ([], "")):
        with pytest.raises(BackupRefused, match="synod volume snapshots data"):
            to_restore(among, replace(RESTORE, snapshot=asked), "new")


def test_a_new_cluster_restores_the_latest_only_if_one_plan_made_them_all():
    saved, run = (
        snapshots("lost a 1", "lost b 2", "staging c 3"),
        replace(RESTORE, plan=replace(PLAN, series="")),
    )
    assert to_restore(saved[:2], run, None) == saved[1]
    with pytest.raises(BackupRefused, match="several clusters"):
        to_restore(saved, run, None)


def zstd(data):
    """Return a frame with one raw block."""
    return b"\x28\xb5\x2f\xfd\x20" + bytes([len(data), len(data) << 3 | 1, 0, 0]) + data


@pytest.mark.parametrize(
    "compress",
    [bytes, gzip.compress, partial(gzip.compress, compresslevel=0), bz2.compress, lzma.compress, zstd],
)
def test_a_compressed_dump_of_nothing_is_empty(compress):
    assert is_empty_stream(compress(b""))
    assert not any(map(is_empty_stream, (compress(b"\0"), compress(b"rows"), compress(b"") + compress(b"x"))))
