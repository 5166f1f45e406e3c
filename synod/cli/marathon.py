"""``synod marathon``: the program that serves Marathon's REST API."""

from typing import Any

import click

from cluster.keys import DEFAULT_CLUSTER, check_name
from synod.cli.api import api_options, port_options
from synod.cli.common import Target, target_options
from synod.cli.failures import validating
from synod.cli.options import examples, option
lazy from synod.api.marathon.port import Port
lazy from synod.server.main import Process, run


@click.command(
    epilog=examples(
        "synod marathon                     for the cluster of `synod up`; or `synod up --marathon`",
        "curl localhost:8080/v2/apps --json @app.json",
        "curl localhost:8080/v2/events",
    )
)
@target_options
@option("--listen", default="127.0.0.1:8080", metavar="HOST:PORT", help="Address to serve on.")
@option("--cluster-name", default=DEFAULT_CLUSTER, metavar="NAME", help="ECS cluster that runs the apps.")
@port_options
def marathon(target: Target, listen: str, cluster_name: str, **given: Any) -> int:
    """Serve Marathon's REST API.

    Apps are ordinary services. It needs an identity of the role api, and authenticates callers as
    `synod api` does. It is stateless, and `synod scheduler` runs the deployments: run any number, and stop
    any at any time.
    """

    async def serve(process: Process) -> None:
        port = Port(process.app.api, cluster_name)
        await process.serve_ports((listen, port.dialect), background=[port.hub.run])

    with validating():
        check_name(cluster_name, "cluster")
    return run(api_options(target, listen=listen, **given), "marathon", serve)
