"""Connects ``journal.snapshots`` to a node: serves snapshots, and installs one if the node lags too far."""

from collections.abc import Callable
from functools import partial
from typing import Protocol

import trio

from journal.errors import DiskFull, JournalError, RecordDamaged, Unavailable
from journal.node.clock import JournalClock
from journal.node.config import Environment
from journal.node.disk.recovery import RecoveredState
from journal.node.disk.writer import Writer
from journal.node.fold.folding import Folding
from journal.node.fold.tails import TailHub
from journal.paxos.membership import Membership
from journal.paxos.messages import Envelope, Message, SnapshotAsk, SnapshotChunk, SnapshotRefused, Trimmed
from journal.snapshots.catchup import CatchUp
from journal.snapshots.format import FORMAT, Header
from journal.snapshots.install import has_room_to_install
from journal.snapshots.records import Trailer
from journal.snapshots.serve import Server, SnapshotPart
from journal.storage import View, Write
from journal.storage.log import LogStore
from journal.storage.state import State
from journal.types import NodeId, Slot

_Request = tuple[SnapshotAsk, Callable[[SnapshotChunk | SnapshotRefused, State | None], None]]
"""A request for a snapshot chunk, and its callback. A requester's later request replaces its earlier one."""


class Host(Protocol):
    """The node's methods that ``SnapshotHost`` calls."""

    def send_to(self, to: NodeId, message: Message) -> None: ...

    def drain(self, now: float) -> None:
        """Carry out the Paxos core's pending writes and sends."""

    def wake(self) -> None:
        """Schedule an iteration of the node's event loop."""


class SnapshotHost:
    """Serves snapshots to peers and clients, and installs fetched ones (``snapshots.catchup.Host``)."""

    def __init__(
        self,
        env: Environment,
        start: RecoveredState,
        membership: Membership,
        tails: TailHub,
        writer: Writer,
        folding: Folding,
        journal_clock: JournalClock,
        node: Host,
    ) -> None:
        """``membership``: the cluster's initial membership."""
        config, storage = env.config, env.storage
        self._config = config
        self._storage = storage
        self._disk = env.disk
        self._log_store, self._core, self._space = start.log, start.core, start.space
        self._tails = tails
        self._writer = writer
        self._folding = folding
        self._node = node
        self._counters = env.counters
        self._clock = env.clock
        self._journal_clock = journal_clock
        self._logger = env.log
        self._reading: View | None = None
        self.catch_up = CatchUp(
            storage,
            config.limits,
            self,
            start.transfer,
            needed=start.needed,
            retry_s=config.paxos.election_timeout_s,
            rng=env.rng,
            log=env.log,
        )
        window = config.limits.window_slots_max
        self._asked: dict[tuple[Server, NodeId], _Request] = {}
        self._is_asked = trio.Event()
        self.peers_views = Server(storage, config.limits, membership, window)
        """The snapshots that other nodes fetch from this one."""
        self.clients_views = Server(storage, config.limits, membership, window)
        """The snapshots that clients save."""

    def tick(self, now: float) -> None:
        self.catch_up.tick(now)
        limits = self._config.limits
        retained = self._space.slots.retained_from(limits.log_slots_retained, limits.log_bytes_retained)
        self.peers_views.caught_up(self._core.peers_known, retained - 1, now)
        self.peers_views.tick(now)
        self.clients_views.tick(now)

    def close(self) -> None:
        """Refuse pending requests and release all open snapshots, because the node has stopped."""
        asked, self._asked = self._asked, {}
        for ask, reply in asked.values():
            reply(SnapshotRefused(ask.view, True, "the node is stopping"), None)
        self.peers_views.close()
        self.clients_views.close()

    # -- messages ---------------------------------------------------------------------

    def step(self, envelope: Envelope, now: float) -> None:
        """Handle a snapshot message. Raises ``ProtocolViolation``."""
        sender, _to, message = envelope
        if isinstance(message, Trimmed):
            self.catch_up.on_trimmed(sender, message, now)
        elif isinstance(message, SnapshotChunk):
            self._counters.snapshot_received_bytes += len(message.records)
            self.catch_up.on_chunk(sender, message, now)
        elif isinstance(message, SnapshotRefused):
            self.catch_up.on_refused(sender, message, now)
        elif isinstance(message, SnapshotAsk):
            self._asked[self.peers_views, sender] = message, partial(self._answer_peer, sender)
            self._is_asked.set()

    def _answer_peer(
        self, peer: NodeId, answer: SnapshotChunk | SnapshotRefused, _state: State | None
    ) -> None:
        if isinstance(answer, SnapshotChunk):
            self._counters.snapshot_sent_bytes += len(answer.records)
        self._node.send_to(peer, answer)

    # -- reading ----------------------------------------------------------------------

    async def run(self) -> None:
        """Serve snapshot requests one at a time, in a separate task so that reads do not block the loop."""
        while True:
            await self._is_asked.wait()
            self._is_asked = trio.Event()
            while self._asked:
                server, asker = next(iter(self._asked))
                question = self._asked.pop((server, asker))
                await self._answer(server, asker, question)

    async def _answer(self, server: Server, asker: NodeId, question: _Request) -> None:
        ask, reply = question
        if self.catch_up.is_installing:
            reply(SnapshotRefused(ask.view, True, "a snapshot is being installed here"), None)
            return
        view = server.open_for(asker, ask, self._clock.now())
        if isinstance(view, SnapshotRefused):
            reply(view, None)
            return
        answer: SnapshotChunk | SnapshotRefused
        try:
            with view.being_read() as source:
                answer = await self._storage.aside(partial(server.chunk, source, ask))
        except RecordDamaged as damage:
            self._logger.error("snapshot.damaged", asker=asker, reason=str(damage))
            answer = SnapshotRefused(ask.view, True, "a record is damaged here")
        if server is self.clients_views and isinstance(answer, SnapshotChunk) and answer.end:
            server.finished(asker)  # a peer still needs the log after its snapshot
        reply(answer, view.state)

    # -- clients ----------------------------------------------------------------------

    def read(self, view: int, after: bytes, reply: Callable[[SnapshotPart | JournalError], None]) -> None:
        """Read the next chunk of a snapshot for a client. See ``Node.read_snapshot``."""
        if self.catch_up.is_installing:
            raise Unavailable(f"no snapshot can be read here: {self.catch_up.described}")
        if self._writer.is_holding_back and not after:
            raise Unavailable("no snapshot can be read here: the disk is full; `synod compact` makes room")

        def ask() -> None:
            key = self.clients_views, NodeId(view)
            earlier = self._asked.pop(key, None)
            self._asked[key] = SnapshotAsk(view, after), partial(self._answer_client, reply)
            self._is_asked.set()
            if earlier is not None:
                earlier[1](SnapshotRefused(view, False, "it was requested again meanwhile"), None)

        if after:
            ask()
        else:  # flush first: a snapshot includes only fold results that are in storage
            self._writer.batch([], sync=False, written=ask)
            self._node.wake()

    def _answer_client(
        self,
        reply: Callable[[SnapshotPart | JournalError], None],
        answer: SnapshotChunk | SnapshotRefused,
        state: State | None,
    ) -> None:
        if isinstance(answer, SnapshotRefused):
            reply(Unavailable(f"snapshot: {answer.reason}"))
            return
        assert state is not None
        header = Header(
            FORMAT,
            self._config.cluster,
            self._config.node,
            state.applied,
            state.revision,
            state.chain,
            state.compacted,
            self._config.limits.window_slots_max,
            round(self._journal_clock.bounds().earliest * 1000),  # a restore refuses a time in the future
        )
        reply(SnapshotPart(header, answer.records, Trailer.unpack(answer.end) if answer.end else None))

    # -- while one is installed -------------------------------------------------------

    def check_readable(self) -> None:
        """Raise ``Unavailable`` if this node has no key space to read, not even a stale one."""
        if self.catch_up.is_installing and self._reading is None and self._space.applied == 0:
            raise Unavailable(f"this node cannot serve reads yet: {self.catch_up.described}")

    # -- ``catchup.Host`` -------------------------------------------------------------

    @property
    def chosen(self) -> Slot:
        return self._core.chosen

    @property
    def peers(self) -> list[NodeId]:
        return sorted(node for node in self._core.endpoints if node != self._config.node)

    def send(self, to: NodeId, message: Message) -> None:
        self._node.send_to(to, message)

    def write(self, writes: list[Write], *, sync: bool, written: Callable[[], None]) -> None:
        self._writer.batch(writes, sync=sync, written=written)

    def begin_install(self, end: Trailer, marker: Write, written: Callable[[], None]) -> None:
        now = self._clock.now()
        self._core.abstain(True)
        self._core.install(end.slot, end.ballot, end.memberships, now)
        # Queue the core's earlier records and its new promise ahead of the marker, so that a recovery that
        # finds the marker also finds the promise.
        self._node.drain(now)
        self.write([marker], sync=True, written=written)

    def pin_read_view(self) -> None:
        if self._disk is not None and not has_room_to_install(self._storage, self._disk, self._config.limits):
            # A view would pin the old key space on disk. Stop instead; the next start frees it (``reclaim``).
            raise DiskFull("the snapshot does not fit beside the data that it replaces")
        self._reading = self._storage.view()
        self._space.read_from(self._reading)
        self._tails.read_from(LogStore(self._reading, self._config.limits))

    def installed(self, end: Trailer) -> None:
        self._counters.snapshots_installed += 1
        self._folding.installed(end.slot)
        self._space.reload(self._storage)
        self._tails.reload(self._log_store)
        self._writer.flushed = self._writer.durable = self._space.applied
        if self._reading is not None:
            self._reading.close()
            self._reading = None
        self._core.abstain(False)
        self._node.wake()
