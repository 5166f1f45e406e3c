"""The transport between nodes: one outgoing stream to each peer, over gRPC or past it (``outgoing``).

Each node opens a stream to each of its peers and only ever writes to it; what the peer
says comes over the stream that the peer opened. So each direction breaks and heals by
itself, as the core expects of a link.

What is promised is little, because Paxos needs little: an envelope arrives at most once
a stream, and control messages overtake entries. Nothing here waits or grows:

* ``send`` appends to a queue of at most ``peer_queue_bytes_max`` and drops what does not fit (``link``);
* a peer that is back is reached within a second (``channels``); one that refuses this
  node (wrong cluster, wrong window) is asked again every few seconds, and logged once.

Both ends of a stream say which incarnation they are, and each waits until its ``Registry``
has admitted the other: only then does a message go in or out (``node.identities``). Who opens a stream is
told what the other end knows of it, and says nothing if it is an old copy (``storage.old_copies``).

All of it runs on the asyncio side of guest mode, in the node's own thread.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Protocol

from structlog.typing import FilteringBoundLogger

from journal.endpoints import is_endpoint
from journal.errors import JournalError, PermissionDenied, ProtocolViolation, Unavailable, WrongCluster
from journal.paxos.messages import Accept, Envelope, Message, Reached
from journal.rpc import methods
from journal.rpc.http2.call import Call
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers.codec import pack_message, pack_reached, unpack_message, unpack_reached
from journal.rpc.peers.incoming import Incoming
from journal.rpc.peers.link import Link
from journal.rpc.peers.pulse import Pulse
from journal.security.access import Access
from journal.security.identity import is_node
from journal.security.policy import NOBODY, Caller
from journal.status import LinkStatus
from journal.storage.peers import INCARNATION_BYTES
from journal.types import NodeId
from journal.witness import check_mark, is_mark

_PACKED_KEPT_MAX = 4
"""Accepts whose bytes are kept for the other peers; one to each is on its way at about the same time."""
MD_REACHED = "synod-reached"
"""Metadata: how far who says it knows the storage of the other one to have come (``storage.old_copies``)."""
CALLERS_MAX = 64
"""Callers that are answered, members or not; far more than there may be members."""


class Registry(Protocol):
    """Who knows the incarnations: the node."""

    @property
    def incarnation(self) -> bytes:
        """This node's own."""
        ...

    @property
    def member_endpoint(self) -> str:
        """Where this node is reached, if it is a member; else empty."""
        ...

    def admit_peer(
        self, peer: NodeId, incarnation: bytes, reply: Callable[[NodeId | JournalError], None]
    ) -> None:
        """Call ``reply`` when ``peer`` is durably known by this incarnation. Raises ``WrongCluster``."""
        ...

    def peer_refused(self, peer: NodeId, error: JournalError | None) -> None:
        """``peer`` does not take this node's stream, or (None) takes it again."""
        ...

    def known_of(self, peer: NodeId) -> tuple[Reached, ...]:
        """Return how far the storage of ``peer`` is known to have come."""
        ...

    def told_of_itself(self, by: NodeId, told: Sequence[Reached]) -> None:
        """``by`` knows so much of this node: it keeps still from now on where it does not hold that."""
        ...


class GrpcTransport:
    """``journal.ports.Transport`` over gRPC. ``serve`` hands it the streams of its peers.

    ``cluster``, ``mark``, ``node`` and ``window_slots_max`` are what both sides of a stream must agree on.
    """

    def __init__(
        self,
        *,
        cluster: str,
        node: NodeId,
        window_slots_max: int,
        queue_bytes_max: int,
        log: FilteringBoundLogger,
        access: Access | None = None,
        mark: str = "",
    ) -> None:
        """``access``: by which identity peers are called; None: they are called plain."""
        self.cluster = cluster
        self.access = access
        self._mark = mark
        self._node = node
        self._window = window_slots_max
        self._queue_bytes_max = queue_bytes_max
        # A parcel in parts is put together again in memory: never more than this. The largest
        # message is a Promise for a full window, and the leader's own limits keep that below.
        self._parcel_bytes_max = 4 * queue_bytes_max
        self._log = log
        self._deliver: Callable[[Envelope], None] | None = None
        self._hung_up: Callable[[NodeId], None] = lambda _node: None
        self._registry: Registry | None = None
        self._is_revoked: Callable[[Caller], bool] = lambda _peer: False
        self._members: frozenset[NodeId] | None = None
        self._endpoints: dict[NodeId, str] = {}
        self._callers: dict[NodeId, str] = {}
        """Who has a stream to this node, and where it says it is reached. It is answered, be it a member or
        not as far as is known here: a node that was away while all others were replaced knows none of those
        that lead now."""
        self._links: dict[NodeId, Link] = {}
        self._incoming: dict[NodeId, Incoming] = {}
        self._invited: dict[str, Incoming] = {}
        self._pulses: dict[NodeId, Pulse] = {}
        self._packed: deque[tuple[Message, bytes]] = deque(maxlen=_PACKED_KEPT_MAX)
        self._closed = False

    # -- the node's side ----------------------------------------------------------------

    def identify(self, registry: Registry) -> None:
        """Let ``registry`` judge who the peers are. Before ``start``; without it, anybody's word is taken."""
        self._registry = registry

    def start(self, deliver: Callable[[Envelope], None], hung_up: Callable[[NodeId], None]) -> None:
        self._deliver = deliver
        self._hung_up = hung_up

    def send(self, envelopes: Sequence[Envelope]) -> None:
        for _sender, to, message in envelopes:
            link = self._links.get(to)
            if link is not None:
                link.put(message)
        for link in self._links.values():
            link.flush()

    def set_peers(self, endpoints: Mapping[NodeId, str]) -> None:
        # Who becomes a member is to be recorded, and who leaves is to be told: both open a new stream.
        members = frozenset(endpoints)
        if self._members is not None:
            for node in self._incoming.keys() & (members ^ self._members):
                self._end_incoming(node, "the membership has changed")
        self._members = members
        self._endpoints = dict(endpoints)
        self._follow()

    def _follow(self) -> None:
        """Have a link to each member, and to each caller.

        Who moves may be at the address that the members have by now, or still where it calls from, and
        calls itself by the old one until it has learned of its move: both are places to find it at.
        """
        wanted: dict[NodeId, tuple[str, ...]] = {}
        for known in (self._endpoints, self._callers):
            for node, endpoint in known.items():
                places = wanted.get(node, ())
                if node != self._node and endpoint not in places:
                    wanted[node] = (*places, endpoint)
        for node, link in list(self._links.items()):
            if not link.may_stay(wanted.get(node, ())):
                del self._links[node]
                link.close()
        if self._closed:
            return
        for node, places in wanted.items():
            if node not in self._links:
                metadata = (
                    (methods.MD_PROTOCOL, methods.PEER_PROTOCOL),
                    (methods.MD_CLUSTER, self.cluster),
                    (methods.MD_SENDER, str(self._node)),
                    (methods.MD_RECEIVER, str(node)),
                    (methods.MD_WINDOW, str(self._window)),
                    *self.own_incarnation,
                )
                log = self._log.bind(peer=node, endpoint=places[0])
                self._links[node] = Link(
                    self, node, places, metadata, queue_bytes_max=self._queue_bytes_max, log=log
                )

    def links(self) -> dict[NodeId, LinkStatus]:
        """Return how the streams to the peers are, for those who watch the node."""
        return {node: link.status() for node, link in self._links.items()}

    def pulse(self, node: NodeId) -> Pulse:
        """Return the pulse of a peer, which outlives its streams."""
        pulse = self._pulses.get(node)
        if pulse is None:
            pulse = self._pulses[node] = Pulse()
        return pulse

    def packed(self, message: Message) -> bytes:
        """Return ``message`` as the bytes of an envelope. An Accept goes to all peers: it is packed once."""
        for known, packed in self._packed:
            if known is message:
                return packed
        packed = pack_message(message).SerializeToString()
        if type(message) is Accept:
            self._packed.append((message, packed))
        return packed

    async def aclose(self) -> None:
        """Close all streams, both ways. From the asyncio side. Idempotent."""
        self._closed = True
        for node in self._incoming:
            self._end_incoming(node, "the node is stopping")
        links = list(self._links.values())
        self._links.clear()
        for link in links:
            link.close()
        for link in links:
            await link.closed()

    def _end_incoming(self, node: NodeId, reason: str) -> None:
        self._incoming[node].end(Unavailable(reason))

    # -- who is who ----------------------------------------------------------------------

    @property
    def own_incarnation(self) -> tuple[tuple[str, str], ...]:
        """The metadata by which this node says which one it is, and of which history."""
        mark = ((methods.MD_MARK, self._mark),) if self._mark else ()
        if self._registry is None:
            return mark
        return ((methods.MD_INCARNATION, self._registry.incarnation.hex()), *mark)

    @property
    def own_endpoint(self) -> tuple[tuple[str, str], ...]:
        """The metadata by which this node says where it is reached; it may change while a link waits."""
        endpoint = self._registry.member_endpoint if self._registry is not None else ""
        return ((methods.MD_ENDPOINT, endpoint),) if endpoint else ()

    def known_of(self, peer: NodeId) -> tuple[tuple[str, str], ...]:
        """The metadata by which this node says what it knows of ``peer``."""
        known = self._registry.known_of(peer) if self._registry is not None else ()
        return ((MD_REACHED, pack_reached(known)),) if known else ()

    async def admit(self, peer: NodeId, metadata: Mapping[str, str | bytes]) -> None:
        """Return when ``peer`` is known, durably, as the one that it says it is, and this node has looked
        whether it holds what ``peer`` knows of it.

        Raises ``Disowned`` or ``WrongCluster`` with the reason where it is not, and ``Unavailable``
        where this node stops.
        """
        # First: what a node of another history knows of this one's number must not disown it.
        mark = str(metadata.get(methods.MD_MARK, ""))
        if mark and not is_mark(mark):
            raise WrongCluster(f"{methods.MD_MARK}: {mark[:40]!r} is not the mark of a history")
        check_mark(self.cluster, self._mark, mark)
        registry = self._registry
        if registry is None:
            return
        try:
            incarnation = bytes.fromhex(str(metadata.get(methods.MD_INCARNATION, "")))
        except ValueError:
            incarnation = b""
        if len(incarnation) != INCARNATION_BYTES:
            raise WrongCluster(f"{methods.MD_INCARNATION} must be {INCARNATION_BYTES} bytes in hex")
        if MD_REACHED in metadata:
            try:
                told = unpack_reached(self._node, str(metadata[MD_REACHED]))
            except ProtocolViolation as violation:
                raise WrongCluster(f"{MD_REACHED}: {violation}") from None
            registry.told_of_itself(peer, told)
        answered: asyncio.Future[NodeId | JournalError] = asyncio.get_running_loop().create_future()

        def reply(result: NodeId | JournalError) -> None:
            if not answered.done():
                answered.set_result(result)

        registry.admit_peer(peer, incarnation, reply)
        result = await answered
        if isinstance(result, JournalError):
            raise result

    def is_revoked(self, peer: Caller) -> bool:
        """Whether the certificate that a peer has shown was revoked."""
        return self._is_revoked(peer)

    def refused(self, peer: NodeId, error: JournalError | None) -> None:
        """A link was refused by ``peer``, or (None) accepted."""
        if self._registry is not None:
            self._registry.peer_refused(peer, error)

    # -- the server's side ----------------------------------------------------------------

    def exclude(self, is_revoked: Callable[[Caller], bool]) -> None:
        """End the streams to peers whose certificates were revoked, and write to no new one.

        All that a node sends to a peer goes by these streams: commits, snapshots and repairs.
        """
        self._is_revoked = is_revoked
        for link in self._links.values():
            link.end_if_revoked()

    def check(self, metadata: Mapping[str, str | bytes], caller: Caller = NOBODY) -> NodeId:
        """Return who opens a stream. Raises ``WrongCluster`` with the reason for a refusal."""
        for key, expected, what in (
            (methods.MD_PROTOCOL, methods.PEER_PROTOCOL, "peer protocol"),
            (methods.MD_CLUSTER, self.cluster, "cluster"),
            (methods.MD_RECEIVER, str(self._node), "node"),
            (methods.MD_WINDOW, str(self._window), "window_slots_max"),
        ):
            given = metadata.get(key)
            if given != expected:
                raise WrongCluster(f"{what} here is {expected}, but the caller expects {given!r}")
        sender = str(metadata.get(methods.MD_SENDER, ""))
        if not sender.isascii() or not sender.isdigit() or not 0 < int(sender) < 2**32:
            raise WrongCluster(f"{methods.MD_SENDER} must be the number of a node, not {sender!r}")
        if int(sender) == self._node:
            raise WrongCluster(f"node {sender} is this node itself")
        if caller.is_secret and not is_node(caller.identity, int(sender)):
            raise PermissionDenied(f"{caller} may not act as node {int(sender)}")
        return NodeId(int(sender))

    @contextmanager
    def incoming(self, sender: NodeId, endpoint: str = "") -> Iterator[Incoming]:
        """Yield what takes a peer's stream, for as long as that lasts.

        ``endpoint``: where the peer says it is reached; while its stream lasts it can be answered there.
        """
        if sender in self._incoming:
            self._end_incoming(sender, f"node {sender} has opened a newer stream")
        incoming = Incoming(sender, self._take_parcel, self._parcel_bytes_max)
        self._incoming[sender] = incoming
        self._invited[incoming.invitation] = incoming
        if is_endpoint(endpoint) and len(self._callers) < CALLERS_MAX:
            self._callers[sender] = endpoint
            self._follow()
        try:
            yield incoming
        finally:
            incoming.close()
            del self._invited[incoming.invitation]
            if self._incoming.get(sender) is incoming:
                del self._incoming[sender]
                self._hung_up(sender)
                if self._callers.pop(sender, None) is not None:
                    self._follow()

    def invited(self, invitation: str) -> Callable[[Call], None] | None:
        """Return what takes the stream of a peer that was invited to the direct port; None: nobody was."""
        incoming = self._invited.get(invitation)
        return incoming.follow if incoming is not None else None

    def _take_parcel(self, sender: NodeId, parcel: px.Parcel) -> None:
        link = self._links.get(sender)
        if link is not None and self.pulse(sender).heard(parcel):
            link.wake()
        if parcel.envelopes:
            self._deliver_parcel(sender, parcel)

    def _deliver_parcel(self, sender: NodeId, parcel: px.Parcel) -> None:
        deliver = self._deliver
        if deliver is None:  # not started yet: lost, as on any network
            return
        for packed in parcel.envelopes:
            try:
                envelope = unpack_message(packed, sender, self._node)
            except ProtocolViolation as violation:
                self._log.warning("peer.violation", peer=sender, reason=str(violation))
            else:
                deliver(envelope)
