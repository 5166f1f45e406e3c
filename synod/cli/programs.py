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
        help="Where /metrics, /livez and /readyz are served. Without it: nowhere.",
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
        "Leave --create or --join out from the second start on (--members is not needed then either): a",
        "node whose folder was lost says so, in place of voting again about what it has forgotten.",
    )
)
@click.option("--node", type=click.IntRange(1, 2**32 - 1), required=True, help="This node's number.")
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path, file_okay=False), required=True, help="Its data."
)
@click.option("--listen", metavar="HOST:PORT", help="Where it listens. Needed, but with --moved.")
@click.option("--cluster", required=True, metavar="ID", help="The cluster's id; the same on all nodes.")
@click.option(
    "--members",
    default="",
    metavar="N=HOST:PORT,…",
    help="At its first start: all nodes, this one included; with --join the present members, without it.",
)
@click.option(
    "--retain-revisions",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="Compact history older than the last N revisions, while it leads. `synod retention set` overrules"
    " this and --retain-hours.",
)
@click.option(
    "--retain-hours",
    type=Number(0),
    default=0.0,
    metavar="HOURS",
    help="Compact history older than this, while it leads. With both, what either keeps is kept.",
)
@click.option(
    "--bound-history/--keep-history",
    default=None,
    help="Whether a new cluster starts with the default retention; an existing one is never changed."
    "  [default: bound it if the node has an identity]",
)
@click.option(
    "--log-slots-retained",
    type=click.IntRange(1),
    default=4096,
    show_default=True,
    metavar="N",
    help="The last N slots stay in the log whatever is compacted, up to 512 MiB of them: who is less behind"
    " needs no snapshot.",
)
@click.option(
    "--direct-listen",
    metavar="HOST:PORT",
    help="Where peers and clients go past gRPC's own server, at a fraction of the cost: with offers, with"
    " what nodes say to each other, and with any gRPC client's calls that take one request. Nodes and"
    " this project's clients find it by themselves, on the host by which they reach --listen. Without it all"
    " goes there.",
)
@click.option(
    "--identity",
    type=click.Path(path_type=Path, file_okay=False),
    envvar="SYNOD_IDENTITY",
    metavar="DIR",
    help="Its identity, by which it speaks TLS.  [default: DIR/identity in its --dir, if that is there]",
)
@click.option(
    "--tls",
    type=click.Choice(TLS_CHOICES),
    envvar="SYNOD_TLS",
    help="Whom it hears, and speaks to. off: everybody, plain. allow: plain whoever does not know TLS. local:"
    " that from this machine only. require: TLS alone.  [default: require with an identity, else off]",
)
@click.option(
    "--roles",
    type=click.Choice(["enforce", "warn"]),
    default="enforce",
    show_default=True,
    help="What becomes of what a role may not do: it is refused, or only logged, once for each kind.",
)
@click.option(
    "--audit-log",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Where refusals are noted.  [default: audit/audit.log in its --dir]",
)
@certificate_hours_option
@join_token_option
@click.option(
    "--disk-reserve-mib",
    type=click.IntRange(1),
    default=64,
    show_default=True,
    metavar="MIB",
    help="With less than this free for its data, offers that need more space are refused. A large disk"
    " keeps at least 286 MiB free, which LevelDB needs to merge its files.",
)
@click.option(
    "--alarm-disk-free-mib",
    type=click.IntRange(0),
    default=512,
    show_default=True,
    metavar="MIB",
    help="Raise an alarm when less than this is left on the disk.",
)
@click.option("--create", is_flag=True, help="Make the data folder: only at this node's very first start.")
@click.option(
    "--join", is_flag=True, help="The same for a node that `synod member add` lets into a running cluster."
)
@click.option(
    "--moved",
    is_flag=True,
    help="Do not run the node: note in its folder that the members are where --members says, which names them"
    " all. For a cluster that cannot run because its addresses changed: on each node, before they start.",
)
@click.option(
    "--rejoin",
    type=click.Choice(["learner", "voter"]),
    help="If its data is lost: come back by itself under a new number, as a learner, or to vote again when it"
    " has caught up. Needs --members.  [default: say what to do, and stop]",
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
    """Run one node of the journal, until SIGTERM. It hands leadership over before it stops.

    Exit codes: 0 stopped, 1 wrong settings or folder, 3 the disk failed.
    """
    known = dict(parse_members(members))
    if moved:
        if create or join or rejoin:
            raise misuse("--moved is for a node that has its folder: not with --create, --join or --rejoin")
        if not known:
            raise misuse("--moved needs --members: where is every member now?")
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
        raise misuse("--rejoin needs --members, to know whom to ask")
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
        "Run as many as you like, on any machines: they need no election and keep nothing. One is enough",
        "for the work; the others are there for when it dies.",
    )
)
@click.option(
    "--endpoints", required=True, envvar="SYNOD_ENDPOINTS", metavar="HOST:PORT,…", help="The journal."
)
@click.option("--cluster", metavar="ID", help="Refuse nodes of another cluster than this.")
@identity_options
@join_token_option
@click.option(
    "--grace",
    type=Number(0, 86_400),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="How long an agent may be away before its services' tasks are replaced elsewhere.",
)
@click.option(
    "--healthy-after",
    type=Number(0, 3_600),
    default=40.0,
    show_default=True,
    metavar="SECONDS",
    help="How long a service's task without a health check must have been running to count as healthy.",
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
    """Run a scheduler: it keeps services at what is wanted of them.

    Killed at any time it loses nothing: whatever it knows is in the journal.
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
