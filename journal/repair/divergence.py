"""Divergence detection: compares this node's hash chain with its peers'. PURE.

Correct nodes have the same chain at each slot. Chains part if a voter that was put back to an old copy helps
to choose a second value, or if a node folds a wrong entry or state. They then differ at every later slot.

* **Comparing.** The messages of every election, heartbeat, read and catch-up carry the sender's last folded
  slot and chain. A receiver that has folded that slot compares at once, before it acts on the message. One
  that lags compares when it gets there, before it answers a read. So no node that differs in what both have
  folded counts towards an election or a linearizable read.
* **A dispute** is a peer whose chain differs. It is stored, and ends only if that peer is removed, or agrees
  again after rebuilding its key space. The two exchange nothing but ``Compare``. To Paxos that is a cut link,
  so a majority that agrees goes on, and nobody else can.
* **In doubt** is a node that has a dispute with a voter, and has not lately heard a majority agree with it
  at that slot. It serves no client and does not lead. It still votes for, and sends entries to, the peers
  that it has no dispute with: one that lags must catch up before it can settle the matter. Until it has
  folded that slot, its last one counts instead, or a majority might never choose the slot.
* **Outvoted** is a node that is shown another chain which a majority has. It stops participating for good.
  It must first hear from each member of that majority, because meeting them may expose one as an old copy.

Nothing is concluded from a slot that one side has trimmed, or from a peer of 1.1.0, which sends no chain.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from journal.errors import RecordDamaged
from journal.paxos.core import Paxos
from journal.paxos.messages import ChainAt, Compare, Envelope
from journal.paxos.quorum import is_quorum, quorum_reached
from journal.ports import Log
from journal.space import Space
from journal.storage import Storage, Write
from journal.storage.peers import disputes_write, load_disputes
from journal.types import NodeId, Slot

AHEAD_MAX = 16
"""The number of a peer's chains that are kept until this node has folded their slots."""
AGREEMENT_TIMEOUTS, AGREEMENT_S = 2, 1.0
"""A peer's agreement counts for this many election timeouts, plus this time: its disk may be put back."""


class _Agreement(NamedTuple):
    slot: Slot
    until: float


class ChainComparison:
    """What a node knows of its peers' chains. It returns writes and messages for the node to carry out."""

    def __init__(
        self,
        storage: Storage,
        space: Space,
        core: Paxos,
        *,
        is_installing: Callable[[], bool],
        on_damage: Callable[[RecordDamaged], None],
        now: float,
        log: Log,
    ) -> None:
        """``is_installing``: whether a snapshot is replacing the key space. Raises ``RecordDamaged``."""
        disputes, outvoted_at = load_disputes(storage)
        self.disputes = disputes
        """The members whose chain differs, each with the lowest slot at which that was seen."""
        self.outvoted_at = outvoted_at
        """The slot at which a majority has another chain; 0 if none is known to."""
        self.doubted_since = inf
        self.has_news = bool(disputes)
        """True if ``settle`` has work that must not wait for a tick."""
        self.due_slot: float = inf
        """Call ``compare_folded`` once this slot is folded."""
        self._node = core.config.node
        self._timeout_s = core.config.election_timeout_s
        self._space, self._core = space, core
        self._is_installing, self._on_damage, self._log = is_installing, on_damage, log
        self._stored = dict(disputes), outvoted_at
        self._agreements: dict[NodeId, _Agreement] = {}
        self._ahead: dict[NodeId, list[ChainAt]] = {}
        self._reported: dict[NodeId, Slot] = {}
        """The last slot that each peer has folded, as it last said."""
        self._contested: dict[NodeId, Slot] = {}
        """The slot at which each peer's last ``Compare`` showed another chain."""
        self._askers: set[NodeId] = set()
        self._ask_at = now
        self._judge(now)

    @property
    def is_in_doubt(self) -> bool:
        return self.doubted_since < inf

    @property
    def own(self) -> ChainAt | None:
        """This node's last folded slot and its chain, if it has any."""
        space = self._space
        return ChainAt(space.applied, space.chain) if space.applied and not self._is_installing() else None

    # -- comparing ----------------------------------------------------------------------

    def hear(self, sender: NodeId, folded: ChainAt, now: float) -> bool:
        """Compare the chain that came with a message; return False if it is known to differ."""
        self._reported[sender] = folded.slot
        if folded.slot <= self._space.applied:
            return self._compare(sender, folded, now) is not False
        ahead = self._ahead.setdefault(sender, [])
        if not ahead or ahead[-1].slot < folded.slot:
            del ahead[AHEAD_MAX - 1 :]  # keep the oldest, which this node reaches first, and the newest
            ahead.append(folded)
            self.due_slot = min(self.due_slot, folded.slot)
        return True

    def compare_folded(self, now: float) -> None:
        """Compare the chains that were ahead of this node, as far as it has folded their slots since."""
        applied, self.due_slot = self._space.applied, inf
        for peer, ahead in self._ahead.items():
            if reached := [folded for folded in ahead if folded.slot <= applied]:
                del ahead[: len(reached)]
                self._compare(peer, reached[-1], now)
            if ahead:
                self.due_slot = min(self.due_slot, ahead[0].slot)
        if self.disputes:
            self._judge(now)

    def on_compare(self, sender: NodeId, message: Compare, now: float) -> None:
        if message.wants_reply:
            self._askers.add(sender)
            self.has_news = True
        common = message.common
        if common is None or self._compare(sender, common, now) is not False:
            return
        self._contested[sender] = common.slot
        if not message.upheld_by:
            return
        is_removed = sender in self._core.newest_membership[1].retired
        unheard = (self._core.endpoints.keys() & message.upheld_by) - self.disputes.keys()
        if not (self.outvoted_at or is_removed or unheard) and self._upheld_slot(now) < common.slot:
            self.outvoted_at, self.has_news = common.slot, True

    def _compare(self, peer: NodeId, theirs: ChainAt, now: float) -> bool | None:
        """Record and return whether ``peer`` has this node's chain at a slot; None if that is unknown."""
        slot = theirs.slot
        if (own := self._chain_at(slot)) is None:
            return None
        if own != theirs.chain:
            self.note_difference(peer, slot, now)
            return False
        known = self._agreements.get(peer)
        if known is None or slot >= known.slot or now >= known.until:
            until = now + AGREEMENT_TIMEOUTS * self._timeout_s + AGREEMENT_S
            self._agreements[peer] = _Agreement(slot, until)
        if self.disputes:
            if slot >= self.disputes.get(peer, inf):
                self._log.info("peer.agrees_again", peer=peer, slot=slot)
                del self.disputes[peer]
                self.has_news = True
            self._judge(now)
        return True

    def note_difference(self, peer: NodeId, slot: Slot, now: float) -> None:
        """Record that ``peer`` has another history at ``slot``."""
        self._agreements.pop(peer, None)
        if peer not in self._core.endpoints or slot >= self.disputes.get(peer, inf):
            return
        if peer not in self.disputes:
            self._log.error("peer.differs", peer=peer, slot=slot)
        self.disputes[peer] = slot
        self._ask_at, self.has_news = now, True
        self._judge(now)

    def _chain_at(self, slot: Slot) -> bytes | None:
        if not 0 < slot <= self._space.applied or self._is_installing():
            return None
        try:
            return self._space.slots.chain_at(slot)
        except RecordDamaged as damage:
            self._on_damage(damage)
            return None

    # -- judging ------------------------------------------------------------------------

    def _agreed_slots(self, now: float) -> dict[NodeId, Slot]:
        """Return up to which slot each node, including this one, is known to have this node's chain."""
        agreed = {peer: slot for peer, (slot, until) in self._agreements.items() if now < until}
        return agreed | {self._node: self._space.applied}

    def _upheld_slot(self, now: float) -> float:
        """Return the slot up to which a majority of the voters has this node's chain."""
        return quorum_reached(self._agreed_slots(now), self._core.membership.voter_ids, 0)

    def _agreeing_voters(self, slot: int, now: float) -> set[NodeId]:
        agreed = self._agreed_slots(now)
        return {voter for voter in self._core.membership.voter_ids if agreed.get(voter, 0) >= slot}

    def _disputes_with_voters(self) -> dict[NodeId, Slot]:
        voters = self._core.membership.voter_ids
        return {peer: slot for peer, slot in self.disputes.items() if peer in voters}

    def _judge(self, now: float) -> None:
        disputed, applied = max(self._disputes_with_voters().values(), default=0), self._space.applied
        if disputed > applied:  # a value conflict, or a rebuilt key space
            self.due_slot = min(self.due_slot, applied + 1)
        upholders = self._agreeing_voters(min(disputed, applied), now) - self.disputes.keys()
        is_in_doubt = disputed > 0 and not is_quorum(upholders, self._core.membership.voter_ids)
        if is_in_doubt != self.is_in_doubt:
            self.doubted_since = now if is_in_doubt else inf
            self._ask_at, self.has_news = now, True

    def may_send_snapshot(self, now: float) -> bool:
        """Return whether more voters are known to agree with this node than to differ. A peer that installs
        its snapshot agrees with it blindly, which must not decide a dispute."""
        disputes = self._disputes_with_voters()
        return len(self._agreeing_voters(max(disputes.values(), default=0), now)) > len(disputes)

    # -- acting -------------------------------------------------------------------------

    def settle(self, now: float) -> tuple[list[Write], list[Envelope]]:
        """Judge the disputes as of ``now``; return the records to sync, and the messages that are due."""
        members = self._core.endpoints
        for peer in self.disputes.keys() - members.keys():
            del self.disputes[peer]
        self._judge(now)
        writes = []
        if self._stored != (self.disputes, self.outvoted_at):
            self._stored = dict(self.disputes), self.outvoted_at
            writes.append(disputes_write(*self._stored))
        asked: set[NodeId] = set()
        if self.disputes and now >= self._ask_at:
            self._ask_at = now + self._timeout_s / 2
            asked = members.keys() - {self._node}
        peers, self._askers, self.has_news = sorted(asked | self._askers), set(), False
        return writes, [Envelope(self._node, to, self._compare_for(to, to in asked, now)) for to in peers]

    def _compare_for(self, peer: NodeId, wants_reply: bool, now: float) -> Compare:
        slot = min(self._space.applied, self._reported.get(peer, Slot(0)))
        disputed = self.disputes.get(peer, slot)
        # A peer that contests a later slot may have trimmed the first, or have the right chain stored for it.
        if disputed < (contested := self._contested.get(peer, disputed)) <= self._upheld_slot(now):
            disputed = contested
        if self._chain_at(disputed := min(slot, disputed)) is not None:
            slot = disputed  # a majority reaches it sooner than the latest one
        if (chain := self._chain_at(slot)) is None:
            return Compare(None, (), wants_reply)
        agreeing = self._agreeing_voters(slot, now)
        is_upheld = is_quorum(agreeing, self._core.membership.voter_ids)
        return Compare(ChainAt(slot, chain), tuple(sorted(agreeing)) if is_upheld else (), wants_reply)

    # -- for the operator ---------------------------------------------------------------

    def describe_doubt(self) -> str:
        """Return why this node is in doubt; empty if it is not."""
        if not self.is_in_doubt:
            return ""
        disputes = sorted(self._disputes_with_voters().items())
        places = " and ".join(f"node {peer}'s at slot {slot}" for peer, slot in disputes)
        return f"the history of node {self._node} differs from {places}, and no majority agrees with it"

    def describe_outvoted(self) -> str:
        node = self._node
        return (
            f"the history of node {node} differs from a majority's at slot {self.outvoted_at}. Keep its"
            " directory, which may hold acknowledged writes that the others lack, and let it rejoin under a"
            f" new number, with `synod member replace {node} NEW=HOST:PORT` or --rejoin. If there is no"
            " leader, run `synod quorum`"
        )
