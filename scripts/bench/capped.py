"""Three real nodes on machines of little memory: each is killed above a cap, as the kernel would."""

import os
import re
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from journal.security.grants import grant_of
from journal.security.identity import Role, identity
from synod.local import LocalCluster
from synod.local.identities import provide

CAP_MIB = 1536
LOOK_S = 0.02


def anonymous_mib(pid: int) -> int:
    """Return a process's memory without its mapped files, which the kernel can drop; 0 if it has ended."""
    with suppress(OSError):
        if resident := re.search(r"RssAnon:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text()):
            return int(resident[1]) // 1024
    return 0


class CappedCluster:
    def __init__(self, cluster: LocalCluster, cap_mib: int) -> None:
        self.cluster = cluster
        self.pids = {node: cluster.running()[f"node-{node}"] for node in cluster.nodes}
        self.peaks_mib = dict.fromkeys(self.pids, 0)
        self.killed: list[int] = []
        """The nodes that went above the cap."""
        self._cap_mib = cap_mib

    def watch(self, stop: threading.Event) -> None:
        while not stop.wait(LOOK_S):
            for node, pid in self.pids.items():
                self.peaks_mib[node] = max(self.peaks_mib[node], anonymous_mib(pid))
                if self.peaks_mib[node] > self._cap_mib and node not in self.killed:
                    self.killed.append(node)
                    os.kill(pid, signal.SIGKILL)

    def application(self, name: str) -> Path:
        """Return the identity of an application that may use the keys under ``name/``."""
        grant = grant_of([f"{name}/".encode()])
        provide(self.cluster.identity(name), identity(self.cluster.cluster_id, Role.APP, name, grant))
        return self.cluster.identity(name)

    def elections(self) -> int:
        """Return how often a node has become the leader, according to the logs."""
        logs = (path for node in self.pids for path in self.cluster.log("").parent.glob(f"node-{node}.log*"))
        return sum(path.read_text(errors="replace").count("leader.elected") for path in logs)


@contextmanager
def capped_cluster(
    folder: Path, node_args: Sequence[str] = (), cap_mib: int = CAP_MIB
) -> Iterator[CappedCluster]:
    """Start three nodes in ``folder``, and kill them at the end. They serve this user without TLS, too."""
    cluster, stop = LocalCluster.create(folder, nodes=3, node_args=node_args, tls="local"), threading.Event()
    try:
        cluster.start()
        capped = CappedCluster(cluster, cap_mib)
        watcher = threading.Thread(target=capped.watch, args=(stop,), daemon=True)
        watcher.start()
        try:
            cluster.wait_ready(120.0)
            yield capped
        finally:
            stop.set()
            watcher.join()
    finally:
        cluster.kill_all()
