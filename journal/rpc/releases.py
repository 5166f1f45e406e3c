"""The refusal of nodes whose release is too old to work with this one.

No release states its version on the wire, so an old node is recognized by a field that it leaves unset. A
client sees that in the status, which it reads before any other call; ``journal.once`` saves that round trip,
and does not check. A peer sees it in the first Prepare, Heartbeat or HeartbeatReply, so an old node can
neither lead this one nor be heard by it as a follower. Votes that arrive before that are valid, since all
releases run the same Paxos.

Nothing is stored, so a node is accepted again once it is upgraded.
"""

from typing import Final

from journal.connection import NotSent
from journal.errors import WrongCluster
lazy from journal.rpc.pb import journal_pb2, paxos_pb2

_SET_SINCE_1_1: Final = {"prepare": "paged", "heartbeat": "knows_apps", "heartbeat_reply": "knows_rewrites"}
"""For some kinds of peer message, a field that release 1.1.0 and later always set, and no earlier one."""


class NodeTooOld(NotSent):
    """The node runs a release before 1.1.0."""


def check_status(status: journal_pb2.NodeStatus, endpoint: str) -> None:
    """Raise ``NodeTooOld`` if ``status`` is from such a node, so that the client tries the others.
    ``WrongCluster`` would tell a program that its cluster was replaced."""
    if status.cluster and not status.transport:
        raise NodeTooOld(_refusal(f"node {status.node} at {endpoint}"))


def check_message(envelope: paxos_pb2.Envelope, kind: str, sender: int) -> None:
    """Raise ``WrongCluster`` if a peer's message of ``kind`` shows that the peer is older than 1.1.0."""
    if kind in _SET_SINCE_1_1 and not getattr(getattr(envelope, kind), _SET_SINCE_1_1[kind]):
        raise WrongCluster(_refusal(f"node {sender}"))


def _refusal(node: str) -> str:
    return (
        f"{node} runs a release before 1.1.0: upgrade the cluster to 1.1.0 first, or stop all its nodes and"
        " upgrade them together"
    )
