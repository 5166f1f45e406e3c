"""``synod plan``: what a run would do, without doing it."""

from __future__ import annotations

import random
from collections import Counter
from typing import TYPE_CHECKING, Any

import click

from synod.cli.common import Target, examples, target_options
from synod.cli.failures import DONE, REJECTED, misuse
from synod.cli.output import emit_json, table
from synod.cli.tasks import (
    SHOWN_INSTANCE,
    cluster_name_option,
    constraint_option,
    numbers,
    pairs,
    strategy_option,
)

if TYPE_CHECKING:
    from api.commands.session import Session
    from cluster.feasible import Need
    from cluster.state import ClusterState
    from schedulers.dry_run import DryRun

REASONS_SHOWN_MAX = 20


@click.command(
    epilog=examples(
        "synod plan --cpu 512 --memory 256 --count 5",
        "synod plan web:3 --count 6 --strategy spread:attribute:ecs.availability-zone",
        "synod plan web --constraint 'attribute:rack in [a,b]' --json | jq .changes",
    )
)
@target_options
@click.argument("definition", required=False, metavar="[FAMILY[:REVISION]]")
@click.option("--cpu", type=click.IntRange(0), help="CPU units per task; 1024 is one core.")
@click.option("--memory", type=click.IntRange(0), help="Memory per task, in MiB.")
@click.option(
    "--count", type=click.IntRange(1, 10_000), default=1, show_default=True, help="Number of tasks."
)
@click.option(
    "--port", "ports", type=click.IntRange(1, 65_535), multiple=True, help="Required host port; repeatable."
)
@click.option(
    "--resource", multiple=True, metavar="NAME=NUMBER", help="Required custom resource; repeatable."
)
@click.option(
    "--attributes", multiple=True, metavar="NAME=VALUE", help="Required instance attribute; repeatable."
)
@strategy_option
@constraint_option
@click.option(
    "--group", default="", help="Task group for spread and distinctInstance.  [default: family:FAMILY]"
)
@click.option(
    "--seed", type=int, default=0, show_default=True, help="Random seed for ties between instances."
)
@cluster_name_option
def plan(target: Target, definition: str | None, cluster_name: str, **options: Any) -> int:
    """Preview where tasks would be placed.

    The tasks are those of a registered task definition, or are described by --cpu, --memory and --port. For
    tasks that do not fit, it shows each instance's reasons and the smallest change that would fit one more.
    Exit code 2 if some do not fit.
    """
    from synod.cli.in_process import with_session

    async def show(session: Session) -> int:
        await session.warn_unknown_cluster(cluster_name)
        return _plan(target, (await session.feed()).state, definition, cluster_name, options)

    return with_session(target, show)


def _plan(
    target: Target, state: ClusterState, definition: str | None, cluster: str, options: dict[str, Any]
) -> int:
    from api.commands.tasks import placement_of
    from cluster.query import QueryInvalid
    from schedulers.dry_run import dry_run
    from schedulers.placement import Request, StrategyInvalid

    try:
        strategy, constraints = placement_of(options["strategy"], options["constraints"])
        need = _need(state, definition, constraints, options)
        request = Request(cluster=cluster, need=need, count=options["count"], strategy=strategy)
        done = dry_run(state, request, random.Random(options["seed"]))
    except (StrategyInvalid, QueryInvalid) as error:
        raise misuse(str(error)) from None
    if target.as_json:
        emit_json(_as_json(done))
    else:
        _show(done)
    return REJECTED if done.plan.unplaced else DONE


def _need(state: ClusterState, definition: str | None, constraints: Any, options: dict[str, Any]) -> Need:
    """Return what a task needs. Raises ``CommandFailed``."""
    from cluster.feasible import Need, need_of
    from cluster.keys import NameInvalid, check_definition
    from cluster.records import Claim

    attributes = pairs(options["attributes"], "--attributes")
    if definition is None:
        claim = Claim(
            cpu=options["cpu"] or 0,
            memory=options["memory"] or 0,
            ports=tuple(sorted(set(options["ports"]))),
            resources=numbers(options["resource"], "--resource"),
        )
        return Need(claim=claim, group=options["group"], constraints=constraints, attributes=attributes)
    if options["cpu"] is not None or options["memory"] is not None or options["ports"] or options["resource"]:
        raise misuse(
            f"task definition {definition} sets its own resources: omit --cpu, --memory, --port and "
            "--resource"
        )
    try:
        found = state.definition(check_definition(definition))
    except NameInvalid as error:
        raise misuse(str(error)) from None
    if found is None:
        raise misuse(f"there is no ACTIVE task definition {definition}")
    return need_of(found.record, group=options["group"], constraints=constraints, attributes=attributes)


def _show(done: DryRun) -> None:
    made = done.plan
    if made.placements:
        placed = Counter(made.placements)
        rows = [(instance, placed[instance]) for instance in dict.fromkeys(made.placements)]
        table(("instance", "tasks"), rows, right=("tasks",))
    if not made.unplaced:
        return
    tasks = "task" if made.unplaced == 1 else "tasks"
    click.echo(f"{made.unplaced} {tasks} without a place, at revision {made.at}:")
    for instance, refusals in list(done.refusals.items())[:REASONS_SHOWN_MAX]:
        click.echo(f"  instance {instance[:SHOWN_INSTANCE]} {'; '.join(one.reason for one in refusals)}")
    if len(done.refusals) > REASONS_SHOWN_MAX:
        click.echo(f"  … and {len(done.refusals) - REASONS_SHOWN_MAX} more instances (all with --json)")
    if not done.refusals:
        click.echo("  the cluster has no container instances")
    click.echo("One more would fit with any of these, smallest first:")
    for change in done.changes:
        click.echo(f"  {change}")


def _as_json(done: DryRun) -> dict[str, Any]:
    made = done.plan
    return {
        "revision": made.at,
        "placements": list(made.placements),
        "unplaced": made.unplaced,
        "refused": {
            instance: [{"code": one.code, "reason": one.reason} for one in refusals]
            for instance, refusals in done.refusals.items()
        },
        "changes": [
            {
                "change": str(change),
                "needs": list(change.needs),
                "instances": list(change.instances),
                "zones": list(change.zones),
            }
            for change in done.changes
        ],
    }
