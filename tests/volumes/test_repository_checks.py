"""Which part of a repository a backup reads back, and when."""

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


@pytest.mark.parametrize(("fault", "parts"), [("another's prune", 1), ("slow link", 2)])
async def test_neither_anothers_prune_nor_a_slow_link_is_damage(autojump_clock, fault, parts):
    async def check(subset, *, locks=False):
        if fault == "another's prune" and not locks:
            raise RepositoryDamaged("pack 12")
        await trio.sleep(DAY if fault == "slow link" and subset else 1)

    order = Order(None, b"", BackupRun(action=Action.BACKUP, plan=PLAN, created_at=DAY))
    backup = Backup(Site(*[None] * 6), order, None)
    backup._restic = SimpleNamespace(check=check, count_packs=AsyncMock(return_value=1))
    with trio.fail_after(100):
        await backup._check(0)
    assert order.report.check == RepositoryCheck(read_at=DAY, parts=parts)
