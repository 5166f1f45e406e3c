"""``--join-token``: a process of a secure cluster obtains its certificate before it starts."""

from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

import click

from journal.errors import JournalError, Unavailable
from journal.security.access import IDENTITY_VARIABLE
from journal.security.credentials import Credentials, CredentialsUnusable
from journal.util.files import exists
from synod.cli.failures import misuse, validating
from synod.cli.options import InSeconds, connection_options, identity_option, option, options, parse_endpoints
lazy from journal.rpc.client.identity import JOIN_TIMEOUT_S, JOINED, mark_token_used
lazy from journal.rpc.client.identity import join as join_cluster
lazy from journal.security.keyring import Keyring
lazy from journal.security.tokens import JoinToken, TokenInvalid, parse_token

NEEDS_IDENTITY = "--join-token needs --identity, the directory to store the certificate in"

own_identity_options = options(
    identity_option(
        f"Certificate directory (env {IDENTITY_VARIABLE}).  [default: identity/ in --dir, if it exists]"
    ),
    connection_options,
)
certificate_hours_option = option(
    "--certificate-hours",
    "certificate_life",
    type=InSeconds(0, 87_600, "hours", min_open=True),
    callback=lambda _context, _option, seconds: timedelta(seconds=seconds),
    default=2160.0,
    help="Lifetime of the certificates issued here. They are renewed automatically.",
)
join_endpoints_option = option(
    "--join-endpoints",
    type=parse_endpoints,
    is_list=True,
    metavar="HOST:PORT,…",
    callback=lambda context, _option, endpoints: context.meta.update(join_endpoints=endpoints),
    expose_value=False,
    help="Where to redeem the token if the nodes run on grpcio: their --direct-listen addresses.",
)
join_token_option = options(
    option(
        "--join-token",
        metavar="TOKEN",
        envvar="SYNOD_JOIN_TOKEN",
        help="One-time token from `synod init` or `synod token create` (env SYNOD_JOIN_TOKEN). Optional "
        "after the first start.",
    ),
    join_endpoints_option,
)


def own_identity(identity: Path | None, role: str, folder: Path, token: str | None) -> Path | None:
    """Return the identity of a process that keeps its state in ``folder``.

    The shell that starts it often has its operator's in SYNOD_IDENTITY. The process's own comes before that.
    """
    source = click.get_current_context().get_parameter_source("identity")
    is_inherited = source is click.core.ParameterSource.ENVIRONMENT
    own = folder / "identity"
    if identity and is_inherited and (token or exists(own)) and _role_in(identity) not in (None, role):
        return own
    return identity


def is_open_by_name() -> bool:
    """Return whether the command line has ``--tls off``. SYNOD_TLS does not count: `synod env` exports it."""
    context = click.get_current_context()
    is_typed = context.get_parameter_source("tls") is click.core.ParameterSource.COMMANDLINE
    return is_typed and context.params["tls"] == "off"


def _role_in(folder: Path) -> str | None:
    try:
        return Credentials(folder).identity.role
    except CredentialsUnusable:
        return None


def check_token(token: str, role: str) -> JoinToken:
    """Return a token for a process of ``role`` (empty: any). Raises ``CommandFailed``."""
    with validating("--join-token", only=TokenInvalid):
        parsed = parse_token(token)
    if role and parsed.role != role:
        raise misuse(f"--join-token: it is for role {parsed.role}, and this is role {role}")
    return parsed


def join(
    token: str, role: str, folder: Path | None, endpoints: Sequence[str], name: str = "", cluster: str = ""
) -> bool:
    """Get the identity that a token gives into ``folder``; False if it is there already.

    ``role``: of the process; empty: any. ``name``: what it is called already. ``cluster``: a node's. Raises
    ``NotJoined``, and what a node refuses it with.
    """
    if folder is None:
        raise misuse(NEEDS_IDENTITY)
    parsed = check_token(token, role)
    if context := click.get_current_context(silent=True):
        endpoints = context.meta.get("join_endpoints") or endpoints
    if (held := _role_in(folder)) not in (None, parsed.role):
        raise misuse(
            f"{folder} holds an identity of role {held}, which a token for role {parsed.role} would replace",
            "Name another directory, or unset SYNOD_IDENTITY.",
        )

    # A restored node has its identity from the restore, and the old cluster's token still in its unit. It
    # cannot wait for an answer: the majority that would give one may need this node.
    is_restored = _is_signed_on_disk(folder, cluster)
    said = set[str]()

    def say(trouble: str) -> None:
        if trouble not in said and not is_restored:
            said.add(trouble)
            click.echo(f"joining: {trouble}", err=True)

    try:
        timeout_s = 0 if is_restored else JOIN_TIMEOUT_S
        has_joined = join_cluster(folder, parsed, endpoints, name=name, timeout_s=timeout_s, say=say)
    except JournalError as error:
        if not is_restored:
            raise
        if not isinstance(error, Unavailable):
            mark_token_used(folder, parsed)
        click.echo(f"--join-token is not needed: {folder} holds a node's identity of {cluster}", err=True)
        return False
    if has_joined:
        who = Credentials(folder).identity
        click.echo(f"joined as {who.short} of cluster {who.cluster}", err=True)
    return has_joined


def _is_signed_on_disk(folder: Path, cluster: str) -> bool:
    """Whether a folder holds a node's identity and keys of this cluster, and not by a token."""
    try:
        is_ours = Credentials(folder).identity.cluster == cluster
    except CredentialsUnusable:
        return False
    return is_ours and Keyring(folder).is_there and not exists(folder / JOINED)
