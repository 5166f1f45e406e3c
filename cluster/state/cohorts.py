"""Cohorts: each service's tasks that should run, grouped by everything that determines their health. PURE.

Tasks of one cohort are in the same state of health, so ``cluster.status.health`` judges one of each.
A service's health then costs the same however many tasks it has.
"""

from collections.abc import Iterator, Mapping

from cluster.records import SeenTargets
from cluster.state.indexes import Index, Label
from cluster.state.views import At, InstanceView, Phase, TaskView

Member = tuple[str, str]
"""(task, instance)"""


def is_away(instance: InstanceView | None) -> bool:
    return instance is not None and instance.registration is not None and not instance.connected


def cohort_of(view: TaskView, instance: InstanceView | None, seen: Mapping[str, At[SeenTargets]]) -> Label:
    """Return a task's cohort, which begins with its group; empty if it is in none."""
    if view.desired is None or not view.task.service:
        return ()
    task, status, phase = view.task, view.status, view.phase
    if phase is not Phase.RUNNING and phase is not Phase.PENDING:
        return ()
    health = status.health_status if status else None
    contact = "away" if is_away(instance) else "unseen" if view.is_unseen else ""
    cohort: Label = (task.group, task.started_by, phase, health or "", contact)
    for balancer in sorted(seen):
        for target in seen[balancer].record.targets:
            cohort += (balancer, target.group, target.state, target.description)
    return cohort


class Cohorts:
    """Of one cluster."""

    def __init__(self) -> None:
        self._index: Index[Member] = Index()
        self._of_task: dict[Member, Label] = {}
        self._of_group: dict[str, dict[Label, Label]] = {}
        """Each cohort maps to itself, so that its tasks share one tuple."""

    def __bool__(self) -> bool:
        return bool(self._of_task)

    def move(self, member: Member, new: Label) -> None:
        """Put a task into a cohort; into none if ``new`` is empty."""
        old = self._of_task.get(member, ())
        if old == new:
            return
        self._index.change(member, [old] if old else [], [new] if new else [])
        if new:
            self._of_task[member] = self._of_group.setdefault(new[0], {}).setdefault(new, new)
        else:
            del self._of_task[member]
        if old and not self._index.count(old):
            del self._of_group[old[0]][old]
            if not self._of_group[old[0]]:
                del self._of_group[old[0]]

    def of_task(self, member: Member) -> Label:
        return self._of_task.get(member, ())

    def of_group(self, group: str) -> Iterator[tuple[Member, int]]:
        """Yield the first task of each of a group's cohorts, and how many tasks the cohort has."""
        for cohort in self._of_group.get(group, ()):
            yield self._index.members(cohort)[0], self._index.count(cohort)
