"""The commands that change a job after its submission."""

from typing import Any

import click
from click.core import ParameterSource

from journal.util.text import printable
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import CommandFailed
from synod.cli.job_calls import index_option, job_argument, run_operation, step_option, wait_option
from synod.cli.options import YEAR_S, Duration, examples, option
from synod.cli.output import emit, warn
from synod.commands import repeated


@click.command(
    "cancel",
    epilog=examples("synod job cancel nightly --wait", "synod job cancel nightly --step crunch --index 17"),
)
@workload_options
@click.argument("name", metavar="JOB")
@click.argument("more", metavar="[JOB]...", nargs=-1)
@step_option
@index_option
@option("--reason", default="", help="Reason to record with the job.")
@option("--wait", is_flag=True, help="Show progress until the cancelled tasks have ended.")
def cancel_job(
    target: AnyTarget,
    name: str,
    more: tuple[str, ...],
    step: str,
    index: tuple[int, ...],
    reason: str,
    wait: bool,
    cluster_name: str,
) -> None:
    """Stop the tasks of jobs, and start no others.

    With --step or --index the rest of the job goes on.
    """
    only = {"step": step, **repeated(index=index)}
    done = "is cancelling the selected tasks" if step or index else "is being cancelled"
    if more:
        _require_jobs(target, cluster_name, (name, *more), "cancelled", "To cancel one step, use --step.")
    for each in (name, *more):
        params = {"job": each, "reason": reason, "wait": wait and not more, **only}
        run_operation(target, "CancelJob", cluster_name, params, done)
    for each in (name, *more) if wait and more else ():
        run_operation(target, "WaitJob", cluster_name, {"job": each, **only})


def _require_jobs(target: AnyTarget, cluster: str, names: tuple[str, ...], done: str, hint: str) -> set[str]:
    """Return the ids of the cluster's jobs, or refuse all the names if one is unknown.

    Other commands take a step after the job: that slip must not hit the whole job.
    """
    rows = list[Json]()
    call(target, "synod", "ListJobs", {"cluster": cluster}, on_part=lambda page: rows.extend(page["jobs"]))
    known = {row[field] for field in ("name", "job") for row in rows}
    if missing := [name for name in names if name not in known]:
        said = printable(f"cluster {cluster} has no job {missing[0]}; nothing was {done}")
        raise CommandFailed(said, hint=hint)
    return {row["job"] for row in rows}


@click.command("hold", epilog=examples("synod job hold nightly"))
@workload_options
@job_argument
def hold_job(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Start no more of a job's tasks until it is released.

    Those that run go on.
    """
    run_operation(target, "UpdateJob", cluster_name, {"job": name, "hold": True}, "is held")


@click.command("release", epilog=examples("synod job release nightly"))
@workload_options
@job_argument
def release_job(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Let a held job go on."""
    run_operation(target, "UpdateJob", cluster_name, {"job": name, "hold": False}, "is released")


@click.command(
    "update", epilog=examples("synod job update nightly --step crunch --task-timeout 2h --parallel 50")
)
@workload_options
@job_argument
@step_option
@option("--priority", type=click.IntRange(0, 9_999), help="Higher goes first.")
@option(
    "--task-timeout",
    "timeout",
    type=Duration(0, YEAR_S, min_open=True),
    help="Of each attempt, also of those that run: 90m.",
)
@option(
    "--parallel", type=click.IntRange(0), metavar="N", help="The most tasks that run at once; 0: no limit."
)
def update_job(target: AnyTarget, name: str, step: str, cluster_name: str, **numbers: Any) -> None:
    """Change a job's priority, timeout or parallel.

    Without --step it changes every step. A job that has ended keeps the change for a retry.
    """
    if click.get_current_context().get_parameter_source("timeout_s") is ParameterSource.COMMANDLINE:
        warn("warning: --timeout is how long this command waits; that of the tasks is --task-timeout")
    numbers["timeout_s"] = numbers.pop("timeout")
    changes = {key: value for key, value in numbers.items() if value is not None}
    if not changes:
        raise click.UsageError("give --priority, --task-timeout or --parallel")
    run_operation(target, "UpdateJob", cluster_name, {"job": name, "step": step, **changes}, "was changed")


@click.command(
    "retry",
    epilog=examples("synod job retry nightly --wait", "synod job retry nightly --step crunch --index 17"),
)
@workload_options
@job_argument
@step_option
@index_option
@wait_option
def retry_job(
    target: AnyTarget, name: str, step: str, index: tuple[int, ...], wait: bool, cluster_name: str
) -> int:
    """Run again the tasks of a job that did not succeed.

    Steps with `when: always` that come after them run again too.
    The job's file is not read again. Edits of the files beside it take effect where tasks start in their
    directory, unless the job has `files: true`.
    With --step or --index the job need not have ended.
    """
    params = {"job": name, "wait": wait, "step": step, **repeated(index=index)}
    return run_operation(target, "RetryJob", cluster_name, params, "is being retried")


@click.command("rm", epilog=examples("synod job rm nightly-3f2a91"))
@workload_options
@click.argument("names", metavar="JOB...", nargs=-1, required=True)
def remove_jobs(target: AnyTarget, names: tuple[str, ...], cluster_name: str) -> None:
    """Delete jobs that have ended, with their data.

    Outputs, checkpoints and files are deleted permanently; logs follow when their tasks expire, by default
    within 3 hours. A name means only its newest job.
    """
    ids, removed = set[str](), set[str]()
    if len(names) > 1:
        ids = _require_jobs(target, cluster_name, names, "deleted", "Only whole jobs can be deleted.")
    # Names go first: after a deletion by id, a name could mean an older job.
    for name in sorted(dict.fromkeys(names), key=ids.__contains__):
        if name not in removed:
            result = call(target, "synod", "DeleteJob", {"cluster": cluster_name, "job": name})
            removed.add(result["removed"])
            emit(target.as_json, result, f"job {result['removed']} is deleted")


COMMANDS = (cancel_job, hold_job, release_job, update_job, retry_job, remove_jobs)
