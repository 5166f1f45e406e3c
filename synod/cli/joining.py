"""``--join-token``: a process of a cluster that knows everybody gets its identity before it begins."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from synod.cli.common import Number
from synod.cli.failures import misuse

certificate_hours_option = click.option(
    "--certificate-hours",
    type=Number(min=0, max=87_600, min_open=True),
    default=2160.0,
    show_default=True,
    metavar="HOURS",
    help="How long certificates last that are made here. They are renewed by themselves.",
)
join_token_option = click.option(
    "--join-token",
    metavar="TOKEN",
    envvar="SYNOD_JOIN_TOKEN",
    help="Lets it into a cluster of `synod init` or `synod token create`, once (env SYNOD_JOIN_TOKEN). Later"
    " starts may have it or not.",
)


def own_identity(identity: Path | None, role: str, folder: Path, token: str | None) -> Path | None:
    """Return the identity of a process that keeps its state in ``folder``.

    The shell that starts it often has its operator's in SYNOD_IDENTITY. The process's own comes before that.
    """
    source = click.get_current_context().get_parameter_source("identity")
    is_inherited = source is click.core.ParameterSource.ENVIRONMENT
    own = folder / "identity"
    if identity and is_inherited and (token or own.exists()) and _role_in(identity) not in (None, role):
        return own
    return identity


def _role_in(folder: Path) -> str | None:
    from journal.security.credentials import Credentials, CredentialsUnusable

    try:
        return Credentials(folder).identity.role
    except CredentialsUnusable:
        return None


def join(token: str, role: str, folder: Path | None, endpoints: Sequence[str], name: str = "") -> None:
    """Get the identity that a token gives into ``folder``, unless it is there by the same token.

    ``role``: of the process; empty: any. ``name``: what it is called already. Raises ``NotJoined``, and what
    a node refuses it with.
    """
    from journal.rpc.client.identity import join as join_cluster
    from journal.security.credentials import Credentials
    from journal.security.tokens import TokenInvalid, parse_token

    if folder is None:
        raise misuse("--join-token needs --identity: where is the identity to be kept?")
    try:
        parsed = parse_token(token)
    except TokenInvalid as error:
        raise misuse(f"--join-token: {error}") from None
    if role and parsed.role != role:
        raise misuse(f"--join-token: it is for role {parsed.role}, and this is role {role}")
    if (held := _role_in(folder)) not in (None, parsed.role):
        raise misuse(
            f"{folder} holds an identity of role {held}, which a token for role {parsed.role} would replace",
            "Name another folder, or unset SYNOD_IDENTITY.",
        )

    said = set[str]()

    def say(trouble: str) -> None:
        if trouble not in said:
            said.add(trouble)
            click.echo(f"joining: {trouble}", err=True)

    if join_cluster(folder, parsed, endpoints, name=name, say=say):
        who = Credentials(folder).identity
        click.echo(f"joined as {who.short} of cluster {who.cluster}", err=True)
