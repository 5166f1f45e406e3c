"""Fixture for fault injection on real node and client processes, ending in a check of the recorded history.

A test scripts its faults and never sleeps: after each step it waits, with a deadline, until the
clients have had a number of further offers acknowledged. At the end every node is restarted,
each node's full tail is recorded, and the checker verifies the history.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from synod.chaos.clients import ClientProcess
from synod.chaos.judge import RunResult
from synod.local import LocalCluster
from synod.testing.cluster import FAST, Cluster

TIMEOUT_S = 60.0
"""Generous: a busy machine can slow a step, and speed is not under test."""


class Chaos(Cluster):
    """The plugin's cluster under our own workload. Every client is recorded, so any other commit fails it."""

    def __init__(
        self, folder: Path, nodes: int, cluster: LocalCluster | None = None, tls: str = "require"
    ) -> None:
        """Start ``cluster``, which must not be running yet, or a new one. The test acts as its operator."""
        self.cluster = cluster or LocalCluster.create(
            folder / "cluster", nodes=nodes, node_args=FAST, tls=tls
        )
        super().__init__(folder, self.cluster, is_exclusive=True)
        self.recorder = self._harness.recorder
        self.note = self.recorder.note

    def start_client(self, name: str, clients: int = 2) -> ClientProcess:
        return self._harness.start_client(name, ["mixed"] * clients, len(self._harness.clients), pause_s=0.02)

    def follower(self) -> int:
        leader = self.leader()
        return next(node for node in self.cluster.nodes if node != leader and self.cluster.pid(node))

    def progress(self, offers: int = 40) -> None:
        """Wait until ``offers`` more offers are acknowledged, which shows that the journal is available."""
        self._loop.call(self._harness.progress, offers, "in a scripted test", TIMEOUT_S)

    def kill_client(self, client: ClientProcess) -> None:
        """SIGKILL a client process, which leaves its operations in flight indeterminate."""
        self.note(f"SIGKILL to client {client.name}")
        client.killed = True
        client.kill()

    def finish(self, *, after: int = 0) -> RunResult:
        """Stop the clients, restart any stopped nodes, and require a correct history.

        ``after`` is the compaction revision; the clients' own tails cover the revisions up to it.
        """
        self._harness.compacted = after
        result = self.check()
        assert result.ok, f"{result.problems}; report: {self.report(result, 'pytest')}"
        assert result.counts["chains"] >= len(self.cluster.nodes)
        return result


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
        run.close()
