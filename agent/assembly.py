"""Builds an agent without its features: journal, network, runtimes and control loop.

Runtimes call the loop and some features, which are built from the runtimes. That cycle is closed here alone,
by functions that look at the finished ``Context``. Nothing calls them before the agent runs.
"""

import os
import random
import socket
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager
from dataclasses import replace
from functools import partial

import trio
from structlog.typing import FilteringBoundLogger

from agent.both import BothRuntimes
from agent.control.loop import Agent
from agent.control.shutdown import Exit
from agent.control.surroundings import Surroundings
from agent.decide.private_ports import PRIVATE
from agent.decide.reserve import offered
from agent.decide.resolvers import Resolvers
from agent.decide.subnets import AUTO
from agent.dns.listening import ROUTED
from agent.docker.api import DockerApi
from agent.docker.trash import replace_with_file
from agent.features import Context
from agent.features.dns import Dns
from agent.features.host import HostFacts
from agent.features.images import BuiltImages
from agent.features.network import SecurityGroups, choose_subnet, leaving_network, open_network
from agent.features.private_ports import PrivatePorts, is_alone
from agent.features.volumes import Volumes
from agent.host.attributes import machine_attributes
from agent.host.confine import Tenants, prepare
from agent.host.folder import AgentFolder
from agent.host.size import Size, measure
from agent.logs.serve import listen_for_logs
from agent.net.network import TaskNetwork
from agent.options import AgentOptions, RuntimeKind
from agent.runtime import Runtime
from agent.runtimes import Opened, open_runtimes
from agent.serve.introspection import OFF
from agent.serve.listener import AUDIT
from agent.serve.task_metadata import (
    OWN_PORT_FILE,
    at_engine,
    gateway,
    listen_for_runtime,
    listen_for_tasks,
    of_process,
)
from agent.sessions import command
from agent.sessions.beside import beside_processes
from agent.sessions.in_docker import in_containers
from agent.supervision.boot_notes import this_boot
from agent.task_hooks import HookRunner, Link, TaskHooks
from agent.volumes.both import BothStores
from agent.volumes.directories import DirectoryStore
from agent.volumes.engine import EngineStore
from agent.volumes.store import Store
from cluster.containers.confinement import CONFINES
from cluster.containers.runtimes import DOCKER, PROCESS, REFUSES_IMAGES, RUNTIME, RUNTIMES
from cluster.fit.demands import (
    BORROWED_VOLUMES,
    COMPOSE_OPTIONS,
    FILE_SYSTEM,
    HOOKS,
    JOB_DIRECTORIES,
    OPTIONS,
    PROBES,
    RELAYS,
    SHARED_DIRECTORIES,
)
from cluster.keys import ec2_id_of
from cluster.network.aliases import FOR_CONTAINERS
from cluster.records import ContainerInstance, VersionInfo, attributes, resources
from cluster.records.names import DNS_ATTRIBUTE, DnsMode
from journal.client import ClientConfig, Journal
from journal.program.monitoring import version
from journal.program.process import leaves
from journal.program.skeleton import Program
from journal.security.audit import Audit
from journal.util.lazy import dataclass


async def assemble(
    program: Program, options: AgentOptions, folder: AgentFolder, stack: AsyncExitStack, has_collided: bool
) -> Context:
    """Open what features share; ``stack`` closes it. ``has_collided``: another agent took its subnet."""
    log, has_docker = program.log, DOCKER in options.runtime.each
    folder.update(engine=str(options.docker_socket.resolve()) if has_docker else "")
    engine = await stack.enter_async_context(DockerApi(options.docker_socket)) if has_docker else None
    facts = HostFacts(options.endpoints, options.logs_listen, engine)
    await facts.read()

    # Listeners and the network come before the runtimes, which put their addresses into every container.
    metadata_sockets, environments = [], {}
    for name in options.runtime.each:
        host = await gateway(engine) if engine is not None and name == DOCKER else "127.0.0.1"
        sockets, environments[name] = await listen_for_runtime(folder.path, name, host, log)
        metadata_sockets += sockets
    cluster = folder.identity.history or folder.identity.journal
    journal = await stack.enter_async_context(program.connect(cluster, ClientConfig(is_quiet=True)))
    if options.task_subnet == AUTO:
        options = replace(options, task_subnet=await choose_subnet(journal, folder, has_collided, log))
    build = _Builder(program, options, folder, journal, engine, lambda: context)
    network, sockets, awsvpc_environment = await build.network()
    metadata_sockets += sockets

    tenants = Tenants(folder, log)
    hooks: list[TaskHooks] = [tenants]
    link = build.link(HookRunner(hooks), awsvpc_environment)
    opened = await open_runtimes(options, folder, stack, log, environments, network, link)
    store = _volume_store(options, folder, engine)
    known = opened.attributes | prepare(folder, options.confinement, log) | tenants.resume()
    port_sockets, logs = await listen_for_logs(options.logs_listen, options.endpoints, log)
    for listener in (*metadata_sockets, *port_sockets):  # the agent may be built again before they are served
        stack.enter_context(listener.socket)
    registration = build.registration(opened.size, known, logs, facts.address, network)
    agent = build.agent(opened, store, registration, link.hooks, known.get(CONFINES, ""))

    # Clean-up runs from here upwards. Background work ends first, or it would repair the network that is
    # being removed; the journal and the engine outlast all that uses them.
    stack.enter_context(_until_released(agent, log))
    if network is not None:
        await stack.enter_async_context(leaving_network(agent, network, log))
    log.info("agent.started", pid=os.getpid(), folder=str(folder.path), cluster=options.cluster)
    nursery = await stack.enter_async_context(trio.open_nursery())
    ending = Exit(agent, folder.path, nursery, log)
    program.on_stop = ending.on_signal  # so that the stack is cleaned up
    nursery.start_soon(facts.watch, agent.presence.set_trouble, bool(port_sockets), ending.is_announced)
    wake = opened.routed_bridges.wake if opened.routed_bridges else None
    has_peers = options.dynamic_ports == PRIVATE and not is_alone(registration)
    knows_machines = has_peers or bool(registration.task_subnet)
    context: Context = Context(
        options=options,
        folder=folder,
        journal=journal,
        access=program.access,
        agent=agent,
        registration=registration,
        runtimes=opened,
        engine=engine,
        network=network,
        surroundings=Surroundings(
            options.cluster, names=options.dns != OFF, machines=knows_machines, on_names=wake
        ),
        volume_store=store,
        stats=of_process if engine is None else at_engine(engine),
        metadata_sockets=metadata_sockets,
        port_sockets=port_sockets,
        audit=Audit(folder.path / AUDIT),
        watched=program.watched,
        nursery=nursery,
        log=log,
        hooks=hooks,
    )
    return context


@dataclass(frozen=True, slots=True)
class _Builder:
    """The steps of ``assemble`` once the journal is connected. ``context`` returns its result, later."""

    program: Program
    options: AgentOptions
    folder: AgentFolder
    journal: Journal
    engine: DockerApi | None
    context: Callable[[], Context]

    async def network(self) -> tuple[TaskNetwork | None, list[trio.SocketListener], dict[str, str]]:
        """Return the network for awsvpc, its metadata listeners, and the variables that name those."""
        options, folder, context, log = self.options, self.folder, self.context, self.program.log

        def reserved() -> frozenset[str]:
            return context().agent.traffic.addresses() | context().feature(SecurityGroups).groups.reserved()

        subnet, network = options.task_subnet, None
        if subnet != OFF and (subnet or PROCESS in options.runtime.each):  # else the engine gives addresses
            network = await trio.to_thread.run_sync(open_network, folder, subnet, reserved, log)
        if network is None:
            return None, [], {}
        sockets, environment = await listen_for_tasks(folder.path, network.gateway, log, OWN_PORT_FILE)
        services = (ROUTED, FOR_CONTAINERS) if options.dns != OFF else ()
        network.allow(sockets[0].socket.getsockname()[1] if sockets else 0, services)
        return network, sockets, environment

    def link(self, hooks: HookRunner, environment: Mapping[str, str]) -> Link:
        options, context = self.options, self.context
        has_processes = PROCESS in options.runtime.each
        return Link(
            hooks=hooks,
            awsvpc_environment=environment,
            address=lambda: context().registration.reached_at,
            resolvers=lambda: Resolvers() if options.dns == OFF else context().feature(Dns).resolvers,
            restriction=lambda: context().feature(SecurityGroups).restriction,
            is_reserved=lambda ip: (
                context().agent.traffic.may_reach(ip)
                or ip in context().feature(SecurityGroups).groups.reserved()
            ),
            is_over=lambda task: context().agent.is_unclaimed(task),
            on_trouble=lambda why: context().agent.presence.set_trouble(why, takes_processes=has_processes),
            fetch_built=lambda image: context().feature(BuiltImages).fetcher.fetch(image),
            provide_volumes=lambda local, names: context().feature(Volumes).provide_for_image(local, names),
            show_wait=lambda task, why: context().agent.show_wait(task, why),
            cluster_login=lambda local, image: context().agent.giver.cluster_login(local, image),
            on_failed_inspection=lambda task: context().agent.doubt(task),
            port_guard=lambda: context().feature(PrivatePorts).guard,
        )

    def registration(
        self, size: Size, known: Mapping[str, str], logs: str, address: str, network: TaskNetwork | None
    ) -> ContainerInstance:
        registration = replace(
            registration_of(self.options, size, known),
            logs=logs,
            ec2_instance_id=ec2_id_of(self.folder.identity.instance),
            address=address,
            task_subnet=network.subnet if network is not None else "",
        ).with_host_attributes()
        if registration.task_subnet and not registration.address:
            why = "other machines have no route to its tasks: --endpoints has only loopback, or no route yet"
            self.program.log.warning("network.unreachable", why=why)
        return registration

    def agent(
        self, opened: Opened, store: Store, registration: ContainerInstance, hooks: HookRunner, confines: str
    ) -> Agent:
        program, options, folder, engine = self.program, self.options, self.folder, self.engine
        runtime: Runtime = opened.each[0]
        if opened.processes and opened.docker and isinstance(store, BothStores):
            runtime = BothRuntimes(opened.processes, opened.docker, store, lambda: agent.local)
        by_engine = None
        if engine is not None and os.geteuid() != 0:  # containers leave files that only root can delete
            by_engine = partial(replace_with_file, engine, folder.identity.instance, program.log)
        agent: Agent = Agent(
            self.journal,
            folder,
            runtime,
            registration,
            hooks=hooks,
            start_command=_commands(folder, engine, lambda: agent),
            replace_with_file=partial(trio.from_thread.run, by_engine) if by_engine else None,
            runtimes=options.runtime.each,
            confinement=options.confinement,
            confines=confines,
            came_round=program.watched.rounds_of("tasks"),
            measured=[name for name in ("cpu", "memory") if getattr(options, name) is None],
            incarnation=uuid.uuid4().hex,
            wall=program.watched.clock.now,
            machine_wall=time.time,
            is_time_certain=program.watched.clock.certain.is_set,
            rng=random.Random(),
            log=program.log,
            lease_ttl_s=options.lease_ttl_s,
            keep_stopped_s=options.keep_stopped_s,
            file_systems=options.task_file_systems,
            boot=this_boot(),
        )
        return agent


def _volume_store(options: AgentOptions, folder: AgentFolder, engine: DockerApi | None) -> Store:
    instance = folder.identity.instance
    if engine is None:
        return DirectoryStore(folder.path, instance)
    if options.runtime is RuntimeKind.DOCKER:
        return EngineStore(engine, options.cluster, instance)
    return BothStores(engine, folder.path, options.cluster, instance, is_confined=options.confine)


def _commands(folder: AgentFolder, engine: DockerApi | None, agent: Callable[[], Agent]) -> command.Start:
    """Return what runs a command in a task, whichever its runtime is."""
    beside = beside_processes(folder.path)
    inside = in_containers(engine, folder.path) if engine else beside

    def start(wanted: command.Wanted) -> AbstractAsyncContextManager[command.Command]:
        local = agent().local.get(task := agent().host_of(wanted.task))
        return (beside if local is not None and local.is_process else inside)(replace(wanted, task=task))

    return start


@contextmanager
def _until_released(agent: Agent, log: FilteringBoundLogger) -> Iterator[None]:
    try:
        yield
    except ExceptionGroup as group:
        if not all(map(agent.presence.is_release, leaves(group))):
            raise
        log.info("agent.released", why="this machine has left its pool")


def registration_of(
    options: AgentOptions, size: Size | None = None, known: Mapping[str, str] | None = None
) -> ContainerInstance:
    """Return what an agent says of itself when it registers, on a machine of that size and with those
    attributes (None: this one's)."""
    size = size or measure()
    cpu, memory = offered(size.cpu, size.memory, options.reserve_for)
    cpu = cpu if options.cpu is None else options.cpu
    memory = memory if options.memory is None else options.memory
    dns = DnsMode.OFF if options.dns == OFF else DnsMode.ON
    refuses_images = options.runtime is RuntimeKind.PROCESS and not options.ignore_images
    given = {
        **(machine_attributes() if known is None else known),
        "os": "linux",
        RUNTIME: options.runtime.each[0],
        **({RUNTIMES: str(options.runtime)} if len(options.runtime.each) > 1 else {}),
        **({REFUSES_IMAGES: ""} if refuses_images else {}),
        JOB_DIRECTORIES.attribute: SHARED_DIRECTORIES if options.shared_jobs else "",
        PROBES.attribute: "",
        OPTIONS.attribute: "",
        HOOKS.attribute: "",
        COMPOSE_OPTIONS.attribute: "",
        BORROWED_VOLUMES.attribute: "",
        RELAYS: "",
        DNS_ATTRIBUTE: dns.value,
        **{FILE_SYSTEM + name: folder for name, folder in options.task_file_systems.items()},
        **options.attributes,
    }
    return ContainerInstance(
        registered_resources=resources(cpu, memory, ports=options.reserved_ports, named=options.resources),
        attributes=attributes(given),
        version_info=VersionInfo(agent_version=version()),
        host=socket.gethostname(),
        folder=str(options.folder.resolve()),
    )
