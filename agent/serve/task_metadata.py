"""The ECS task metadata endpoint, version 4.

Each container has an address in ``ECS_CONTAINER_METADATA_URI_V4``. It answers with the container; behind it
are ``/task``, ``/stats`` and ``/task/stats``. Sidecars and SDKs ask for them. It tells, and changes nothing.
"""

import datetime
import json
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from typing import Any

import psutil
import trio
from structlog.typing import FilteringBoundLogger

from agent.control.loop import Agent
from agent.decide.lifecycle import states_of
from agent.decide.model import ContainerState, LocalTask, Phase
from agent.docker.api import DockerApi, DockerError
from agent.host.metadata_tokens import MetadataKey
from agent.host.size import CPU_UNITS_A_CORE
from agent.host.task_inputs import METADATA_URI
from agent.serve.introspection import Names, status_now
from agent.supervision.state import write_json
from cluster.keys import uuid_of
from cluster.records import ContainerStatus, NetworkMode, TaskStatus
from cluster.records.logs import group_of, stream_name
from journal.http import Limits, Reply, Request, Respond, json_reply, text
from journal.util.files import exists

ROOT = "v4"
PORT_FILE, OWN_PORT_FILE = "metadata.json", "metadata-own.json"
"""Where the port is kept: for the only runtime, in data of 0.1.0; and for the network of its tasks."""
IP_FREEBIND = 15
"""Linux's number of it, which Python does not name."""
BACKLOG = 128
LABELS = "com.amazonaws.ecs."
LIMITS = Limits(connections_max=256)
SAMPLES_KEPT_MAX = 1_024

Stats = Callable[[ContainerState], Awaitable[Mapping[str, Any] | None]]
"""Returns what a container uses, in the form of Docker's API; None where it does not run."""


async def listen_for_tasks(
    folder: Path, host: str, log: FilteringBoundLogger, port_file: str
) -> tuple[list[trio.SocketListener], dict[str, str]]:
    """Return a socket at ``host``, an IPv4 address, and the environment for ``task_inputs.own_address``.

    The port stays through restarts of the agent, because containers that run were told of it. So each
    listener has a ``port_file`` of its own.
    """
    file, port = folder / port_file, 0
    with suppress(OSError, ValueError, KeyError, TypeError):
        port = int(json.loads(file.read_text("utf-8"))["port"])
    for wanted in dict.fromkeys((port, 0)) if host else ():
        try:
            sockets = [await listen_at(host, wanted)]
        except (OSError, OverflowError) as error:
            log.warning("metadata.unavailable", host=host, port=wanted, reason=str(error))
            continue
        port = sockets[0].socket.getsockname()[1]
        write_json(str(file), {"port": port})
        return sockets, {METADATA_URI: f"http://{host}:{port}/{ROOT}#{MetadataKey.load(folder).key}"}
    return [], {}


async def listen_for_runtime(
    folder: Path, runtime: str, host: str, log: FilteringBoundLogger
) -> tuple[list[trio.SocketListener], dict[str, str]]:
    """The same for the tasks of one runtime. An agent can gain or lose the other one."""
    own = folder / f"metadata-{runtime}.json"
    if not exists(own):
        with suppress(OSError):
            own.write_bytes((folder / PORT_FILE).read_bytes())
    return await listen_for_tasks(folder, host, log, own.name)


async def listen_at(host: str, port: int) -> trio.SocketListener:
    """Listen at an address that this machine may get later: a bridge is there once a task needs it."""
    made = trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_STREAM)
    try:
        made.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_REUSEADDR, 1)
        made.setsockopt(trio.socket.IPPROTO_IP, IP_FREEBIND, 1)
        await made.bind((host, port))
        made.listen(BACKLOG)
    except BaseException:
        made.close()
        raise
    return trio.SocketListener(made)


def answering(agent: Agent, names: Names, stats: Stats, zone: str | None, key: MetadataKey) -> Respond:
    """Return what answers the containers of an agent."""
    stats = _with_previous(stats)

    async def respond(request: Request) -> Reply:
        root, task, name, *what = [*request.path.strip("/").split("/"), "", ""]
        what = [each for each in what if each]
        task, _, token = task.partition("~")
        if not key.admits(task, token):
            return text("forbidden: use the URL in ECS_CONTAINER_METADATA_URI_V4", HTTPStatus.FORBIDDEN)
        if request.method not in ("GET", "HEAD"):
            return text("only GET and HEAD", HTTPStatus.METHOD_NOT_ALLOWED)
        local = agent.local.get(task)
        if root != ROOT or local is None or name not in [each.name for each in local.containers]:
            return text("not found: use the URL in ECS_CONTAINER_METADATA_URI_V4", HTTPStatus.NOT_FOUND)
        states = states_of(local, agent.machine.containers)
        told: Any
        if what in ([], ["task"], ["taskWithTags"]):
            status = status_now(agent, local)[0]
            containers = {
                each.name: _container(agent, names, local, each, states) for each in status.containers
            }
            whole = _task(agent, names, local, status, [*containers.values()])
            told = {**whole, "AvailabilityZone": zone or ""} if what else containers[name]
        elif what == ["stats"]:
            told = await stats(states[name])
        elif what == ["task", "stats"]:
            told = {state.runtime_id or "": await stats(state) for state in states.values()}
        else:
            return text("not found: there is /task, /stats, /task/stats", HTTPStatus.NOT_FOUND)
        return json_reply(told)

    return respond


def _task(
    agent: Agent, names: Names, local: LocalTask, status: TaskStatus, containers: list[dict[str, Any]]
) -> dict[str, Any]:
    task = local.task
    return _without_none(
        {
            "Cluster": agent.cluster,
            "TaskARN": names.arn("task", agent.cluster, local.id),
            "Family": local.definition.family,
            "Revision": str(local.definition.revision),
            "ServiceName": task.service or None,
            "DesiredStatus": str(task.desired_status),
            "KnownStatus": str(status.last_status),
            "Limits": {"CPU": task.cpu / CPU_UNITS_A_CORE, "Memory": task.memory},
            "PullStartedAt": _time(status.pull_started_at),
            "PullStoppedAt": _time(status.pull_stopped_at),
            "LaunchType": task.launch_type or "EC2",
            "Containers": containers,
        }
    )


def _container(
    agent: Agent,
    names: Names,
    local: LocalTask,
    status: ContainerStatus,
    states: Mapping[str, ContainerState],
) -> dict[str, Any]:
    container, state = local.container(status.name), states[status.name]
    logs, arn = container.log_configuration, names.arn("task", agent.cluster, local.id)
    labels = {
        "cluster": agent.cluster,
        "container-name": status.name,
        "task-arn": arn,
        "task-definition-family": local.definition.family,
        "task-definition-version": str(local.definition.revision),
    }
    mode = local.definition.network_mode or NetworkMode.BRIDGE
    addresses = [each.private_ipv4_address for each in status.network_interfaces] or state.addresses
    ports = [
        {"ContainerPort": inside, "Protocol": str(it.protocol), "HostPort": outside, "HostIp": it.bind_ip}
        for it in status.network_bindings
        for inside, outside in it.pairs()
    ]
    log_options = dict(logs.options) if logs else {}
    if group_of(container):
        log_options["awslogs-stream"] = stream_name(container, local.id, status.runtime_id or "")
    own_id = uuid_of(f"{local.id}/{status.name}")
    return _without_none(
        {
            "DockerId": status.runtime_id or "",
            "Name": status.name,
            "DockerName": f"synod-{local.id}-{status.name}",
            "Image": container.image,
            "ImageID": status.image_digest,
            "Labels": {**container.docker_labels, **{LABELS + name: value for name, value in labels.items()}},
            "DesiredStatus": str(local.task.desired_status),
            "KnownStatus": str(status.last_status),
            "ExitCode": status.exit_code,
            "Limits": {"CPU": container.cpu, "Memory": container.memory or 0},
            "StartedAt": _time(state.started_at),
            "FinishedAt": _time(state.stopped_at),
            "Type": "NORMAL",
            "Health": {"status": str(status.health_status)} if status.health_status else None,
            "LogDriver": logs.log_driver if logs else None,
            "LogOptions": log_options if logs else None,
            "Ports": ports or None,
            "ContainerARN": names.arn("container", agent.cluster, f"{local.id}/{own_id}"),
            "Networks": [{"NetworkMode": str(mode), "IPv4Addresses": addresses}],
        }
    )


def _without_none(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _time(at: float | None) -> str | None:
    if at is None:
        return None
    return datetime.datetime.fromtimestamp(at, datetime.UTC).isoformat().replace("+00:00", "Z")


# -- what containers use --------------------------------------------------------------


def _with_previous(stats: Stats) -> Stats:
    """Add to each sample the one before it: collectors take the CPU's load from their difference."""
    previous: dict[str | None, dict[str, Any]] = {}

    async def ask(state: ContainerState) -> Mapping[str, Any] | None:
        now = await stats(state)
        if now is None:
            return None
        before = previous.pop(state.runtime_id, {})
        previous[state.runtime_id] = {"preread": now.get("read"), "precpu_stats": now.get("cpu_stats")}
        if len(previous) > SAMPLES_KEPT_MAX:
            del previous[next(iter(previous))]
        return {**now, **before}

    return ask


async def of_process(state: ContainerState) -> dict[str, Any] | None:
    """Return what a process and all that it started use."""
    await trio.lowlevel.checkpoint()
    if state.phase is not Phase.RUNNING or not state.runtime_id:
        return None
    seconds, memory, count = 0.0, 0, 0
    try:
        first = psutil.Process(int(state.runtime_id))
        for process in (first, *first.children(recursive=True)):
            with suppress(psutil.Error), process.oneshot():
                used = process.cpu_times()
                seconds, memory = seconds + used.user + used.system, memory + process.memory_info().rss
                count += 1
    except psutil.Error:
        return None
    everything = psutil.cpu_times()
    return {
        "read": _time(time.time()),
        "pids_stats": {"current": count},
        "cpu_stats": {
            "cpu_usage": {"total_usage": round(seconds * 1e9)},
            "system_cpu_usage": round(sum(everything) * 1e9),
            "online_cpus": psutil.cpu_count() or 1,
        },
        "memory_stats": {"usage": memory, "limit": psutil.virtual_memory().total},
    }


def at_engine(api: DockerApi) -> Stats:
    """Return what asks a Docker engine, unless it is about a process."""

    async def ask(state: ContainerState) -> Mapping[str, Any] | None:
        if state.phase is not Phase.RUNNING or not state.runtime_id:
            return None
        if state.pid:
            return await of_process(state)
        try:
            return await api.stats(state.runtime_id)
        except DockerError:
            return None

    return ask


async def gateway(api: DockerApi) -> str:
    """Return where an engine's containers reach its machine, "" where they do not."""
    found = await engine_bridge(api)
    return str(found.ip) if found else ""


async def engine_bridge(api: DockerApi) -> IPv4Interface | None:
    """Return the machine's address in the network of an engine's containers, with that network."""
    try:
        found = await api.network("bridge")
    except DockerError:
        return None
    configs = ((found or {}).get("IPAM") or {}).get("Config") or []
    for each in configs:
        with suppress(ValueError, IndexError):
            subnet = IPv4Network(each.get("Subnet") or "", strict=False)
            # In its first run an engine may name no gateway: it took the first address.
            return IPv4Interface((each.get("Gateway") or subnet[1], subnet.prefixlen))
    return None
