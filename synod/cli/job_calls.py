"""Code shared by the ``synod job`` commands: their arguments, and the call that changes a job or waits."""

import click

from synod.cli import job_text
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import DONE, FAILED, INTERRUPTED, CommandFailed, unwrap
from synod.cli.options import option
from synod.cli.output import emit_json

job_argument = click.argument("name", metavar="JOB")
step_argument = click.argument("step", default="", required=False)
index_option = option(
    "--index",
    type=click.IntRange(0),
    multiple=True,
    metavar="N",
    help="Only this task of an array; repeatable.",
)
step_option = option("--step", default="", help="Only this step.")
wait_option = option("--wait", is_flag=True, help="Show progress until the job has ended.")


def _cancelled(part: Json, done: str) -> str:
    """Return what to say of a job that was asked to cancel: ``done``, unless nothing was left."""
    row = part["submitted"]
    if part["left"]:
        return done
    return "is unchanged" if row["ended_at"] is None else f"had already ended: {row['state']}"


def run_operation(
    target: AnyTarget, operation: str, cluster: str, params: Json, done: str = "", *, only_id: bool = False
) -> int:
    """Call an operation that changes a job, waits for it, or both."""
    waits, job_id = params.get("wait", operation == "WaitJob"), params.get("job", "")
    progress = job_text.Progress(is_quiet=target.as_json)

    def on_part(part: Json) -> None:
        nonlocal job_id
        row = part.get("submitted") or part["progress"]
        job_id = row["job"]
        if "progress" in part:
            progress.update(row)
        elif only_id:
            click.echo(job_id)
        elif not target.as_json:
            click.echo(f"{job_id} {_cancelled(part, done) if operation == 'CancelJob' else done}")

    try:
        with progress:
            result = call(
                target, "synod", operation, {"cluster": cluster, **params}, waits=waits, on_part=on_part
            )
    except BaseException as error:
        if not isinstance(unwrap(error), KeyboardInterrupt):
            raise
        if not job_id:
            hint = "The job may have been submitted: see `synod job list`."
            raise CommandFailed("interrupted", code=INTERRUPTED, hint=hint) from None
        hint = f"`synod job wait {job_id}` follows it again; `synod job cancel {job_id}` stops it."
        raise CommandFailed(f"interrupted; job {job_id} goes on", code=INTERRUPTED, hint=hint) from None
    if target.as_json:
        emit_json(result)
    elif waits and not only_id:
        job_text.show(result)
    if not waits:
        return DONE
    # Upgrade from 1.1.0: under its agents, a task succeeds although its files were not kept.
    has_lost_files = any(step.get("not_kept") for step in result["steps"])
    return DONE if result["state"] == "SUCCEEDED" and not has_lost_files else FAILED
