"""Parcels, and the store of logs from other machines."""

import random
import zlib
from dataclasses import replace

import msgpack
import pytest

from agent.logs.kept import Kept
from agent.logs.lines import BYTES_MAX, NOTICE, Line, Lines, Wanted, page_of
from agent.logs.moved import MOVED, MOVED_PART, MovedLogs
from agent.logs.packing import parcel_of
from agent.logs.parcels import PAGES_MAX, PARCEL_BYTES_MAX, Parcel
from agent.logs.retention import Limits
from cluster.records.logs import DAY_MS, GroupRules

LIMITS = Limits(days=30, bytes_max=1 << 30, plain_bytes_max=1)
KEPT = Kept(cluster="c", group="g", name="s", task="t", container="main", created_ms=1, ended_ms=5)


async def packed(*texts):
    lines = [Line(place, place + 1, 5, text) for place, text in enumerate(texts)]

    async def read(wanted):
        return page_of(filter(wanted.fits, reversed(lines)), wanted)[0]

    return await parcel_of(read)


def shown(moved, task="t"):
    texts, page = [], Lines((), 0, more=True)
    while page.more:
        if (page := moved.read("c", task, "main", Wanted(after=page.next), 5)) is None:
            return None
        texts += [line.data for line in page.lines]
    return texts


@pytest.mark.parametrize(
    ("make", "limit"), [(random.Random(0).randbytes, PARCEL_BYTES_MAX), (bytes, PAGES_MAX * BYTES_MAX)]
)
async def test_of_a_long_log_the_end_is_kept_and_says_so(tmp_path, make, limit):
    texts = [b"%d" % number + make(10_000) for number in range(limit // 10_000 + 20)]
    MovedLogs(tmp_path, LIMITS).put(KEPT, await packed(*texts))
    first, *rest = shown(MovedLogs(tmp_path, LIMITS))
    assert first.startswith(NOTICE) and rest == texts[-len(rest) :]
    assert 0.9 * limit < sum(map(len, rest)) <= limit


async def test_a_log_that_is_still_being_collected_is_not_packed():
    async def behind(_wanted):
        return Lines((), 0, more=True)

    with pytest.raises(OSError, match="not collected yet"):
        await parcel_of(behind)


@pytest.mark.parametrize(
    "rows", [[], [[0, 1, 5, b"again"]], [[2, 3, -1, b""]], [[2, 3, 5, bytes(3 * BYTES_MAX)]]]
)
async def test_a_log_that_broke_off_is_not_shown_and_can_be_sent_again(tmp_path, rows):
    parcel = await packed(b"a", b"b")
    with pytest.raises(ValueError, match="expected"):
        MovedLogs(tmp_path, LIMITS).put(
            KEPT, Parcel([*parcel.pages, zlib.compress(msgpack.packb(rows))], False)
        )
    moved = MovedLogs(tmp_path, LIMITS)
    assert shown(moved) is None and not moved.kept(5)
    for _ in range(2):
        moved.put(KEPT, parcel)
    assert shown(moved) == [b"a", b"b"]


async def test_the_largest_group_pays_for_the_size_limit(tmp_path):
    moved = MovedLogs(tmp_path, replace(LIMITS, bytes_max=MOVED_PART * 100_000))
    moved.put(KEPT, await packed(b"small"))
    for number in range(5):
        moved.put(replace(KEPT, group="", task=f"t{number}"), await packed(random.randbytes(40_000)))
    assert sum(kept.size for kept in moved.kept(5)) <= 100_000 and shown(moved) == [b"small"]
    assert sum(shown(moved, f"t{number}")[0].startswith(NOTICE) for number in range(5)) == 3


@pytest.mark.parametrize("texts", [[], [b"a"]])
@pytest.mark.parametrize("rules", [GroupRules(days=1), GroupRules(deleted_ms=6)])
async def test_it_expires_and_is_deleted_with_its_group(tmp_path, rules, texts):
    moved = MovedLogs(tmp_path, LIMITS)
    moved.put(KEPT, await packed(*texts))
    moved.expire({"g": GroupRules()}, 2 * DAY_MS)
    assert shown(moved) == texts and (tmp_path / MOVED).stat().st_mode & 0o077 == 0
    moved.expire({"g": rules}, 2 * DAY_MS)
    assert shown(moved) is None and not list((tmp_path / MOVED).iterdir())
