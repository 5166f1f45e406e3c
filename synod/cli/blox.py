"""``synod blox``: the program that serves Blox's two APIs."""

from __future__ import annotations

from functools import partial
from typing import Any

import click

from synod.cli.api import access_options, arn_options
from synod.cli.common import Target, examples, target_options
from synod.cli.failures import misuse
from synod.cli.joining import join, join_token_option
from synod.cli.programs import program_options


@click.command(
    epilog=examples(
        "synod blox                         for the cluster of `synod up`; or `synod up --blox`",
        "curl localhost:3000/v1/stream/tasks",
        "curl localhost:2000/v1/environments",
    )
)
@target_options
@click.option(
    "--state-listen",
    default="127.0.0.1:3000",
    show_default=True,
    metavar="HOST:PORT",
    help="Address of the cluster-state service.",
)
@click.option(
    "--scheduler-listen",
    default="127.0.0.1:2000",
    show_default=True,
    metavar="HOST:PORT",
    help="Address of the daemon scheduler.",
)
@arn_options
@access_options
@join_token_option
@program_options
def blox(
    target: Target,
    state_listen: str,
    scheduler_listen: str,
    region: str,
    account: str,
    auth: str | None,
    user_rate: float,
    join_token: str | None,
    **common: Any,
) -> int:
    """Serve Blox's cluster-state and daemon scheduler APIs.

    It needs an identity of the role api, and authenticates callers as `synod api` does. It is stateless,
    and `synod scheduler` places the tasks: run any number, and stop any at any time.
    """
    from api.blox.main import serve
    from api.core.settings import ApiSettings
    from api.main import ApiOptions, run

    try:
        for listen in (state_listen, scheduler_listen):
            settings = ApiSettings(
                listen=listen, region=region, account=account, auth=auth, user_requests_per_s=user_rate
            )
            settings.validate()
    except ValueError as error:
        raise misuse(str(error)) from None
    if join_token:
        join(join_token, "api", target.identity, target.endpoints)
    options = ApiOptions(
        endpoints=target.endpoints,
        journal=target.cluster,
        identity=target.identity,
        tls=target.tls,
        settings=settings,
        **common,
    )
    return run(options, "blox", partial(serve, state_listen, scheduler_listen))
