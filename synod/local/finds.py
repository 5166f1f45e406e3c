"""Detects Docker and HAProxy on this machine, which ``synod up`` then uses by default."""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

lazy import trio

from journal.util.lazy import dataclass
from synod.local.balancers import balancer_plan, stop_proxies
from synod.local.cluster import LocalCluster
from synod.local.state import LocalClusterError
lazy from agent.docker.api import DockerApi, DockerError
lazy from balancer.haproxy import HaproxyTooOld

SOCKET_DEFAULT = Path("/var/run/docker.sock")
ANSWER_S_MAX = 5.0
PROCESS, DOCKER, BOTH, PROCESS_FIRST = "process", "docker", "docker,process", "process,docker"
HAPROXY, BALANCER = "haproxy", "balancer-1"
INSTALL_HAPROXY = "install it: sudo apt-get install haproxy"


@dataclass(frozen=True, slots=True)
class Engine:
    """A Docker engine, or why there is none."""

    socket: Path
    version: str = ""
    has_live_restore: bool = False
    problem: str = ""
    fix: str = ""


def docker_socket(given: Path | None) -> Path:
    """Return the socket that was given, or else the local one of ``DOCKER_HOST``, or else Docker's usual."""
    host = os.environ.get("DOCKER_HOST", "")
    usual = Path(host.removeprefix("unix://")) if host.startswith("unix://") else SOCKET_DEFAULT
    return (given or usual).absolute()


def find_engine(socket: Path) -> Engine:
    """Ask the engine at a socket what it is."""
    start = "start it: sudo systemctl start docker"
    try:
        socket.stat()
    except PermissionError:  # in a closed directory
        pass
    except OSError:
        if shutil.which("dockerd", path=f"{os.environ.get('PATH', '')}:/usr/sbin"):
            return Engine(socket, problem=f"not running at {socket}", fix=start)
        return Engine(socket, problem="not found", fix="install it: sudo apt-get install docker.io")
    if not os.access(socket, os.W_OK):
        fix = "join its group, and log in again: sudo usermod -aG docker $USER"
        return Engine(socket, problem=f"no permission for {socket}", fix=fix)

    async def ask() -> Engine:
        with trio.fail_after(ANSWER_S_MAX):
            async with DockerApi(socket) as api:
                info = await api.info()
        return Engine(socket, str(info["ServerVersion"]), bool(info.get("LiveRestoreEnabled")))

    try:
        return trio.run(ask)
    except DockerError, trio.TooSlowError, KeyError, TypeError, ValueError:
        return Engine(socket, problem=f"no response at {socket}", fix=start)


def use_docker(
    cluster: LocalCluster, agents: Sequence[int], runtime: str | None, given: Path | None, *, looks: bool
) -> str:
    """Plan the runtimes of agents for their next start; return a line about Docker, or "".

    ``runtime`` and ``given`` are the options. An agent that was given a runtime with Docker keeps it, and
    ``--runtime process`` holds until another is named. ``looks``: whether to use what nobody asked for.
    """
    both = PROCESS_FIRST if cluster.ignores_images else BOTH
    if runtime is not None:
        runtime = both if runtime == PROCESS_FIRST else runtime
        cluster.set_declined(DOCKER, runtime == PROCESS)
        cluster.set_runtime(agents, runtime, "" if runtime == PROCESS else str(docker_socket(given)))
    if not agents or not looks:
        return ""
    if DOCKER in cluster.declined:
        return "Docker: off, so images are not run; to use it: synod up --runtime docker,process"
    before = {number: cluster.runtime_of(number) for number in agents}
    planned = next((Path(socket) for _, socket in before.values() if socket), None)
    engine = find_engine(docker_socket(given or planned))
    if not engine.problem:
        without = [number for number, (_, socket) in before.items() if not socket]
        cluster.set_runtime(without, both, str(engine.socket))
        if any(f"agent-{number}" in cluster.running() for number in without):
            return f"Docker: found {engine.version}; running agents use it after `synod down` and `synod up`"
        return f"Docker: found {engine.version} at {engine.socket}"
    if runtime is None:  # processes need not wait for it, unless it may still run containers of that agent
        idle = (it for it in agents if not any(cluster.agent_folder(it).glob("tasks/*/*/docker.json")))
        cluster.set_runtime([it for it in idle if before[it][0] == both], PROCESS, "")
    return f"Docker: {engine.problem}, so images are not run; {engine.fix}"


def use_haproxy(cluster: LocalCluster, wanted: bool | None, *, looks: bool) -> str:
    """Plan the balancer, or drop it; return a line about HAProxy, or "". ``wanted``: the option, if given.

    Raises ``LocalClusterError`` where it is wanted and not installed.
    """
    if wanted:
        cluster.set_extra(*balancer_plan(cluster.folder))
    if wanted is not None:
        cluster.set_declined(HAPROXY, not wanted)
    if wanted is False and cluster.extra(BALANCER):
        cluster.set_extra(BALANCER, None)
        stop_proxies(cluster.folder, [BALANCER])
    if not looks:
        return ""
    if HAPROXY in cluster.declined:
        return "HAProxy: off, so services cannot be exposed; to use it: synod up --balancer"

    try:
        plan = balancer_plan(cluster.folder)
    except LocalClusterError as error:
        if BALANCER not in cluster.running():
            cluster.set_extra(BALANCER, None)
        if isinstance(error.__cause__, HaproxyTooOld):
            return f"HAProxy: {error}, so services cannot be exposed"
        return f"HAProxy: not found, so services cannot be exposed; {INSTALL_HAPROXY}"
    if not cluster.extra(BALANCER):
        cluster.set_extra(*plan)
    return "HAProxy: found; exposed services are at 127.0.0.1"
