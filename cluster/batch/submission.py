"""A job as a command submits it: its task definitions are not registered yet. PURE.

``synod.jobs`` makes one of a file, and ``synod.commands.submission`` turns it into a ``Job`` and definitions.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.codec import Record, empty_map
from cluster.records import QueuedRun, Sandbox
from cluster.records.bundles import JobFiles
from cluster.records.jobs import KEEP_S_DEFAULT, Dependency, Job, Step
from journal.util.lazy import dataclass

MAIN = "main"
"""The name of a task's own container. In overrides it stands for a definition's first essential one."""
NAME_CHARACTERS_MAX = 128
DURATION_S_MAX = 365 * 86_400
SLURM_ID_FIRST, SLURM_IDS = 1_000_000, 1_000_000_000
"""Slurm's ids are numbers, and programs take their last four digits. Synod's end in hexadecimal digits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SubmittedStep(Record):
    step: Step
    """Of its ``run``, only ``count``, ``priority`` and the ``disk`` of its overrides are read."""
    place: str = ""
    """Where it was written, to begin an error with: ``job.yaml:7: tasks.fetch``."""
    definition: Mapping[str, Any] = empty_map()
    """Parameters of RegisterTaskDefinition, without the family. A process has no image."""
    sandbox: Sandbox | None = None
    run: Mapping[str, Any] = empty_map()
    """Parameters of RunTask: placement and tags; or an existing ``taskDefinition``, and ``overrides``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Submission(Record):
    name: str
    steps: tuple[SubmittedStep, ...]
    team: str = ""
    priority: int = 0
    keep_s: float = KEEP_S_DEFAULT
    stop_after_failures: int | None = None
    files: JobFiles | None = None
    after_jobs: tuple[Dependency, ...] = ()
    """Other jobs that it waits for, each by its id, its name or its ``SLURM_JOB_ID``."""
    singleton: bool | None = None
    """Whether it waits for the end of its owner's earlier jobs of the same name."""
    patterns: Mapping[str, str] = empty_map()
    """What ``files:`` names, by its place. Only the command reads this."""

    def job(self) -> Job:
        """Return the job, whose steps name no definitions yet."""
        steps = tuple(each.step for each in self.steps)
        return Job(
            name=self.name,
            steps=steps,
            team=self.team,
            priority=self.priority,
            keep_s=self.keep_s,
            stop_after_failures=self.stop_after_failures,
            files=self.files,
        )

    def to_params(self) -> dict[str, Any]:
        """Return ``to_map`` without the steps' defaults, which would take half of a request's size."""
        usual = Step(name="", run=QueuedRun(task_definition="", count=0)).to_map()
        params = replace(self, patterns={}).to_map()
        for each in params["steps"]:
            each["step"] = {name: value for name, value in each["step"].items() if value != usual.get(name)}
            run, read = each["step"]["run"], ("taskDefinition", "count", "priority", "overrides")
            each["step"]["run"] = {name: run[name] for name in read if name in run}
        return params

    def problem(self) -> str | None:
        if not 0 < len(self.name) <= NAME_CHARACTERS_MAX:
            return f"a job's name has 1 to {NAME_CHARACTERS_MAX} characters"
        if any(other.job for each in self.steps for other in each.step.after):
            return "a step can only be after steps of its own job"
        steps = self.job().steps
        durations = [each or 0 for it in steps for each in (it.retry_delay_s, it.timeout_s, it.grace_s)]
        durations += (each or 0 for it in steps for each in (it.max_wait_s, it.checkpoint_every_s))
        if max((self.keep_s, *durations)) > DURATION_S_MAX:
            return f"keep, and every duration of a step, are at most {DURATION_S_MAX // 86_400} days"
        return self.job().problem()
