"""Which part of a repository a backup reads back, and when."""

from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from agent.backups.restic import RepositoryDamaged
from agent.backups.saving import Backup
from agent.backups.work import Order, Site
from cluster.records.backups import Action, BackupPlan, BackupRun, RepositoryCheck
from cluster.storage.repository_checks import after_reading, after_timeout, is_reading_due, to_read

PLAN = BackupPlan(volume="data", repository="/r", secret="restic", series="ours")
DAY = 86_400


@pytest.mark.parametrize(("packs", "parts"), [(0, 1), (16, 1), (100, 8), (1_000_000, 256)])
def test_every_part_is_read_in_turn(packs, parts):
    check, read = RepositoryCheck(), []
    for day in range(2 * parts):
        check = to_read(check, packs)
        read.append((check.part, check.parts))
        check = after_reading(check, day * DAY)
    assert read == [(part, parts) for part in range(parts)] * 2


def test_a_slow_link_gets_smaller_parts_and_does_not_clear_damage():
    assert to_read(after_timeout(RepositoryCheck(parts=4), 0), 1).parts == 8
    assert after_timeout(RepositoryCheck(parts=256), 0) == RepositoryCheck(part=1, parts=256)
    damaged = RepositoryCheck(part=1, parts=2, damage="pack 12")
    assert after_timeout(damaged, DAY) == to_read(damaged, 1_000) == damaged


def test_data_is_read_daily_by_command_and_while_it_is_damaged():
    last = RepositoryCheck(read_at=2 * DAY)
    run = BackupRun(action=Action.BACKUP, plan=PLAN, created_at=2.5 * DAY, lock_wait_s=60, last_check=last)
    assert not is_reading_due(run)
    for change in (
        {"created_at": 3 * DAY},
        {"created_at": DAY},
        {"lock_wait_s": 0},
        {"last_check": None},
        {"last_check": replace(last, damage="pack 12")},
    ):
        assert is_reading_due(replace(run, **change))


async def checked(check, last=None, unlock=None):
    """Return what a backup with 300 s left reports, when ``check`` stands in for restic's."""
    order = Order(None, b"", BackupRun(action=Action.BACKUP, plan=PLAN, created_at=DAY, last_check=last))
    backup = Backup(Site(*[None] * 7), order, None)
    backup._restic = SimpleNamespace(check=check, count_packs=AsyncMock(return_value=1), unlock=unlock)
    with trio.fail_after(300), suppress(RepositoryDamaged):
        await backup._check(0)
    return order.report.check


async def over_slow_link(subset, *, locks=False):
    await trio.sleep(DAY if subset else 1)


async def test_anothers_prune_is_no_damage(autojump_clock):
    async def check(subset, *, locks=False):
        if not locks:
            raise RepositoryDamaged("pack 12")

    assert await checked(check) == RepositoryCheck(read_at=DAY)


@pytest.mark.parametrize("damage", ["", "pack 12"])
async def test_a_check_that_is_too_slow_leaves_time_to_prune_and_clears_no_damage(autojump_clock, damage):
    async def check(subset):
        await trio.sleep(DAY)

    last = RepositoryCheck(damage=damage)
    assert await checked(check, last) == replace(last, is_skipped=True) and trio.current_time() <= 150


@pytest.mark.parametrize("is_pack_missing", [False, True])
async def test_damage_ends_when_the_check_that_found_it_passes(autojump_clock, is_pack_missing):
    async def check(subset, *, locks=False):
        if subset or is_pack_missing:
            raise RepositoryDamaged("pack 12")

    damaged = await checked(check, unlock=(unlock := AsyncMock()))
    assert damaged.damage == "pack 12" and unlock.await_count == 1
    repaired = RepositoryCheck(read_at=DAY, parts=2)
    assert await checked(over_slow_link, damaged) == (repaired if is_pack_missing else damaged)
