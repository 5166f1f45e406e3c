"""What a node that waits says of its ways to and from the others."""

from __future__ import annotations

import pytest

from journal.node.unreached import why_unreached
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
def test_what_is_known_and_what_to_do(peers: list[PeerStatus], says: str) -> None:
    found = why_unreached(NodeId(2), ENDPOINTS, peers)
    assert says in found and bool(says) == bool(found)
    if "heard" in found:
        assert "`synod member move 2 HOST:PORT`" in found
    elif found:
        assert "`synod node --moved`" in found


def test_who_is_no_member_is_not_told_to_move() -> None:
    assert not why_unreached(NodeId(9), ENDPOINTS, [peer(1, connected=True)])
