"""The contents of ``DIR/cluster.json``: the plan of a local cluster, and the processes that run it.

It is written whole and renamed into place, under a lock, so any process may read it at any
time; and it is only believed as far as it can be checked (``ProcessRef``), so a stale one, after a
crash of everything or a reboot, misleads nobody.
"""

import contextlib
import fcntl
import json
import os
import socket
from collections import deque
from collections.abc import Iterator
from dataclasses import asdict, field
from pathlib import Path
lazy import random

from journal.util.files import is_dir
from journal.util.lazy import dataclass
from synod.local.kinds import KINDS
from synod.local.processes import ProcessRef
lazy from synod.local.private import close_files, replace_privately

FORMAT = 1
HTTP_PORT_ABOVE = 100
"""A node serves its metrics so far above the port of its endpoint."""
DIRECT_PORT_ABOVE = 200
"""The same for its direct port."""
AGENT_CPU, AGENT_MEMORY = 4096, 8192
"""What an agent offers where nobody says how much, on whatever machine: 1024 a core, and MiB."""
HOST = "127.0.0.1"

# Below the range from which the kernel takes ports for outgoing connections (32768 and up on
# Linux): there a port could be taken by a client while its node is down. And below 31000, from
# where on Mesos frameworks are offered ports.
_FREE_PORTS = range(15_000, 30_000)
_SPAN = 700
"""A local cluster's processes serve their metrics at most so far above its first node's port."""
_given: deque[int] = deque(maxlen=500)
"""The first ports of the latest answers of ``free_ports``: their processes may not listen yet."""
_APART = 6
"""So many of those may be clusters that are starting, and keep their whole span."""


class LocalClusterError(Exception):
    """Something about the local cluster that a person can mend; the text says how."""


class NoCluster(LocalClusterError):
    """There is no cluster in the folder."""

    hint = ""
    """In place of the usual one."""


class PortInUse(LocalClusterError):
    """Another process listens where a node should."""


class NotReady(LocalClusterError):
    """The cluster did not become ready in time; the text says what each node was up to."""


ADD = "add"
"""It is planned, but the cluster may not know of it yet: it is not started."""
PROMOTE = "promote"
"""It is a learner that is to vote when it has caught up."""


@dataclass(slots=True)
class NodePlan:
    node: int
    endpoint: str
    created: bool = False
    """It was ready once: from then on an empty folder means that its promises are lost."""
    joins: bool = False
    """It is not of the first members: it was, or is to be, added to the cluster while that runs."""
    todo: str = ""
    """What is left to do until it votes: ``ADD``, ``PROMOTE``, or nothing."""

    @property
    def name(self) -> str:
        return f"node-{self.node}"

    @property
    def port(self) -> int:
        return int(self.endpoint.rpartition(":")[2])

    @property
    def http(self) -> str:
        """Where it serves ``/metrics``, ``/livez`` and ``/readyz``."""
        return self._above(HTTP_PORT_ABOVE)

    @property
    def direct(self) -> str:
        """Where its direct port is."""
        return self._above(DIRECT_PORT_ABOVE)

    @property
    def listens(self) -> dict[int, str]:
        """Every port that it needs, and what that is for."""
        return {
            self.port: self.endpoint,
            self.port + HTTP_PORT_ABOVE: f"{self.http} for its metrics",
            self.port + DIRECT_PORT_ABOVE: f"{self.direct} for the direct port",
        }

    def _above(self, ports: int) -> str:
        return f"{self.endpoint.rpartition(':')[0]}:{self.port + ports}"


@dataclass(slots=True)
class AgentPlan:
    agent: int
    cpu: int = AGENT_CPU
    memory: int = AGENT_MEMORY
    attributes: dict[str, str] = field(default_factory=dict)
    docker_socket: str = ""
    """The engine that runs its containers; "": they are processes."""
    gone: bool = False
    """Its container instance was removed: its folder is of no more use, and it is not started again."""

    @property
    def name(self) -> str:
        return f"agent-{self.agent}"


@dataclass(slots=True)
class PoolAgentPlan(AgentPlan):
    """An agent that stands for a machine of a pool (``synod.local.provider``)."""

    cluster: str = ""
    pool: str = ""
    machine: str = ""
    is_confined: bool = False
    """It serves a team's cluster."""


@dataclass(slots=True)
class State:
    """What cluster.json holds."""

    cluster: str
    nodes: list[NodePlan]
    agents: list[AgentPlan]
    node_args: list[str]
    agent_args: list[str]
    running: dict[str, ProcessRef] = field(default_factory=dict)
    schedulers: int = 0
    """How many scheduler processes there are to be."""
    scheduler_args: list[str] = field(default_factory=list)
    api_args: list[str] = field(default_factory=list)
    healthy_after_s: float | None = None
    """After how long schedulers take a task without a health check for healthy; None: their default."""
    dns_port: int = 0
    """Where the first agent serves DNS; the others have the ports after it. 0: none does."""
    api_port: int = 0
    """Where the ECS API is served on this machine; 0: nowhere."""
    agent_cpu: int = AGENT_CPU
    """What a new agent offers, unless it is told."""
    agent_memory: int = AGENT_MEMORY
    last_node: int = 0
    """The highest number that a node ever had: the numbers of removed ones are not given again."""
    http_ports: dict[str, int] = field(default_factory=dict)
    """Where each process that is no node serves its metrics on this machine, by its name."""
    rejoin: str = ""
    """How a node that has lost its data rejoins (``rejoin_plan.REJOIN_MODES``), or "" if it does not."""
    tls: str = ""
    """Whom its processes hear: off, local or require. "": off, in a plan from before there was a choice."""
    transport: str = ""
    """The transport of its processes. Empty: builtin."""
    is_tls_suspended: bool = False
    """True while ``tls`` is off instead of local, because grpcio cannot mix TLS and plaintext on one port."""
    extras: dict[str, list[str]] = field(default_factory=dict)
    """Further processes (``kinds``) by name, each with its own options."""
    runtimes: dict[str, str] = field(default_factory=dict)
    """``--runtime`` of agents with a Docker socket, by name. Without an entry it is ``docker``."""
    ignores_images: bool | None = None
    """``--ignore-images``. None: it was never given (``synod.local.images``)."""
    declined: list[str] = field(default_factory=list)
    """What ``synod up`` was told not to use, even where it finds it: ``docker``, ``haproxy``."""
    provides: bool = False
    """Whether its schedulers have the built-in provider."""
    pool_agents: list[PoolAgentPlan] = field(default_factory=list)
    team_clusters: list[str] = field(default_factory=list)
    """The ECS clusters that the provider has known as teams': their work outlives the teams' users."""

    @property
    def all_agents(self) -> list[AgentPlan]:
        return [*self.agents, *self.pool_agents]

    @property
    def has_identities(self) -> bool:
        return self.tls not in ("", "off")

    def agent(self, number: int) -> AgentPlan:
        """Return an agent's plan; a new number gets one."""
        if all(plan.agent != number for plan in self.agents):
            self.agents.append(AgentPlan(number, self.agent_cpu, self.agent_memory))
            self.agents.sort(key=lambda each: each.agent)
        return next(plan for plan in self.agents if plan.agent == number)

    def dump(self) -> str:
        return json.dumps({"format": FORMAT, **asdict(self)}, indent=2) + "\n"

    @classmethod
    def parse(cls, text: str) -> State:
        data = json.loads(text)
        if data.pop("format") != FORMAT:
            raise ValueError(f"its format is not {FORMAT}")
        data["nodes"] = [NodePlan(**plan) for plan in data["nodes"]]
        data["agents"] = [AgentPlan(**plan) for plan in data["agents"]]
        data["pool_agents"] = [PoolAgentPlan(**plan) for plan in data.get("pool_agents", ())]
        data["running"] = {name: ProcessRef(**ref) for name, ref in data["running"].items()}
        return cls(**{name: value for name, value in data.items() if name in cls.__dataclass_fields__})


class StateFile:
    """Reads and writes the state of one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.path = folder / "cluster.json"

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the folder's lock: one at a time changes what runs. Raises ``NoCluster``."""
        if not is_dir(self.folder):
            raise NoCluster(f"there is no cluster in {self.folder}")
        try:
            opened = (self.folder / "cluster.lock").open("w")
        except PermissionError:
            raise LocalClusterError(f"the cluster in {self.folder} belongs to another user") from None
        with opened as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    @contextlib.contextmanager
    def changing(self) -> Iterator[State]:
        """Yield the state under the lock, and write it unless an exception ends the block."""
        with self.locked():
            state = self.read()
            yield state
            self.write(state)

    def read(self) -> State:
        """Return the state. Raises ``NoCluster``, or ``LocalClusterError`` if it cannot be understood."""
        try:
            return State.parse(self.path.read_text())
        except FileNotFoundError, NotADirectoryError:
            raise NoCluster(f"there is no cluster in {self.folder}") from None
        except PermissionError:
            raise LocalClusterError(f"the cluster in {self.folder} belongs to another user") from None
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise LocalClusterError(
                f"{self.path} cannot be parsed ({error!r}): it was not written by this version of synod"
            ) from error

    def write(self, state: State) -> None:
        replace_privately(self.path, state.dump())
        close_files(self.folder)


def port_is_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
        return True


def next_joiner(state: State) -> NodePlan:
    """Return a node that is to be added: under a number that none ever had, and next to the others."""
    number = max([state.last_node, *(plan.node for plan in state.nodes)]) + 1
    first = min(state.nodes, key=lambda plan: plan.node)
    host = first.endpoint.rpartition(":")[0]
    plan = NodePlan(number, f"{host}:{first.port - first.node + number}", joins=True, todo=ADD)
    try:
        require_free(plan)
    except PortInUse, OverflowError:
        plan.endpoint = f"{host}:{free_ports(1)[0]}"
    return plan


def http_port(state: State, name: str) -> int:
    """Return the port for the metrics of a process that is to start: the one it had, or that of its number,
    or any, where another process has these."""
    kind, _, number = name.partition("-")
    first = min(state.nodes, key=lambda plan: plan.node)
    usual = first.port - first.node + KINDS[kind].http_port_above + int(number or 0)
    for port in (state.http_ports.get(name, usual), usual):
        if port < 65_536 and port_is_free(port):
            return port
    return free_ports(1)[0]


def require_free(plan: NodePlan) -> None:
    for port, what in plan.listens.items():
        if not port_is_free(port):
            raise PortInUse(
                f"node {plan.node} cannot listen on {what}: another process has port {port}. "
                "Stop that one, or choose other ports for a new cluster with --base-port and --dir"
            )


def require_port(port: int, program: str, option: str) -> None:
    """Raise ``PortInUse`` if another process has a program's port; 0 is none."""
    if port and not port_is_free(port):
        raise PortInUse(
            f"{program} cannot listen on {HOST}:{port}: another process has that port. "
            f"Stop that one, or choose another with {option}"
        )


def free_ports(count: int) -> list[int]:
    """Return ``count`` neighbouring ports on which nobody listens now, nor on nodes' other ports above.

    They are far from those of the latest calls, and if possible begin where no earlier call's did."""
    rng = random.SystemRandom()
    for avoided in (*[_given] * 100, *[()] * 200):  # where ports are few, one is given again
        first = rng.choice(_FREE_PORTS[:-count])
        ports = list(range(first, first + count))
        above = (0, HTTP_PORT_ABOVE, DIRECT_PORT_ABOVE)
        is_apart = first not in avoided and all(
            abs(first - other) > _SPAN for other in list(_given)[-_APART:]
        )
        if is_apart and all(port_is_free(port + more) for port in ports for more in above):
            _given.append(first)
            return ports
    raise LocalClusterError("no free ports found on this machine; choose some with --base-port")


def inherited_environment() -> dict[str, str]:
    """Return the variables for a cluster's programs: without this command's options, but with its CA."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("SYNOD_") or name in ("SYNOD_ACME_DIRECTORY", "SYNOD_IGNORE_IMAGES")
    }
