"""An in-process connection to a ``Node`` in the same thread, for tests and simulation.

It does the work of the gRPC server without serialization: read barriers, the tail loop and prefix filtering.
So a client, a node and everything between them can run in one thread on virtual time.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager

import trio

from journal.commits import Commit, Interest, interest
from journal.connection import Connection, Consistency, GetReply, Level, NotSent, ScanReply, TailMessage
from journal.errors import InvalidRequest, JournalError, RevisionInFuture, Unavailable, VaultClosed
from journal.model.heartbeats import Heartbeat
from journal.model.witness import Pin
from journal.node import Node
from journal.offers import Verdict
from journal.paxos.changes import MemberChange
from journal.snapshots.serve import SnapshotPart
from journal.status import Activity, NodeMember, NodeStatus
from journal.types import NodeId, Revision, Slot
lazy from journal.security.vault import Vault


class _Call[T]:
    """Awaits the callback of a node method. The caller may be cancelled before the callback runs."""

    __slots__ = ("_result", "_task")

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None
        self._result: T | JournalError | None = None

    def reply(self, result: T | JournalError) -> None:
        assert self._result is None, "a node replies once"
        self._result = result
        if self._task is not None:
            trio.lowlevel.reschedule(self._task)
            self._task = None

    async def wait(self) -> T:
        if self._result is None:
            self._task = trio.lowlevel.current_task()

            def abort(_raise_cancel: object) -> trio.lowlevel.Abort:
                self._task = None
                return trio.lowlevel.Abort.SUCCEEDED

            await trio.lowlevel.wait_task_rescheduled(abort)
        else:
            await trio.lowlevel.checkpoint()
        result = self._result
        if isinstance(result, JournalError):
            raise result
        assert result is not None
        return result


class LocalConnection:
    """A ``journal.connection.Connection`` to a node in this thread. ``find`` returns that node, or None while
    it is down; it is called for each request, because a restart replaces the node object."""

    def __init__(
        self,
        endpoint: str,
        find: Callable[[], Node | None],
        pin: Pin | None = None,
        vault: Vault | None = None,
    ) -> None:
        self._endpoint = endpoint
        self._find = find
        self._pin = pin or Pin()
        self._vault = vault
        self._closed = False
        self.forwards = False

    @property
    def endpoint(self) -> str:
        return self._endpoint

    def _node(self) -> Node:
        if self._closed:
            raise NotSent(f"the connection to {self._endpoint} is closed")
        node = self._find()
        if node is None:
            raise NotSent(f"no node runs at {self._endpoint}")
        if self._pin.witness is not None:
            node.check_history(self._pin.witness)
        self._pin.observe(node.config.cluster, node.history)
        return node

    async def submit(self, data: bytes) -> list[Verdict]:
        call: _Call[list[Verdict]] = _Call()
        self._node().submit(data, call.reply, forward=self.forwards)
        return await call.wait()

    async def get(self, keys: Sequence[bytes], *, at: Revision | None, consistency: Consistency) -> GetReply:
        node = self._node()
        limit = node.config.limits.offer_operations_max
        if len(keys) > limit:
            raise InvalidRequest("keys", f"{len(keys)} keys is over offer_operations_max={limit}")
        await self._barrier(node, consistency)
        revision = _read_revision(node, at)
        return GetReply(revision, [node.space.get(key, at=revision) for key in keys])

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        at: Revision | None,
        consistency: Consistency,
        limit_keys: int,
        limit_bytes: int = 0,
        reverse: bool = False,
    ) -> ScanReply:
        node = self._node()
        if end and start >= end:
            raise InvalidRequest("range", f"start {start!r} is not below end {end!r}: the range is empty")
        limits = node.config.limits
        await self._barrier(node, consistency)
        revision = _read_revision(node, at)
        page, next_key = node.space.page(
            start,
            end,
            at=revision,
            limit_keys=min(limit_keys, limits.scan_keys_max),
            limit_bytes=min(limit_bytes or limits.scan_bytes_max, limits.scan_bytes_max),
            reverse=reverse,
        )
        return ScanReply(revision, page, next_key)

    async def _barrier(self, node: Node, consistency: Consistency) -> Revision:
        call: _Call[Revision] = _Call()
        node.read_barrier(
            call.reply,
            at_least=consistency.revision or None,
            linearizable=consistency.level is Level.LINEARIZABLE,
        )
        return await call.wait()

    @asynccontextmanager
    async def tail(
        self,
        after: Revision,
        prefixes: Sequence[bytes],
        *,
        keys: Sequence[bytes] = (),
        progress_interval_s: float = 1.0,
        is_quiet: bool = False,
    ) -> AsyncIterator[AsyncIterator[TailMessage]]:
        node = self._node()
        key_filter = interest([prefix for prefix in prefixes if prefix not in keys], keys)
        node.tails.opened(is_quiet=is_quiet)
        try:
            async with aclosing(
                self._messages(node, after, key_filter, progress_interval_s, is_quiet)
            ) as messages:
                yield messages
        finally:
            node.tails.closed(is_quiet=is_quiet)

    async def _messages(
        self, node: Node, after: Revision, key_filter: Interest, progress_interval_s: float, is_quiet: bool
    ) -> AsyncGenerator[TailMessage]:
        bytes_max = node.config.limits.tail_message_bytes_max
        sent, progress_at = after, trio.current_time()
        while True:
            await trio.lowlevel.checkpoint()
            if self._closed or self._find() is not node:
                raise Unavailable(f"the node at {self._endpoint} has stopped")
            node.check_readable()
            chunk = node.tails.read(after, bytes_max)
            if chunk.last == after:
                node.check_following()
            matching = key_filter.of(chunk.commits)
            if matching or not is_quiet or trio.current_time() >= progress_at:
                yield TailMessage(Revision(sent + 1), chunk.last, matching, node.tails.revision)
                sent, progress_at = chunk.last, trio.current_time() + progress_interval_s
            after = chunk.last
            event = trio.Event()
            cancel = node.tails.wait(after, event.set)
            try:
                with trio.move_on_at(progress_at):
                    await event.wait()
            finally:
                cancel()

    async def lease_keep_alive(self, lease: int) -> int:
        call: _Call[int] = _Call()
        self._node().keep_alive(lease, call.reply, forward=self.forwards)
        return await call.wait()

    async def lease_renew(self, lease: int) -> tuple[int, int]:
        call: _Call[int] = _Call()
        node = self._node()
        node.renew(lease, call.reply)
        return await call.wait(), node.generation

    async def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        node = self._node()
        call: _Call[Revision] = _Call()
        node.read_barrier(call.reply)
        await call.wait()
        return node.outcome(client, sequence, base)

    async def status(self) -> NodeStatus:
        await trio.lowlevel.checkpoint()
        return self._node().status()

    async def heartbeat(self, heartbeat: Heartbeat) -> NodeStatus:
        return await self.status()  # an in-process node shares the clock and keeps no process list

    async def transfer_leadership(self, to: NodeId | None) -> None:
        call: _Call[NodeId] = _Call()
        self._node().transfer_leadership(to, call.reply, forward=self.forwards)
        await call.wait()

    async def compact(self, revision: Revision, *, force: bool = False) -> Revision:
        call: _Call[Revision] = _Call()
        node = self._node()
        node.compact(revision, call.reply, force=force, forward=self.forwards)
        await call.wait()
        return node.space.compacted

    async def change_members(self, change: MemberChange) -> tuple[NodeMember, ...]:
        call: _Call[Revision] = _Call()
        node = self._node()
        node.change_members(change, call.reply, forward=self.forwards)
        await call.wait()
        return node.newest_members

    async def seal(self, name: bytes, data: bytes) -> bytes:
        await trio.lowlevel.checkpoint()
        return self._require_vault().seal(name, data)

    async def open_sealed(self, name: bytes, sealed: bytes, reason: bytes) -> bytes:
        await trio.lowlevel.checkpoint()
        return self._require_vault().open(name, sealed)

    def _require_vault(self) -> Vault:
        self._node()
        if self._vault is None:
            raise VaultClosed("this node has no keys to encrypt secrets")
        return self._vault

    async def activity(self) -> Activity:
        await trio.lowlevel.checkpoint()
        return self._node().activity()

    async def chain(self, slot: Slot) -> bytes | None:
        await trio.lowlevel.checkpoint()
        return self._node().space.slots.chain_at(slot)

    async def read_snapshot(self, view: int, after: bytes) -> SnapshotPart:
        node = self._node()
        if not after:
            barrier: _Call[Revision] = _Call()
            node.read_barrier(barrier.reply)
            await barrier.wait()
        call: _Call[SnapshotPart] = _Call()
        node.read_snapshot(view, after, call.reply)
        return await call.wait()

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()
        self._closed = True


class LocalConnector:
    """A ``journal.connection.Connector`` to ``nodes``, by endpoint, which run in this thread. The map may
    change while connections are open; a missing endpoint behaves like a node that is down."""

    def __init__(
        self, nodes: Mapping[str, Node], cluster: str | None = None, vault: Vault | None = None
    ) -> None:
        self._nodes = nodes
        self._vault = vault
        self.pin = Pin(cluster)

    async def connect(self, endpoint: str) -> Connection:
        await trio.lowlevel.checkpoint()
        return LocalConnection(endpoint, lambda: self._nodes.get(endpoint), self.pin, self._vault)

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


def _read_revision(node: Node, at: Revision | None) -> Revision:
    current = node.space.revision
    if at is not None and at > current:
        raise RevisionInFuture(at, current)
    return current if at is None else at


def filtered(commits: Sequence[Commit], prefixes: tuple[bytes, ...]) -> Sequence[Commit]:
    """Return the commits that touch a prefix, each reduced to its matching changes."""
    return interest(prefixes).of(commits)
