"""What holds and Mesos frameworks promise, checked in the journal's history.

Like ``placements``, it reads the commits alone and shares no code with the scheduler or the master.

* A resource offer is made of free room, to a framework that is subscribed, for at most ``OFFER_S``.
* A hold goes when its time is up, and a resource offer also when its framework's subscription has gone.
  Only the time counts in which a leader and a scheduler are seen to work.
* No Mesos task is placed twice (if frameworks do not use an id again).
* Nothing of a removed framework is left at the end: see ``leftovers``.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

from synod.history.format import Commit
from synod.history.model import decode

OFFER_S = 60.0
LATE_S = 15.0
"""How much working time a scheduler may take to release a hold."""
SILENCE_S = 1.0
"""Of the time between two commits no more than this counts: there may have been no leader."""
FRAMEWORK = "framework/"

_BY_FRAMEWORK = ("framework", "subscription", "notice", "filter", "launched", "executor")
_BY_TASK = ("task", "launch", "outbox", "inbox", "charge")


@dataclass(slots=True)
class FrameworkHistory:
    """Folds the commits of one cluster, and remembers what was wrong."""

    cluster: str = "default"
    violations: list[str] = field(default_factory=list)
    placed: set[str] = field(default_factory=set)
    """Mesos's ids of tasks."""
    acknowledged: set[str] = field(default_factory=set)
    """Those that the master has forgotten although their framework was not removed."""
    preempted: set[str] = field(default_factory=set)
    """Those that were preempted, or whose executor was."""
    removed: set[str] = field(default_factory=set)
    """Frameworks."""
    offers: int = 0
    expired: int = 0
    """Resource offers: all, and those that stood until their time was up."""
    late_s_max: float = 0.0
    _records: dict[tuple[str, ...], Any] = field(default_factory=dict)
    """By the parts of the key from the kind on."""
    _links: dict[str, dict[str, str]] = field(default_factory=dict)
    """What each task of a framework has under ``framework``, by its own id."""
    _late_s: dict[tuple[str, ...], float] = field(default_factory=dict)
    """Of each hold."""

    def fold(self, timed: Sequence[tuple[float, Commit]]) -> FrameworkHistory:
        """Take in a whole history: each commit with its time, in seconds of the wall clock."""
        spans, before = _schedulers(timed), -inf
        for now, commit in timed:
            is_working = any(first < commit.revision <= last for first, last in spans)
            found = list(self._wait(now, min(max(now - before, 0.0), SILENCE_S) if is_working else 0.0))
            # Holds last: they are judged by the capacity and the subscriptions that the commit leaves.
            for key, value, *_ in sorted(commit.changes, key=lambda change: "/hold/" in change[0]):
                root, *parts = key.split("/")
                if root in ("cluster", "launch") and parts[0] == self.cluster and len(parts) > 2:
                    where = tuple(parts[1:]) if root == "cluster" else (root, *parts[1:])
                    found += self._change(where, decode(value), now)
            self.violations += (f"revision {commit.revision}: {text}" for text in found)
            before = now
        return self

    def leftovers(self) -> list[str]:
        """Return what the frameworks that were removed still have."""
        return [
            f"{'/'.join(where)} of the removed framework {owner} stays"
            for where, record in self._records.items()
            if (owner := self._owner(where, record)) in self.removed
        ]

    def _owner(self, where: tuple[str, ...], record: Any) -> str | None:
        kind = where[0]
        if kind in _BY_FRAMEWORK:
            return where[1]
        if kind == "hold":
            return str(record["claimant"].split("/")[1]) if record["claimant"].startswith(FRAMEWORK) else None
        if kind == "task" and self._records.get(("status", *where[1:]), {}).get("lastStatus") == "STOPPED":
            return None  # its agent deletes it in time
        return self._links.get(where[2], {}).get("id") if kind in _BY_TASK else None

    def _wait(self, now: float, worked_s: float) -> Iterator[str]:
        for where, before_s in self._late_s.items():
            hold = self._records[where]
            framework = _offered_to(hold)
            is_orphan = framework and ("subscription", framework) not in self._records
            due_s = worked_s if is_orphan else min(worked_s, max(0.0, now - hold["heldUntil"]))
            self._late_s[where] = late_s = before_s + due_s
            self.late_s_max = max(self.late_s_max, late_s)
            if before_s <= LATE_S < late_s:
                what = "its framework's subscription" if is_orphan else "its limit"
                yield f"{'/'.join(where)} for {hold['claimant']} has outlived {what} by {LATE_S:g} s"

    def _change(self, where: tuple[str, ...], record: Any, now: float) -> Iterator[str]:
        kind, old = where[0], self._records.pop(where, None)
        if record is not None:
            self._records[where] = record
        if kind == "framework" and (record is None or record.get("removedAt") is not None):
            self.removed.add(where[1])
        elif kind == "launched" and old and record is None and where[1] not in self.removed:
            self.acknowledged.add(old["taskId"])
        elif kind == "task" and record and "framework" in record:
            yield from self._task(where[2], record)
        elif kind == "hold" and record is None:
            self._late_s.pop(where, None)
            self.expired += bool(old and _offered_to(old) and now >= old["heldUntil"])
        elif kind == "hold":
            if old is None or old["heldUntil"] != record["heldUntil"]:
                self._late_s[where] = 0.0
            if old is None and _offered_to(record):
                yield from self._offered(where[1], record)
            elif _offered_to(record) and record["heldUntil"] > old["heldUntil"]:
                yield f"an offer to {record['claimant']} is prolonged"

    def _task(self, own_id: str, record: dict[str, Any]) -> Iterator[str]:
        link = record["framework"]
        if own_id not in self._links and (task := link.get("taskId")):
            if task in self.placed:
                yield f"Mesos task {task} is placed twice"
            self.placed.add(task)
        self._links[own_id] = link
        if record.get("stoppedReason", "").startswith("Preempted"):
            inside = (it for it in self._links.values() if it.get("executor") == own_id)
            self.preempted.update(it["taskId"] for it in (link, *inside) if it.get("taskId"))

    def _offered(self, instance: str, hold: dict[str, Any]) -> Iterator[str]:
        self.offers += 1
        left = self._records.get(("capacity", instance), {})
        if min(left.get("cpu", 0), left.get("memory", 0)) < 0:
            yield f"room on {instance} is offered that is not free"
        if ("subscription", _offered_to(hold)) not in self._records:
            yield f"{hold['claimant']} gets an offer, but is not subscribed"
        if round(hold["heldUntil"] - hold["takenAt"]) > OFFER_S:
            yield f"an offer to {hold['claimant']} is for more than {OFFER_S:g} s"


def _offered_to(hold: dict[str, Any]) -> str:
    kind, *names = str(hold["claimant"]).split("/")
    return names[0] if kind == "framework" and len(names) == 1 else ""


def _schedulers(timed: Sequence[tuple[float, Commit]]) -> list[tuple[int, int]]:
    """Return the first and the last revision of each client that is a scheduler: it has taken a hold."""
    spans: dict[str, tuple[int, int]] = {}
    takers = set()
    for _, commit in timed:
        spans[commit.client] = spans.get(commit.client, (commit.revision,))[0], commit.revision
        if any("/hold/" in key and value is not None for key, value, *_ in commit.changes):
            takers.add(commit.client)
    return [spans[client] for client in sorted(takers)]
