"""``synod logs`` and ``synod exec``: read a task's logs or run a command in it, from any machine."""

import string
from collections.abc import Awaitable, Callable
from functools import partial

import click
import trio

from agent.client.attach import run_at, run_in
from agent.client.deletions import Deletions
from agent.client.fallback import has_files
from agent.client.follow import Selection, tasks_of
from agent.client.local_logs import LocalLog
from agent.client.logs import LogsAway
from agent.client.places import Place, TaskElsewhere, definition_of, find_place, only_container
from agent.client.terminal import is_terminal, wanted_here
from agent.logs.lines import has_gap
from cluster.access.exec import exec_refusal
from cluster.feed import ClusterFeed
from cluster.ops import ClusterError, find_task
from cluster.state import ClusterState, TaskView
from journal.client import Journal
from synod.cli import completing
from synod.cli.api_client import KeyTarget, workload_options
from synod.cli.client import AnyTarget
from synod.cli.common import Target, load_state, open_feed, print_from, until_interrupted
from synod.cli.failures import CommandFailed, misuse, rejected, unavailable
from synod.cli.merged_logs import incomplete, print_merged
from synod.cli.options import examples, option, since_option
from synod.cli.output import emit_bytes
from synod.cli.reader import check_read
lazy from synod.cli.by_key import print_logs, run_command

FOLLOW_INTERVAL_S = 0.2


@click.command(
    epilog=examples(
        "synod logs 3f2a91                a prefix of the task's id is enough",
        "synod logs 3f2a91 --follow       until the task has stopped",
        "synod logs 3f2a91 --since 10m --lines 20",
        "synod logs --service web -f      all tasks of a service, as they write",
    )
)
@workload_options
@click.argument("task", required=False, shell_complete=completing.tasks)
@option(
    "--service",
    is_list=True,
    metavar="NAME,…",
    shell_complete=completing.services,
    help="Show all tasks of these services, merged by time.",
)
@option("--follow", "-f", is_flag=True, help="Follow until the task stops; for a service, until Ctrl-C.")
@since_option()
@option("--lines", "-n", type=click.IntRange(0), help="Show only the last N lines of each container.")
@option("--container", is_list=True, metavar="NAME,…", help="Filter by container.")
def logs(
    target: AnyTarget,
    task: str | None,
    service: str | None,
    follow: bool,
    since_ms: int | None,
    lines: int | None,
    container: str | None,
    cluster_name: str,
) -> None:
    """Print the logs of a task or a service.

    Logs are fetched from the agents. Those of a task on this machine can be read even if its agent is down.
    Exit code 1 if lines are missing, 3 if a log cannot be read.
    """
    if (task is None) is (service is None):
        raise misuse("name a task, or a service with --service")
    selection = Selection(container, since_ms or 0, lines, follow, is_one_task=service is None)
    name = task or service or ""

    async def show(journal: Journal) -> None:
        assert isinstance(target, Target)
        async with open_feed(journal, target) as feed:
            deletions = Deletions(journal)
            merged = partial(
                print_merged, journal, feed, target.access(), selection=selection, deletions=deletions
            )
            if service is not None:
                services = name.split(",")
                if unknown := [one for one in services if feed.state.service(cluster_name, one) is None]:
                    raise ClusterError(f"there is no service {unknown[0]} in cluster {cluster_name}")
                await merged(lambda state: tasks_of(state, cluster_name, services))
                return
            if feed.state.service(cluster_name, name) and name.strip(string.hexdigits):
                raise CommandFailed(f"{name} is a service, not a task", hint=f"Use --service {name}.")
            view = find_task(feed.state, cluster_name, name)
            try:
                place = find_place(feed.state, view, selection.container)
            except TaskElsewhere:
                place = None

            def choose(state: ClusterState) -> list[TaskView]:
                return [state.task(cluster_name, view.id) or view]

            async def has_deleted_lines(names: tuple[str, ...]) -> bool:
                containers = [definition_of(feed.state, view, each) for each in names]
                return any(await deletions.times_ms(containers))

            if place is None or since_ms is not None or (view.stopped and not has_files(place)):
                await merged(choose)
            elif place.is_docker or await has_deleted_lines(place.containers):
                await merged(choose, has_names=False)
            else:
                await _process_logs(feed, view, place, selection)

    try:
        with until_interrupted(selection.follow):
            if isinstance(target, KeyTarget):
                print_logs(target, cluster_name, name, selection)
            else:
                print_from(target, show)
    except LogsAway as error:
        raise unavailable(str(error), "") from None
    except CommandFailed as error:
        if f"has no task {name}" in str(error) and name.strip(string.hexdigits):  # as the API says it
            error.hint = f"For a service, use --service {name}."
        raise


@click.command(
    "exec",
    epilog=examples(
        "synod exec 3f2a91 -- ps                 a prefix of the task's id is enough",
        "synod exec 3f2a91 -- sh                 a shell, if this is a terminal",
        "synod exec 3f2a91 --container db -- cat /etc/hosts",
        "echo hello | synod exec 3f2a91 -- tee greeting",
        "synod exec --identity ~/ann 3f2a91 -- sh    from another machine",
        "synod exec --profile ci --cluster-name web 3f2a91 -- sh    with an access key",
    ),
)
@workload_options
@click.argument("task", shell_complete=completing.tasks)
@click.argument("command", nargs=-1, required=True)
@option("--container", help="Container to run in.  [default: the only one]")
@option("--tty/--no-tty", default=None, help="Allocate a terminal.  [default: if this is one]")
def exec_in(
    target: AnyTarget,
    task: str,
    command: tuple[str, ...],
    container: str | None,
    tty: bool | None,
    cluster_name: str,
) -> int:
    """Run a command in a running task.

    COMMAND runs in the task's container, or beside its process, with its environment and working directory.
    From another machine it needs an operator's identity, or an access key that is allowed
    ecs:ExecuteCommand. The exit code is the command's.
    """
    has_terminal = is_terminal() if tty is None else tty
    return trio.run(way_into(target, cluster_name, has_terminal, task, container, command))


def way_into(
    target: AnyTarget, cluster: str, tty: bool, task: str, container: str | None, command: tuple[str, ...]
) -> Callable[[], Awaitable[int]]:
    """Return what runs a command in a task: through the API, at its agent, or on this machine."""
    if isinstance(target, KeyTarget):
        wanted = wanted_here(task, container or "", command, has_terminal=tty)
        return partial(run_command, target, cluster, wanted)
    state = load_state(target)
    view = find_task(state, cluster, task)
    if why := exec_refusal(state, view):
        raise rejected(why)
    name = only_container(state, view, container)
    access = target.access()
    try:
        place = find_place(state, view, container)
    except TaskElsewhere as elsewhere:
        instance = state.instance(view.cluster, view.instance)
        if instance is None or not instance.record.logs:
            raise
        if access is None:
            hint = "From another machine, exec needs an operator's certificate: pass --identity."
            raise CommandFailed(str(elsewhere), hint=hint) from None
        return partial(run_at, access.credentials, instance, view.id, name, command, tty)
    return partial(run_in, place, access.credentials.identity if access else None, name, command, tty)


async def _process_logs(feed: ClusterFeed, view: TaskView, place: Place, selection: Selection) -> None:
    logs = [LocalLog(place.folder, place.task, name) for name in place.containers]
    has_gaps = False
    try:
        for log in logs if selection.lines is not None else ():
            log.skip_to_last(selection.lines or 0)
        while True:
            is_last = not selection.follow or _has_stopped(feed, view)
            for log in logs:
                for data in log.new():
                    emit_bytes(data)
                    check_read()
                    has_gaps |= has_gap(data)
            if is_last:
                break
            with trio.move_on_after(FOLLOW_INTERVAL_S):
                await feed.step()
    except OSError as error:
        raise CommandFailed(f"the logs of task {place.task}: {error}") from error
    if has_gaps:
        raise incomplete()


def _has_stopped(feed: ClusterFeed, view: TaskView) -> bool:
    now = feed.state.task(view.cluster, view.id)
    return now is None or now.stopped
