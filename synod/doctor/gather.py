"""Reads the facts of this machine. It changes nothing, but for a temporary file that times the disk."""

import ctypes
import errno
import os
import resource
import shutil
import tempfile
import time
from collections.abc import Set
from contextlib import suppress
from pathlib import Path

import psutil

from agent.decide.firewall import Block, pattern_of
from agent.decide.network import OF_ENGINE, PREFIX
from agent.decide.subnets import OF_AUTO, UNTOLD
from agent.host.cgroups import Cgroups
from agent.net.firewall import inspect
from agent.net.tunnel import why_unavailable
from balancer.haproxy import HaproxyError, HaproxyTooOld, find_haproxy
from synod.doctor.facts import Disk, Facts, Program, Taken
from synod.local.finds import HAPROXY, INSTALL_HAPROXY, find_engine
from synod.local.state import HOST
from synod.machine.host import MODULES_FIX, bind_error, iptables_error, missing_network_tools

SYNCS, SYNCS_S_MAX, SYNC_BYTES = 50, 2.0, 4096
TIMEX_BYTES, TIME_ERROR = 512, 5
"""More than ``struct timex`` takes; what ``adjtimex`` returns of a clock that nothing synchronizes."""
DOCKER_BRIDGE = "docker0"
PRIVILEGED_PORTS = 1024


def gather(
    folder: Path, needed: Set[int], asked: Set[int], own: Set[int] | None, docker_socket: Path, address: str
) -> Facts:
    """``own``: of the ``needed`` ports, those of a local cluster's running processes; None without one.

    With an ``address``, ``folder`` is that of a machine of a cluster, and the ports are tried there.
    """
    ports = needed | asked
    refused = (it for it in sorted(ports - (own or set())) if bind_error(address or HOST, it))
    holders = (_holder(it, folder) for it in refused)
    engine = find_engine(docker_socket)
    found = f"{engine.version} at {engine.socket}" if engine.version else ""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return Facts(
        is_root=os.geteuid() == 0,
        ports=tuple(sorted(ports)),
        asked=tuple(sorted(asked - needed)),
        taken=tuple(filter(None, holders)),
        has_cluster=own is not None,
        address=address,
        has_address=not address or bind_error(address, 0) != errno.EADDRNOTAVAIL,
        docker=Program(found, engine.problem, engine.fix),
        has_live_restore=engine.has_live_restore,
        haproxy=_haproxy(),
        restic=_restic(),
        missing_tools=tuple(missing_network_tools().items()),
        broken_iptables=Program("", error, MODULES_FIX) if (error := iptables_error()) else None,
        wireguard_problem=why_unavailable() if os.geteuid() == 0 else "",
        cgroups_problem=Cgroups.problem(),
        blocks=_blocks(address),
        is_clock_synchronized=_is_synchronized(),
        disk=_disk(folder / "node" if address else folder),
        open_files=hard if hard >= 0 else 2**31,
    )


def _holder(port: int, folder: Path) -> Taken | None:
    """Return why a port cannot be bound; None if the balancer of the cluster in ``folder`` has it."""
    with suppress(psutil.Error):
        listening = (it for it in psutil.net_connections("tcp") if it.status == psutil.CONN_LISTEN)
        sockets = [it for it in listening if it.laddr and it.laddr.port == port]
        for pid in (it.pid for it in sockets if it.pid):
            process = psutil.Process(pid)
            if process.name() == HAPROXY and Path(process.cwd()).is_relative_to(folder.resolve()):
                return None
            is_synod = any(Path(word).name == "synod" for word in process.cmdline()[:4])
            return Taken(port, f"{'synod' if is_synod else process.name()} (pid {pid})", is_synod)
        return Taken(port, is_privileged=not sockets and port < PRIVILEGED_PORTS and os.geteuid() != 0)
    return Taken(port)


def _haproxy() -> Program:
    try:
        return Program(find_haproxy())
    except HaproxyTooOld as error:
        return Program(problem=str(error), fix="install a later one, or use another machine as the edge")
    except HaproxyError:
        return Program(problem="not found", fix=INSTALL_HAPROXY)


def _restic() -> Program:
    path = shutil.which("restic")
    return (
        Program(path) if path else Program(problem="not found", fix="install it: sudo apt-get install restic")
    )


def _blocks(address: str) -> tuple[tuple[str, Block], ...] | None:
    def is_bridge(link: str) -> bool:
        return link == DOCKER_BRIDGE or link.startswith((PREFIX, OF_ENGINE))

    inspection = inspect(is_bridge, address, {pattern_of(PREFIX): (OF_AUTO if address else UNTOLD).within})
    return inspection.blocks if inspection else None


def _is_synchronized() -> bool | None:
    state: int = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(TIMEX_BYTES))  # mode 0 only reads
    return None if state < 0 else state != TIME_ERROR


def _disk(folder: Path) -> Disk:
    """Time appends as a node makes them, in ``folder`` or the nearest directory above it that exists."""
    directory = next(each for each in (folder, *folder.parents) if os.path.lexists(each))
    sync_ms: list[float] = []
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            while len(sync_ms) < SYNCS and sum(sync_ms) < SYNCS_S_MAX * 1000:
                began = time.perf_counter()
                file.write(os.urandom(SYNC_BYTES))
                os.fdatasync(file.fileno())
                sync_ms.append((time.perf_counter() - began) * 1000)
        free_mib = shutil.disk_usage(directory).free >> 20
    except OSError as error:
        return Disk(directory=str(directory), error=error.strerror or str(error))
    return Disk(directory=str(directory), sync_ms=tuple(sync_ms), free_mib=free_mib)
