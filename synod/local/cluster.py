"""A cluster on this machine: real node and agent processes under one directory.

``LocalCluster`` plans it (ports, folders, cluster id), starts, kills, pauses and stops its
processes, and says when it is ready. ``synod up`` and ``down`` use it, and so do the chaos
tests, the benchmark and the demo. It is synchronous: a caller under trio runs it in a thread.

What it knows is in ``DIR/cluster.json``, written whole and renamed into place under a lock, so
that any other process may load it, and so that a stale one (after a reboot, or a crash of
everything) confuses nobody: a process is believed to run only if the pid still is that process.

    DIR/cluster.json      the plan, and what runs
    DIR/node-1/           node 1's data
    DIR/agent-1/          agent 1's state, and its tasks' logs
    DIR/identity/         the identities of its processes and its operator, unless TLS is off
    DIR/logs/node-1.log   what node 1 wrote to its standard output and error
"""

import os
import signal
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from journal.util.files import exists
from journal.util.transports import GRPCIO, TRANSPORT_VARIABLE
from synod.local.kinds import STOP_ORDER, kind_of
from synod.local.plan import API, SCHEDULER, ClusterPlan
from synod.local.processes import (
    Children,
    ProcessRef,
    interrupts_deferred,
    last_lines,
    poll,
    stop_all,
    wait_ended,
)
from synod.local.state import (
    ADD,
    HOST,
    AgentPlan,
    LocalClusterError,
    NodePlan,
    NotReady,
    State,
    inherited_environment,
    require_free,
    require_port,
)
from synod.local.view import NodeView, ballot_of, view_of, what_is_missing
lazy from cluster.containers.confinement import AS_OWNER_VARIABLE
lazy from journal.errors import JournalError
lazy from journal.once import statuses
lazy from journal.program import logfile
lazy from journal.status import NodeStatus
lazy from synod.admin.probe import alive_instances, in_thread
lazy from synod.local.balancers import stop_proxies
lazy from synod.local.commands import agent_words, node_words, overridden, program_words
lazy from synod.local.growth import grow
lazy from synod.local.images import ignores_images
lazy from synod.local.tasks import containers, note_tasks, stop_tasks

STOP_PATIENCE_S = 10.0
UP = "up"
"""The name under which a foreground ``synod up`` is recorded."""


class LocalCluster(ClusterPlan):
    """The cluster of one folder. Several processes may hold one for the same folder."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self._children = Children()

    @property
    def unused(self) -> bool:
        """Whether none of its nodes ever made a folder, and nothing of it runs."""
        folders = (self.node_folder(node) for node in self.nodes)
        return not self.running() and not any(exists(folder) for folder in folders)

    def discard(self) -> None:
        """Forget a plan that was never used."""
        with self._file.locked():
            assert self.unused
            self._file.path.unlink(missing_ok=True)

    def running(self) -> dict[str, int]:
        """Return name to pid of each process that is alive, such as ``{"node-1": 4711}``."""
        return {name: ref.pid for name, ref in self._alive(self._file.read()).items() if name != UP}

    def pid(self, node: int) -> int | None:
        return self.running().get(f"node-{node}")

    def exit_code(self, name: str) -> int | None:
        """Return the exit code of a process that was started here and has ended."""
        ref = self._file.read().running.get(name)
        return self._children.exit_code(ref.pid) if ref else None

    def _was_stopped(self, name: str) -> bool:
        """Say whether a process that has ended was told to. Waits for a ``stop`` that is under way."""
        with self._file.locked():
            return name not in self._file.read().running

    # -- starting -----------------------------------------------------------------

    def start(self, *, agents: bool = True) -> list[str]:
        """Start every node, and every agent and scheduler, that does not run; return their names.

        ``agents`` False: nodes only.

        Raises ``PortInUse`` before anything is started.
        """
        with self._file.locked():
            state = self._file.read()
            alive = self._alive(state)
            nodes = [plan for plan in state.nodes if plan.name not in alive and plan.todo != ADD]
            idle_agents = [
                plan for plan in state.all_agents if agents and not plan.gone and plan.name not in alive
            ]
            for node in nodes:
                require_free(node)
            for node in nodes:
                self._spawn_node(state, node)
            for agent in idle_agents:
                self._spawn_agent(state, agent)
            if state.has_identities:  # also where all of it runs: nobody may have used it for months
                self._provide_operator(state)
            started = [node.name for node in nodes] + [agent.name for agent in idle_agents]
        return started + (self.start_schedulers() + self.start_extras() if agents else [])

    def set_dns(self, port: int) -> None:
        """Have agents serve DNS. Those that run otherwise are stopped, for ``start``; their tasks run on."""
        with self._file.changing() as state:
            before, state.dns_port = state.dns_port, port
        if before != port:
            self.stop(only=[plan.name for plan in state.all_agents], tasks=False)

    @property
    def ignores_images(self) -> bool:
        return ignores_images(self._file.read(), self.folder)

    def set_ignore_images(self, is_on: bool) -> None:
        """Have agents run images' commands as processes, or not. Those that run otherwise are stopped, for
        ``start``; their tasks run on."""
        with self._file.changing() as state:
            was_on, state.ignores_images = ignores_images(state, self.folder), is_on
            if was_on == is_on:
                return
            both = "process,docker" if is_on else "docker,process"
            state.runtimes = {name: both if "," in old else old for name, old in state.runtimes.items()}
        self.stop(only=[plan.name for plan in state.all_agents], tasks=False)

    def set_healthy_after(self, seconds: float) -> None:
        """Have schedulers take a task without a health check for healthy after so long. Those that run
        otherwise are stopped, for ``start_schedulers`` to start them again: they lose nothing."""
        with self._file.changing() as state:
            if state.healthy_after_s == seconds:
                return
            state.healthy_after_s = seconds
        self.stop(only=[name for name in self.running() if name.startswith(SCHEDULER)], tasks=False)

    def set_tls(self, tls: str | None) -> None:
        """Choose whom its processes hear. None: as before; a plan from before there was a choice gets
        identities, if nothing of it runs. Raises ``LocalClusterError`` for a change while it runs."""
        with self._file.changing() as state:
            if not self.running():
                state.tls = tls or state.tls or "local"
                state.is_tls_suspended &= tls is None
            elif tls not in (None, self.tls):
                raise LocalClusterError(
                    f"the cluster in {self.folder} runs with --tls {self.tls}: run `synod down` first"
                )

    def set_transport(self, transport: str) -> None:
        """Choose the transport of its processes. Raises ``LocalClusterError`` for a change while it runs."""
        with self._file.changing() as state:
            if self.running() and transport != self.transport:
                raise LocalClusterError(
                    f"the cluster in {self.folder} runs with --transport {self.transport}:"
                    " run `synod down` first"
                )
            state.transport = transport
            if transport == GRPCIO and state.tls == "local":
                state.tls, state.is_tls_suspended = "off", True
            elif transport != GRPCIO and state.is_tls_suspended:
                state.tls, state.is_tls_suspended = "local", False

    def start_node(self, node: int) -> int:
        """Start one node and return its pid (that of the running one, if it runs)."""
        with self._file.locked():
            state = self._file.read()
            plan = self._plan(state, node)
            alive = self._alive(state).get(plan.name)
            if alive:
                return alive.pid
            require_free(plan)
            return self._spawn_node(state, plan).pid

    def start_agent(
        self,
        agent: int,
        cpu: int | None = None,
        memory: int | None = None,
        attributes: Mapping[str, str] | None = None,
        docker_socket: str | None = None,
        runtime: str = "docker",
    ) -> int:
        """Start one agent and return its pid; a new number joins the plan. Units: 1024 cpu is one core,
        memory in MiB. ``docker_socket``: of the engine that runs its containers; ``runtime``: its
        ``--runtime`` with that. What is not given stays as planned."""
        with self._file.locked():
            state = self._file.read()
            plan = state.agent(agent)
            alive = self._alive(state).get(plan.name)
            if alive:
                return alive.pid
            if plan.gone:
                raise LocalClusterError(
                    f"the container instance of agent {agent} was removed: that is permanent"
                )
            plan.cpu = cpu if cpu is not None else plan.cpu
            plan.memory = memory if memory is not None else plan.memory
            plan.attributes = dict(attributes) if attributes is not None else plan.attributes
            plan.docker_socket = docker_socket if docker_socket is not None else plan.docker_socket
            if docker_socket is not None:
                state.runtimes[plan.name] = runtime
            return self._spawn_agent(state, plan).pid

    def start_pool_agents(self) -> None:
        """Start the agents of pools' machines that do not run."""
        with self._file.changing() as state:
            alive = self._alive(state)
            for plan in state.pool_agents:
                if plan.name not in alive and not plan.gone:
                    self._spawn_agent(state, plan)

    def start_schedulers(self, count: int | None = None) -> list[str]:
        """Start the schedulers that do not run, ``count`` in all (None: as planned); return their names."""
        with self._file.changing() as state:
            state.schedulers = state.schedulers if count is None else count
            alive = self._alive(state)
            names = [f"{SCHEDULER}{number}" for number in range(1, state.schedulers + 1)]
            idle = [name for name in names if name not in alive]
            for name in idle:
                self._spawn_program(state, name)
            return idle

    def set_extra(self, name: str, options: Sequence[str] | None) -> None:
        """Plan a process of a further kind (``kinds``) with its own options; None: drop it from the plan.
        Where it runs with other options it is stopped, for ``start_extras`` to start it again."""
        with self._file.changing() as state:
            before = state.extras.pop(name, None)
            if options is not None:
                state.extras[name] = list(options)
        if before != state.extras.get(name):
            self.stop(only={name}, tasks=False)

    def extra(self, name: str) -> list[str]:
        """Return the options that ``set_extra`` planned a process with; none if it is not planned."""
        return self._file.read().extras.get(name, [])

    def start_extras(self) -> list[str]:
        """Start the processes of ``set_extra`` that do not run; return their names."""
        with self._file.changing() as state:
            idle = sorted(state.extras.keys() - self._alive(state).keys())
            for name in idle:
                self._spawn_program(state, name)
        return idle

    # -- the API --------------------------------------------------------------------

    def require_api_port(self, port: int | None = None) -> None:
        """Raise ``PortInUse`` where ``start_api(port)`` would: to know it before anything is started."""
        state = self._file.read()
        if API not in self._alive(state):
            require_port(state.api_port if port is None else port, "the API", "--api-port")

    def start_api(self, port: int | None = None) -> str:
        """Start the API process, unless it runs, on ``port`` (None: as planned), and return its endpoint.
        It answers soon after.

        Raises ``PortInUse``, or ``LocalClusterError`` where it runs on another port.
        """
        with self._file.locked():
            state = self._file.read()
            alive = API in self._alive(state)
            if alive and port not in (None, state.api_port):
                raise LocalClusterError(f"the API runs already, on port {state.api_port}")
            state.api_port = port or state.api_port
            if not state.api_port:
                raise LocalClusterError("the API needs a port")
            if not alive:
                require_port(state.api_port, "the API", "--api-port")
                self._spawn_program(state, API)
            return f"{HOST}:{state.api_port}"

    def drop_api(self) -> None:
        """Stop the API process, and serve none from now on."""
        self.stop(only={API}, tasks=False)
        with self._file.changing() as state:
            state.api_port = 0

    # -- growing and shrinking ------------------------------------------------------

    def grow(
        self, nodes: int, timeout_s: float = 60.0, *, on_wait: Callable[[str], None] | None = None
    ) -> list[int]:
        """Add voting nodes to the running cluster until it has ``nodes``; return the new ones' numbers.

        Raises ``LocalClusterError``, and what ``Journal.change_members`` raises.
        """
        if not any(plan.todo for plan in self.plans()) and len(self.nodes) >= nodes:
            return []
        tell = on_wait or (lambda _text: None)
        return in_thread(lambda: grow(self, nodes, timeout_s, tell, self.start_node, self.forget_node))

    def move_node(self, was: str, endpoint: str) -> None:
        """The cluster reaches the node that is at ``was`` at ``endpoint`` from now on: start it there.

        Raises ``PortInUse`` or ``LocalClusterError``.
        """
        plan = next((plan for plan in self.plans() if plan.endpoint == was), None)
        if plan is None:
            raise LocalClusterError(f"none of the nodes in {self.folder} is at {was}")
        require_free(replace(plan, endpoint=endpoint))
        self.stop(only={plan.name}, tasks=False)
        with self._file.changing() as state:
            self._plan(state, plan.node).endpoint = endpoint
        self.start_node(plan.node)

    def forget_node(self, node: int) -> None:
        """Stop a node that was removed from the cluster, and drop it from the plan. Its folder stays."""
        self.stop(only={f"node-{node}"}, tasks=False)
        with self._file.changing() as state:
            state.last_node = max([state.last_node, *(plan.node for plan in state.nodes)])
            state.nodes = [plan for plan in state.nodes if plan.node != node]

    # -- doing harm -----------------------------------------------------------------

    def kill_node(self, node: int, sig: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal to a node; with one that ends it, wait until it has ended."""
        self.kill(f"node-{node}", sig)

    def kill_agent(self, agent: int, sig: signal.Signals = signal.SIGKILL) -> None:
        """As ``kill_node``. Its tasks go on running: they outlive their agent."""
        self.kill(f"agent-{agent}", sig)

    def kill(self, name: str, sig: signal.Signals = signal.SIGKILL) -> None:
        """As ``kill_node``, for any process by its name, such as ``scheduler-1``."""
        with self._file.locked():
            state = self._file.read()
            ref = self._alive(state).get(name)
            if ref is None or not ref.signal(sig):
                raise LocalClusterError(f"{name} is not running")
            if sig == signal.SIGSTOP:
                poll(lambda: ref.alive and not ref.paused, STOP_PATIENCE_S)
            if sig in (signal.SIGKILL, signal.SIGTERM, signal.SIGINT):
                if wait_ended([ref], self._children, STOP_PATIENCE_S):
                    raise LocalClusterError(f"{name} (pid {ref.pid}) did not exit after {sig.name}")
                state.running.pop(name, None)
                self._file.write(state)

    def kill_all(self) -> None:
        """SIGKILL everything at once, as a loss of power would; the plan stays."""
        with self._file.changing() as state:
            stop_all(list(self._alive(state).values()), self._children, patience_s=0, force=True)
            stop_proxies(self.folder, state.extras)
            state.running.clear()

    def pause_node(self, node: int) -> None:
        """Stop a node with SIGSTOP; returns when it stands still."""
        self.kill(f"node-{node}", signal.SIGSTOP)

    def resume_node(self, node: int) -> None:
        self.kill(f"node-{node}", signal.SIGCONT)

    # -- stopping ---------------------------------------------------------------------

    def stop(
        self, patience_s: float = STOP_PATIENCE_S, *, only: Collection[str] | None = None, tasks: bool = True
    ) -> list[str]:
        """Stop agents, their tasks, then nodes: SIGTERM, and SIGKILL for who has not ended in time.

        Returns the names of those that had to be killed. Nothing running is fine. The plan and the
        data stay: ``start`` brings the same cluster back. ``only`` names the processes to stop;
        ``tasks=False`` leaves tasks running, and the next agent on the folder takes them back.
        """
        killed: list[str] = []
        with self._file.changing() as state:
            alive = self._alive(state)
            wanted = {name: ref for name, ref in alive.items() if only is None or name in only}
            idle = [plan for plan in state.all_agents if tasks and (only is None or plan.name in only)]
            agents = [(self.agent_folder(plan.agent), plan.docker_socket) for plan in idle]
            for kind in STOP_ORDER:
                killed += self._stop_kind(kind, wanted, patience_s)
                if kind == "agent":
                    note_tasks(agents)
            if tasks:
                stop_proxies(self.folder, (name for name in state.extras if only is None or name in only))
                stop_tasks(agents, self._children)
            killed += self._stop_kind("node", wanted, patience_s)
            state.running = {name: ref for name, ref in state.running.items() if ref.alive}
        return killed

    def _stop_kind(self, kind: str, processes: Mapping[str, ProcessRef], patience_s: float) -> list[str]:
        names = {ref: name for name, ref in processes.items() if kind_of(name) == kind}
        return [names[ref] for ref in stop_all(list(names), self._children, patience_s=patience_s)]

    def tasks_of(self, agent: int) -> list[ProcessRef]:
        """Return the first process of each container that runs under one agent's folder."""
        return containers([self.agent_folder(agent)])

    def tasks(self) -> list[ProcessRef]:
        """Return the first process of each container that runs under this folder, whoever started it."""
        return containers(self.agent_folder(plan.agent) for plan in self._file.read().all_agents)

    # -- looking ------------------------------------------------------------------------

    def status(self, timeout_s: float = 2.0) -> list[NodeView]:
        """Return every node, in order. One that does not answer within ``timeout_s`` is shown so."""
        state = self._file.read()
        alive = self._alive(state)
        paused = {name for name, ref in alive.items() if ref.paused}
        askable = [self._status_endpoint(plan) for plan in state.nodes if plan.name in alive.keys() - paused]
        answers: dict[str, NodeStatus | str] = {}
        if askable:
            answers = statuses(askable, state.cluster, timeout_s, self.access)
        return [
            view_of(plan, alive.get(plan.name), plan.name in paused, answers.get(self._status_endpoint(plan)))
            for plan in state.nodes
        ]

    def leader(self, timeout_s: float = 2.0) -> int | None:
        """Return the node that leads by the highest ballot, if any says that it does."""
        views = self.status(timeout_s)
        leaders = [(ballot_of(view.said), view.node) for view in views if view.role == "leader" and view.said]
        return max(leaders)[1] if leaders else None

    def wait_ready(self, timeout_s: float = 30.0, *, on_wait: Callable[[str], None] | None = None) -> None:
        """Wait until every node that runs agrees on a leader and none lags behind it.

        ``on_wait`` is told now and then what is waited for. Raises ``NotReady``; at once, where a
        process that was started here has ended by itself.
        """

        def missing() -> str:
            views = self.status(timeout_s=min(1.0, timeout_s))
            if not (waiting := what_is_missing(views)):
                self.mark_created([view.node for view in views if view.said])
            elif on_wait:
                on_wait(waiting)
            return waiting

        if waiting := self.wait_for(missing, timeout_s):
            raise NotReady(self._explain(f"not ready after {timeout_s:.0f} s: {waiting}"))

    def wait_agents(self, timeout_s: float = 30.0) -> None:
        """Wait until every agent that runs is connected: tasks can be placed on it then.

        Raises ``NotReady``; at once, where one that was started here has ended by itself.
        """

        def missing() -> list[str]:
            running = self.running()
            expected = {f"agent-{n}": self.instance_of(n) for n in self.agents if f"agent-{n}" in running}
            connected = self._connected(max(0.1, min(2.0, timeout_s))) if expected else ()
            return [name for name, instance in expected.items() if instance not in connected]

        if names := self.wait_for(missing, timeout_s):
            raise NotReady(
                self._explain(f"not connected after {timeout_s:.0f} s: {', '.join(names)}", *names)
            )

    def wait_for[T](self, missing: Callable[[], T], timeout_s: float) -> T:
        """As ``poll``, but raises ``NotReady`` at once if a process that was started here has exited."""

        def checked() -> T:
            self.raise_for_ended()
            return missing()

        return poll(checked, timeout_s, pause_s_max=0.2)

    # -- the foreground `synod up` ----------------------------------------------------

    def adopt_supervisor(self) -> None:
        """Record this process as the one that holds the cluster in the foreground.

        Raises ``LocalClusterError`` where another one does.
        """
        with self._file.changing() as state:
            other = state.running.get(UP)
            if other and other.alive and other.pid != os.getpid():
                raise LocalClusterError(
                    f"`synod up` runs already for {self.folder} (pid {other.pid}): "
                    "see `synod status`, stop it with `synod down`, let it grow with --nodes and --detach"
                )
            ref = ProcessRef.of(os.getpid())
            assert ref is not None
            state.running[UP] = ref

    def release_supervisor(self) -> None:
        with self._file.changing() as state:
            state.running.pop(UP, None)

    # -- inside ---------------------------------------------------------------------------

    def _alive(self, state: State) -> dict[str, ProcessRef]:
        for ref in state.running.values():
            self._children.exit_code(ref.pid)
        return {name: ref for name, ref in state.running.items() if ref.alive}

    def _spawn_node(self, state: State, plan: NodePlan) -> ProcessRef:
        return self._spawn(state, plan.name, node_words(state, plan, self.node_folder(plan.node)))

    def _spawn_agent(self, state: State, plan: AgentPlan) -> ProcessRef:
        return self._spawn(state, plan.name, agent_words(state, plan, self.agent_folder(plan.agent)))

    def _spawn_program(self, state: State, name: str) -> ProcessRef:
        return self._spawn(state, name, program_words(state, name, self.folder))

    def _spawn(self, state: State, name: str, command: Sequence[str]) -> ProcessRef:

        # The child runs this very source tree, wherever it is started from.
        source = str(Path(__file__).resolve().parents[2])
        inherited = os.environ.get("PYTHONPATH")
        environment = inherited_environment()
        environment["PYTHONPATH"] = f"{source}{os.pathsep}{inherited}" if inherited else source
        environment[logfile.PATH_VARIABLE] = str(self.log(name))
        environment[logfile.SIZE_VARIABLE] = os.environ.get(logfile.SIZE_VARIABLE, "")
        if state.provides:
            environment[AS_OWNER_VARIABLE] = "1"
        if state.transport:
            environment[TRANSPORT_VARIABLE] = state.transport
        command = overridden(command, self._identity_words(state, name))
        with interrupts_deferred():
            ref = self._children.spawn(self._command(name, command), self.log(name), environment)
            state.running[name] = ref
            self._file.write(state)
        return ref

    def _command(self, _name: str, command: Sequence[str]) -> list[str]:
        """Return how ``synod COMMAND`` is run on this machine."""
        return [sys.executable, "-P", "-m", "synod", *command]

    def _status_endpoint(self, plan: NodePlan) -> str:
        return plan.endpoint

    def _connected(self, timeout_s: float) -> set[str]:
        try:
            return alive_instances(self.endpoints, self.cluster_id, timeout_s, self.access)
        except JournalError:
            return set()

    def raise_for_ended(self) -> None:
        """Raise ``NotReady`` where a process that was started here has ended by itself."""
        state = self._file.read()
        gone = {plan.name for plan in state.all_agents if plan.gone or plan in state.pool_agents}
        for name, ref in state.running.items():
            code = self._children.exit_code(ref.pid)
            if code is not None and name not in gone:
                raise NotReady(self._explain(f"{name} exited unexpectedly with code {code}", name))

    def _explain(self, what: str, *names: str) -> str:
        """Return ``what`` with the last lines of the logs that may say why."""
        lines = [what]
        for name in names or [f"node-{node}" for node in self.nodes]:
            log = self.log(name)
            lines += [f"  {log}:", *(f"    {line[:300]}" for line in last_lines(log))]
        return "\n".join(lines)
