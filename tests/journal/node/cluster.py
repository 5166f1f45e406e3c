"""A journal cluster in one thread: real nodes over in-memory storage and a simulated network.

It runs on trio's clock. Under the autojump clock waiting costs no real time, so a wait that is never
satisfied fails at the test's deadline.
"""

import heapq
import itertools
import random
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import trio

from journal.entries import NOOP
from journal.errors import JournalError, NotLeader
from journal.limits import Limits
from journal.node import Node, NodeConfig, TrioClock
from journal.node.trio_driver import TrioDriver
from journal.offers import Offer, Put, Verdict, pack_batch, pack_offer
from journal.paxos.config import PaxosConfig, Role
from journal.paxos.membership import Member, Membership
from journal.paxos.messages import Envelope
from journal.program.logs import get_logger
from journal.status import LinkStatus
from journal.storage import Storage
from journal.storage.memory import MemoryStorage
from journal.types import NodeId, Revision
from synod.testing.sim.determinism import Alarm, sleep

LATENCY_S = 0.001
POLL_S = 0.01


def endpoint_of(node: int) -> str:
    return f"node-{node}:7400"


class ByEndpoint(Mapping[str, Node]):
    """The running nodes by endpoint, for a ``LocalConnector``."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def __getitem__(self, endpoint: str) -> Node:
        for number, node in self._cluster.nodes.items():
            if endpoint_of(number) == endpoint:
                return node
        raise KeyError(endpoint)

    def __iter__(self) -> Iterator[str]:
        return iter([endpoint_of(number) for number in self._cluster.nodes])

    def __len__(self) -> int:
        return len(self._cluster.nodes)


class Network:
    """Delivers envelopes after a fixed delay, except on links that are cut."""

    def __init__(self) -> None:
        self.cut: set[tuple[int, int]] = set()
        self._heap: list[tuple[float, int, Sequence[Envelope]]] = []
        self._order = itertools.count()
        self._deliver: dict[int, Callable[[Envelope], None]] = {}
        self._alarm = Alarm()
        self.woken: dict[AlarmDriver, None] | None = None
        """While ``run_event`` runs, the drivers of the nodes that the event has woken; otherwise None."""

    def run_event(self, event: Callable[[], None]) -> None:
        """Call ``event``, then run one event-loop iteration of each node that it woke."""
        woken = self.woken = {}
        event()
        self.woken = None
        for driver in woken:
            driver.take_turn()

    def transport(self, node: int) -> NetworkTransport:
        return NetworkTransport(self, node)

    def post(self, envelopes: Sequence[Envelope]) -> None:
        self.post_in(LATENCY_S, envelopes)

    def post_in(self, delay_s: float, envelopes: Sequence[Envelope]) -> None:
        if envelopes:
            heapq.heappush(self._heap, (trio.current_time() + delay_s, next(self._order), tuple(envelopes)))
            self._alarm.set(self._heap[0][0], partial(self.run_event, self._deliver_due))

    def _deliver_due(self) -> None:
        now = trio.current_time()
        while self._heap and self._heap[0][0] <= now:
            for envelope in heapq.heappop(self._heap)[2]:
                deliver = self._deliver.get(envelope.to)
                if deliver is not None and (envelope.sender, envelope.to) not in self.cut:
                    deliver(envelope)
        if self._heap:
            self._alarm.set(self._heap[0][0], partial(self.run_event, self._deliver_due))


class AlarmDriver(TrioDriver):
    """Runs a node's event loop directly from timers, outside any trio task: like a real node, and cheaper."""

    def __init__(self, clock: TrioClock, network: Network) -> None:
        super().__init__(clock)
        self._network = network
        self._next_tick = Alarm()
        self._turn: Callable[[], None] | None = None
        self._error: Exception | None = None

    def set_timer(self, delay_s: float, ring: Callable[[], None]) -> None:
        self._next_tick.set(trio.current_time() + delay_s, partial(self._network.run_event, ring))

    def wake(self) -> None:
        if self._network.woken is None or self._turn is None or self._due.is_set():
            super().wake()
        else:
            self._network.woken[self] = None

    def take_turn(self) -> None:
        if self._turn is None:
            return
        try:
            self._turn()
        except Exception as error:
            self._turn, self._error = None, error
            super().wake()

    def _take_turn_or_raise(self) -> None:
        self.take_turn()
        if self._error is not None:
            raise self._error

    async def run(self, turn: Callable[[], None]) -> None:
        self._turn = turn
        await super().run(self._take_turn_or_raise)

    async def _ring(self) -> None:
        """Stop running the node's loop as soon as it is cancelled: ``run`` may wait long for a slow disk."""
        try:
            await trio.sleep_forever()
        finally:
            self._turn = None


async def _poll(condition: Callable[[], Any]) -> None:
    """Return when ``condition`` holds or raises. The polls run from a timer, without waking a task."""
    alarm, over = Alarm(), trio.Event()

    def look() -> None:
        with suppress(Exception):
            if not condition():
                alarm.set(trio.current_time() + POLL_S, look)
                return
        over.set()

    alarm.set(trio.current_time() + POLL_S, look)
    try:
        await over.wait()
    finally:
        alarm.clear()


class NetworkTransport:
    def __init__(self, network: Network, node: int) -> None:
        self.network = network
        self.node = node
        self.peers: Mapping[NodeId, str] = {}

    def start(self, deliver: Callable[[Envelope], None], hung_up: Callable[[NodeId], None]) -> None:
        self.network._deliver[self.node] = deliver

    def send(self, envelopes: Sequence[Envelope]) -> None:
        self.network.post(envelopes)

    def set_peers(self, endpoints: Mapping[NodeId, str]) -> None:
        self.peers = endpoints


class Cluster:
    """``count`` nodes that can be started, killed (keeping their storage) and called."""

    node_defaults: Mapping[str, Any] = {}
    paxos_defaults: Mapping[str, Any] = {}
    has_links = False
    """If true, each node's status reports a connection to every running peer."""

    def __init__(
        self,
        nursery: trio.Nursery,
        count: int,
        limits: Limits | None = None,
        *,
        name: str = "test",
        made: int = 1,
        **settings: Any,
    ) -> None:
        """``name``: the cluster's id. ``made``: distinguishes the data directory ids of clusters with the
        same name. ``settings``: further ``NodeConfig`` fields, for all nodes."""
        self.name, self.made = name, made
        self.settings = {**self.node_defaults, **settings}
        self.nursery = nursery
        self.network = Network()
        self.limits = limits or Limits()
        self.storages: dict[int, Storage] = {node: MemoryStorage() for node in range(1, count + 1)}
        self.membership = Membership(
            tuple(Member(NodeId(node), endpoint_of(node)) for node in self.storages), ()
        )
        self.nodes: dict[int, Node] = {}
        self.scopes: dict[int, trio.CancelScope] = {}
        self.skews_s: dict[int, float] = {}
        self.failures: dict[int, Exception] = {}
        self.ended: dict[int, trio.Event] = {}

    async def join(self, number: int) -> None:
        """Start a node that is not a member yet. It knows the initial membership, to learn from."""
        self.storages[number] = MemoryStorage()
        await self.start(number)

    def config(self, node: int) -> NodeConfig:
        return NodeConfig(
            node=NodeId(node),
            cluster=self.name,
            endpoint=endpoint_of(node),
            paxos=PaxosConfig(
                node=NodeId(node), window_slots_max=self.limits.window_slots_max, **self.paxos_defaults
            ),
            limits=self.limits,
            **self.settings,
        )

    def wall_ms(self, number):
        return int((trio.current_time() + self.skews_s.get(number, 0)) * 1000)

    def links(self):
        heard_ago_s = 0.0 if self.has_links else None
        return {
            number: LinkStatus(self.has_links, heard_ago_s, None, clock_s=self.wall_ms(number) / 1000)
            for number in self.nodes
        }

    async def start(self, *which: int) -> None:
        for number in which or tuple(self.storages):
            clock = TrioClock(partial(self.wall_ms, number))
            node = Node(
                self.config(number),
                storage=self.storages[number],
                transport=self.network.transport(number),
                clock=clock,
                driver=AlarmDriver(clock, self.network),
                rng=random.Random(number * 7919 + len(self.ended)),
                log=get_logger(node=number),
                membership=self.membership,
                incarnation=b"%04d%04d" % (self.made, number),
                links=self.links,
            )
            self.nodes[number] = node
            self.scopes[number] = trio.CancelScope()
            self.ended[number] = trio.Event()
            await self.nursery.start(self._run, number, node)

    async def _run(self, number: int, node: Node, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            with self.scopes[number]:
                await node.run(task_status=task_status)
        except JournalError as error:
            self.failures[number] = error
        finally:
            self.network._deliver.pop(number, None)
            if self.nodes.get(number) is node:
                del self.nodes[number]
            self.ended[number].set()

    @property
    def endpoints(self) -> list[str]:
        """The endpoints of all nodes, running or not."""
        return [endpoint_of(number) for number in self.storages]

    def isolate(self, node: Node) -> None:
        """Cut all links of ``node``."""
        number = int(node.config.node)
        for other in self.storages:
            self.network.cut |= {(number, other), (other, number)}

    async def kill(self, number: int) -> None:
        self.scopes[number].cancel()
        await self.ended[number].wait()

    async def until(self, condition: Callable[[], Any], within_s: float = 30.0) -> Any:
        if value := condition():
            return value
        with trio.fail_after(within_s):
            await _poll(condition)
            while not (value := condition()):
                await _poll(condition)
        return value

    def leader_now(self) -> Node | None:
        elected = (node for node in self.nodes.values() if node.parts.core.role is Role.LEADER)
        leaders = [node for node in elected if node.status().role == "leader"]  # a status is expensive
        return max(leaders, key=lambda node: node.parts.core.ballot) if leaders else None

    async def leader(self, *, other_than: int = 0) -> Node:
        def ready_leader() -> Node | None:
            cores = (node.parts.core for number, node in self.nodes.items() if number != other_than)
            if not any(core.role is Role.LEADER and core.is_recovered for core in cores):
                return None
            node = self.leader_now()
            is_ready = node is not None and node.parts.core.is_recovered
            return node if is_ready and node.config.node != other_than else None

        node: Node = await self.until(ready_leader)
        assert node.parts.core.role is Role.LEADER
        return node

    async def converge(self) -> None:
        """Wait until all running nodes have folded the same slots, with the same hash chain."""
        await self.until(
            lambda: len({(node.space.applied, node.space.chain) for node in self.nodes.values()}) == 1
        )


async def submit(node: Node, *offers: Offer, client: bytes = b"", first: int = 1) -> list[Verdict]:
    """Submit offers as one batch to ``node`` and wait for their verdicts."""
    packed = [pack_offer(first + index, offer) for index, offer in enumerate(offers)]
    result: list[list[Verdict] | JournalError] = []
    done = trio.Event()

    def reply(verdicts: list[Verdict] | JournalError) -> None:
        result.append(verdicts)
        done.set()

    node.submit(pack_batch(client, 0, node.space.revision, packed), reply)
    await done.wait()
    assert len(result) == 1
    if isinstance(result[0], JournalError):
        raise result[0]
    return result[0]


async def submit_somewhere(cluster: Cluster, *offers: Offer, client: bytes, first: int = 1) -> list[Verdict]:
    """Retry under a fixed offer id until a leader responds, as the client library does."""
    while True:
        try:
            return await submit(await cluster.leader(), *offers, client=client, first=first)
        except NotLeader, JournalError:
            await trio.sleep(0.05)


async def barrier(node: Node, *, at_least: int = 0, linearizable: bool = True) -> Revision:
    result: list[Revision | JournalError] = []
    done = trio.Event()

    def reply(revision: Revision | JournalError) -> None:
        result.append(revision)
        done.set()

    node.read_barrier(reply, at_least=Revision(at_least), linearizable=linearizable)
    await done.wait()
    if isinstance(result[0], JournalError):
        raise result[0]
    return result[0]


def put(key: str, value: str = "v", **conditions: Any) -> Offer:
    return Offer(mutations=(Put(key.encode(), value.encode()),), **conditions)


@asynccontextmanager
async def running(count: int, limits: Limits | None = None, **settings: Any) -> AsyncIterator[Cluster]:
    with trio.fail_after(300):
        async with trio.open_nursery() as nursery:
            cluster = Cluster(nursery, count, limits, **settings)
            await cluster.start()
            yield cluster
            nursery.cancel_scope.cancel()


async def until_members_are_proposed(leader: Node) -> None:
    """Return once a membership entry is proposed, before any peer has received it."""
    in_flight = leader.parts.commands._inflight
    with trio.fail_after(5):
        while all(command.value == NOOP for command in in_flight.values()):
            await sleep(0.0004)
