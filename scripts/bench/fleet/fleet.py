"""Three nodes, a scheduler, an API process, and agents in three zones. All speak TLS."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import psutil

from schedulers.placement import ZONE_ATTRIBUTE
from scripts.bench.api import Target
from scripts.bench.fleet.light import CPU, MEMORY_MIB, ZONES
from scripts.bench.moto import CLUSTER
from synod.local import LocalCluster
from synod.local.api import wait_api

API_PORT = 8400
READY_S = 300.0


class _OfTree(LocalCluster):
    tree: Path | None = None
    """The source that its processes run; None: this one."""

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        return [*(("env", f"PYTHONPATH={self.tree}") if self.tree else ()), *super()._command(name, command)]


class Fleet:
    """It is never stopped: its processes end with their namespace."""

    def __init__(
        self, folder: Path, machines: int, *, is_real: bool, grace_s: float, tree: Path | None
    ) -> None:
        self.machines, self._is_real = machines, is_real
        self._light: dict[str, subprocess.Popen[bytes]] = {}
        self.cluster = _OfTree.create(
            folder / "fleet",
            base_port=7400,
            schedulers=1,
            api_port=API_PORT,
            scheduler_args=("--grace", str(grace_s)),
            agent_args=("--cluster-name", CLUSTER, "--cgroup-parent", folder.name),
            tls="local",
        )
        self.cluster.tree = tree
        self.cluster.set_dns(5400)
        self.cluster.start()
        self.cluster.wait_ready(READY_S)
        self.api = Target(self.cluster.start_api(), (), self.cluster.identity())
        wait_api(self.cluster, READY_S)

    def _numbers(self, zone: str) -> range:
        return range(1 + ZONES.index(zone), self.machines + 1, len(ZONES))

    def start_agents(self) -> None:
        for zone in ZONES:
            if self._is_real:
                for number in self._numbers(zone):
                    self.cluster.start_agent(number, CPU, MEMORY_MIB, {ZONE_ATTRIBUTE: zone})
                continue
            words = (str(self.cluster.folder), zone, str(len(self._numbers(zone))))
            with self.cluster.log(f"zone-{zone}").open("ab") as log:
                command = [sys.executable, "-m", "scripts.bench.fleet.light", *words]
                # A session of its own, as each node has: Linux may share the CPU out by sessions.
                self._light[zone] = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)

    def check_agents(self) -> None:
        """Raise ``RuntimeError`` if a zone's process has ended by itself."""
        for zone, process in self._light.items():
            if process.poll() is not None:
                raise RuntimeError(self.cluster.log(f"zone-{zone}").read_text()[-3_000:])

    def kill_zone(self, zone: str) -> None:
        if self._is_real:
            for number in self._numbers(zone):
                self.cluster.kill_agent(number)
        else:
            with self._light.pop(zone) as process:
                process.kill()

    def leader(self) -> int:
        self.cluster.wait_ready(READY_S)
        return self.cluster.leader(READY_S) or self.leader()

    def control_plane(self) -> dict[str, psutil.Process]:
        running = self.cluster.running().items()
        return {name: psutil.Process(pid) for name, pid in running if not name.startswith("agent")}
