"""Diagnoses a leaderless node whose address, or all of whose peers' addresses, may have changed. PURE.

A node cannot know that an address has changed. It does know the addresses in the journal, which peers accept
its streams, and which peers it receives from. It reports that, with the remedy for a move as a suggestion
only: a partition or an outage of the other nodes looks the same, and is temporary.
"""

from collections.abc import Mapping, Sequence

from journal.status import PeerStatus
from journal.types import NodeId

SILENT_S = 3.0
"""A peer counts as silent after this time. Live peers send something every second."""


def diagnose_connectivity(node: NodeId, endpoints: Mapping[NodeId, str], peers: Sequence[PeerStatus]) -> str:
    """Describe ``node``'s connectivity to and from ``peers`` if it may explain the lack of a leader.
    ``endpoints``: the members' addresses, as far as the node knows."""
    heard = [peer for peer in peers if peer.heard_ago_s is not None and peer.heard_ago_s <= SILENT_S]
    connected = [peer.node for peer in peers if peer.connected]
    address = endpoints.get(node)
    if heard or not peers or address is None:
        return ""
    if connected:
        return (
            f"heard by {_nodes(connected)}, but not reached at {address}"
            f" (moved? `synod member move {node} HOST:PORT`)"
        )
    if not all(peer.why for peer in peers):  # some connection attempts have not failed yet
        return ""
    addresses = ", ".join(f"{peer.node} at {endpoints.get(peer.node, '?')}" for peer in peers)
    return f"reaches no other member: {addresses} (all moved? `synod node --moved`)"


def _nodes(numbers: Sequence[int]) -> str:
    names = [str(number) for number in numbers]
    return f"node {names[0]}" if len(names) == 1 else f"nodes {', '.join(names[:-1])} and {names[-1]}"
