"""A change of the members that waits until the leader knows who is alive now. PURE.

A peer may have died a moment ago, and to a new leader all of them count as alive for a while.
A change that leaves a majority of the dead cannot be taken back, so it is weighed only by what
was heard since it was asked for. Heartbeats need no disk, and an idle node cannot know that its disk hangs:
so a majority of the new voters must also have stored an entry since then.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from journal.errors import JournalError
from journal.lazy import dataclass
from journal.paxos.changes import MemberChange, Promote, check_alive
from journal.paxos.config import PeerProgress
from journal.paxos.membership import Membership
from journal.paxos.quorum import is_quorum
from journal.types import NodeId, Revision


@dataclass(frozen=True, slots=True)
class PendingChange:
    """What was asked for, and when."""

    change: MemberChange
    after: Membership
    """The membership that it makes."""
    asked: float
    deadline: float
    """When what was not heard by then counts as dead."""
    reply: Callable[[Revision | JournalError], None]
    first_slot: int
    """The first slot that is proposed after it was asked for."""
    storing_deadline: float

    def objection(
        self, leader: NodeId, chosen: int, progress: Mapping[NodeId, PeerProgress], window_slots_max: int
    ) -> str:
        """Return why it must not be made as far as is known now; empty where it may be."""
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
        """As ``objection``, where ``stored`` have stored an entry since ``first_slot``."""
        if is_quorum(stored, self.after.voter_ids):
            return ""
        nodes = ", ".join(map(str, sorted(self.after.voter_ids - stored)))
        return f"the majority would be lost: node {nodes} lags, or did not store a test entry in time"


def is_settled(
    leader: NodeId, chosen: int, progress: Mapping[NodeId, PeerProgress], first: int, newest: Membership
) -> bool:
    """Whether a quorum of ``newest``, which rules from slot ``first`` on, knows all slots before that for
    good (``Paxos.chosen_for_good``).

    Only then do those who have left matter no more. Until then a slot may be open, or known chosen to
    few, in which *their* votes count: with one of them switched off and one of the others lost, it
    could never be learned nor chosen again.
    """
    know = {node for node, peer in progress.items() if peer.chosen >= first - 1}
    if chosen >= first - 1:
        know.add(leader)
    return is_quorum(know, newest.voter_ids)
