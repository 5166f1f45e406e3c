"""Leadership transfers and membership changes at the leader, both asynchronous. A transfer waits until
another node leads; a change, until a majority of the resulting voters is known alive (``PendingChange``)."""

from collections.abc import Callable
from math import inf

from journal.entries import NOOP, pack_membership
from journal.errors import ChangeRefused, InvalidRequest, JournalError, NotLeader, Unavailable, Unfinished
from journal.node.config import Environment
from journal.node.membership.leader_state import LeaderState
from journal.node.membership.pending_change import PendingChange, is_settled
from journal.node.requests.commands import CommandReply
from journal.paxos.changes import MemberChange, Move, Remove, changed
from journal.paxos.core import Paxos
from journal.paxos.timeouts import STALL_TIMEOUTS
from journal.types import NodeId, Revision

TRANSFER_RETRY_TIMEOUTS = 3
"""Election timeouts between transfer attempts by a leader whose disk is full or hangs. Each pauses writes."""
STORING_TIMEOUTS = 4
"""Before a membership change, a majority of the resulting voters must store a no-op within this many election
timeouts plus the leadership transfer timeout. Any longer, and clients would time out."""

Command = Callable[[bytes, CommandReply], None]
"""Proposes an entry that holds no offers (a membership or a no-op), and passes the result to the callback."""


class MembershipManager:
    """Runs at most one membership change and one leadership transfer at a time."""

    def __init__(self, env: Environment, core: Paxos, leader_state: LeaderState, command: Command) -> None:
        self.handed_to: NodeId | None = None
        """Target of the leadership transfer that was started for a graceful stop."""
        self._config = env.config
        self._core = core
        self._leader_state = leader_state
        self._clock = env.clock
        self._command = command
        self._logger = env.log
        self._changing_members = False
        self._next_transfer_at = -inf
        self._next_test_at = -inf
        self._change: PendingChange | None = None
        self._settling: tuple[CommandReply, Revision] | None = None
        """Callback and revision of a committed change, held until the removed nodes are no longer needed."""
        self._transfer_reply: tuple[float, NodeId, Callable[[NodeId | JournalError], None]] | None = None

    def tick(self, now: float) -> None:
        self._check_transfer(now)
        self._advance_change(now)
        self._record_relocation()

    # -- the leadership ---------------------------------------------------------------

    def transfer(self, to: NodeId | None, reply: Callable[[NodeId | JournalError], None]) -> None:
        """Start a leadership transfer. See ``Node.transfer_leadership``."""
        if not self._leader_state.leads:
            raise self._leader_state.leader_error()
        now = self._clock.now()
        if to == self._config.node:
            reply(to)
            return
        if self._transfer_reply is not None:
            raise Unavailable("another leadership transfer is in progress")
        target = to if to is not None else self._leader_state.best_successor(now)
        if target is None:
            raise Unavailable("no other voter is reachable to take over the leadership")
        try:
            self._core.transfer(target, now)
        except ValueError as error:
            raise Unavailable(f"cannot transfer leadership to node {target}: {error}") from None
        # Proposals resume sooner, but the target's election goes on, on a disk of unknown speed.
        deadline = (
            now + 2 * self._core.transfer_timeout_s + STALL_TIMEOUTS * self._config.paxos.election_timeout_s
        )
        self._transfer_reply = (deadline, target, reply)

    def _check_transfer(self, now: float) -> None:
        if self._transfer_reply is None:
            return
        deadline, _to, reply = self._transfer_reply
        leader = self._core.leader
        if leader is not None and leader != self._config.node:
            self._transfer_reply = None
            reply(leader)
        elif now >= deadline:
            self._transfer_reply = None
            reply(Unavailable("the leadership transfer timed out"))

    def hand_over(self, now: float) -> None:
        """Transfer leadership for a graceful stop. Queued offers are refused; in-flight ones may finish."""
        target = self._leader_state.best_successor(now) if self._leader_state.leads else None
        if target is not None:
            try:
                self._core.transfer(target, now)
            except ValueError as error:
                self._logger.info("leader.handover_refused", to=target, reason=str(error))
            else:
                self.handed_to = target

    def transfer_for_bad_disk(self, now: float, event: str) -> None:
        """Transfer leadership because this node's disk is full or hangs. ``event`` is the log event."""
        if now < self._next_transfer_at or self._transfer_reply is not None or not self._leader_state.leads:
            return
        try:
            self.transfer(None, lambda _result: None)
        except Unavailable:
            return  # no voter can take over yet
        self._next_transfer_at = now + TRANSFER_RETRY_TIMEOUTS * self._config.paxos.election_timeout_s
        self._logger.warning(event, action="the leadership is handed over")

    # -- the members ------------------------------------------------------------------

    def change_members(self, change: MemberChange, reply: CommandReply) -> None:
        """Start a membership change. See ``Node.change_members``."""
        now = self._clock.now()
        if not self._core.is_recovered:
            # A change proposed by the previous leader may yet be chosen, and this one would undo it.
            raise Unfinished("this node has just become leader: try again")
        _first, newest = self._core.newest_membership
        if self._changing_members or not self._is_settled:
            raise Unfinished("another membership change is in progress: try again when it has taken effect")
        try:
            after = changed(newest, change)
        except ValueError as error:
            raise InvalidRequest("change", str(error)) from None
        self._changing_members = True

        def done(result: Revision | JournalError) -> None:
            self._changing_members = False
            reply(result)

        def committed(result: Revision | JournalError) -> None:
            if isinstance(result, JournalError):
                done(result)
            else:
                self._settling = done, result

        timeout_s = self._config.paxos.election_timeout_s
        first_slot = self._core.chosen + self._core.slots_in_flight + 1
        storing_deadline = now + STORING_TIMEOUTS * timeout_s + self._core.transfer_timeout_s
        self._change = PendingChange(
            change, after, now, now + timeout_s, committed, first_slot, storing_deadline
        )
        self._advance_change(now)

    @property
    def _is_settled(self) -> bool:
        """True if the nodes that the previous change removed are no longer needed."""
        core = self._core
        first, newest = core.newest_membership
        return is_settled(self._config.node, core.chosen_for_good, core.peers_progress, first, newest)

    def _advance_change(self, now: float) -> None:
        """Propose the pending membership change once it is safe, or refuse it at its deadline. Reply to a
        committed change once the nodes that it removed are no longer needed."""
        if self._settling is not None and self._is_settled:
            (reply, revision), self._settling = self._settling, None
            reply(revision)
        pending = self._change
        if pending is None:
            return
        objection = pending.objection(
            self._config.node,
            self._core.chosen,
            self._core.peers_progress,
            self._config.limits.window_slots_max,
        )
        deadline = pending.deadline
        changes_voters = pending.after.voter_ids != self._core.newest_membership[1].voter_ids
        if changes_voters and not objection and not self._must_hand_over(pending.change, now):
            deadline = pending.storing_deadline
            if objection := pending.objection_to_disks(self._core.stored_since(pending.first_slot)):
                self._test_disks(now)
        if objection and now < deadline:
            return
        self._change = None
        if objection:
            pending.reply(ChangeRefused(objection, slot=self._core.chosen))
        elif self._must_hand_over(pending.change, now):
            target = self._leader_state.best_successor(now)
            try:
                self.transfer(target, lambda _result: None)
            except Unavailable as error:
                pending.reply(Unfinished(str(error)))
            else:
                pending.reply(NotLeader(target, self._leader_state.endpoint_of(target)))
        else:
            self._command(pack_membership(pending.after.pack()), pending.reply)

    def _test_disks(self, now: float) -> None:
        """Test the voters' disks by proposing no-ops. Repeat, because a chosen entry is not resent."""

        def chosen(_result: Revision | JournalError) -> None:
            self._next_test_at = self._clock.now() + self._config.paxos.retry_interval_s

        if now >= self._next_test_at:
            self._next_test_at = inf
            self._command(NOOP, chosen)

    def _must_hand_over(self, change: MemberChange, now: float) -> bool:
        """Return whether another leader must make ``change``, which removes or moves this node. A leader
        that moved itself would send clients to an address it lacks, so it does that only as a last resort."""
        if change.node != self._config.node:
            return False
        return isinstance(change, Remove) or (
            isinstance(change, Move) and self._leader_state.best_successor(now) is not None
        )

    def _record_relocation(self) -> None:
        """Record in the journal the addresses that changed while the cluster was down (``relocation``)."""
        core = self._core
        if not (core.is_relocated and self._leader_state.leads and core.is_recovered):
            return
        if self._changing_members or not self._is_settled:
            return
        self._changing_members = True

        def recorded(_result: Revision | JournalError) -> None:
            self._changing_members = False

        self._logger.info(
            "members.moved",
            reason="addresses changed while the nodes were stopped: recording that in the journal",
        )
        self._command(pack_membership(core.newest_membership[1].pack()), recorded)

    # -- failure ----------------------------------------------------------------------

    def drop_change(self, error: JournalError) -> None:
        """Fail the unanswered membership change, if any, because this node is no longer leader."""
        pending, self._change = self._change, None
        if pending is not None:
            pending.reply(error)
        settling, self._settling = self._settling, None
        if settling is not None:
            settling[0](
                Unavailable(
                    "the change is committed, but the removed node may still be needed: repeat the request"
                )
            )

    def fail(self, error: JournalError) -> None:
        """Fail the pending membership change and the pending leadership transfer."""
        self.drop_change(error)
        if self._transfer_reply is not None:
            _deadline, _to, reply = self._transfer_reply
            self._transfer_reply = None
            reply(error)
