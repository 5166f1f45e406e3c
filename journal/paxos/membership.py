"""The membership (configuration): the voters and learners for a range of slots. PURE.

A membership is chosen in a slot like any other value (``entries.KIND_MEMBERSHIP``). If chosen in slot s, it
governs the slots from s + ``window_slots_max`` on, and a leader proposes slot n only when every slot up to
n - ``window_slots_max`` is chosen. So every proposer of a slot knows its membership, and they all agree on it
(Lamport, "Paxos Made Simple", section 3: the configuration for instance i + alpha is decided by the state
after instance i).

Rejected alternative: Raft's rule that the latest configuration in the log applies immediately. It would apply
to slots that are not yet chosen, so a slot's quorum would depend on which node counts the votes, and when.
"""

from dataclasses import field
from typing import Any, NamedTuple

import msgpack

from journal.entries import KIND_MEMBERSHIP, kind_of
from journal.errors import ProtocolViolation
from journal.paxos.quorum import majority
from journal.types import NodeId
from journal.util.lazy import dataclass

_FORMAT = 1


class Member(NamedTuple):
    """A node id and its peer address (``host:port``)."""

    node: NodeId
    endpoint: str


@dataclass(frozen=True, slots=True)
class Membership:
    """The members for a range of slots. Voters form quorums; learners only replicate."""

    voters: tuple[Member, ...]
    learners: tuple[Member, ...] = ()
    retired: tuple[NodeId, ...] = ()
    """Ids of removed nodes. They are never reused: a node that returned under an old id with an empty data
    directory would vote as if it had promised nothing."""
    # Precomputed, because the hot path reads them for every slot.
    voter_ids: frozenset[NodeId] = field(init=False, repr=False, compare=False)
    nodes: tuple[NodeId, ...] = field(init=False, repr=False, compare=False)
    """Voters and learners, sorted."""
    quorum: int = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        """Raise ``ValueError`` if there is no voter, or a node id is invalid, duplicated or retired."""
        if not self.voters:
            raise ValueError("a membership needs at least one voter")
        nodes = sorted(member.node for member in self.voters + self.learners)
        for node in nodes:
            if not 1 <= node < 2**32:
                raise ValueError(f"a node must be 1 to 2**32 - 1, not {node}")
        if len(set(nodes)) != len(nodes):
            raise ValueError(f"a node is named twice in the membership: {nodes}")
        if reused := sorted(set(nodes) & set(self.retired)):
            raise ValueError(f"node {reused[0]} was removed once: its number is never given again")
        object.__setattr__(self, "voter_ids", frozenset(member.node for member in self.voters))
        object.__setattr__(self, "nodes", tuple(nodes))
        object.__setattr__(self, "quorum", majority(len(self.voters)))

    def endpoints(self) -> dict[NodeId, str]:
        """Return the endpoint of every node, voters first."""
        return {member.node: member.endpoint for member in self.voters + self.learners}

    def pack(self) -> bytes:
        """Encode the membership for a log entry, without the entry's leading type byte."""
        packed: bytes = msgpack.packb([_FORMAT, self.voters, self.learners, self.retired])
        return packed

    @staticmethod
    def unpack(data: bytes) -> Membership:
        """Decode the output of ``pack``. Raises ``ProtocolViolation`` if ``data`` is malformed."""
        try:
            version, voters, learners, retired = msgpack.unpackb(data)
            if version != _FORMAT:
                raise ValueError(f"format {version!r} is unknown")
            if not all(type(node) is int for node in retired):
                raise TypeError(f"not nodes: {retired!r}")
            return Membership(_members(voters), _members(learners), tuple(map(NodeId, retired)))
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise ProtocolViolation(f"membership does not decode: {error}") from error


def _members(packed: Any) -> tuple[Member, ...]:
    members = []
    for node, endpoint in packed:
        if type(node) is not int or not isinstance(endpoint, str):
            raise TypeError(f"not a member: {node!r}, {endpoint!r}")
        members.append(Member(NodeId(node), endpoint))
    return tuple(members)


def membership_of(entry: bytes) -> Membership | None:
    """Decode a membership entry, or raise ``ProtocolViolation``. Return None for other kinds of entry."""
    return Membership.unpack(entry[1:]) if kind_of(entry) == KIND_MEMBERSHIP else None
