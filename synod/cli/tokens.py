"""``synod token`` and ``revoke``: who gets into a cluster that runs, and who is put out of it."""

from __future__ import annotations

import shlex
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from synod.cli.common import Number, Target, examples, parse_endpoints, target_options, with_journal
from synod.cli.failures import misuse
from synod.cli.identities import CONFINE_HINT, ROLES, access_of, host_option
from synod.cli.joining import join
from synod.cli.output import emit_json

if TYPE_CHECKING:
    from journal.client import Journal
    from synod.admin.identities import Revoked

PROGRAMS = ("agent", "scheduler", "api", "balancer")
"""Whose commands need nothing but a token, and where the cluster is."""


@click.group(epilog=examples("synod token create agent", "synod token create api --host api.example"))
def token() -> None:
    """Create join tokens for new processes and people."""


@token.command(
    epilog=examples(
        "synod token create agent",
        "synod token create agent --name 5f0c…     its certificate has expired: it keeps its tasks",
        "synod token create node --name 4          after `synod member add 4=10.0.0.4:7401`",
        "synod token create api --host api.example",
    )
)
@target_options
@click.argument("role", type=click.Choice(ROLES))
@click.option("--name", default="", help="Name of the identity.  [default: a new name]")
@host_option
@click.option(
    "--minutes",
    type=Number(0, 525_600, min_open=True),
    default=60.0,
    show_default=True,
    help="How long it is valid.",
)
@click.option(
    "--cluster-name", help="The ECS cluster in an agent's command.  [default: that of --name, else default]"
)
def create(
    target: Target, role: str, name: str, hosts: tuple[str, ...], minutes: float, cluster_name: str | None
) -> None:
    """Create a one-time join token for a role.

    Prints the token, or the whole command if that is known.
    """
    from journal.security.credentials import TRUSTED
    from journal.security.identity import Role, identity
    from journal.security.tokens import JoinToken
    from synod.admin.identities import create_token

    access = access_of(target)
    if name or role == Role.NODE:
        identity("cluster", role, name)  # raises for what is no name
    if role == Role.BALANCER and "." in name:
        raise click.BadParameter("a balancer's name cannot have a dot", param_hint="'--name'")
    trusted = (access.credentials.folder / TRUSTED).read_bytes() if access is not None else None

    if cluster_name is not None and role != Role.AGENT:
        raise misuse("--cluster-name is for agents")

    async def make(journal: Journal) -> tuple[JoinToken, list[str]]:
        options = await _options(journal, role, name, cluster_name)
        return await create_token(journal, Role(role), name, hosts, trusted, minutes * 60), options

    made, options = with_journal(target, make)
    endpoints = ",".join(target.endpoints)
    command = ""
    if role in PROGRAMS:
        folder = "--dir" if role in (Role.AGENT, Role.BALANCER) else "--identity"
        words = ["synod", role, "--endpoints", endpoints, folder, f"/var/lib/synod-{role}", *options]
        words += ["--confine"] if role == Role.AGENT else []
        command = shlex.join([*words, "--join-token", str(made)])
    if target.as_json:
        emit_json({"token": str(made), "role": role, "name": name, "command": command})
        return
    click.echo(command or made)
    until = time.strftime("%H:%M", time.localtime(time.time() + minutes * 60))
    click.echo(f"valid once, until {until}", err=True)
    if role == Role.AGENT:
        click.echo(CONFINE_HINT, err=True)
    if role in (Role.OPERATOR, Role.READER):
        words = ["synod", "join", str(made), "--endpoints", endpoints, "--dir", f"synod-{name or role}"]
        click.echo(f"to use it: {shlex.join(words)}", err=True)


async def _options(journal: Journal, role: str, name: str, cluster_name: str | None) -> list[str]:
    """Return what else the printed command needs. Warn if ``name`` should exist already, and does not."""
    from cluster.keys import DEFAULT_CLUSTER, NameInvalid, check_name
    from cluster.ops import InstanceNotFound, near
    from synod.admin.identities import instance_of

    if role == "node" and name not in (members := [str(each.node) for each in await journal.members()]):
        click.echo(f"synod: node {name} is not a member yet{near(name, members)}", err=True)
    options = []
    if role == "agent" and name:
        try:
            instance = await instance_of(journal, name)
        except InstanceNotFound as error:
            click.echo(f"synod: this token makes a new instance, as {error}", err=True)
        else:  # an agent does not start on its folder with another cluster or runtime
            if cluster_name not in (None, instance.cluster):
                raise misuse(
                    f"container instance {name} is in cluster {instance.cluster}, not {cluster_name}"
                )
            cluster_name = instance.cluster
            if any("capability.docker-remote-api" in attribute for attribute in instance.attributes):
                options += ["--runtime", "docker"]
    if cluster_name is None or cluster_name == DEFAULT_CLUSTER:
        return options
    try:
        return ["--cluster-name", check_name(cluster_name, "cluster"), *options]
    except NameInvalid as error:
        raise misuse(f"--cluster-name: {error}") from None


@click.command(
    "join",
    epilog=examples("synod join synod-operator-… --endpoints 10.0.0.1:7401 --dir ~/.synod/identity/operator"),
)
@click.argument("join_token", metavar="TOKEN")
@click.option(
    "--endpoints",
    required=True,
    envvar="SYNOD_ENDPOINTS",
    metavar="HOST:PORT,…",
    help="Addresses of the nodes.",
)
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    required=True,
    help="Directory to write the identity to, for use with --identity.",
)
def join_cluster(join_token: str, endpoints: str, folder: Path) -> None:
    """Exchange a join token for a certificate.

    For people and your own programs. Synod's processes use --join-token instead.
    """
    if not join(join_token, "", folder, parse_endpoints(endpoints)):
        click.echo(f"{folder} already holds the identity that this token gave", err=True)


@click.command(
    epilog=examples(
        "synod revoke agent/5f0c…",
        "synod revoke operator/alice",
        "",
        "To readmit it, create a new token: `synod token create agent --name 5f0c…`.",
    )
)
@target_options
@click.argument("name")
@click.option(
    "--unlisted",
    is_flag=True,
    help="Revoke a ROLE/NAME that the cluster has never seen, such as an unused one from `ca issue`.",
)
@click.option("--force", is_flag=True, help="Revoke a node even if that loses the quorum.")
def revoke(target: Target, name: str, unlisted: bool, force: bool) -> None:
    """Revoke an identity.

    It takes effect at once, also on open connections. NAME is as in `synod ca list`. A revoked agent's
    tasks keep running, and are replaced as if it were disconnected. Unused join tokens for the name are
    cancelled.
    """
    from synod.admin.identities import revoke as revoke_identity

    async def run(journal: Journal) -> tuple[Revoked, str]:
        tls = (await journal.status()).tls
        return await revoke_identity(journal, name, is_unlisted=unlisted, force=force), tls

    (who, was_revoked, tokens), tls = with_journal(target, run)
    if tls != "require":
        click.echo(f"synod: with --tls {tls or 'off'}, it can still connect without a certificate", err=True)
    if target.as_json:
        emit_json({"revoked": who, "was_revoked": was_revoked, "tokens_cancelled": tokens})
        return
    click.echo(f"{who} was revoked already" if was_revoked else f"{who} is refused from now on")
    if tokens:
        click.echo(f"unused join tokens cancelled: {tokens}")
    if who.startswith("node/"):
        node = who.partition("/")[2]
        click.echo(
            "Its peers send it nothing more. It stays a member: to let it back in, start it with a token from"
            f" `synod token create node --name {node}`.\n"
            "It has the authority's key, and can sign itself a new certificate. If it is compromised,"
            f" cut it off the network, then `synod member remove {node}`,"
            " `synod ca rotate --now` and `synod secret rotate-key` (docs/security.md)."
        )
