"""Sandboxes in Docker: the container's configuration, and its guard (``agent.sandbox.container``)."""

import fcntl
import json
import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import trio

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.volumes import Unfit
from agent.docker import pause
from agent.docker.api import DockerApi, DockerError, DockerRefused
from agent.docker.spec import MEMORY_MIB_MIN, MIB
from agent.host import job_directories
from agent.host.cgroups import Cgroups
from agent.sandbox import container as guard
from agent.sandbox.limits import (
    KILLED,
    OPEN_FILES_MAX,
    SCRATCH,
    SHARED_MEMORY_BYTES,
    read_verdict,
    write_verdict,
)
from agent.sandbox.task import checked_limits, user_of
from agent.supervision.reasons import OUT_OF_MEMORY
from cluster.containers.sandbox import ATTRIBUTE, MEMORY_MIB_DEFAULT, UNAVAILABLE, memory_mib
from cluster.records import Sandbox
from journal.util.files import exists

GVISOR = "runsc"
GVISOR_THREADS, GVISOR_THREADS_EACH = 512, 32
"""gVisor limits the task's processes. The kernel counts gVisor's threads: on two cores 60, and 8 for each."""
LOCK = "guard.lock"
"""Exists for a sandboxed container only. Its guard holds it."""
GUARD_S_MAX = 30.0
"""How long a guard may take to attach, and to write its verdict."""
POLL_S = 0.01
UNGUARDED = "SandboxError: its guard was killed, so its limits could not be enforced"


class Sandboxes:
    """Those of one agent. None is provided until ``probe`` has found that the engine can."""

    def __init__(self, api: DockerApi, cgroups: Cgroups | None) -> None:
        self._api = api
        self._cgroups = cgroups
        self._lacks: str | None = "its engine was not probed"
        self._has_gvisor = False
        self.gvisor_error: str | None = None
        """Why gVisor is not used, although the engine has it."""

    async def probe(self, info: Mapping[str, Any], instance: str) -> dict[str, str]:
        """Return the attribute that says what the engine provides. ``info``: what it found of its kernel."""
        self._lacks = lacks(info)
        if self._lacks:
            return {UNAVAILABLE: self._lacks}
        if GVISOR in (info.get("Runtimes") or ()):
            self.gvisor_error = await self._try_gvisor(f"synod-probe-{instance}")
            self._has_gvisor = self.gvisor_error is None
        return {ATTRIBUTE: "gvisor" if self._has_gvisor else "docker"}

    async def _try_gvisor(self, name: str) -> str | None:
        config = {"Image": f"{pause.IMAGE}:{pause.TAG}", "Entrypoint": ["/pause"], "HostConfig": {}}
        config = locked_down(config, {}, Sandbox(), MEMORY_MIB_DEFAULT, user_of(name), has_gvisor=True)
        try:
            await pause.provide_image(self._api)
            await self._api.remove(name, force=True)
            try:
                await self._api.start(await self._api.create(name, config))
            finally:
                await self._api.remove(name, force=True)
        except (DockerError, Unfit) as error:
            return str(error)
        return None

    async def configured(self, config: Mapping[str, Any], local: LocalTask) -> dict[str, Any]:
        """Return the body of a sandboxed task's create call. Raises ``Unfit``."""
        limits = checked_limits(local)
        if self._lacks:
            raise Unfit(f"this instance cannot provide a sandbox: {self._lacks}")
        image = (await self._api.image(config["Image"]) or {}).get("Config") or {}
        if job_directories.starts_empty(local) and image.get("WorkingDir") in (None, "", SCRATCH):
            config = {**config, "WorkingDir": f"{job_directories.IN_CONTAINER}/{job_directories.FILES}"}
        memory = memory_mib(local.definition, local.task.overrides)
        return locked_down(config, image, limits, memory, user_of(local.id), has_gvisor=self._has_gvisor)

    async def guard(self, local: LocalTask, folder: Path, container_id: str) -> None:
        """Have a guard attached to a container that is about to start. Raises ``OSError``."""
        has_peak = self._cgroups is not None and not self._has_gvisor
        directories = job_directories.create(local, folder.parent)
        config = {
            "directories": [path for name, path in directories.items() if name != job_directories.INPUTS],
            "limits": checked_limits(local).to_map(),
            "folder": str(folder),
            "socket": str(self._api.socket),
            "container": f"{await self._api.version_prefix()}/containers/{container_id}",
            "processPeak": self._cgroups.process_peak(local.id) if self._cgroups and has_peak else None,
        }
        with (folder / LOCK).open("ab") as lock, (folder / "guard.log").open("ab") as errors:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return  # an earlier agent started it
            with trio.move_on_after(GUARD_S_MAX):
                await trio.run_process(
                    [sys.executable, "-I", "-S", guard.__file__, json.dumps(config)],
                    stdin=subprocess.DEVNULL,
                    capture_stdout=True,  # to its end, which says that the guard is attached
                    stderr=errors,
                    check=False,
                    pass_fds=[lock.fileno()],
                    start_new_session=True,
                )
        if not _is_guarded(folder):
            raise OSError(f"the sandbox's guard did not start: see {errors.name}")

    async def judged(self, state: ContainerState, folder: Path, *, had_oom_kill: bool) -> ContainerState:
        """Return a container's state with its guard's verdict. One that runs without a guard is killed."""
        if state.phase is Phase.CREATED or not exists(folder / LOCK):
            return state
        if state.phase is Phase.RUNNING:
            if not _is_guarded(folder):
                if read_verdict(folder) is None:
                    write_verdict(str(folder), {"exitCode": KILLED, "reason": UNGUARDED})
                with suppress(DockerRefused):  # it has ended meanwhile
                    await self._api.kill(str(state.runtime_id), "SIGKILL")
            return state
        with trio.move_on_after(GUARD_S_MAX):
            while _is_guarded(folder):  # noqa: ASYNC110  (it is no child of ours)
                await trio.sleep(POLL_S)
        if had_oom_kill:  # unlike other containers, a sandbox fails at any limit
            return replace(state, exit_code=KILLED, reason=OUT_OF_MEMORY)
        verdict = read_verdict(folder)
        return replace(state, exit_code=verdict["exitCode"], reason=verdict["reason"]) if verdict else state


def lacks(info: Mapping[str, Any]) -> str | None:
    """Return why an engine cannot provide a sandbox; None if it can."""
    for name, limit in (("MemoryLimit", "memory"), ("PidsLimit", "processes")):
        if not info.get(name):
            return f"its Docker engine cannot limit {limit}"
    options = " ".join(info.get("SecurityOptions") or ())
    if "name=seccomp" not in options or "profile=unconfined" in options:
        return "its Docker engine has no seccomp profile"
    if "name=userns" in options or "name=rootless" in options:
        return "its Docker engine maps user ids, and has none for a sandbox"
    return None


def locked_down(
    config: Mapping[str, Any],
    image: Mapping[str, Any],
    limits: Sandbox,
    memory: int,
    user: int,
    *,
    has_gvisor: bool,
) -> dict[str, Any]:
    """Return the body of a create call as that of a sandbox. ``image``: its configuration. PURE."""
    host, memory_bytes = config["HostConfig"], max(memory, MEMORY_MIB_MIN) * MIB
    mounted = {mount["Target"] for mount in host.get("Mounts", ())}
    # The engine would give each VOLUME of the image a writable directory of any size.
    covered = {os.path.normpath(path) for path in image.get("Volumes") or ()} - mounted
    ulimits = {"core": 0, "nofile": OPEN_FILES_MAX, "fsize": limits.scratch * MIB}
    # One for the init process; one more, because its use is what tells the guard that the limit was passed.
    processes = limits.processes + 2
    if has_gvisor:
        ulimits["nproc"] = limits.processes + 1
        processes = GVISOR_THREADS + GVISOR_THREADS_EACH * limits.processes
    return {
        **config,
        "User": f"{user}:{user}",
        "Env": [f"HOME={SCRATCH}", *config.get("Env", ())],
        "WorkingDir": config.get("WorkingDir") or image.get("WorkingDir") or SCRATCH,
        "Healthcheck": {"Test": ["NONE"]},
        "HostConfig": {
            **host,
            **({"Runtime": GVISOR} if has_gvisor else {}),
            "NetworkMode": "none",
            "IpcMode": "private",
            "ReadonlyRootfs": True,
            "Init": True,
            "CapDrop": ["ALL"],
            "SecurityOpt": ["no-new-privileges"],
            "Memory": memory_bytes,
            "MemorySwap": memory_bytes,
            "PidsLimit": processes,
            "ShmSize": SHARED_MEMORY_BYTES,
            "Ulimits": [{"Name": name, "Soft": most, "Hard": most} for name, most in ulimits.items()],
            "Tmpfs": {
                **dict.fromkeys(sorted(covered), "ro,size=4k"),
                SCRATCH: f"exec,mode=1777,size={limits.scratch}m",
            },
        },
    }


def _is_guarded(folder: Path) -> bool:
    with (folder / LOCK).open("rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
