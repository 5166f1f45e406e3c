"""``synod node`` and ``scheduler``. Their options are named like the fields that they are passed on to."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click
lazy import trio

from synod.cli.common import shown_path
from synod.cli.failures import DONE, misuse
from synod.cli.joining import (
    certificate_hours_option,
    is_open_by_name,
    join_token_option,
    own_identity,
    own_identity_options,
)
from synod.cli.joining import join as join_cluster
from synod.cli.options import (
    DIRECTORY,
    FILE,
    NODE,
    Duration,
    InBytes,
    InSeconds,
    WholeDuration,
    address_option,
    cluster_id_option,
    endpoints_option,
    examples,
    identity_options,
    members_option,
    option,
    program_options,
)
from synod.cli.providers import providers_option
lazy from cluster.access.policy import Roles
lazy from cluster.workload import ClusterWorkload
lazy from journal.limits import Limits
lazy from journal.program.node import NodeOptions
lazy from journal.program.node import run as run_node
lazy from journal.rpc.server.edge import EdgeLimits
lazy from journal.storage.relocation import note_relocation
lazy from journal.types import NodeId
lazy from schedulers.main import SchedulerOptions
lazy from schedulers.main import run as run_scheduler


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
        "reports that, instead of voting with an empty log.",
        "",
        "Without an identity (`synod init`) a node serves only loopback, unless it is given --tls off.",
    )
)
@option("--node", type=NODE, required=True, help="This node's number.")
@option("--dir", "folder", type=DIRECTORY, required=True, help="Data directory.")
@address_option("--listen", help="Address to listen on. Required, except with --moved.")
@option("--cluster", required=True, metavar="ID", help="The cluster's id; the same on all nodes.")
@members_option(
    "For the first start: all nodes, including this one; with --join, the current members only.", default=""
)
@option(
    "--retain-revisions",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="As leader, compact history older than the last N revisions. `synod retention set` overrides "
    "this and --retain-hours.",
)
@option(
    "--retain-hours",
    "retain_s",
    type=InSeconds(0, unit="hours"),
    default=0.0,
    help="As leader, compact history older than this. With both options, the longer retention applies.",
)
@option(
    "--bound-history/--keep-history",
    "bounds_history",
    default=None,
    help="Whether a new cluster starts with the default retention; existing clusters are not changed."
    "  [default: bounded if the node has an identity]",
)
@option(
    "--log-slots-retained",
    type=click.IntRange(1),
    default=4096,
    metavar="N",
    help="Log slots to keep despite compaction, up to 512 MiB. A node that is less far behind needs no"
    " snapshot.",
)
@address_option(
    "--direct-listen",
    help="Another address, always served by the built-in HTTP/2. With --transport grpcio, it serves etcd's "
    "JSON gateway and callers without a certificate.  [default: everything uses --listen]",
)
@own_identity_options
@option(
    "--roles",
    type=click.Choice(["enforce", "warn"]),
    default="enforce",
    help="Whether requests that a role does not permit are refused, or only logged once per kind.",
)
@option("--audit-log", type=FILE, metavar="FILE", help="Audit log file.  [default: audit/audit.log in --dir]")
@certificate_hours_option
@join_token_option
@option(
    "--disk-reserve-mib",
    "disk_reserve_bytes",
    type=InBytes(1),
    default=64,
    help="Refuse offers that need more space when less than this is free. A large disk keeps at least "
    "286 MiB free for LevelDB's compactions.",
)
@option(
    "--alarm-disk-free-mib",
    "disk_free_bytes_min",
    type=InBytes(0),
    default=512,
    help="Raise an alarm when less than this is left on the disk.",
)
@option(
    "--etcd-response-mib",
    "etcd_response_bytes_max",
    type=InBytes(1),
    default=64,
    help="Largest response of the etcd API, up to 2047. Raise it for programs that list without a limit.",
)
@option("--create", is_flag=True, help="Create the data directory of a new cluster's node. First start only.")
@option(
    "--join",
    is_flag=True,
    help="Create the data directory of a node added by `synod member add`. First start only.",
)
@option(
    "--moved",
    is_flag=True,
    help="Record all members' new addresses from --members, and exit. For a cluster that is down "
    "because its addresses changed: run it on each node before starting them.",
)
@option(
    "--rejoin",
    type=click.Choice(["learner", "voter"]),
    help="After data loss, rejoin under a new number, as a learner, or as a voter once caught up. "
    "Needs --members.  [default: print instructions and exit]",
)
@option(
    "--election-timeout-ms",
    type=WholeDuration(50, 60_000, unit="ms"),
    default=1_000,
    help="Time without a leader after which a node starts an election.",
)
@option(
    "--heartbeat-interval-ms",
    type=WholeDuration(5, 10_000, unit="ms"),
    default=100,
    help="Time between the leader's heartbeats.",
)
@program_options
def node(moved: bool, join_token: str | None, **given: Any) -> int:
    """Run a journal node.

    On SIGTERM it transfers leadership and exits. Exit codes: 0 stopped, 1 invalid settings or data
    directory, 3 disk failure.
    """
    number, folder, members = given["node"], given.pop("folder"), given["members"]
    if moved:
        if given["create"] or given["join"] or given["rejoin"]:
            raise misuse("--moved is for an existing node: not with --create, --join or --rejoin")
        return _record_move(number, folder, given["cluster"], members)
    check_start(**given)

    identity = own_identity(given["identity"], "node", folder, join_token)
    if join_token:
        others = [endpoint for other, endpoint in members.items() if other != number]
        join_cluster(
            join_token, "node", identity or folder / "identity", others, str(number), given["cluster"]
        )
    given.update(
        identity=identity,
        tls=given["tls"] or "",
        is_open=is_open_by_name(),
        rejoin=given["rejoin"] or "",
        election_timeout_s=given.pop("election_timeout_ms") / 1000,
        heartbeat_interval_s=given.pop("heartbeat_interval_ms") / 1000,
        limits=Limits(**{name: given.pop(name) for name in ("disk_reserve_bytes", "log_slots_retained")}),
        edge_limits=EdgeLimits.for_etcd_responses(given.pop("etcd_response_bytes_max")),
    )
    return run_node(NodeOptions(dir=folder, workload=ClusterWorkload(), policy=Roles(), **given))


def check_start(
    node: int,
    listen: str,
    members: Mapping[int, str],
    create: bool,
    join: bool,
    rejoin: str | None,
    **_others: Any,
) -> None:
    """Refuse options of ``synod node`` that contradict each other."""
    if not listen:
        raise misuse("--listen is needed")
    if create and join:
        raise misuse(
            "--create is for the nodes of a new cluster, --join for a node that is added later: not both"
        )
    if (create or join) and not members:
        raise misuse("--members is needed with --create and --join")
    if create and node not in members:
        raise misuse(f"--members does not name node {node} itself")
    if join and node in members:
        raise misuse(f"--members names node {node} itself: with --join, list only the current members")
    if rejoin and (create or join):
        raise misuse("--rejoin is not for the first start: not with --create or --join")
    if rejoin and not members.keys() - {node}:
        raise misuse("--rejoin needs --members, to find the cluster")


def _record_move(node: int, folder: Path, cluster: str, members: Mapping[int, str]) -> int:
    """Record the members' new addresses in a stopped node's directory."""
    if not members:
        raise misuse("--moved needs --members with every member's new address")
    now = {NodeId(number): endpoint for number, endpoint in members.items()}
    noted = trio.run(partial(note_relocation, folder, cluster=cluster, node=NodeId(node), now=now))
    for number, was in sorted(noted.was.items()):
        click.echo(f"node {number}  {was}{f' -> {now[number]}' if now[number] != was else '  unchanged'}")
    if noted.was == now:
        click.echo("The journal already has these addresses: nothing was changed.")
    else:
        click.echo(f"Recorded in {shown_path(folder)}. Do the same on every other node, then start them all.")
    return DONE


@click.command(
    epilog=examples(
        "synod scheduler --endpoints 10.0.0.1:7401,10.0.0.2:7401",
        "synod scheduler --endpoints 10.0.0.1:7401 --grace 120      slow networks, long reboots",
        "synod scheduler --endpoints 10.0.0.1:7401 --provider workers=/usr/local/bin/start-vms",
        "",
        "Run any number, on any machines: they are stateless and need no election. One is enough for the",
        "work; the others take over if it dies.",
    )
)
@endpoints_option(required=True)
@cluster_id_option
@identity_options
@join_token_option
@option(
    "--grace",
    "grace_s",
    type=Duration(0, 86_400),
    default=60.0,
    help="How long an agent may be disconnected before its tasks of services and jobs are replaced.",
)
@option(
    "--healthy-after",
    "healthy_after_s",
    type=Duration(0, 3_600),
    default=40.0,
    help="Time after which a service's running task without a health check counts as healthy.",
)
@providers_option
@program_options
def scheduler(cluster: str | None, join_token: str | None, **given: Any) -> int:
    """Run a scheduler for services, jobs and schedules.

    All its state is in the journal, so it can be killed at any time.
    """
    if join_token:
        join_cluster(join_token, "scheduler", given["identity"], given["endpoints"])
    return run_scheduler(SchedulerOptions(journal=cluster, is_open=is_open_by_name(), **given))
