"""``synod token`` and ``revoke``: create join tokens for a running cluster, and revoke identities."""

import shlex
import time
from pathlib import Path
from typing import Any

import click

from cluster.keys import DEFAULT_CLUSTER, check_name
from cluster.ops import InstanceNotFound, near
from journal.client import Journal
from journal.security.identity import Role, identity
from journal.security.tokens import JoinToken
from journal.util.transports import GRPCIO
from synod.admin.enrolment import program_command
from synod.admin.identities import Revoked, create_token, instance_of
from synod.admin.identities import revoke as revoke_identity
from synod.admin.members import join_words
from synod.cli.common import Target, read_text, target_options, with_journal
from synod.cli.failures import misuse, validating
from synod.cli.identities import (
    CONFINE_HINT,
    ROLES,
    checked_grant,
    host_option,
    prefix_option,
    read_only_option,
)
from synod.cli.joining import check_token, join, join_endpoints_option
from synod.cli.machine_traits import given_in, trait_options
from synod.cli.options import DIRECTORY, Duration, endpoints_option, examples, machine_options, option
from synod.cli.output import clock, emit, emit_json, warn
from synod.cli.providers import checked_name, pool_attributes, pool_options
from synod.machine.tokens import PREFIX as MACHINE_PREFIX
lazy from synod.cli.machine_setup import join_machine, join_worker

TOKEN_BYTES_MAX = 8_192
PROGRAMS = ("agent", "scheduler", "api", "balancer")
"""Whose commands need nothing but a token, and where the cluster is."""
JOIN_BY_HAND = (Role.OPERATOR, Role.READER, Role.APP)
"""The roles whose tokens are redeemed with ``synod join``."""


@click.group(epilog=examples("synod token create agent", "synod token create api --host api.example"))
def token() -> None:
    """Create join tokens for new processes and people."""


@token.command(
    epilog=examples(
        "synod token create agent",
        "synod token create agent --name 5f0c…     its certificate has expired: it keeps its tasks",
        "synod token create node --name 4          after `synod member add 4=10.0.0.4:7401`",
        "synod token create api --host api.example",
        "synod token create app --name shop --prefix shop/",
    )
)
@target_options
@click.argument("role", type=click.Choice(ROLES))
@option("--name", default="", help="Name of the identity.  [default: a new name]")
@host_option
@prefix_option
@read_only_option
@option(
    "--minutes",
    type=Duration(0, 525_600, "minutes", min_open=True),
    default=60.0,
    help="How long it is valid.",
)
@option(
    "--cluster-name", help="The ECS cluster in an agent's command.  [default: that of --name, else default]"
)
def create(
    target: Target,
    role: str,
    name: str,
    hosts: tuple[str, ...],
    prefixes: tuple[str, ...],
    read_only: bool,
    minutes: float,
    cluster_name: str | None,
) -> None:
    """Create a one-time join token for a role.

    Prints the token, or the whole command if that is known.
    """
    grant = checked_grant(role, prefixes, read_only)
    if grant and not name:
        raise misuse("the role app needs --name")
    if name or role == Role.NODE:
        identity("cluster", role, name, grant)  # raises for what is no name
    if role == Role.BALANCER and "." in name:
        raise click.BadParameter("a balancer's name cannot have a dot", param_hint="'--name'")
    if cluster_name is not None and role != Role.AGENT:
        raise misuse("--cluster-name is for agents")

    async def make(journal: Journal) -> tuple[JoinToken, list[str]]:
        options = await _options(journal, role, name, cluster_name)
        if on_grpcio := await join_words(journal):
            options += [*on_grpcio, "--transport", GRPCIO] if role in PROGRAMS else on_grpcio
        return await create_token(journal, Role(role), name, hosts, minutes * 60, grant), options

    made, options = with_journal(target, make)
    endpoints = ",".join(target.endpoints)
    command = program_command(role, endpoints, made, options) if role in PROGRAMS else ""
    if target.as_json:
        emit_json({"token": str(made), "role": role, "name": name, "command": command})
        return
    click.echo(command or made)
    until = clock(time.time() + minutes * 60, "%H:%M")
    click.echo(f"valid once, until {until}", err=True)
    if role == Role.AGENT:
        click.echo(CONFINE_HINT, err=True)
    if role in JOIN_BY_HAND:
        words = ["synod", "join", str(made), "--endpoints", endpoints, "--dir", f"synod-{name or role}"]
        click.echo(f"to use it: {shlex.join([*words, *options])}", err=True)
    elif options and not command:
        click.echo(f"use it with {shlex.join(options)}", err=True)


async def _options(journal: Journal, role: str, name: str, cluster_name: str | None) -> list[str]:
    """Return what else the printed command needs. Warn if ``name`` should exist already, and does not."""
    if role == "node" and name not in (members := [str(each.node) for each in await journal.members()]):
        warn(f"node {name} is not a member yet{near(name, members)}")
    options = []
    if role == "agent" and name:
        try:
            instance = await instance_of(journal, name)
        except InstanceNotFound as error:
            warn(f"this token creates a new instance, because {error}")
        else:  # an agent does not start on its folder with another cluster or runtime
            if cluster_name not in (None, instance.cluster):
                raise misuse(
                    f"container instance {name} is in cluster {instance.cluster}, not {cluster_name}"
                )
            cluster_name = instance.cluster
            if both := instance.attributes.get("synod.runtimes"):
                options += ["--runtime", both]
            elif any("capability.docker-remote-api" in attribute for attribute in instance.attributes):
                options += ["--runtime", "docker"]
    if cluster_name is None or cluster_name == DEFAULT_CLUSTER:
        return options
    with validating("--cluster-name"):
        return ["--cluster-name", check_name(cluster_name, "cluster"), *options]


@click.command(
    "join",
    epilog=examples(
        "sudo synod join synod-machine-…",
        "sudo synod join synod-machine-… --roles worker,edge",
        "sudo synod join synod-machine-… --zone eu-1b --attributes rack=r7 --gpus 2",
        "sudo synod join - --endpoints 10.0.0.1:7401 --cluster-name prod --pool workers --machine NAME",
        "synod join synod-operator-… --endpoints 10.0.0.1:7401 --dir ~/.synod/identity/operator",
    ),
)
@click.argument("join_token", metavar="TOKEN")
@machine_options
@trait_options
@option("--cluster-name", callback=checked_name, help="ECS cluster of a worker.  [default: default]")
@pool_options
@endpoints_option("Not for a machine's token.")
@join_endpoints_option
@option("--dir", "folder", type=DIRECTORY, help="Where to write the identity. Not for a machine's token.")
@click.pass_context
def join_cluster(
    context: click.Context,
    /,
    join_token: str,
    roles: tuple[str, ...],
    address: str,
    foreground: bool,
    cluster_name: str,
    pool: str,
    machine: str,
    endpoints: tuple[str, ...] | None,
    folder: Path | None,
    **traits: Any,
) -> None:
    """Join this machine to a cluster, or exchange a token for a certificate.

    With a token of `synod machine token` it installs and starts the programs of the machine's roles, as
    systemd units or else in the foreground. With one of `synod token create` it writes an identity for a
    person or your own program, and needs --endpoints and --dir. With an agent's token, --endpoints and
    --pool, this machine becomes a worker of that pool. TOKEN - reads it from standard input.
    """
    if join_token == "-":
        join_token = read_text("-", TOKEN_BYTES_MAX)
    pool_attributes(pool, machine)  # raises for a machine without a pool
    named = {"cluster-name": cluster_name, "pool": pool, "machine": machine}
    placement = [f"--{name}={value}" for name, value in named.items() if value]
    if join_token.strip().startswith(MACHINE_PREFIX):
        if folder or context.get_parameter_source("endpoints") is click.core.ParameterSource.COMMANDLINE:
            raise misuse("a machine's token takes neither --endpoints nor --dir")
        join_machine(join_token, roles, address, foreground, placement, traits)
        return
    if not join_token.strip().startswith(tuple(f"synod-{role}-" for role in Role)):
        raise misuse(
            f"the token is incomplete or damaged: copy all of it, from {MACHINE_PREFIX} or synod-ROLE- on"
        )
    if placement:
        check_token(join_token, Role.AGENT)
        if not pool or endpoints is None or folder or set(roles) - {"worker"}:
            raise misuse(
                "a pool's machine needs --pool and --endpoints, and takes no --dir and no other role"
            )
        join_worker(join_token, endpoints, address, foreground, placement, traits)
        return
    if roles or address or foreground:
        raise misuse("--roles, --address and --foreground need a token of `synod machine token`")
    if given := given_in(traits):
        raise misuse(f"--{min(given)} needs a token of `synod machine token`, or --pool")
    if endpoints is None or folder is None:
        name = "endpoints" if endpoints is None else "folder"
        raise click.MissingParameter(
            ctx=context, param=next(p for p in context.command.params if p.name == name)
        )
    if not join(join_token, "", folder, endpoints):
        click.echo(f"{folder} already holds the identity from this token", err=True)
    if check_token(join_token, "").role in JOIN_BY_HAND:
        variables = f"SYNOD_ENDPOINTS={','.join(endpoints)}", f"SYNOD_IDENTITY={folder.absolute()}"
        click.echo(f"To use it:\n  export {shlex.join(variables)}", err=True)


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
@option(
    "--unlisted",
    is_flag=True,
    help="Revoke a ROLE/NAME that the cluster has never seen, such as an unused one from `ca issue`.",
)
@option("--force", is_flag=True, help="Revoke a node even if that loses the quorum.")
def revoke(target: Target, name: str, unlisted: bool, force: bool) -> None:
    """Revoke an identity.

    It takes effect at once, also on open connections. NAME is as in `synod ca list`. Its leases end within
    seconds, and the keys bound to them are deleted. A revoked agent's tasks keep running, and are replaced
    as if it were disconnected. Unused join tokens for the name are cancelled.
    """

    async def run(journal: Journal) -> tuple[Revoked, str]:
        tls = (await journal.status()).tls
        return await revoke_identity(journal, name, is_unlisted=unlisted, force=force), tls

    (who, was_revoked, tokens), tls = with_journal(target, run)
    if tls != "require":
        warn(f"with --tls {tls or 'off'}, it can still connect without a certificate")
    lines = [f"{who} was already revoked" if was_revoked else f"{who} is revoked"]
    if tokens:
        lines.append(f"unused join tokens cancelled: {tokens}")
    if who.startswith("node/"):
        node = who.partition("/")[2]
        lines.append(
            "Its peers send it nothing more. It is still a member: to readmit it, start it with a token from"
            f" `synod token create node --name {node}`.\n"
            "It has the CA's key, and can sign itself a new certificate. If it is compromised,"
            f" disconnect it from the network, then run `synod member remove {node}`,"
            " `synod ca rotate --now` and `synod secret rotate-key` (docs/guides/security.md)."
        )
    emit(target.as_json, {"revoked": who, "was_revoked": was_revoked, "tokens_cancelled": tokens}, *lines)
