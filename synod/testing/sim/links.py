"""Streams between peers and their opening handshake, modelled on ``journal.rpc.peers``.

The first message opens a stream. Each end learns the other's *incarnation* (the id of its data directory),
and must store it durably before any message is delivered (``Node.admit_peer``); messages sent until then are
queued or dropped. The initiator also learns what the other end has recorded about it
(``Node.told_of_itself``). A membership change closes the streams of added and removed nodes, which are then
reopened.
"""

from collections.abc import Callable

from journal.errors import JournalError, WrongCluster
from journal.paxos.messages import Envelope
from journal.types import NodeId
from synod.testing.sim.machine import Life
from synod.testing.sim.observer import Observer

REFUSED_RETRY_S = 1.0
"""The delay before a refused stream is opened again. Shorter than in production, because runs are short."""
WAITING_MAX = 100
"""The number of messages that may wait for a stream to open. Further ones are dropped."""


class Stream:
    """A one-way stream between two node processes. A restart of either needs a new stream."""

    def __init__(self) -> None:
        self.is_open = False
        self.retry_at = 0.0
        self.waiting: list[Envelope] = []
        self.missing = 2
        """The number of the stream's two ends that have not yet completed the handshake."""


class Streams:
    """All peer streams of a run."""

    def __init__(self, watch: Observer) -> None:
        self._watch = watch
        self.delivered = 0
        self._streams: dict[tuple[int, int], dict[tuple[int, int], Stream]] = {}
        """By (sender, receiver), then by their restart counts: a dead process's messages may arrive."""

    def close(self, sender: int, to: Life) -> None:
        self._streams.pop((sender, to.host.number), None)
        to.callers.discard(sender)

    def pass_on(self, sender: Life, to: Life, envelope: Envelope) -> None:
        """Deliver ``envelope``, which has arrived at ``to``, if the stream is open or can be opened."""
        pair = self._streams.setdefault((sender.host.number, to.host.number), {})
        stream = pair.get((sender.number, to.number))
        if stream is None:
            if not sender.is_alive:
                return
            stream = pair[sender.number, to.number] = Stream()
        if stream.is_open:
            self.delivered += 1
            assert to.deliver is not None
            to.deliver(envelope)
            return
        now = to.host.world.now
        if now < stream.retry_at:
            if len(stream.waiting) < WAITING_MAX and stream.missing:
                stream.waiting.append(envelope)
        elif sender.is_alive:
            stream.waiting = [envelope]
            stream.retry_at = now + REFUSED_RETRY_S
            self._open(sender, to, stream)

    def _open(self, sender: Life, to: Life, stream: Stream) -> None:
        stream.missing = 2
        number, peer = NodeId(sender.host.number), NodeId(to.host.number)
        try:
            to.node.admit_peer(number, sender.host.incarnation, self._admitted(sender, to, stream))
        except WrongCluster as error:
            stream.waiting.clear()
            stream.missing = 0
            sender.node.peer_refused(peer, error)
            return
        sender.node.told_of_itself(peer, to.node.known_of(number))
        try:
            sender.node.admit_peer(peer, to.host.incarnation, self._admitted(sender, to, stream))
        except WrongCluster:
            stream.waiting.clear()
            stream.missing = 0

    def _admitted(self, sender: Life, to: Life, stream: Stream) -> Callable[[NodeId | JournalError], None]:
        def admitted(result: NodeId | JournalError) -> None:
            pair = self._streams.get((sender.host.number, to.host.number), {})
            if isinstance(result, JournalError) or pair.get((sender.number, to.number)) is not stream:
                return
            stream.missing -= 1
            if stream.missing or not (sender.is_alive and to.is_alive) or to.deliver is None:
                return
            self._watch.admitted_peer(sender, to)
            stream.is_open = True
            if sender.node.member_endpoint:
                to.callers.add(sender.host.number)
            sender.node.peer_refused(NodeId(to.host.number), None)
            for envelope in stream.waiting:
                self.delivered += 1
                to.deliver(envelope)
            stream.waiting.clear()

        return admitted
