"""A machine is not upgraded while the majority depends on it, or while something too old runs."""

import json
import os
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from agent.supervision.state import boot_id, start_time
from cluster import keys
from cluster.records.balancing import BalancerProcess
from journal.errors import Unavailable
from journal.model.heartbeats import Heartbeat
from journal.rpc.pb import journal_pb2
from journal.rpc.releases import NodeTooOld, check_status
from journal.status import NodeMember, NodeStatus
from synod.machine import outdated, running
from synod.machine.folder import MachineError
from synod.machine.plan import SERVER, WORKER
from tests.support.api.tenants import shared_cluster


@pytest.mark.parametrize("is_unwell", [False, True])
def test_a_voter_whose_disk_hangs_does_not_count(monkeypatch, is_unwell):
    health, members = "slow disk", [NodeMember(2, "other:7401", True)]
    status = Mock(leader=1, lag=0, applied=1, health=health, is_stalled=is_unwell, members=members)
    monkeypatch.setattr(running, "find_access", Mock())
    monkeypatch.setattr(running, "statuses", Mock(return_value={"other:7401": status}))
    assert running._unwell_voters(Mock(), Mock(node=1)) == [f"node 2: {health}"] * is_unwell


def upgrade(monkeypatch, tmp_path, roles, *, level=3, force=False, other=None):
    """Upgrade a machine whose nodes list a scheduler of this level; return whether it restarted anything."""
    status = Mock(NodeStatus, processes=[Heartbeat("scheduler", "db2", level=level)])
    journal = Mock(
        statuses=AsyncMock(return_value={"db1:7401": status, "db2:7401": other or Unavailable("down")})
    )
    monkeypatch.setattr(running.roster, "on_journal", lambda _folder, use: trio.run(use, journal))
    monkeypatch.setattr(running, "_restart", restart := Mock())
    running.upgrade(Mock(path=tmp_path, read=lambda: Mock(roles=roles)), Mock(), print, force=force)
    return restart.called


@pytest.mark.parametrize("role", [SERVER, WORKER])
def test_an_upgrade_is_refused_beside_a_scheduler_of_1_0_0(monkeypatch, tmp_path, role):
    with pytest.raises(MachineError, match=r"scheduler db2 is older than 1\.1\.0\. Upgrade it to"):
        upgrade(monkeypatch, tmp_path, [role], level=2)
    assert upgrade(monkeypatch, tmp_path, [role], level=2, force=True)


@pytest.mark.parametrize("role", [SERVER, WORKER])
def test_an_upgrade_is_refused_beside_a_node_of_1_0_0(monkeypatch, tmp_path, role):
    with pytest.raises(NodeTooOld) as refusal:
        check_status(journal_pb2.NodeStatus(cluster="prod", node=2), "db2:7401")
    with pytest.raises(MachineError, match=r"node 2 at db2:7401 runs a release before 1\.1\.0: upgrade"):
        upgrade(monkeypatch, tmp_path, [role], other=refusal.value)


async def test_a_server_names_a_balancer_of_1_0_0(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, schedulers=0, teams=(), agents="a") as cluster:
        journal = cluster.here.journal
        await outdated.require_current_workers(journal)
        await journal.put(keys.balancer_process("edge"), BalancerProcess(shifts={}, answers=()).pack())
        with pytest.raises(MachineError, match="balancer edge is older"):
            await outdated.require_current_workers(journal)


@pytest.mark.parametrize(
    ("unit", "is_running", "systemd", "is_refused"),
    [
        ("system.slice/synod-agent.service", True, 258, True),
        ("system.slice/synod-agent.service", True, 257, False),
        ("system.slice/synod-agent.service", False, 258, False),
        ("synod.slice/synod-agent-tasks.scope", True, 258, False),
    ],
)
def test_a_running_task_in_the_agents_unit_is_named(
    monkeypatch, tmp_path, unit, is_running, systemd, is_refused
):
    monkeypatch.setattr("agent.host.scope._systemctl", lambda *_: f"systemd {systemd}")
    (container := tmp_path / "agent/tasks/t1/main").mkdir(parents=True)
    process = {
        "pid": os.getpid(),
        "startTime": start_time(os.getpid()) + (not is_running),
        "bootId": boot_id(),
    }
    (container / "process.json").write_text(json.dumps(process))
    groups = [f"/sys/fs/cgroup/{unit}/synod/i/t1/main/cgroup.procs"]
    (container / "spec.json").write_text(json.dumps({"cgroups": groups}))
    if is_refused:
        with pytest.raises(MachineError, match=r"inside synod-agent\.service.*: t1"):
            upgrade(monkeypatch, tmp_path, [WORKER])
    assert upgrade(monkeypatch, tmp_path, [WORKER], force=is_refused)
