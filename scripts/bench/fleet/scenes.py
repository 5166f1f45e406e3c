"""The fleet benchmark's scenarios and measurements, in order. Each scene adds to ``figures``."""

import statistics
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count, cycle

import trio
from trio.to_thread import run_sync

from cluster.feed import SharedFeed
from cluster.records import LastStatus
from journal.client import Journal
from journal.errors import JournalError
from journal.fleet import CLIENTS_PER_TTL_S, TRIES_PER_TTL, TTL_S_DEFAULT, TTL_SLACK
from journal.util.endpoints import address_of
from schedulers.placement import ZONE_ATTRIBUTE
from scripts.bench import api
from scripts.bench.fleet.fleet import Fleet
from scripts.bench.fleet.handshakes import handshakes_s
from scripts.bench.fleet.light import ZONES
from scripts.bench.moto import CLUSTER

SERVICE_TASKS = 100
LOOK_S, WAIT_S_MAX = 0.5, 1_800.0
EXPIRY_S = 2.0
COMMANDS = ("status", "instance list", "service list", "ps")


@dataclass
class Scenes:
    fleet: Fleet
    journal: Journal
    feed: SharedFeed
    tasks: int
    idle_s: float
    figures: dict[str, float] = field(default_factory=dict)

    def _note(self, **figures: float) -> None:
        self.figures |= figures
        print(" ", *(f"{name}={value:.4g}" for name, value in figures.items()), file=sys.stderr)

    def _connected(self) -> set[tuple[str, float | None]]:
        """Return each instance with the time at which it took its lease."""
        views = self.feed.state.instances(CLUSTER)
        return {(view.id, view.alive.record.connected_at) for view in views if view.alive}

    def _running(self) -> dict[str, str]:
        """Return the instance of each task that runs, and is to."""
        views = self.feed.state.tasks(CLUSTER, last=LastStatus.RUNNING)
        return {view.id: view.instance for view in views if not view.is_to_stop}

    async def _pause(self, number: int, progress: str) -> None:
        self.fleet.check_agents()
        if number % 20 == 19:
            print(f"    {progress}", file=sys.stderr)
        await trio.sleep(LOOK_S * max(1, self.fleet.machines / 1_000))

    async def _until(self, present: Callable[[], int], expected: int) -> None:
        with trio.fail_after(WAIT_S_MAX):
            for number in count():
                if (reached := present()) >= expected:
                    return
                await self._pause(number, f"{reached} of {expected}")

    def _cpu_s(self) -> dict[str, float]:
        return {name: sum(process.cpu_times()[:2]) for name, process in self.fleet.control_plane().items()}

    async def _idle_cores(self) -> tuple[float, float, float]:
        """Return the load of the leader, of the busier follower, and of the whole control plane."""
        leader, before = f"node-{await run_sync(self.fleet.leader)}", self._cpu_s()
        await trio.sleep(self.idle_s)
        cores = {name: (cpu_s - before[name]) / self.idle_s for name, cpu_s in self._cpu_s().items()}
        followers = (cores[name] for name in cores if name.startswith("node") and name != leader)
        return cores[leader], max(followers), sum(cores.values())

    async def join(self) -> None:
        began, machines = trio.current_time(), self.fleet.machines
        await run_sync(self.fleet.start_agents)
        await self._until(lambda: len(self._connected()), machines)
        self._note(join_s=trio.current_time() - began)
        await trio.sleep(2 * self.idle_s)  # a new agent makes its periodic calls once more within a minute

    async def join_and_idle(self) -> None:
        await trio.sleep(self.idle_s / 10)
        leader_alone, _, all_alone = await self._idle_cores()
        await self.join()
        machines = self.fleet.machines
        leader, follower, total = await self._idle_cores()
        self._note(leader_alone=leader_alone, leader=leader, follower=follower)
        self._note(leader_each=(leader - leader_alone) / machines, all_each=(total - all_alone) / machines)

    async def start_tasks(self) -> None:
        ask, began, before = api.raw(self.fleet.api), trio.current_time(), sum(self._cpu_s().values())
        main = {"name": "main", "image": "-", "command": ["sleep", "1d"], "cpu": 16, "memory": 32}
        await run_sync(ask, "RegisterTaskDefinition", {"family": "idle", "containerDefinitions": [main]})
        for first in range(0, self.tasks, SERVICE_TASKS):
            service = {"serviceName": f"s{first}", "desiredCount": min(SERVICE_TASKS, self.tasks - first)}
            await run_sync(ask, "CreateService", {"cluster": CLUSTER, "taskDefinition": "idle", **service})
        await self._until(lambda: len(self._running()), self.tasks)
        task_ms = 1000 * (sum(self._cpu_s().values()) - before) / self.tasks
        mib = max(process.memory_info().rss for process in self.fleet.control_plane().values()) / 2**20
        self._note(tasks=self.tasks, start_s=trio.current_time() - began, task_ms=task_ms, mib=mib)

    async def ask_the_api(self) -> None:
        """In turns with a second cluster, which has one machine."""
        async with api.served(self.fleet.cluster.folder.with_name("one"), api.SMALL, "local") as one:
            targets = [(api.raw(self.fleet.api), list(self._running())), (api.raw(one), one.tasks)]
            for operation in ("ListTasks", "DescribeTasks"):
                times = await run_sync(api.in_turns, operation, targets, self.idle_s / 15)
                large, small = map(statistics.median, times)
                self._note(**{f"{operation}_ms": large, operation: large / small})

    async def run_commands(self) -> None:
        for command in COMMANDS:
            where = [f"--dir={self.fleet.cluster.folder}"] + [f"--cluster-name={CLUSTER}"] * (
                command != "status"
            )
            began = trio.current_time()
            words = [sys.executable, "-m", "synod", *command.split(), *where]
            await trio.run_process(words, stdout=subprocess.DEVNULL)
            self._note(**{command: trio.current_time() - began})

    async def _tails(self) -> int:
        tails = 0
        for endpoint in self.journal.endpoints:
            with suppress(JournalError):
                tails += (await self.journal.status(endpoint)).tails
        return tails

    async def _usual_tails(self) -> float:
        """An agent that is moving may be counted at two nodes, or at none."""
        counts = []
        for _ in range(5):
            counts.append(await self._tails())
            await trio.sleep(LOOK_S)
        return statistics.median(counts)

    @asynccontextmanager
    async def _recovery(self, name: str) -> AsyncIterator[float]:
        """Time a fault until an offer is accepted, and until all leases and 99 % of the tails are back."""
        connected, running, tails = self._connected(), self._running(), await self._usual_tails()
        began = trio.current_time()
        yield began
        with trio.fail_after(WAIT_S_MAX):
            revision = await self.journal.put(b"bench", b"", timeout_s=None)
            written_at = trio.current_time()
            await self.feed.reached(revision)
            # By then, the lease of an agent that has not come back is over: the leader's grace ends a term
            # after the last of the others has renewed.
            term_s = max(TTL_S_DEFAULT, TTL_SLACK * self.fleet.machines / CLIENTS_PER_TTL_S)
            judged_after_s = term_s + term_s / TRIES_PER_TTL + EXPIRY_S
            whole_since = None
            for number in count():
                leases, open_tails = len(self._connected()), await self._tails()
                is_whole = leases == self.fleet.machines and (whole_since or open_tails >= tails * 0.99)
                whole_since = (whole_since or trio.current_time()) if is_whole else None
                if whole_since and trio.current_time() > whole_since + judged_after_s:
                    break
                await self._pause(number, f"{leases} leases, {open_tails} of {tails} tails")
        assert whole_since is not None
        figures = {
            "write_s": written_at - began,
            "whole_s": whole_since - began,
            "leases": len(connected - self._connected()),
            "stopped": len(running.keys() - self._running().keys()),
        }
        self._note(**{f"{name}_{figure}": value for figure, value in figures.items()})

    async def kill_a_node(self, role: str) -> None:
        """Of the followers, the one with the most tails."""
        await run_sync(self.fleet.leader)
        nodes = [await self.journal.status(endpoint) for endpoint in self.journal.endpoints]
        victim = max(nodes, key=lambda status: (status.role == role, status.tails)).node
        async with self._recovery(role):
            await run_sync(self.fleet.cluster.kill_node, victim)
        await run_sync(self.fleet.cluster.start_node, victim)
        await run_sync(self.fleet.leader)

    async def reconnect_all(self) -> None:
        """Kill all nodes and start them again: every connection, tail and renewal comes back at once."""
        cluster = self.fleet.cluster
        needed_s = await run_sync(handshakes_s, cluster, self.fleet.machines)
        async with self._recovery("reconnect") as began, trio.open_nursery() as nursery:
            for node in cluster.nodes:
                await run_sync(cluster.kill_node, node)
            nursery.start_soon(run_sync, partial(cluster.start, agents=False))
            await self._until_a_node_listens()
            down_s = trio.current_time() - began
        return_s = self.figures["reconnect_whole_s"] - down_s
        self._note(return_s=return_s, handshakes_s=needed_s, return_ratio=return_s / needed_s)

    async def _until_a_node_listens(self) -> None:
        with trio.fail_after(WAIT_S_MAX):
            for endpoint in cycle(self.fleet.cluster.endpoints):
                with suppress(OSError):
                    async with await trio.open_tcp_stream(*address_of(endpoint)):
                        return
                await trio.sleep(LOOK_S / 10)

    async def lose_a_zone(self) -> None:
        views = self.feed.state.instances(CLUSTER)
        lost = {view.id for view in views if view.attributes[ZONE_ATTRIBUTE] == ZONES[-1]}

        def elsewhere() -> set[str]:
            return {task for task, instance in self._running().items() if instance not in lost}

        before, began = elsewhere(), trio.current_time()
        await run_sync(self.fleet.kill_zone, ZONES[-1])
        await self._until(lambda: len(elsewhere()), self.tasks)
        self._note(zone_s=trio.current_time() - began, zone_stopped=len(before - elsewhere()))
