"""Inspects this machine: its address, its name, systemd, Docker and free ports."""

import errno
import os
import re
import shutil
import socket
import subprocess
import uuid
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path

import psutil

from journal.util.endpoints import address_of
from journal.util.files import is_dir
from synod.machine.folder import MachineError
from synod.machine.plan import Machine, ports_of

DOCKER_SOCKET = Path("/var/run/docker.sock")
NETWORK_TOOLS = {"ip": "iproute2", "iptables": "iptables", "unshare": "util-linux"}
"""Each with its package in Debian."""
RULES = (
    "-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -m addrtype --dst-type LOCAL -m mark --mark 1",
    "-t nat -A POSTROUTING -j MASQUERADE",
    "-t nat -A OUTPUT -p tcp --dport 1 -j DNAT --to-destination 127.0.0.1:2",
)
"""Together they use the kernel modules that an agent's rules need."""
MODULES_FIX = (
    "On RHEL and its relatives: dnf install kernel-modules-extra-$(uname -r)."
    " Elsewhere, install the running kernel's modules, or reboot if the kernel was upgraded."
)
PROBE_S_MAX = 10.0
SYSTEM_PATH = ("/usr/sbin", "/sbin")
NAME_IT = "Name the address at which the other machines reach this one, with --address."


def require_root() -> None:
    if os.geteuid():
        raise MachineError("this command needs root", "Run it with sudo.")


def missing_network_tools() -> dict[str, str]:
    """Return those of ``NETWORK_TOOLS`` that are not installed."""
    return {name: package for name, package in NETWORK_TOOLS.items() if not shutil.which(name, path=_path())}


def iptables_error() -> str:
    """Return why iptables refuses an agent's rules; "" if it takes them, or this user cannot try.

    They are tried in a new network namespace, so the machine's firewall does not change.
    """

    def error_of(*command: str) -> str:
        try:
            result = subprocess.run(
                ["unshare", "--net", "--", *command],
                capture_output=True,
                text=True,
                timeout=PROBE_S_MAX,
                check=False,
                env={**os.environ, "PATH": _path()},
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            return str(error)
        lines = result.stderr.strip().splitlines() or [f"exit code {result.returncode}"]
        return lines[0] if result.returncode else ""

    if missing_network_tools() or error_of("true"):
        return ""
    return next(filter(None, (error_of("iptables", "-w", *rule.split()) for rule in RULES)), "")


def _path() -> str:
    return os.pathsep.join([os.environ.get("PATH", ""), *SYSTEM_PATH])


def require_network_tools() -> None:
    """Raise ``MachineError`` if a worker's agent could not create the network of its tasks."""
    if missing := missing_network_tools():
        raise MachineError(
            f"the role worker needs {' and '.join(missing)}, which this machine does not have",
            f"On Debian and Ubuntu: apt-get install {' '.join(missing.values())}",
        )
    if error := iptables_error():
        raise MachineError(f"the role worker needs iptables, which does not work here: {error}", MODULES_FIX)


def has_systemd() -> bool:
    return is_dir(Path("/run/systemd/system"))  # as sd_booted(3) does


def runtime() -> str:
    """Return the agent's ``--runtime``."""
    return "docker,process" if DOCKER_SOCKET.is_socket() else "process"


def describe(cluster: str, address: str, systemd: bool) -> Machine:
    """Return this machine, without roles. Its name is new: the names of machines that left stay revoked."""
    host = re.sub(r"[^A-Za-z0-9-]", "", socket.gethostname().partition(".")[0]).strip("-")[:30]
    instance = uuid.uuid4().hex
    return Machine(cluster, f"{host or 'machine'}-{instance[:4]}", address, instance, systemd)


def address_towards(endpoint: str) -> str:
    """Return the address from which this machine reaches an endpoint. Nothing is sent."""
    try:
        family, kind, _, _, where = socket.getaddrinfo(*address_of(endpoint), type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(where)
            return str(probe.getsockname()[0])
    except OSError as error:
        raise MachineError(f"the cluster at {endpoint} cannot be reached: {error.strerror}") from None


def require_reachable(address: str, endpoint: str) -> None:
    """Refuse a loopback address for a machine whose cluster is elsewhere."""
    if ip_address(address).is_loopback and not ip_address(address_towards(endpoint)).is_loopback:
        raise MachineError(f"the cluster at {endpoint} cannot reach this machine at {address}", NAME_IT)


def own_address() -> str:
    """Return the IPv4 address of the default route's interface, or the only one that there is."""
    routes = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
    default = {route[0] for route in routes if route[1] == route[7] == "00000000"}
    found = [
        each.address
        for interface, addresses in psutil.net_if_addrs().items()
        for each in addresses
        if each.family == socket.AF_INET and not ip_address(each.address).is_loopback
        if not default or interface in default
    ]
    if len(found) != 1:
        raise MachineError(f"this machine has {' and '.join(found) or 'no address but loopback'}", NAME_IT)
    return found[0]


def bind_error(address: str, port: int) -> int:
    """Return the ``errno`` that a program would get if it listened there; 0 if none."""
    try:
        socket.create_server(
            (address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET
        ).close()
    except OSError as error:
        return error.errno or errno.EINVAL
    return 0


def require_ports(machine: Machine, programs: Iterable[str]) -> None:
    """Raise ``MachineError`` if one of the programs could not listen."""
    for program in programs:
        for port in ports_of(program):
            error = bind_error(machine.address, port)
            if error == errno.EADDRNOTAVAIL:
                raise MachineError(f"{machine.address} is no address of this machine", NAME_IT)
            if error:
                raise MachineError(f"the {program} cannot listen on {machine.at(port)}: {os.strerror(error)}")
