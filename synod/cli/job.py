"""``synod job``: submit a job from a file, and follow, inspect, cancel, retry or delete it."""

from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import click

from journal.util.text import printable
from synod.cli import job_changes, job_text
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.common import until_interrupted
from synod.cli.environment import environment_options
from synod.cli.failures import DONE, FAILED, UNAVAILABLE, CommandFailed
from synod.cli.job_calls import index_option, job_argument, run_operation, step_argument, wait_option
from synod.cli.job_file import submission_params
from synod.cli.job_template import template
from synod.cli.options import Size, examples, option
from synod.cli.output import Listing, emit_bytes, emit_json, warn
from synod.commands import repeated
lazy from agent.logs.lines import has_gap
lazy from synod.cli.job_dry_run import show_dry_run
lazy from synod.cli.job_fetch import Download, checked
lazy from synod.cli.merged_logs import incomplete

TROUBLES_SHOWN = 10


@click.group(epilog=examples("synod job run nightly.yaml --wait", "synod job show nightly"))
def job() -> None:
    """Run and inspect jobs: graphs of tasks, from files.

    JOB is a job's id, or a name, which means the newest job of that name.
    """


for command in (template, *job_changes.COMMANDS):
    job.add_command(command)


@job.command(
    "run",
    epilog=examples(
        "synod job run nightly.yaml --wait      exit code 0 only if the job succeeded",
        "synod job run nightly.yaml --dry-run   what would run, and which files would be sent",
        "synod job run train.sh                 a script, with lines such as #SYNOD count=8 cpu=512",
        "synod job run align.sh sample7 -e DAY=monday --memory 4G",
        "synod job run report.sh --after $(synod job run align.sh --id)",
    ),
)
@workload_options
@click.argument("file")
@click.argument("arguments", nargs=-1)
@wait_option
@option("--id", "only_id", is_flag=True, help="Print only the job's id.")
@option("--dry-run", is_flag=True, help="Check the job, and list its steps and files; submit nothing.")
@option("--after", multiple=True, metavar="JOB", help="Start only if this job succeeds; repeatable.")
@option("--hold", is_flag=True, help="Start nothing until `synod job release`.")
@environment_options()
@option("--cpu", help="In place of the only step's cpu: 512, or '2 vCPU'.")
@option("--memory", type=Size(1), help="In place of its memory: 256, or 4G.")
@option("--count", metavar="N", help="In place of its count.")
@option("--name", help="The job's name, in place of the file's.")
@option("--team", help="The team to charge, in place of the file's.")
@option("--priority", type=click.IntRange(0, 9_999), help="The priority, in place of the file's.")
def run_job(
    target: AnyTarget, file: str, wait: bool, only_id: bool, dry_run: bool, cluster_name: str, **given: Any
) -> int:
    """Submit a job from a YAML or JSON file, or a script.

    It is submitted whole, or refused with the line and the cause. Ctrl-C leaves it running.
    A script gets the ARGUMENTS; put -- before one that begins with a hyphen.
    """
    if only_id and (target.as_json or dry_run):
        raise click.UsageError(f"--id cannot be combined with {'--dry-run' if dry_run else '--json'}")
    sizes = {key: str(value) for key in ("cpu", "memory", "count") if (value := given.pop(key)) is not None}
    of_file = {key: given.pop(key) for key in ("arguments", "environment", "name")} | {"sizes": sizes}
    when = {"after": given.pop("after"), "hold": given.pop("hold")}
    read_job = partial(submission_params, target, cluster_name, file, of_file, **given)
    if dry_run:
        show_dry_run(target, cluster_name, lambda send: read_job(send=send) | when)
        return DONE
    params = {**read_job(), **when, "wait": wait}
    return run_operation(target, "SubmitJob", cluster_name, params, "was submitted", only_id=only_id)


@job.command("wait", epilog=examples("synod job wait nightly && echo done"))
@workload_options
@job_argument
def wait_job(target: AnyTarget, name: str, cluster_name: str) -> int:
    """Show a job's progress until it has ended.

    Exit code 0 only if it succeeded.
    """
    return run_operation(target, "WaitJob", cluster_name, {"job": name})


@job.command(
    "list", epilog=examples("synod job list --active", "synod job list --json | jq -r '.jobs[].job'")
)
@workload_options
@option("--active", is_flag=True, help="Only jobs that have not ended.")
@option("--team", multiple=True, help="Only this team's jobs; repeatable.")
def list_jobs(target: AnyTarget, active: bool, team: tuple[str, ...], cluster_name: str) -> None:
    """List jobs, oldest first."""
    head = {"cluster": cluster_name}

    def on_page(page: Json) -> None:
        head["revision"] = page["revision"]
        add(page["jobs"])

    listing = Listing[Json]("jobs", dict, job_text.JOB_COLUMNS, job_text.job_cells, ("priority",))
    with listing.open(target.as_json, head) as add:
        params = {"cluster": cluster_name, "active": active, **repeated(team=team)}
        call(target, "synod", "ListJobs", params, on_part=on_page, prints=True)


@job.command("show", epilog=examples("synod job show nightly", "synod job show nightly-3f2a91 --json"))
@workload_options
@job_argument
def show_job(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Show what runs, what waits and why, and what failed."""
    result = call(target, "synod", "DescribeJob", {"cluster": cluster_name, "job": name})
    if target.as_json:
        emit_json(result)
    else:
        job_text.show(result)


@job.command("attempts", epilog=examples("synod job attempts nightly crunch --index 17"))
@workload_options
@job_argument
@step_argument
@index_option
@option("--usage", is_flag=True, help="Show CPU time and peak memory.")
def list_attempts(
    target: AnyTarget, name: str, step: str, index: tuple[int, ...], usage: bool, cluster_name: str
) -> None:
    """List a job's attempts, with their outcomes and exit codes."""
    head, step_width = {"cluster": cluster_name}, 0

    def on_page(page: Json) -> None:
        nonlocal step_width
        attempts, step_width = page.pop("attempts"), max([step_width, *map(len, page.pop("steps", ()))])
        head.update(page)
        add(attempts)

    listing = Listing[Json](
        "attempts",
        dict,
        job_text.USAGE_COLUMNS if usage else job_text.ATTEMPT_COLUMNS,
        lambda row: (job_text.usage_cells if usage else job_text.attempt_cells)(row, step_width),
        job_text.NUMBERS,
    )
    with listing.open(target.as_json, head) as add:
        params = {"cluster": cluster_name, "job": name, "step": step, **repeated(index=index)}
        call(target, "synod", "ListAttempts", params, on_part=on_page, prints=True)


@job.command(
    "logs",
    epilog=examples(
        "synod job logs nightly -f                     all tasks, until the job has ended",
        "synod job logs nightly crunch --index 17 --attempt 2",
    ),
)
@workload_options
@job_argument
@step_argument
@index_option
@option(
    "--attempt", type=click.IntRange(1), multiple=True, metavar="N", help="Only this attempt; repeatable."
)
@option("--follow", "-f", is_flag=True, help="Follow until the tasks have ended.")
@option("--lines", "-n", type=click.IntRange(0), help="Show only the last N lines of each attempt.")
def job_logs(
    target: AnyTarget,
    name: str,
    cluster_name: str,
    index: tuple[int, ...],
    attempt: tuple[int, ...],
    **params: Any,
) -> int:
    """Print what a job's tasks have written.

    A line begins with STEP[INDEX]#ATTEMPT, unless one attempt of one task is selected. Exit code 1 if lines
    were dropped or have expired, 3 if an agent does not answer.
    """
    tasks, troubled, has_gaps = 0, set[str](), False

    def on_part(part: Json) -> None:
        nonlocal tasks, has_gaps
        has_gaps |= has_gap("\n".join(part.get("lines", ())).encode("latin-1"))
        if "tasks" in part:
            tasks = part["tasks"]
        elif "trouble" in part:
            if len(troubled) < TROUBLES_SHOWN and (label := job_text.label(part)) not in troubled:
                troubled.add(label)
                warn(printable(f"{label}: {part['trouble']}"))
        elif target.as_json:
            for line in part.pop("lines"):
                emit_json({**part, "line": line.encode("latin-1").decode(errors="replace")})
        else:
            prefix = "" if tasks == len(attempt) == 1 else f"{job_text.label(part)} | "
            emit_bytes("".join(f"{prefix}{line}\n" for line in part["lines"]).encode("latin-1"))

    with until_interrupted(params["follow"]):
        given = {"cluster": cluster_name, "job": name, **params, **repeated(index=index, attempt=attempt)}
        counts = call(target, "synod", "GetJobLogs", given, on_part=on_part, prints=True)
        if not counts["attempts"]:
            warn("no such attempt has started" if attempt else "no such task has started")
            return FAILED if attempt else DONE
        of = f"of {counts['attempts']} logs"
        if counts["unreachable"]:
            raise CommandFailed(f"{counts['unreachable']} {of} could not be read", code=UNAVAILABLE)
        if counts["expired"]:
            hint = "Agents keep a job's logs for as long as the job, within half of their --keep-logs-mib."
            raise CommandFailed(f"{counts['expired']} {of} have expired", hint=hint)
        if has_gaps:
            raise incomplete()
    return DONE


@job.command(
    "fetch",
    epilog=examples("synod job fetch nightly", "synod job fetch nightly crunch --index 17 --to results"),
)
@workload_options
@job_argument
@step_argument
@index_option
@option(
    "--to",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Where to put them.  [default: the job's id]",
)
def fetch_outputs(
    target: AnyTarget, name: str, cluster_name: str, directory: Path | None, step: str, index: tuple[int, ...]
) -> None:
    """Download the files that a job's tasks wrote.

    Outputs go to DIR/STEP, those of an array to DIR/STEP/INDEX, and what a failed task left to
    DIR/STEP.failed-ATTEMPT. Exit code 1 if there is none, one is lost or a task has not succeeded; 3 if an
    agent does not answer. Run it again to get what is missing.
    """
    given = {"cluster": cluster_name, "job": name, "step": step, **repeated(index=index)}
    outputs: dict[str, int] = {}
    failed: dict[str, int] = {}

    def note(part: Json) -> None:
        failed.update(part.get("failed", {}))
        outputs.update(part["outputs"] | part.get("failed", {}))

    found = call(target, "synod", "GetJobOutputs", {**given, "only_list": True}, on_part=note, waits=True)
    job_id, state = checked(found["job"]), found["state"]
    with closing(Download(directory or Path(job_id), job_id, step, index)) as download:
        given |= {"job": job_id, "skip": download.begin(outputs)}
        given |= {"with_failed": True} if failed else {}  # Upgrade from 1.1.0: its API lists none
        if len(download.kept) < len(outputs):
            call(target, "synod", "GetJobOutputs", given, on_part=download.take, waits=True)
    if state == "SUCCEEDED":  # any other may still run, or be retried
        download.finish()
    fetched, kept, missing, to = download.fetched, len(download.kept), download.missing, download.directory
    if target.as_json:
        emit_json({"job": job_id, "directory": str(to), "fetched": fetched, "kept": kept, "missing": missing})
    elif fetched or kept:
        before = f", which had {kept} already" if kept else ""
        click.echo(f"fetched {fetched} output{'s' * (fetched != 1)} of job {job_id} to {to}{before}")
    for path in download.written[:1]:
        warn(printable(f"what a task wrote outside of $SYNOD_OUTPUT is in {path}"))
    for place in [*failed][:1]:
        more = f" and {len(failed) - 1} more" if len(failed) > 1 else ""
        warn(printable(f"left by a task that has not succeeded: {to / place}{more}"))
    for of_step, names in found.get("left_out", {}).items():
        warn(printable(f"step {of_step} also wrote what is not kept: {names}"))
    if missing:
        said = f"{len(missing)} of {fetched + kept + len(missing)} outputs could not be fetched"
        if all(each["lost"] for each in missing):
            raise CommandFailed(said)
        raise CommandFailed(said, code=UNAVAILABLE, hint="Run the command again to get the rest.")
    if not fetched and not kept:
        hint = "A task has an output once it has ended, if it wrote to $SYNOD_OUTPUT or a private directory."
        raise CommandFailed(f"job {job_id} is {state} and has no such output", hint=hint)
    if unfinished := found.get("unfinished", state != "SUCCEEDED"):  # Upgrade from 1.1.0: not counted
        hint = f"`synod job show {job_id}` says why. Fetch again later, or name a step or an --index."
        said = f"{int(unfinished)} task{'s have' if unfinished > 1 else ' has'} not succeeded"
        raise CommandFailed(f"the outputs are incomplete: job {job_id} is {state}, and {said}", hint=hint)
    if not_kept := found.get("not_kept"):
        raise CommandFailed(printable(f"the outputs are incomplete: {not_kept}"))
