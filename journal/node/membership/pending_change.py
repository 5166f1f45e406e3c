"""Safety checks that a membership change must pass before it is proposed. PURE.

A peer may have died a moment ago, and a new leader assumes for a while that all peers are alive. A change
that leaves no live majority cannot be undone, so only responses received since the request count. Heartbeats
need no disk, and an idle node cannot know that its disk hangs, so a majority of the new voters must also have
stored an entry since the request.
"""

from collections.abc import Callable, Mapping

from journal.errors import JournalError
from journal.paxos.changes import MemberChange, Promote, check_alive
from journal.paxos.config import PeerProgress
from journal.paxos.membership import Membership
from journal.paxos.quorum import is_quorum
from journal.types import NodeId, Revision
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class PendingChange:
    """A requested membership change that has not been proposed yet."""

    change: MemberChange
    after: Membership
    """The resulting membership."""
    asked: float
    deadline: float
    """Peers that have not responded by this time count as dead."""
    reply: Callable[[Revision | JournalError], None]
    first_slot: int
    """The first slot proposed after the request."""
    storing_deadline: float

    def objection(
        self, leader: NodeId, chosen: int, progress: Mapping[NodeId, PeerProgress], window_slots_max: int
    ) -> str:
        """Return why the change is not known to be safe; empty if it is."""
        heard = {leader, *(node for node, peer in progress.items() if peer.last_heard > self.asked)}
        if isinstance(self.change, Promote):
            learner = self.change.node
            if learner not in heard or not progress[learner].chosen:
                return f"learner {learner} has not been heard from recently"
            if progress[learner].rests:
                return f"the disk of learner {learner} is full: promote it when it has room"
            lag = chosen - progress[learner].chosen
            if lag > window_slots_max:
                return f"learner {learner} is {lag} slots behind: promote it when it has caught up"
        try:
            check_alive(self.after, heard)
        except ValueError as error:
            return str(error)
        peers = sorted(heard & self.after.voter_ids - {leader})
        unable = [node for node in peers if progress[node].rests or progress[node].disk_hangs]
        if not is_quorum(heard.difference(unable), self.after.voter_ids):
            fault = "is full" if progress[unable[0]].rests else "hangs"
            return f"the majority would be lost: the disk of node {unable[0]} {fault}"
        return ""

    def objection_to_disks(self, stored: set[NodeId]) -> str:
        """Return why the change is unsafe, unless the nodes that just ``stored`` an entry are a quorum."""
        if is_quorum(stored, self.after.voter_ids):
            return ""
        nodes = ", ".join(map(str, sorted(self.after.voter_ids - stored)))
        return f"the majority would be lost: node {nodes} lags, or did not store a test entry in time"


def is_settled(
    leader: NodeId, chosen: int, progress: Mapping[NodeId, PeerProgress], first: int, newest: Membership
) -> bool:
    """Return whether a quorum of ``newest``, which applies from slot ``first``, durably knows that all
    earlier slots are chosen (``Paxos.chosen_for_good``).

    Only then are removed nodes no longer needed. Until then a slot in which *their* votes count may be
    undecided, or known as chosen by only a few nodes. With a removed node shut down and one other node lost,
    that slot could never be learned or chosen again.
    """
    caught_up = {node for node, peer in progress.items() if peer.chosen >= first - 1}
    if chosen >= first - 1:
        caught_up.add(leader)
    return is_quorum(caught_up, newest.voter_ids)
