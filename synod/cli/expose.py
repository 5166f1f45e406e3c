"""``synod expose`` and ``synod lb``: have requests reach a service, and see where they go."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import click

from synod.cli.common import Target, examples, target_options, with_journal
from synod.cli.console import open_console
from synod.cli.doubts import warn_no_scheduler
from synod.cli.failures import FAILED, REJECTED, CommandFailed, misuse
from synod.cli.output import emit_json, table
from synod.cli.tasks import cluster_name_option, open_feed

if TYPE_CHECKING:
    from api.ecs.calls import Call
    from cluster.state import ClusterState
    from journal.client import Journal

NO_BALANCER = "No balancer is running: start one with `synod up --balancer` or `synod balancer`."


@click.command(
    epilog=examples(
        "synod expose web --port 8080 --wait",
        "synod expose shop --port 443 --host shop.example --certificate shop-tls",
        "synod expose api --port 8080 --path '/api/*' --health-path /healthz",
        "synod expose db --port 5432 --tcp",
        "synod expose orders --port 50051 --grpc --health-path /grpc.health.v1.Health/Check",
        "synod expose web --port 8080 --remove",
    )
)
@target_options
@click.argument("name", metavar="SERVICE")
@click.option("--port", type=click.IntRange(1, 65_535), required=True, help="Where the balancers listen.")
@click.option("--host", help="Only requests for this host; * and ? are wildcards.")
@click.option("--path", help="Only requests for this path; * and ? are wildcards.")
@click.option("--container-port", type=click.IntRange(1, 65_535), help="Needed if the task has several.")
@click.option("--tcp", is_flag=True, help="Forward connections instead of HTTP requests.")
@click.option("--grpc", is_flag=True, help="The service speaks gRPC. --health-path is then a method to call.")
@click.option("--certificate", metavar="SECRET", help="Serve TLS with the PEM certificate and key in it.")
@click.option(
    "--health-path", metavar="PATH", help="Must answer 2xx or 3xx.  [default: / with anything but 5xx]"
)
@click.option(
    "--drain",
    "drain_s",
    type=click.IntRange(0, 3_600),
    metavar="SECONDS",
    help="How long a stopping task may finish its requests.  [default: 30]",
)
@click.option("--sticky/--no-sticky", default=None, help="Keep each client with one task.")
@click.option("--remove", is_flag=True, help="Stop sending these requests to the service.")
@click.option("--wait", is_flag=True, help="Return when the port is served and a task is healthy.")
@cluster_name_option
def expose(target: Target, name: str, remove: bool, wait: bool, cluster_name: str, **options: Any) -> None:
    """Put a service behind the load balancers.

    The first time, its tasks are replaced by a rolling deployment; those that run serve meanwhile.
    """
    from cluster.ops import find_service
    from synod.admin import expose as admin

    wish = admin.Exposure(**options)
    if wish.tcp and (wish.host is not None or wish.path is not None):
        raise misuse("--host and --path are for HTTP, not for --tcp")
    if wish.tcp and wish.grpc and wish.health_path is not None:
        raise misuse("--health-path cannot call a gRPC method with --tcp: leave one of them out")
    if wish.path is not None and not wish.path.startswith(("/", "*")):
        raise misuse("--path must begin with / or *")

    async def run(journal: Journal) -> None:
        async with open_console(journal, target, cluster_name) as console:
            view = find_service(console.state, cluster_name, name)

            async def act(call: Call) -> dict[str, Any]:
                group = await (admin.withdraw if remove else admin.expose)(call, view, wish)
                if group and not console.state.balancer_processes:
                    click.echo(NO_BALANCER, err=True)
                await warn_no_scheduler(journal)
                if group and wait:
                    wanted = group if view.service.desired_count else ""
                    await console.until(lambda state: _is_served(state, wish.port, wanted))
                return {}

            await console.do(act)
            _show(console.state, target.as_json, wish.port)

    with_journal(target, run, forever=wait)


def _is_served(state: ClusterState, port: int, group: str) -> bool:
    """Say whether a request would be answered now. Raises ``CommandFailed`` where waiting will not help."""
    from api.elbv2.targets import health_in

    processes = [at.record for at in state.balancer_processes.values()]
    for process in processes:
        if any(why.startswith(f"port {port} ") for why in process.troubles):
            raise CommandFailed("; ".join(process.troubles), code=FAILED)
    health = list(health_in(state, group).values())
    states = {each["State"] for each in health}
    if "unhealthy" in states and "healthy" not in states:
        why = next(each["Description"] for each in health if each["State"] == "unhealthy")
        raise CommandFailed(f"no task is healthy: {why}", code=FAILED, hint="Is --health-path right?")
    return (
        bool(processes) and all(port in one.ports for one in processes) and (not group or "healthy" in states)
    )


@click.group(epilog=examples("synod lb list", "synod lb forget edge-2"))
def lb() -> None:
    """Show the load balancers, and forget those that are gone."""


@lb.command("list", epilog=examples("synod lb list --json | jq '.routes'"))
@target_options
def list_(target: Target) -> None:
    """List where requests go, and the balancers that serve them."""

    async def run(journal: Journal) -> None:
        async with open_feed(journal, target) as feed:
            _show(feed.state, target.as_json)

    with_journal(target, run)


@lb.command(epilog=examples("synod lb forget edge-2"))
@target_options
@click.argument("name")
def forget(target: Target, name: str) -> None:
    """Release what a dead balancer holds: stops no longer wait for it, and its targets' ports are reused.

    Only for one whose HAProxy is gone, too: that would go on sending to those ports.
    """
    from balancer.holds import releases
    from cluster.ops import near

    async def run(journal: Journal) -> None:
        async with open_feed(journal, target) as feed:
            if name in feed.state.balancer_processes:
                raise CommandFailed(f"balancer {name} is running", code=REJECTED)
            if name not in feed.state.holds:
                raise CommandFailed(
                    f"no balancer {name} holds anything{near(name, feed.state.holds)}",
                    code=REJECTED,
                    hint="See `synod lb list`.",
                )
            for offer in releases(feed.state, name):
                await feed.reached(await journal.offer(offer))
            _show(feed.state, target.as_json)

    with_journal(target, run)


def _show(state: ClusterState, as_json: bool, port: int | None = None) -> None:
    routes, balancers = list(_routes(state, port)), list(_balancers(state))
    if as_json:
        emit_json({"routes": routes, "balancers": balancers})
        return
    for route in routes:
        route["targets"] = ", ".join(f"{count} {health}" for health, count in route["targets"].items())
    columns = ("port", "protocol", "requests", "go to", "targets", "health", "reason")
    table(columns, [tuple(row.values()) for row in routes])
    click.echo()
    cells = itemgetter("name", "health", "at", "holds", "trouble")
    table(("balancer", "state", "at", "holds", "trouble"), map(cells, balancers))


def _routes(state: ClusterState, port: int | None) -> Iterator[dict[str, Any]]:
    from api.elbv2.lookup import default_rule
    from api.elbv2.targets import health_in
    from cluster.health import balancer_health
    from cluster.targets import forwarded_to

    for listener in sorted((at.record for at in state.listeners.values()), key=lambda one: one.port):
        for rule in (*listener.rules, default_rule(listener)) if port in (None, listener.port) else ():
            groups = [to.group for action in rule.actions for to in action.forward]
            states = {
                name: Counter(one["State"] for one in health_in(state, name).values()) for name in groups
            }
            weighted = {name: states[name] for name in forwarded_to(rule.actions)}
            health = balancer_health(state, [listener.port], weighted)
            yield {
                "port": listener.port,
                "protocol": listener.protocol,
                "requests": " ".join("|".join(each.values) for each in rule.conditions) or "*",
                "to": " ".join(groups or (str(action.config.get("StatusCode")) for action in rule.actions)),
                "targets": sum(states.values(), Counter[str]()),
                "health": str(health.state),
                "health_reason": health.reason,
            }


def _balancers(state: ClusterState) -> Iterator[dict[str, Any]]:
    from cluster.health import State, balancer_names, process_health

    for name in balancer_names(state):
        at, health = state.balancer_processes.get(name), process_health(state, name)
        yield {
            "name": name,
            "state": str(State.SERVING if health.state is State.DEGRADED else health.state),  # as released
            "at": at.record.address or at.record.host if at else "",
            "holds": len(state.holds.get(name, ())),
            "trouble": health.reason,
            "health": str(health.state),
        }
