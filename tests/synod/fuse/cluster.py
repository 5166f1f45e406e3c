"""Three real nodes, each with its data on a FUSE disk of its own."""

import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from journal.client import ClientConfig
from journal.sync import SyncJournal, connect
from synod.chaos.fuse.disk import FuseDisk
from synod.local import LocalCluster
from synod.local.view import NodeView

DEADLINE_S = 40.0
PATIENT = ClientConfig(timeout_s=DEADLINE_S)
FAST = ("--election-timeout-ms", "400", "--heartbeat-interval-ms", "50", "--disk-reserve-mib", "32")


class FuseCluster(LocalCluster):
    """A local cluster with a FUSE disk under each node."""

    disks: Mapping[int, FuseDisk] = {}
    program: Sequence[str] = ("-m", "synod")
    """The arguments with which Python starts a node."""

    def node_folder(self, node: int) -> Path:
        return self.disks[node].folder / "data"

    def _command(self, _name: str, command: Sequence[str]) -> list[str]:
        return [sys.executable, "-P", *self.program, *command]

    def lose_power(self, *nodes: int, keep: str = "nothing", seed: int = 0) -> int:
        """Cut the power of these nodes simultaneously, and return the number of unsynced bytes."""
        running = self.running()
        for node in nodes:
            if f"node-{node}" in running:
                self.kill_node(node)
        return sum(self.disks[node].lose_power(keep, seed + node)["unsynced_bytes"] for node in nodes)

    def view(self, node: int) -> NodeView:
        return next(view for view in self.status() if view.node == node)

    def health(self, node: int) -> str:
        status = self.view(node).said
        return status.health if status is not None else ""

    def journal(self) -> AbstractContextManager[SyncJournal]:
        return connect(self.endpoints, config=PATIENT, **self.terms)


def plan(
    folder: Path, disks: Mapping[int, FuseDisk], program: Sequence[str] = ("-m", "synod")
) -> FuseCluster:
    """Plan a cluster with one node on each disk."""
    cluster = FuseCluster.create(folder / "cluster", nodes=len(disks), node_args=FAST, tls="require")
    cluster.disks, cluster.program = dict(disks), program
    return cluster
