"""``synod node``, ``agent`` and ``scheduler``: the programs that a cluster is made of."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import click

from journal.security.access import TLS_CHOICES
from synod.cli.common import Number, examples, identity_options, parse_address, parse_endpoints
from synod.cli.failures import misuse
from synod.cli.joining import certificate_hours_option, join_token_option, own_identity
from synod.cli.joining import join as join_cluster


def _address(_context: click.Context, parameter: click.Parameter, text: str | None) -> str:
    return parse_address(text, parameter.opts[0]) if text else ""


def program_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that every long-running program has. They are named like ``ProgramOptions``' fields."""
    http_listen = click.option(
        "--http-listen",
        metavar="HOST:PORT",
        callback=_address,
        help="Address for /metrics, /livez and /readyz.  [default: not served]",
    )
    levels = click.Choice(["debug", "info", "warning", "error"])
    level = click.option("--log-level", type=levels, default="info", show_default=True)
    form = click.option("--log-format", type=click.Choice(["kv", "json"]), default="kv", show_default=True)
    return http_listen(level(form(command)))


def parse_members(text: str, option: str = "--members") -> tuple[tuple[int, str], ...]:
    """Return (node, endpoint) pairs of ``1=host:port,2=…``. Raises BadParameter naming the wrong one."""
    from journal.endpoints import split

    members: dict[int, str] = {}
    for part in split(text):
        number, equals, endpoint = part.partition("=")
        if not (equals and number.isascii() and number.isdigit() and 0 < int(number) < 2**32):
            raise click.BadParameter(
                f"{part!r} is not NODE=HOST:PORT (such as 1=10.0.0.1:7401)", param_hint=f"'{option}'"
            )
        if int(number) in members:
            raise click.BadParameter(f"node {number} is named twice", param_hint=f"'{option}'")
        try:
            members[int(number)] = parse_address(endpoint, option)
        except click.BadParameter:
            raise click.BadParameter(
                f"{endpoint!r} of node {number} is not host:port", param_hint=f"'{option}'"
            ) from None
    if len(set(members.values())) < len(members):
        raise click.BadParameter("two nodes have the same endpoint", param_hint=f"'{option}'")
    return tuple(sorted(members.items()))


@click.command(
    epilog=examples(
        "synod node --node 1 --dir /var/lib/synod --listen 0.0.0.0:7401 --cluster prod \\",
        "  --members 1=10.0.0.1:7401,2=10.0.0.2:7401,3=10.0.0.3:7401 --create",
        "",
        "synod node --node 4 --dir /var/lib/synod --listen 10.0.0.4:7401 --cluster prod \\",
        "  --members 1=10.0.0.1:7401,2=10.0.0.2:7401,3=10.0.0.3:7401 --join",
        "",
        "synod node --moved --node 1 --dir /var/lib/synod --cluster prod \\",
        "  --members 1=10.1.0.1:7401,2=10.1.0.2:7401,3=10.1.0.3:7401      all addresses have changed",
        "",
        "Omit --create and --join (and --members) after the first start: a node that lost its data then",
        "reports that, instead of voting again on what it has forgotten.",
    )
)
@click.option("--node", type=click.IntRange(1, 2**32 - 1), required=True, help="This node's number.")
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path, file_okay=False), required=True, help="Data directory."
)
@click.option("--listen", metavar="HOST:PORT", help="Address to listen on. Required, except with --moved.")
@click.option("--cluster", required=True, metavar="ID", help="The cluster's id; the same on all nodes.")
@click.option(
    "--members",
    default="",
    metavar="N=HOST:PORT,…",
    help="For the first start: all nodes, including this one; with --join, the current members only.",
)
@click.option(
    "--retain-revisions",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="As leader, compact history older than the last N revisions. `synod retention set` overrides "
    "this and --retain-hours.",
)
@click.option(
    "--retain-hours",
    type=Number(0),
    default=0.0,
    metavar="HOURS",
    help="As leader, compact history older than this. With both options, the longer retention applies.",
)
@click.option(
    "--bound-history/--keep-history",
    default=None,
    help="Whether a new cluster starts with the default retention; existing clusters are not changed."
    "  [default: bounded if the node has an identity]",
)
@click.option(
    "--log-slots-retained",
    type=click.IntRange(1),
    default=4096,
    show_default=True,
    metavar="N",
    help="Log slots to keep despite compaction, up to 512 MiB. A node that is less far behind needs no"
    " snapshot.",
)
@click.option(
    "--direct-listen",
    metavar="HOST:PORT",
    help="Address of a faster server for offers, peer traffic and unary gRPC calls. Nodes and Synod's "
    "clients discover it, on the host of --listen.  [default: everything uses --listen]",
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
@click.option(
    "--roles",
    type=click.Choice(["enforce", "warn"]),
    default="enforce",
    show_default=True,
    help="Whether requests that a role does not permit are refused, or only logged once per kind.",
)
@click.option(
    "--audit-log",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Audit log file.  [default: audit/audit.log in --dir]",
)
@certificate_hours_option
@join_token_option
@click.option(
    "--disk-reserve-mib",
    type=click.IntRange(1),
    default=64,
    show_default=True,
    metavar="MIB",
    help="Refuse offers that need more space when less than this is free. A large disk keeps at least "
    "286 MiB free for LevelDB's compactions.",
)
@click.option(
    "--alarm-disk-free-mib",
    type=click.IntRange(0),
    default=512,
    show_default=True,
    metavar="MIB",
    help="Raise an alarm when less than this is left on the disk.",
)
@click.option(
    "--create", is_flag=True, help="Create the data directory of a new cluster's node. First start only."
)
@click.option(
    "--join",
    is_flag=True,
    help="Create the data directory of a node added by `synod member add`. First start only.",
)
@click.option(
    "--moved",
    is_flag=True,
    help="Record all members' new addresses from --members, and exit. For a cluster that is down "
    "because its addresses changed: run it on each node before starting them.",
)
@click.option(
    "--rejoin",
    type=click.Choice(["learner", "voter"]),
    help="After data loss, rejoin under a new number, as a learner, or as a voter once caught up. "
    "Needs --members.  [default: print instructions and exit]",
)
@click.option(
    "--election-timeout-ms", type=click.IntRange(50, 60_000), default=1_000, show_default=True, metavar="MS"
)
@click.option(
    "--heartbeat-interval-ms", type=click.IntRange(5, 10_000), default=100, show_default=True, metavar="MS"
)
@program_options
def node(
    node: int,
    folder: Path,
    listen: str | None,
    cluster: str,
    members: str,
    retain_revisions: int,
    retain_hours: float,
    bound_history: bool | None,
    log_slots_retained: int,
    direct_listen: str | None,
    identity: Path | None,
    tls: str | None,
    roles: str,
    audit_log: Path | None,
    certificate_hours: float,
    join_token: str | None,
    alarm_disk_free_mib: int,
    disk_reserve_mib: int,
    create: bool,
    join: bool,
    moved: bool,
    rejoin: str | None,
    election_timeout_ms: int,
    heartbeat_interval_ms: int,
    **common: Any,
) -> int:
    """Run a journal node.

    On SIGTERM it transfers leadership and exits. Exit codes: 0 stopped, 1 invalid settings or data
    directory, 3 disk failure.
    """
    known = dict(parse_members(members))
    if moved:
        if create or join or rejoin:
            raise misuse("--moved is for an existing node: not with --create, --join or --rejoin")
        if not known:
            raise misuse("--moved needs --members with every member's new address")
        from synod.cli.moved import note_move

        return note_move(node, folder, cluster, known)
    if listen is None:
        raise misuse("--listen is needed")
    if create and join:
        raise misuse("--create is for the nodes of a new cluster, --join for a later one: not both")
    if (create or join) and not known:
        raise misuse("--members is needed with --create and --join")
    if create and node not in known:
        raise misuse(f"--members does not name node {node} itself: {members}")
    if join and node in known:
        raise misuse(f"--members names node {node} itself, which is only to join: {members}")
    if rejoin and (create or join):
        raise misuse("--rejoin is for later starts than the first: not with --create or --join")
    if rejoin and not known.keys() - {node}:
        raise misuse("--rejoin needs --members, to find the cluster")
    from cluster.policy import Roles
    from cluster.workload import ClusterWorkload

    identity = own_identity(identity, "node", folder, join_token)
    if join_token:
        others = [endpoint for number, endpoint in known.items() if number != node]
        join_cluster(join_token, "node", identity or folder / "identity", others, str(node), cluster)
    from journal.limits import Limits
    from journal.program.node import NodeOptions, run

    return run(
        NodeOptions(
            node=node,
            dir=folder,
            listen=parse_address(listen, "--listen"),
            cluster=cluster,
            members=known,
            create=create,
            join=join,
            rejoin=rejoin or "",
            election_timeout_s=election_timeout_ms / 1000,
            heartbeat_interval_s=heartbeat_interval_ms / 1000,
            retain_revisions=retain_revisions,
            retain_s=retain_hours * 3600,
            bounds_history=bound_history,
            workload=ClusterWorkload(),
            direct_listen=parse_address(direct_listen, "--direct-listen") if direct_listen else "",
            identity=identity,
            tls=tls or "",
            certificate_life=timedelta(hours=certificate_hours),
            policy=Roles(),
            roles=roles,
            audit_log=audit_log,
            disk_free_bytes_min=alarm_disk_free_mib << 20,
            limits=Limits(disk_reserve_bytes=disk_reserve_mib << 20, log_slots_retained=log_slots_retained),
            **common,
        )
    )


@click.command(
    epilog=examples(
        "synod scheduler --endpoints 10.0.0.1:7401,10.0.0.2:7401",
        "synod scheduler --endpoints 10.0.0.1:7401 --grace 120      slow networks, long reboots",
        "",
        "Run any number, on any machines: they are stateless and need no election. One is enough for the",
        "work; the others take over if it dies.",
    )
)
@click.option(
    "--endpoints",
    required=True,
    envvar="SYNOD_ENDPOINTS",
    metavar="HOST:PORT,…",
    help="Addresses of the journal's nodes.",
)
@click.option("--cluster", metavar="ID", help="Expected id of the journal's cluster.")
@identity_options
@join_token_option
@click.option(
    "--grace",
    type=Number(0, 86_400),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="How long an agent may be disconnected before its services' tasks are replaced.",
)
@click.option(
    "--healthy-after",
    type=Number(0, 3_600),
    default=40.0,
    show_default=True,
    metavar="SECONDS",
    help="Time after which a service's running task without a health check counts as healthy.",
)
@program_options
def scheduler(
    endpoints: str,
    cluster: str | None,
    identity: Path | None,
    tls: str | None,
    join_token: str | None,
    grace: float,
    healthy_after: float,
    **common: Any,
) -> int:
    """Run a scheduler for services, queued runs and schedules.

    All its state is in the journal, so it can be killed at any time.
    """
    from schedulers.main import SchedulerOptions, run

    nodes = parse_endpoints(endpoints)
    if join_token:
        join_cluster(join_token, "scheduler", identity, nodes)
    return run(
        SchedulerOptions(
            endpoints=nodes,
            journal=cluster,
            identity=identity,
            tls=tls,
            grace_s=grace,
            healthy_after_s=healthy_after,
            **common,
        )
    )
