"""``synod blox``: the program that serves Blox's two APIs."""

from functools import partial
from typing import Any

import click

from synod.cli.api import api_options, port_options
from synod.cli.common import Target, target_options
from synod.cli.failures import validating
from synod.cli.options import examples, option
lazy from synod.api.core.settings import ApiSettings
lazy from synod.server.blox import serve
lazy from synod.server.main import run


@click.command(
    epilog=examples(
        "synod blox                         for the cluster of `synod up`; or `synod up --blox`",
        "curl localhost:3000/v1/stream/tasks",
        "curl localhost:2000/v1/environments",
    )
)
@target_options
@option(
    "--state-listen",
    default="127.0.0.1:3000",
    metavar="HOST:PORT",
    help="Address of the cluster-state service.",
)
@option(
    "--scheduler-listen",
    default="127.0.0.1:2000",
    metavar="HOST:PORT",
    help="Address of the daemon scheduler.",
)
@port_options
def blox(target: Target, state_listen: str, scheduler_listen: str, **given: Any) -> int:
    """Serve Blox's cluster-state and daemon scheduler APIs.

    It needs an identity of the role api, and authenticates callers as `synod api` does. It is stateless,
    and `synod scheduler` places the tasks: run any number, and stop any at any time.
    """
    with validating():
        ApiSettings(listen=state_listen).validate()
    options = api_options(target, listen=scheduler_listen, state_listen=state_listen, **given)
    return run(options, "blox", partial(serve, state_listen, scheduler_listen))
