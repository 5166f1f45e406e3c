"""A cluster under test, with its faults and recorded clients: the fixture ``synod_cluster``.

It is a blocking face of the chaos runs' ``Harness``, which runs under trio in a thread of its own. So a test
may use it under any event loop, or none, and faults go on while the test blocks.
"""

import itertools
import random
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Literal, Unpack

import trio

from journal import aio, client, sync
from journal.client.client_thread import Settings
from journal.errors import JournalError
from synod.chaos.faults import INJECTORS
from synod.chaos.harness import FAILURES, READY_TIMEOUT_S, Harness
from synod.chaos.judge import RunResult, judge
from synod.chaos.network import CLIENTS, Cuts, between
from synod.chaos.proxies import ProxiedCluster
from synod.chaos.results import write_results
from synod.chaos.schedule import unprivileged_rounds
from synod.history import Recorder
from synod.history.calls import record_calls
from synod.history.client import TailRecorder
from synod.local import LocalCluster, LocalClusterError
from synod.local.guard import guarded
from synod.local.plan import NODES_MAX
from synod.local.processes import poll
from synod.testing.loop import Loop

Node = int | Literal["leader"]

FAST = ("--election-timeout-ms", "500", "--heartbeat-interval-ms", "50")
"""Node options with short election timeouts, because a test waits for many elections."""
AGENTS_MAX = 16
BY_HAND = 0
"""The harness's number for the cuts that a test makes itself."""


def plan(folder: Path, nodes: int = 3, agents: int = 0) -> ProxiedCluster:
    """Plan a cluster that can be partitioned. Raises ``ValueError``."""
    for name, count, least, most in ("nodes", nodes, 1, NODES_MAX), ("agents", agents, 0, AGENTS_MAX):
        if type(count) is not int or not least <= count <= most:
            raise ValueError(f"{name}: expected a number from {least} to {most}, got {count!r}")
    return ProxiedCluster.create(folder / "cluster", nodes, agents, node_args=FAST, schedulers=min(agents, 1))


class Cluster:
    """Real nodes on this machine. A method that injects a fault blocks until that has taken effect."""

    def __init__(
        self,
        folder: Path,
        cluster: LocalCluster,
        *,
        is_exclusive: bool = False,
        say: Callable[[str], None] = print,
    ) -> None:
        """Start ``cluster``. Until ``close``, this process connects as its operator.

        ``is_exclusive``: the caller records every client, and may start and stop nodes by other means.
        """
        self.folder = folder
        self._local = cluster
        self._proxies = cluster.proxies if isinstance(cluster, ProxiedCluster) else None
        self._numbers = itertools.count(1)
        self._cuts: Cuts = {}
        self._former_leaders: dict[str, int] = {}
        """The node that "leader" meant for each kind of fault, until that is undone."""
        self._faults: dict[tuple[str, int], ExitStack] = {}
        self._seeds: list[int] = []
        self._unused_chaos = 0
        self._turn = trio.Semaphore(1)
        """Held by ``chaos`` during a fault, and by the test while it signals or starts nodes."""
        self.fault_count = 0
        """How many faults ``chaos`` has begun."""
        self._tail: TailRecorder | None = None
        self._stop_following: Callable[[], None] | None = None
        self._background: list[Callable[[], None]] = []
        with ExitStack() as stack:
            stack.enter_context(guarded(cluster))
            self._harness = Harness(
                folder, cluster, proxies=self._proxies, foreign_any=not is_exclusive, say=say
            )
            stack.callback(self._harness.close)
            self._recorder = Recorder(folder / "clients.jsonl")
            stack.callback(self._recorder.close)
            cluster.start()
            cluster.wait_ready(READY_TIMEOUT_S)
            cluster.wait_agents(READY_TIMEOUT_S)
            stack.enter_context(cluster.as_operator())
            self._loop = stack.enter_context(closing(Loop()))
            if not is_exclusive:
                self._stop_following = self._loop.start(self._follow)
                self._background = [self._loop.start(self._harness.watch), self._stop_following]
            self._closing = stack.pop_all()

    # -- clients ---------------------------------------------------------------------------

    @property
    def endpoints(self) -> list[str]:
        """Each node's ``host:port``, for any client of Synod or etcd. Its calls are not recorded."""
        return self._local.endpoints

    def connect(self, **settings: Unpack[Settings]) -> sync.SyncJournal:
        """Return a recorded client of ``journal.sync``."""
        journal = sync.connect(self._endpoints_for(settings), **settings)
        self._record(journal._portal.thread.journal)
        return journal

    def connect_asyncio(self, **settings: Unpack[Settings]) -> aio.AsyncJournal:
        """Return a recorded client of ``journal.aio``."""
        journal = aio.connect(self._endpoints_for(settings), **settings)
        self._record(journal._portal.thread.journal)
        return journal

    @asynccontextmanager
    async def connect_trio(self, **settings: Unpack[Settings]) -> AsyncIterator[client.Journal]:
        """Open a recorded client of ``journal.client``."""
        async with client.connect(self._endpoints_for(settings), **settings) as journal:
            self._record(journal)
            yield journal

    def _endpoints_for(self, settings: Settings) -> list[str]:
        if "endpoints" in settings:
            raise TypeError(
                "a recorded client takes no endpoints: it uses all nodes. For an unrecorded client of some,"
                " use journal.sync.connect(synod_cluster.endpoints[:1])"
            )
        return self.endpoints

    def _record(self, journal: client.Journal) -> None:
        catch_up = partial(trio.to_thread.run_sync, self._loop.call, self._catch_up)
        record_calls(journal, self._recorder, f"client{next(self._numbers)}", catch_up)

    async def _follow(self) -> None:
        """Record the commits as they come: a compaction may remove them before the end."""
        with suppress(JournalError):  # the final tails are left
            async with self._harness.journal() as journal:
                self._tail = TailRecorder(journal, self._harness.recorder, "live-tail")
                await self._tail.run_across_gaps()

    async def _catch_up(self) -> None:
        with suppress(JournalError, trio.TooSlowError):  # the caller's own request reports an outage
            async with self._harness.journal() as journal:
                revision = await journal.revision()
            if self._tail is not None:
                await self._tail.reach(revision)

    # -- faults ----------------------------------------------------------------------------

    def leader(self) -> int:
        """Wait for a leader that reaches a majority, and return its number."""
        leader: int | None = None

        def is_missing() -> bool:
            nonlocal leader
            leader, nodes = self._local.leader(), self._local.nodes
            cuts = self._proxies.cuts if self._proxies else {}
            return leader is None or 2 * sum((leader, node) not in cuts for node in nodes) <= len(nodes)

        if poll(is_missing, READY_TIMEOUT_S):
            raise LocalClusterError(
                f"no leader within {READY_TIMEOUT_S:g} s: is a majority up and connected?"
            )
        assert leader is not None
        return leader

    def kill(self, *nodes: Node) -> None:
        """End nodes with SIGKILL. Their data stays."""
        with self._between_faults():
            for node in self._targets("kill", nodes):
                self._kill(node)

    def _kill(self, node: int) -> None:
        self._require_running(node)
        self._begin("kill", node, f"SIGKILL to node {node}")
        self._end("pause", node)
        self._harness.down.discard(node)
        self._loop.call(self._harness.kill, node)

    def restart(self, *nodes: Node) -> None:
        """Start nodes again, by default all that are down. One that runs is killed first.

        If no node is left paused or cut off, and a majority is up, wait until they have caught up.
        """
        with self._between_faults():
            self._notice_exits()
            down = [node for node in self._local.nodes if self._local.pid(node) is None]
            for node in self._undone("kill", nodes) or down:
                if node not in down:
                    self._kill(node)
                self._loop.call(self._harness.start, node)
                self._end("kill", node)
            up = [node for node in self._local.nodes if self._local.pid(node)]
            is_cut = self._proxies is not None and self._proxies.cuts
            if 2 * len(up) > len(self._local.nodes) and not self._harness.paused and not is_cut:
                self._local.wait_ready(READY_TIMEOUT_S)

    def pause(self, *nodes: Node) -> None:
        """Stop nodes with SIGSTOP."""
        with self._between_faults():
            for node in self._targets("pause", nodes):
                self._require_running(node)
                self._begin("pause", node, f"SIGSTOP to node {node}")
                self._harness.down.discard(node)
                self._loop.call(self._harness.pause, node)

    def resume(self, *nodes: Node) -> None:
        """Let paused nodes go on, by default all."""
        with self._between_faults():
            for node in self._undone("pause", nodes) or sorted(self._harness.paused):
                self._loop.call(self._harness.resume, node)
                self._end("pause", node)

    def isolate(self, *nodes: Node) -> None:
        """Cut each of these nodes off from every other node and from all clients."""
        for node in self._targets("cut", nodes):
            self._begin("cut", node, f"node {node} isolated")
            self._cut({**self._cuts, **between([node], [CLIENTS, *self._local.nodes])})

    def partition(self, *nodes: Node) -> None:
        """Cut these nodes off from the others. They reach each other, and clients reach both sides."""
        side = self._targets("cut", nodes)
        others = [node for node in self._local.nodes if node not in side]
        if not others:
            raise ValueError(
                f"expected the nodes of one side, got all: {side}. Use isolate to split them all"
            )
        for node in side:
            self._begin("cut", node, f"node {node} cut off from nodes {others}")
        self._cut({**self._cuts, **between(side, others)})

    def heal(self, *nodes: Node) -> None:
        """Restore the links of these nodes, by default all links."""
        healed = set(self._undone("cut", nodes) or self._local.nodes)
        self._cut({link: loss for link, loss in self._cuts.items() if healed.isdisjoint(link)})
        for node in healed:
            self._end("cut", node)

    def chaos(self, seed: int | None = None) -> AbstractContextManager[int]:
        """Inject one fault after another during the block, and yield the seed. Afterwards the cluster is
        whole, whatever the test itself did to it."""
        self._unused_chaos += 1
        return self._chaos(seed)

    @contextmanager
    def _chaos(self, seed: int | None) -> Iterator[int]:
        self._unused_chaos -= 1
        seed = random.SystemRandom().randrange(10**6) if seed is None else seed
        self._seeds.append(seed)
        self._harness.say(f"chaos with seed {seed}")
        stop = self._loop.start(self._inject, seed)
        try:
            yield seed
        finally:
            stop()
            self._recover()

    async def _inject(self, seed: int) -> None:
        for fault_round in unprivileged_rounds(seed, len(self._local.nodes)):
            [fault] = fault_round.faults
            async with self._turn:
                nodes = self._harness.by_rank(fault.ranks)
                stopped_by_test = self._harness.down | self._harness.paused
                if stopped_by_test.isdisjoint(nodes):  # the end of the fault would revive them
                    self.fault_count += 1
                    await INJECTORS[fault.kind](self._harness, fault, nodes)
            await trio.sleep(fault_round.calm_s)

    @contextmanager
    def _between_faults(self) -> Iterator[None]:
        """Wait until ``chaos`` has undone its current fault, and hold back its next one."""

        async def release() -> None:
            self._turn.release()

        self._loop.call(self._turn.acquire)
        try:
            yield
        finally:
            self._loop.call(release)

    def _notice_exits(self) -> None:
        if self._background:
            self._loop.call(self._harness.notice_exits)

    def _recover(self) -> None:
        self._notice_exits()
        self._loop.call(self._harness.heal)
        self._cuts = {}
        for kind, node in list(self._faults):
            self._end(kind, node)
        self._local.wait_ready(READY_TIMEOUT_S)

    def _targets(self, kind: str, nodes: Sequence[Node]) -> list[int]:
        if not nodes:
            raise ValueError('expected at least one node: a number, or "leader"')
        numbers = self._numbers_of(nodes, None)
        if "leader" in nodes:
            self._former_leaders[kind] = numbers["leader"]
        return sorted({*numbers.values()})

    def _undone(self, kind: str, nodes: Sequence[Node]) -> list[int]:
        return sorted({*self._numbers_of(nodes, self._former_leaders.get(kind)).values()})

    def _numbers_of(self, nodes: Sequence[Node], leader: int | None) -> dict[Node, int]:
        known = self._local.nodes
        for node in nodes:
            if node != "leader" and node not in known:
                raise ValueError(f'expected "leader" or one of the nodes {known}, got {node!r}')
        return {node: node if isinstance(node, int) else leader or self.leader() for node in nodes}

    def _require_running(self, node: int) -> None:
        if self._local.pid(node) is None:
            raise LocalClusterError(f"node {node} is not running")

    def _cut(self, cuts: Cuts) -> None:
        self._cuts = cuts
        self._loop.call(self._harness.cut, BY_HAND, cuts)

    def _begin(self, kind: str, node: int, text: str) -> None:
        span = self._faults.setdefault((kind, node), ExitStack())
        span.enter_context(self._harness.fault(kind, text, [node]))

    def _end(self, kind: str, node: int) -> None:
        self._faults.pop((kind, node), ExitStack()).close()
        if self._former_leaders.get(kind) == node:
            del self._former_leaders[kind]

    # -- the end, for the plugin and the command ---------------------------------------------

    def check(self) -> RunResult:
        """End the recording, undo all faults, read every node's history, and check it all."""
        self._recorder.close()  # a client that is still open must not see past the final tails
        try:
            self._recover()
            if self._stop_following is not None:  # nor must the live tail
                self._loop.call(self._catch_up)
                self._stop_following()
            self._loop.call(self._harness.finish)
        except* FAILURES as group:
            self._harness.failed(group)
        while self._background:
            self._background.pop()()
        unused = ["chaos() injected nothing: use it in a `with` statement"] if self._unused_chaos else []
        return judge(
            self._files(), [*unused, *self._harness.problems], has_workloads=bool(self._harness.clients)
        )

    def report(self, result: RunResult, again: str, failure: str = "") -> Path:
        """Write the HTML report and return its path. ``again`` is the command that repeats the test."""
        result = replace(result, problems=[*filter(None, [failure]), *result.problems])
        seed = ", ".join(map(str, self._seeds)) or "none"
        facts = {"seed": seed, "nodes": len(self._local.nodes), "rounds": self.fault_count, "again": again}
        return write_results(self._harness, self._files(), result, **facts)

    def close(self) -> None:
        """Kill every process of the cluster."""
        for kind, node in list(self._faults):
            self._end(kind, node)
        self._closing.close()

    def _files(self) -> list[Path]:
        return [*self._harness.files(), self._recorder.path]
