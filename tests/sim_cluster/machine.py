"""A machine: an engine, a disk, a link, and an agent that is built as ``agent.assembly`` builds it."""

import os
from contextlib import closing
from dataclasses import fields, replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import trio

from agent import assembly
from agent.control.shutdown import Exit
from agent.decide.machine_end import EXIT_UNKNOWN, SHUTDOWN_S_MAX
from agent.docker.api import DockerError
from agent.docker.runtime import DockerRuntime
from agent.features import Context
from agent.features.disk import Disk
from agent.features.mounted_files import MountedFiles
from agent.features.preparations import Preparations
from agent.features.private_ports import PrivatePorts
from agent.features.volumes import Volumes
from agent.features.writable import Writable
from agent.host.attributes import docker_capabilities
from agent.host.boots import SHUTDOWN_NOTE
from agent.host.folder import AgentFolder, FolderError
from agent.host.size import Size
from agent.options import AgentOptions, RuntimeKind
from agent.runtimes import Opened
from agent.task_hooks import HookRunner
from agent.volumes.engine import EngineStore
from journal.client import ClientConfig
from journal.program.logs import get_logger
from tests.agent.world import CLUSTER
from tests.sim_cluster.engine import Engine, EngineClient
from tests.sim_cluster.host import Host
from tests.sim_cluster.network import Process

SIZE = Size(cpu=1024, memory=4096)
DISK_BYTES = 100 << 30
RESTART_S = 5


class _NoEngine(Exception):
    pass


class GaugedDisk(Disk):
    """It reports a disk that is nearly full. Finding who has filled it would search the real machine."""

    async def run(self):
        while True:
            self._look()
            await trio.sleep(15)

    def on_stop(self, local, status):
        return status


class WithoutFirewall(PrivatePorts):
    """A simulated machine has no nftables, and no outsider to keep from its ports."""

    def __init__(self, context):
        self.context, self.guard = context, None

    @classmethod
    async def open(cls, context):
        return cls(context)

    async def run(self):
        pass


FEATURES = WithoutFirewall, Volumes, MountedFiles, Preparations, GaugedDisk, Writable


class Machine(Host):
    def __init__(self, site, name):
        super().__init__(site, name)
        self.folder, self.address = site.path / name, f"192.0.2.1{name[1:]}"
        self.engine = Engine(name, site.rng, partial(site.observe, self), self.wall)
        self.is_disk_short = self.is_drained = False
        self.boots = 0
        self.boot()

    @property
    def is_in_touch(self):
        return super().is_in_touch and self.engine.state == "up"

    @property
    def takes_tasks(self):
        return self.is_in_touch and not (self.is_disk_short or self.is_drained)

    @property
    def free_cpu(self):
        return SIZE.cpu - sum(container.cpu for container in self.engine.running())

    @property
    def is_broken(self):
        return self.engine.state != "up" or self.disk != "up"

    @property
    def can_report(self):
        """A broken disk keeps it from that only once the agent waits for it, or must start again."""
        is_running = self.process.is_alive and self._exit is not None and not self.is_frozen
        return is_running and not self.link.is_cut and self.engine.state == "up"

    def room(self, gauge):
        is_short = self.is_disk_short and gauge.resource.is_bytes
        return 700 << 20 if is_short else DISK_BYTES // 2, DISK_BYTES

    def room_to_restore(self):
        """Every other machine has no room for a second copy of a volume."""
        return DISK_BYTES // 2 if int(self.name[1:]) % 2 == 0 else 700 << 20, DISK_BYTES

    def boot(self):
        self.has_power = True
        self.boots, self.booted_at, self.is_shutting_down = self.boots + 1, trio.current_time(), False
        self.engine.become("up")
        self.start_agent()

    def cut_power(self):
        self.has_power = False
        self.process.kill()
        self.engine.become("down")
        self.engine.lose_containers(EXIT_UNKNOWN)

    async def shut_down(self):
        self.is_shutting_down = True
        (note := self.folder / f"{SHUTDOWN_NOTE}.{self.boots}").touch()
        os.utime(note, (self.wall(),) * 2)
        if self._exit and self.process.is_alive:
            self._exit.on_signal()
            with trio.move_on_after(SHUTDOWN_S_MAX):
                await self.process.ended.wait()
        self.cut_power()

    def start_agent(self):
        self._exit = None
        self.process = Process(self, self._keep_agent)

    async def _keep_agent(self, process):
        """Without its engine or its directory an agent exits, and systemd starts it again."""
        while True:
            try:
                return await self._run_agent(process)
            except* _NoEngine, FolderError:
                self._exit = None
            await trio.sleep(RESTART_S)

    async def _run_agent(self, process):
        engine = EngineClient(self.engine, process)
        try:
            await engine.ping()
        except DockerError:
            raise _NoEngine from None
        with closing(AgentFolder.open(self.folder, CLUSTER, self.name, "docker")) as folder:
            async with (
                process.connect(ClientConfig(is_quiet=True)) as journal,
                process.clock(journal) as clock,
                trio.open_nursery() as nursery,
            ):
                context, attributes = self._assemble(folder, journal, engine, clock, nursery), {}
                for kind in FEATURES:
                    context.hooks.append(feature := await kind.open(context))
                    nursery.start_soon(feature.run)
                    attributes |= feature.attributes()
                self._exit = Exit(context.agent, folder.path, nursery, context.log)
                await context.agent.run(attributes)

    def _assemble(self, folder, journal, engine, clock, nursery):
        """Return a context without sockets and a network of tasks."""
        log, hooks = get_logger(at=self.name), []
        options = AgentOptions(endpoints=(), folder=folder.path, runtime=RuntimeKind.DOCKER, dns="off")
        watched = SimpleNamespace(clock=clock, rounds_of=lambda _name: lambda: None)
        program = SimpleNamespace(log=log, watched=watched)
        build = assembly._Builder(program, options, folder, journal, engine, lambda: context)
        link = replace(build.link(HookRunner(hooks), {}), restriction=lambda: None, fetch_built=None)
        runtime = DockerRuntime(engine, folder.path, self.name, wall=self.wall, log=log, link=link)
        abilities = docker_capabilities(self.engine.version(), self.engine.info(), has_file_systems=False)
        opened = Opened(SIZE, dict.fromkeys(abilities, ""), docker=runtime)
        registration = replace(
            assembly.registration_of(options, SIZE, opened.attributes),
            host=self.name,
            folder="",
            address=self.address,
        )
        store = EngineStore(engine, CLUSTER, self.name)
        with patch.object(assembly, "this_boot", lambda: str(self.boots)):
            agent = build.agent(opened, store, registration, link.hooks, "")
        context = replace(
            Context(**{field.name: None for field in fields(Context)}),
            options=options,
            folder=folder,
            journal=journal,
            agent=agent,
            registration=registration,
            runtimes=opened,
            engine=engine,
            volume_store=store,
            nursery=nursery,
            log=log,
            hooks=hooks,
        )
        return context
