"""A cluster is restored on a new machine with its recovery key, and its old server comes back.

test_machines.py restores one at its old addresses.
"""

import json
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import pytest

from synod.admin.backup_keys import read_backup_keys
from tests.support.waiting import until
from tests.synod.machine.forked import forked
from tests.synod.machine.namespaces import Host, Switch

pytestmark = pytest.mark.system


DATA = "/var/lib/synod-machine"
PIDS = "grep -lx sleep.987. /proc/[0-9]*/cmdline -a; true"
NO_COPY = "no backup exists on another machine"
SSH = "Port 2022\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n"


class Site(NamedTuple):
    old: Host
    worker: Host
    """It joined after the backup."""
    new: Host
    backup: str
    recovery_key: Path


def tasks(host: Host) -> list[dict[str, str]]:
    return [it for it in host.ok("synod ps --json").json["tasks"] if it["last_status"] == "RUNNING"]


def mark(host: Host) -> str:
    return str(json.loads((host.data / "machine.json").read_text())["mark"])


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("restore")
    with ExitStack() as stack:
        switch = stack.enter_context(closing(Switch()))
        old, worker, new = (stack.enter_context(closing(Host(folder, switch, n))) for n in (1, 2, 3))
        stack.enter_context(forked((old, worker, new), [sys.executable]))
        created = old.said(old.start("synod machine create --roles server"))
        (folder / "key").write_text(created)
        old.ok("echo hush | synod secret put heirloom - && synod secret rotate-key && synod ca rotate")
        a_backup_follows_the_rotation_of_the_ca(old)
        [token] = re.findall(r"sudo synod join (\S+)", old.ok("synod machine token").out)
        old.ok("synod machine backup && synod machine backup")  # a node has places for two snapshots
        backup = copied_to(worker, old, folder / "store")
        a_snapshot_on_another_machine_ends_the_alarm(old, new)
        worker.said(worker.start(f"synod join {token} --roles worker"))
        old.ok("synod run -- sleep 987")
        until(lambda: worker.ok(PIDS).out)
        yield Site(old, worker, new, str(backup), folder / "key")


def a_backup_follows_the_rotation_of_the_ca(server: Host) -> None:
    server.ok("synod machine tend")
    newest = max(server.data.glob("backups/*.synod"))
    [envelope] = read_backup_keys(newest).envelopes
    trusted = server.ok("synod ca rotate --look --json").json["trusted"]
    assert envelope.contents.authorities[-1] == trusted[-1]
    assert server.ok("synod machine tend").out == ""


def a_snapshot_on_another_machine_ends_the_alarm(server: Host, other: Host) -> None:
    endpoints = f"--endpoints {server.address}:7401"
    for role in ("reader", "operator"):
        server.ok(f"synod del synod/backup-copy/{server.machine_name} --force")
        server.ok("synod del synod/backup-copy/snapshot-save --force")
        server.ok(f"synod snapshot save /run/{role}.synod")
        assert NO_COPY in server.ok("synod status").err
        token = server.ok(f"synod token create {role} --json").json["token"]
        other.ok(f"synod join {token} {endpoints} --dir /run/{role}")
        other.ok(f"synod snapshot save /run/{role}.synod {endpoints} --identity /run/{role}")
        until(lambda: NO_COPY not in server.ok("synod status").err)


def copied_to(store: Host, server: Host, folder: Path) -> Path:
    """Have a server copy its backups to another machine; return the copy."""
    folder.mkdir()
    serve = f"rclone serve sftp {folder} --addr {store.address}:2022 --no-auth --cache-dir /run --umask 077"
    store.said(store.start(serve), "listening")
    server.ok("cat > /etc/ssh/ssh_config", SSH)
    assert (
        "is one of the servers" in server.run(f"synod machine backup --copy-to sftp:{server.address}:x").err
    )
    assert NO_COPY in server.ok("synod status").err
    server.ok(f"synod machine backup --copy-to sftp:{store.address}:main --keep 1")
    saved = Path(server.ok("synod machine backup").out.split()[-1])
    assert "alarm" not in server.ok("synod status").err
    [copy] = (folder / "main").iterdir()
    assert copy.read_bytes() == (server.data / "backups" / saved.name).read_bytes()
    return copy


def a_new_machine_restores_with_the_recovery_key_and_not_beside_a_leader(site: Site) -> None:
    old, _, new, backup, recovery_key = site
    assert "needs --recovery-key" in new.run(f"synod machine restore {backup}").err
    restore = f"synod machine restore {backup} --recovery-key {recovery_key} --roles server"
    assert "has a leader" in new.run(restore).err
    assert old.interrupt() == 0
    new.said(new.start(restore), "restored revision")
    new.interrupt()
    first = mark(new)
    said = new.said(new.start(restore))
    assert "continuing the interrupted restore" in said and "--copy-to" in said
    assert new.ok("synod secret get heirloom").out.strip() == "hush"
    assert mark(new) == first != ""


def a_worker_that_joined_after_the_backup_comes_with_its_task(site: Site) -> None:
    _, worker, new, *_ = site
    pids, agent = worker.ok(PIDS).out, (worker.data / "agent/agent.json")
    instance = json.loads((worker.data / "machine.json").read_text())["instance"]
    assert "is part of cluster main: worker" in worker.ok(f"synod machine restore --server {new.address}").out
    [task] = until(lambda: tasks(new))
    assert (task["started_by"], task["instance"]) == ("taken-in", instance)
    assert worker.ok(PIDS).out == pids != ""
    assert mark(new) in json.loads(agent.read_text())["history"]


def the_old_server_serves_nobody_of_the_restored_cluster_and_joins_only_anew(site: Site) -> None:
    old, worker, new, *_ = site
    old.said(old.start("synod machine start"))
    old.ok("synod put only old")
    assert f"main/{mark(new)}" in (new.data / "run/scheduler.command").read_text()
    (worker.data / "endpoints").write_text(f"SYNOD_ENDPOINTS={old.address}:7401\n")
    for command in ("get only", "machine tend"):
        assert (
            "this is the original history, not the history restored at" in worker.run(f"synod {command}").err
        )
    rejoin = f"synod machine restore --server {new.address}"
    assert "cluster main runs twice" in old.run(rejoin).err
    old.ok(f"{rejoin} --force && ls {DATA}/node/lost-*/CURRENT")
    assert mark(old) == mark(new) and old.run("synod get only").code == 1
    nodes = [it["node"] for it in new.ok("synod machine list --json").json["machines"]]
    assert nodes == ["102 (learner)", None, "101 (voter)"]


@pytest.mark.timeout(900)
def test_a_cluster_moves_to_a_new_machine(site: Site) -> None:
    a_new_machine_restores_with_the_recovery_key_and_not_beside_a_leader(site)
    a_worker_that_joined_after_the_backup_comes_with_its_task(site)
    the_old_server_serves_nobody_of_the_restored_cluster_and_joins_only_anew(site)
