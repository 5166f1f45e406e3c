"""Human-readable output of ``synod job``: tables, a job's graph, and progress."""

import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

import click

from cluster.syntax.sizes import size
from journal.util.text import printable
from synod.cli.client import Json
from synod.cli.output import clock, next_table, progress

JOB_COLUMNS = ("job", "state", "team", "owner", "priority", "tasks", "submitted", "time")
STEP_COLUMNS = ("step", "after", "state", "tasks", "time", "reason")
ATTEMPT_COLUMNS = (
    "step",
    "index",
    "attempt",
    "state",
    "exit",
    "task",
    "instance",
    "started",
    "time",
    "reason",
)
USAGE_COLUMNS = (*ATTEMPT_COLUMNS[:4], "time", "cpu time", "peak memory")
NUMBERS = ("index", "attempt", "exit")
AFTER_SHOWN = 4
LOSSES_SHOWN = 5
STEPS_SHOWN = 40
"""Of a job with more, steps that need no attention are only counted."""
REPEAT_S = 10.0
"""Where progress is a log, how often it has a line for a step whose counts change."""

_ORDER = ("succeeded", "failed", "cancelled", "skipped", "running", "waiting")


def job_cells(row: Json) -> tuple[object, ...]:
    about = row["team"] or "-", row["owner"] or "-", row["priority"]
    return row["job"], _state(row), *about, counts(row), clock(row["submitted_at"]), _took(row)


def attempt_cells(row: Json, step_width: int = 0) -> tuple[object, ...]:
    exit_code = "-" if row["exit_code"] is None else row["exit_code"]
    started = "-" if row["started_at"] is None else clock(row["started_at"])
    which = row["step"].ljust(step_width), row["index"], row["attempt"], row["state"], exit_code
    return *which, row["task"][:12], row["instance"][:8], started, _took(row), row["reason"]


def usage_cells(row: Json, step_width: int = 0) -> tuple[object, ...]:
    cpu_s, peak = row.get("cpu_s"), row.get("peak_memory_bytes")
    used = "-" if cpu_s is None else _duration(cpu_s), "-" if peak is None else size(peak)
    return *attempt_cells(row, step_width)[:4], _took(row), *used


def label(row: Json) -> str:
    return f"{row['step']}[{row['index']}]#{row['attempt']}"


def counts(row: Json) -> str:
    return ", ".join(f"{row['tasks'][name]} {name}" for name in _ORDER if row["tasks"].get(name))


def show(job: Json) -> None:
    """Print what DescribeJob returns. Each step comes after those that it depends on."""
    took = f" {'after' if job['ended_at'] else 'for'} {_took(job)}" if job["started_at"] else ""
    _say(f"{job['job']}: {_state(job)}{took}" + (f": {job['reason']}" if job["reason"] else ""))
    about = [
        f"{name} {job[name]}" for name in ("team", "owner", "priority", "source", "retries") if job[name]
    ]
    _say(", ".join([f"submitted {clock(job['submitted_at'])}", *about]) + f"; tasks: {counts(job)}")
    steps = _noteworthy(job["steps"])
    next_table(STEP_COLUMNS, map(_step_cells, steps))
    if len(steps) < len(job["steps"]):
        click.echo(f"… and {len(job['steps']) - len(steps)} more steps; --json has all")
    if job["running"]:
        next_table(ATTEMPT_COLUMNS, map(attempt_cells, job["running"]), right=NUMBERS)
        if (more := job["tasks"]["running"] - len(job["running"])) > 0:
            click.echo(f"… and {more} more running")
    for step in [step for step in job["steps"] if step.get("not_kept")][:LOSSES_SHOWN]:
        _say(f"warning: step {step['step']} used a private directory, and {step['not_kept']}")
    for step in [step for step in job["steps"] if step.get("left_out")][:LOSSES_SHOWN]:
        _say(f"step {step['step']} also wrote what is not kept: {step['left_out']}")
    for failure in job["failures"]:
        _show_failure(failure)
    if job["tasks"]["failed"] > len(job["failures"]):
        click.echo(f"\n`synod job attempts {job['job']}` lists all {job['tasks']['failed']} failed tasks.")
    if job["state"] == "FAILED":
        click.echo(f"\n`synod job retry {job['job']}` runs again what did not succeed.")
    if job["state"] in ("SUCCEEDED", "FAILED") and job.get("has_outputs"):
        click.echo(f"\n`synod job fetch {job['job']}` gets the files that it left.")


def _noteworthy(steps: list[Json]) -> list[Json]:
    def rank(step: Json) -> tuple[bool, bool, bool]:
        return not step["tasks"]["failed"], step["state"] != "RUNNING", step["state"] != "WAITING"

    shown = {step["step"] for step in sorted(steps, key=rank)[:STEPS_SHOWN]}
    return [step for step in steps if step["step"] in shown]


def after_cell(step: Json) -> str:
    after = ", ".join(step["after"][:AFTER_SHOWN])
    if len(step["after"]) > AFTER_SHOWN:
        after += f" and {len(step['after']) - AFTER_SHOWN} more"
    if step["when"] != "success":
        after += " (always)" if step["when"] == "always" else " (on failure)"
    return after or "-"


def _step_cells(step: Json) -> tuple[object, ...]:
    tasks = counts(step)
    if step["tasks"]["failed"] and step["count"] > 1:
        tasks = tasks.replace(" failed", f" failed [{step['indexes']['failed']}]")
    return step["step"], after_cell(step), step["state"], tasks, _took(step), _why(step)


def _why(step: Json) -> str:
    return "; ".join(filter(None, (_unreachable(step["unreachable"]), step["waiting"], step["reason"])))


def _unreachable(instances: list[str]) -> str:
    if len(instances) > 1:
        return f"the agents of {len(instances)} instances are unreachable"
    return f"the agent of instance {instances[0][:8]} is unreachable" if instances else ""


def _show_failure(failure: Json) -> None:
    details = [] if failure["exit_code"] is None else [f"exit code {failure['exit_code']}"]
    details += [failure["reason"]] if failure["reason"] else []
    where = f" on {failure['instance'][:8]}" if failure["instance"] else ""
    value = f" ({failure['value'][:100]})" if "value" in failure else ""
    click.echo()
    _say(": ".join(filter(None, (f"{label(failure)}{value} {failure['state']}{where}", "; ".join(details)))))
    for line in failure["lines"]:
        _say(f"  | {line.rstrip().expandtabs()}")
    if failure["log_trouble"] or not failure["lines"]:
        _say(f"  ({failure['log_trouble'] or 'no output'})")
    if not_kept := failure.get("not_kept"):
        _say(f"  ({not_kept})")


def _state(job: Json) -> str:
    return "CANCELLING" if job["cancelling"] else "HELD" if job.get("held") else str(job["state"])


def _took(row: Json) -> str:
    if row["started_at"] is None:
        return "-"
    return _duration(max(0.0, (row["ended_at"] or time.time()) - row["started_at"]))


def _duration(seconds: float) -> str:
    if seconds < 60:
        return f"{seconds:.1f}s"
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes}m{rest:02}s" if minutes < 60 else f"{minutes // 60}h{minutes % 60:02}m"


def _say(line: str) -> None:
    click.echo(printable(line))


class Progress(ExitStack):
    """Shows a job's progress on standard error: a line when a step changes, and on a terminal a spinner."""

    def __init__(self, *, is_quiet: bool) -> None:
        super().__init__()
        self._is_quiet = is_quiet
        self._spinner: Callable[[str], None] | None = None
        self._said: dict[str, tuple[str, float]] = {}
        self._steps: dict[str, Json] = {}

    def update(self, job: Json) -> None:
        """``job`` has the steps that have changed."""
        if self._is_quiet:
            return
        if sys.stderr.isatty():
            self._spin(job)
            return
        now = time.monotonic()
        for step in job["steps"]:
            state, said_at = self._said.get(step["step"], ("", 0.0))
            current = step["state"] + _unreachable(step["unreachable"])
            is_blocked = step["state"] == "WAITING" and step["after"] and not state
            if not is_blocked and (state != current or now - said_at > REPEAT_S):
                said_at = now
                with suppress(OSError):
                    line = "; ".join(filter(None, (counts(step), _why(step))))
                    click.echo(printable(f"{step['step']}: {line}"), err=True)
            self._said[step["step"]] = current, said_at

    def _spin(self, job: Json) -> None:
        self._spinner = self._spinner or self.enter_context(progress(job["job"]))
        self._steps |= {step["step"]: step for step in job["steps"]}
        active = [step for step in self._steps.values() if step["state"] == "RUNNING"]
        waiting = (f"{it['step']}: {it['waiting']}" for it in self._steps.values() if it["waiting"])
        doing = ", ".join(step["step"] for step in active[:AFTER_SHOWN]) or next(waiting, "")
        away = _unreachable(sorted({it for step in active for it in step["unreachable"]}))
        doing = "; ".join(filter(None, (doing, away)))
        self._spinner(f"{counts(job)} ({doing})" if doing else counts(job))
