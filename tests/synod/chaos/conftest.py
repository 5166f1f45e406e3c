"""Fixture for fault injection on real node and client processes, ending in a check of the recorded history.

A test scripts its faults and never sleeps: after each step it waits, with a deadline, until the
clients have had a number of further offers acknowledged. At the end every node is restarted,
each node's full tail is recorded, and the checker verifies the history.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from synod.history import Recorder, Report, check, load
from synod.local import LocalCluster
from tests.support.waiting import until

READY_TIMEOUT_S = 30.0
FAST = ("--election-timeout-ms", "500", "--heartbeat-interval-ms", "50")
"""Node options with short election timeouts, because a test waits for many elections."""
END_TIMEOUT_S = 60.0
"""A generous timeout for shutdown steps: a busy machine can slow them, and their speed is not under test."""


class ClientProcess:
    """One process of ``synod.history.load``."""

    def __init__(self, chaos: Chaos, name: str, clients: int, workers: int, seed: int) -> None:
        self.file = chaos.folder / f"{name}.jsonl"
        self._log = (chaos.folder / f"{name}.log").open("wb")
        self._counted = 0
        self._accepted = 0
        command = [
            sys.executable,
            "-m",
            "synod.history.load",
            "--endpoints",
            ",".join(chaos.cluster.endpoints),
        ]
        command += ["--cluster", chaos.cluster.cluster_id, "--file", str(self.file), "--name", name]
        command += ["--clients", str(clients), "--workers", str(workers), "--seed", str(seed)]
        source = Path(__file__).parents[3]
        self.process = subprocess.Popen(command, cwd=source, stdout=self._log, stderr=subprocess.STDOUT)

    def accepted(self) -> int:
        """Return how many offers this process has had acknowledged."""
        if self.file.exists():
            with self.file.open("rb") as file:
                file.seek(self._counted)
                new = file.read()
            complete_lines = new[: new.rfind(b"\n") + 1]
            self._counted += len(complete_lines)
            self._accepted += complete_lines.count(b'"accepted":')
        return self._accepted

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self._log.close()

    def stop(self, timeout_s: float) -> None:
        """Stop the process gracefully. A nonzero exit code points to a client library bug."""
        if self.process.poll() is None:
            self.process.terminate()
            self.process.wait(timeout_s)
        self._log.close()
        output = Path(self._log.name).read_text()
        assert self.process.returncode == 0, f"a client process failed:\n{output[-3000:]}"


class Chaos:
    """A cluster, its client processes, and their recorded history."""

    def __init__(
        self, folder: Path, nodes: int, cluster: LocalCluster | None = None, tls: str = "require"
    ) -> None:
        """Start ``cluster``, which must not be running yet, or a new one. The test acts as its operator."""
        self.folder = folder
        self.cluster = cluster or LocalCluster.create(
            folder / "cluster", nodes=nodes, node_args=FAST, tls=tls
        )
        self.recorder = Recorder(folder / "chaos.jsonl")
        self.clients: list[ClientProcess] = []
        self.killed_clients: list[ClientProcess] = []
        self.cluster.start()
        self.cluster.wait_ready(READY_TIMEOUT_S)
        self._identity = ExitStack()
        self._identity.enter_context(self.cluster.as_operator())

    def start_client(self, name: str, clients: int = 2, workers: int = 2) -> ClientProcess:
        process = ClientProcess(self, name, clients, workers, seed=len(self.clients))
        self.clients.append(process)
        return process

    def note(self, text: str) -> None:
        self.recorder.note(text)

    def leader(self) -> int:
        """Wait for a leader and return it."""
        return until(self.cluster.leader, "a leader")

    def follower(self) -> int:
        leader = self.leader()
        running = self.cluster.running()
        return next(node for node in self.cluster.nodes if node != leader and f"node-{node}" in running)

    def kill(self, node: int) -> None:
        self.note(f"SIGKILL to node {node}")
        self.cluster.kill_node(node)

    def restart(self, *nodes: int) -> None:
        for node in nodes:
            self.note(f"node {node} is started again")
            self.cluster.start_node(node)
        self.cluster.wait_ready(READY_TIMEOUT_S)

    def pause(self, node: int) -> None:
        self.note(f"SIGSTOP to node {node}")
        self.cluster.pause_node(node)

    def resume(self, node: int) -> None:
        self.note(f"SIGCONT to node {node}")
        self.cluster.resume_node(node)

    def accepted(self) -> int:
        return sum(client.accepted() for client in self.clients)

    def progress(self, offers: int = 40) -> None:
        """Wait until ``offers`` more offers are acknowledged, which shows that the journal is available."""
        baseline = self.accepted()

        def has_progressed() -> bool:
            for client in self.clients:
                if client not in self.killed_clients:
                    assert client.process.poll() is None, f"client {client.file.stem} ended by itself"
            return self.accepted() >= baseline + offers

        until(has_progressed, f"{offers} more offers are acknowledged")

    def kill_client(self, client: ClientProcess) -> None:
        """SIGKILL a client process, which leaves its operations in flight indeterminate."""
        self.note(f"SIGKILL to client {client.file.stem}")
        client.kill()
        self.killed_clients.append(client)

    def finish(self, *, after: int = 0) -> Report:
        """Stop the clients, restart any stopped nodes, record every node's tail, and check the history.

        ``after`` is the compaction revision; the clients' own tails cover the revisions up to it.
        """
        for client in self.clients:
            if client not in self.killed_clients:
                client.stop(END_TIMEOUT_S)
        self.cluster.start()
        self.cluster.wait_ready(READY_TIMEOUT_S)
        trio.run(self._collect, after)
        files = [self.folder / "chaos.jsonl", *(client.file for client in self.clients)]
        report = check(load(files))
        print(report)
        assert report.ok, str(report)
        assert report.counts["chains"] >= len(self.cluster.nodes)
        return report

    async def _collect(self, after: int) -> None:
        from journal.rpc.client.connector import new_connector
        from synod.history.client import record_end

        connector = new_connector(cluster=self.cluster.cluster_id)
        nodes = dict(zip(self.cluster.nodes, self.cluster.endpoints, strict=True))
        await record_end(connector, nodes, self.recorder, after=after, timeout_s=END_TIMEOUT_S)
        await connector.aclose()

    def clean_up(self) -> None:
        for client in self.clients:
            if client.process.poll() is None:
                client.kill()
        self.recorder.close()
        self.cluster.kill_all()
        self._identity.close()


@pytest.fixture
def chaos(tmp_path: Path) -> Iterator[Callable[..., Chaos]]:
    """Yield a factory for clusters that are killed when the test ends."""
    runs: list[Chaos] = []

    def make(nodes: int, tls: str = "require") -> Chaos:
        new_run = Chaos(tmp_path, nodes, tls=tls)
        runs.append(new_run)
        return new_run

    yield make
    for run in runs:
        run.clean_up()
