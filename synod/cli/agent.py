"""``synod agent``: the program that runs tasks on a machine."""

import os
from pathlib import Path
from typing import Any

import click

from synod.cli.adopt import adopt
from synod.cli.ignore_images import ignore_images_option
from synod.cli.joining import is_open_by_name, join, join_token_option, own_identity, own_identity_options
from synod.cli.options import (
    DIRECTORY,
    PORT,
    Duration,
    InBytes,
    InSeconds,
    Size,
    WholeDuration,
    docker_socket_option,
    endpoints_option,
    examples,
    option,
    pairs_option,
    parse_address,
    program_options,
    resource_option,
    runtime_option,
    sample_option,
)
from synod.cli.providers import pool_attributes, pool_options
lazy from agent.decide.ignored_images import image_setting
lazy from agent.decide.reserve import ReserveFor
lazy from agent.docker import Pull
lazy from agent.docker.images import ImageLimits
lazy from agent.host.folder import FolderError, read_identity
lazy from agent.main import run
lazy from agent.options import AgentOptions, RuntimeKind
lazy from cluster.containers.runtimes import DOCKER, PROCESS
lazy from synod.local.finds import find_engine


def _off_or_address(text: str) -> str:
    return text if text in ("", "off") else parse_address(text)


def _introspection_address(text: str) -> str:
    address = text if ":" in text else f"127.0.0.1:{text}"
    return "off" if text == "off" or address.endswith(":0") else parse_address(address)


@click.group(
    invoke_without_command=True,
    epilog=examples(
        "synod agent --endpoints 10.0.0.1:7401,10.0.0.2:7401 --dir /var/lib/synod-agent \\",
        "  --cpu 4096 --memory 8192 --attributes rack=a",
        "synod agent --endpoints 10.0.0.1:7401 --dir /var/lib/synod-agent --runtime docker",
    ),
)
@endpoints_option("[required]")
@option("--dir", "folder", type=DIRECTORY, help="State directory.  [required]")
@own_identity_options
@join_token_option
@option("--cluster-name", "cluster", default="default", help="ECS cluster to join.")
@pool_options
@option("--cpu", type=click.IntRange(1), help="CPU units to offer; 1024 is one core.  [default: all]")
@option("--memory", type=Size(1), help="Memory to offer.  [default: all]")
@option(
    "--reserve-for",
    type=click.Choice(["worker", "server"]),
    help="Keep CPU, memory and processes for the system and Synod's programs; a server keeps more, and "
    "disk space for its journal. All tasks together are then limited to the memory that is offered.",
)
@resource_option("Custom resource that tasks can claim, such as GPU=2")
@option(
    "--reserve-port",
    "reserved_ports",
    type=PORT,
    multiple=True,
    help="TCP port that tasks must not use; repeatable.",
)
@pairs_option("--attributes", help="Attribute for placement constraints")
@pairs_option(
    "--volume",
    "file_systems",
    metavar="FILE-SYSTEM=DIR",
    help="Mount point of a shared file system that task definitions name, such as"
    " fs-0123456789abcdef0=/mnt/shared. The one named synod-jobs holds jobs' outputs and checkpoints",
)
@option(
    "--lease-ttl",
    "lease_ttl_s",
    type=Duration(0.5, 3600),
    default=10.0,
    help="Time without a heartbeat after which the agent counts as disconnected. A large cluster raises"
    " it to about a second for every 50 machines.",
)
@runtime_option(
    "Run tasks on a Docker engine, as local processes, or both: then a task with an image gets Docker."
    "  [default: docker,process where Docker is found; else, or with --ignore-images, process]",
)
@ignore_images_option()
@option(
    "--confine/--no-confine",
    default=None,
    help="Refuse tasks that could take over this machine, and run processes as unprivileged users."
    "  [default: as at the last start; at first on, as root or with --runtime docker]",
)
@option(
    "--allow-user",
    "allowed_users",
    multiple=True,
    metavar="USER[:GROUP]",
    help="With --confine: an account that processes may name as their `user`, besides `nobody`; repeatable.",
)
@docker_socket_option
@option(
    "--pull",
    type=click.Choice(["default", "always", "once", "prefer-cached"]),
    default="default",
    help="Image pull policy. default: always pull, and use the cached image if that fails.",
)
@option(
    "--cgroup-parent",
    default="synod",
    metavar="NAME",
    help="Parent control group of tasks; '' for no resource limits.",
)
@option("--log-size-mib", "log_bytes_max", type=InBytes(1), default=10, help="Size of one log file.")
@option(
    "--log-files",
    "log_files_max",
    type=click.IntRange(1, 100),
    default=2,
    help="Log files to keep for each container that does not use awslogs.",
)
@option(
    "--log-buffer-mib",
    "log_buffer_bytes_max",
    type=InBytes(1),
    default=256,
    help="Buffer for a container's awslogs output while the agent is down or behind.",
)
@option(
    "--keep-images-hours",
    "keep_images_s",
    type=InSeconds(0, unit="hours"),
    default=168,
    help="How long to keep Docker images that the agent pulled and nothing uses; 0: no age limit.",
)
@option(
    "--images-disk-percent",
    type=click.IntRange(1, 100),
    default=85,
    metavar="PERCENT",
    help="Remove unused images earlier while Docker's disk usage is above this; 100: never.",
)
@option(
    "--keep-stopped-hours",
    "keep_stopped_s",
    type=InSeconds(0, unit="hours"),
    default=3,
    help="How long tasks can be described after they stopped.",
)
@option(
    "--keep-logs-days",
    type=WholeDuration(0, unit="days"),
    help="Delete the lines of log groups that have no retention after this long; 0: with their task."
    " By default they stay.",
)
@option(
    "--keep-logs-mib",
    "kept_logs_bytes_max",
    type=InBytes(0),
    help="Disk space for all log groups, beyond which the largest loses its oldest lines, even pushed ones."
    " By default up to half of the disk's spare room.",
)
@option(
    "--job-directory-mib",
    "job_directory_bytes_max",
    type=InBytes(1),
    default=1024,
    help="Most that a job's task may leave in SYNOD_OUTPUT, and in SYNOD_CHECKPOINT.",
)
@option(
    "--keep-job-mib",
    "kept_job_bytes_max",
    type=InBytes(1),
    default=20480,
    help="Disk space for jobs' outputs and checkpoints. When full, the team with most loses some.",
)
@option(
    "--job-data-wait",
    "job_data_wait_s",
    type=Duration(0, 86_400),
    default=60,
    help="How long to try an unreachable agent that has a task's input or checkpoint.",
)
@option(
    "--introspection",
    type=_introspection_address,
    default="127.0.0.1:51678",
    metavar="HOST:PORT",
    help="Address for /v1/metadata and /v1/tasks; 'off' (or port 0) for several agents on one machine.",
)
@option(
    "--task-subnet",
    default="",
    metavar="SUBNET",
    help="Subnet for tasks in network mode awsvpc and, with --dns, for projects' networks, such as"
    " 10.5.1.0/24, routable from every machine of the cluster; 'auto': a free one; 'off': tasks share this"
    " machine's address.  [default: a subnet local to this machine]",
)
@option(
    "--wireguard",
    type=click.Choice(["auto", "always", "off"]),
    help="When to reach other machines' task subnets by WireGuard; 'auto': where direct routes fail."
    "  [default: auto, which `synod status` reports as unsafe]",
)
@option(
    "--dynamic-ports",
    type=click.Choice(["private", "public"]),
    help="Who reaches tasks' dynamic host ports and own addresses: only the cluster, or everybody."
    "  [default: as at the last start; at first private]",
)
@option(
    "--dns",
    default="off",
    metavar="[ADDRESS:]PORT",
    help="Serve service discovery by DNS here (default address: 127.0.0.1), as the containers' resolver.",
)
@option(
    "--dns-upstream",
    "dns_upstreams",
    multiple=True,
    metavar="ADDRESS[:PORT]",
    help="Upstream DNS server for all other names; repeatable.  [default: those of /etc/resolv.conf]",
)
@option(
    "--logs",
    "logs_listen",
    type=_off_or_address,
    default="",
    metavar="HOST:PORT",
    help="Address at which task logs are served, or 'off'.  [default: any port, on the interface that "
    "reaches the journal]",
)
@sample_option
@program_options
@click.pass_context
def agent(
    context: click.Context,
    /,
    join_token: str | None,
    keep_images_s: float,
    images_disk_percent: int,
    **given: Any,
) -> int | None:
    """Run an agent, which runs tasks on this machine.

    On SIGTERM the agent exits and its tasks keep running. Restarted with the same directory, it takes them
    over again.
    """
    if context.invoked_subcommand is not None:
        return None
    for param in context.command.params:  # not declared as required, because subcommands do without them
        if param.name in ("endpoints", "folder") and given[param.name] is None:
            raise click.MissingParameter(ctx=context, param=param)

    given["attributes"] |= pool_attributes(given.pop("pool"), given.pop("machine"))
    folder = given["folder"]
    identity = own_identity(given["identity"], "agent", folder, join_token)
    if join_token:
        known = read_identity(folder)
        join(
            join_token,
            "agent",
            identity or folder / "identity",
            given["endpoints"],
            known.instance if known else "",
        )
    given.update(
        identity=identity,
        confine=bool(given["confine"]),
        confines_by_default=given["confine"] is None,
        wireguard=given["wireguard"] or "",
        dynamic_ports=given["dynamic_ports"] or "",
        reserved_ports=tuple(sorted(set(given["reserved_ports"]))),
        runtime=RuntimeKind(given["runtime"] or _default_runtime(given)),
        reserve_for=given["reserve_for"] and ReserveFor(given["reserve_for"]),
        pull=Pull(given["pull"]),
        images=ImageLimits(keep_images_s, images_disk_percent),
    )
    return run(AgentOptions(is_open=is_open_by_name(), **given))


def _default_runtime(given: dict[str, Any]) -> str:
    """Return ``--runtime`` for an agent that was given none. Once it has had Docker, it waits for that."""
    try:
        known = read_identity(given["folder"])
    except FolderError:  # the agent reports it
        known = None
    if image_setting(given["ignore_images"], [PROCESS], known.ignores_images if known else ""):
        return known.runtime if known else PROCESS
    if known and known.runtime == DOCKER:
        return DOCKER
    has_docker = (known and DOCKER in known.runtimes) or _answers(given["docker_socket"])
    return f"{DOCKER},{PROCESS}" if has_docker else PROCESS


def _answers(socket: Path) -> bool:
    if not os.access(socket, os.W_OK):
        return False

    return not find_engine(socket).problem


agent.add_command(adopt)
