"""The cluster under test and its clients: operations for the nemesis, and monitoring.

The ``Harness`` tracks the injected faults (nodes that are down or paused, links that are cut), so that
it can report any other exit of a node as a bug. It polls every node's status twice a second, and writes
the samples next to the history (``samples.jsonl``) for the report's timeline.
"""

import contextlib
import json
import math
import os
import shutil
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import psutil
import trio

from journal.client import Journal, connect
from journal.client.members import is_change_applied
from journal.connection import Connection, Connector
from journal.errors import InvalidRequest, JournalError
from journal.offers import Offer, Put
from journal.paxos.changes import AddLearner, Remove
from journal.program.process import leaves
from journal.rpc.client.connector import new_connector
from journal.status import NodeStatus
from journal.types import NodeId
from journal.util.files import replacing, sync_path
from journal.util.text import counted
from synod.admin.members import ensure, promote, settled
from synod.chaos.clients import ClientFailed, ClientProcess
from synod.chaos.disk import SmallDisk
from synod.chaos.fuse.disk import FuseDisk
from synod.chaos.network import Cuts, Network, inside
from synod.chaos.network import endpoint as place_of
from synod.chaos.proxies import Proxies
from synod.history import Recorder
from synod.history.client import RecordingClient, error_json, record_end
from synod.local import LocalCluster, LocalClusterError
from synod.local.processes import last_lines
from synod.local.view import ballot_of

SAMPLE_INTERVAL_S = 0.5
SAMPLE_TIMEOUT_S = 0.4
PROGRESS_OFFERS = 10
PROGRESS_TIMEOUT_S = 20.0
"""After all faults are healed, offers must be acknowledged again within this time."""
READY_TIMEOUT_S = 40.0
FINISH_TIMEOUT_S = 60.0
MEMBER_TIMEOUT_S = 20.0
REJOIN_TIMEOUT_S = 40.0
"""After all faults are healed, a wiped node must be a voter again within this time."""
PROMOTION_TIMEOUT_S = 90.0
"""After all faults are healed, a pending promotion is retried for this long."""
HISTORY_KEPT_S = 8.0
"""The compaction fault keeps revisions younger than this, so that the clients' tails can still read them."""
OVERLOAD_PER_CORE = 4.0
"""Above this load average a missed deadline says more about the machine than about the journal."""
BULK_VALUE_BYTES = 64 * 1024
STORAGE_FAILED = 3
"""The exit code of a node whose disk failed."""


class NoProgress(Exception):
    """The journal did not make progress in time: a liveness failure."""


def overload() -> str:
    """Describe this machine's load if it is overloaded; otherwise return an empty string."""
    load, cores = os.getloadavg()[0], len(os.sched_getaffinity(0))
    return f"load average {load:.0f} on {cores} cores" if load > OVERLOAD_PER_CORE * cores else ""


FAILURES = NoProgress, ClientFailed, LocalClusterError, JournalError, trio.TooSlowError
"""The exceptions that abort a run and fail it."""


class ChaosCluster(LocalCluster):
    """A local cluster in which each node has its own network namespace and wall clock offset."""

    disks: Mapping[int, Path] = {}
    small_buffers: Collection[int] = ()
    """Nodes that run with a small LevelDB write buffer, to flush tables often (``small_buffer``)."""
    transports: Mapping[int, str] = {}
    """The gRPC implementation (builtin or grpcio) by node number, where it overrides the cluster's."""

    def node_folder(self, node: int) -> Path:
        disk = self.disks.get(node)
        return disk / "data" if disk else super().node_folder(node)

    def clock_file(self, node: int) -> Path:
        return self.folder / f"clock-{node}"

    def set_clock(self, node: int, by_s: float) -> None:
        with replacing(self.clock_file(node)) as file:
            file.write(f"{by_s}\n".encode())

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        kind, _, number = name.partition("-")
        if kind != "node":
            return super()._command(name, command)
        module = "synod.chaos.small_buffer" if int(number) in self.small_buffers else "synod.chaos.clock"
        clock = ["-m", module, str(self.clock_file(int(number)))]
        transport = self.transports.get(int(number), self.transport)
        return [*inside(int(number)), sys.executable, "-P", *clock, *command, "--transport", transport]


class Harness:
    """The state of one chaos run. Its methods run under trio, and blocking calls go to threads."""

    def __init__(
        self,
        folder: Path,
        cluster: LocalCluster,
        *,
        network: Network | None = None,
        proxies: Proxies | None = None,
        foreign_any: bool = False,
        disks: Mapping[int, SmallDisk] | None = None,
        fuse: Mapping[int, FuseDisk] | None = None,
        say: Callable[[str], None] = print,
    ) -> None:
        self.folder = folder
        self.cluster = cluster
        self.network = network
        self._proxies = proxies
        self.disks = dict(disks or {})
        self.fuse = dict(fuse or {})
        """The FUSE disks, by node."""
        self.recorder = Recorder(folder / "chaos.jsonl", foreign_any=foreign_any)
        self.clients: list[ClientProcess] = []
        self.problems: list[str] = []
        """Failures found during the run, apart from the history check."""
        self.excused: list[str] = []
        """The ``problems`` that are only deadlines missed on an overloaded machine."""
        self.down: set[int] = set()
        self.paused: set[int] = set()
        self.may_exit: set[int] = set()
        """Nodes that are allowed to exit with ``STORAGE_FAILED`` now, because of an injected disk fault."""
        self.statuses: dict[int, NodeStatus] = {}
        self.numbers: dict[int, int] = {}
        """Each node's current member id, which changes when the node rejoins after being wiped."""
        self.wiped: dict[int, int] = {}
        """Nodes that lost their data directory and are not voters again yet, with their old member ids."""
        self.restored: set[int] = set()
        """The subset of ``wiped`` that was restored from a stale copy."""
        self.compacted = 0
        self.active: dict[int, str] = {}
        """Descriptions of the active faults, by fault number."""
        self._say = say
        self._began = time.monotonic()
        self._samples = (folder / "samples.jsonl").open("a", encoding="utf-8")
        self._cuts: dict[int, Cuts] = {}
        self._faults = 0
        self._revisions: list[tuple[float, int]] = []
        self.initial_nodes = tuple(cluster.nodes)
        """The initial nodes. Clients know only their endpoints, so enough of them must remain members."""
        self.joining: int | None = None
        """A node that is being added and is not a voter yet."""
        self._newest = 0
        self._client_pauses: list[list[float]] = []
        """The [start, end] times of client pauses. A resumed client lags by that much until it catches up."""

    # -- reporting ---------------------------------------------------------------------

    def say(self, text: str) -> None:
        self._say(f"[{time.monotonic() - self._began:7.1f}s] {text}")

    def problem(self, text: str) -> None:
        self.problems.append(text)
        self.recorder.note(f"PROBLEM: {text}", problem=text)
        self.say(f"PROBLEM: {text}")

    def late(self, text: str) -> None:
        """Report a missed deadline. On an overloaded machine the run is inconclusive, not failed."""
        if load := overload():
            text = f"{text} ({load})"
            self.excused.append(text)
        self.problem(text)

    def failed(self, group: BaseExceptionGroup[Any]) -> None:
        errors = leaves(group)
        is_late = all(isinstance(error, NoProgress | trio.TooSlowError) for error in errors)
        (self.late if is_late else self.problem)(f"{type(errors[0]).__name__}: {errors[0]}")

    @contextlib.contextmanager
    def fault(self, kind: str, text: str, nodes: Sequence[int]) -> Iterator[int]:
        """Record the start and end of a fault around a block; yield the fault's number."""
        self._faults += 1
        number = self._faults
        facts = {"number": number, "fault": kind, "nodes": list(nodes)}
        self.recorder.note(text, phase="begin", **facts)
        self.say(text)
        self.active[number] = text
        try:
            yield number
        finally:
            del self.active[number]
            self.recorder.note(f"end of {kind}", phase="end", **facts)

    # -- nodes ---------------------------------------------------------------------------

    @property
    def nodes(self) -> list[int]:
        return self.cluster.nodes

    def leader(self) -> int | None:
        """Return the leader with the highest ballot in the latest status samples."""
        leaders = [
            (ballot_of(status), node) for node, status in self.statuses.items() if status.role == "leader"
        ]
        return max(leaders)[1] if leaders else None

    def by_rank(self, ranks: Sequence[int]) -> list[int]:
        """Map ranks to node numbers: rank 0 is the current leader, ranks 1, 2, … the other nodes in order."""
        leader = self.leader() or self.nodes[0]
        ordered = [leader, *(node for node in self.nodes if node != leader)]
        return [ordered[rank] for rank in ranks if rank < len(ordered)]

    async def kill(self, node: int, sig: signal.Signals = signal.SIGKILL) -> None:
        if node in self.down or node not in self.nodes:
            return
        if node in self.paused and sig is not signal.SIGKILL:
            await self.resume(node)
        self.down.add(node)
        self.paused.discard(node)
        self.statuses.pop(node, None)
        if f"node-{node}" in self.cluster.running():
            await trio.to_thread.run_sync(self.cluster.kill_node, node, sig)

    async def start(self, node: int) -> None:
        if node not in self.nodes:  # it was removed meanwhile
            return
        await trio.to_thread.run_sync(self.cluster.start_node, node)
        self.down.discard(node)

    async def wipe(self, node: int) -> None:
        """Kill a node, delete its data directory and restart it. Its status must have been polled before."""
        self.wiped[node] = self.numbers[node]
        await self.kill(node)
        await trio.to_thread.run_sync(self.cluster.mark_created, [node])
        await trio.to_thread.run_sync(_remove, self.cluster.node_folder(node))
        await self.start(node)

    async def copy(self, node: int) -> Path:
        """Take a point-in-time copy of a node's directory, pausing the node meanwhile."""
        copy = self.folder / f"copy-{node}"
        if copy.exists():  # left by an earlier fault, whose node went away before the restore
            await trio.to_thread.run_sync(_remove, copy)
        await self.pause(node)
        await trio.to_thread.run_sync(shutil.copytree, self.cluster.node_folder(node), copy)
        await self.resume(node)
        return copy

    async def restore(self, node: int, copy: Path) -> None:
        """Kill a node, replace its directory with ``copy``, restart it. Its status must have been polled."""
        self.wiped[node] = self.numbers[node]
        self.restored.add(node)
        await self.kill(node)
        folder = self.cluster.node_folder(node)
        await trio.to_thread.run_sync(_remove, folder)
        await trio.to_thread.run_sync(shutil.copytree, copy, folder)
        await trio.to_thread.run_sync(_remove, copy)
        await self.start(node)

    async def wait_for_rejoins(self) -> None:
        """Wait until all wiped nodes have rejoined as voters under new ids. Raises ``NoProgress``."""
        end = trio.current_time() + REJOIN_TIMEOUT_S
        while missing := [node for node in self.wiped if not self._votes_again(node)]:
            if trio.current_time() > end:
                states = {node: f"{s.role} {s.health}" for node, s in sorted(self.statuses.items())}
                raise NoProgress(
                    f"nodes {missing} were wiped, and do not vote again {REJOIN_TIMEOUT_S:g} s after all"
                    f" faults were healed; the nodes report {states}"
                )
            await trio.sleep(0.1)
        for node, number in self.wiped.items():
            self.say(f"  node {node} is a voter again: member id {number} is now {self.numbers[node]}")
        self.wiped.clear()
        self.restored.clear()

    def _votes_again(self, node: int) -> bool:
        status = self.statuses.get(node)
        if status is None:
            return False
        if status.node == self.wiped[node]:  # same id: the rollback is undetectable, or not detected yet
            return node in self.restored and status.health == "ok"
        return any(member.voter and member.node == status.node for member in status.members)

    async def pause(self, node: int) -> None:
        if node in self.nodes and node not in self.down | self.paused:
            self.paused.add(node)
            await trio.to_thread.run_sync(self.cluster.pause_node, node)

    async def resume(self, node: int) -> None:
        if node in self.paused and node not in self.down and node in self.nodes:
            await trio.to_thread.run_sync(self.cluster.resume_node, node)
        self.paused.discard(node)

    async def cut(self, number: int, cuts: Cuts) -> None:
        """Set the network cuts of fault ``number``. The cuts of other active faults stay in place."""
        links = self.network or self._proxies
        assert links is not None
        self._cuts[number] = cuts
        merged: dict[tuple[int, int], float] = {}
        for fault_cuts in self._cuts.values():
            for link, loss in fault_cuts.items():
                merged[link] = max(loss, merged.get(link, 0.0))
        await trio.to_thread.run_sync(links.cut, merged)

    async def heal(self) -> None:
        """Heal all faults that are still active."""
        self._cuts.clear()
        if links := self.network or self._proxies:
            await trio.to_thread.run_sync(links.heal)
        for disk in self.disks.values():
            disk.empty()
        for fuse_disk in self.fuse.values():
            await trio.to_thread.run_sync(fuse_disk.heal)
        for node in sorted(self.paused):
            await self.resume(node)
        running = self.cluster.running()
        for node in self.nodes:
            if f"node-{node}" not in running:
                await self.start(node)
        self.down.clear()

    # -- operator actions --------------------------------------------------------------------

    def journal(self) -> contextlib.AbstractAsyncContextManager[Journal]:
        return connect(self.cluster.endpoints, cluster=self.cluster.cluster_id)

    @contextlib.asynccontextmanager
    async def recording_client(self) -> AsyncIterator[RecordingClient]:
        async with self.journal() as journal:
            yield RecordingClient(journal, self.recorder, f"chaos-{self.recorder.number()}")

    async def compact(self) -> None:
        """Compact the revisions that every client's tail has had several seconds to receive."""
        before = time.monotonic() - HISTORY_KEPT_S
        for paused_at, resumed_at in reversed(self._client_pauses):
            if resumed_at > before:
                before = min(before, paused_at - HISTORY_KEPT_S)
        old = [revision for sampled_at, revision in self._revisions if sampled_at < before]
        revision = (old[-1] if old else 0) - 100
        if revision <= self.compacted:
            return
        number = self.recorder.number()
        self.recorder.invoke("chaos", number, "compact", revision=revision)
        async with self.journal() as journal:
            try:
                self.compacted = revision
                await journal.compact(revision)
                self.recorder.complete("chaos", number, ended=True)
            except JournalError as error:
                self.recorder.complete("chaos", number, **error_json(error))

    async def put(self, key: bytes) -> JournalError | None:
        """Put a key as a recorded operation; return the error, if it failed."""
        async with self.recording_client() as client:
            outcome = await client.offer(Offer((Put(key, b"1"),)))
        return outcome if isinstance(outcome, JournalError) else None

    async def write_bulk(self, size: int) -> None:
        """Add about ``size`` bytes to the Paxos log. Each offer overwrites its own large value with an empty
        one, so the tails and the recorded commits stay small."""
        offer = Offer((Put(b"bulk", b"x" * BULK_VALUE_BYTES), Put(b"bulk", b"")))
        async with self.recording_client() as client:
            await client.offer_many([offer] * (size // BULK_VALUE_BYTES))

    async def transfer(self, to: int) -> str:
        async with self.journal() as journal:
            try:
                number = self.numbers.get(to, to)
                await journal.transfer_leadership(number, timeout_s=3.0)
            except JournalError as error:
                return f"leadership not transferred: {error}"
        return "leadership transferred"

    # -- members -----------------------------------------------------------------------------

    async def grow(self) -> str:
        """Add a learner and promote it to voter, or resume an addition that is still unfinished."""
        assert isinstance(self.cluster, ChaosCluster)
        assert self.network is not None
        if self.joining is None:
            self._newest = max(self._newest, *self.nodes, *self.numbers.values()) + 1
            self.joining = self._newest
            self.network.join(self.joining)
            self.cluster.set_clock(self.joining, 0.0)
        node, endpoint = self.joining, place_of(self.joining)
        try:
            async with self.journal() as journal:
                await ensure(journal, AddLearner(NodeId(node), endpoint))
                if node not in self.nodes:
                    self.down.add(node)  # configured but not started yet
                    self.cluster.add_joiner(node, endpoint)
                await self.start(node)
                await promote(journal, node, endpoint, MEMBER_TIMEOUT_S, lambda _text: None)
        except InvalidRequest as error:  # a wiped node took this id when it rejoined
            self.joining = None
            return f"node {node} is not added: {error}"
        except JournalError as error:
            return f"node {node} does not vote yet: {error}"
        self.cluster.mark_created([node])  # so that it starts with --rejoin if it loses its directory
        self.joining = None
        return f"node {node} votes"

    async def promote_last(self) -> None:
        """Finish promoting the node that is still joining, if any. Call this after healing all faults."""
        end = trio.current_time() + PROMOTION_TIMEOUT_S
        while self.joining is not None:
            self.say(f"  {(result := await self.grow())}")
            if self.joining is None:
                if "votes" not in result:
                    self.problem(f"after all faults were healed: {result}")
            elif trio.current_time() > end:
                self.late(f"{PROMOTION_TIMEOUT_S:g} s after all faults were healed: {result}")
                return
            else:
                await trio.sleep(SAMPLE_INTERVAL_S)

    async def shrink(self, node: int) -> str:
        """Remove a node from the membership permanently, then stop it."""
        change = Remove(NodeId(self.numbers.get(node, node)))
        try:
            async with self.journal() as journal:
                if not is_change_applied(change, await journal.members()):
                    await ensure(journal, change)
                await settled(journal, change)
        except JournalError as error:
            return f"node {node} is not removed: {error}"
        await self.resume(node)
        self.down.add(node)
        await trio.to_thread.run_sync(self.cluster.forget_node, node)
        self.statuses.pop(node, None)
        return f"node {node} is removed"

    # -- monitoring --------------------------------------------------------------------------

    async def watch(self) -> None:
        """Sample every node's status until cancelled."""
        connector = new_connector(cluster=self.cluster.cluster_id)
        connections: dict[int, Connection] = {}
        try:
            while True:
                began = trio.current_time()
                async with trio.open_nursery() as nursery:
                    for node in self.nodes:
                        nursery.start_soon(self._poll_status, connector, connections, node)
                self._write_sample()
                await trio.sleep_until(began + SAMPLE_INTERVAL_S)
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(5.0):
                for connection in connections.values():
                    await connection.aclose()
                await connector.aclose()

    async def _poll_status(self, connector: Connector, connections: dict[int, Connection], node: int) -> None:
        with trio.move_on_after(SAMPLE_TIMEOUT_S), contextlib.suppress(JournalError):
            if node not in self.down | self.paused:
                if node not in connections:
                    connections[node] = await connector.connect(self.cluster.endpoint(node))
                self.statuses[node] = await connections[node].status()
                self.numbers[node] = self.statuses[node].node
                return
        self.statuses.pop(node, None)

    def _write_sample(self) -> None:
        running = self.cluster.running()
        states: dict[str, Any] = {}
        for node in self.nodes:
            pid = running.get(f"node-{node}")
            status = self.statuses.get(node)
            if node in self.paused:
                state = "paused"
            elif pid is None:
                state = "down"
                self._handle_exit(node)
            else:
                state = status.role if status else "unreachable"
            states[str(node)] = {"state": state, "rss": _rss(pid)}
            if status:
                facts = {"ballot": status.ballot, "revision": status.revision, "applied": status.applied}
                states[str(node)] |= facts | {"health": status.health}
        newest = max((status.revision for status in self.statuses.values()), default=0)
        if newest:
            self._revisions.append((time.monotonic(), newest))
        sample = {"event": "sample", "t": time.monotonic_ns(), "nodes": states}
        self._samples.write(json.dumps(sample, separators=(",", ":")) + "\n")
        self._samples.flush()

    async def notice_exits(self) -> None:
        """Report unexpected exits now: a restart before the next sample would hide them."""
        for node in self.nodes:
            if self.cluster.pid(node) is None:
                self._handle_exit(node)

    def _handle_exit(self, node: int) -> None:
        """Report a node's exit as a problem, unless the nemesis killed it or made its disk fail."""
        if node in self.down:
            return
        self.down.add(node)
        code = self.cluster.exit_code(f"node-{node}")
        if node in self.may_exit and code == STORAGE_FAILED:
            self.recorder.note(f"node {node} exited because its disk failed, as expected")
            return
        tail = "\n".join(f"    {line[:300]}" for line in last_lines(self.cluster.log(f"node-{node}"), 6))
        self.problem(f"node {node} exited unexpectedly with code {code}:\n{tail}")

    def start_client(
        self, name: str, kinds: Sequence[str], seed: int, *, pause_s: float = 0.04, late: bool = False
    ) -> ClientProcess:
        client = ClientProcess(
            self.folder,
            name,
            kinds,
            endpoints=[plan.endpoint for plan in self.cluster.plans() if plan.node in self.initial_nodes],
            cluster=self.cluster.cluster_id,
            seed=seed,
            pause_s=pause_s,
            first_op=self.first_op,
            # A late client starts at the newest revision: older ones may be compacted before its tails begin.
            after=self._revisions[-1][1] if late and self._revisions else self.after,
        )
        self.clients.append(client)
        return client

    def running_client(self, number: int) -> ClientProcess:
        running = [client for client in self.clients if not client.killed]
        return running[number % len(running)]

    @contextlib.contextmanager
    def client_paused(self, client: ClientProcess) -> Iterator[None]:
        """SIGSTOP a client during a block; it may be killed meanwhile."""
        self._client_pauses.append(pause := [time.monotonic(), math.inf])
        client.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            client.process.send_signal(signal.SIGCONT)
            pause[1] = time.monotonic()

    def kill_client(self, number: int) -> ClientProcess:
        """SIGKILL a running client process, which leaves its operations in flight indeterminate."""
        client = self.running_client(number)
        client.killed = True
        client.kill()
        return client

    def accepted(self) -> int:
        return sum(client.accepted() for client in self.clients)

    async def progress(
        self,
        offers: int = PROGRESS_OFFERS,
        when: str = "after all faults were healed",
        timeout_s: float | None = None,
    ) -> float:
        """Wait until ``offers`` more offers are acknowledged; return the seconds that this took.

        Raises ``NoProgress``, ``ClientFailed``.
        """
        timeout_s = timeout_s or PROGRESS_TIMEOUT_S
        baseline, started = self.accepted(), trio.current_time()
        while (accepted := self.accepted()) < baseline + offers:
            for client in self.clients:
                client.require_alive()
            if trio.current_time() > started + timeout_s:
                states = {n: f"{s.role} {s.ballot} {s.health}" for n, s in sorted(self.statuses.items())}
                raise NoProgress(
                    f"{counted(accepted - baseline, 'offer')} acknowledged in {timeout_s:g} s {when}; "
                    f"the nodes report {states}"
                )
            await trio.sleep(0.05)
        return trio.current_time() - started

    # -- shutdown ----------------------------------------------------------------------------

    async def finish(self) -> None:
        """Heal all faults, stop the clients gracefully, and record every node's final state."""
        await self.heal()
        await self.promote_last()
        for client in self.clients:
            try:
                await trio.to_thread.run_sync(client.stop, FINISH_TIMEOUT_S)
            except ClientFailed as failed:
                self.problem(str(failed))
                client.kill()
        await trio.to_thread.run_sync(self.cluster.wait_ready, READY_TIMEOUT_S)
        connector = new_connector(cluster=self.cluster.cluster_id)
        try:
            nodes = dict(zip(self.cluster.nodes, self.cluster.endpoints, strict=True))
            await record_end(
                connector, nodes, self.recorder, after=max(self.compacted, self.after), timeout_s=60.0
            )
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(5.0):
                await connector.aclose()

    after = 0
    """The revision at which the recording began."""
    first_op = 0
    """The number of the clients' first operation. Each load-and-check period of ``synod up --chaos`` starts
    at a different one, so that offer labels stay unique."""

    def files(self) -> list[Path]:
        """Return the files of the history."""
        return [self.recorder.path, *(client.file for client in self.clients)]

    def close(self) -> None:
        for client in self.clients:
            client.kill()
        self.recorder.close()
        self._samples.close()
        for disk in self.fuse.values():
            disk.unmount()


def _remove(folder: Path) -> None:
    """Delete a directory durably, so that a simulated power loss cannot bring it back."""
    shutil.rmtree(folder)
    sync_path(folder.parent)


def _rss(pid: int | None) -> int:
    try:
        return int(psutil.Process(pid).memory_info().rss) if pid else 0
    except psutil.Error:
        return 0
