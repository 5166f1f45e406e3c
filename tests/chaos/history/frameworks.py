"""Checker for the invariants of holds (capacity reservations) and Mesos frameworks, over the commit log.

Like ``placements``, it reads only the commits and shares no code with the scheduler or the master.

* A resource offer covers only free capacity, goes to a subscribed framework, and lasts at most ``OFFER_S``.
* A hold is released when it expires; a resource offer is also released when its framework's subscription
  ends. A hold counts as overdue only while the commits show that a leader and a scheduler are running.
* No Mesos task is placed twice (provided that frameworks do not reuse task ids).
* A removed framework leaves no records behind at the end: see ``leftovers``.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

from synod.history.format import Commit
from synod.history.model import decode

OFFER_S = 60.0
LATE_S = 15.0
"""How long an expired capacity reservation (hold) may remain, counted only while a scheduler is running."""
COMMIT_GAP_S_MAX = 1.0
"""Cap on how much one gap between commits counts toward the time for which an expired capacity reservation
has remained. A longer gap may mean that there was no leader, so nothing could release it."""
FRAMEWORK = "framework/"

_BY_FRAMEWORK = ("framework", "subscription", "notice", "filter", "launched", "executor")
_BY_TASK = ("task", "launch", "outbox", "inbox", "charge")


@dataclass(slots=True)
class FrameworkHistory:
    """Replays one ECS cluster's commits; collects violations by Mesos frameworks and reservations."""

    cluster: str = "default"
    violations: list[str] = field(default_factory=list)
    placed: set[str] = field(default_factory=set)
    """The Mesos ids of all placed tasks."""
    acknowledged: set[str] = field(default_factory=set)
    """The ids of the Mesos tasks whose terminal update counts as acknowledged: the master deleted their
    record while their framework still existed."""
    preempted: set[str] = field(default_factory=set)
    """Tasks that were preempted, directly or with their executor."""
    removed: set[str] = field(default_factory=set)
    """The ids of removed frameworks."""
    offers: int = 0
    expired: int = 0
    """The number of resource offers made, and the number that expired."""
    late_s_max: float = 0.0
    _records: dict[tuple[str, ...], Any] = field(default_factory=dict)
    """Live records, keyed by the key's components from the record kind on."""
    _links: dict[str, dict[str, str]] = field(default_factory=dict)
    """Each Mesos task's link to its framework (framework id, Mesos task id, executor), by Synod's task id."""
    _late_s: dict[tuple[str, ...], float] = field(default_factory=dict)
    """The time for which each hold has been overdue."""

    def fold(self, timed: Sequence[tuple[float, Commit]]) -> FrameworkHistory:
        """Replay a whole history, given as (wall-clock seconds, commit) pairs."""
        spans, before = _schedulers(timed), -inf
        for now, commit in timed:
            is_working = any(first < commit.revision <= last for first, last in spans)
            worked_s = min(max(now - before, 0.0), COMMIT_GAP_S_MAX) if is_working else 0.0
            problems = list(self._check_overdue_holds(now, worked_s))
            # Holds come last: they are checked against the capacity and subscriptions after the commit.
            for key, value, *_ in sorted(commit.changes, key=lambda change: "/hold/" in change[0]):
                root, *parts = key.split("/")
                if root in ("cluster", "launch") and parts[0] == self.cluster and len(parts) > 2:
                    path = tuple(parts[1:]) if root == "cluster" else (root, *parts[1:])
                    problems += self._change(path, decode(value), now)
            self.violations += (f"revision {commit.revision}: {text}" for text in problems)
            before = now
        return self

    def leftovers(self) -> list[str]:
        """Return a violation for each record that still belongs to a removed framework."""
        return [
            f"{'/'.join(path)} of the removed framework {owner} was not deleted"
            for path, record in self._records.items()
            if (owner := self._owner(path, record)) in self.removed
        ]

    def _owner(self, path: tuple[str, ...], record: Any) -> str | None:
        kind = path[0]
        if kind in _BY_FRAMEWORK:
            return path[1]
        if kind == "hold":
            return str(record["claimant"].split("/")[1]) if record["claimant"].startswith(FRAMEWORK) else None
        if kind == "task" and self._records.get(("status", *path[1:]), {}).get("lastStatus") == "STOPPED":
            return None  # its agent will delete it eventually
        return self._links.get(path[2], {}).get("id") if kind in _BY_TASK else None

    def _check_overdue_holds(self, now: float, worked_s: float) -> Iterator[str]:
        for path, before_s in self._late_s.items():
            hold = self._records[path]
            framework = _offered_to(hold)
            is_orphan = framework and ("subscription", framework) not in self._records
            due_s = worked_s if is_orphan else min(worked_s, max(0.0, now - hold["heldUntil"]))
            self._late_s[path] = late_s = before_s + due_s
            self.late_s_max = max(self.late_s_max, late_s)
            if before_s <= LATE_S < late_s:
                what = "its framework's subscription" if is_orphan else "its limit"
                yield f"{'/'.join(path)} for {hold['claimant']} has outlived {what} by {LATE_S:g} s"

    def _change(self, path: tuple[str, ...], record: Any, now: float) -> Iterator[str]:
        kind, old = path[0], self._records.pop(path, None)
        if record is not None:
            self._records[path] = record
        if kind == "framework" and (record is None or record.get("removedAt") is not None):
            self.removed.add(path[1])
        elif kind == "launched" and old and record is None and path[1] not in self.removed:
            self.acknowledged.add(old["taskId"])
        elif kind == "task" and record and "framework" in record:
            yield from self._task(path[2], record)
        elif kind == "hold" and record is None:
            self._late_s.pop(path, None)
            self.expired += bool(old and _offered_to(old) and now >= old["heldUntil"])
        elif kind == "hold":
            if old is None or old["heldUntil"] != record["heldUntil"]:
                self._late_s[path] = 0.0
            if old is None and _offered_to(record):
                yield from self._offered(path[1], record)
            elif _offered_to(record) and record["heldUntil"] > old["heldUntil"]:
                yield f"an offer to {record['claimant']} was extended"

    def _task(self, own_id: str, record: dict[str, Any]) -> Iterator[str]:
        link = record["framework"]
        if own_id not in self._links and (task := link.get("taskId")):
            if task in self.placed:
                yield f"Mesos task {task} is placed twice"
            self.placed.add(task)
        self._links[own_id] = link
        if record.get("stoppedReason", "").startswith("Preempted"):
            inside = (member for member in self._links.values() if member.get("executor") == own_id)
            self.preempted.update(member["taskId"] for member in (link, *inside) if member.get("taskId"))

    def _offered(self, instance: str, hold: dict[str, Any]) -> Iterator[str]:
        self.offers += 1
        left = self._records.get(("capacity", instance), {})
        if min(left.get("cpu", 0), left.get("memory", 0)) < 0:
            yield f"a resource offer on {instance} exceeds its free capacity"
        if ("subscription", _offered_to(hold)) not in self._records:
            yield f"{hold['claimant']} gets an offer, but is not subscribed"
        if round(hold["heldUntil"] - hold["takenAt"]) > OFFER_S:
            yield f"an offer to {hold['claimant']} is for more than {OFFER_S:g} s"


def _offered_to(hold: dict[str, Any]) -> str:
    kind, *names = str(hold["claimant"]).split("/")
    return names[0] if kind == "framework" and len(names) == 1 else ""


def _schedulers(timed: Sequence[tuple[float, Commit]]) -> list[tuple[int, int]]:
    """Return the first and last revision committed by each scheduler (any client that reserved capacity)."""
    spans: dict[str, tuple[int, int]] = {}
    takers = set()
    for _, commit in timed:
        spans[commit.client] = spans.get(commit.client, (commit.revision,))[0], commit.revision
        if any("/hold/" in key and value is not None for key, value, *_ in commit.changes):
            takers.add(commit.client)
    return [spans[client] for client in sorted(takers)]
