"""Checker for the scheduler's invariants in the commit log: no oversubscription, no task placed twice.

It replays the commits with its own arithmetic. At every revision, an instance's free capacity plus
the claims of its tasks and holds equals its registered capacity, its tasks never claim more than
that, no port is allocated twice, and no task is on two instances.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from synod.history.format import Commit
from synod.history.model import decode

STOPPED = "STOPPED"


def claim_of(task: dict[str, Any]) -> str:
    """Return the id of the preceding task whose capacity this task will inherit, or "" if it has its own."""
    return str(task.get("job", {}).get("claimOf", ""))


@dataclass(slots=True)
class Instance:
    registered: dict[str, int] = field(default_factory=dict)
    left: dict[str, Any] | None = None
    tasks: dict[str, dict[str, Any]] = field(default_factory=dict)
    stopped: set[str] = field(default_factory=set)
    holds: dict[str, dict[str, Any]] = field(default_factory=dict)

    def claims(self) -> list[dict[str, Any]]:
        live = (task for task_id, task in self.tasks.items() if task_id not in self.stopped)
        return [task for task in live if not claim_of(task)]


@dataclass(slots=True)
class Placements:
    """Replays commits and collects violations: oversubscribed instances, tasks or ports assigned twice."""

    instances: dict[str, Instance] = field(default_factory=dict)
    placed: dict[str, int] = field(default_factory=dict)
    """The revision at which each task was placed."""
    violations: list[str] = field(default_factory=list)
    claims_max: int = 0
    """The peak number of tasks that claimed capacity at the same revision."""

    def fold(self, commits: Iterable[Commit]) -> Placements:
        for commit in commits:
            touched = {name for change in commit.changes if (name := self._change(commit, *change[:2]))}
            for name in sorted(touched):
                self._check_instance(commit.revision, name)
            if touched:
                holding = sum(len(instance.claims()) for instance in self.instances.values())
                self.claims_max = max(self.claims_max, holding)
        return self

    def _change(self, commit: Commit, key: str, value: str | None) -> str | None:
        """Apply one change; return the name of the instance that it concerns."""
        parts = key.split("/")
        if len(parts) < 4 or parts[0] != "cluster":
            return None
        kind, name = parts[2], parts[3]
        record = decode(value)
        instance = self.instances.setdefault(name, Instance())
        if kind == "instance" and record is not None:
            resources = record["registeredResources"]
            instance.registered = {
                r["name"].lower(): r["integerValue"] for r in resources if "integerValue" in r
            }
        elif kind == "capacity":
            instance.left = record
        elif kind == "task" and record is not None:
            self._placed(commit.revision, parts[4], name)
            instance.tasks[parts[4]] = record
        elif kind == "task":
            instance.tasks.pop(parts[4], None)
        elif kind == "hold" and record is not None:
            instance.holds[parts[4]] = record
        elif kind == "hold":
            instance.holds.pop(parts[4], None)
        elif kind == "status" and record is not None and record["lastStatus"] == STOPPED:
            instance.stopped.add(parts[4])
        return name

    def _placed(self, revision: int, task: str, name: str) -> None:
        for other, instance in self.instances.items():
            if task in instance.tasks and other != name:
                self.violations.append(f"revision {revision}: task {task} is on {other} and on {name}")
        self.placed.setdefault(task, revision)

    def _check_instance(self, revision: int, name: str) -> None:
        instance = self.instances[name]
        if instance.left is None or not instance.registered:
            return
        claims = instance.claims()
        where = f"revision {revision}: instance {name}"
        for resource in ("cpu", "memory"):
            left, claimed = instance.left[resource], sum(task[resource] for task in claims)
            left += sum(hold[resource] * hold["tasks"] for hold in instance.holds.values())
            registered = instance.registered[resource]
            if left < 0 or left + claimed != registered:
                text = f"{resource}: {left} left and {claimed} claimed of {registered}"
                self.violations.append(f"{where}: {text}")
        ports = sorted(port for task in claims for port in task.get("ports", ()))
        taken = sorted(instance.left.get("ports", ()))
        if len(set(ports)) != len(ports) or taken != ports:
            self.violations.append(f"{where}: ports {taken} taken, {ports} claimed")
