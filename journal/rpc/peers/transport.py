"""The transport between nodes: one outgoing stream to each peer, over grpcio or the built-in HTTP/2.

Each node opens a stream to each of its peers and only writes to it; the peer's messages
arrive on the stream that the peer opened. So each direction fails and recovers
independently, as the Paxos core expects of a link.

The guarantees are weak, because Paxos needs few: an envelope arrives at most once per
stream, and control messages overtake entries. Nothing here blocks or grows without bound:

* ``send`` appends to a queue of at most ``peer_queue_bytes_max`` and drops what does not fit (``link``);
* a restarted peer is reconnected within a second (``channels``); one that rejects this
  node (wrong cluster, wrong window) is retried every few seconds, and logged once;
* the stream from a peer whose release is too old is ended with that reason (``journal.rpc.releases``).

Both ends of a stream send their *incarnation* (the random id of their data directory), and no message passes
until each end's ``Registry`` has verified the other's (``node.membership.incarnations``). The response also
carries the opener's last known *storage positions* (counts of fsynced batches); if they show that it runs on
a stale copy of its data, it stops voting (``repair.old_copies``).

All of it runs on asyncio, in the node's own thread.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import NamedTuple, Protocol

from structlog.typing import FilteringBoundLogger

from journal.errors import JournalError, PermissionDenied, ProtocolViolation, Unavailable, WrongCluster
from journal.model.witness import check_mark, is_mark
from journal.paxos.messages import Accept, Envelope, Message, Reached
from journal.rpc import methods
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers.codec import pack_message, pack_reached, unpack_message, unpack_reached
from journal.rpc.peers.incoming import IncomingStream
from journal.rpc.peers.link import Link
from journal.rpc.peers.pings import PeerPings
from journal.security.access import Access
from journal.security.identity import is_node
from journal.security.policy import NOBODY, Caller
from journal.status import LinkStatus
from journal.storage.peers import INCARNATION_BYTES
from journal.types import NodeId
from journal.util.endpoints import is_endpoint
from journal.util.transports import BUILTIN

_PACKED_KEPT_MAX = 4
"""Encoded Accepts cached for reuse, since the same Accept goes to all peers at about the same time."""
MD_REACHED = "synod-reached"
"""Metadata key: how many batches the receiver has fsynced, as the sender knows (``repair.old_copies``)."""
CALLERS_MAX = 64
"""Cap on the nodes that this one dials back because they called it; far above the membership limit."""
TOO_OLD_S = 1.0
"""How long new streams are rejected after one has shown that a peer's release is too old. grpcio loses the
reason if a stream ends during a write, and the peer then reconnects at once."""


class _TooOld(NamedTuple):
    why: str
    rejected_until: float


class Registry(Protocol):
    """The node's record of each peer's data directory id and fsync count, which reveal lost promises."""

    @property
    def incarnation(self) -> bytes:
        """The random id of this node's data directory."""

    @property
    def member_endpoint(self) -> str:
        """This node's endpoint if it is a member, otherwise empty."""

    def admit_peer(
        self, peer: NodeId, incarnation: bytes, reply: Callable[[NodeId | JournalError], None]
    ) -> None:
        """Call ``reply`` once the id of the peer's data directory is durable. Raises ``WrongCluster``."""

    def peer_refused(self, peer: NodeId, error: JournalError | None) -> None:
        """Report that ``peer`` rejected this node's stream with ``error``, or accepted it if that is None."""

    def known_of(self, peer: NodeId) -> tuple[Reached, ...]:
        """Return how many batches ``peer`` is known to have fsynced."""

    def told_of_itself(self, by: NodeId, told: Sequence[Reached]) -> None:
        """Stop voting if peer ``by`` knows of fsyncs that this node's storage lacks: it was rolled back."""


class GrpcTransport:
    """``journal.ports.Transport`` over gRPC, with grpcio or the built-in HTTP/2.

    Both ends of a stream must agree on ``cluster``, ``mark`` (the restore id) and ``window_slots_max``.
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
        implementation: str = BUILTIN,
    ) -> None:
        """``access`` holds the credentials for calling peers; None means plaintext. ``implementation`` is one
        of ``TRANSPORTS``; the node's server uses the same one."""
        self.implementation = implementation
        self.cluster = cluster
        self.access = access
        self._mark = mark
        self._node = node
        self._window = window_slots_max
        self._queue_bytes_max = queue_bytes_max
        # Limit on a parcel that is reassembled from parts in memory. The largest message is
        # a Promise for a full window, and the leader's own limits keep that below this.
        self._parcel_bytes_max = 4 * queue_bytes_max
        self._log = log
        self._deliver: Callable[[Envelope], None] | None = None
        self._hung_up: Callable[[NodeId], None] = lambda _node: None
        self._registry: Registry | None = None
        self._is_revoked: Callable[[Caller], bool] = lambda _peer: False
        self._members: frozenset[NodeId] | None = None
        self._endpoints: dict[NodeId, str] = {}
        self._callers: dict[NodeId, str] = {}
        """The advertised endpoints of the nodes with a stream to this one. Each gets a stream back even if
        it is not a known member: a node that was disconnected while all others were replaced knows none of
        the current members."""
        self._links: dict[NodeId, Link] = {}
        self._incoming: dict[NodeId, IncomingStream] = {}
        self._pings: dict[NodeId, PeerPings] = {}
        self._too_old: dict[NodeId, _TooOld] = {}
        """The peers whose latest parcel was refused because of their release."""
        self._packed: deque[tuple[Message, bytes]] = deque(maxlen=_PACKED_KEPT_MAX)
        self._closed = False

    # -- the node's side ----------------------------------------------------------------

    def identify(self, registry: Registry) -> None:
        """Have ``registry`` verify the id of each peer's data directory. Call before ``start``."""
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
        # Make added and removed members reconnect: admission records the former and notifies the latter.
        members = frozenset(endpoints)
        if self._members is not None:
            for node in self._incoming.keys() & (members ^ self._members):
                self._end_incoming(node, "the membership has changed")
        self._members = members
        self._endpoints = dict(endpoints)
        self._update_links()

    def _update_links(self) -> None:
        """Maintain a link to each member and to each node that has a stream to this one.

        A node that is moving may be at its new address in the membership, or still at the old one, which it
        advertises until it learns of the move. Both addresses are tried.
        """
        desired: dict[NodeId, tuple[str, ...]] = {}
        for endpoints in (self._endpoints, self._callers):
            for node, endpoint in endpoints.items():
                addresses = desired.get(node, ())
                if node != self._node and endpoint not in addresses:
                    desired[node] = (*addresses, endpoint)
        for node, link in list(self._links.items()):
            if not link.can_keep(desired.get(node, ())):
                del self._links[node]
                self._too_old.pop(node, None)
                link.close()
        if self._closed:
            return
        for node, addresses in desired.items():
            if node not in self._links:
                metadata = (
                    (methods.MD_PROTOCOL, methods.PEER_PROTOCOL),
                    (methods.MD_CLUSTER, self.cluster),
                    (methods.MD_SENDER, str(self._node)),
                    (methods.MD_RECEIVER, str(node)),
                    (methods.MD_WINDOW, str(self._window)),
                    *self.own_incarnation,
                )
                log = self._log.bind(peer=node, endpoint=addresses[0])
                self._links[node] = Link(
                    self, node, addresses, metadata, queue_bytes_max=self._queue_bytes_max, log=log
                )

    def links(self) -> dict[NodeId, LinkStatus]:
        """Return the status of the stream to each peer, for monitoring."""
        links = {node: link.status() for node, link in self._links.items()}
        for node in links.keys() & self._too_old.keys():
            links[node] = replace(links[node], connected=False, why=self._too_old[node].why, is_too_old=True)
        return links

    def pings(self, node: NodeId) -> PeerPings:
        pings = self._pings.get(node)
        if pings is None:
            pings = self._pings[node] = PeerPings()
        return pings

    def packed(self, message: Message) -> bytes:
        """Serialize ``message`` as a protobuf envelope. An Accept goes to all peers, so it is cached."""
        for cached, packed in self._packed:
            if cached is message:
                return packed
        packed = pack_message(message).SerializeToString()
        if type(message) is Accept:
            self._packed.append((message, packed))
        return packed

    async def aclose(self) -> None:
        """Close all streams in both directions. Must be called from asyncio. Idempotent."""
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

    # -- peer identity -------------------------------------------------------------------

    @property
    def own_incarnation(self) -> tuple[tuple[str, str], ...]:
        """The stream metadata with the ids of this node's data directory and of the latest restore."""
        mark = ((methods.MD_MARK, self._mark),) if self._mark else ()
        if self._registry is None:
            return mark
        return ((methods.MD_INCARNATION, self._registry.incarnation.hex()), *mark)

    @property
    def own_endpoint(self) -> tuple[tuple[str, str], ...]:
        """The metadata that advertises this node's endpoint, which may change while a link reconnects."""
        endpoint = self._registry.member_endpoint if self._registry is not None else ""
        return ((methods.MD_ENDPOINT, endpoint),) if endpoint else ()

    def known_of(self, peer: NodeId) -> tuple[tuple[str, str], ...]:
        """Return the stream metadata that tells ``peer`` how many batches it is known to have fsynced."""
        known = self._registry.known_of(peer) if self._registry is not None else ()
        return ((MD_REACHED, pack_reached(known)),) if known else ()

    async def admit(self, peer: NodeId, metadata: Mapping[str, str | bytes]) -> None:
        """Verify and durably record the id of the peer's data directory; detect a rollback of this node's.

        Raises ``Disowned`` or ``WrongCluster`` to reject the peer, and ``Unavailable`` if this node stops.
        """
        # Check the restore id first: positions from another history must not stop this node from voting.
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
                positions = unpack_reached(self._node, str(metadata[MD_REACHED]))
            except ProtocolViolation as violation:
                raise WrongCluster(f"{MD_REACHED}: {violation}") from None
            registry.told_of_itself(peer, positions)
        answered: asyncio.Future[NodeId | JournalError] = asyncio.get_running_loop().create_future()

        def reply(result: NodeId | JournalError) -> None:
            if not answered.done():
                answered.set_result(result)

        registry.admit_peer(peer, incarnation, reply)
        result = await answered
        if isinstance(result, JournalError):
            raise result

    def is_revoked(self, peer: Caller) -> bool:
        return self._is_revoked(peer)

    def refused(self, peer: NodeId, error: JournalError | None) -> None:
        if self._registry is not None:
            self._registry.peer_refused(peer, error)

    # -- the server's side ----------------------------------------------------------------

    def exclude(self, is_revoked: Callable[[Caller], bool]) -> None:
        """End the streams to peers whose certificates were revoked, and write to no new one.

        These streams carry everything that a node sends to a peer: commits, snapshots and repairs.
        """
        self._is_revoked = is_revoked
        for link in self._links.values():
            link.end_if_revoked()

    def check(self, metadata: Mapping[str, str | bytes], caller: Caller = NOBODY) -> NodeId:
        """Validate a new stream's metadata and return its sender. Raises ``WrongCluster`` to reject it."""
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
        if caller.is_tls and not is_node(caller.identity, int(sender)):
            raise PermissionDenied(f"{caller} may not act as node {int(sender)}")
        too_old = self._too_old.get(NodeId(int(sender)))
        if too_old is not None and time.monotonic() < too_old.rejected_until:
            raise WrongCluster(too_old.why)
        return NodeId(int(sender))

    @contextmanager
    def incoming(self, sender: NodeId, endpoint: str = "") -> Iterator[IncomingStream]:
        """Yield the receiver for a peer's stream, replacing any older stream from that peer.

        ``endpoint`` is the peer's advertised address, to which a link is kept while the stream lasts.
        """
        if sender in self._incoming:
            self._end_incoming(sender, f"node {sender} has opened a newer stream")
        incoming = IncomingStream(sender, self._receive_parcel, self._parcel_bytes_max)
        self._incoming[sender] = incoming
        if is_endpoint(endpoint) and len(self._callers) < CALLERS_MAX:
            self._callers[sender] = endpoint
            self._update_links()
        try:
            yield incoming
        finally:
            incoming.close()
            if self._incoming.get(sender) is incoming:
                del self._incoming[sender]
                self._hung_up(sender)
                if self._callers.pop(sender, None) is not None:
                    self._update_links()

    def _receive_parcel(self, sender: NodeId, parcel: px.Parcel) -> None:
        """Deliver a parcel's messages. Raises ``WrongCluster`` instead if the sender's release is too old."""
        try:
            envelopes = self._unpack(sender, parcel)
        except WrongCluster as refusal:
            if sender not in self._too_old:
                self._log.error("peer.too_old", peer=sender, reason=str(refusal))
            if sender in self._links:
                self._too_old[sender] = _TooOld(str(refusal), time.monotonic() + TOO_OLD_S)
            raise
        self._too_old.pop(sender, None)
        link = self._links.get(sender)
        if link is not None and self.pings(sender).heard(parcel):
            link.wake()
        if (deliver := self._deliver) is not None:  # before ``start``, drop them, as any network may
            for envelope in envelopes:
                deliver(envelope)

    def _unpack(self, sender: NodeId, parcel: px.Parcel) -> list[Envelope]:
        """Return a parcel's messages, except those of an unknown kind. Raises ``WrongCluster``."""
        envelopes = []
        for packed in parcel.envelopes:
            try:
                envelopes.append(unpack_message(packed, sender, self._node))
            except ProtocolViolation as violation:
                self._log.warning("peer.violation", peer=sender, reason=str(violation))
        return envelopes
