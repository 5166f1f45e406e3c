"""``synod events``: what happens to tasks, instances, services and deployments."""

from __future__ import annotations

import contextlib
import datetime
import json
from typing import TYPE_CHECKING, Any

import click

from api.core.settings import ACCOUNT_DEFAULT, REGION_DEFAULT
from api.stream.event import Event, Filter, Position, Type
from journal.text import printable
from synod.cli.common import Target, examples, print_from, target_options, until_interrupted
from synod.cli.doubts import warn_unknown, warn_unknown_cluster
from synod.cli.failures import misuse
from synod.cli.tasks import open_feed

if TYPE_CHECKING:
    from cluster.state import ClusterState
    from journal.client import Journal


@click.command(
    epilog=examples(
        "synod events                               the last hour",
        "synod events -f --service web              from now on, until Ctrl-C",
        "synod events --since 2d --type deployment",
        "synod events --after 0 --json | jq .detail",
    )
)
@target_options
@click.option("--follow", "-f", is_flag=True, help="Go on until Ctrl-C.")
@click.option("--since", metavar="TIME", help="10m, 2h, or 2026-01-31T12:00.  [default: 1h; with -f: now]")
@click.option("--after", metavar="POSITION", help="Start after this revision, or this event's position.")
@click.option("--service", default="", metavar="NAME", help="Only this service and its tasks.")
@click.option(
    "--type", "types", multiple=True, type=click.Choice([*map(str, Type)]), help="Only these; repeatable."
)
@click.option("--cluster-name", default="", metavar="NAME", help="Only this cluster.  [default: all]")
@click.option("--region", default=REGION_DEFAULT, show_default=True, help="In the ARNs of --json.")
@click.option("--account", default=ACCOUNT_DEFAULT, show_default=True, help="In the ARNs of --json.")
def events(
    target: Target,
    follow: bool,
    since: str | None,
    after: str | None,
    service: str,
    types: tuple[str, ...],
    cluster_name: str,
    region: str,
    account: str,
) -> None:
    """Show what happens to tasks, instances, services and deployments.

    With --json each line is an event as EventBridge has it.
    """
    from api.ecs.arns import EcsArns
    from api.stream.reading import read_after
    from synod.cli.merged_logs import since_ms

    if since is not None and after is not None:
        raise misuse("--since and --after exclude each other")
    try:
        given = None if after is None else Position.read(after)
    except ValueError as error:
        raise misuse(f"--after: {error}") from None
    time_ms = since_ms(since) if since is not None else None if follow else since_ms("1h")
    wanted = Filter(types=frozenset(map(Type, types)), cluster=cluster_name, service=service)

    async def show(journal: Journal) -> None:
        if cluster_name or service:
            async with open_feed(journal, target) as feed:
                _warn_unknown(feed.state, cluster_name, service)
        start = given or await _start(journal, time_ms)
        end = await journal.revision()
        async with read_after(journal, start.complete, EcsArns(region, account)) as reading:
            while follow or reading.revision < end:
                for event in (event for _, found in await reading.step() for event in found):
                    if event.position > start and wanted.passes(event):
                        click.echo(event.json.decode() if target.as_json else line(event))

    with until_interrupted() if follow else contextlib.nullcontext():
        print_from(target, show)


def _warn_unknown(state: ClusterState, cluster_name: str, service: str) -> None:
    if cluster_name:
        warn_unknown_cluster(state, cluster_name)
    if service:
        clusters = [cluster_name] if cluster_name else state.clusters
        warn_unknown("service", service, [view.name for each in clusters for view in state.services(each)])


async def _start(journal: Journal, time_ms: int | None) -> Position:
    from api.stream.reading import earliest, revision_before

    if time_ms is None:
        return Position(await journal.revision())
    revision = await revision_before(journal, time_ms)
    if 0 < revision == await earliest(journal):
        click.echo(f"The history up to revision {revision} is compacted.", err=True)
    return Position(revision)


def line(event: Event) -> str:
    """Return an event for people."""
    when = datetime.datetime.fromtimestamp(event.time_ms / 1000).strftime("%Y-%m-%d %H:%M:%S")
    name = event.resource.rpartition("/")[2]
    name = name[:8] if event.type in (Type.TASK, Type.INSTANCE) else name
    subject = f"{event.cluster}/{name}" if event.cluster else name
    said = _summary(event.type, json.loads(event.json, parse_int=str))
    return printable(f"{when}  {event.type:<10}  {subject:<16}  {said}")


def _summary(kind: Type, envelope: dict[str, Any]) -> str:
    detail = envelope["detail"]
    match kind:
        case Type.TASK:
            return _task(detail)
        case Type.INSTANCE:
            left = {one["name"]: one["integerValue"] for one in detail["remainingResources"]}
            agent = "connected" if detail["agentConnected"] else "disconnected"
            return f"{detail['status']}, {agent}; free: {left.get('CPU', 0)} cpu, {left.get('MEMORY', 0)} MiB"
        case Type.SERVICE | Type.DEPLOYMENT:
            return f"{detail['eventType']} {detail.get('message') or detail['reason']}"
    return f"{envelope['source']}: {envelope['detail-type']}"


def _task(detail: dict[str, Any]) -> str:
    status = detail["lastStatus"]
    is_stopping = detail["desiredStatus"] == "STOPPED" and status != "STOPPED"
    parts = [f"{'STOPPING' if is_stopping else status} {detail['taskDefinitionArn'].rpartition('/')[2]}"]
    if detail["healthStatus"] != "UNKNOWN":
        parts.append(detail["healthStatus"].lower())
    if detail.get("connectivity") == "DISCONNECTED":
        parts.append("its instance is disconnected")
    parts += [
        f"{one['name']} exited with {one['exitCode']}" for one in detail["containers"] if "exitCode" in one
    ]
    return "; ".join(filter(None, (*parts, detail.get("stoppedReason"))))
