"""``synod expose`` and ``synod lb``: put a service behind the load balancers, and list the routes."""

import time
from itertools import chain, product
from operator import itemgetter
from typing import IO, Any

import click

from journal.util.text import decode_text
from synod.cli import completing
from synod.cli.api_client import target_or_key_options, workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.common import Target, open_feed, target_options, with_journal
from synod.cli.failures import misuse, rejected, validating
from synod.cli.options import PORT, WholeDuration, examples, option
from synod.cli.output import emit_json, next_table, table, warn
from synod.cli.service_options import https_port, routes_of, routing
lazy from balancer.holds import releases
lazy from cluster.ops import near
lazy from journal.client import Journal

ROOT_READ_BYTES_MAX = 64 * 1024


@click.command(
    epilog=examples(
        "synod expose web --port 8080 --wait",
        "synod expose web --host shop.example --https",
        "synod expose shop --port 443 --host shop.example --certificate shop-tls",
        "synod expose api --port 8080 --path '/api/*' --health-path /healthz",
        "synod expose db --port 5432 --tcp",
        "synod expose orders --port 50051 --grpc --health-path /grpc.health.v1.Health/Check",
        "synod expose web --port 8080 --remove",
    )
)
@workload_options
@click.argument("name", metavar="SERVICE", shell_complete=completing.services)
@option(
    "--port",
    "ports",
    type=PORT,
    multiple=True,
    help="Listener port; repeatable.  [default with --https: 443]",
)
@routing
@option("--container-port", type=PORT, help="Container port; required if the task has several.")
@option("--grpc", is_flag=True, help="The service uses gRPC; --health-path is then a method to call.")
@option(
    "--health-path",
    metavar="PATH",
    help="Health check path; must return 2xx or 3xx.  [default: / with anything but 5xx]",
)
@option(
    "--drain",
    "drain_s",
    type=WholeDuration(0, 3_600),
    help="How long a stopping task may finish its requests.  [default: 30]",
)
@option("--sticky/--no-sticky", default=None, help="Enable sticky sessions.")
@option("--remove", is_flag=True, help="Remove this route.")
@option("--wait", is_flag=True, help="Wait until the port is served and a task is healthy.")
def expose(target: AnyTarget, cluster_name: str, ports: tuple[int, ...], **options: Any) -> None:
    """Put a service behind the load balancers.

    The first time, a rolling deployment replaces its tasks, unless that would stop one before its successor
    runs. The old ones serve meanwhile.
    """
    if not (ports or options["https"]):
        raise misuse("Missing option '--port'.")
    routes = routes_of(options | {"certificate": ()} if options["remove"] else options)
    rows: dict[int, list[Json]] = {}
    for port, route in product(dict.fromkeys(ports or [https_port()]), routes):
        waits = options["wait"] and (route is routes[-1] or options["https"])
        params = {"cluster": cluster_name, **options, **route, "port": port, "wait": waits}
        try:
            result = call(target, "synod", "ExposeService", params, waits=waits)
        except Exception:
            if rows:
                warn(
                    f"stopped at {route['host'] or '*'}:{port}{route['path'] or ''}; earlier routes are done"
                )
            raise
        rows[port] = result["routes"]
    _show(result | {"routes": [*chain(*rows.values())]}, target.as_json)


@click.group(epilog=examples("synod lb list", "synod lb forget edge-2"))
def lb() -> None:
    """List routes and load balancers."""


@lb.command("list", epilog=examples("synod lb list --json | jq '.routes'"))
@target_or_key_options
def list_(target: AnyTarget) -> None:
    """List routes, and the balancers that serve them."""
    _show(call(target, "synod", "ListRoutes", {}), target.as_json)


@lb.command(
    epilog=examples(
        "synod lb acme --contact ops@shop.example",
        "synod lb acme --directory https://ca.internal/acme/directory --root ca.pem",
    )
)
@target_or_key_options
@option("--directory", metavar="URL", help="The CA's ACME directory; '' is Let's Encrypt, as at first.")
@option(
    "--root",
    type=click.File("rb"),
    help="PEM certificate by which to trust that --directory.  [default: the public CAs]",
)
@option(
    "--contact", metavar="EMAIL", help="For CAs that want one. Let's Encrypt sends no mail: watch the alarm."
)
@option("--http-port", type=PORT, help="Port at which the CA's challenges arrive; at first 80.")
def acme(target: AnyTarget, root: IO[bytes] | None, **given: Any) -> None:
    """Show the certificates of --https, and set their CA.

    After a change, failed orders are tried again at once. Another CA issues all certificates anew.
    """
    with validating("--root"):
        pem = root and decode_text(root.read(ROOT_READ_BYTES_MAX))
    result = call(target, "synod", "ConfigureAcme", {**given, "root": pem})
    if target.as_json:
        emit_json(result)
        return
    table(("directory", "contact", "http port"), [itemgetter("directory", "contact", "http_port")(result)])
    rows = [
        (row["host"], _day(row["expires_at"]), _day(row["order_at"]), row["cause"])
        for row in result["certificates"]
    ]
    next_table(("host", "expires", "next order", "problem"), rows)


def _day(seconds: float | None) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(seconds)) if seconds else ""


@lb.command(epilog=examples("synod lb forget edge-2"))
@target_options
@click.argument("name")
def forget(target: Target, name: str) -> None:
    """Deregister a balancer that is permanently gone.

    Stopping tasks no longer wait for it, and its targets' ports are reused. Make sure that its HAProxy is
    gone too, or it would keep sending requests to those ports.
    """

    async def run(journal: Journal) -> None:
        async with open_feed(journal, target) as feed:
            if name in feed.state.balancer_processes:
                raise rejected(f"balancer {name} is running")
            if name not in feed.state.holds:
                raise rejected(
                    f"no balancer {name} holds anything{near(name, feed.state.holds)}", "See `synod lb list`."
                )
            for offer in releases(feed.state, name):
                await feed.reached(await journal.offer(offer))

    with_journal(target, run)
    _show(call(target, "synod", "ListRoutes", {}), target.as_json)


def _show(result: Json, as_json: bool) -> None:
    if as_json:
        emit_json(result)
        return
    routes, balancers = result["routes"], result["balancers"]
    for route in routes:
        route["targets"] = ", ".join(f"{count} {health}" for health, count in route["targets"].items())
    columns = ("port", "protocol", "requests", "target group", "targets", "health", "reason")
    table(columns, [tuple(row.values()) for row in routes])
    cells = itemgetter("name", "health", "at", "holds", "trouble")
    next_table(("balancer", "state", "address", "holds", "reason"), map(cells, balancers))
