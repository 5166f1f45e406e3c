"""The agent as a program: ``run(options)``. Expected faults are one log line and an exit code.

Whatever starts agents must not end their tasks with them: under systemd that is
``KillMode=process``.
"""

from __future__ import annotations

import os
import random
import socket
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial

import trio
from structlog.typing import FilteringBoundLogger

from agent.both import BothRuntimes
from agent.control.groups import Groups, why_unenforceable
from agent.control.loop import Agent
from agent.control.presence import AgentError, Foreign, SubnetTaken
from agent.control.succession import succeed, until_adopted
from agent.control.surroundings import Surroundings
from agent.decide.groups import Site
from agent.decide.model import ContainerState, LocalTask
from agent.decide.subnets import AUTO
from agent.directories.keeper import DirectoryKeeper
from agent.dns.listening import ROUTED
from agent.dns.upstream import PORT as DNS_PORT
from agent.docker.api import DockerApi
from agent.docker.trash import replace_with_file
from agent.features.credentials import CREDENTIALS_PORT_FILE, HOST, TaskCredentials
from agent.features.directories import keep_directories
from agent.features.dns import serve_names
from agent.features.executors import executor_attributes, in_executors, keep_executors, with_executors_logs
from agent.features.network import choose_subnet, keep_routes, leave_network, open_network
from agent.features.usage import with_usage
from agent.host.attributes import ZONE, machine_attributes
from agent.host.confine import prepare, prepare_for_tenants
from agent.host.folder import AgentFolder, FolderError
from agent.host.size import Size, measure
from agent.images.fetcher import Fetcher, keep_images
from agent.images.store import ImageStore
from agent.logs.copies import Copies
from agent.logs.engine import of_engine
from agent.logs.handover import Handover
from agent.logs.intake import Intake
from agent.logs.keeper import LogKeeper
from agent.logs.preface import with_preface
from agent.logs.retention import Limits
from agent.logs.rules import read_rules
from agent.logs.serve import answering, listen_for_logs
from agent.mesos import sandbox
from agent.net.firewall import keep_rules, report_blocks
from agent.net.network import TaskNetwork
from agent.options import AgentOptions, RuntimeKind
from agent.process.names import machine_resolvers
from agent.repeat import repeat
from agent.runtime import Runtime
from agent.runtimes import Opened, open_runtimes
from agent.serve.files import Files
from agent.serve.introspection import OFF, serve
from agent.serve.listener import Port
from agent.serve.relay import Relay
from agent.serve.sampler import Sampler
from agent.serve.task_metadata import (
    OWN_PORT_FILE,
    at_engine,
    engine_bridge,
    gateway,
    listen_for_runtime,
    listen_for_tasks,
    of_process,
    serve_tasks,
)
from agent.sessions import command
from agent.sessions.beside import beside_processes
from agent.sessions.in_docker import in_containers
from agent.supervision.redo import CHECKPOINT_S
from agent.volumes.both import BothStores
from agent.volumes.directories import DirectoryStore
from agent.volumes.engine import EngineStore
from agent.volumes.keeper import VolumeKeeper
from agent.volumes.store import Store
from cluster.containers.confinement import CONFINES
from cluster.containers.images import KEEPS_IMAGES
from cluster.containers.runtimes import DOCKER, PROCESS, RUNTIME, RUNTIMES
from cluster.fit.demands import (
    FILE_SYSTEM,
    HOOKS,
    JOB_DIRECTORIES,
    OPTIONS,
    PROBES,
    SECURITY_GROUPS,
    SHARED_DIRECTORIES,
)
from cluster.keys import NameInvalid, uuid_of
from cluster.measure.recorder import Recorder
from cluster.measure.shapes import USE
from cluster.network.aliases import FOR_CONTAINERS
from cluster.peers import own_address
from cluster.records import ContainerInstance, LastStatus, VersionInfo, attributes, resources
from cluster.records.logs import GroupRules
from cluster.records.names import DNS_ATTRIBUTE, DnsMode
from journal.client import Journal
from journal.collector import calm_the_collector
from journal.endpoints import host_port
from journal.program.clock import FIRST_COMPARISON_S, Clock
from journal.program.logs import get_logger
from journal.program.process import leaves, on_signal
from journal.program.skeleton import EXIT_FAILED, EXIT_OK, Program, open_program, run_with
from journal.program.watched import Watched, version
from journal.security.access import Access
from journal.security.identity import Role

__all__ = ["EXIT_FAILED", "EXIT_OK", "AgentOptions", "RuntimeKind", "instance_of", "registration_of", "run"]


def run(options: AgentOptions) -> int:
    """Run an agent until SIGTERM or SIGINT; return the exit code. Its tasks go on running."""
    return run_with("agent", options, _run_in_folder, expected=(AgentError, FolderError, NameInvalid))


async def _run_in_folder(options: AgentOptions) -> None:
    access = options.access()
    name = instance_of(access) if access is not None else uuid.uuid4().hex
    with closing(
        AgentFolder.open(options.folder.resolve(), options.cluster, name, str(options.runtime))
    ) as folder:
        if access is not None and folder.identity.instance != name:
            raise FolderError(
                f"the identity in {access.credentials.folder} is that of container instance {name}, and"
                f" {options.folder} belongs to {folder.identity.instance}"
            )
        await _run_and_move(options, folder)


def instance_of(access: Access) -> str:
    """Return the container instance that an identity is for. Raises ``FolderError`` where it is for none."""
    who = access.credentials.identity
    if who.role is not Role.AGENT:
        raise FolderError(f"the identity in {access.credentials.folder} is {who.short}, not an agent's")
    return who.name


async def _run_and_move(options: AgentOptions, folder: AgentFolder) -> None:
    """Run an agent, and go on with the journal that takes the place of its own, should there be one."""
    has_collided = False
    while True:
        faults: list[BaseException] = []
        collides = False
        try:
            async with open_program("agent", options, instance=folder.identity.instance) as program:
                await _run(program, options, folder, has_collided)
        except* Foreign as group:
            faults = leaves(group)
        except* SubnetTaken:
            if options.task_subnet != AUTO:
                raise
            collides = True  # another agent chose the same at the same time
        if has_collided := collides:
            continue
        if not faults:
            return
        # Who followed its journal until now waits for a word. Who is started beside another one ends.
        waits = any(isinstance(fault, Foreign) and fault.has_followed for fault in faults)
        if not await _has_moved(options, folder, waits=waits):
            raise faults[0]


async def _end_when_adopted(
    agent: Agent, journal: Journal, folder: AgentFolder, access: Access | None, log: FilteringBoundLogger
) -> None:
    endpoint = await until_adopted(journal, folder, access, lambda: agent.presence.is_connected, log)
    raise Foreign(f"the successor of {folder.identity.journal} is at {endpoint}", has_followed=True)


async def _has_moved(options: AgentOptions, folder: AgentFolder, *, waits: bool) -> bool:
    """Go over to the successor of the folder's journal; return whether there is one. False after a signal."""
    has_moved = False
    async with trio.open_nursery() as nursery:
        await nursery.start(on_signal, "agent.stopping", nursery.cancel_scope.cancel, get_logger())
        log = get_logger(instance=folder.identity.instance)
        has_moved = await succeed(options.endpoints, folder, options.access(), log, waits=waits)
        nursery.cancel_scope.cancel()
    return has_moved


async def _run(program: Program, options: AgentOptions, folder: AgentFolder, has_collided: bool) -> None:
    log, watched, access = program.log, program.watched, program.access
    runtimes = options.runtime.each
    has_docker, only_docker = DOCKER in runtimes, PROCESS not in runtimes
    folder.update(engine=str(options.docker_socket.resolve()) if has_docker else "")
    async with AsyncExitStack() as stack:
        engine = await stack.enter_async_context(DockerApi(options.docker_socket)) if has_docker else None
        if engine is not None and os.geteuid() != 0:
            by_engine = partial(replace_with_file, engine, folder.identity.instance, log)
            folder.replace_with_file = partial(trio.from_thread.run, by_engine)
        for_tasks: list[trio.SocketListener] = []
        told: dict[str, dict[str, str]] = {}
        for name in runtimes:
            reached_at = await gateway(engine) if engine is not None and name == DOCKER else "127.0.0.1"
            listeners, told[name] = await listen_for_runtime(folder.path, name, reached_at, log)
            for_tasks += listeners
        cluster = folder.identity.history or folder.identity.journal
        journal = await stack.enter_async_context(program.connect(cluster))
        if options.task_subnet == AUTO:
            options = replace(options, task_subnet=await choose_subnet(journal, folder, has_collided, log))
        network: TaskNetwork | None = None
        if options.task_subnet != OFF and not (only_docker and not options.task_subnet):  # else the engine's
            network = await trio.to_thread.run_sync(open_network, folder, options.task_subnet, log)
        if network is not None:
            own, network.told = await listen_for_tasks(folder.path, network.gateway, log, OWN_PORT_FILE)
            for_tasks += own
            services = (ROUTED, FOR_CONTAINERS) if options.dns != OFF else ()
            network.allow(own[0].socket.getsockname()[1] if own else 0, services)
        opened = await open_runtimes(options, folder, stack, log, told, network)
        store = _volume_store(options, folder, engine)
        runtime: Runtime = opened.each[0]
        if opened.processes and opened.docker and isinstance(store, BothStores):
            runtime = BothRuntimes(opened.processes, opened.docker, store, lambda: agent.local)
        known = (
            opened.attributes | prepare(folder, options.confinement, log) | prepare_for_tenants(folder, log)
        )
        known |= sandbox.attributes(folder.path) | ({KEEPS_IMAGES: ""} if has_docker else {})
        known |= executor_attributes(is_docker=only_docker)
        unenforceable = known.get(SECURITY_GROUPS.attribute, "") or await trio.to_thread.run_sync(
            partial(why_unenforceable, network, has_processes=not only_docker)
        )
        known[SECURITY_GROUPS.attribute] = unenforceable
        sockets, address = await listen_for_logs(options.logs_listen, options.endpoints, log)
        registration = replace(
            registration_of(options, opened.size, known),
            logs=address,
            ec2_instance_id=f"i-{uuid_of(folder.identity.instance).replace('-', '')[:17]}",
            address=await trio.to_thread.run_sync(own_address, options.endpoints),
            task_subnet=network.subnet if network is not None else "",
        )
        registration = registration.with_host_attributes()
        for each in opened.each:
            each.address = registration.address or (host_port(address)[0] if address else "")
        if registration.task_subnet and not registration.address:
            log.warning(
                "network.unreachable",
                why="other machines have no route to its tasks: --endpoints has only loopback",
            )
        clock = watched.clock
        agent: Agent = Agent(
            journal,
            folder,
            runtime,
            registration,
            measured=[name for name in ("cpu", "memory") if getattr(options, name) is None],
            incarnation=uuid.uuid4().hex,
            wall=clock.now,
            rng=random.Random(),
            log=log,
            lease_ttl_s=options.lease_ttl_s,
            keep_stopped_s=options.keep_stopped_s,
            file_systems=options.task_file_systems,
        )
        stack.enter_context(_until_released(agent, log))
        agent.confinement, agent.confines = options.confinement, known.get(CONFINES, "")
        agent.is_time_certain, agent.machine_wall = clock.certain.is_set, time.time
        agent.runtimes = runtimes
        groups = _groups(
            options, folder, agent, opened, for_tasks, network, bool(registration.task_subnet), log
        )
        for each in opened.each:
            each.restrict = None if unenforceable else groups.restrict
        if opened.docker is not None:
            opened.docker.is_over = partial(_is_over, agent)
            opened.docker.on_trouble = partial(agent.presence.set_trouble, takes_processes=not only_docker)
            opened.docker.pauses.is_reserved = lambda it: (
                agent.traffic.may_reach(it) or it in groups.reserved()
            )
        if network is not None:
            network.reserved = lambda: agent.traffic.addresses() | groups.reserved()
            stack.push_async_callback(leave_network, agent, log)
        log.info("agent.started", pid=os.getpid(), folder=str(folder.path), cluster=options.cluster)
        nursery = await stack.enter_async_context(trio.open_nursery())
        program.on_stop = nursery.cancel_scope.cancel  # so that what is on the stack is cleaned up
        if opened.docker is not None:
            nursery.start_soon(opened.docker.images.run, options.images, clock)
            nursery.start_soon(opened.docker.bridges.run, log)
        refused = partial(log.error, "machine.refused", action="checkpoint")
        nursery.start_soon(repeat, partial(_checkpoint, folder), CHECKPOINT_S, OSError, refused)
        nursery.start_soon(_end_when_adopted, agent, journal, folder, access, log)
        stats = of_process if engine is None else at_engine(engine)
        keep_executors(
            agent, engine=engine, stats=stats, folder=folder, journal=journal, nursery=nursery, log=log
        )
        for_keys, _ = await listen_for_tasks(folder.path, HOST, log, CREDENTIALS_PORT_FILE)
        if for_keys:
            relay = Relay(journal, access.credentials, nursery) if access else None
            credentials = TaskCredentials(
                agent, journal, for_keys, engine, relay, options.names, nursery, log
            )
            for each in opened.each:
                each.before_start = credentials.open_in
            nursery.start_soon(credentials.serve)
        zone = next((each.value for each in registration.attributes if each.name == ZONE), None)
        nursery.start_soon(serve_tasks, for_tasks, agent, options.names, stats, zone, log)
        around = Surroundings(
            options.cluster, names=options.dns != OFF, machines=bool(registration.task_subnet)
        )
        nursery.start_soon(around.run, journal, log)
        nursery.start_soon(groups.run, journal)
        if network is not None:
            nursery.start_soon(keep_rules, network, log)
            nursery.start_soon(report_blocks, network.interface, ("forward", "input"), log)
        if engine is not None and (bridge := await engine_bridge(engine)):  # forwarding is the engine's
            nursery.start_soon(report_blocks, bridge, ("input",), log)
        if network is not None and network.subnet:
            nursery.start_soon(keep_routes, around, agent.instance, network, log)
        if options.dns != OFF:
            dns = await nursery.start(
                serve_names,
                options.dns,
                options.dns_upstreams,
                agent,
                around,
                engine,
                opened.docker,
                opened.processes,
                network,
                log,
            )
            agent.presence.set_attribute(DNS_ATTRIBUTE, options.attributes.get(DNS_ATTRIBUTE, str(dns)))
        keeper = await _log_keeper(options, folder, agent, engine, clock.earliest, log)
        await nursery.start(keeper.run, partial(_log_rules, journal, clock))
        read_log = with_executors_logs(agent, keeper.read)
        handover = Handover(
            keeper=keeper,
            read=read_log,
            read_rules=partial(read_rules, journal),
            others=answering(read_log, partial(_knows, agent, keeper), keeper.kept),
            instance=agent.instance,
            is_secure=access is not None,
            keeps_logs=options.kept_logs_bytes_max > 0,
        )
        intake = Intake(
            parts=keeper.parts,
            others=handover.respond,
            instance=agent.instance,
            is_secure=access is not None,
            keeps_logs=options.kept_logs_bytes_max > 0,
        )
        nursery.start_soon(intake.run, journal, log)
        volumes = VolumeKeeper(
            journal,
            store,
            folder.path,
            options.cluster,
            agent.instance,
            tasks=agent.local,
            has_stopped=agent.has_stopped,
            release=agent.release,
            strays=agent.strays,
            log=log,
        )
        agent.giver.of_volumes = volumes.provide
        if opened.docker is not None:
            opened.docker.starter.provide_volumes = partial(_image_volumes, volumes)
        nursery.start_soon(volumes.run, agent.presence.has_connected)
        copies = engine and Copies(engine, folder.path, options.log_bytes_max * options.log_files_max)
        files = Files(
            others=intake.respond,
            folder=folder.path,
            cluster=options.cluster,
            instance=agent.instance,
            tasks=lambda: agent.local,
            refresh=copies.refresh if copies else None,
        )
        in_tasks = agent.hooks.start = in_executors(agent, _sessions(agent, folder, engine))
        port = Port(
            with_usage(files.respond, partial(_containers, agent), stats),
            in_tasks,
            partial(_knows, agent, keeper),
            access,
            folder.path,
            log,
            volumes,
        )
        sampler = Sampler(agent, opened.cgroups, engine, options.sample_every_s)
        recorder = Recorder(USE, folder.path, clock.now, log, options.sample_every_s)
        port.history = recorder.respond
        nursery.start_soon(recorder.run, partial(sampler.sample, 0), sampler.sample)
        directories = await keep_directories(options, folder, agent, port, journal, access, nursery, log)
        if engine is not None and opened.docker is not None:
            store_of_images = ImageStore(engine, folder.path)
            fetcher = Fetcher(store_of_images, journal, options.cluster, agent.instance, access, log)
            keep_images(fetcher, opened.docker.pulls, port, nursery)
        agent.leaving = partial(_leave, directories, volumes, keeper)
        nursery.start_soon(port.serve, sockets, journal)
        _show(agent, sampler, watched, options)
        if options.introspection != OFF:
            nursery.start_soon(serve, agent, options.introspection, options.names, version(), log)
        with trio.move_on_after(FIRST_COMPARISON_S):  # tasks are looked after without the journal, too
            await clock.compared.wait()
        calm_the_collector()
        await agent.run()


def _groups(
    options: AgentOptions,
    folder: AgentFolder,
    agent: Agent,
    opened: Opened,
    metadata: list[trio.SocketListener],
    network: TaskNetwork | None,
    is_routed: bool,
    log: FilteringBoundLogger,
) -> Groups:
    services = [listener.socket.getsockname() for listener in metadata]
    services += [(resolver, DNS_PORT) for resolver in (str(ROUTED), *machine_resolvers())]
    site = Site(
        cluster=options.cluster, host=socket.gethostname(), is_routed=is_routed, services=tuple(services)
    )
    return Groups(
        site, folder.path, lambda: agent.local, partial(_is_over, agent), opened.network_of, log, network
    )


def _volume_store(options: AgentOptions, folder: AgentFolder, engine: DockerApi | None) -> Store:
    instance = folder.identity.instance
    if engine is None:
        return DirectoryStore(folder.path, instance)
    if options.runtime is RuntimeKind.DOCKER:
        return EngineStore(engine, options.cluster, instance)
    return BothStores(engine, folder.path, options.cluster, instance, is_confined=options.confine)


async def _image_volumes(volumes: VolumeKeeper, local: LocalTask, names: Set[str]) -> LocalTask | str:
    if problem := await volumes.provide_for_image(local, names):
        return problem
    return await volumes.store.mounting(local) if isinstance(volumes.store, BothStores) else local


def _sessions(agent: Agent, folder: AgentFolder, engine: DockerApi | None) -> command.Start:
    """Return what runs a command in a task, whichever its runtime is."""
    beside = beside_processes(folder.path)
    if engine is None:
        return beside
    inside = in_containers(engine, folder.path)

    def start(wanted: command.Wanted) -> AbstractAsyncContextManager[command.Command]:
        local = agent.local.get(wanted.task)
        return (beside if local is not None and local.is_process else inside)(wanted)

    return start


@contextmanager
def _until_released(agent: Agent, log: FilteringBoundLogger) -> Iterator[None]:
    try:
        yield
    except ExceptionGroup as group:
        if not all(map(agent.presence.is_release, leaves(group))):
            raise
        log.info("agent.released", why="this machine has left its pool")


async def _checkpoint(folder: AgentFolder) -> None:
    await trio.to_thread.run_sync(folder.checkpoint())


async def _leave(
    directories: DirectoryKeeper, volumes: VolumeKeeper, logs: LogKeeper, local: LocalTask
) -> None:
    await directories.leave(local)
    await volumes.leave(local)
    await logs.leave(local)


async def _log_rules(journal: Journal, clock: Clock, groups: list[str]) -> Mapping[str, GroupRules]:
    await clock.compared.wait()  # nothing expires by a clock that may be wrong
    return await read_rules(journal, groups)


async def _log_keeper(
    options: AgentOptions,
    folder: AgentFolder,
    agent: Agent,
    engine: DockerApi | None,
    wall: Callable[[], float],
    log: FilteringBoundLogger,
) -> LogKeeper:
    limits = Limits(
        days=options.keep_logs_days,
        bytes_max=options.kept_logs_bytes_max,
        plain_bytes_max=options.log_bytes_max * options.log_files_max,
    )
    source = None if engine is None else with_preface(folder.path, of_engine(engine))
    states = agent.machine.containers
    keeper = await trio.to_thread.run_sync(
        partial(LogKeeper, folder.path, source, lambda: agent.local, states, limits, wall=wall, log=log)
    )
    keeper.adopted = agent.machine.adopted
    return keeper


def _is_over(agent: Agent, task: str) -> bool:
    """Say whether a task was reported as stopped: with that, its claim was released."""
    reported = agent.reported.get(task)
    return task not in agent.local or (
        reported is not None and reported.record.last_status is LastStatus.STOPPED
    )


def _containers(agent: Agent, task: str) -> list[ContainerState]:
    return [state for (owner, _), state in agent.machine.containers.items() if owner == task]


def _knows(agent: Agent, keeper: LogKeeper, task: str, container: str) -> bool:
    """Say whether a container is, or was, of a task here."""
    local = agent.local.get(task)
    if local is None:
        return keeper.has(task, container)
    return any(each.name == container for each in local.definition.container_definitions)


def _show(agent: Agent, sampler: Sampler, watched: Watched, options: AgentOptions) -> None:
    """Let those who watch this process see how its agent is."""
    watched.replica = lambda: agent.revision
    watched.reasons.append(agent.presence.not_ready)
    agent.came_round = watched.rounds_of("tasks")
    if options.http_listen:
        from agent.serve.metrics import metrics_of, usage_of

        watched.metrics.append(partial(metrics_of, agent))
        watched.metrics.append(partial(usage_of, sampler))


def registration_of(
    options: AgentOptions, size: Size | None = None, known: Mapping[str, str] | None = None
) -> ContainerInstance:
    """Return what an agent says of itself when it registers, on a machine of that size and with those
    attributes (None: this one's)."""
    size = size or measure()
    cpu = size.cpu if options.cpu is None else options.cpu
    memory = size.memory if options.memory is None else options.memory
    dns = DnsMode.OFF if options.dns == OFF else DnsMode.ON
    given = {
        **(machine_attributes() if known is None else known),
        "os": "linux",
        RUNTIME: options.runtime.each[0],
        **({RUNTIMES: str(options.runtime)} if len(options.runtime.each) > 1 else {}),
        JOB_DIRECTORIES.attribute: SHARED_DIRECTORIES if options.shared_jobs else "",
        PROBES.attribute: "",
        OPTIONS.attribute: "",
        HOOKS.attribute: "",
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
