"""``synod mesos``: the program that Mesos frameworks subscribe to."""

from functools import partial
from typing import Any

import click

from cluster.kinds import check_name
from synod.cli.api import api_options, port_options
from synod.cli.common import Target, target_options
from synod.cli.failures import validating
from synod.cli.options import cluster_name_option, examples, option
lazy from synod.server.main import run
lazy from synod.server.mesos import serve

BODY_BYTES_MAX = 8 * 1024 * 1024
"""One ACCEPT may carry the data of many tasks."""
REQUESTS_MAX = 1024
"""Some clients send a call for each resource offer at once, and retry none."""


@click.command(
    epilog=examples(
        "synod mesos                        for the cluster of `synod up`; or `synod up --mesos`",
        "curl localhost:5050/state-summary",
    )
)
@target_options
@cluster_name_option
@option("--listen", default="127.0.0.1:5050", metavar="HOST:PORT", help="Address to listen on.")
@port_options
def mesos(target: Target, cluster_name: str, **given: Any) -> int:
    """Serve the Mesos scheduler API to frameworks.

    It needs an identity of the role api. It is stateless, and `synod scheduler` makes the resource offers:
    run any number, and stop any at any time.
    """
    with validating():
        check_name(cluster_name, "cluster")
    options = api_options(target, body_bytes_max=BODY_BYTES_MAX, requests_inflight_max=REQUESTS_MAX, **given)
    return run(options, "mesos", partial(serve, cluster_name), lazy=True)
