"""A local cluster on simulated machines, each with its own network, disk and boot id.

Machine N runs agent N, and node N and scheduler N if they exist. All other programs run in the clients'
namespace. Each boot is a new mount namespace, in which a file is bind-mounted over the kernel's boot id.
Use it only inside ``network.enclosed``.
"""

import contextlib
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterable, Sequence
from pathlib import Path

from agent.host.boots import SHUTDOWN_NOTE
from synod.chaos.disk import SmallDisk
from synod.chaos.network import CLIENTS, ChaosUnsupported, Network, address, inside, output, pids_in
from synod.local import LocalCluster
from synod.local.api import health, trusted_by
from synod.local.commands import overridden
from synod.local.kinds import kind_of
from synod.local.processes import ProcessRef, poll, wait_ended
from synod.local.state import State

PROGRAMS = ("agent", "scheduler", "node")
"""A machine's programs, in the order in which systemd stops them."""
DISK_BYTES = 2 << 30
SHUTDOWN_S = 60.0
"""Each program's shutdown timeout. The agent may wait 30 s for balancers, plus its tasks' stop timeouts."""
KILL_S = 30.0
PROBE_S = 1.0
AGENT_PORT = 7800
"""The port on which each agent serves ``/readyz``."""
_BOOT = 'set -e; mount --bind "$0" /proc/sys/kernel/random/boot_id; umount "$@"; echo up; exec sleep infinity'
_LIST_TASKS = (
    "import pathlib, sys; from synod.local.tasks import containers;"
    " print(*(task.pid for task in containers([pathlib.Path(sys.argv[1])])))"
)


def programs_of(machine: int) -> list[str]:
    """Return the process names of a machine's agent, scheduler and node, whether or not it runs them all."""
    return [f"{kind}-{machine}" for kind in PROGRAMS]


def _machine_of(name: str) -> int:
    kind, _, number = name.partition("-")
    return int(number) if kind in PROGRAMS else CLIENTS


class MachineCluster(LocalCluster):
    """A ``LocalCluster`` on simulated machines. Call ``build`` before starting anything."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.disks: dict[int, SmallDisk] = {}
        self._network = Network(())
        self._inits: dict[int, subprocess.Popen[bytes]] = {}
        """The process that holds each machine's namespaces."""
        self._off: set[int] = set()
        """Machines on which nothing can be started."""

    def build(self, machines: Iterable[int]) -> None:
        self._network.make()
        for machine in machines:
            self._network.join(machine)
            self.disks[machine] = SmallDisk(self.folder / f"disk-{machine}", DISK_BYTES, has_journal=True)
            self.disks[machine].mount()
        for machine in self.disks:
            self.power_on(machine)

    def node_folder(self, node: int) -> Path:
        return self.disks[node].folder / "node"

    def agent_folder(self, agent: int) -> Path:
        return self.disks[agent].folder / "agent"

    def tasks_of(self, agent: int) -> list[ProcessRef]:
        """Return the processes of an agent's tasks. They are listed from inside its simulated machine,
        because the agent's process records are valid only under that machine's boot id."""
        pids = output(*self._enter(agent), sys.executable, "-c", _LIST_TASKS, str(self.agent_folder(agent)))
        return [task for pid in pids.split() if (task := ProcessRef.of(int(pid)))]

    def tasks(self) -> list[ProcessRef]:
        return [task for machine in self.disks for task in self.tasks_of(machine)]

    def can_lose(self, name: str) -> bool:
        """Return whether the program ``name`` may be killed now: for a node, the other nodes must be healthy;
        an agent or a balancer must be healthy itself. On a busy host programs start slowly, so successive
        kills could otherwise lose the majority, or keep an agent down until the schedulers replace its tasks.
        """
        match kind_of(name):
            case "node":
                needed = [plan.http for plan in self.plans() if plan.name != name]
            case "agent":
                needed = [f"{address(_machine_of(name))}:{AGENT_PORT}"]
            case "balancer":
                needed = [self.programs()[name]]
            case _:
                needed = []
        return all(
            health(endpoint, PROBE_S, trusted_by(self)).startswith(("ok", "degraded")) for endpoint in needed
        )

    # -- links ----------------------------------------------------------------------------

    def cut_link(self, machine: int) -> int:
        """Partition a machine from all others; return the number of balancer connections open to it."""
        others = {CLIENTS, *self.disks} - {machine}
        self._network.cut({way: 1.0 for other in others for way in ((machine, other), (other, machine))})
        sockets = output("ss", "-Htnp", "state", "established", "dst", address(machine))
        return sum("haproxy" in line for line in sockets.splitlines())

    def repair_links(self) -> None:
        self._network.heal()

    # -- boots ----------------------------------------------------------------------------

    def power_on(self, machine: int) -> None:
        """Boot a machine with a new boot id. The other machines' disks are hidden from it."""
        self._boot_file(machine).write_text(f"{uuid.uuid4()}\n")
        foreign = [str(disk.folder) for number, disk in self.disks.items() if number != machine]
        boot = ["unshare", "--mount", "sh", "-c", _BOOT, str(self._boot_file(machine)), *foreign]
        init = subprocess.Popen([*inside(machine), *boot], stdout=subprocess.PIPE, start_new_session=True)
        assert init.stdout is not None
        with init.stdout:
            if not init.stdout.readline():
                raise ChaosUnsupported(f"machine {machine} did not boot")
        self._inits[machine] = init
        self._off.discard(machine)

    def start_programs(self, machine: int) -> None:
        if machine in self.nodes:
            self.start_node(machine)
        self.start_agent(machine)
        self.start_schedulers()

    def announce_shutdown(self, *machines: int) -> None:
        """Write the marker that tells an agent that its machine is shutting down, so it stops its tasks."""
        for machine in machines:
            with contextlib.suppress(FileNotFoundError):  # the machine or its agent never started
                boot = uuid.UUID(self._boot_file(machine).read_text().strip()).hex
                (self.agent_folder(machine) / f"{SHUTDOWN_NOTE}.{boot}").touch()

    def shut_down(self, machine: int) -> list[str]:
        """Stop a machine's programs as systemd would; return the programs and tasks that still run."""
        self._refuse_starts(machine)
        self.announce_shutdown(machine)
        running = self._alive(self._file.read())
        for name in filter(running.__contains__, programs_of(machine)):
            running[name].signal(signal.SIGTERM)
            if wait_ended([running[name]], self._children, SHUTDOWN_S):
                return [name]
        self.disks[machine].sync()
        return [f"the task with pid {task.pid}" for task in self.tasks_of(machine)]

    def power_off(self, machine: int) -> None:
        """Cut a machine's power: freeze its processes so that none sees another exit, kill them, and discard
        unsynced writes."""

        def signal_all(number: signal.Signals) -> list[int]:
            for pid in (pids := pids_in(machine)):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
            return pids

        self._refuse_starts(machine)
        processes = [process for pid in signal_all(signal.SIGSTOP) if (process := ProcessRef.of(pid))]
        poll(lambda: signal_all(signal.SIGKILL), KILL_S)
        wait_ended(processes, self._children, KILL_S)
        self._inits.pop(machine).wait()
        self.disks[machine].lose_power()

    def _refuse_starts(self, machine: int) -> None:
        with self._file.locked():  # another thread may be starting a program
            self._off.add(machine)

    def _boot_file(self, machine: int) -> Path:
        return self.folder / f"boot-{machine}"

    def _enter(self, machine: int) -> list[str]:
        return ["nsenter", "--net", "--mount", "--target", str(self._inits[machine].pid), "--"]

    def _spawn(self, state: State, name: str, command: Sequence[str]) -> ProcessRef:
        if _machine_of(name) in self._off:
            return ProcessRef(0, "never")
        return super()._spawn(state, name, command)

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        machine = _machine_of(name)
        if kind_of(name) == "agent":
            command = overridden(command, ["--http-listen", f"{address(machine)}:{AGENT_PORT}"])
        return [*(self._enter(machine) if machine != CLIENTS else ()), *super()._command(name, command)]
