"""Invariants of each workload's keys, checked at every revision from the commits alone.

``synod.history.check`` verifies each offer against its own conditions. This module ignores conditions
and checks the resulting state: the bank's total is constant, lists grow by one unique element at a
time, counters stay within bounds, and free plus claimed capacity equals the total. For the recipes: no
lock holder writes after a later holder, each item leaves the queue exactly once, when it is completed,
and the counter rises by one at a time. This catches a bug that the journal and the reference model
have in common.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from synod.history.format import Change, Commit
from synod.history.model import decode

ACCOUNTS = 5
BALANCE = 100
INSTANCES = 3
INSTANCE_CPU = 10
COUNTER_MAX = 20


@dataclass(slots=True)
class Invariants:
    """Replays commits and collects violations of the workloads' invariants, such as the bank's total."""

    space: dict[str, str] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)
    judged: int = 0
    """The number of checks made: one for each workload (or instance) whose keys a commit changed."""
    _elements: set[str] = field(default_factory=set)

    def fold(self, commits: Iterable[Commit]) -> Invariants:
        for commit in commits:
            self._queue(commit)
            kinds = set()
            for change in commit.changes:
                kind, _, rest = change.key.partition("/")
                if kind == "list":
                    self._list(commit, change)
                elif kind in ("guarded", "tally"):
                    self._check_recipe_write(commit, change)
                if change.value is None:
                    self.space.pop(change.key, None)
                else:
                    self.space[change.key] = change.value
                kinds.add((kind, rest.partition("/")[0] if kind in ("capacity", "task") else ""))
            checks = {"bank": self._bank, "capacity": self._instance, "task": self._instance}
            for kind, name in sorted(kinds):
                if kind in checks:
                    checks[kind](commit, name)
                if kind == "counter":
                    self._counters(commit)
                self.judged += kind in checks or kind in ("counter", "guarded", "list", "queue", "tally")
        return self

    def _add_violation(self, commit: Commit, text: str) -> None:
        self.violations.append(f"revision {commit.revision} ({commit.label}): {text}")

    def _require_unique(self, commit: Commit, element: str, text: str) -> None:
        if element in self._elements:
            self._add_violation(commit, text)
        self._elements.add(element)

    def _list(self, commit: Commit, change: Change) -> None:
        before, after = self.space.get(change.key, ""), change.value
        if after is None or not after.startswith(before) or after.count(",") != before.count(",") + 1:
            self._add_violation(
                commit, f"{change.key} was {before!r} and became {after!r}: not a single append"
            )
            return
        element = after[len(before) :]
        self._require_unique(commit, element, f"{change.key}: {element!r} is appended a second time")

    def _check_recipe_write(self, commit: Commit, change: Change) -> None:
        """Check a write of the ``recipes`` workload: lock holders write in order, the counter rises by one,
        and no two clients get the same count."""
        before, after = self.space.get(change.key), change.value
        if change.key == "guarded/by" and int(after or 0) < int(before or 0):
            self._add_violation(commit, f"holder {after} of the lock wrote after holder {before}")
        elif change.key == "tally/all" and decode(after) != ({"count": _count(before) + 1} if before else {}):
            self._add_violation(commit, f"the count went from {_count(before)} to {_count(after)}")
        elif change.key == "tally/got":
            self._require_unique(commit, f"got {after}", f"two clients got the count {after}")

    def _queue(self, commit: Commit) -> None:
        """Check a commit's changes to the queue. Call this before applying them to ``space``."""
        removed, added, done = [], [], []
        for key, value, *_lease in commit.changes:
            if key == "queue/done":
                done.append(value)
            elif key.startswith("queue/taken/") and value is not None and key in self.space:
                self._add_violation(commit, f"{key}: taken while another consumer holds it")
            elif key.startswith("queue/item/") and value is None:
                removed.append(self.space.get(key))
            elif key.startswith(("queue/item/", "queue/dead/item/")):
                added.append(value)
        for value in added:
            if value in removed:  # a failed item moves, to wait or as a dead letter
                removed.remove(value)
            else:
                self._require_unique(commit, f"item {value}", f"item {value} is in the queue a second time")
        if removed != done:
            self._add_violation(commit, f"items {removed} left the queue, and {done} were done")

    def _bank(self, commit: Commit, _name: str) -> None:
        accounts = {key: value for key, value in self.space.items() if key.startswith("bank/")}
        total = sum(int(value) for value in accounts.values())
        if total != ACCOUNTS * BALANCE or any(int(value) < 0 for value in accounts.values()):
            self._add_violation(
                commit, f"the accounts hold {accounts}, total {total}, expected {ACCOUNTS * BALANCE}"
            )

    def _counters(self, commit: Commit) -> None:
        for change in commit.changes:
            if change.key.startswith("counter/"):
                fields = decode(change.value)
                if not all(0 <= value <= COUNTER_MAX for value in fields.values()):
                    self._add_violation(commit, f"{change.key} is {fields}, outside 0 to {COUNTER_MAX}")

    def _instance(self, commit: Commit, name: str) -> None:
        tasks: list[dict[str, Any]] = [
            decode(value) for key, value in self.space.items() if key.startswith(f"task/{name}/")
        ]
        left = decode(self.space.get(f"capacity/{name}"))
        if left is None:
            self._add_violation(commit, f"instance {name} has tasks, and no capacity")
            return
        claimed = sum(task["cpu"] for task in tasks)
        if left["cpu"] < 0 or left["cpu"] + claimed != INSTANCE_CPU:
            self._add_violation(
                commit, f"instance {name}: {left['cpu']} left and {claimed} claimed of {INSTANCE_CPU}"
            )
        ports = sorted(port for task in tasks for port in task["ports"])
        if len(set(ports)) != len(ports) or sorted(left["ports"]) != ports:
            self._add_violation(
                commit, f"instance {name}: ports {sorted(left['ports'])} taken, {ports} claimed"
            )


def _count(value: str | None) -> int:
    return 0 if value is None else int(decode(value).get("count", 0))
