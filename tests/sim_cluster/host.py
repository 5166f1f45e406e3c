"""Hides the real machine from a run: its clock, threads, random numbers, disks and mounts."""

import io
import random
import uuid
from types import SimpleNamespace

import trio

from agent.host.tars import TarReader
from tests.sim.determinism import sleep

THREAD_S = 0.001


async def _run_inline(function, *arguments, **_options):
    await sleep(THREAD_S)
    return function(*arguments)


async def _require_whole(receive):
    """The real one reads in a thread that calls back into trio."""
    archive = b""
    while piece := await receive():
        archive += piece
    list(tar := TarReader(io.BytesIO(archive)))
    tar.require_end()


def hide_host(patch, seed):
    rng = random.Random(f"host {seed}")
    random.seed(seed)
    replacements = {
        "time.time": trio.current_time,
        "trio.to_thread.run_sync": _run_inline,
        "uuid.uuid4": lambda: uuid.UUID(int=rng.getrandbits(128)),
        "os.cpu_count": lambda: 2,
        "os.fsync": lambda _file: None,
        "os.fdatasync": lambda _file: None,
        "agent.assembly.random": SimpleNamespace(Random=lambda: random.Random(rng.getrandbits(64))),
        "agent.host.oom_log.read_or_empty": lambda _path: "oom_kill 0",
        "agent.volumes.engine.mount_points": list,
        "agent.volumes.engine.id_at": lambda own_id, *_: own_id,
        "agent.volumes.archive.require_whole": _require_whole,
    }
    for name, replacement in replacements.items():
        patch.setattr(name, replacement)
