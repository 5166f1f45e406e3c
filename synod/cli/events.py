"""``synod events``: what happens to tasks, instances, services, deployments and jobs."""

import json
from typing import Any

import click

from journal.util.text import printable
from synod.api.core.settings import ACCOUNT_DEFAULT, REGION_DEFAULT
from synod.api.stream.event import Position, Type
from synod.cli.api_client import target_or_key_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.common import until_interrupted
from synod.cli.failures import misuse, validating
from synod.cli.options import examples, option, parse_since, since_option
from synod.cli.output import clock
from synod.cli.tasks import mesos_name
from synod.commands import repeated


@click.command(
    epilog=examples(
        "synod events                               the last hour",
        "synod events -f --service web              from now on, until Ctrl-C",
        "synod events --since 2d --type deployment",
        "synod events --after 0 --json | jq .detail",
    )
)
@target_or_key_options
@option("--follow", "-f", is_flag=True, help="Follow new events until Ctrl-C.")
@since_option("[default: 1h; with -f: now]")
@option("--after", metavar="POSITION", help="Start after this revision, or this event's position.")
@option(
    "--service", multiple=True, metavar="NAME", help="Filter by service, including its tasks; repeatable."
)
@option(
    "--type",
    "types",
    multiple=True,
    type=click.Choice([*map(str, Type)]),
    help="Filter by event type; repeatable.",
)
@option("--cluster-name", multiple=True, metavar="NAME", help="Filter by ECS cluster; repeatable.")
@option(
    "--region",
    default=REGION_DEFAULT,
    help="Region in the ARNs of --json. With an access key, the API's applies.",
)
@option(
    "--account",
    default=ACCOUNT_DEFAULT,
    help="Account in the ARNs of --json. With an access key, the API's applies.",
)
def events(
    target: AnyTarget,
    follow: bool,
    since_ms: int | None,
    after: str | None,
    cluster_name: tuple[str, ...],
    **filters: Any,
) -> None:
    """Show events of tasks, instances, services, deployments and jobs.

    With --json, each line is an event in EventBridge's format.
    """
    if since_ms is not None and after is not None:
        raise misuse("--since and --after cannot be combined")
    with validating("--after"):
        Position.read("0" if after is None else after)
    if since_ms is None and not follow:
        since_ms = parse_since("1h")
    names = repeated(cluster=cluster_name, service=filters.pop("service"))
    params = {**names, "after": after, "since_ms": since_ms, "follow": follow, **filters}

    def show(part: Json) -> None:
        for row in part["events"]:
            click.echo(row["json"] if target.as_json else line(row))

    with until_interrupted(follow):
        call(target, "synod", "ListEvents", params, on_part=show, prints=True)


def line(event: Json) -> str:
    """Format an event of ``ListEvents``."""
    when = clock(event["time_ms"] / 1000, "%F %T")
    name = event["resource"].rpartition("/")[2]
    name = event["resource"].partition(":alarm:")[2] if event["type"] == Type.ALARM else name
    name = name[:8] if event["type"] in (Type.TASK, Type.INSTANCE) else name
    subject = f"{event['cluster']}/{name}" if event["cluster"] else name
    said = _summary(event["type"], json.loads(event["json"], parse_int=str))
    return printable(f"{when}  {event['type']:<10}  {subject:<16}  {said}")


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
        case Type.JOB | Type.STEP:
            state = f"{detail.get('step', '')} {detail['state']}".strip()
            tasks = ", ".join(f"{count} {name}" for name, count in detail["tasks"].items() if int(count))
            return "; ".join(filter(None, (state, tasks, detail["reason"])))
        case Type.ALARM:
            return f"{detail['state']['value']}; {detail['state']['reason']}"
        case Type.POOL:
            return f"{detail['decision']} {' '.join(detail['machines'])}; {detail['message']}"
        case Type.BATCH:
            return "; ".join(filter(None, (detail["status"], detail.get("statusReason"))))
    return f"{envelope['source']}: {envelope['detail-type']}"


def _task(detail: dict[str, Any]) -> str:
    status = detail["lastStatus"]
    is_stopping = detail["desiredStatus"] == "STOPPED" and status != "STOPPED"
    mesos = {it["name"].removeprefix("mesos."): it["value"] for it in detail.get("attributes", ())}
    name = mesos_name(mesos) or detail["taskDefinitionArn"].rpartition("/")[2]
    parts = [f"{'STOPPING' if is_stopping else status} {name}"]
    if detail["healthStatus"] != "UNKNOWN":
        parts.append(detail["healthStatus"].lower())
    if detail.get("connectivity") == "DISCONNECTED":
        parts.append("its instance is disconnected")
    parts += [
        f"{one['name']} exited with {one['exitCode']}" for one in detail["containers"] if "exitCode" in one
    ]
    return "; ".join(filter(None, (*parts, detail.get("stoppedReason"))))
