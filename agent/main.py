"""Entry point of the agent: ``run(options)``. Expected errors produce one log line and an exit code.

Whatever starts agents must not end their tasks with them: under systemd that is
``KillMode=process``.
"""

import os
import uuid
from contextlib import AsyncExitStack, closing
from dataclasses import replace
from functools import partial

import trio

from agent.assembly import assemble
from agent.control.presence import AgentError, Deregistered, Foreign, SubnetTaken
from agent.control.succession import succeed
from agent.decide.ignored_images import KEPT, UNSAFE, image_setting
from agent.decide.subnets import AUTO
from agent.features import Feature
from agent.features.credentials import TaskCredentials
from agent.features.defaults import with_defaults
from agent.features.directories import JobDirectories
from agent.features.disk import Disk
from agent.features.dns import Dns
from agent.features.endpoints import MesosSandboxes, Monitoring, TaskMetadata
from agent.features.executors import Executors
from agent.features.firewall import Firewall
from agent.features.host import HostChanged
from agent.features.images import BuiltImages
from agent.features.logs import Logs
from agent.features.memory import MemoryLimits
from agent.features.mounted_files import MountedFiles
from agent.features.network import Network, SecurityGroups
from agent.features.preparations import Preparations
from agent.features.private_ports import PrivatePorts
from agent.features.reserve import Reserve
from agent.features.routes import Routes
from agent.features.store import Store
from agent.features.upkeep import Upkeep
from agent.features.usage import Usage
from agent.features.volumes import Volumes
from agent.features.writable import Writable
from agent.host.folder import AgentFolder, FolderError, read_identity
from agent.options import AgentOptions, RuntimeKind
from agent.serve.listener import Port, Route
from cluster.keys import NameInvalid
from journal.collector import calm_the_collector
from journal.program.clock import FIRST_COMPARISON_S
from journal.program.logs import get_logger
from journal.program.process import leaves, unless_signalled
from journal.program.skeleton import Program, open_program, run_with
from journal.security.access import Access
from journal.security.identity import Role

DEREGISTERED_EXIT = "SYNOD_DEREGISTERED_EXIT"
"""The variable by which a unit asks for another exit code than 1 where a restart cannot help."""

FEATURES: tuple[type[Feature], ...] = (
    SecurityGroups,
    Upkeep,
    Writable,
    Reserve,
    Executors,
    TaskCredentials,
    TaskMetadata,
    Network,
    Routes,
    Firewall,
    PrivatePorts,
    Dns,
    Store,
    Logs,  # before Volumes: a task's streams are closed only when nothing else can put off its removal
    Volumes,  # before JobDirectories: a task that cannot have its volumes fetches no inputs
    MesosSandboxes,
    Usage,
    MemoryLimits,
    JobDirectories,
    BuiltImages,
    MountedFiles,
    Preparations,
    Disk,
    Monitoring,
)
"""They are opened in this order, and a task passes their hooks in it; from its stop on, in reverse."""


def run(options: AgentOptions) -> int:
    """Run an agent until SIGTERM or SIGINT; return the exit code. Only a shutdown stops its tasks."""
    is_deregistered = False

    async def main(options: AgentOptions) -> None:
        nonlocal is_deregistered
        try:
            await _run_in_folder(options)
        except* Deregistered:
            is_deregistered = True
            raise

    code = run_with("agent", options, main, expected=(AgentError, FolderError, NameInvalid))
    wanted = os.environ.get(DEREGISTERED_EXIT, "")
    return int(wanted) if is_deregistered and wanted.isdecimal() else code


async def _run_in_folder(options: AgentOptions) -> None:
    access = options.access()
    name = instance_of(access) if access is not None else uuid.uuid4().hex
    known = read_identity(options.folder)
    images = image_setting(options.ignore_images, options.runtime.each, known.ignores_images if known else "")
    if options.runtime is RuntimeKind.PROCESS_DOCKER and not images:
        options = replace(options, runtime=RuntimeKind.DOCKER_PROCESS)
    options = replace(options, ignore_images=bool(images))
    with closing(
        AgentFolder.open(options.folder.resolve(), options.cluster, name, str(options.runtime))
    ) as folder:
        if access is not None and folder.identity.instance != name:
            raise FolderError(
                f"the identity in {access.credentials.folder} is that of container instance {name}, and"
                f" {options.folder} belongs to {folder.identity.instance}"
            )
        folder.update(ignores_images=images)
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
    options, unsafe = with_defaults(options, folder)
    while True:
        faults: list[BaseException] = []
        collides = has_changed = False
        try:
            async with open_program("agent", options, instance=folder.identity.instance) as program:
                program.watched.unsafe.extend(unsafe)
                await _run(program, options, folder, has_collided)
        except* Foreign as group:
            faults = leaves(group)
        except* HostChanged as group:
            get_logger(instance=folder.identity.instance).warning("host.changed", what=str(leaves(group)[0]))
            has_changed = True
        except* SubnetTaken:
            if options.task_subnet != AUTO:
                raise
            collides = True  # another agent chose the same at the same time
        if program.was_signalled:  # perhaps while it was closing for one of these reasons
            return
        if (has_collided := collides) or has_changed:
            continue
        if not faults:
            return
        # Who followed its journal until now waits for a word. Who is started beside another one ends.
        waits = any(isinstance(fault, Foreign) and fault.has_followed for fault in faults)
        if (has_moved := await _has_moved(options, folder, waits=waits)) is None:
            return
        if not has_moved:
            raise faults[0]


async def _has_moved(options: AgentOptions, folder: AgentFolder, *, waits: bool) -> bool | None:
    """Go over to the successor of the folder's journal; return whether there is one. None after a signal."""
    log = get_logger(instance=folder.identity.instance)
    move = partial(succeed, options.endpoints, folder, options.access(), log, waits=waits)
    return await unless_signalled("agent.stopping", move, get_logger())


async def _run(program: Program, options: AgentOptions, folder: AgentFolder, has_collided: bool) -> None:
    context = None  # the probes are served already
    program.watched.reasons.append(
        lambda: context.agent.presence.not_ready() if context else "not registered yet"
    )
    if folder.identity.ignores_images == KEPT:
        program.watched.unsafe.append(UNSAFE)
    async with AsyncExitStack() as stack:
        context = await assemble(program, options, folder, stack, has_collided)
        attributes: dict[str, str] = {}
        routes: dict[str, Route] = {}
        for kind in FEATURES:
            if feature := await kind.open(context):
                context.hooks.append(feature)
                context.nursery.start_soon(feature.run)
                attributes |= feature.attributes()
                for path, route in feature.routes().items():
                    assert path not in routes, f"{kind.__name__} and an earlier feature both serve {path}"
                    routes[path] = route
        # Requests and tasks come last, so that none finds a feature missing.
        agent, knows = context.agent, context.feature(Logs).knows
        port = Port(routes, agent.start_command, knows, program.access, context.audit, program.log)
        context.nursery.start_soon(port.serve, context.port_sockets, context.journal)
        with trio.move_on_after(FIRST_COMPARISON_S):  # tasks are looked after without the journal, too
            await program.watched.clock.compared.wait()
        calm_the_collector()
        await agent.run({**attributes, **options.attributes})
