"""Read-only queries of the Paxos core: the current leader, live peers, the best successor. PURE."""

from journal.errors import NotLeader, Unavailable
from journal.node.config import NodeConfig
from journal.node.membership.incarnations import Identities
from journal.paxos.core import Paxos
from journal.types import NodeId


class LeaderState:
    """A read-only view of the node's role, shared by its components."""

    def __init__(self, config: NodeConfig, core: Paxos, identities: Identities) -> None:
        self._node = config.node
        self._silence_s = config.paxos.election_timeout_s
        self._core = core
        self._identities = identities

    @property
    def leads(self) -> bool:
        return self._core.leader == self._node and not self._identities.disowned

    @property
    def leader_endpoint(self) -> tuple[NodeId | None, str | None]:
        """The leader's id and address, as far as this node knows."""
        if self._identities.disowned:
            return None, None
        return self._core.leader, self.endpoint_of(self._core.leader)

    def leader_error(self) -> Unavailable:
        """Return the error for a leader-only call that this node cannot serve."""
        if self._identities.disowned:
            return Unavailable(f"this node no longer participates: {self._identities.disowned}")
        leader = self._core.leader
        if leader == self._node:  # phase 1 is not done yet, or this node is stopping
            leader = None
        return NotLeader(leader, self.endpoint_of(leader))

    def endpoint_of(self, node: NodeId | None) -> str | None:
        return None if node is None else self._core.endpoints.get(node)

    def alive(self, now: float) -> set[NodeId]:
        """Return the peers that have responded to this leader within an election timeout."""
        return {
            node
            for node, progress in self._core.peers_progress.items()
            if now - progress.last_heard < self._silence_s
        }

    def best_successor(self, now: float) -> NodeId | None:
        """Return the most up-to-date live voter whose disk does not hang, preferring those with free
        space."""
        progress = self._core.peers_progress
        voters = self.alive(now) & self._core.membership.voter_ids
        alive = {node for node in voters if not progress[node].disk_hangs}
        return max(
            sorted(alive), key=lambda node: (not progress[node].full, progress[node].chosen), default=None
        )
