"""``synod plan``: previews where a run's tasks would be placed, without starting them."""

import random
from collections import Counter
from typing import Any

import click

from cluster.fit.feasible import Need, need_of
from cluster.fit.strategies import read_items
from cluster.keys import DEFAULT_CLUSTER, check_definition
from cluster.ops import near
from cluster.records import Claim
from cluster.state import ClusterState
from schedulers.dry_run import DryRun, dry_run
from schedulers.placement import Request
from synod.cli.common import Target, cluster_options, load_state
from synod.cli.failures import DONE, REJECTED, misuse, validating
from synod.cli.options import Size, examples, option, resource_option
from synod.cli.output import emit_json, table, warn
from synod.cli.tasks import SHOWN_INSTANCE, placement_options
from synod.commands.tasks import placement_of

REASONS_SHOWN_MAX = 20


@click.command(
    epilog=examples(
        "synod plan --cpu 512 --memory 256 --count 5",
        "synod plan web:3 --count 6 --strategy spread:attribute:ecs.availability-zone",
        "synod plan web --constraint 'attribute:rack in [a,b]' --json | jq .changes",
    )
)
@cluster_options
@click.argument("definition", required=False, metavar="[FAMILY[:REVISION]]")
@option("--cpu", type=click.IntRange(0), help="CPU units per task; 1024 is one core.")
@option("--memory", type=Size(0), help="Memory per task.")
@resource_option("Required custom resource")
@placement_options
@option("--group", default="", help="Task group for spread and distinctInstance.  [default: family:FAMILY]")
@option("--seed", type=int, default=0, show_default=True, help="Random seed for ties between instances.")
def plan(
    target: Target,
    definition: str | None,
    cluster_name: str,
    count: int,
    strategy: tuple[str, ...],
    seed: int,
    **options: Any,
) -> int:
    """Preview where tasks would be placed.

    The tasks are those of a registered task definition, or are described by --cpu, --memory and --port. For
    tasks that do not fit, it shows each instance's reasons and the smallest change that would fit one more.
    Exit code 2 if some do not fit.
    """
    state = load_state(target)
    if cluster_name not in (DEFAULT_CLUSTER, *state.clusters):
        warn(f"there is no cluster {cluster_name}{near(cluster_name, state.clusters)}")
    with validating():
        strategies, constraints = placement_of(strategy, options.pop("constraints"))
        pools = read_items(options.pop("pools"))
        need = _need(state, definition, constraints=constraints, pools=pools, **options)
        request = Request(cluster=cluster_name, need=need, count=count, strategy=strategies)
        done = dry_run(state, request, random.Random(seed))
    if target.as_json:
        emit_json(_as_json(done))
    else:
        _show(done)
    return REJECTED if done.plan.unplaced else DONE


def _need(
    state: ClusterState,
    definition: str | None,
    cpu: int | None,
    memory: int | None,
    ports: tuple[int, ...],
    resources: dict[str, int],
    **placement: Any,
) -> Need:
    """Return what a task needs. Raises ``CommandFailed`` or ``NameInvalid``."""
    if definition is None:
        claim = Claim(cpu=cpu or 0, memory=memory or 0, ports=tuple(sorted(set(ports))), resources=resources)
        return Need(claim=claim, **placement)
    if cpu is not None or memory is not None or ports or resources:
        raise misuse(f"{definition} sets its own resources: omit --cpu, --memory, --port and --resource")
    found = state.definition(check_definition(definition))
    if found is None:
        raise misuse(f"there is no ACTIVE task definition {definition}")
    return need_of(found.record, **placement)


def _show(done: DryRun) -> None:
    made = done.plan
    if made.placements:
        table(("instance", "tasks"), Counter(made.placements).items(), right=("tasks",))
    if not made.unplaced:
        return
    tasks = "task" if made.unplaced == 1 else "tasks"
    click.echo(f"{made.unplaced} {tasks} cannot be placed, at revision {made.at}:")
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
