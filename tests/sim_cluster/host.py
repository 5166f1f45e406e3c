"""Gives each process the clock and the disk of its host, and hides the real machine from a run."""

import errno
import io
import os
import random
import time
import uuid
from contextvars import ContextVar
from dataclasses import dataclass
from types import SimpleNamespace

import trio

from agent.docker.runtime import DockerRuntime
from agent.host.tars import TarReader
from synod.testing.sim.determinism import sleep

THREAD_S = 0.001
HOST = ContextVar("host", default=None)


@dataclass
class Link:
    is_cut: bool = False
    delay_s: float = 0.0
    """Offers arrive so late, also if their sender has given up or died."""


class Host:
    """``disk``: up, hung or dead. A dead one can still be read, like a file system after an error."""

    def __init__(self, site, name):
        self.site, self.name, self.link = site, name, Link()
        self.skew_s, self.disk = 0, "up"
        self.is_frozen = False
        """Its main thread waits for the disk. The model lets it run on, but nothing leaves the process."""

    def wall(self):
        return trio.current_time() + self.skew_s

    async def thawed(self):
        while self.is_frozen:
            await sleep(2)

    @property
    def is_in_touch(self):
        """Whether nothing of its own keeps it from reporting."""
        return self.process.is_alive and self.link == Link() and self.disk == "up"


def _wall(real_time=time.time):
    if not trio.lowlevel.in_trio_run():  # another thread of pytest
        return real_time()
    return host.wall() if (host := HOST.get()) else trio.current_time()


def _write(_file=None):
    if host := HOST.get():
        host.is_frozen = host.disk == "hung"
        if host.disk == "dead":
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))


def _open(path, flags, mode=0o777, *, dir_fd=None, real_open=os.open):
    if flags & (os.O_WRONLY | os.O_RDWR):
        _write()
    return real_open(path, flags, mode, dir_fd=dir_fd)


async def _run_inline(function, *arguments, **_options):
    await sleep(THREAD_S)
    while (host := HOST.get()) and host.disk == "hung":
        await sleep(2)
    return function(*arguments)


async def _sleep_cheaply(seconds, real_sleep=trio.sleep):
    await (sleep if seconds > 0 else real_sleep)(seconds)


async def _announce(*arguments, announce=DockerRuntime._announce):
    """A start gets here only after its last write has returned."""
    await HOST.get().thawed()
    await announce(*arguments)


async def _flush(_path):
    await _run_inline(lambda: None)


async def _require_whole(receive):
    """The real one reads in a thread that calls back into trio."""
    archive = b""
    while piece := await receive():
        archive += piece
    list(tar := TarReader(io.BytesIO(archive)))
    tar.require_end()
    return len(archive)


async def _visit(_look, _receive):
    """The same goes for this. The simulated files have no attributes."""


async def _build_kit():
    return ["python"], b""


async def _run_helper(api, container, _kit, receive, send):
    """The simulated engine runs no program, but can do what this one does."""
    if receive is None:
        return await api.read_archive(container, "/data", send)

    async def pieces():
        while piece := await receive():
            yield piece

    return await api.write_archive(container, "/", pieces())


def hide_host(patch, seed):
    rng = random.Random(f"host {seed}")
    random.seed(seed)
    replacements = {
        "time.time": _wall,
        "journal.program.clock._uptime": trio.current_time,
        "agent.docker.restarts._uptime_s": lambda: trio.current_time() - HOST.get().booted_at,
        "socket.gethostname": lambda: "host",
        "os.open": _open,
        "trio.to_thread.run_sync": _run_inline,
        "uuid.uuid4": lambda: uuid.UUID(int=rng.getrandbits(128)),
        "os.cpu_count": lambda: 2,
        "os.fsync": _write,
        "os.fdatasync": _write,
        "agent.assembly.random": SimpleNamespace(Random=lambda: random.Random(rng.getrandbits(64))),
        "agent.host.oom_log.read_or_empty": lambda _path: "oom_kill 0",
        "agent.volumes.engine.mount_points": list,
        "agent.volumes.engine.id_at": lambda own_id, *_: own_id,
        "agent.volumes.archive.require_whole": _require_whole,
        "agent.volumes.archive.visit": _visit,
        "agent.volumes.helper._build_kit": _build_kit,
        "agent.volumes.helper._run_in": _run_helper,
        "agent.backups.room._disk_usage": lambda _directory: HOST.get().room_to_restore(),
        "agent.backups.room._compresses": lambda _directory: False,
        "agent.volumes.engine.flush": _flush,
        "agent.volumes.keeper.flush": _flush,
        "agent.docker.ports.pick_port": lambda _protocol, taken: HOST.get().engine.pick_port(taken),
        "agent.docker.runtime.DockerRuntime._announce": _announce,
        "agent.net.ports.is_free": lambda _port: True,
        "trio.sleep": _sleep_cheaply,
        "balancer.loop.why_not_free": lambda *_, **__: "",
        "balancer.loop.own_addresses": set,
        "cluster.controller.runtime.thread_time": float,
        "balancer.loop.time": SimpleNamespace(process_time=float),
        # At their usual pace, these polls would be much of what a virtual hour costs.
        "journal.program.clock.TICK_S": 10,
        "cluster.controller.runtime.TICK_S": 30,
        "agent.volumes.keeper.SURVEY_S": 30,
        "journal.repair.disk_repair.SPACE_CHECK_INTERVAL_S": 30,
        "balancer.loop.LOOK_S": 5,
        "balancer.loop.DRAINING_LOOK_S": 1,
    }
    for name, replacement in replacements.items():
        patch.setattr(name, replacement)
