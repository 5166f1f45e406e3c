"""Bandwidth-limited links, fed by the production send queue."""

from collections.abc import Callable
from functools import partial

from journal.paxos.messages import Envelope, message_bytes
from journal.rpc.http2.on_asyncio import UNSENT_BYTES, UNWRITTEN_BYTES
from journal.rpc.peers.send_queue import SendQueue
from journal.types import NodeId
from synod.testing.sim.machine import Life

SOCKET_BYTES = UNSENT_BYTES + UNWRITTEN_BYTES + 64 * 1024
"""Bytes that socket and router buffers take from the queue before the link has carried them."""
BURST_BYTES, RECOVERY_ROUND_TRIPS = 2_000_000, 8
"""Once this many bytes are queued, TCP suffers one burst of loss and stalls for this many round trips."""


class ThinLink:
    """A one-way, bandwidth-limited link from one node process to a peer."""

    def __init__(self, life: Life, to: int, transmit: Callable[[Envelope], None]) -> None:
        self._life, self._to, self._transmit = life, to, transmit
        self._world = life.host.world
        self._queue = SendQueue(life.host.config.limits.peer_queue_bytes_max)
        self._bytes_per_s = self._world.options.link_mbit * 125_000
        if self._world.options.shared_uplink:
            self._bytes_per_s /= self._world.options.nodes - 1
        self._free_at = 0.0
        self._is_blocked = self._has_overshot = False
        self.carried_bytes = 0

    def put(self, envelope: Envelope) -> None:
        self._queue.put(envelope.message)
        if not self._is_blocked:
            self._write()

    def _write(self) -> None:
        world, self._is_blocked = self._world, False
        while self._queue and self._life.is_alive:
            writable_at = self._free_at - SOCKET_BYTES / self._bytes_per_s
            if writable_at > world.now + 0.001:
                self._is_blocked = True
                world.at(writable_at, self._write)
                return
            messages, part, parts = self._queue.take()
            size = sum(map(message_bytes, messages)) // parts
            self.carried_bytes += size
            self._free_at = max(self._free_at, world.now) + size / self._bytes_per_s
            if (
                self._queue.bytes > BURST_BYTES
                and self.carried_bytes > BURST_BYTES / 4
                and not self._has_overshot
            ):
                self._has_overshot = True
                self._free_at += RECOVERY_ROUND_TRIPS * 2 * world.options.latency_s
            if part == parts - 1:
                for message in messages:
                    envelope = Envelope(NodeId(self._life.host.number), NodeId(self._to), message)
                    world.at(self._free_at, partial(self._transmit, envelope))
