"""``synod cron``: what runs at given times."""

from __future__ import annotations

import datetime
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from synod.cli.common import Target, examples, target_options, with_journal
from synod.cli.doubts import warn_no_scheduler, warn_unknown_cluster
from synod.cli.failures import FAILED, CommandFailed, misuse
from synod.cli.output import emit_json, table
from synod.cli.tasks import cluster_name_option, open_feed, pairs

if TYPE_CHECKING:
    from cluster.feed import ClusterFeed
    from cluster.records import Schedule
    from cluster.state import ScheduleView
    from journal.client import Journal
    from journal.offers import Offer

OVERLAPS = ("allow", "forbid", "replace")
CHANGES_MAX = 10
DEADLINE_S_MAX = 366 * 86_400


@click.group(epilog=examples('synod cron add "0 3 * * *" -- ./backup.sh', "synod cron list"))
def cron() -> None:
    """Run tasks at given times.

    A run that is due is queued, and waits there until there is room for it. Each happens once, however
    many schedulers there are, and none is lost while they are away.
    """


@cron.command(
    epilog=examples(
        'synod cron add "0 3 * * *" --timezone Europe/Berlin -- ./backup.sh',
        'synod cron add "rate(5 minutes)" --name probe --overlap forbid -- ./probe.sh',
        'synod cron add "cron(0 18 ? * MON-FRI *)" --definition report',
        'synod cron add "at(2030-01-31T03:00:00)" -- ./once.sh',
    )
)
@target_options
@click.argument("expression")
@click.argument("command", nargs=-1)
@click.option("--name", default="", help="The schedule's name.  [default: after the command]")
@click.option("--definition", default="", help="A task definition, in place of a command: FAMILY[:REVISION].")
@click.option("--timezone", default="UTC", show_default=True, metavar="ZONE", help="Such as Europe/Berlin.")
@click.option(
    "--overlap",
    type=click.Choice(OVERLAPS),
    default="allow",
    show_default=True,
    help="When the last run still goes: let both run, skip the new one, or stop the old one.",
)
@click.option(
    "--deadline",
    type=click.IntRange(0, DEADLINE_S_MAX),
    default=3600,
    show_default=True,
    metavar="SECONDS",
    help="Start what was due while no scheduler ran, if it is not later than this; else list it as missed.",
)
@click.option("--count", type=click.IntRange(1, 200), default=1, show_default=True, help="Tasks a run.")
@click.option("--cpu", type=click.IntRange(1), default=128, show_default=True, help="1024 is one core.")
@click.option("--memory", type=click.IntRange(1), default=64, show_default=True, help="MiB.")
@click.option("--env", multiple=True, metavar="NAME=VALUE", help="A variable for the command; repeatable.")
@cluster_name_option
def add(
    target: Target,
    expression: str,
    command: tuple[str, ...],
    name: str,
    definition: str,
    env: tuple[str, ...],
    cluster_name: str,
    **how: Any,
) -> None:
    """Run COMMAND whenever EXPRESSION is due; again with the same --name, it is changed.

    EXPRESSION: five fields as in crontab, or AWS's rate(…), cron(…) and at(…).
    """
    from cluster import keys
    from cluster.ops import find_cluster, find_definition
    from cluster.records import Overlap, QueuedRun, Schedule
    from schedulers.run_task import define_command, family_of_command
    from schedulers.schedule.decide import check_due
    from schedulers.schedule.zones import zone_of

    if bool(command) is bool(definition):
        raise misuse("say what to run: a command behind --, or --definition")
    for option in ("env", "cpu", "memory") if definition else ():
        if click.get_current_context().get_parameter_source(option) is not ParameterSource.DEFAULT:
            raise misuse(f"--{option} is for a command: a task definition has its own")
    is_named, now = bool(name), time.time()
    name = name or (family_of_command(command) if command else definition.partition(":")[0])
    wanted = Schedule(
        expression=expression,
        timezone=how["timezone"],
        run=QueuedRun(task_definition=definition, count=how["count"], started_by=f"schedule/{name}"),
        overlap=Overlap[how["overlap"].upper()],
        starting_deadline=how["deadline"],
        delete_after=expression.startswith("at("),
        created_at=now,
        changed_at=now,
    )
    try:
        keys.check_name(name, "schedule")
        check_due(wanted, zone_of)
    except ValueError as error:
        raise misuse(str(error)) from None

    async def put(journal: Journal, feed: ClusterFeed) -> None:
        find_cluster(feed.state, cluster_name)
        what = definition
        try:
            if command:
                size = {"cpu": how["cpu"], "memory": how["memory"]}
                known = await define_command(
                    journal, feed, command, wall=time.time, environment=pairs(env, "--env"), **size
                )
                what = known.name
            elif find_definition(feed.state, definition).status != "ACTIVE":
                raise CommandFailed(f"task definition {definition} is not ACTIVE: it starts no tasks")
        except ValueError as error:
            raise misuse(str(error)) from None
        assert wanted.run is not None
        made = replace(wanted, run=replace(wanted.run, task_definition=what))
        change = partial(_put, feed, cluster_name, name, made, is_named)
        view = await _changed(journal, feed, cluster_name, name, change)
        assert view is not None
        await warn_no_scheduler(journal)
        due = _due_text(view)
        if target.as_json:
            emit_json(_row(view))
        else:
            click.echo(f"schedule {name}: next at {due}" if due else f"schedule {name} is due now")

    _with_feed(target, put)


def _put(
    feed: ClusterFeed, cluster_name: str, name: str, made: Schedule, is_named: bool, view: ScheduleView | None
) -> Offer:
    """Return the offer that adds a schedule, or changes one that was meant."""
    from cluster import offers
    from cluster.records.schedules import SCHEDULES_MAX
    from journal.types import Revision

    if view is None or view.desired is None:
        if feed.state.schedule_count(cluster_name) >= SCHEDULES_MAX:
            raise CommandFailed(f"a cluster has at most {SCHEDULES_MAX} schedules", code=FAILED)
        return offers.put_schedule(cluster_name, name, made, Revision(0))
    made = made.following(view.schedule)
    if view.schedule.origin:
        raise CommandFailed(f"schedule {name} is EventBridge Scheduler's: use UpdateSchedule", code=FAILED)
    if not is_named and made != view.schedule:
        hint = f"Give this one another --name, or change that one with --name {name}."
        raise CommandFailed(f"there is a schedule {name} already", code=FAILED, hint=hint)
    return offers.put_schedule(cluster_name, name, made, view.desired.revision)


@cron.command("list", epilog=examples("synod cron list", "synod cron list --json | jq '.schedules[].next'"))
@target_options
@cluster_name_option
def list_schedules(target: Target, cluster_name: str) -> None:
    """List schedules: when each is due next, and what became of its last run."""

    async def show(_journal: Journal, feed: ClusterFeed) -> None:
        warn_unknown_cluster(feed.state, cluster_name)
        rows = [_row(view, feed) for view in feed.state.schedules(cluster_name).values()]
        if target.as_json:
            emit_json({"cluster": cluster_name, "revision": feed.state.revision, "schedules": rows})
            return
        rows = [row | {"next": "paused"} if row["paused"] else row for row in rows]
        columns = ("name", "expression", "timezone", "runs", "next", "last", "became", "why")
        table(columns, [[row[column] for column in columns] for row in rows])

    _with_feed(target, show)


@cron.command(epilog=examples("synod cron runs backup"))
@target_options
@click.argument("name")
@cluster_name_option
def runs(target: Target, name: str, cluster_name: str) -> None:
    """List the last runs of a schedule, the newest first: those that were missed, too."""

    async def show(_journal: Journal, feed: ClusterFeed) -> None:
        view = _find(feed, cluster_name, name)
        rows = [
            {
                "due": _time(view, at.record.due_at),
                **dict(zip(("state", "why"), _became(feed, view, run), strict=True)),
            }
            for run, at in reversed(view.runs.items())
        ]
        if target.as_json:
            emit_json({"schedule": name, "runs": rows})
        else:
            table(("due", "state", "why"), [tuple(row.values()) for row in rows])

    _with_feed(target, show)


@cron.command("rm", epilog=examples("synod cron rm backup        what it has started goes on"))
@target_options
@click.argument("name")
@cluster_name_option
def remove(target: Target, name: str, cluster_name: str) -> None:
    """Delete a schedule."""
    from cluster import offers

    async def delete(journal: Journal, feed: ClusterFeed) -> None:
        _find(feed, cluster_name, name)
        await _changed(
            journal, feed, cluster_name, name, lambda view: offers.delete_schedule(view) if view else None
        )
        if target.as_json:
            emit_json({"removed": name})
        else:
            click.echo(f"schedule {name} is deleted")

    _with_feed(target, delete)


@cron.command(epilog=examples("synod cron pause backup"))
@target_options
@click.argument("name")
@cluster_name_option
def pause(target: Target, name: str, cluster_name: str) -> None:
    """Start no more runs of a schedule, until `synod cron resume`."""
    _switch(target, name, cluster_name, enabled=False)


@cron.command(epilog=examples("synod cron resume backup"))
@target_options
@click.argument("name")
@cluster_name_option
def resume(target: Target, name: str, cluster_name: str) -> None:
    """Start runs of a paused schedule again, from the next one that is due."""
    _switch(target, name, cluster_name, enabled=True)


def _switch(target: Target, name: str, cluster_name: str, *, enabled: bool) -> None:
    from cluster import offers

    def change(view: ScheduleView | None) -> Offer | None:
        if view is None or view.desired is None:
            raise CommandFailed(f"schedule {name} was deleted meanwhile")
        if view.schedule.enabled is enabled:
            return None
        changed = replace(view.schedule, enabled=enabled, changed_at=time.time()).following(view.schedule)
        return offers.put_schedule(cluster_name, name, changed, view.desired.revision)

    async def switch(journal: Journal, feed: ClusterFeed) -> None:
        is_changed = _find(feed, cluster_name, name).schedule.enabled is not enabled
        await _changed(journal, feed, cluster_name, name, change)
        if enabled:
            await warn_no_scheduler(journal)
        if target.as_json:
            emit_json({"name": name, "paused": not enabled, "changed": is_changed})
        elif is_changed:
            click.echo(f"schedule {name} is {'resumed' if enabled else 'paused'}")
        else:
            click.echo(f"schedule {name} {'was not paused' if enabled else 'was paused already'}")

    _with_feed(target, switch)


def _with_feed(target: Target, use: Callable[[Journal, ClusterFeed], Awaitable[None]]) -> None:
    async def main(journal: Journal) -> None:
        async with open_feed(journal, target) as feed:
            await use(journal, feed)

    with_journal(target, main)


async def _changed(
    journal: Journal,
    feed: ClusterFeed,
    cluster_name: str,
    name: str,
    change: Callable[[ScheduleView | None], Offer | None],
) -> ScheduleView | None:
    """Offer what ``change`` makes of a schedule, again where somebody was faster; return what there is."""
    from journal.client import OfferRejected

    for _ in range(CHANGES_MAX):
        offer = change(feed.state.schedule(cluster_name, name))
        if offer is None:
            break
        try:
            await feed.reached(await journal.offer(offer))
            break
        except OfferRejected:
            await feed.reached(await journal.revision())
    else:
        raise CommandFailed(f"schedule {name} is not changed: others keep changing it", code=FAILED)
    return feed.state.schedule(cluster_name, name)


def _find(feed: ClusterFeed, cluster_name: str, name: str) -> ScheduleView:
    from cluster.ops import near

    view = feed.state.schedule(cluster_name, name)
    if view is None:
        others = near(name, feed.state.schedules(cluster_name))
        hint = "`synod cron list` has them all."
        raise CommandFailed(f"cluster {cluster_name} has no schedule {name}{others}", hint=hint)
    return view


def _row(view: ScheduleView, feed: ClusterFeed | None = None) -> dict[str, Any]:
    last = view.runs.keys()[-1] if view.runs else ""
    became, why = _became(feed, view, last) if last and feed else ("", "")
    if feed and view.progress and became == "SKIPPED":  # perhaps for one that still waits
        earlier = (_became(feed, view, run) for run in view.progress.record.open if run in view.runs)
        why = next((f"{why}, and waits: {reason}" for state, reason in earlier if state == "WAITING"), why)
    return {
        "name": view.name,
        "expression": view.schedule.expression,
        "timezone": view.schedule.timezone,
        "runs": view.schedule.target,
        "next": _due_text(view),
        "paused": not view.schedule.enabled,
        "last": _time(view, view.runs[last].record.due_at) if last else "",
        "became": became,
        "why": why,
        "missed": view.progress.record.missed if view.progress else 0,
    }


def _became(feed: ClusterFeed, view: ScheduleView, name: str) -> tuple[str, str]:
    """Return what became of a run, or why it waits."""
    from schedulers.queue.reconcile import why_waiting

    run = view.runs[name].record
    if reasons := why_waiting(feed.state, view.cluster, [run.queued]):
        return "WAITING", reasons[run.queued]
    return str(run.state), run.reason


def _due_text(view: ScheduleView) -> str:
    from schedulers.schedule.decide import next_due
    from schedulers.schedule.fields import ExpressionInvalid
    from schedulers.schedule.zones import zone_of

    try:
        due_at = next_due(view, zone_of)
    except ExpressionInvalid as error:
        return str(error)
    return _time(view, due_at) if due_at is not None else ""


def _time(view: ScheduleView, moment: float) -> str:
    """Return a time as the schedule's clocks show it."""
    from schedulers.schedule.fields import ExpressionInvalid
    from schedulers.schedule.zones import zone_of

    try:
        zone = zone_of(view.schedule.timezone)
    except ExpressionInvalid:
        zone = datetime.UTC
    return datetime.datetime.fromtimestamp(moment, zone).isoformat(" ", "seconds")
