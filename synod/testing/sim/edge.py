"""Client connections to nodes, with network faults and crashes.

This implements ``journal.connection`` over the production ``LocalConnection``. A request or its response may
be lost (the client then sees silence or a broken connection), or arrive long after the
client has switched to another node. A submit may also arrive twice.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, contextmanager
from functools import partial
from typing import Any

import trio

from journal.connection import Connection, Consistency, GetReply, NotSent, ScanReply, TailMessage
from journal.connection_local import LocalConnection
from journal.errors import JournalError, LeaseNotFound, RecordDamaged, StorageError, Unavailable
from journal.node import Node
from journal.offers import Verdict
from journal.paxos.changes import MemberChange
from journal.security.policy import Caller
from journal.snapshots.serve import SnapshotPart
from journal.status import Activity, NodeMember, NodeStatus
from journal.types import NodeId, Revision, Slot
from synod.history.report import Rule
from synod.testing.sim.host import Host
from synod.testing.sim.machine import Life
from synod.testing.sim.world import World

LATE_S = 4.0
BALANCER, BALANCED_S = "balancer:7401", 2.0
HEALTH_CHECK_S = 0.5
LOST = "the connection to the node was lost"


class _Submit:
    """A batch of offers in flight to a node. The client gets the first response that arrives."""

    def __init__(self) -> None:
        self.result: list[Verdict] | JournalError | None = None
        self.done = trio.Event()

    def answer(self, result: list[Verdict] | JournalError) -> None:
        if self.result is None:
            self.result = result
            self.done.set()


class SimConnection:
    """A client's connection to one node."""

    caller: Caller | None = None
    """Whom its offers are from. Nothing authorizes them, but an application's quota applies."""

    def __init__(self, world: World, place: int, host: Host, *, forwards: bool = False) -> None:
        self._world = world
        self._place = place  # the client's network address
        self._host = host
        self._rng = world.edge_rng
        self._local = LocalConnection(host.endpoint, self._find)
        self._local.forwards = forwards
        self._is_closed = False

    @property
    def endpoint(self) -> str:
        return self._host.endpoint

    def _find(self) -> Node | None:
        return self._host.node

    # -- submits ---------------------------------------------------------------------------

    async def submit(self, data: bytes) -> list[Verdict]:
        world, host, rng, options = self._world, self._host, self._rng, self._world.options
        if self._is_closed:
            raise NotSent("the connection is closed")
        if not host.is_up and rng.random() < 0.8:
            await trio.sleep(options.latency_s)
            raise NotSent(f"{host.endpoint} refuses connections")
        call = _Submit()
        due = world.network.arrival(self._place, host.number)
        is_lost = world.network.is_lost(self._place, host.number)
        if world.network.is_faulty:
            if rng.random() < options.edge_loss:
                is_lost = True
            if rng.random() < options.edge_late:
                due += rng.random() * LATE_S
        if not is_lost:
            world.at(due, partial(self._arrive, data, call, self._local.forwards))
        elif rng.random() < 0.5:
            world.after(rng.random(), lambda: call.answer(Unavailable(LOST)))
        await call.done.wait()
        result = call.result
        if isinstance(result, JournalError):
            raise result
        assert result is not None
        return result

    def _arrive(self, data: bytes, call: _Submit | None, forward: bool = False) -> None:
        host, world = self._host, self._world
        life = host.life
        if host.is_paused and life is not None:
            host.hold(lambda: self._arrive(data, call, forward))
            return
        if life is None or not life.is_ready:
            if call is not None:
                world.after(world.options.latency_s, lambda: call.answer(Unavailable(LOST)))
            return

        is_repeated = False

        def reply(result: list[Verdict] | JournalError) -> None:
            if is_repeated and isinstance(result, JournalError):
                result = Unavailable(LOST)  # one copy was refused, but the other may have been applied
            world.watch.answered(life, data, result)
            if call is not None:
                self._reply(life, call, result)

        try:
            life.node.submit(data, reply, self.caller, forward=forward)
        except JournalError as error:
            reply(self._refusal(life, error))
            return
        # Only an admitted request is duplicated, as by a client that got no response. A refusal
        # guarantees that the request has no effect, and a stream never duplicates by itself.
        # A forwarded request is not duplicated either, because it may still be refused.
        if (
            call
            and not forward
            and world.network.is_faulty
            and self._rng.random() < world.options.edge_repeat
        ):
            is_repeated = True
            world.after(self._rng.random() * LATE_S, lambda: self._arrive(data, None))

    @staticmethod
    def _refusal(life: Life, error: JournalError) -> JournalError:
        """Return the error that the real server would send, and report any corruption to the node."""
        if isinstance(error, RecordDamaged):
            if not life.host.is_disk_damaged:
                life.host.world.violate(
                    "no read finds damage on a healthy disk", f"node {life.host.number}: {error}"
                )
            life.node.damaged(error)
        return Unavailable(str(error)) if isinstance(error, StorageError) else error

    def _reply(self, life: Life, call: _Submit, result: list[Verdict] | JournalError) -> None:
        world, rng = self._world, self._rng
        network = world.network
        is_lost = network.is_lost(life.host.number, self._place) or not life.is_alive
        if network.is_faulty and rng.random() < world.options.edge_loss:
            is_lost = True
        if not is_lost:
            due = network.arrival(life.host.number, self._place)
            world.at(due, lambda: call.answer(result))
        elif rng.random() < 0.5:
            world.after(rng.random(), lambda: call.answer(Unavailable(LOST)))

    # -- everything else ---------------------------------------------------------------------

    async def ask[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Run ``call`` at the node, with simulated network trips for the request and the response."""
        await self._to_node()
        life = self._host.life
        try:
            result = await call()
        except JournalError as error:
            if life is None or not life.is_alive:
                raise
            raise self._refusal(life, error) from error
        finally:
            # A crashed node's cleanup still invokes its callbacks, but a real client would not see that.
            if life is None or not life.is_alive:
                raise Unavailable(LOST)
        await self._travel(self._host.number, self._place)
        return result

    async def _to_node(self) -> None:
        host = self._host
        if self._is_closed:
            raise NotSent("the connection is closed")
        if not host.is_up:
            await trio.sleep(self._world.options.latency_s)
            raise NotSent(f"{host.endpoint} refuses connections")
        await self._travel(self._place, host.number)
        while host.is_paused:
            await host.wait_resumed()
        if not host.is_up:
            raise Unavailable(LOST)

    async def _travel(self, sender: int, to: int) -> None:
        world, rng = self._world, self._rng
        network = world.network
        is_lost = network.is_lost(sender, to)
        due = network.arrival(sender, to, in_order=False)
        if network.is_faulty:
            if rng.random() < world.options.edge_loss:
                is_lost = True
            if rng.random() < world.options.edge_late:
                due += rng.random() * LATE_S
        await trio.sleep_until(due)
        if is_lost:
            if rng.random() < 0.5:
                await trio.sleep_forever()
            raise Unavailable(LOST)

    async def get(self, keys: Sequence[bytes], *, at: Revision | None, consistency: Consistency) -> GetReply:
        return await self.ask(lambda: self._local.get(keys, at=at, consistency=consistency))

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
        return await self.ask(
            lambda: self._local.scan(
                start,
                end,
                at=at,
                consistency=consistency,
                limit_keys=limit_keys,
                limit_bytes=limit_bytes,
                reverse=reverse,
            )
        )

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
        await self._to_node()
        async with (
            self._local.tail(
                after, prefixes, keys=keys, progress_interval_s=progress_interval_s, is_quiet=is_quiet
            ) as messages,
            aclosing(self._messages(messages)) as delayed,
        ):
            yield delayed

    async def _messages(self, messages: AsyncIterator[TailMessage]) -> AsyncGenerator[TailMessage]:
        host = self._host
        life = host.life
        while True:
            while host.is_paused:
                await host.wait_resumed()
            if host.life is not life:
                raise Unavailable(LOST)
            message = await messages.__anext__()
            await self._travel(host.number, self._place)
            yield message

    async def lease_keep_alive(self, lease: int) -> int:
        with self._recorded_renewal(lease) as complete:
            ttl_ms = await self.ask(lambda: self._local.lease_keep_alive(lease))
            complete(ttl_ms=ttl_ms)
        return ttl_ms

    async def lease_renew(self, lease: int) -> tuple[int, int]:
        with self._recorded_renewal(lease) as complete:
            ttl_ms, generation = await self.ask(lambda: self._local.lease_renew(lease))
            complete(ttl_ms=ttl_ms)
        return ttl_ms, generation

    @contextmanager
    def _recorded_renewal(self, lease: int) -> Iterator[Callable[..., None]]:
        """Record a lease renewal for the history checker. Recording it at the connection also covers the
        renewals that the client library sends by itself."""
        world, name, number = self._world, f"c{-self._place}-renewal", self._world.recorder.number()
        granted_at = world.watch.grants.get(lease)
        world.recorder.invoke(name, number, "keep_alive", lease=lease)
        try:
            yield partial(world.recorder.complete, name, number)
        except LeaseNotFound:
            world.recorder.complete(name, number, lease_gone=True)
            # In an idle journal the history's checker cannot rule out that an expiry came first.
            if granted_at and granted_at == world.watch.grants.get(lease):
                world.violate(Rule.LEASE_GONE.value, f"lease {lease} exists since revision {granted_at}")
            raise

    async def outcome(self, client: bytes, sequence: int, base: int = 0) -> Verdict | None:
        return await self.ask(lambda: self._local.outcome(client, sequence, base))

    async def heartbeat(self, heartbeat: object) -> NodeStatus:
        return await self.status()

    async def status(self) -> NodeStatus:
        return await self.ask(self._local.status)

    async def transfer_leadership(self, to: NodeId | None) -> None:
        await self.ask(lambda: self._local.transfer_leadership(to))

    async def compact(self, revision: Revision, *, force: bool = False) -> Revision:
        return await self.ask(lambda: self._local.compact(revision, force=force))

    async def change_members(self, change: MemberChange) -> tuple[NodeMember, ...]:
        return await self.ask(lambda: self._local.change_members(change))

    async def seal(self, name: bytes, data: bytes) -> bytes:
        return await self.ask(lambda: self._local.seal(name, data))

    async def open_sealed(self, name: bytes, sealed: bytes, reason: bytes) -> bytes:
        return await self.ask(lambda: self._local.open_sealed(name, sealed, reason))

    async def activity(self) -> Activity:
        return await self.ask(self._local.activity)

    async def chain(self, slot: Slot) -> bytes | None:
        return await self.ask(lambda: self._local.chain(slot))

    async def read_snapshot(self, view: int, after: bytes) -> SnapshotPart:
        return await self.ask(lambda: self._local.read_snapshot(view, after))

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()
        self._is_closed = True


class BalancedConnection:
    """A connection through a load balancer, which switches to another node every few seconds.

    It avoids dead nodes. In full-disk runs it also avoids nodes that have stopped storing entries, as the
    health check that the manual requires would."""

    endpoint = BALANCER

    def __init__(self, world: World, place: int) -> None:
        self.forwards = False
        self._world, self._place = world, place
        self._connections: dict[int, SimConnection] = {}
        self._checked_at = 0.0
        self._resting: list[Host] = []

    def __getattr__(self, name: str) -> Any:
        world = self._world
        hosts = list(world.hosts.values())
        if world.options.fill_disks_s and world.now >= self._checked_at + HEALTH_CHECK_S:
            self._checked_at = world.now
            self._resting = [host for host in hosts if host.node and host.node.parts.core.disk_state.rests]
        hosts = [host for host in hosts if host.is_up and host not in self._resting] or hosts
        host = hosts[(self._place + int(world.now / BALANCED_S)) % len(hosts)]
        if host.number not in self._connections:
            self._connections[host.number] = SimConnection(world, self._place, host)
        connection = self._connections[host.number]
        connection._local.forwards = self.forwards
        return getattr(connection, name)


class SimConnector:
    """Implements ``journal.connection.Connector`` for the client whose simulated address is ``place``."""

    def __init__(self, world: World, place: int, kind: type[SimConnection] = SimConnection) -> None:
        self._kind = kind
        self._world = world
        self._place = place

    async def connect(self, endpoint: str) -> Connection:
        await trio.lowlevel.checkpoint()
        if self._world.options.one_address:
            if endpoint != BALANCER:
                raise NotSent(f"no route to {endpoint}")
            return BalancedConnection(self._world, self._place)
        for host in self._world.hosts.values():
            if host.is_at(endpoint):
                return self._kind(self._world, self._place, host)
        raise Unavailable(f"nobody knows {endpoint}")

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


class DirectConnector:
    """A connector that reaches the nodes without the simulated network, and so without faults."""

    def __init__(self, world: World) -> None:
        self._world = world

    async def connect(self, endpoint: str) -> Connection:
        await trio.lowlevel.checkpoint()
        host = next(host for host in self._world.hosts.values() if host.is_at(endpoint))
        return direct_connection(host, endpoint)

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


def direct_connection(host: Host, endpoint: str = "") -> LocalConnection:
    return LocalConnection(endpoint or host.endpoint, lambda: None if host.is_paused else host.node)
