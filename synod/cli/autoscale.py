"""``synod service autoscale``."""

import math
from typing import Any

import click

from synod.cli import completing
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import misuse
from synod.cli.options import TIME, Decorator, examples, option, parse_pairs
from synod.cli.output import clock, emit, next_table

ACTIVITIES_SHOWN = 10


def _positive(_context: click.Context, _option: click.Parameter, value: float | None) -> float | None:
    if value is not None and not 0 < value < math.inf:
        raise click.BadParameter(f"expected a number above 0, got {value:g}")
    return value


def _pairs(_context: click.Context, _option: click.Parameter, given: tuple[str, ...]) -> Json | None:
    if "" in (pairs := parse_pairs(given)).values():
        raise click.BadParameter("expected NAME=VALUE, got an empty value")
    return pairs or None


def percent(text: str) -> float:
    return float(text.removesuffix("%"))


def _target(name: str, metavar: str, text: str) -> Decorator:
    return option(
        name, type=percent if metavar == "PERCENT" else float, callback=_positive, metavar=metavar, help=text
    )


@click.command(
    epilog=examples(
        "synod service autoscale web --min 2 --max 20 --cpu 60",
        "synod service autoscale web --min 0 --max 20 --requests 50",
        "synod service autoscale worker --min 0 --max 10 --queue mail --per-task 20",
        "synod service autoscale render --min 0 --max 8 --metric studio/Frames --per-task 100",
        "synod service autoscale web             show its policies and latest decisions",
        "synod service autoscale web --off",
    )
)
@click.argument("name", shell_complete=completing.services)
@option("--min", "minimum", type=click.IntRange(0), metavar="N", help="Fewest tasks.  [default: 1]")
@option("--max", "maximum", type=click.IntRange(0), metavar="N", help="Most tasks; required the first time.")
@_target("--cpu", "PERCENT", "Target CPU use, of what a task reserves.")
@_target("--memory", "PERCENT", "Target memory use, of what a task reserves.")
@_target("--requests", "N", "Target requests per second and task, at the load balancer.")
@option("--queue", metavar="NAME", help="Follow the messages that wait in this SQS queue or are in flight.")
@option("--metric", metavar="NAMESPACE/NAME", help="Follow a metric that counts work: see `synod metric`.")
@option(
    "--dimension",
    "dimensions",
    multiple=True,
    callback=_pairs,
    metavar="NAME=VALUE",
    help="Of --metric; repeatable.",
)
@_target("--per-task", "N", "How much of --queue or --metric one task takes.  [default: 1]")
@option(
    "--scale-in-after",
    "scale_in_after_s",
    type=TIME,
    help="How long the load must stay low before tasks are removed.  "
    "[default: 5m; 30m after a scale-in that was soon undone]",
)
@option(
    "--warm-up",
    "warm_up_s",
    type=TIME,
    help="How long a new task's CPU and memory are not measured.  [default: 10s]",
)
@option(
    "--policy-rm", "removed", multiple=True, metavar="NAME", help="Delete a policy, such as cpu; repeatable."
)
@option("--off", is_flag=True, help="Delete the bounds, policies and scheduled actions; the count stays.")
@workload_options
def autoscale(target: AnyTarget, name: str, off: bool, cluster_name: str, **given: Any) -> None:
    """Scale a service with its load.

    Whatever is not named stays as it is. Of several policies, the one that needs the most tasks wins.
    Without options, shows how the service scales, and why it last did.
    """
    changes = {key: value for key, value in given.items() if value not in (None, ())}
    if off and changes:
        raise misuse("--off takes no other option")
    operation = "DeleteAutoscaling" if off else "PutAutoscaling" if changes else "DescribeService"
    scaling = call(target, "synod", operation, {"cluster": cluster_name, "name": name, **changes}).get(
        "scaling"
    )
    document = {"cluster": cluster_name, "service": name, "scaling": scaling}
    emit(target.as_json, document, f"service {name} {summary(scaling) if scaling else 'does not scale'}")
    if scaling and not target.as_json:
        show_policies(scaling)
        if rows := scaling["activities"][:ACTIVITIES_SHOWN]:
            cells = [(clock(it["at"]), it["before"], it["after"], it["cause"]) for it in rows]
            next_table(("time", "from", "to", "cause"), cells, right=("from", "to"))


def summary(scaling: Json) -> str:
    suspended = f"; suspended: {', '.join(scaling['suspended'])}" if scaling["suspended"] else ""
    return f"scales between {scaling['minimum']} and {scaling['maximum']} tasks{suspended}"


def show_policies(scaling: Json) -> None:
    if rows := [(it["name"], it["rule"]) for it in (*scaling["policies"], *scaling["actions"])]:
        next_table(("policy", "rule"), rows)
