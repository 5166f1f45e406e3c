"""Checker for the invariants of jobs and quotas, at every revision of the commit log.

Like ``placements``, it reads only the commits and shares no code with the scheduler.

* No team exceeds its maximum (unless that is lowered), and its quota is its maximum minus its charges.
* A team's task is charged to its quota exactly while it claims capacity.
* A task without its own capacity claim is placed only to inherit the claim of a task that runs before it.
* No task of a job has two live attempts at once, or another attempt after a successful one.
* An attempt has one outcome, and succeeds only if its task exited with 0.
* When a job ends, each of its attempts has an outcome.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from synod.history.format import Commit
from synod.history.model import decode
from tests.chaos.history.placements import claim_of

UNLIMITED = 2**52
TaskKey = tuple[str, str, int]
"""Identifies a task of a job across its attempts: (job, step, index)."""


@dataclass(slots=True)
class JobHistory:
    """Replays one ECS cluster's commits, and collects violations of the rules for jobs and team quotas."""

    cluster: str = "default"
    violations: list[str] = field(default_factory=list)
    outcomes: dict[tuple[str, str, int, int], str] = field(default_factory=dict)
    """Each attempt's outcome, by (job, step, index, attempt)."""
    attempts: dict[tuple[str, str, int, int], dict[str, Any]] = field(default_factory=dict)
    """Each attempt's full record, by (job, step, index, attempt)."""
    states: dict[str, str] = field(default_factory=dict)
    """Each job's state."""
    followers: int = 0
    handed_back: int = 0
    """``followers`` counts tasks that were placed ahead of time, to inherit a preceding task's capacity;
    ``handed_back`` counts those of them that were deleted before they reported a status."""
    _records: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The current records of team limits and usage (share, quota, charge) and of tasks (task, status), by
    record kind and then by the key's last component."""
    _open: dict[TaskKey, int] = field(default_factory=dict)
    _succeeded: set[TaskKey] = field(default_factory=set)
    _placed: set[str] = field(default_factory=set)
    _reported: set[str] = field(default_factory=set)

    def fold(self, commits: Iterable[Commit]) -> JobHistory:
        for commit in commits:
            changes = [(key.split("/"), value) for key, value, *_ in commit.changes]
            ours = [(parts, value) for parts, value in changes if len(parts) > 3 and parts[1] == self.cluster]
            # Outcomes first: the offer that records one may start the next attempt. A job's end comes last.
            ours.sort(key=lambda change: (change[0][0] != "attempt", change[0][2] == "job"))
            begun = [
                parts[-1] for parts, value in ours if parts[2] == "task" and parts[-1] not in self._placed
            ]
            errors = [
                p for parts, value in ours for p in self._change(parts, decode(value) if value else None)
            ]
            errors += self._check_followers(begun)
            if any(parts[2] in ("share", "quota", "charge", "task", "status") for parts, _ in ours):
                errors += self._check_quotas()
            self.violations += (f"revision {commit.revision}: {text}" for text in errors)
        return self

    def _of(self, kind: str) -> dict[str, Any]:
        return self._records.setdefault(kind, {})

    def _change(self, parts: list[str], record: Any) -> Iterable[str]:
        if parts[0] == "attempt" and record is not None:
            yield from self._ended(parts[2], record)
        elif parts[0] != "cluster":
            return
        elif parts[2] == "job" and parts[4:] == ["status"] and record is not None:
            self.states[parts[3]] = state = record.get("state", "WAITING")
            if state not in ("WAITING", "RUNNING"):
                yield from (
                    f"{key} has no outcome, but its job has ended" for key in self._open if key[0] == parts[3]
                )
        elif parts[2] in ("share", "quota", "charge", "task", "status"):
            if record is None:
                deleted = self._of(parts[2]).pop(parts[-1], None)
                if parts[2] == "task" and deleted and claim_of(deleted) and parts[-1] not in self._reported:
                    self._hand_back(parts[-1], deleted["job"])
                return
            if parts[2] == "status":
                self._reported.add(parts[-1])
            self._of(parts[2])[parts[-1]] = record
            if parts[2] == "task" and "job" in record and parts[-1] not in self._placed:
                self._placed.add(parts[-1])
                yield from self._begun(record["job"])

    def _hand_back(self, task: str, link: dict[str, Any]) -> None:
        which = link["job"], link["step"], link["index"]
        if self._open.get(which) == link["attempt"]:  # otherwise it was abandoned with its machine
            del self._open[which]
            self._placed.remove(task)
            self.handed_back += 1

    def _check_followers(self, placed: Iterable[str]) -> Iterable[str]:
        tasks = self._of("task")
        for name in placed:
            if holder := claim_of(tasks.get(name, {})):
                self.followers += 1
                if holder not in tasks or claim_of(tasks[holder]) or holder in self._reported:
                    yield f"task {name} was placed without a claim"

    def _begun(self, link: dict[str, Any]) -> Iterable[str]:
        which = link["job"], link["step"], link["index"]
        if which in self._open:
            yield f"attempt {link['attempt']} of {which} began while another had no outcome"
        if which in self._succeeded:
            yield f"{which} began again after it had succeeded"
        self._open[which] = link["attempt"]

    def _ended(self, job: str, attempt: dict[str, Any]) -> Iterable[str]:
        which = job, attempt["step"], attempt["index"]
        if self._open.pop(which, None) != attempt["number"]:
            yield f"attempt {attempt['number']} of {which} got an outcome, but was not running"
        self.outcomes[*which, attempt["number"]] = attempt["outcome"]
        self.attempts[*which, attempt["number"]] = attempt
        if attempt["outcome"] == "SUCCEEDED":
            self._succeeded.add(which)
            status = self._of("status").get(attempt["task"], {})
            if [container.get("exitCode") for container in status.get("containers", ())] != [0]:
                yield f"{which} succeeded, but its task did not exit with 0"

    def _check_quotas(self) -> Iterable[str]:
        charges, statuses = self._of("charge"), self._of("status")
        for name, task in self._of("task").items():
            has_claim = not task.get("abandoned") and not claim_of(task)
            counts = has_claim and statuses.get(name, {}).get("lastStatus") != "STOPPED"
            if task.get("team") and counts != (name in charges):
                yield f"task {name} {'runs without a charge' if counts else 'has ended and is still charged'}"
        for team, share in self._of("share").items():
            charged: Counter[str] = Counter()
            for charge in charges.values():
                charged.update(charge["amounts"] if charge["team"] == team else {})
            quota, maximum = self._of("quota").get(team, {}), share.get("maximum", {})
            for name in sorted({*charged, *quota, *maximum}):
                most, left = maximum.get(name, UNLIMITED), quota.get(name, 0) + UNLIMITED
                if charged[name] > most or charged[name] + left != most:
                    yield f"team {team}: {name}: {charged[name]} charged and {left} left of {most}"
