"""A server is not upgraded while the majority depends on it, or if that would cut a site off."""

from unittest.mock import Mock

import pytest

from agent.decide.paths import CUT_OFF
from cluster import keys
from cluster.records.instances import Alive, ContainerInstance, Tunnel
from cluster.state import ClusterState
from journal.status import NodeMember
from synod.machine import running


@pytest.mark.parametrize("is_unwell", [False, True])
def test_a_voter_whose_disk_hangs_does_not_count(monkeypatch, is_unwell):
    health, members = "slow disk", [NodeMember(2, "other:7401", True)]
    status = Mock(leader=1, lag=0, applied=1, health=health, is_stalled=is_unwell, members=members)
    monkeypatch.setattr(running, "find_access", Mock())
    monkeypatch.setattr(running, "statuses", Mock(return_value={"other:7401": status}))
    assert running._unwell_voters(Mock(), Mock(node=1)) == [f"node 2: {health}"] * is_unwell


@pytest.mark.parametrize(
    ("tunnel", "warning", "is_refused"),
    [
        (Tunnel(is_required=True), f"{CUT_OFF} m2: WireGuard gets no answer", True),
        (Tunnel(is_required=True), "its clock is off", False),
        (Tunnel(), f"{CUT_OFF} m2", False),
        (Tunnel(is_required=True, serves_host_ports=True), f"{CUT_OFF} m2", False),
    ],
)
def test_requests_are_not_moved_into_a_tunnel_that_is_broken(tunnel, warning, is_refused):
    records = {
        keys.instance("default", "i1"): ContainerInstance(registered_resources=(), host="m1", tunnel=tunnel),
        keys.alive("default", "i1"): Alive(incarnation="1", warning=warning),
    }
    (state := ClusterState()).load(((key, record.pack(), 1) for key, record in records.items()), 1)
    assert running._broken_tunnels(state) == [f"on m1, {warning}"] * is_refused
