"""Forwarding of leader-only calls from other nodes to the leader. PURE.

The network may lose, duplicate, delay and reorder messages, and leaders change. Four rules handle that:

* **One hop.** A node serves a forwarded call itself or refuses it, so there are no forwarding loops.
* **Each message is served at most once.** It carries the leader's ballot and the sender's sequence number.
  The leader ignores other ballots, and numbers up to the highest seen. A restarted leader has a new ballot.
* **Only safe calls are retried**: refused calls, lease calls, and offers that have ids.
* **A refusal means "not applied".** If an earlier attempt may have been served, it becomes "outcome unknown".

A result is delayed until this node has folded as far as the leader had, so the caller reads its own writes
here. A node that lags for longer than the read timeout responds anyway.

Calls travel as peer messages, not by gRPC, so the simulator covers them and they share the peer connection.
Under congestion, offers wait in a ``FairQueue``, and other clients' small batches overtake them (*express*).
An overdue large batch may just be on a slow link, so a small *probe* is sent first. If the leader replies
that it is not serving the batch, the batch is resent.
"""

from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import field
from hashlib import sha256
from math import inf
from typing import Any

from journal.errors import (
    InvalidRequest,
    JournalError,
    NotLeader,
    OfferInvalid,
    Overloaded,
    PermissionDenied,
    ProtocolViolation,
    Unavailable,
)
from journal.intake.admission import LARGE_BATCH_BYTES, RETRY_AFTER_MS
from journal.intake.fair_queue import SMALL_BYTES, FairQueue, backlog_share, is_disk_bound_commit
from journal.intake.parties import Holdings, Party, client_of, party_of
from journal.node.config import Environment
from journal.node.membership.leader_state import LeaderState
from journal.node.requests import leader_calls
from journal.node.requests.leader_calls import LEASE_CALLS, SUBMITS, Call, Kind
from journal.offers import EXPIRED
from journal.paxos.core import Paxos
from journal.paxos.messages import Envelope, Forward, Forwarded, Heartbeat
from journal.security.policy import Caller
from journal.security.records import is_revoked
from journal.space import Space
from journal.types import Ballot, NodeId, Slot
from journal.util.lazy import dataclass

CALLS_MAX, BYTES_MAX = 16_384, 16 * 1024 * 1024
"""Limits on a node's unanswered forwarded calls. They share a send queue with its Paxos messages. No party
gets all of them (``parties``)."""
LEADER_WAIT_S = 5.0
"""How long a queued call waits for a leader (lease calls do not). With no leader, only offers are queued."""
RESPONSE_TIMEOUT_S, MEMBER_CHANGE_TIMEOUT_S = 10.0, 120.0
"""How long a forwarded call may wait to be sent, and then again for its response. A membership change has
many steps, so it gets longer."""
RESEND_S = 2.0
"""First retry interval of a forwarded call. It doubles with each retry: the leader may only be slow."""
CHEAP_BYTES = 4096
"""A forwarded batch up to this size can be resent without burdening a congested link."""
EXPRESS_BYTES_MAX, ENVELOPE_BYTES = 48 * 1024, 256
"""Byte limit on unanswered calls forwarded at the priority of votes, and the overhead charged per call."""
PROBE = 0
"""The sequence number that marks a query "was my call lost?"."""
DEPOSED_LEADER_WAIT_S = 1.0
"""Time to wait for a deposed leader's response to a call that cannot be retried."""
STARTS_MAX = 1_000
"""Maximum number of sender processes whose sequence numbers a leader tracks, to drop duplicate calls."""
_UINT_BYTES = {0xCC: 2, 0xCD: 3, 0xCE: 5, 0xCF: 9}
"""The lengths of msgpack's larger integers, by their first byte."""

Serve = Callable[[Call], None]
"""Serves a call at this node, or raises ``JournalError``."""


@dataclass(slots=True, eq=False)
class _Pending:
    call: Call
    argument: bytes
    deadline: float
    is_repeatable: bool
    client: bytes
    party: Party
    express_bytes: int = 0
    """Bytes charged to ``EXPRESS_BYTES_MAX`` if this call is sent at high priority; otherwise 0."""
    first_sent_at: float = inf
    resend_at: float = inf
    probe_at: float = inf
    probes: int = 0
    stuck_since: float = inf
    """Time since which no leader has been available for this call."""
    number: int = 0
    earlier: list[int] = field(default_factory=list)
    """Sequence numbers of this call's unanswered earlier attempts."""
    refused_by: Ballot | None = None
    is_in_doubt: bool = False
    """True if an earlier attempt may have been served."""
    content: Hashable = None
    """Key that matches the client's retries of this call. Set only for large batches with ids."""
    repeats: list[Call] = field(default_factory=list)
    """Client retries that share this call's result instead of being sent again."""


class Forwarder:
    """Forwards clients' calls from a non-leader to the leader. Outgoing messages collect in ``outbox``."""

    def __init__(
        self, env: Environment, core: Paxos, space: Space, leader_state: LeaderState, start: int
    ) -> None:
        """``start``: a random number that identifies this run of the node."""
        self.outbox: list[Envelope] = []
        self._node, self._clock, self._counters = env.config.node, env.clock, env.counters
        self._fold_s, self._batch_bytes_max = env.config.read_timeout_s, env.config.limits.batch_bytes_max
        self._core, self._space, self._leader_state, self._start = core, space, leader_state, start
        self._heard = Ballot.ZERO
        """Highest ballot seen in a heartbeat."""
        self._target: Ballot | None = None
        """Ballot of the leader to which the calls in ``_sent`` were sent."""
        self._number = self._bytes = self._count = self._express_bytes = 0
        self._calls_held, self._bytes_held = Holdings(), Holdings()
        self._ordinary_calls = Counter[bytes]()
        """Unanswered normal-priority calls per client. Its high-priority calls must not overtake them."""
        self._unsent: deque[_Pending] = deque()
        self._backlog = FairQueue[_Pending]()
        self._by_content: dict[Hashable, _Pending] = {}
        self._sent: dict[int, _Pending] = {}
        self._earlier: dict[int, _Pending] = {}
        """Calls by superseded sequence number. Late results count, or a slow leader would never succeed."""
        self._answered: deque[tuple[Slot, float, _Pending, Any]] = deque()
        """The leader's results, each delayed until this node has folded a given slot or a deadline passes."""

    def __len__(self) -> int:
        return self._count

    def add(self, call: Call) -> None:
        """Queue a call. Raises ``NotLeader``, ``OfferInvalid`` or ``Overloaded``, or replies later."""
        if self._leader is None and call.kind not in SUBMITS:
            raise self._leader_state.leader_error()
        argument = leader_calls.pack_argument(call)
        if len(argument) > self._batch_bytes_max:
            raise OfferInvalid(
                "batch", f"{len(argument)} bytes is over batch_bytes_max={self._batch_bytes_max}"
            )
        size = len(argument)
        client = client_of(argument) if call.kind in SUBMITS else b""
        party = party_of(client, call.caller)
        content = _content_of(call, client) if client and size >= LARGE_BATCH_BYTES else None
        has_share = self._calls_held.may_leave(party, CALLS_MAX - self._count - 1)
        if content in self._by_content and has_share and self._count < backlog_share(CALLS_MAX):
            self._by_content[content].repeats.append(call._replace(argument=b""))
            self._count += 1
            self._calls_held.take(party, 1)
            return
        must_wait = call.kind in SUBMITS and self._backlog.must_wait(party, client, size)
        if call.kind is not Kind.KEEP_ALIVES:  # ``renewals`` bounds those
            if not has_share or (must_wait and self._count >= backlog_share(CALLS_MAX)):
                raise Overloaded("forwarded_calls_max", CALLS_MAX, RETRY_AFTER_MS)
            if self._count and (
                not self._bytes_held.may_leave(party, BYTES_MAX - self._bytes - size)
                or (must_wait and self._bytes + size > backlog_share(BYTES_MAX))
            ):
                raise Overloaded("forwarded_bytes_max", BYTES_MAX, RETRY_AFTER_MS)
        now = self._clock.now()
        deadline = now + (MEMBER_CHANGE_TIMEOUT_S if call.kind is Kind.CHANGE_MEMBERS else RESPONSE_TIMEOUT_S)
        pending = _Pending(call, argument, deadline, call.kind in LEASE_CALLS or bool(client), client, party)
        self._choose_lane(pending, may_overtake=bool(client) and not must_wait)
        self._count, self._bytes = self._count + 1, self._bytes + size
        self._calls_held.take(party, 1)
        self._bytes_held.take(party, size)
        if content is not None:
            pending.content, self._by_content[content] = content, pending
        if must_wait:
            self._backlog.add(party, client, size, pending)
        else:
            self._backlog.note_bypass(party, size)
            self._unsent.append(pending)

    def _choose_lane(self, pending: _Pending, *, may_overtake: bool) -> None:
        size = len(pending.argument)
        if (
            may_overtake
            and self._backlog.unanswered_bytes > SMALL_BYTES
            and size <= CHEAP_BYTES
            and pending.client not in self._ordinary_calls
            and self._express_bytes + size + ENVELOPE_BYTES <= EXPRESS_BYTES_MAX
        ):
            pending.express_bytes = size + ENVELOPE_BYTES
            self._express_bytes += pending.express_bytes
        else:
            self._ordinary_calls[pending.client] += 1

    def _leave_lane(self, pending: _Pending) -> None:
        if pending.express_bytes:
            self._express_bytes -= pending.express_bytes
        elif others := self._ordinary_calls.pop(pending.client) - 1:
            self._ordinary_calls[pending.client] = others

    def awaits_renewals(self, number: int) -> bool:
        return number in self._sent and self._sent[number].call.kind is Kind.KEEP_ALIVES

    def heard(self, heartbeat: Heartbeat) -> None:
        self._heard = max(self._heard, heartbeat.ballot)

    @property
    def _leader(self) -> Ballot | None:
        """The ballot of the leader to send calls to; None if no leader is known."""
        return self._heard if self._core.leader == self._heard.node else None

    def work(self, now: float, serve: Serve) -> None:
        """Send queued calls if a leader is known, and release results whose slots are folded."""
        leader = self._leader
        if leader != self._target:
            self._on_leader_change(now)
            self._target = leader
        self._answer_folded(now)
        for pending in self._backlog.take_all() if self._leader_state.leads else self._backlog.take():
            pending.deadline = now + RESPONSE_TIMEOUT_S
            self._unsent.append(pending)
        if self._leader_state.leads:
            while self._unsent:
                self._serve_here(self._unsent.popleft(), serve)
        elif leader is not None:
            unsent, self._unsent = self._unsent, deque()
            for pending in unsent:
                if pending.refused_by == leader:  # it is transferring leadership
                    self._unsent.append(pending)
                else:
                    self._send(pending, leader, now)

    def _answer_folded(self, now: float) -> None:
        answered = self._answered
        while answered and (answered[0][0] <= self._space.applied or answered[0][1] <= now):
            slot, _deadline, pending, result = answered.popleft()
            if slot > self._space.applied and pending.call.kind in (Kind.COMPACT, Kind.CHANGE_MEMBERS):
                result = Unavailable("it is done, but this node lags and cannot say what came of it")
            self._finish(pending, result)

    def _on_leader_change(self, now: float) -> None:
        for number, pending in list(self._sent.items()):
            if pending.is_repeatable:
                self._requeue(number)
            else:
                pending.deadline = min(pending.deadline, now + DEPOSED_LEADER_WAIT_S)

    def _requeue(self, number: int) -> None:
        pending = self._sent.pop(number)
        pending.is_in_doubt, self._earlier[number] = True, pending
        pending.earlier.append(number)
        self._unsent.append(pending)

    def _forget_earlier(self, pending: _Pending) -> None:
        while pending.earlier:
            del self._earlier[pending.earlier.pop()]

    def _send(self, pending: _Pending, leader: Ballot, now: float) -> None:
        self._number += 1
        self._sent[self._number], pending.number = pending, self._number
        pending.first_sent_at = min(pending.first_sent_at, now)
        pending.resend_at = pending.probe_at = now + RESEND_S * 2 ** len(pending.earlier)
        pending.stuck_since, pending.probes = inf, 0
        if pending.call.kind in SUBMITS:
            copies = len(self._core.membership.nodes)  # to the leader, and from there to every other node
            sending_s = copies * self._core.sending_s(self._backlog.unanswered_bytes)
            if len(pending.argument) > CHEAP_BYTES:
                pending.resend_at += sending_s
            if not pending.earlier and pending.refused_by is None:
                pending.deadline += min(sending_s, RESPONSE_TIMEOUT_S)
        self._counters.calls_forwarded += 1
        call = pending.call
        caller = leader_calls.pack_caller(call.caller)
        start, is_express = self._start_for(pending), bool(pending.express_bytes)
        message = Forward(leader, start, self._number, call.kind, pending.argument, caller, is_express)
        self.outbox.append(Envelope(self._node, leader.node, message))

    def _probe(self, pending: _Pending, leader: Ballot, now: float) -> None:
        """Ask the leader whether a call was lost. The query has the call's kind, so cannot overtake it."""
        pending.probe_at = now + RESEND_S * 2**pending.probes
        pending.probes += 1
        probe = Forward(leader, self._start, PROBE, pending.call.kind, pending.number.to_bytes(8), b"")
        self.outbox.append(Envelope(self._node, leader.node, probe))

    def _start_for(self, pending: _Pending) -> int:
        """Return a call's sender id, one per priority: the leader drops out-of-order calls of one id."""
        return self._start ^ (2 if pending.express_bytes else pending.call.kind in LEASE_CALLS)

    def _serve_here(self, pending: _Pending, serve: Serve) -> None:
        def reply(result: Any) -> None:
            self._finish(pending, result)

        self._forget_earlier(pending)
        try:
            serve(pending.call._replace(reply=reply))
        except JournalError as error:
            reply(error)

    def step(self, message: Forwarded, now: float) -> None:
        """Handle a response from the leader. Raises ``ProtocolViolation``."""
        if message.number == PROBE:
            if message.start == self._start and (lost := self._sent.get(int.from_bytes(message.result))):
                lost.resend_at = now
            return
        late = self._earlier.get(message.number) if message.error is None else None
        pending = self._sent.get(message.number, late)
        if pending is None or message.start != self._start_for(pending):
            return
        kind, error = pending.call.kind, message.error
        result = leader_calls.unpack_result(kind, message.result) if error is None else error
        if self._sent.pop(pending.number, None) is None:
            self._unsent.remove(pending)
        is_unknown = type(error) is Unavailable and kind in SUBMITS and pending.is_repeatable
        if isinstance(error, NotLeader) or is_unknown:
            pending.refused_by, pending.is_in_doubt = message.ballot, pending.is_in_doubt or is_unknown
            self._unsent.append(pending)
        elif error is not None or kind in LEASE_CALLS:
            self._finish(pending, result)
        else:
            # At the leader it may have waited one more sync for its slot.
            was_disk_bound = is_disk_bound_commit(now - pending.first_sent_at, self._core.sync_s, syncs=3)
            self._backlog.note_commit(len(pending.argument), now, was_disk_bound=was_disk_bound)
            self._forget_earlier(pending)
            self._answered.append((message.applied, now + self._fold_s, pending, result))

    def tick(self, now: float) -> None:
        for pending in self._backlog.take_all(lambda pending: now >= pending.deadline):
            self._finish(pending, Overloaded("forwarded_wait_s", int(RESPONSE_TIMEOUT_S), RETRY_AFTER_MS))
        for number, pending in list(self._sent.items()):
            if now >= pending.deadline:
                del self._sent[number]
                self._finish(pending, Unavailable(_unknown(pending.call, "the leader did not answer")))
            elif pending.is_repeatable and now >= pending.resend_at:
                self._requeue(number)
            elif pending.is_repeatable and now >= pending.probe_at and self._target is not None:
                self._probe(pending, self._target, now)
        if self._leader_state.leads:
            return
        unsent, self._unsent = self._unsent, deque()
        for pending in unsent:
            if self._leader in (None, pending.refused_by):
                pending.stuck_since = min(pending.stuck_since, now)
            else:
                pending.stuck_since = inf
            timeout_s = 0.0 if pending.call.kind in LEASE_CALLS else LEADER_WAIT_S
            if now >= min(pending.deadline, pending.stuck_since + timeout_s):
                self._finish(pending, self._leader_state.leader_error())
            else:
                self._unsent.append(pending)

    def fail(self, error: JournalError) -> None:
        """Complete all calls because this node is stopping. ``error`` must not imply a definite outcome."""
        self._unsent.extend(self._backlog.take_all())
        results = [(pending, result) for _slot, _deadline, pending, result in self._answered]
        results += [(pending, error) for pending in (*self._sent.values(), *self._unsent)]
        self._answered.clear()
        self._sent.clear()
        self._unsent.clear()
        for pending, result in results:
            self._finish(pending, result)

    def _finish(self, pending: _Pending, result: Any) -> None:
        self._forget_earlier(pending)
        self._leave_lane(pending)
        self._by_content.pop(pending.content, None)
        self._count -= 1 + len(pending.repeats)
        self._bytes -= len(pending.argument)
        self._calls_held.give_back(pending.party, 1 + len(pending.repeats))
        self._bytes_held.give_back(pending.party, len(pending.argument))
        self._backlog.note_answered(pending.party, len(pending.argument))
        if pending.is_in_doubt and pending.call.kind in SUBMITS:
            if isinstance(result, list) and EXPIRED in result:  # the caller does not know about the retry
                result = Unavailable(_unknown(pending.call, "the journal has forgotten this client"))
            elif isinstance(result, JournalError) and type(result) not in (Unavailable, InvalidRequest):
                result = Unavailable(_unknown(pending.call, str(result)))
        for call in (pending.call, *pending.repeats):
            call.reply(result)


def _content_of(call: Call, client: bytes) -> Hashable:
    """Return a key that is equal for all retries of a batch. It omits ``acked``, which a retry may change."""
    rest = memoryview(call.argument)[3 + len(client) :]
    acked_bytes = _UINT_BYTES.get(rest[0], 1)
    certificate = call.caller and (call.caller.identity, call.caller.serial, call.caller.is_tls)
    return call.kind, certificate, client, sha256(rest[acked_bytes:]).digest()


def _unknown(call: Call, why: str) -> str:
    if call.kind in SUBMITS:
        return f"the outcome is unknown ({why}); offer it again under the same id, or ask for its outcome"
    return f"{why}, so the call may or may not have taken effect"


class ForwardReceiver:
    """The leader's side of forwarding. Responses collect in ``outbox``."""

    def __init__(self, env: Environment, core: Paxos, space: Space, leader_state: LeaderState) -> None:
        self.outbox: list[Envelope] = []
        self._node, self._core, self._space, self._leader_state = env.config.node, core, space, leader_state
        self.judge: Callable[[Call], None] = lambda _call: None
        """Authorization hook; raises ``PermissionDenied``. The forwarding node may not enforce roles."""
        self._ballot: Ballot | None = None
        """Last ballot in which this process led and received calls. It can still safely refuse those."""
        self._numbers: dict[tuple[NodeId, int], int] = {}
        self._serving: set[tuple[NodeId, int, int]] = set()

    def step(self, sender: NodeId, message: Forward, serve: Serve) -> None:
        """Serve a forwarded call at most once, or answer "was my call lost?". Raises
        ``ProtocolViolation``."""
        leads = self._leader_state.leads
        if leads and self._ballot != self._core.ballot:
            self._ballot, self._numbers = self._core.ballot, {}
        origin = sender, message.start
        if message.number == PROBE and (*origin, int.from_bytes(message.argument)) not in self._serving:
            lost = Forwarded(message.ballot, message.start, PROBE, Slot(0), message.argument, None)
            self.outbox.append(Envelope(self._node, sender, lost))
        if message.ballot != self._ballot or message.number <= self._numbers.get(origin, 0):
            return
        if origin not in self._numbers and len(self._numbers) >= STARTS_MAX:
            del self._numbers[next(iter(self._numbers))]
        self._numbers[origin] = message.number
        self._serving.add((*origin, message.number))

        def reply(result: Any) -> None:
            self._serving.discard((*origin, message.number))
            error = result if isinstance(result, JournalError) else None
            packed = b"" if error else leader_calls.pack_result(Kind(message.kind), result)
            answer = Forwarded(
                message.ballot, message.start, message.number, self._space.applied, packed, error
            )
            self.outbox.append(Envelope(self._node, sender, answer))

        try:
            call = leader_calls.unpack_call(message.kind, message.argument, message.caller, reply)
            self._check_certificate(call.caller)
            self.judge(call)
            serve(call)
        except ProtocolViolation as violation:
            reply(violation)
            raise
        except JournalError as error:
            reply(error)

    def _check_certificate(self, caller: Caller | None) -> None:
        """Reject a revoked certificate. The forwarding node may lag and not know of the revocation."""

        def read(key: bytes) -> bytes | None:
            record = self._space.get(key)
            return record.value if record is not None else None

        if caller and caller.is_tls and caller.identity and is_revoked(read, caller.identity, caller.serial):
            raise PermissionDenied(f"the certificate of {caller} was revoked")
