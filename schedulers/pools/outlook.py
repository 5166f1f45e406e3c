"""Computes the desired size of each pool, and the machines that it does not need. PURE.

A machine whose tasks fit elsewhere is not needed. ECS counts every machine with a task; but services spread
onto spare machines, so a target below 100 would keep adding more.
"""

from collections import Counter
from collections.abc import Set
from dataclasses import field, replace

from cluster.fit.feasible import Judge, Need, allowance, need_of_service
from cluster.query import QueryInvalid
from cluster.records import StrategyType
from cluster.state import TaskView
from cluster.storage.volumes import as_service_runs
from journal.util.backoff import doubled_s
from journal.util.lazy import dataclass
from journal.util.text import counted
from schedulers.job.pending import Unplaceable, definition_of, need_of_run
from schedulers.pools.members import Census, Member, Pool
from schedulers.pools.packing import Packing, Tally
from schedulers.pools.waiting import waiting

EMPTIED_MAX = 50
"""Machines with tasks that one look at a pool tries to empty. The next look goes on."""
UNDRAINED_S_MAX = 86_400.0
SPREAD_MIN = 2


@dataclass(slots=True)
class Outlook:
    pool: Pool
    tally: Tally
    needed: int = 0
    """Machines that its tasks and those that wait would fill, with no regard to its bounds."""
    desired: int = 0
    removable: list[Member] = field(default_factory=list)
    """In the order in which they would go. The tasks of all of them together fit elsewhere."""
    stays: dict[str, str] = field(default_factory=dict)
    """By name, why each other running machine is not removable, going on from "it"."""


class Forecast:
    """The outlook of every pool of a cluster."""

    def __init__(self, census: Census) -> None:
        self.census = census
        requests, self.changes_at = waiting(census.state, census.cluster, census.now)
        self.packing = Packing(census, requests)
        self._receivers = set(self.packing.given)
        """Machines that are to take tasks which they do not have yet."""
        self._leaving: set[str] = set()
        self.outlooks = [Outlook(pool, self.packing.tallies[name]) for name, pool in census.pools.items()]
        occupied = [self._sort_out(outlook) for outlook in self.outlooks]
        for outlook, members in zip(self.outlooks, occupied, strict=True):
            self._consolidate(outlook, members)
        for outlook in self.outlooks:
            self._size(outlook)

    def _sort_out(self, outlook: Outlook) -> list[Member]:
        """Note the empty machines that can go. Return those that could if their tasks fit elsewhere."""
        census, pool, occupied = self.census, outlook.pool, []
        outlook.removable += [it for it in reversed(pool.requested) if it.name not in self._receivers]
        for member in sorted(
            pool.running, key=lambda it: (-(it.machine.since if it.machine else 0), it.name)
        ):
            assert member.instance is not None
            tasks = census.work_on(member)
            protections = (it.task.protected_until or 0.0 for it in tasks)
            self.changes_at = min([self.changes_at, *(at for at in protections if at > census.now)])
            if why := self._why_kept(pool, member, len(tasks)):
                outlook.stays[member.name] = why
            elif tasks:
                occupied.append(member)
            else:
                outlook.removable.append(member)
                self._leaving.add(member.instance.id)
        return occupied

    def _why_kept(self, pool: Pool, member: Member, tasks: int) -> str:
        assert member.instance is not None
        if member.machine is None:
            return "was not started by Synod"
        if why := self.census.keeps(member):
            return why
        if not member.is_connected:
            return "has no agent connected"
        if member.instance.id in self._receivers:
            return "has room for tasks that wait"
        if tasks and not pool.moves_tasks:
            return f"runs {counted(tasks, 'task')}, and this pool gives up only empty machines"
        if tasks and (undone := member.machine.undrained) > 0:
            pause_s = doubled_s(max(pool.record.idle_s, 1.0), undone, UNDRAINED_S_MAX)
            if (until := member.machine.since + pause_s) > self.census.now:
                self.changes_at = min(self.changes_at, until)
                return f"runs {counted(tasks, 'task')}, and its last drain was undone"
        return ""

    def _consolidate(self, outlook: Outlook, occupied: list[Member]) -> None:
        for number, member in enumerate(sorted(occupied, key=self._load)):
            assert member.instance is not None
            tasks = self.census.work_on(member)
            if member.instance.id in self._receivers:
                outlook.stays[member.name] = (
                    f"runs {counted(len(tasks), 'task')}, and has room for those of another"
                )
            elif number >= EMPTIED_MAX:
                outlook.stays[member.name] = (
                    f"runs {counted(len(tasks), 'task')}, and emptier machines go first"
                )
            elif why := self._why_spread(outlook.pool, tasks) or self._move(
                member.instance.id, tasks, set(outlook.tally.ids)
            ):
                outlook.stays[member.name] = f"runs {counted(len(tasks), 'task')}{why}"
            else:
                outlook.removable.append(member)

    def _why_spread(self, pool: Pool, tasks: list[TaskView]) -> str:
        """A service that asks to be spread keeps two machines, unless the size was set by hand."""
        state, cluster = self.census.state, self.census.cluster
        for name in (
            sorted({it.task.service for it in tasks if it.task.service}) if pool.record.size is None else ()
        ):
            view = state.service(cluster, name)
            if view and any(it.type is StrategyType.SPREAD for it in view.service.placement_strategy):
                hosts = {at.record.instance for at in state.service_index(cluster, name).values()}
                if len(hosts.intersection(self.packing.present) - self._leaving) == SPREAD_MIN:
                    return f", and service {name} is to be spread"
        return ""

    def _load(self, member: Member) -> tuple[float, int, str]:
        assert member.instance is not None
        tasks, whole = [it.task for it in self.census.work_on(member)], member.instance.record
        cpu, memory = sum(it.cpu for it in tasks), sum(it.memory for it in tasks)
        return max(cpu / max(whole.cpu, 1), memory / max(whole.memory, 1)), len(tasks), member.name

    def _move(self, instance: str, tasks: list[TaskView], own: Set[str]) -> str:
        """Give all of a machine's tasks to machines that stay, or return why not. ``own``: its pool's."""
        sketch, moved = self.packing.sketch, list[tuple[str, Need, int, str]]()
        others = [it for it in self.packing.present if it != instance and it not in self._leaving]
        alike = {_kind(view): view for view in tasks}
        for kind, left in Counter(map(_kind, tasks)).items():
            judge = self._judge(alike[kind])
            # A service's successor starts beside the old task, so both are charged for a while.
            team = judge.need.team if judge and alike[kind].task.service else ""
            lacks_quota = judge and team and allowance(sketch, self.census.cluster, judge.need) < left
            # A task that names its pools would go by their weights, and so come back to this one.
            for other in (it for it in others if it in own or not judge.pools) if judge else ():
                assert judge is not None
                if left and (taken := min(left, judge.room(sketch.view(other)))):
                    sketch.take(other, judge.need.claim, taken, judge.need.group)
                    sketch.charge(team, judge.need.claim, taken)
                    moved.append((other, judge.need, taken, team))
                    left -= taken
            if left or lacks_quota:
                for other, need, taken, payer in moved:
                    sketch.give_back(other, need.claim, taken, need.group)
                    sketch.charge(payer, need.claim, -taken)
                if left:
                    return " that no other machine in use has room for"
                return f", and the quota of team {team} has no room for successors"
        self._leaving.add(instance)
        self._receivers.update(other for other, *_ in moved)
        return ""

    def _judge(self, view: TaskView) -> Judge | None:
        """Return the judge of a task's successor; None if there can be none."""
        state, cluster, task = self.census.state, self.census.cluster, view.task
        try:
            if (
                task.job
                and (job := state.job(cluster, task.job.job))
                and (step := job.job.step(task.job.step))
            ):
                need = need_of_run(step.run, definition_of(state, step.run), job.job.team)
                return Judge(self.packing.sketch, need)
            service = state.service(cluster, task.service) if task.service else None
            if service is None or (at := state.definition(service.service.task_definition)) is None:
                return None
            need = need_of_service(
                service.service, as_service_runs(state, cluster, service.service, at.record)
            )
            return Judge(self.packing.sketch, replace(need, lost=frozenset({view.instance})))
        except Unplaceable, QueryInvalid:
            return None

    def _is_busy(self, member: Member) -> bool:
        """A lost machine needs a replacement only for tasks that could start on one."""
        tasks = self.census.work_on(member)
        if self.census.now < member.lost_at:
            return bool(tasks)
        judges = map(self._judge, tasks)
        return any(judge and not judge.need.volumes for judge in judges)

    def _size(self, outlook: Outlook) -> None:
        pool, tally, record = outlook.pool, outlook.tally, outlook.pool.record
        ours = set(tally.ids) - self._leaving
        busy = (it.instance.id for it in pool.members if it.instance and self._is_busy(it))
        filled = len(ours & {*busy, *self._receivers})
        outlook.needed = filled + tally.beyond
        desired = pool.size
        if record.follows_demand:
            desired = -(-filled * 100 // record.scaling.target_capacity)
            if tally.new:  # its empty machines are of no use to what waits
                desired = max(desired, pool.size + tally.new)
        bounded = min(max(desired, record.minimum), record.maximum)
        outlook.desired = bounded if record.size is None else record.size


def _kind(view: TaskView) -> tuple[str, str, str]:
    """Return what tasks have in common whose successors need the same."""
    job = view.task.job
    return (view.task.group, job.job, job.step) if job else (view.task.group, "", "")
