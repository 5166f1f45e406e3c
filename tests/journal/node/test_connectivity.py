"""A leaderless node's diagnosis of its connectivity to and from its peers."""

import pytest

from journal.node.membership.connectivity import diagnose_connectivity
from journal.status import PeerStatus
from journal.types import NodeId, Slot

ENDPOINTS = {NodeId(node): f"10.0.0.{node}:7401" for node in (1, 2, 3)}


def peer(node: int, *, connected: bool = False, heard: float | None = None, why: str = "") -> PeerStatus:
    return PeerStatus(NodeId(node), connected, heard, None, Slot(0), 0, why)


@pytest.mark.parametrize(
    ("peers", "says"),
    [
        (
            [peer(1, connected=True), peer(3, connected=True, heard=60.0)],
            "by nodes 1 and 3, but not reached at 10.0.0.2:7401",
        ),
        (
            [peer(1, connected=True), peer(3, why="refused")],
            "by node 1, but not reached at 10.0.0.2:7401",
        ),
        (
            [peer(1, why="gone"), peer(3, why="gone")],
            "no other member: 1 at 10.0.0.1:7401, 3 at 10.0.0.3:7401 ",
        ),
        ([peer(1, why="gone"), peer(3)], ""),
        ([peer(1, connected=True, heard=0.1), peer(3, why="gone")], ""),
        ([], ""),
    ],
)
def test_diagnosis_describes_connectivity_and_suggests_a_remedy(peers: list[PeerStatus], says: str) -> None:
    diagnosis = diagnose_connectivity(NodeId(2), ENDPOINTS, peers)
    assert says in diagnosis and bool(says) == bool(diagnosis)
    if "heard" in diagnosis:
        assert "`synod member move 2 HOST:PORT`" in diagnosis
    elif diagnosis:
        assert "`synod node --moved`" in diagnosis


def test_non_member_gets_no_advice_to_change_its_address() -> None:
    assert not diagnose_connectivity(NodeId(9), ENDPOINTS, [peer(1, connected=True)])
