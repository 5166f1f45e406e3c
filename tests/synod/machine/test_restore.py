"""A cluster is restored on a new machine, and its old server comes back.

test_machines.py restores one at its old addresses.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.waiting import until
from tests.synod.machine.forked import forked
from tests.synod.machine.namespaces import Host, Switch

pytestmark = pytest.mark.system


DATA = "/var/lib/synod-machine"
PIDS = "grep -lx sleep.987. /proc/[0-9]*/cmdline -a; true"


class Site(NamedTuple):
    old: Host
    worker: Host
    """It joined after the backup."""
    new: Host
    backup: str
    keys: Path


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
        [token] = re.findall(r"sudo synod join (\S+)", created)
        old.ok("synod machine backup && synod machine backup")  # a node has places for two snapshots
        saved = old.ok(f"synod machine backup --to {folder}/backups --keys {folder}/keys")
        worker.said(worker.start(f"synod join {token} --roles worker"))
        old.ok("synod run -- sleep 987")
        until(lambda: worker.ok(PIDS).out)
        yield Site(old, worker, new, saved.out.split()[-1], folder / "keys")


def a_new_machine_restores_with_the_keys_and_not_beside_a_leader(site: Site) -> None:
    old, _, new, backup, keys = site
    restore = f"synod machine restore {backup} --keys {keys} --roles server"
    assert "has a leader" in new.run(restore).err
    assert old.interrupt() == 0
    new.said(new.start(restore), "restored revision")
    new.interrupt()
    first = mark(new)
    said = new.said(new.start(restore))
    assert "continuing the interrupted restore" in said and "keeps no copy of the keys yet" in said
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
    a_new_machine_restores_with_the_keys_and_not_beside_a_leader(site)
    a_worker_that_joined_after_the_backup_comes_with_its_task(site)
    the_old_server_serves_nobody_of_the_restored_cluster_and_joins_only_anew(site)
