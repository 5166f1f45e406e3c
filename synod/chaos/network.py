"""A virtual network in which each node has its own address and can be partitioned from any other.

The whole run lives in a sandbox of private namespaces: ``enclosed`` starts it under ``unshare`` with
its own network, mount and PID namespaces. Inside, each node gets a network namespace on a bridge, and
the test driver and clients use the bridge's own address. No cleanup is ever needed: when the sandbox's
first process exits, or its parent is killed, the kernel kills all the others, which releases the
namespaces, the bridge, the rules and the mounts. None of these is visible outside the sandbox, so
concurrent runs cannot collide, and no packet can leave.

A cut is an iptables rule in the receiver's namespace, so a link can be cut in one direction only.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import product
from pathlib import Path

INSIDE = "SYNOD_CHAOS_INSIDE"
"""The environment variable that is set inside the sandbox."""
CLIENTS = 0
"""The pseudo node number of the clients and the test driver."""
PORT = 7400
"""Each node listens on this port of its own address."""
COMMANDS = {"unshare": "util-linux", "nsenter": "util-linux", "ip": "iproute2", "iptables": "iptables"}
SUBNET = "10.77.0"
COMMAND_TIMEOUT_S = 60.0
PROBE = "mount -t tmpfs none /run && ip link add name probe type bridge && iptables -w -A INPUT -j ACCEPT"


class ChaosUnsupported(Exception):
    """This machine cannot run the test; the message says what is missing."""


def enclosed(command: Sequence[str]) -> list[str]:
    """Wrap ``command`` to run in a sandbox of private network, mount and PID namespaces, which ends with the
    process that started it. Needs root, or a kernel that allows unprivileged user namespaces."""
    user = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    spaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    return ["unshare", *user, *spaces, "--", *command]


def require() -> None:
    """Raise ``ChaosUnsupported``, with the reason, if the sandbox cannot be created on this machine."""
    if not sys.platform.startswith("linux"):
        raise ChaosUnsupported("chaos needs Linux: it puts nodes into network namespaces")
    path = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/sbin"])
    os.environ["PATH"] = path
    missing = sorted({package for name, package in COMMANDS.items() if shutil.which(name) is None})
    if missing:
        names = " ".join(missing)
        raise ChaosUnsupported(f"chaos needs {names}; on Debian, as root: apt-get install {names}")
    done = subprocess.run(
        enclosed(["sh", "-c", PROBE]), capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
    )
    if done.returncode:
        raise ChaosUnsupported(
            "chaos cannot create its namespaces here: run it as root, with CAP_SYS_ADMIN and CAP_NET_ADMIN "
            "(docker run --privileged), or where the kernel allows user namespaces.\n"
            f"  tried: unshare, a bridge, an iptables rule; error: {done.stderr.strip()[-500:]}"
        )


def address(node: int) -> str:
    """Return a node's address; that of ``CLIENTS`` is the bridge's."""
    return f"{SUBNET}.{node or 254}"


def endpoint(node: int) -> str:
    return f"{address(node)}:{PORT}"


def inside(node: int) -> list[str]:
    """Return the prefix that runs a command in the network namespace of ``node``, without forking."""
    return ["nsenter", f"--net=/run/netns/{_name(node)}", "--"]


def pids_in(node: int) -> list[int]:
    """Return the pids of the processes in the network namespace of ``node``."""
    return [int(pid) for pid in output("ip", "netns", "pids", _name(node)).split()]


Cuts = Mapping[tuple[int, int], float]
"""The packet loss rate of each directed link (from, to); 1.0 drops everything."""


def between(some: Sequence[int], others: Sequence[int]) -> dict[tuple[int, int], float]:
    """Return cuts that partition two groups from each other in both directions."""
    pairs = [*product(some, others), *product(others, some)]
    return {(one, other): 1.0 for one, other in pairs if one != other}


class Network:
    """The bridge and the nodes' network namespaces. Use it only in a process started by ``enclosed``."""

    def __init__(self, nodes: Iterable[int]) -> None:
        self.nodes = sorted(nodes)
        self._cuts: dict[tuple[int, int], float] = {}
        self._throttled: set[int] = set()

    def make(self) -> None:
        output("mount", "-t", "tmpfs", "none", "/run")  # safe: the mount namespace is private
        Path("/run/netns").mkdir()
        output("ip", "link", "set", "lo", "up")
        output("ip", "link", "add", "name", "synod", "type", "bridge")
        output("ip", "addr", "add", f"{address(CLIENTS)}/24", "dev", "synod")
        output("ip", "link", "set", "synod", "up")
        for node in self.nodes:
            self._add_namespace(node)

    def join(self, node: int) -> None:
        """Create the network namespace of an additional node."""
        if node not in self.nodes:
            self._add_namespace(node)
            self.nodes.append(node)

    def _add_namespace(self, node: int) -> None:
        name, port = _name(node), f"to-n{node}"
        output("ip", "netns", "add", name)
        output("ip", "link", "add", "name", port, "type", "veth", "peer", "name", "eth0", "netns", name)
        output("ip", "link", "set", port, "master", "synod", "up")
        output("ip", "-n", name, "addr", "add", f"{address(node)}/24", "dev", "eth0")
        output("ip", "-n", name, "link", "set", "eth0", "up")
        output("ip", "-n", name, "link", "set", "lo", "up")

    def cut(self, cuts: Cuts) -> None:
        """Set the packet loss of each directed link to ``cuts``; links that it omits are healed."""
        desired = {link: loss for link, loss in cuts.items() if loss > 0}
        for place in [CLIENTS, *self.nodes]:
            before = {source: loss for (source, to), loss in self._cuts.items() if to == place}
            after = {source: loss for (source, to), loss in desired.items() if to == place}
            if before != after:
                self._set_rules(place, after)
        self._cuts = desired

    @contextmanager
    def resetting(self, node: int) -> Iterator[None]:
        """Reset TCP connections to ``node`` during a ``with`` block. Unlike a short partition, after which
        TCP retransmits, this really loses messages."""
        rule = ["INPUT", "-p", "tcp", "--dport", str(PORT), "-j", "REJECT", "--reject-with", "tcp-reset"]
        output(*inside(node), "iptables", "-w", "-A", *rule)
        try:
            yield
        finally:
            output(*inside(node), "iptables", "-w", "-D", *rule)

    def throttle(self, mbit_per_s: int) -> None:
        """Limit each node's outgoing bandwidth, to peers and clients together, until ``heal``."""
        bucket = ["tbf", "rate", f"{mbit_per_s}mbit", "burst", "32kb", "latency", "150ms"]
        for node in self.nodes:
            output(*inside(node), "tc", "qdisc", "replace", "dev", "eth0", "root", *bucket)
            self._throttled.add(node)

    def heal(self) -> None:
        self.cut({})
        while self._throttled:
            output(*inside(self._throttled.pop()), "tc", "qdisc", "del", "dev", "eth0", "root")

    def _set_rules(self, place: int, sources: Mapping[int, float]) -> None:
        """Replace one namespace's rules atomically: without ``--noflush``, the whole table is replaced."""
        lines = ["*filter", ":INPUT ACCEPT [0:0]", ":FORWARD ACCEPT [0:0]", ":OUTPUT ACCEPT [0:0]"]
        for source, loss in sorted(sources.items()):
            sampling = f"-m statistic --mode random --probability {loss:.4f} " if loss < 1 else ""
            lines.append(f"-A INPUT -s {address(source)}/32 {sampling}-j DROP")
        lines.append("COMMIT")
        prefix = inside(place) if place != CLIENTS else []
        output(*prefix, "iptables-restore", "-w", stdin="\n".join(lines) + "\n")


def _name(node: int) -> str:
    return f"n{node}"


def output(*command: str, stdin: str = "") -> str:
    """Run a command and return what it prints. Raises ``ChaosUnsupported`` if it fails."""
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
    )
    if done.returncode:
        raise ChaosUnsupported(f"`{' '.join(command)}` failed: {done.stderr.strip()[-500:]}")
    return done.stdout
