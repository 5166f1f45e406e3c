"""A cluster whose backups would be lost with its servers, or lack its keys, raises an alarm."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.alarms import built_in
from cluster.status.backups import LATE_S, of_recovery, why_not_copied
from cluster.status.processes import is_local
from journal.model.backup_copies import Copy, copy_offer, read_copies
from journal.model.servers import SERVERS, Server
from journal.program.places import file_server_of, is_elsewhere, outlives_servers
from synod.api.cloudwatch.health_alarms import HealthAlarms
from synod.machine.sftp import parse_place
from tests.agent.world import world
from tests.support.controllers import run_controllers


def status(*endpoints):
    return SimpleNamespace(tls="require", members=[SimpleNamespace(endpoint=each) for each in endpoints])


def test_a_copy_counts_until_the_one_after_the_next_is_late():
    copies = list(read_copies([b"{", copy_offer(Copy("nas", 100, 50)).mutations[0].value]))
    assert why_not_copied(copies, 200 + LATE_S) == ""
    assert "the last went to nas" in why_not_copied(copies, 201 + LATE_S)
    assert "--copy-to" in why_not_copied([], 0)


def test_a_servers_backup_is_late_once_one_was_missed():
    records = {SERVERS + b"db1": json.dumps(Server(1, "10.0.0.1", 3600, 0)._asdict()).encode()}
    [in_time], [late] = (of_recovery(status("127.0.0.1:1"), records, hours * 3600) for hours in (2, 3))
    assert not in_time.text and late.alarm == "synod:recovery/backup/db1"
    assert "db1 has taken no backup for 3.0 hours" in late.text


def test_only_a_cluster_on_loopback_needs_no_copy():
    assert is_local(status("127.0.0.1:1", "[::1]:2", "localhost:3"))
    assert not is_local(status("127.0.0.1:1", "10.0.0.2:1"))


@pytest.mark.parametrize(
    ("device", "kind", "host"),
    [
        ("nas:/export", "nfs4", "nas"),
        ("[fd00::9]:/export", "nfs", "fd00::9"),
        ("//10.0.0.9/share", "cifs", "10.0.0.9"),
        ("me@nas:backups", "fuse.sshfs", "nas"),
        ("/dev/sdb1", "ext4", ""),
    ],
)
def test_a_mount_names_the_machine_that_has_the_file(device, kind, host):
    mounts = [("/dev/sda1", "/", "ext4"), ("hidden:/", "/mnt/b", "nfs"), (device, "/mnt/b", kind)]
    assert file_server_of(Path("/mnt/b/file"), mounts) == host
    assert file_server_of(Path("/mnt/backups/file"), mounts) == ""


def test_a_place_on_a_server_does_not_count(tmp_path):
    places = [host for host in ("10.0.0.1", "10.0.0.9", "127.0.0.9") if is_elsewhere(host, {"10.0.0.1"})]
    assert places == ["10.0.0.9"]
    assert not outlives_servers(tmp_path, ["127.0.0.1:7401"])
    assert outlives_servers(tmp_path, ["203.0.113.1:7401"])


@pytest.mark.parametrize(
    ("addresses", "counts"), [({"127.0.1.1"}, False), (set(), False), ({"203.0.113.2"}, True)]
)
def test_a_member_that_may_be_this_machine_is_taken_for_it(tmp_path, monkeypatch, addresses, counts):
    monkeypatch.setattr("journal.program.places.addresses_of", {"db1": {"203.0.113.1"}, "db2": addresses}.get)
    assert outlives_servers(tmp_path, ["db1:7401", "db2:7401"]) is counts


@pytest.mark.parametrize(
    "text", ["nas:/b", "sftp:-oProxyCommand=x:/b", "sftp:nas:-b", "sftp:nas:/b\n!id", ""]
)
def test_a_place_that_sftp_could_misread_is_refused(text):
    with pytest.raises(ValueError, match="expected sftp:"):
        parse_place(text)


async def test_the_built_in_alarm_lasts_until_a_backup_is_copied(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(
        "synod.api.cloudwatch.health_alarms.of_recovery",
        lambda _status, records, _now: of_recovery(status("10.0.0.1:1"), records, 0),
    )
    async with world(tmp_path) as here:
        here.nursery.start_soon(run_controllers, here.journal, [HealthAlarms()])
        both = ["synod:recovery/copy", "synod:recovery/key"]
        await here.until(lambda state: sorted(built_in.raised(state)) == both, 80)
        await here.journal.offer(copy_offer(Copy("nas", 0)))
        await here.until(lambda state: list(built_in.raised(state)) == both[1:], 80)
        here.nursery.cancel_scope.cancel()
