"""Commands on a machine whose clock is wrong: join tokens, revocations and backups."""

import os
import time
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from journal.client.clock import journal_time
from journal.errors import Unavailable
from journal.offers import prefix_range
from journal.security.authority import new_serial
from journal.security.identity import Role
from journal.security.records import TOKENS, read_token, revoked_below, revoked_key
from journal.status import NodeMember
from synod.admin import identities
from synod.machine import backups, sftp
from synod.machine.folder import MachineFolder
from synod.machine.plan import Machine
from tests.journal.client.test_recipes import client
from tests.journal.node.cluster import running
from tests.support.node_status import said

NOW, YEAR_S = 1_800_000_000, 365 * 86_400


@pytest.mark.parametrize(
    ("nodes_s", "expected_s"),
    [
        ((YEAR_S, 500, 500), 500),
        ((500, 500, None), 500),
        ((-YEAR_S, 0, None), 0),
        ((YEAR_S, None, None), 0),
        ((YEAR_S, 0), 0),
        ((500,), 500),
    ],
)
async def test_a_command_takes_the_time_of_a_majority_or_else_its_own(monkeypatch, nodes_s, expected_s):
    members = tuple(NodeMember(node, str(node), True) for node in range(1, len(nodes_s) + 1))

    async def status(endpoint="1", timeout_s=None):
        if (ahead_s := nodes_s[int(endpoint) - 1]) is None:
            raise Unavailable("down")
        return said(int(endpoint), members=members, time_ms=(NOW + ahead_s) * 1000)

    monkeypatch.setattr("time.time", lambda: NOW)
    assert await journal_time(Mock(status=status)) == NOW + expected_s


@pytest.mark.parametrize("ahead_s", [YEAR_S, -YEAR_S])
async def test_tokens_and_revocations_go_by_the_journals_time(autojump_clock, monkeypatch, ahead_s):
    async with running(1) as cluster, client(cluster) as journal:
        status = replace(await journal.status(), time_ms=NOW * 1000)
        monkeypatch.setattr(journal, "status", AsyncMock(return_value=status))
        monkeypatch.setattr(identities, "signing_fingerprint", AsyncMock(return_value="ab" * 32))
        for name, clock_s in (("first", NOW), ("second", NOW + ahead_s)):
            monkeypatch.setattr("time.time", Mock(return_value=clock_s))
            await identities.create_token(journal, Role.AGENT, name, (), 60)
        stored = await journal.scan(*prefix_range(TOKENS))
        assert [read_token(record.value).expires_s for _key, record in stored.items] == [NOW + 60] * 2
        assert (await identities.revoke(journal, "agent/first")).tokens == 1
        below = revoked_below((await journal.get(revoked_key("agent/first"))).value)
        assert new_serial(NOW - 1) < below < new_serial(NOW + 1)


@pytest.mark.parametrize("ahead_s", [YEAR_S, -YEAR_S])
def test_backups_are_taken_and_deleted_in_order_whatever_the_clock_said(tmp_path, monkeypatch, ahead_s):
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    folder, taken = MachineFolder(), []
    machine = Machine("c", "db", "127.0.0.1", "1a2b", True).with_roles("server")
    machine = folder.write(machine._replace(backup_dir=str(tmp_path / "b"), backups_kept=2))

    def save(*_arguments):
        taken.append(file := backups.new_file(tmp_path / "b", machine, time.time()))
        file.touch()
        os.utime(file, (time.time(),) * 2)

    monkeypatch.setattr("synod.machine.roster.on_journal", save)
    for number, skew_s in enumerate((0, 0, ahead_s, ahead_s, 0, 0)):
        monkeypatch.setattr("time.time", Mock(return_value=NOW + skew_s + number * machine.backup_every_s))
        assert backups.is_due(folder, machine)
        backups.back_up(folder)
        assert not backups.is_due(folder, machine)
        assert set(backups.saved(folder, machine)) == set(taken[-2:])
        assert backups.saved(folder, machine)[-1] == backups.newest_in(tmp_path / "b") == taken[-1]


def test_a_copy_that_is_named_after_the_future_is_deleted_before_the_newest(monkeypatch):
    machine = Machine("c", "db", "127.0.0.1", "1a2b", True)._replace(copy_to="sftp:nas:/b", backups_kept=1)
    calls = Mock(return_value=["/b/db-20990101T000000Z.synod", "/b/db-20200101T000000Z.synod"])
    monkeypatch.setattr(sftp.Place, "_sftp", calls)
    monkeypatch.setattr(sftp.Place, "upload", Mock())
    monkeypatch.setattr(backups, "check_elsewhere", Mock())
    backups._copy_out(machine, Mock(), [])
    calls.assert_called_with("rm /b/db-20990101T000000Z.synod")
