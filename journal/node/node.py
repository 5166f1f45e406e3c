"""One node of the journal, as its clients, its peers and those who watch it find it.

What it does by itself is in ``turns``; what it is made of in ``parts``.

The node takes storage, transport, driver, clock and randomness as arguments; a simulator swaps
them all. Its methods are synchronous, take a callback where the answer comes later, and
may be called from the node's own OS thread in or outside of trio (grpc.aio's handlers run
there in guest mode). Callbacks run inside a turn: they must not block nor raise.

What only a leader can serve takes ``forward``. With it, another node passes the call on (``forwarding``)
instead of raising ``NotLeader``, and whatever the leader would raise goes to the callback. The ``caller``
travels along.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from functools import partial
from math import inf

import trio

from journal.errors import (
    ChangeRefused,
    Disowned,
    JournalError,
    NotLeader,
    RecordDamaged,
    RevisionInFuture,
    StorageError,
    Unavailable,
)
from journal.intake.admission import Reply
from journal.intake.arrivals import Arrivals, Judge
from journal.intake.footprint import explained
from journal.intake.read_barriers import ReadReply
from journal.node.commands import CommandReply
from journal.node.config import Environment
from journal.node.config import NodeConfig as NodeConfig
from journal.node.identities import PeerReply
from journal.node.leader_calls import Call, Kind
from journal.node.on_trio import TrioClock as TrioClock
from journal.node.parts import build
from journal.node.repeats import compared
from journal.node.report import RESTS, Report, members_of
from journal.node.turns import Turns
from journal.offers import RawBatch, Rejected, Verdict
from journal.paxos.changes import MemberChange
from journal.paxos.membership import Membership
from journal.paxos.messages import Reached
from journal.ports import Clock, Driver, Log, Transport
from journal.security.life import Life
from journal.security.policy import Caller
from journal.security.records import AUTHORITIES
from journal.snapshots.serve import SnapshotPart
from journal.status import Activity, Alarm, Counters, LinkStatus, not_ready
from journal.status import NodeMember as NodeMember
from journal.status import NodeStatus as NodeStatus
from journal.storage import Storage
from journal.storage.usage import Disk
from journal.types import Ballot, NodeId, Revision, Slot
from journal.witness import Witness, check_mark


class Node(Turns):
    """One node. Build it, ``run`` it in a nursery, talk to it through its methods."""

    def __init__(
        self,
        config: NodeConfig,
        *,
        storage: Storage,
        transport: Transport,
        clock: Clock,
        rng: random.Random,
        log: Log,
        membership: Membership,
        incarnation: bytes = b"",
        links: Callable[[], Mapping[NodeId, LinkStatus]] = dict,
        disk_free: Callable[[], int | None] = lambda: None,
        certificate: Callable[[], Life | None] = lambda: None,
        driver: Driver | None = None,
        disk: Disk | None = None,
    ) -> None:
        """``membership`` is the cluster's first one; later ones are found in the log.

        ``incarnation``: which data folder this is (``storage.identity``), for a transport that asks.
        ``links``, ``disk_free`` and ``certificate`` say how the streams to the peers are, how many bytes are
        left on the disk, and how long it can prove who it is, where somebody knows: for those who watch the
        node. Timeouts also follow the links' round-trip times.
        ``driver``: who gives it its turns; None: a task of trio.
        ``disk``: ``storage`` again, if its space can be measured and reclaimed.
        """
        config.validate()
        env = Environment(
            config=config, storage=storage, clock=clock, rng=rng, log=log, counters=Counters(), disk=disk
        )
        parts = build(
            env,
            self,
            membership=membership,
            incarnation=incarnation,
            disk_free=disk_free,
            driver=driver,
        )
        self._has_stopped = trio.Event()
        arrivals = Arrivals(config.limits, self._admit)
        super().__init__(parts, transport, arrivals, self._serve_call, self._has_stopped.set, links)
        self._report = Report(parts, links, certificate)

    # -- running --------------------------------------------------------------------

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until ``stop`` has finished, or raise ``StorageError``: a failed write, a damaged record.

        Every callback that still waits is answered with ``Unavailable`` on the way out.
        """
        self._follow_membership()
        self._writer.batch([self._course.start_write()], sync=True, written=self._course.begun)
        self._catch_up.resume(self._clock.now())
        self._transport.start(self._inbox.deliver, self._peer_hung_up)
        failure: StorageError | None = None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._driver.run, self._turn)
                nursery.start_soon(self._snapshots.run)
                nursery.start_soon(self._upkeep.run)
                task_status.started()
                await self._has_stopped.wait()
                nursery.cancel_scope.cancel()
        except* StorageError as group:
            failure = _first(group)
        finally:
            self._fail_all(Unavailable("the node is stopping"))
            self._snapshots.close()
        if failure is not None:
            raise failure
        # What was folded last goes to disk too; without it a restart would fold it again.
        self._writer.flush()
        self._record_identities()
        await self._writer.write_rest()

    def stop(self) -> None:
        """Begin a graceful stop: hand the leadership over, finish what is in flight, return from ``run``."""
        if not self._stopping:
            self._stopping = True
            self._logger.info("node.stopping")
            self.wake()

    # -- identities -------------------------------------------------------------------

    @property
    def disowned(self) -> str:
        """Why the peers do not take it for itself any more, so that it keeps still; empty where they do."""
        return self._identities.disowned

    @property
    def incarnation(self) -> bytes:
        return self._identities.incarnation

    @property
    def history(self) -> str:
        """Of which history its revisions are (``journal.witness``). Empty as long as its peers may not take
        it for itself: it has known no leader since the start, and has no revision, or no peer or mark."""
        witness = self._identities.witness(self.config.cluster, self.config.mark)
        is_known = self.space.revision and (witness.mark or len(witness.folders) > 1)
        if not (self.counters.leader_changes or is_known) or not self.incarnation or self.disowned:
            return ""
        return str(witness)

    def check_history(self, witness: Witness) -> None:
        """Raise ``WrongCluster`` where what ``witness`` is for is of another history than this node's."""
        cluster, mark = self.config.cluster, self.config.mark
        if self.disowned:  # its folder bears no witness, and the history is none the worse for that
            check_mark(cluster, mark, witness.mark)
        else:
            self._identities.witness(cluster, mark).check(witness)

    @property
    def member_endpoint(self) -> str:
        """Where this node is reached as the members have it; empty where it is none, as far as it knows."""
        return self._core.endpoints.get(self.config.node, "")

    def admit_peer(self, peer: NodeId, incarnation: bytes, reply: PeerReply) -> None:
        """Call ``reply`` once ``peer`` is durably known as the one with this ``incarnation``.

        Raises ``Disowned`` where it was met with another one, ``WrongCluster`` where it was removed.
        """
        core = self._core
        self._identities.admit(peer, incarnation, frozenset(core.endpoints), core.newest_membership[1], reply)
        if self._identities.has_writes:
            self.wake()

    def peer_refused(self, peer: NodeId, error: JournalError | None) -> None:
        """``peer`` does not take this node's stream, or (None) takes it again.

        Where it knows another incarnation of this node, this one has forgotten what it promised.
        From here on it says nothing more, to anybody.
        """
        if error is None:
            self._identities.refused.pop(peer, None)
            return
        self._identities.refused[peer] = str(error)
        if isinstance(error, Disowned):
            self._keep_still(str(error))

    def known_of(self, peer: NodeId) -> tuple[Reached, ...]:
        """Return how far the storage of ``peer`` is known to have come."""
        return self._course.known_of(peer)

    # -- calls that only a leader serves ----------------------------------------------

    def judge_forwarded_by(self, judge: Callable[[Call], None]) -> None:
        """Ask ``judge`` before a call is served that another node has passed on."""
        self._receiver.judge = judge

    def _pass_on(self, call: Call, forward: bool) -> None:
        if not forward or self._stopping or self._identities.disowned:
            raise self._standing.leader_error()
        self.check_following()
        self._forwarder.add(call)
        self.wake()

    def _serve_call(self, call: Call) -> None:
        """Serve a call that was passed on. It is never passed on again."""
        kind, argument, reply, caller = call
        match kind:
            case Kind.SUBMIT | Kind.SUBMIT_COMPARED:
                self.submit(argument, reply, caller, compare=kind is Kind.SUBMIT_COMPARED)
            case Kind.KEEP_ALIVE | Kind.LEASE_LEFT:
                barrier = partial(self.read_barrier, may_skip=partial(self._folding.outlives, argument))
                self._leases.keep_alive(argument, barrier, reply, renew=kind is Kind.KEEP_ALIVE)
            case Kind.KEEP_ALIVES:
                barrier = partial(self.read_barrier, may_skip=partial(self._all_outlive, argument))
                self._leases.keep_all_alive(argument, barrier, reply)
            case Kind.COMPACT:
                self.compact(argument[0], reply, force=argument[1])
            case Kind.TRANSFER:
                self.transfer_leadership(argument, reply)
            case Kind.CHANGE_MEMBERS:
                self.change_members(argument, reply)

    def _all_outlive(self, leases: list[int], slot: Slot) -> bool:
        return all(self._folding.outlives(lease, slot) for lease in leases)

    def _at_leader(self, call: Call, forward: bool) -> None:
        if self._standing.leads:
            self._serve_call(call)
        else:
            self._pass_on(call, forward)

    # -- offers ---------------------------------------------------------------------

    def judge_by(self, judge: Judge) -> None:
        """Ask ``judge`` before offers are taken in."""
        self._arrivals.judge = judge

    def submit(
        self,
        data: bytes,
        reply: Reply,
        caller: Caller | None = None,
        *,
        forward: bool = False,
        compare: bool = False,
    ) -> None:
        """Take in one packed batch; ``reply`` gets its verdicts, in order, or an error.

        ``caller``: who asks; None: the node itself. ``compare``: another offer under a used id is an error
        (``repeats``). Raises ``OfferInvalid``, ``PermissionDenied``, ``NotLeader``, ``Overloaded`` or
        ``SpaceFull`` at once; then nothing was taken in. Where the message waits to be checked ``reply``
        gets that.
        """
        if not self._standing.leads or self._stopping:
            self._pass_on(
                Call(Kind.SUBMIT_COMPARED if compare else Kind.SUBMIT, data, reply, caller), forward
            )
            return
        self._arrivals.add(data, partial(self._reply_compared, data, reply) if compare else reply, caller)
        if self._arrivals:
            self.wake()

    def _reply_compared(self, data: bytes, reply: Reply, result: list[Verdict] | JournalError) -> None:
        reply(result if isinstance(result, JournalError) else compared(data, result, self.tails.offers_at))

    def _admit(self, batch: RawBatch, reply: Reply) -> None:
        """Take in a batch that is checked. Raises as ``submit`` does."""
        if not self._standing.leads or self._stopping:
            raise self._standing.leader_error()
        if (refusal := self._room.refusal(batch, self._clock.now())) is not None:
            raise refusal
        if batch.base > self.space.revision:
            self._submit_once_there(batch, reply)
        else:
            self._take_in(batch, reply)

    def _submit_once_there(self, batch: RawBatch, reply: Reply) -> None:
        """Take in a batch of a client that knows more than this node has folded, once that is folded.

        If it never will be, the client knows it of another history: what it offered there must not be
        decided a second time here. Nothing would show it later: the revision grows past any base.
        """

        def folded(revision: Revision | JournalError) -> None:
            if isinstance(revision, JournalError):
                reply(revision)
            elif batch.base > revision:
                reply(RevisionInFuture(Revision(batch.base), revision))
            elif not self._standing.leads or self._stopping:
                reply(self._standing.leader_error())
            else:
                try:
                    self._take_in(batch, reply)
                except JournalError as error:
                    reply(error)

        self.read_barrier(folded)

    def _take_in(self, batch: RawBatch, reply: Reply) -> None:
        self._admission.submit(batch, reply, is_from_client=True)
        wait_s = self._wait_s(self._clock.now())
        if wait_s == 0:
            self.wake()
        elif wait_s < inf:
            self._driver.wake_in(wait_s)

    def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        """Return what became of an offer id, as far as this node has folded. None: not seen.

        ``Expired``: it may be forgotten. ``base``, a revision from before the offer, can rule that out.
        """
        self.check_readable()
        verdict = self.space.outcome(client, sequence, base)
        return explained(verdict) if isinstance(verdict, Rejected) else verdict

    # -- reads ----------------------------------------------------------------------

    def read_barrier(
        self,
        reply: ReadReply,
        *,
        at_least: Revision | None = None,
        linearizable: bool = True,
        may_skip: Callable[[Slot], bool] | None = None,
    ) -> None:
        """Call ``reply`` with this node's revision once ``space`` may be read.

        ``linearizable``: it shows every offer that was answered before this call.
        ``at_least``: it stands at that revision or later. Both need not be given; then the
        reply comes at once. ``may_skip``: see ``ReadBarriers.add``. Raises ``Overloaded``.
        """
        self.check_readable()
        self.check_following()
        at_least = at_least or Revision(0)
        if linearizable and self._identities.disowned:
            raise self._standing.leader_error()
        if not linearizable and self.space.revision >= at_least:
            reply(self.space.revision)
            return
        now = self._clock.now()
        self._reads.add(reply, now, at_least=at_least, linearizable=linearizable, may_skip=may_skip)
        self._driver.wake()  # a read needs turns, and no ticks

    def check_readable(self) -> None:
        """Raise ``Unavailable`` where this node has no space to read from, not even an old one."""
        self._snapshots.check_readable()

    def check_following(self) -> None:
        """Raise ``NotLeader`` if this node rests and has missed entries. It serves no data then, since one of
        them may revoke the caller. The leader is named for a client that knows no other node."""
        if self._core.rests and self._report.lag:
            why = f"the disk of node {self.config.node} is full, so it has fallen behind"
            raise NotLeader(*self.leader_endpoint, why)

    def damaged(self, error: RecordDamaged) -> None:
        """Tell the node that a reader of its space met a damaged record."""
        self._care.notice(error)
        self.wake()

    # -- leases -----------------------------------------------------------------------

    def keep_alive(
        self,
        lease: int,
        reply: Callable[[int | JournalError], None],
        *,
        caller: Caller | None = None,
        forward: bool = False,
    ) -> None:
        """Give ``lease`` a new term from now; ``reply`` gets its length in ms.

        Raises ``NotLeader``, ``LeaseNotFound`` (if no later fold can bring it), ``Overloaded``.
        """
        self._at_leader(Call(Kind.KEEP_ALIVE, lease, reply, caller), forward)

    def renew(
        self, lease: int, reply: Callable[[int | JournalError], None], caller: Caller | None = None
    ) -> None:
        """As ``keep_alive`` at any node, but gathered with other clients' (``renewals``)."""
        if self._stopping or self._identities.disowned:
            raise Unavailable(self._identities.disowned or "the node is stopping")
        try:
            self.check_following()
        except NotLeader as error:  # a client that is sent to the leader would leave its tails here
            raise Unavailable(str(error)) from None
        if caller and caller.identity and not caller.identity.owns_lease(lease):
            # That needs a permission, and a batch names no callers whom the leader could judge.
            self.keep_alive(lease, reply, caller=caller, forward=True)
            return
        self._renewals.add(lease, reply)
        if self._renewals.due_at <= self._clock.now():  # else a heartbeat or a tick brings the turn
            self._driver.wake()

    def lease_left(self, lease: int, reply: Callable[[int | JournalError], None]) -> None:
        """``reply`` gets the ms that ``lease`` has left by the leader's clock. Errors as ``keep_alive``."""
        self._at_leader(Call(Kind.LEASE_LEFT, lease, reply), forward=True)

    # -- history ----------------------------------------------------------------------

    def compact(
        self,
        revision: Revision,
        reply: CommandReply,
        *,
        force: bool = False,
        caller: Caller | None = None,
        forward: bool = False,
    ) -> None:
        """Forget history below ``revision`` on all nodes. Raises ``NotLeader``, ``RevisionInFuture``.

        It stops at what the workload has not read yet, except with ``force`` or while full disks stop writes.
        """
        if self._standing.leads:
            self._compact(revision, reply, force=force)
        else:
            self._pass_on(Call(Kind.COMPACT, (revision, force), reply, caller), forward)

    # -- leadership and members -------------------------------------------------------

    def transfer_leadership(
        self,
        to: NodeId | None,
        reply: Callable[[NodeId | JournalError], None],
        *,
        caller: Caller | None = None,
        forward: bool = False,
    ) -> None:
        """Hand the leadership to ``to`` (None: to the peer that knows most).

        ``reply`` gets the new leader, or ``Unavailable`` if it did not come about in time.
        Raises ``NotLeader``; ``Unavailable`` where ``to`` cannot lead, with the reason.
        """
        if not self._standing.leads:
            self._pass_on(Call(Kind.TRANSFER, to, reply, caller), forward)
            return
        self._members.transfer(to, reply)
        self.wake()

    def change_members(
        self,
        change: MemberChange,
        reply: CommandReply,
        *,
        caller: Caller | None = None,
        forward: bool = False,
    ) -> None:
        """Add, promote or remove one node. ``reply`` is called when the change rules and those who have left
        are needed no more (``pending_change.is_settled``), or with ``ChangeRefused`` where it would do harm
        as things are: the learner lags, the majority would be lost. A leader that is asked to remove itself
        hands over first, and replies with ``NotLeader``, which says who leads then: ask that one.

        Raises ``NotLeader``, ``InvalidRequest`` (the change makes no sense) or ``Unavailable`` (another
        one is under way).
        """
        if not self._standing.leads or self._stopping:
            self._pass_on(Call(Kind.CHANGE_MEMBERS, change, reply, caller), forward)
            return
        if self._writer.is_holding_back:  # the change would not become durable, and keep all others waiting
            raise ChangeRefused("the leader's disk is full: run `synod compact` first")
        self._members.change_members(change, reply)
        self.wake()

    # -- snapshots --------------------------------------------------------------------

    def read_snapshot(
        self, view: int, after: bytes, reply: Callable[[SnapshotPart | JournalError], None]
    ) -> None:
        """Give a client what follows ``after`` in the view that it calls ``view``; with an empty ``after``
        the view is taken now, of all that is folded. ``reply`` may get ``Unavailable``."""
        self._snapshots.read(view, after, reply)

    # -- status -----------------------------------------------------------------------

    @property
    def leader_endpoint(self) -> tuple[NodeId | None, str | None]:
        return self._standing.leader_endpoint

    @property
    def ballot(self) -> Ballot:
        """The one that this node has promised."""
        return self._core.ballot

    @property
    def newest_members(self) -> tuple[NodeMember, ...]:
        """The members of the membership that was chosen last."""
        return members_of(self._core.newest_membership[1])

    @property
    def generation(self) -> int:
        """A number that changes with the members and with the CAs, so that no fleet has to poll for them."""
        self.check_readable()
        authorities = self.space.get(AUTHORITIES)
        rules = self._core.membership == self._core.newest_membership[1]
        return 1 + 2 * (self._core.newest_membership[0] + (authorities.mod if authorities else 0)) + rules

    def alarms(self) -> tuple[Alarm, ...]:
        """Return what is wrong with this node, the gravest first."""
        return self._report.alarms(stopping=self._stopping)

    def not_ready(self) -> str:
        """Return why this node should be sent no clients at present; empty where it is ready."""
        return not_ready(self.alarms(), self._report.lag) or (RESTS if self._core.rests else "")

    def status(self) -> NodeStatus:
        return self._report.status(stopping=self._stopping)

    @property
    def write_under_way_s(self) -> float:
        """How long the present write to the disk takes already; 0 where there is none."""
        return self._writer.under_way_s

    @property
    def slots_in_flight(self) -> int:
        return self._core.slots_in_flight

    @property
    def is_compacting(self) -> bool:
        """Whether history that is compacted, or a log from which nobody is served, is still being removed."""
        return self._upkeep.is_compacting

    @property
    def is_fetching_snapshot(self) -> bool:
        return not self._catch_up.is_idle

    @property
    def rejected_early(self) -> Mapping[str, int]:
        """Offers that the early check answered, by reason."""
        return self._admission.rejected_early

    def activity(self) -> Activity:
        commits, syncs = self.counters.commit_s, self.counters.sync_s
        return Activity(
            commits.bounds,
            [count for _, count in commits.cumulative()],
            [count for _, count in syncs.cumulative()],
            self._admission.conflicts(),
        )


def _first(group: BaseExceptionGroup[StorageError]) -> StorageError:
    """Return the first leaf of a group: one failed disk may be noticed by several tasks."""
    leaf: BaseException = group
    while isinstance(leaf, BaseExceptionGroup):
        leaf = leaf.exceptions[0]
    assert isinstance(leaf, StorageError)
    return leaf
