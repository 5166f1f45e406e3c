"""``synod init`` and ``ca``: the authority of a cluster, and whom it has signed for."""

from __future__ import annotations

import math
import re
import shlex
import time
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import click

from synod.cli.common import (
    Target,
    examples,
    json_option,
    shown_path,
    target_options,
    with_journal,
)
from synod.cli.failures import CommandFailed, misuse
from synod.cli.joining import certificate_hours_option
from synod.cli.output import emit_json, table

if TYPE_CHECKING:
    from journal.client import Journal
    from journal.rpc.pb import identity_pb2
    from journal.security.access import Access
    from journal.security.credentials import Credentials
    from journal.security.tokens import JoinToken

CONFINE_HINT = "--confine keeps tasks from taking a machine over. Omit it only where the agent runs alone."
ROLES = ("node", "operator", "api", "scheduler", "agent", "balancer", "reader")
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
            raise click.BadParameter(f"{host!r} is reserved: names in synod.internal stand for roles")
    return hosts


host_option = click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="HOST",
    callback=_hosts,
    help="Host name or address for the certificate, as HTTP clients use it; repeatable.",
)


@click.command(
    epilog=examples(
        "synod init --cluster prod --members 1=10.0.0.1:7401,2=10.0.0.2:7401,3=10.0.0.3:7401 \\",
        "  --dir /var/lib/synod",
        "",
        "Run it on the machine of the first node. Then run each command that it prints on its machine.",
    )
)
@click.option("--cluster", required=True, metavar="ID", help="Id of the new cluster.")
@click.option("--members", required=True, metavar="N=HOST:PORT,…", help="Its nodes and their addresses.")
@click.option(
    "--node", type=click.IntRange(1), help="Number of the node on this machine.  [default: the first]"
)
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    required=True,
    help="Data directory of that node. It will hold the CA's key.",
)
@click.option(
    "--agents", type=click.IntRange(0), metavar="N", help="Number of agent tokens.  [default: one per node]"
)
@click.option(
    "--operator", default="admin", show_default=True, metavar="NAME", help="Name of the first operator."
)
@certificate_hours_option
@json_option
def init(
    cluster: str,
    members: str,
    node: int | None,
    folder: Path,
    agents: int | None,
    operator: str,
    certificate_hours: float,
    as_json: bool,
) -> None:
    """Initialize a secure cluster.

    Creates the CA, certificates for the first node and an operator, and a join token for every other
    process, then prints the command that starts each. A token can be used once, within an hour. If --dir
    holds an existing cluster without TLS, it prints how to secure that one.
    """
    from journal.security.tokens import LIFE_S
    from synod.admin.enrolment import IDENTITY, OPERATOR, found
    from synod.cli.programs import parse_members

    known = dict(parse_members(members))
    if not known:
        raise misuse("--members is empty")
    first = min(known) if node is None else node
    if first not in known:
        raise misuse(f"--members does not include this machine's node {first}: {members}")
    home = folder.absolute() / IDENTITY
    if home.exists():
        raise CommandFailed(
            f"{home} exists already: a second CA would lock out all current identities",
            hint="`synod token create ROLE` admits more processes; `synod ca issue` restores lost access.",
        )
    life = timedelta(hours=certificate_hours)
    count = len(known) if agents is None else agents
    is_upgrade = (folder / "CURRENT").exists()  # LevelDB's
    if is_upgrade:
        _check_running(known[first], cluster, first)
    starts = list(
        found(cluster, known, first, folder.absolute(), count, operator, life, is_upgrade=is_upgrade)
    )
    endpoints = ",".join(known.values())
    if as_json:
        emit_json(
            {
                "identity": str(home),
                "operator": str(home / OPERATOR),
                "endpoints": endpoints,
                "starts": [start._asdict() for start in starts],
            }
        )
        return
    until = time.strftime("%H:%M", time.localtime(time.time() + LIFE_S))
    click.echo(
        f"Cluster {cluster} has an authority. Its key is in {shown_path(home)}, and nowhere else yet.\n"
    )
    what = "Run each of these on its machine"
    if is_upgrade:
        what = "Restart the nodes with these options, one at a time and this one first"
    click.echo(f"{what}. Each token is valid once, until {until}:\n")
    for start in starts:
        here = ", here" if start.what == f"node {first}" else ""
        click.echo(f"# {start.what}{here}\n{start.command}\n")
    if count and not is_upgrade:
        click.echo(f"# {CONFINE_HINT}\n")
    click.echo("# for yourself, here; `synod token create operator --name NAME` lets others in")
    click.echo(f"export SYNOD_ENDPOINTS={endpoints} SYNOD_IDENTITY={shlex.quote(str(home / OPERATOR))}")
    if is_upgrade:
        click.echo("\nThen give the other programs identities, and end with --tls require: docs/security.md")


def _check_running(endpoint: str, cluster: str, node: int) -> None:
    """Refuse to make identities that the node which runs at ``endpoint`` could not start with."""
    from journal.errors import JournalError
    from journal.rpc import methods
    from journal.rpc.client.ask import ask
    from journal.rpc.pb.journal_pb2 import StatusRequest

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
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    required=True,
    help="Directory to write the identity to, for use with --identity.",
)
@click.option(
    "--node-dir",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    required=True,
    help="Data directory of a node, whose CA signs.",
)
@certificate_hours_option
@json_option
def issue(
    role: str,
    name: str,
    hosts: tuple[str, ...],
    folder: Path,
    node_dir: Path,
    certificate_hours: float,
    as_json: bool,
) -> None:
    """Issue a certificate offline, from a node's CA key.

    Creates the identity NAME with a ROLE. No node needs to run, so it restores access when all other
    certificates are expired or lost.
    """
    from synod.admin.enrolment import IDENTITY, keys_of
    from synod.admin.enrolment import issue as issue_from

    made = issue_from(
        keys_of(node_dir) or node_dir / IDENTITY,
        role,
        name,
        hosts,
        folder,
        timedelta(hours=certificate_hours),
    )
    _say_identity(made, as_json)


def _say_identity(made: Credentials, as_json: bool) -> None:
    until = time.strftime("%F %T", time.gmtime(made.expires_at))
    if as_json:
        emit_json({"identity": str(made.identity), "folder": str(made.folder), "expires_at": made.expires_at})
    else:
        click.echo(f"{made.identity.short} is in {shown_path(made.folder)}, until {until} UTC")


def access_of(target: Target) -> Access | None:
    """Return by which identity a command speaks; None: by none."""
    from journal.security.access import find_access

    return find_access(target.identity, target.tls)


def credentials_of(target: Target) -> Credentials:
    """Return the identity of a command that needs one. It names the only cluster that accepts it."""
    access = access_of(target)
    if access is None:
        raise misuse("an identity is needed", "Name its directory with --identity or SYNOD_IDENTITY.")
    who = access.credentials.identity
    if target.cluster not in (None, who.cluster):
        raise CommandFailed(f"{who.short} is an identity of cluster {who.cluster}, not {target.cluster}")
    return access.credentials


@ca.command(epilog=examples("synod ca renew", "synod ca renew --identity /etc/my-program/identity"))
@target_options
def renew(target: Target) -> None:
    """Renew the certificate in --identity, with a new key.

    For people during a CA rotation, and for your own programs. Synod's processes renew automatically, and
    so does any command whose certificate is past half its lifetime.
    """
    from journal.rpc.client.identity import refresh
    from synod.admin.profiles import update_bundle

    credentials = credentials_of(target)
    refresh(credentials, target.endpoints, is_due=True)
    update_bundle(credentials)
    _say_identity(credentials, target.as_json)


@ca.command("list", epilog=examples("synod ca list", "synod ca list --json | jq '.identities'"))
@target_options
def list_(target: Target) -> None:
    """List certificates, the soonest to expire first."""
    from synod.admin.identities import all_identities

    found = with_journal(target, all_identities)
    now = time.time()
    if target.as_json:
        emit_json({"identities": [known._asdict() | {"state": known.state(now)} for known in found]})
        return
    table(
        ("identity", "until (UTC)", "state"),
        [
            (
                known.who,
                "-" if known.expires_s is None else time.strftime("%F %T", time.gmtime(known.expires_s)),
                known.state(now),
            )
            for known in found
        ],
    )


@ca.command(
    epilog=examples(
        "synod ca rotate                 waits until all have renewed; safe to interrupt",
        "synod ca rotate --now           do not wait for unreachable ones: they need new tokens",
        "synod ca rotate --look          show progress",
    )
)
@target_options
@click.option("--now", is_flag=True, help="Revoke identities that have not renewed after 90 seconds.")
@click.option("--look", is_flag=True, help="Only show progress.")
def rotate(target: Target, now: bool, look: bool) -> None:
    """Rotate the CA without downtime.

    The nodes adopt a new CA, all identities renew, and the old CA is dropped. The rotation continues if
    this command is interrupted or a node fails.
    """
    from journal.client.keeper import LOOK_S_MAX
    from journal.errors import Unavailable
    from journal.rpc.client import identity as client
    from journal.rpc.pb.identity_pb2 import RotateRequest
    from synod.admin.profiles import update_bundle

    if now and look:
        raise misuse("--now and --look cannot be combined")
    credentials = credentials_of(target)
    step = RotateRequest.STEP_LOOK if look else RotateRequest.STEP_BEGIN
    said, finish_at = "", math.inf
    while True:
        try:
            client.refresh(credentials, target.endpoints)
            told = client.rotate(credentials, target.endpoints, step)
        except Unavailable:
            if look or step == RotateRequest.STEP_BEGIN:
                raise
            time.sleep(ROTATION_LOOK_S)  # it has begun, and goes on under the next leader
            continue
        if now and told.signs:  # whoever runs has looked by then
            finish_at = min(finish_at, time.monotonic() + 1.5 * LOOK_S_MAX)
        if time.monotonic() > finish_at:
            late, told = (
                told.waits_for,
                client.rotate(credentials, target.endpoints, RotateRequest.STEP_FINISH),
            )
            if late:
                click.echo(f"synod: revoked, unless they renewed just now: {', '.join(late)}", err=True)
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


def _progress(told: identity_pb2.RotateReply) -> str:
    if len(told.trusted) == 1:
        return f"one authority is trusted: {told.trusted[0][:16]}"
    who = ", ".join(told.waits_for[:WAITS_SHOWN_MAX])
    more = len(told.waits_for) - WAITS_SHOWN_MAX
    step = "2 of 3, all renew" if told.signs else "1 of 3, the nodes take the new authority over"
    return f"{step}; waits for {who or 'nobody'}{f' and {more} more' if more > 0 else ''}"


async def node_token(journal: Journal, access: Access, node: int, endpoint: str) -> JoinToken:
    """Return what lets a new node in."""
    from journal.endpoints import host_of
    from journal.security.credentials import TRUSTED
    from journal.security.identity import Role
    from synod.admin.identities import create_token

    trusted = (access.credentials.folder / TRUSTED).read_bytes()
    return await create_token(journal, Role.NODE, str(node), [host_of(endpoint)], trusted)
