"""A journal node's API for clients, peers and monitoring. The event loop is its base class, ``NodeLoop``.

Storage, transport, driver, clock and randomness are injected, so the simulator can replace them all. Methods
are synchronous and take a callback if the result comes later. Call them from the node's own OS thread, inside
or outside trio (grpc.aio's handlers run there in guest mode). Callbacks run in the event loop, and must not
block or raise.

Leader-only methods take ``forward``. If it is set, a non-leader forwards the call and its ``caller`` to the
leader (``Forwarder``) instead of raising ``NotLeader``, and any error that the leader would raise goes to the
callback.
"""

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
from journal.intake.arrivals import Arrivals, Authorizer
from journal.intake.footprint import explained
from journal.intake.gate import unpack_batch
from journal.intake.parties import party_of
from journal.intake.proposals import Reply
from journal.intake.read_barriers import ReadReply
from journal.model.witness import Witness, check_mark
from journal.node.applications.clients import ActiveClients
from journal.node.config import Environment
from journal.node.config import NodeConfig as NodeConfig
from journal.node.lease.pause import check_not_paused
from journal.node.loop import NodeLoop
from journal.node.membership.incarnations import PeerReply
from journal.node.parts import build
from journal.node.report import RESTS, Report, members_of
from journal.node.requests.commands import CommandReply
from journal.node.requests.duplicates import ComparingReply
from journal.node.requests.held import HeldBatches
from journal.node.requests.leader_calls import Call, Kind
from journal.node.trio_driver import TrioClock as TrioClock
from journal.offers import Offer, RawBatch, Rejected, Verdict, pack_nameless
from journal.paxos.changes import MemberChange
from journal.paxos.membership import Membership
from journal.paxos.messages import Reached
from journal.ports import Clock, Driver, Log, Transport
from journal.security.lifetime import Lifetime
from journal.security.policy import Caller
from journal.security.records import AUTHORITIES
from journal.snapshots.serve import SnapshotPart
from journal.status import Activity, Alarm, Counters, LinkStatus, not_ready
from journal.status import NodeMember as NodeMember
from journal.status import NodeStatus as NodeStatus
from journal.storage import Storage
from journal.storage.usage import Disk
from journal.types import Ballot, NodeId, Revision, Slot


class Node(NodeLoop):
    """A journal node. Start ``run`` in a nursery, then call its methods."""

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
        certificate: Callable[[], Lifetime | None] = lambda: None,
        driver: Driver | None = None,
        disk: Disk | None = None,
    ) -> None:
        """``membership`` is the cluster's initial membership; later ones are read from the log.

        ``incarnation``: the data directory's id (``storage.identity``), for the transport's handshake.
        ``links``, ``disk_free`` and ``certificate`` report the state of the peer streams, the free disk
        space and the certificate's validity period, if known, for monitoring. Timeouts also adapt to the
        links' round-trip times.
        ``driver``: schedules the event loop's iterations; the default is a ``TrioDriver``.
        ``disk``: the same object as ``storage``, if its disk usage can be measured and reclaimed.
        """
        config.validate()
        env = Environment(
            config=config, storage=storage, clock=clock, rng=rng, log=log, counters=Counters(), disk=disk
        )
        parts = build(
            env, self, membership=membership, incarnation=incarnation, disk_free=disk_free, driver=driver
        )
        self._has_stopped = trio.Event()
        arrivals = Arrivals(config.limits, self._admit)
        super().__init__(parts, transport, arrivals, self._serve_call, self._has_stopped.set, links)
        self._held = HeldBatches(config.limits, self._charge_held)
        self._active_clients = ActiveClients(env, parts.space, self._charge_quota)
        self._report = Report(parts, links, certificate, lambda: self.is_fold_deferred)
        self._history: tuple[Witness | None, str] = None, ""
        """Cache for ``history``, which every response to an offer carries."""

    # -- running --------------------------------------------------------------------

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until ``stop`` has finished, or raise ``StorageError`` for a failed write or a damaged record.
        On exit, all pending callbacks get ``Unavailable``."""
        self._follow_membership()
        self._writer.batch([self._positions.start_write()], sync=True, written=self._positions.begun)
        self._catch_up.resume(self._clock.now())
        self._transport.start(self._inbox.deliver, self._peer_hung_up)
        failure: StorageError | None = None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._driver.run, self._turn)
                nursery.start_soon(self._snapshots.run)
                nursery.start_soon(self._maintenance.run)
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
        # Store the latest fold results too, so that a restart need not fold them again.
        self._writer.flush()
        self._record_identities()
        await self._writer.write_rest()

    def stop(self) -> None:
        """Begin a graceful stop: transfer leadership, finish in-flight work, then return from ``run``."""
        if not self._stopping:
            self._stopping = True
            self._logger.info("node.stopping")
            self.wake()

    # -- identities -------------------------------------------------------------------

    @property
    def disowned(self) -> str:
        """Why this node has stopped voting: its data directory was replaced or rolled back. Empty if not."""
        return self._identities.disowned

    @property
    def incarnation(self) -> bytes:
        return self._identities.incarnation

    @property
    def history(self) -> str:
        """The id by which clients tell this cluster's revisions from those of a recreated or restored one.
        Empty while this node's data directory may be a replacement. Seeing a leader since startup rules that
        out. So does having a revision, together with a known peer or the id of a restore from backup."""
        witness = self._identities.witness(self.config.cluster, self.config.mark)
        is_known = self.space.revision and (witness.mark or len(witness.folders) > 1)
        if not (self.counters.leader_changes or is_known) or not self.incarnation or self.disowned:
            return ""
        if witness is not self._history[0]:
            self._history = witness, str(witness)
        return self._history[1]

    def check_history(self, witness: Witness) -> None:
        """Raise ``WrongCluster`` if a client's history id is of another, recreated or restored cluster."""
        cluster, mark = self.config.cluster, self.config.mark
        if self.disowned:  # its incarnation proves nothing, but the history may still be the same
            check_mark(cluster, mark, witness.mark)
        else:
            self._identities.witness(cluster, mark).check(witness)

    @property
    def member_endpoint(self) -> str:
        """This node's address in the membership; empty if it is not a member, as far as it knows."""
        return self._core.endpoints.get(self.config.node, "")

    def admit_peer(self, peer: NodeId, incarnation: bytes, reply: PeerReply) -> None:
        """Call ``reply`` once ``incarnation``, the id of ``peer``'s data directory, is durably recorded.
        Raises ``Disowned`` if another id is on record, ``WrongCluster`` if the peer was removed."""
        core = self._core
        self._identities.admit(peer, incarnation, frozenset(core.endpoints), core.newest_membership[1], reply)
        if self._identities.has_writes:
            self.wake()

    def peer_refused(self, peer: NodeId, error: JournalError | None) -> None:
        """Record that ``peer`` refuses this node's stream, or accepts it again (``error`` is None). On
        ``Disowned``, the peer knows this node by another data directory: it has lost its promises, and
        permanently stops sending."""
        if error is None:
            self._identities.refused.pop(peer, None)
            return
        self._identities.refused[peer] = str(error)
        if isinstance(error, Disowned):
            self._stop_participating(str(error))

    def known_of(self, peer: NodeId) -> tuple[Reached, ...]:
        """Return the fsync counts recorded for ``peer``, by which it can detect a rollback of its disk."""
        return self._positions.known_of(peer)

    # -- calls that only a leader serves ----------------------------------------------

    def judge_forwarded_by(self, judge: Callable[[Call], None]) -> None:
        """Set the authorization hook for calls that other nodes forward."""
        self._receiver.judge = judge

    def _forward_call(self, call: Call, forward: bool) -> None:
        if not forward or self._stopping or self._identities.disowned:
            raise self._leader_state.leader_error()
        self.check_following()
        self._forwarder.add(call)
        self.wake()

    def _serve_call(self, call: Call) -> None:
        """Serve a leader-only call at this node, or raise ``NotLeader``. It is never forwarded again."""
        kind, argument, reply, caller = call
        match kind:
            case Kind.SUBMIT | Kind.SUBMIT_COMPARED:
                self.submit(argument, reply, caller, compare=kind is Kind.SUBMIT_COMPARED)
            case Kind.KEEP_ALIVE | Kind.LEASE_LEFT:
                barrier = partial(self.read_barrier, may_skip=partial(self._folding.lease_survives, argument))
                self._leases.keep_alive(argument, barrier, reply, renew=kind is Kind.KEEP_ALIVE)
            case Kind.KEEP_ALIVES:
                barrier = partial(self.read_barrier, may_skip=partial(self._all_leases_survive, argument))
                self._leases.keep_all_alive(argument, barrier, reply)
            case Kind.COMPACT:
                self.compact(argument[0], reply, force=argument[1])
            case Kind.TRANSFER:
                self.transfer_leadership(argument, reply)
            case Kind.CHANGE_MEMBERS:
                self.change_members(argument, reply)

    def _all_leases_survive(self, leases: list[int], slot: Slot) -> bool:
        return all(self._folding.lease_survives(lease, slot) for lease in leases)

    def _at_leader(self, call: Call, forward: bool) -> None:
        if self._leader_state.leads:
            self._serve_call(call)
        else:
            self._forward_call(call, forward)

    # -- offers ---------------------------------------------------------------------

    def judge_by(self, judge: Authorizer) -> None:
        """Set the authorization hook that runs before offers are admitted."""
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
        """Submit one packed batch; ``reply`` gets its verdicts, in order, or an error.

        ``caller``: the requester; None for the node itself. ``compare``: report an error if a used id carries
        a different offer (``compared``). Raises ``OfferInvalid``, ``PermissionDenied``, ``NotLeader``,
        ``Overloaded`` or ``SpaceFull`` if nothing was admitted. If validation is deferred, ``reply`` gets
        that error instead.
        """
        if not self._leader_state.leads or self._stopping:
            self._forward_call(
                Call(Kind.SUBMIT_COMPARED if compare else Kind.SUBMIT, data, reply, caller), forward
            )
            return
        self._arrivals.add(
            data, ComparingReply(data, reply, self.tails.offers_at) if compare else reply, caller
        )
        if self._arrivals:
            self.wake()

    def _admit(self, batch: RawBatch, reply: Reply, caller: Caller | None) -> None:
        """Admit a validated batch. Raises as ``submit`` does."""
        if not self._leader_state.leads or self._stopping:
            raise self._leader_state.leader_error()
        self._check_agreed()
        if (refusal := self._disk_space.refusal(batch, self._clock.now())) is not None:
            raise refusal
        check_not_paused(self.space, batch)
        if (
            batch.client in self._held.by_client
            or self._needs_barrier(batch, caller)
            or self._note_of_reissue(caller)
        ):
            self._hold(batch, reply, caller)
        else:
            self._charge(batch, reply, caller)

    def _needs_barrier(self, batch: RawBatch, caller: Caller | None) -> bool:
        """Return whether the client has seen a later revision (``base``) than this node, or is an
        application, whose usage is known only once the entries of earlier leaders are folded."""
        return batch.base > self.space.revision or (
            self._leases.is_taking_over and caller is not None and caller.grant is not None
        )

    def _note_of_reissue(self, caller: Caller | None) -> Offer | None:
        if caller is None or caller.identity is None or not caller.grant:
            return None
        return self.quotas.roster.note_of_reissue(caller.identity, caller.serial)

    def _hold(self, batch: RawBatch, reply: Reply, caller: Caller | None) -> None:
        """Admit a batch after its client's earlier ones, and after a read barrier or a note if it needs one.
        If ``base`` is still ahead then, refuse it: it comes from a recreated or restored cluster, which may
        have decided the offer already. Later commits here would hide that."""
        ready = self._held.add(batch, reply, caller)

        def await_barrier(_result_of_note: object = None) -> None:
            try:
                self.read_barrier(folded)
            except JournalError as error:
                ready(error)

        def folded(revision: Revision | JournalError) -> None:
            if isinstance(revision, JournalError):
                ready(revision)
            elif batch.base > revision:
                ready(RevisionInFuture(Revision(batch.base), revision))
            else:
                try:
                    is_ready = not self._offer_note_of_reissue(caller, await_barrier)
                except JournalError as error:
                    ready(error)
                    return
                if is_ready:
                    ready(None)

        if self._needs_barrier(batch, caller):
            await_barrier()
        else:
            folded(self.space.revision)

    def _offer_note_of_reissue(self, caller: Caller | None, reply: Reply) -> bool:
        """Return whether ``caller`` needs that note, and if so offer it. Raises ``Overloaded``."""
        if not self._leader_state.leads or self._stopping or not (note := self._note_of_reissue(caller)):
            return False
        batch = unpack_batch(pack_nameless([note], self.space.revision), self.config.limits)
        self._admission.submit(batch, reply)
        self.wake()
        return True

    def _charge_held(self, batch: RawBatch, reply: Reply, caller: Caller | None) -> None:
        if not self._leader_state.leads or self._stopping:
            raise self._leader_state.leader_error()
        self._charge(batch, reply, caller)

    def _charge(self, batch: RawBatch, reply: Reply, caller: Caller | None) -> None:
        if caller is None or not self.quotas.applies_to(batch, caller):
            self._enqueue(batch, reply, caller)
        elif caller.grant:
            self._active_clients.admit(batch, reply, caller)
        else:
            self._charge_quota(batch, reply, caller)

    def _charge_quota(self, batch: RawBatch, reply: Reply, caller: Caller) -> None:
        self.quotas.admit(batch, reply, caller, self._enqueue)

    def _enqueue(self, batch: RawBatch, reply: Reply, caller: Caller | None) -> None:
        self._admission.submit(batch, reply, party=party_of(batch.client, caller))
        wait_s = self._wait_s(self._clock.now())
        if wait_s == 0:
            self.wake()
        elif wait_s < inf:
            self._driver.wake_in(wait_s)

    def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        """Return the verdict for an offer id, as far as this node has folded. None: not seen. ``Expired``: it
        may have been forgotten; ``base``, a revision from before the offer, can rule that out."""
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

        ``linearizable``: the read reflects every offer acknowledged before this call. It uses a read index:
        after the call arrives, the leader confirms its ballot with a quorum and names a slot that covers all
        those offers (``journal.paxos.reads``). ``reply`` waits until this node has folded that slot.
        ``at_least``: also wait for this revision. With neither option, it waits for no other node.
        ``may_skip``: see ``ReadBarriers.add``. Raises ``Overloaded``.
        """
        self.check_readable()
        self.check_following()
        at_least = at_least or Revision(0)
        if not linearizable and self.space.revision >= at_least and not self.is_fold_deferred:
            reply(self.space.revision)
            return
        now = self._clock.now()
        self._reads.add(reply, now, at_least=at_least, linearizable=linearizable, may_skip=may_skip)
        self._driver.wake()  # not ``self.wake``: a read needs a turn, but no faster ticks

    def check_readable(self) -> None:
        """Raise ``Unavailable`` if this node has no key space to read, or one that may have diverged."""
        if refusal := self.parts.agreement.refusal():
            raise Unavailable(refusal)
        self._snapshots.check_readable()

    def check_following(self) -> None:
        """Raise ``NotLeader`` if a full disk has made this node miss entries, since one of them may revoke
        the caller's certificate. The error names the leader, for clients that know no other node. Also raise
        it if this node may have diverged."""
        self._check_agreed()
        if self._core.disk_state.rests and self._report.lag:
            why = f"the disk of node {self.config.node} is full, so it has fallen behind"
            raise NotLeader(*self.leader_endpoint, why)

    @property
    def is_removed(self) -> bool:
        """True if this node knows that it is no longer a member, and so will get no further commits."""
        return self.config.node in self._core.newest_membership[1].retired

    def _check_agreed(self) -> None:
        if refusal := self.parts.agreement.refusal():
            raise NotLeader(None, None, refusal)

    def damaged(self, error: RecordDamaged) -> None:
        """Report a damaged record that a reader of the key space has found."""
        self._disk_repair.notice(error)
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
        """Restart the TTL of ``lease``; ``reply`` gets the TTL in ms. Fails with ``NotLeader``,
        ``Overloaded``, or ``LeaseNotFound`` (checked after a read barrier)."""
        self._at_leader(Call(Kind.KEEP_ALIVE, lease, reply, caller), forward)

    def renew(
        self, lease: int, reply: Callable[[int | JournalError], None], caller: Caller | None = None
    ) -> None:
        """Like ``keep_alive`` with forwarding, but batched with other clients' renewals (``Renewals``)."""
        if self._stopping or self._identities.disowned:
            raise Unavailable(self._identities.disowned or "the node is stopping")
        try:
            self.check_following()
        except NotLeader as error:  # a client redirected to the leader would leave its tails on this node
            raise Unavailable(str(error)) from None
        if caller and caller.identity and not caller.identity.owns_lease(lease):
            # Renewing another's lease needs a permission, and a batch carries no callers to authorize.
            self.keep_alive(lease, reply, caller=caller, forward=True)
            return
        self._renewals.add(lease, reply)
        if self._renewals.due_at <= self._clock.now():  # otherwise a heartbeat or tick triggers the turn
            self._driver.wake()

    def lease_left(self, lease: int, reply: Callable[[int | JournalError], None]) -> None:
        """Call ``reply`` with the remaining TTL in ms, by the leader's clock. Errors as ``keep_alive``."""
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
        """Discard history below ``revision`` on all nodes. Raises ``NotLeader``, ``RevisionInFuture``.

        Revisions that a known consumer (``Workload``) has not read stay, unless ``force`` or disks are full.
        """
        if self._leader_state.leads:
            self._compact(revision, reply, force=force)
        else:
            self._forward_call(Call(Kind.COMPACT, (revision, force), reply, caller), forward)

    # -- leadership and members -------------------------------------------------------

    def transfer_leadership(
        self,
        to: NodeId | None,
        reply: Callable[[NodeId | JournalError], None],
        *,
        caller: Caller | None = None,
        forward: bool = False,
    ) -> None:
        """Transfer leadership to ``to`` (None: the most up-to-date voter). ``reply`` gets the new leader, or
        ``Unavailable`` on timeout. Raises ``NotLeader``, or ``Unavailable`` if ``to`` cannot lead."""
        if not self._leader_state.leads:
            self._forward_call(Call(Kind.TRANSFER, to, reply, caller), forward)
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
        """Add, promote, move or remove one node. ``reply`` is called once the change is in effect and removed
        nodes are no longer needed (``pending_change.is_settled``), or with ``ChangeRefused`` if it is unsafe
        now: the learner lags, or the majority would be lost. A leader asked to remove itself transfers
        leadership first, and replies with ``NotLeader``, naming the node at which to retry. Raises
        ``NotLeader``, ``InvalidRequest``, or ``Unavailable`` if another change is in progress."""
        if not self._leader_state.leads or self._stopping:
            self._forward_call(Call(Kind.CHANGE_MEMBERS, change, reply, caller), forward)
            return
        if self._writer.is_holding_back:  # the change could not become durable, and would block later ones
            raise ChangeRefused("the leader's disk is full: run `synod compact` first")
        self._members.change_members(change, reply)
        self.wake()

    # -- snapshots --------------------------------------------------------------------

    def read_snapshot(
        self, view: int, after: bytes, reply: Callable[[SnapshotPart | JournalError], None]
    ) -> None:
        """Read the records after key ``after`` of the snapshot with the client-chosen id ``view``. An empty
        ``after`` opens a snapshot of everything folded so far. ``reply`` may get ``Unavailable``."""
        self.check_readable()
        self._snapshots.read(view, after, reply)

    # -- status -----------------------------------------------------------------------

    @property
    def leader_endpoint(self) -> tuple[NodeId | None, str | None]:
        return self._leader_state.leader_endpoint

    @property
    def ballot(self) -> Ballot:
        """The ballot that this node has promised."""
        return self._core.ballot

    @property
    def newest_members(self) -> tuple[NodeMember, ...]:
        """The members of the membership that was chosen last, which may not be in effect yet."""
        return members_of(self._core.newest_membership[1])

    @property
    def generation(self) -> int:
        """A number that changes with the membership and the CAs, so that clients need not poll for them."""
        self.check_readable()
        authorities = self.space.get(AUTHORITIES)
        is_in_effect = self._core.membership == self._core.newest_membership[1]
        return (
            1 + 2 * (self._core.newest_membership[0] + (authorities.mod if authorities else 0)) + is_in_effect
        )

    def alarms(self) -> tuple[Alarm, ...]:
        """Return this node's alarms, most severe first."""
        return self._report.alarms(stopping=self._stopping)

    def not_ready(self) -> str:
        """Return why clients should not be routed to this node now; empty if it is ready."""
        return not_ready(self.alarms(), self._report.lag) or (RESTS if self._core.disk_state.rests else "")

    def status(self) -> NodeStatus:
        return self._report.status(stopping=self._stopping)

    @property
    def write_under_way_s(self) -> float:
        """Elapsed time of the disk write in progress; 0 if there is none."""
        return self._writer.under_way_s

    @property
    def slots_in_flight(self) -> int:
        return self._core.slots_in_flight

    @property
    def is_compacting(self) -> bool:
        """True while compacted history or unneeded log entries are still being deleted."""
        return self._maintenance.is_compacting

    @property
    def is_fetching_snapshot(self) -> bool:
        return not self._catch_up.is_idle

    @property
    def rejected_early(self) -> Mapping[str, int]:
        """Counts of offers that the leader rejected without proposing them, by reason."""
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
