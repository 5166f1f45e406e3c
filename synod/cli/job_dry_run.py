"""``synod job run --dry-run``: has the cluster check a job, and shows what would be submitted and sent."""

import os
from collections.abc import Callable, Mapping

import click

from agent.store.manifest import Manifest, on_disk
from cluster.syntax.sizes import size
from journal.util.text import printable
from synod.cli import job_text
from synod.cli.client import AnyTarget, Json, call
from synod.cli.job_files import Keep
from synod.cli.output import emit_json, next_table
from synod.jobs.files import Choice

STEP_COLUMNS = ("step", "after", "tasks", "cpu", "memory", "image", "command")
COMMAND_CHARACTERS_MAX = 60
FILES_SHOWN = 200


def show_dry_run(target: AnyTarget, cluster: str, read_job: Callable[[Keep], Json]) -> None:
    """``read_job`` returns the parameters of SubmitJob, and passes the job's files to its argument."""
    chosen = Manifest.of([])

    def check_files(
        target: AnyTarget, cluster: str, whose: Mapping[str, object], manifest: Manifest, _choice: Choice
    ) -> bool:
        nonlocal chosen
        stored = sum(on_disk(entry.size) for entry in manifest.blobs) + on_disk(len(manifest.packed))
        params = {**whose, "cluster": cluster, "digest": manifest.digest, "dry_run_bytes": stored}
        is_kept = call(target, "synod", "KeepFiles", params)["is_kept"]
        chosen = manifest
        return not is_kept

    result = call(
        target, "synod", "SubmitJob", {"cluster": cluster, **read_job(check_files), "dry_run": True}
    )
    files = [
        {"path": os.fsdecode(entry.path), "size": entry.size if entry.is_file else None}
        for entry in chosen.entries
        if entry.is_file or entry.content  # a link has its target there
    ]
    if target.as_json:
        emit_json({**result, "files": files})
        return
    team = f" for team {result['team']}" if result["team"] else ""
    click.echo(f"job {result['name']} would be submitted{team}; nothing was written or sent")
    next_table(
        STEP_COLUMNS, map(_step_cells, result["steps"][: job_text.STEPS_SHOWN]), right=STEP_COLUMNS[2:5]
    )
    if (more := len(result["steps"]) - job_text.STEPS_SHOWN) > 0:
        click.echo(f"… and {more} more steps; --json has all")
    _show_files(files)


def _step_cells(step: Json) -> tuple[object, ...]:
    command = " ".join((step["command"] or "-").split())
    if len(command) > COMMAND_CHARACTERS_MAX:
        command = f"{command[: COMMAND_CHARACTERS_MAX - 1]}…"
    sizes = step["count"], step["cpu"] or "-", step["memory"] or "-"
    return step["step"], job_text.after_cell(step), *sizes, step["image"] or "-", printable(command)


def _show_files(files: list[Json]) -> None:
    if not files:
        click.echo("\nno files would be sent")
        return
    shown = files[:FILES_SHOWN]
    rows = (
        (printable(file["path"]), "link" if file["size"] is None else size(file["size"])) for file in shown
    )
    next_table(("file", "size"), rows, right=("size",))
    if len(shown) < len(files):
        click.echo(f"… and {len(files) - len(shown):,} more; --json has all")
    total = size(sum(file["size"] or 0 for file in files))
    click.echo(f"{len(files):,} file{'s' * (len(files) != 1)}, {total}")
