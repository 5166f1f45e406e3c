"""``synod init`` and ``ca``: a cluster's CA, and the certificates that it has issued."""

import math
import os
import re
import shlex
import time
from datetime import timedelta
from pathlib import Path

import click

from journal.client.cert_renewal import POLL_S_MAX
from journal.errors import JournalError, Unavailable
from journal.fleet import longest_backoff_s
from journal.model.witness import Pin
from journal.rpc import methods
from journal.rpc.client import identity as client
from journal.rpc.client.blocking import ask
from journal.rpc.pb import identity_pb2
from journal.rpc.pb.identity_pb2 import RotateRequest
from journal.rpc.pb.journal_pb2 import StatusRequest
from journal.security.credentials import Credentials
from journal.security.grants import Grant, grant_of
from journal.security.tokens import LIFE_S
from journal.util.endpoints import endpoint_of, host_port
from journal.util.files import exists
from journal.util.transports import GRPCIO
from synod.admin import enrolment
from synod.admin.enrolment import IDENTITY, OPERATOR, first_recovery_key, found, keys_of
from synod.admin.identities import all_identities
from synod.admin.profiles import update_bundle
from synod.admin.recovery import notice
from synod.cli.common import Target, shown_path, target_options, with_journal
from synod.cli.failures import CommandFailed, misuse
from synod.cli.joining import certificate_hours_option
from synod.cli.options import (
    DIRECTORY,
    EXISTING_DIRECTORY,
    examples,
    json_option,
    members_option,
    option,
    transport_option,
)
from synod.cli.output import clock, emit, emit_json, emit_table, warn
from synod.cli.reader import require_reader
from synod.cli.values import to_json, to_text
from synod.local.state import DIRECT_PORT_ABOVE
lazy from cluster.access.applications import why_reserved

CONFINE_HINT = (
    "--confine stops tasks from taking over the machine. Use --no-confine only if the agent runs alone."
)
ROLES = ("node", "operator", "api", "scheduler", "agent", "balancer", "reader", "app")
"""As ``journal.security.identity.Role`` has them; a test compares the two."""

ROTATION_LOOK_S = 1.0
STATUS_TIMEOUT_S = 2.0
WAITS_SHOWN_MAX = 5


def _hosts(_context: click.Context, _option: click.Parameter, hosts: tuple[str, ...]) -> tuple[str, ...]:
    for host in hosts:
        if not re.fullmatch(r"(\*\.)?[A-Za-z0-9_.-]{1,253}|[0-9A-Fa-f.]*(:[0-9A-Fa-f.]*){2,7}", host):
            raise click.BadParameter(
                f"{host!r} is not a host name or an IP address (omit the scheme and port)"
            )
        if host.lower().rstrip(".").endswith(".synod.internal"):
            raise click.BadParameter(f"{host!r} is reserved: names in synod.internal identify roles")
    return hosts


host_option = option(
    "--host",
    "hosts",
    multiple=True,
    metavar="HOST",
    callback=_hosts,
    help="Host name or address for the certificate, as HTTP clients use it; repeatable.",
)
prefix_option = option(
    "--prefix",
    "prefixes",
    multiple=True,
    metavar="PREFIX",
    help="Key prefix that an app may use; repeatable.",
)
read_only_option = option("--read-only", is_flag=True, help="The app may only read.")


def checked_grant(role: str, prefixes: tuple[str, ...], read_only: bool) -> Grant | None:
    """Return the grant that ``--prefix`` and ``--read-only`` describe; None for a role that has none."""
    if role != "app":
        if prefixes or read_only:
            raise misuse(f"--prefix and --read-only are for the role app, not {role}")
        return None

    try:
        grant = grant_of(map(os.fsencode, prefixes), is_read_only=read_only)
    except ValueError as error:
        raise misuse(f"--prefix: {error}") from None
    if why := why_reserved(grant):
        raise misuse(f"--prefix: {why}")
    return grant


@click.command(
    epilog=examples(
        "synod init --cluster prod --members 1=10.0.0.1:7401,2=10.0.0.2:7401,3=10.0.0.3:7401 \\",
        "  --dir /var/lib/synod",
        "",
        "Run it on the machine of the first node. Then run each command that it prints on its machine.",
    )
)
@option("--cluster", required=True, metavar="ID", help="Id of the new cluster.")
@members_option("Its nodes and their addresses.", required=True)
@option("--node", type=click.IntRange(1), help="Number of the node on this machine.  [default: the first]")
@option(
    "--dir",
    "folder",
    type=DIRECTORY,
    required=True,
    help="Data directory of that node. It will hold the CA's key.",
)
@option(
    "--agents", type=click.IntRange(0), metavar="N", help="Number of agent tokens.  [default: one per node]"
)
@option("--operator", default="admin", metavar="NAME", help="Name of the first operator.")
@certificate_hours_option
@transport_option("Of the printed commands (env SYNOD_TRANSPORT). grpcio also needs each node's port + 200.")
@json_option
def init(
    cluster: str,
    members: dict[int, str],
    node: int | None,
    folder: Path,
    agents: int | None,
    operator: str,
    certificate_life: timedelta,
    transport: str | None,
    as_json: bool,
) -> None:
    """Initialize a secure cluster.

    Creates the CA, the recovery key, certificates for the first node and an operator, and a join token for
    every other process, then prints the command that starts each. A token can be used once, within an hour.
    If --dir holds an existing cluster without TLS, it prints how to secure that one.
    """
    if not members:
        raise misuse("--members is empty")
    first = min(members) if node is None else node
    if first not in members:
        raise misuse(f"--members does not include this machine's node {first}")
    folder = folder.absolute()
    home = folder / IDENTITY
    if exists(home):
        raise CommandFailed(
            f"{home} already exists: a second CA would lock out all current identities",
            hint="`synod token create ROLE` admits more processes; `synod ca issue` restores lost access.",
        )
    require_reader()
    count = len(members) if agents is None else agents
    is_upgrade = exists(folder / "CURRENT")  # LevelDB's
    direct = {
        number: _direct_port_of(endpoint) for number, endpoint in members.items() if transport == GRPCIO
    }
    if is_upgrade and direct:
        raise misuse("securing a running cluster needs --transport builtin: grpcio cannot do --tls allow")
    if is_upgrade:
        _check_running(members[first], cluster, first)
    starts = list(
        found(
            cluster,
            members,
            first,
            folder,
            count,
            operator,
            certificate_life,
            is_upgrade=is_upgrade,
            direct=direct,
        )
    )
    endpoints, recovery_key = ",".join(members.values()), first_recovery_key(home)
    if as_json:
        places = {"identity": str(home), "operator": str(home / OPERATOR), "endpoints": endpoints}
        emit_json(
            {**places, "starts": [start._asdict() for start in starts], "recovery_key": recovery_key.reveal()}
        )
        return
    click.echo(f"Created the CA of cluster {cluster}. The only copy of its key is in {shown_path(home)}.\n")
    click.echo(notice(recovery_key))
    what = "Run each of these on its machine"
    if is_upgrade:
        what = "Restart the nodes with these options, one at a time and this one first"
    click.echo(f"{what}. Each token is valid once, until {clock(time.time() + LIFE_S, '%H:%M')}:\n")
    for start in starts:
        note = ", with its own data directory as --dir" if start.what.startswith("node ") else ""
        click.echo(f"# {start.what}{', here' if start.what == f'node {first}' else note}\n{start.command}\n")
    if count and not is_upgrade:
        click.echo(f"# {CONFINE_HINT}\n")
    click.echo("# your own shell, here; add other operators with `synod token create operator --name NAME`")
    click.echo(f"export SYNOD_ENDPOINTS={endpoints} SYNOD_IDENTITY={shlex.quote(str(home / OPERATOR))}")
    if is_upgrade:
        click.echo(
            "\nThen give the other programs identities, and switch to --tls require: docs/guides/security.md"
        )


def _direct_port_of(endpoint: str) -> str:
    host, port = host_port(endpoint)
    if port + DIRECT_PORT_ABOVE > 65_535:
        raise misuse(f"--members: {endpoint} leaves no port {DIRECT_PORT_ABOVE} above it, which grpcio needs")
    return endpoint_of(host, port + DIRECT_PORT_ABOVE)


def _check_running(endpoint: str, cluster: str, node: int) -> None:
    """Refuse to make identities that the node which runs at ``endpoint`` could not start with."""
    try:
        status = ask(endpoint, methods.STATUS, StatusRequest(), (), STATUS_TIMEOUT_S)
    except JournalError:  # it need not run
        return
    if (status.cluster, status.node) != (cluster, node):
        raise misuse(
            f"{endpoint} is node {status.node} of cluster {status.cluster}, not node {node} of {cluster}",
            "Nothing was changed. Give the running cluster's id and members.",
        )


@click.group(
    epilog=examples(
        "synod ca list",
        "synod ca issue operator alice --dir /root/alice --node-dir /var/lib/synod     works offline",
    )
)
def ca() -> None:
    """Manage certificates and the CA."""


@ca.command(
    epilog=examples(
        "synod ca issue operator alice --dir ./alice --node-dir /var/lib/synod",
        "synod ca issue api front --host api.example --dir ./front --node-dir /var/lib/synod",
    )
)
@click.argument("role", type=click.Choice(ROLES))
@click.argument("name")
@host_option
@prefix_option
@read_only_option
@option(
    "--dir",
    "folder",
    type=DIRECTORY,
    required=True,
    help="Directory to write the identity to, for use with --identity.",
)
@option(
    "--node-dir", type=EXISTING_DIRECTORY, required=True, help="Data directory of a node, whose CA signs."
)
@certificate_hours_option
@json_option
def issue(
    role: str,
    name: str,
    hosts: tuple[str, ...],
    prefixes: tuple[str, ...],
    read_only: bool,
    folder: Path,
    node_dir: Path,
    certificate_life: timedelta,
    as_json: bool,
) -> None:
    """Issue a certificate offline, from a node's CA key.

    Creates the identity NAME with a ROLE. No node needs to run, so it restores access when all other
    certificates are expired or lost.
    """
    grant = checked_grant(role, prefixes, read_only)
    keys = keys_of(node_dir) or node_dir / IDENTITY
    _say_identity(enrolment.issue(keys, role, name, hosts, folder, certificate_life, grant), as_json)


def _say_identity(made: Credentials, as_json: bool) -> None:
    document = {"identity": str(made.identity), "folder": str(made.folder), "expires_at": made.expires_at}
    emit(
        as_json,
        document,
        f"{made.identity.short} is in {shown_path(made.folder)}, valid until {_utc(made.expires_at)} UTC",
    )


def _utc(seconds: float | None) -> str:
    return "-" if seconds is None else time.strftime("%F %T", time.gmtime(seconds))


def credentials_of(target: Target) -> Credentials:
    """Return the identity of a command that needs one. It names the only cluster that accepts it."""
    access = target.access()
    if access is None:
        raise misuse("an identity is needed", "Name its directory with --identity or SYNOD_IDENTITY.")
    who = access.credentials.identity
    if Pin(target.cluster).cluster not in (None, who.cluster):
        raise CommandFailed(f"{who.short} is an identity of cluster {who.cluster}, not {target.cluster}")
    return access.credentials


@ca.command(epilog=examples("synod ca renew", "synod ca renew --identity /etc/my-program/identity"))
@target_options
def renew(target: Target) -> None:
    """Renew the certificate in --identity, with a new key.

    For people during a CA rotation, and for your own programs. Synod's processes renew automatically, and
    so does any command whose certificate is past half its lifetime.
    """
    credentials = credentials_of(target)
    client.refresh(credentials, target.endpoints, is_due=True)
    update_bundle(credentials)
    _say_identity(credentials, target.as_json)


@ca.command("list", epilog=examples("synod ca list", "synod ca list --json | jq '.identities'"))
@target_options
def list_(target: Target) -> None:
    """List certificates, the soonest to expire first."""
    certificates, now = with_journal(target, all_identities), time.time()
    listed, rows = [], []
    for each in certificates:
        fields, keys = {**each._asdict(), "state": each.state(now)}, ""
        if grant := fields.pop("grant"):
            fields |= {"prefixes": [*map(to_json, grant.prefixes)], "read_only": grant.is_read_only}
            keys = ", ".join(map(to_text, grant.prefixes)) + " (read-only)" * grant.is_read_only
        listed.append(fields)
        rows.append((each.who, _utc(each.expires_s), each.state(now), keys))
    width = 4 if any(each.grant for each in certificates) else 3
    columns = ("identity", "expires (UTC)", "state", "prefixes")[:width]
    emit_table(target.as_json, {"identities": listed}, columns, [row[:width] for row in rows])


@ca.command(
    epilog=examples(
        "synod ca rotate                 waits until all have renewed; safe to interrupt",
        "synod ca rotate --now           do not wait for unreachable ones: they need new tokens",
        "synod ca rotate --look          show progress",
    )
)
@target_options
@option(
    "--now",
    is_flag=True,
    help="Revoke identities that have not renewed: after 90 seconds, or minutes in a large fleet.",
)
@option("--look", is_flag=True, help="Only show progress.")
def rotate(target: Target, now: bool, look: bool) -> None:
    """Rotate the CA without downtime.

    The nodes adopt a new CA, all identities renew, and the old CA is dropped. The rotation continues if
    this command is interrupted or a node fails.
    """
    if now and look:
        raise misuse("--now and --look cannot be combined")
    credentials = credentials_of(target)
    step = RotateRequest.STEP_LOOK if look else RotateRequest.STEP_BEGIN
    said, deadline = "", None
    while True:
        try:
            client.refresh(credentials, target.endpoints)
            if now and deadline is None:
                states = [known.state(time.time()) for known in with_journal(target, all_identities)]
                deadline = RenewalDeadline(states.count("valid"))
            told = client.rotate(credentials, target.endpoints, step)
        except Unavailable:
            if look or step == RotateRequest.STEP_BEGIN:
                raise
            time.sleep(ROTATION_LOOK_S)  # it has begun, and goes on under the next leader
            continue
        if deadline and told.signs and deadline.is_over(len(told.waits_for), time.monotonic()):
            late = told.waits_for
            told = client.rotate(credentials, target.endpoints, RotateRequest.STEP_FINISH)
            if late:
                warn(f"revoked, unless they renewed just now: {', '.join(late)}")
        is_over = len(told.trusted) == 1
        if target.as_json and (is_over or look):
            emit_json({"trusted": list(told.trusted), "waits_for": list(told.waits_for), "done": is_over})
        elif not target.as_json and _progress(told) != said:
            said = _progress(told)
            click.echo(said)
        if is_over or look:
            client.refresh(credentials, target.endpoints)
            update_bundle(credentials)
            return
        step = RotateRequest.STEP_LOOK
        time.sleep(ROTATION_LOOK_S)


class RenewalDeadline:
    """When every process that runs has renewed. Thousands hear of a rotation later, and may back off."""

    def __init__(self, identities: int) -> None:
        self._at = self._fewest = math.inf
        self._patience_s = POLL_S_MAX / 4 + longest_backoff_s(identities)

    def is_over(self, awaited: int, now: float) -> bool:
        if self._at == math.inf:
            self._at = now + 1.5 * POLL_S_MAX
        if awaited < self._fewest:
            self._at, self._fewest = max(self._at, now + self._patience_s), awaited
        return now > self._at


def _progress(told: identity_pb2.RotateReply) -> str:
    if len(told.trusted) == 1:
        return f"no rotation is in progress; the trusted CA is {told.trusted[0][:16]}"
    who = ", ".join(told.waits_for[:WAITS_SHOWN_MAX])
    more = len(told.waits_for) - WAITS_SHOWN_MAX
    step = (
        "2 of 3: renewing all certificates" if told.signs else "1 of 3: distributing the new CA to the nodes"
    )
    return (
        f"step {step}" + (f"; waiting for {who}" if who else "") + (f" and {more} more" if more > 0 else "")
    )
