"""``synod balancer``: the program that runs a load balancer (HAProxy)."""

from ipaddress import ip_address
from pathlib import Path
from typing import Any

import click

from balancer.haproxy import HaproxyError
from balancer.main import NAME, BalancerOptions, release, retire, run
from journal.program.skeleton import Refused
from journal.security.credentials import Credentials
from journal.util.files import exists
from synod.cli.common import DEFAULT_TIMEOUT_S, Target, with_journal
from synod.cli.failures import misuse, rejected
from synod.cli.joining import is_open_by_name, join, join_token_option, own_identity
from synod.cli.options import (
    DIRECTORY,
    address_option,
    cluster_id_option,
    endpoints_option,
    examples,
    identity_options,
    option,
    program_options,
    sample_option,
)
from synod.cli.output import warn


@click.command(
    epilog=examples(
        "synod balancer --endpoints 10.0.0.1:7401,10.0.0.2:7401 --dir /var/lib/synod-balancer",
        "synod balancer --dir /var/lib/synod-balancer --stop       stops HAProxy too",
    )
)
@endpoints_option()
@option(
    "--dir",
    "folder",
    type=DIRECTORY,
    required=True,
    help="Directory for HAProxy's configuration and sockets, and the balancer's certificate.",
)
@cluster_id_option
@option(
    "--stop",
    is_flag=True,
    help="Stop the HAProxy that a balancer left running; with --endpoints, also deregister the balancer.",
)
@option("--bind", default="", metavar="ADDRESS", help="IP address to listen on.  [default: all]")
@address_option(
    "--usage",
    "usage_listen",
    help="Address at which the history of requests is served.  [default: any port, on the interface that "
    "reaches the journal]",
)
@sample_option
@join_token_option
@identity_options
@program_options
def balancer(
    endpoints: tuple[str, ...] | None,
    folder: Path,
    cluster: str | None,
    stop: bool,
    bind: str,
    join_token: str | None,
    identity: Path | None,
    tls: str | None,
    **given: Any,
) -> int | None:
    """Run a load balancer (HAProxy) on this machine.

    All balancers serve the same listeners. When this process exits, HAProxy keeps its last configuration,
    and the next balancer with the same directory takes it over.
    """
    identity = own_identity(identity, "balancer", folder, join_token)
    if identity is None and (join_token or exists(folder / "identity")):
        identity = folder / "identity"
    if stop:
        _retire(folder, Target(endpoints or (), cluster, DEFAULT_TIMEOUT_S, False, None, identity, tls))
        return None
    if endpoints is None:
        raise misuse("--endpoints is required: the addresses of the journal's nodes")
    try:
        bind = bind and str(ip_address(bind))
    except ValueError:
        raise misuse(f"--bind {bind!r} is not an IP address") from None
    if join_token:
        _join(join_token, folder, identity, endpoints)
    given.update(endpoints=endpoints, folder=folder, bind=bind, journal=cluster, identity=identity, tls=tls)
    return run(BalancerOptions(is_open=is_open_by_name(), **given))


def _join(token: str, folder: Path, identity: Path | None, endpoints: tuple[str, ...]) -> None:
    """Join under the name that this folder's holds are under, unless the token gives another."""
    before = (folder / NAME).read_text() if exists(folder / NAME) else ""
    if join(token, "balancer", identity, endpoints, before) and identity is not None:
        now = Credentials(identity).identity.name
        if before not in ("", now):
            warn(
                f"this balancer was {before} and is now {now}: `synod lb forget {before}` removes the old one"
            )


def _retire(folder: Path, target: Target) -> None:

    try:
        name = retire(folder)
    except (HaproxyError, Refused) as error:
        raise rejected(str(error)) from None
    if target.endpoints:
        with_journal(target, lambda journal: release(journal, name))
    else:
        click.echo(
            f"HAProxy has stopped. If this balancer is gone permanently: `synod lb forget {name}`", err=True
        )
