"""``synod agent``: the program that runs tasks on a machine."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from journal.security.access import TLS_CHOICES
from synod.cli.adopt import adopt
from synod.cli.common import Number, examples, parse_address, parse_endpoints
from synod.cli.joining import join, join_token_option, own_identity
from synod.cli.programs import program_options
from synod.cli.tasks import numbers, pairs


@click.group(
    invoke_without_command=True,
    epilog=examples(
        "synod agent --endpoints 10.0.0.1:7401,10.0.0.2:7401 --dir /var/lib/synod-agent \\",
        "  --confine --cpu 4096 --memory 8192 --attributes rack=a",
        "synod agent --endpoints 10.0.0.1:7401 --dir /var/lib/synod-agent --confine --runtime docker",
    ),
)
@click.option(
    "--endpoints",
    envvar="SYNOD_ENDPOINTS",
    metavar="HOST:PORT,…",
    help="Addresses of the journal's nodes.  [required]",
)
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path, file_okay=False), help="State directory.  [required]"
)
@click.option(
    "--identity",
    type=click.Path(path_type=Path, file_okay=False),
    envvar="SYNOD_IDENTITY",
    metavar="DIR",
    help="Certificate directory.  [default: DIR/identity in --dir, if it exists]",
)
@click.option(
    "--tls",
    type=click.Choice(TLS_CHOICES),
    envvar="SYNOD_TLS",
    help="When to allow plaintext: always, without TLS (off); for peers without TLS (allow); for those"
    " on this machine (local); never (require).  [default: require with an identity, else off]",
)
@join_token_option
@click.option("--cluster-name", default="default", show_default=True, help="ECS cluster to join.")
@click.option("--cpu", type=click.IntRange(1), help="CPU units to offer; 1024 is one core.  [default: all]")
@click.option("--memory", type=click.IntRange(1), help="Memory to offer, in MiB.  [default: all]")
@click.option(
    "--resource",
    "resources",
    multiple=True,
    metavar="NAME=NUMBER",
    help="Custom resource that tasks can claim, such as GPU=2; repeatable.",
)
@click.option(
    "--reserve-port",
    "reserved_ports",
    type=click.IntRange(1, 65_535),
    multiple=True,
    help="TCP port to keep from tasks; repeatable.",
)
@click.option(
    "--attributes",
    multiple=True,
    metavar="NAME=VALUE",
    help="Attribute for placement constraints; repeatable.",
)
@click.option(
    "--volume",
    "volumes",
    multiple=True,
    metavar="FILE-SYSTEM=FOLDER",
    help="Mount point of a shared file system that task definitions name, such as "
    "fs-0123456789abcdef0=/mnt/shared; repeatable.",
)
@click.option(
    "--lease-ttl",
    type=Number(0.5, 3600),
    default=10.0,
    show_default=True,
    metavar="SECONDS",
    help="Time without a heartbeat after which the agent counts as disconnected.",
)
@click.option(
    "--runtime",
    type=click.Choice(["process", "docker"]),
    default="process",
    show_default=True,
    help="Run containers as local processes, or on a Docker engine.",
)
@click.option(
    "--confine/--no-confine",
    default=False,
    help="Refuse tasks that could take over this machine, and run processes as unprivileged users. Use"
    " it if a node or the API shares the machine.  [default: off; on in `synod systemd agent`]",
)
@click.option(
    "--allow-user",
    "allowed_users",
    multiple=True,
    metavar="USER[:GROUP]",
    help="With --confine: an account that processes may name as their `user`, besides nobody; repeatable.",
)
@click.option(
    "--docker-socket",
    type=click.Path(path_type=Path),
    default=Path("/var/run/docker.sock"),
    show_default=True,
    help="With --runtime docker: the engine's socket.",
)
@click.option(
    "--pull",
    type=click.Choice(["default", "always", "once", "prefer-cached"]),
    default="default",
    show_default=True,
    help="Image pull policy. default: always pull, and use the cached image if that fails.",
)
@click.option(
    "--cgroup-parent",
    default="synod",
    show_default=True,
    metavar="NAME",
    help="Parent control group of tasks; '' for no resource limits.",
)
@click.option("--log-size-mib", type=click.IntRange(1), default=10, show_default=True, metavar="MIB")
@click.option(
    "--log-files",
    type=click.IntRange(1, 100),
    default=2,
    show_default=True,
    help="Files of --log-size-mib to keep of each container that does not use awslogs.",
)
@click.option(
    "--log-buffer-mib",
    type=click.IntRange(1),
    default=256,
    show_default=True,
    metavar="MIB",
    help="Buffer for a container's awslogs output while the agent is down or behind.",
)
@click.option(
    "--keep-images-hours",
    type=Number(0),
    default=168,
    show_default=True,
    metavar="HOURS",
    help="How long to keep Docker images that the agent pulled and nothing uses; 0: no age limit.",
)
@click.option(
    "--images-disk-percent",
    type=click.IntRange(1, 100),
    default=85,
    show_default=True,
    metavar="PERCENT",
    help="Remove unused images earlier while Docker's disk usage is above this; 100: never.",
)
@click.option(
    "--keep-stopped-hours",
    type=Number(0),
    default=3,
    show_default=True,
    metavar="HOURS",
    help="How long tasks can be described after they stopped.",
)
@click.option(
    "--keep-logs-days",
    type=click.IntRange(0),
    default=30,
    show_default=True,
    metavar="DAYS",
    help="How long to keep awslogs lines whose group has no retention policy; 0: as long as their task.",
)
@click.option(
    "--keep-logs-mib",
    type=click.IntRange(0),
    default=1024,
    show_default=True,
    metavar="MIB",
    help="Disk space for all awslogs lines. When it is full, the largest group loses its oldest.",
)
@click.option(
    "--introspection",
    default="127.0.0.1:51678",
    show_default=True,
    metavar="HOST:PORT",
    help="Address for /v1/metadata and /v1/tasks; 'off' (or port 0) for several agents on one machine.",
)
@click.option(
    "--task-subnet",
    default="",
    metavar="SUBNET",
    help="Subnet for tasks in network mode awsvpc, such as 10.5.1.0/24, routable from every machine of"
    " the cluster; 'off': tasks share this machine's address.  [default: a subnet local to this "
    "machine]",
)
@click.option(
    "--dns",
    default="off",
    show_default=True,
    metavar="[ADDRESS:]PORT",
    help="Serve service discovery by DNS here (default address: 127.0.0.1), as the containers' resolver.",
)
@click.option(
    "--dns-upstream",
    "dns_upstreams",
    multiple=True,
    metavar="ADDRESS[:PORT]",
    help="Upstream DNS server for all other names; repeatable.  [default: those of /etc/resolv.conf]",
)
@click.option(
    "--logs",
    "logs_listen",
    default="",
    metavar="HOST:PORT",
    help="Address at which task logs are served, or 'off'.  [default: any port, on the interface that "
    "reaches the journal]",
)
@program_options
@click.pass_context
def agent(
    context: click.Context,
    /,
    endpoints: str | None,
    folder: Path | None,
    identity: Path | None,
    tls: str | None,
    join_token: str | None,
    cluster_name: str,
    cpu: int | None,
    memory: int | None,
    resources: tuple[str, ...],
    reserved_ports: tuple[int, ...],
    attributes: tuple[str, ...],
    volumes: tuple[str, ...],
    lease_ttl: float,
    runtime: str,
    confine: bool,
    allowed_users: tuple[str, ...],
    docker_socket: Path,
    pull: str,
    cgroup_parent: str,
    log_size_mib: int,
    log_files: int,
    keep_stopped_hours: float,
    log_buffer_mib: int,
    keep_images_hours: float,
    images_disk_percent: int,
    keep_logs_days: int,
    keep_logs_mib: int,
    introspection: str,
    task_subnet: str,
    dns: str,
    dns_upstreams: tuple[str, ...],
    logs_listen: str,
    **common: Any,
) -> int | None:
    """Run an agent, which runs tasks on this machine.

    On SIGTERM the agent exits and its tasks keep running. Restarted with the same directory, it takes them
    over again.
    """
    if context.invoked_subcommand is not None:
        return None
    if endpoints is None or folder is None:  # a command of the group does without them
        missing = "endpoints" if endpoints is None else "folder"
        [param] = [param for param in context.command.params if param.name == missing]
        raise click.MissingParameter(ctx=context, param=param)

    from agent.docker import Pull
    from agent.docker.images import ImageLimits
    from agent.main import AgentOptions, RuntimeKind, run
    from agent.serve.introspection import OFF

    if introspection != OFF:
        listen = introspection if ":" in introspection else f"127.0.0.1:{introspection}"
        introspection = OFF if listen.endswith(":0") else parse_address(listen, "--introspection")

    nodes = parse_endpoints(endpoints)
    identity = own_identity(identity, "agent", folder, join_token)
    if join_token:
        from agent.host.folder import read_identity

        known = read_identity(folder)
        join(join_token, "agent", identity or folder / "identity", nodes, known.instance if known else "")
    return run(
        AgentOptions(
            endpoints=nodes,
            folder=folder,
            identity=identity,
            tls=tls,
            cluster=cluster_name,
            cpu=cpu,
            memory=memory,
            resources=numbers(resources, "--resource"),
            reserved_ports=tuple(sorted(set(reserved_ports))),
            attributes=pairs(attributes, "--attributes"),
            file_systems=pairs(volumes, "--volume"),
            lease_ttl_s=lease_ttl,
            runtime=RuntimeKind(runtime),
            confine=confine,
            allowed_users=allowed_users,
            docker_socket=docker_socket,
            pull=Pull(pull),
            cgroup_parent=cgroup_parent,
            log_bytes_max=log_size_mib << 20,
            log_files_max=log_files,
            keep_stopped_s=keep_stopped_hours * 3600,
            images=ImageLimits(keep_images_hours * 3600, images_disk_percent),
            log_buffer_bytes_max=log_buffer_mib << 20,
            keep_logs_days=keep_logs_days,
            kept_logs_bytes_max=keep_logs_mib << 20,
            introspection=introspection,
            task_subnet=task_subnet,
            dns=dns,
            dns_upstreams=dns_upstreams,
            logs_listen=logs_listen if logs_listen in ("", OFF) else parse_address(logs_listen, "--logs"),
            **common,
        )
    )


agent.add_command(adopt)
