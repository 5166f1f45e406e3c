"""The plan of a local cluster: its processes, their locations and identities. ``cluster`` runs them."""

import contextlib
import os
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Self

from journal.security.access import (
    IDENTITY_VARIABLE,
    TLS_VARIABLE,
    Access,
    ConnectArguments,
    find_access,
    terms,
)
from journal.util.endpoints import host_of
from journal.util.files import exists
from journal.util.transports import BUILTIN, TRANSPORT_VARIABLE
from synod.local.kinds import KINDS
from synod.local.running import identity_folder
from synod.local.state import (
    AGENT_CPU,
    AGENT_MEMORY,
    DIRECT_PORT_ABOVE,
    HOST,
    AgentPlan,
    LocalClusterError,
    NodePlan,
    PoolAgentPlan,
    State,
    StateFile,
    free_ports,
    next_joiner,
)
lazy from journal.security.credentials import Credentials
lazy from journal.security.identity import identity
lazy from synod.local.identities import provide
lazy from synod.local.tasks import instance_of

NODES_MAX = 9
SCHEDULER = "scheduler-"
"""Before the number of a scheduler process."""
API = "api"
"""The name of the process that serves the ECS API."""


class ClusterPlan:
    """Of one folder. It is read anew for every question: other processes may change it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._file = StateFile(folder)
        self._log_folder = folder / "logs"

    # -- making and finding it ----------------------------------------------------

    @classmethod
    def create(
        cls,
        folder: str | Path,
        nodes: int = 3,
        agents: int = 0,
        base_port: int | None = None,
        *,
        endpoints: Sequence[str] = (),
        node_args: Sequence[str] = (),
        agent_args: Sequence[str] = (),
        schedulers: int = 0,
        api_port: int = 0,
        scheduler_args: Sequence[str] = (),
        api_args: Sequence[str] = (),
        rejoin: str = "",
        agent_size: tuple[int, int] = (AGENT_CPU, AGENT_MEMORY),
        tls: str = "off",
    ) -> Self:
        """Plan a new cluster; nothing is started. ``base_port`` None takes free ports; else node n
        listens on ``base_port + n``, or where ``endpoints`` says. ``node_args``, ``agent_args``,
        ``scheduler_args`` and ``api_args`` are more arguments for each process of that kind;
        ``api_port``: where the ECS API is to be served, 0: nowhere. ``rejoin``: see ``set_rejoin``.
        ``agent_size``: what each agent offers, later ones included: CPU units (1024 a core) and MiB.
        ``tls``: off; or local or require, with which every process gets an identity.

        Raises ``LocalClusterError`` where the folder holds a cluster already or cannot be made.
        """
        if not 1 <= nodes <= NODES_MAX:
            raise LocalClusterError(f"a cluster has 1 to {NODES_MAX} nodes, not {nodes} (3 or 5 are usual)")
        cluster = cls(Path(folder).absolute())
        ports = free_ports(nodes) if base_port is None else [base_port + n for n in range(1, nodes + 1)]
        if ports[-1] + DIRECT_PORT_ABOVE > 65_535 or ports[0] < 1:
            raise LocalClusterError(f"base port {base_port} leaves no valid ports for {nodes} nodes")
        state = State(
            cluster=f"synod-{os.urandom(6).hex()}",
            nodes=[
                NodePlan(n, endpoint)
                for n, endpoint in enumerate(endpoints or [f"{HOST}:{port}" for port in ports], 1)
            ],
            agents=[AgentPlan(n, *agent_size) for n in range(1, agents + 1)],
            node_args=list(node_args),
            agent_args=list(agent_args),
            schedulers=schedulers,
            api_port=api_port,
            scheduler_args=list(scheduler_args),
            api_args=list(api_args),
            rejoin=rejoin,
            tls=tls,
            agent_cpu=agent_size[0],
            agent_memory=agent_size[1],
        )
        try:
            cluster._log_folder.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise LocalClusterError(
                f"cannot create the directory {cluster.folder}: {error.strerror}"
            ) from error
        with cluster._file.locked():
            if exists(cluster._file.path):
                raise LocalClusterError(
                    f"{cluster.folder} holds a cluster already; `synod up` starts it again"
                )
            cluster._file.write(state)
        return cluster

    @classmethod
    def load(cls, folder: str | Path) -> Self:
        """Return the cluster of a folder, running or not. Raises ``NoCluster``."""
        cluster = cls(Path(folder).absolute())
        cluster._file.read()
        return cluster

    @property
    def cluster_id(self) -> str:
        return self._file.read().cluster

    @property
    def nodes(self) -> list[int]:
        return [plan.node for plan in self._file.read().nodes]

    @property
    def agents(self) -> list[int]:
        return [plan.agent for plan in self._file.read().agents if not plan.gone]

    @property
    def pool_agents(self) -> list[PoolAgentPlan]:
        return self._file.read().pool_agents

    def first_agents(self, count: int) -> list[int]:
        """Return the numbers of ``count`` agents: of those that there are, and then new ones."""
        last = max((plan.agent for plan in self._file.read().agents), default=0)
        return [*self.agents, *range(last + 1, last + 1 + count)][:count]

    @property
    def schedulers(self) -> list[int]:
        return list(range(1, self._file.read().schedulers + 1))

    @property
    def endpoints(self) -> list[str]:
        return [plan.endpoint for plan in self._file.read().nodes]

    def endpoint(self, node: int) -> str:
        return self._plan(self._file.read(), node).endpoint

    def direct_endpoint(self, node: int) -> str:
        """Return where a node's direct port is."""
        return self._plan(self._file.read(), node).direct

    @property
    def direct_endpoints(self) -> list[str]:
        return [plan.direct for plan in self._file.read().nodes]

    def node_folder(self, node: int) -> Path:
        return self.folder / f"node-{node}"

    def agent_folder(self, agent: int) -> Path:
        return self.folder / f"agent-{agent}"

    def log(self, name: str) -> Path:
        """Return the log file of a process, such as ``node-1``."""
        return self._log_folder / f"{name}.log"

    def programs(self) -> dict[str, str]:
        """Return by name where each process that is no node, and was started, serves its metrics."""
        state = self._file.read()
        planned = [plan.name for plan in state.all_agents if not plan.gone]
        planned += [f"{SCHEDULER}{number}" for number in range(1, state.schedulers + 1)]
        planned += [API] if state.api_port else []
        planned += state.extras
        return {name: f"{HOST}:{state.http_ports[name]}" for name in planned if name in state.http_ports}

    @property
    def api_endpoint(self) -> str | None:
        """Return where the ECS API is, or is to be, served: ``127.0.0.1:8400``; None: nowhere."""
        port = self._file.read().api_port
        return f"{HOST}:{port}" if port else None

    def instance_of(self, agent: int) -> str | None:
        """Return the container instance of an agent; None if it has not made its folder yet."""
        return instance_of(self.agent_folder(agent))

    # -- speaking to it -------------------------------------------------------------

    @property
    def serves_dns(self) -> bool:
        return bool(self._file.read().dns_port)

    @property
    def tls(self) -> str:
        """Whom its processes hear: off, local or require."""
        return self._file.read().tls or "off"

    @property
    def transport(self) -> str:
        """The transport of its processes: grpcio or builtin."""
        return self._file.read().transport or BUILTIN

    @property
    def scheme(self) -> str:
        """Of the URLs of its API and metrics, for programs on this machine."""
        return "https" if self.tls == "require" else "http"

    def identity(self, name: str = "operator") -> Path:
        """Return the folder of a process's identity, or the operator's. It is made at the first start."""
        return identity_folder(self.folder, name)

    @property
    def trusted(self) -> Path:
        """The certificate of its authority, for curl's ``--cacert`` and AWS_CA_BUNDLE."""
        return self.identity() / "trusted.pem"

    @property
    def access(self) -> Access | None:
        """How its operator speaks to it, once it was started; None: plain."""
        return find_access(self.identity(), self.tls)

    @property
    def terms(self) -> ConnectArguments:
        """The same for ``connect(cluster.endpoints, **cluster.terms)``."""
        return terms(self.access)

    @contextlib.contextmanager
    def as_operator(self, name: str = "operator") -> Iterator[None]:
        """Have this process, and those that it starts, connect as its operator unless they say otherwise.

        ``name``: of another identity of the cluster, in its place.
        """
        wanted = {
            IDENTITY_VARIABLE: "" if self.tls == "off" else str(self.identity(name)),
            TLS_VARIABLE: self.tls,
        }
        if transport := self._file.read().transport:
            wanted[TRANSPORT_VARIABLE] = transport
        before = {name: os.environ[name] for name in wanted if name in os.environ}
        os.environ.update(wanted)
        try:
            yield
        finally:
            for name in wanted:
                del os.environ[name]
            os.environ.update(before)

    # -- changing the plan ------------------------------------------------------------

    def set_rejoin(self, way: str) -> None:
        """From their next start on, nodes whose data is lost come back by themselves: as a ``learner``, or a
        ``voter``. Not undone: the folder of one that did needs to be told so ever after."""
        with self._file.changing() as state:
            state.rejoin = way

    def set_provides(self) -> None:
        """From their next start on, schedulers start local agents as the machines of every pool."""
        with self._file.changing() as state:
            state.provides = True

    def set_runtime(self, agents: Iterable[int], runtime: str, docker_socket: str) -> None:
        """Give agents a ``--runtime`` from their next start on; a new number joins the plan."""
        with self._file.changing() as state:
            for number in agents:
                plan = state.agent(number)
                # A running agent's socket is needed to stop its containers.
                is_running = plan.name in state.running and state.running[plan.name].alive
                if docker_socket or not is_running:
                    plan.docker_socket, state.runtimes[plan.name] = docker_socket, runtime

    def runtime_of(self, agent: int) -> tuple[str, str]:
        """Return an agent's ``--runtime``, and its Docker socket or ""."""
        state = self._file.read()
        plan = state.agent(agent)
        runtime = state.runtimes.get(plan.name, "docker") if plan.docker_socket else "process"
        return runtime, plan.docker_socket

    @property
    def declined(self) -> list[str]:
        """Return what ``synod up`` is not to use, even where it finds it."""
        return self._file.read().declined

    def set_declined(self, program: str, is_declined: bool) -> None:
        with self._file.changing() as state:
            state.declined = sorted({*state.declined} - {program}) + [program] * is_declined

    def forget_instances(self, instances: Collection[str]) -> None:
        """Start those agents no more whose container instances were removed. They end by themselves."""
        with self._file.changing() as state:
            for plan in state.agents:
                plan.gone = plan.gone or instance_of(self.agent_folder(plan.agent)) in instances

    def plans(self) -> list[NodePlan]:
        return self._file.read().nodes

    def plan_joiner(self) -> NodePlan:
        """Plan a node that is to be added to the cluster, under a number that no node had."""
        with self._file.changing() as state:
            if len(state.nodes) >= NODES_MAX:
                raise LocalClusterError(f"a cluster here has up to {NODES_MAX} nodes")
            plan = next_joiner(state)
            state.nodes.append(plan)
            state.last_node = plan.node
        return plan

    def add_joiner(self, node: int, endpoint: str) -> None:
        """Take a node that was added to the cluster into the plan. Nothing where it is in it."""
        with self._file.changing() as state:
            if all(plan.node != node for plan in state.nodes):
                state.nodes.append(NodePlan(node, endpoint, joins=True))
                state.last_node = max(state.last_node, node)

    def set_todo(self, node: int, todo: str) -> None:
        with self._file.changing() as state:
            self._plan(state, node).todo = todo

    def mark_created(self, nodes: Sequence[int]) -> None:
        """Note that these nodes have been ready: from now on an empty folder means lost promises."""
        with self._file.locked():
            state = self._file.read()
            new = [plan for plan in state.nodes if plan.node in nodes and not plan.created]
            for plan in new:
                plan.created = True
            if new:
                self._file.write(state)

    def _plan(self, state: State, node: int) -> NodePlan:
        for plan in state.nodes:
            if plan.node == node:
                return plan
        known = ", ".join(str(plan.node) for plan in state.nodes)
        raise LocalClusterError(f"there is no node {node}: this cluster has {known}")

    def _identity_words(self, state: State, name: str) -> list[str]:
        """Give a process that is to start its identity; return the options that tell it so."""
        # A node needs its identity even while TLS is suspended: the keys of the secrets are kept with it.
        if not (state.has_identities or (state.is_tls_suspended and name.startswith("node-"))):
            # Only a program that creates a cluster with ``endpoints`` of its own can put it on a network.
            is_local = all(host_of(plan.endpoint) == HOST for plan in state.nodes)
            return [] if is_local else ["--tls", "off"]

        kind, _, number = name.partition("-")
        folder = self.identity(name)
        is_pooled = any(plan.name == name for plan in state.pool_agents)
        if kind == "node":
            host = host_of(self._plan(state, int(number)).endpoint)
            provide(folder, identity(state.cluster, kind, number), [host])
        elif kind == "agent":  # it is named after its container instance; a new folder is a new instance
            joined = Credentials(folder).identity.name if is_pooled else ""
            instance = self.instance_of(int(number)) or joined or os.urandom(16).hex()
            provide(folder, identity(state.cluster, kind, instance))
        else:
            provide(folder, identity(state.cluster, KINDS[kind].role, name))
        self._provide_operator(state)
        return ["--identity", str(folder), "--tls", state.tls]

    def _provide_operator(self, state: State) -> None:
        provide(self.identity(), identity(state.cluster, "operator", "admin"))
