"""Counts the machines of a pool, and finds what blocks the removal of each one. PURE."""

from collections import Counter
from functools import cached_property
from math import inf

from cluster.fit.demands import JOB_DIRECTORIES, SHARED_DIRECTORIES
from cluster.fit.strategies import FARGATE
from cluster.kinds import Kind
from cluster.pools import PoolView, pool_names, pool_view
from cluster.pools.fargate import could_use_pool, fargate_settings
from cluster.pools.new_machines import NewMachine, new_machine
from cluster.pools.providers import provider_of
from cluster.records import DesiredStatus, InstanceStatus
from cluster.records.jobs import Attempt, JobState
from cluster.records.pools import MACHINE_ATTRIBUTE, CapacityProvider, Machine, MachineState
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.status.lifecycle import wanted_count
from cluster.storage.volumes import SHOWN
from journal.util.lazy import dataclass
from schedulers.losses import recovery_s
from schedulers.service.view import goal_of


@dataclass(frozen=True, slots=True, eq=False)
class Member:
    name: str
    """Of its machine, or the id of an instance that was joined by hand."""
    machine: Machine | None
    instance: InstanceView | None
    """None until its agent has registered."""
    lost_at: float = inf
    """When its agent will have been disconnected for the join timeout."""

    def is_in(self, *states: MachineState) -> bool:
        return self.machine is not None and self.machine.state in states

    @property
    def is_active(self) -> bool:
        """Say whether it has joined, and nobody drains it."""
        has_joined = self.machine is None or self.is_in(MachineState.JOINED, MachineState.UNKNOWN)
        return has_joined and self.instance is not None and self.instance.status is InstanceStatus.ACTIVE

    @property
    def is_connected(self) -> bool:
        return self.instance is not None and self.instance.connected


class Pool:
    """A pool in one cluster, at one revision and time."""

    def __init__(self, census: Census, view: PoolView) -> None:
        self.view, self.name, self.status = view, view.name, view.status
        self.is_deleted = view.desired is None
        self.record = view.desired.record if view.desired else CapacityProvider(name=view.name, size=0)
        self.idle_s = self.record.idle_s if self.record.size is None else 0.0
        if self.is_deleted and self.name == FARGATE and could_use_pool(census.state, census.cluster):
            # Only its provider is missing, as it is for a moment when the schedulers restart.
            self.idle_s = fargate_settings(census.state).record.idle_s
        self.provider = provider_of(census.state, census.cluster, view.name)
        self.new: NewMachine | None = (
            new_machine(census.state, view, self.provider) if self.provider else None
        )
        timeout_s = self.record.join_timeout_s
        self.members = [
            Member(name, at.record, instance, census.lost_at(instance, timeout_s))
            for name, at in view.machines.items()
            for instance in [census.instance_of(at.record)]
        ]
        own = {member.instance.id for member in self.members if member.instance}
        others = (instance for instance in view.instances if instance.id not in own)
        self.members += [Member(it.id, None, it, census.lost_at(it, timeout_s)) for it in others]
        self.running = [it for it in self.members if it.is_active and census.now < it.lost_at]
        self.requested = [it for it in self.members if it.is_in(MachineState.REQUESTED)]
        self.draining = [it for it in self.members if it.is_in(MachineState.DRAINING) and it.is_connected]
        self.size = len(self.running) + len(self.requested)
        """The machines that take tasks, or soon will."""
        unended = sum(not (at.record.has_ended or at.record.is_missing) for at in view.machines.values())
        by_hand = sum(it.machine is None for it in self.running)
        self.vacancies = self.ceiling - unended - by_hand
        """How many more it may request. A machine counts until its provider has stopped or lost it."""
        if self.provider and self.provider.machines_max is not None:
            self.vacancies = min(self.vacancies, self.provider.machines_max - unended)

    @property
    def ceiling(self) -> int:
        return self.record.maximum if self.record.size is None else self.record.size

    @property
    def moves_tasks(self) -> bool:
        return self.record.moves_tasks and not self.is_deleted

    @property
    def may_add(self) -> int:
        """Return how many more machines waiting tasks can count on."""
        return max(0, self.vacancies) if self.provider and self.status.retry_at is None else 0

    @property
    def may_request(self) -> int:
        """Return how many it may request now. After a failure that is one, until one has joined."""
        return min(self.may_add, int(not self.requested)) if self.status.failures else self.may_add


class Census:
    """The pools of one cluster."""

    def __init__(self, state: ClusterState, cluster: str, now: float) -> None:
        self.state, self.cluster, self.now = state, cluster, now
        self.pools = {
            name: Pool(self, pool_view(state, cluster, name)) for name in pool_names(state, cluster)
        }

    def instance_of(self, machine: Machine) -> InstanceView | None:
        if machine.instance:
            return self.state.instance(self.cluster, machine.instance)
        named = self.state.instances_with(self.cluster, MACHINE_ATTRIBUTE, machine.name)
        started = (it for it in named if it.record.attribute(MACHINE_ATTRIBUTE) == machine.name)
        return next((it for it in started if it.status is not InstanceStatus.INACTIVE), None)

    @cached_property
    def reachable_since(self) -> float | None:
        """Return since when some agent has been connected; None: none is."""
        alive = (view.alive.record for view in self.state.instances(self.cluster) if view.alive)
        return min((it.connected_at for it in alive), default=None)

    def lost_at(self, instance: InstanceView | None, timeout_s: float) -> float:
        """After an outage of the network, every agent gets the whole timeout to come back."""
        if instance is None or instance.away_since is None:
            return inf
        return max(instance.away_since, self.reachable_since or 0.0) + max(timeout_s, recovery_s(self.state))

    def is_daemon(self, task: TaskView) -> bool:
        view = self.state.service(self.cluster, task.task.service) if task.task.service else None
        return view is not None and not view.service.is_replica

    def work_on(self, member: Member) -> list[TaskView]:
        """Return the tasks that a machine is needed for: all that should run, except daemons."""
        tasks = self.state.live_tasks(self.cluster, member.instance.id) if member.instance else ()
        wanted = (it for it in tasks if it.task.desired_status is DesiredStatus.RUNNING)
        work = (it for it in wanted if not (self.is_daemon(it) or it.task.claim_of))
        return sorted(work, key=lambda it: (-it.task.cpu, -it.task.memory, it.id))

    # -- what keeps a machine -----------------------------------------------------------

    def keeps(self, member: Member) -> str:
        """Return what would be lost with a machine, going on from "it"; "" if nothing would."""
        if member.is_in(MachineState.UNKNOWN):
            return "may hold what this journal does not know of"
        if member.instance is None:
            return self.data_on(member.machine.instance) if member.machine and member.machine.instance else ""
        if data := self.data_on(member.instance.id):
            return data
        for task in self.state.live_tasks(self.cluster, member.instance.id):
            if task.task.desired_status is DesiredStatus.RUNNING and (why := self._is_bound(task)):
                return f"runs task {task.id[:SHOWN]}, which {why}"
        return ""

    @cached_property
    def has_unreadable_records(self) -> bool:
        kinds = Kind.TASK, Kind.STATUS, Kind.VOLUME, Kind.INVENTORY, Kind.JOB, Kind.JOB_DATA
        prefix = Kind.CLUSTER.key(self.cluster) + b"/"
        return any(key.startswith(prefix) for key in self.state.invalid) and self.state.has_invalid(*kinds)

    def _is_bound(self, view: TaskView) -> str:
        task = view.task
        if (task.protected_until or 0.0) > self.now:
            return "is protected"
        if task.job is not None or self.is_daemon(view):
            return ""
        service = self.state.service(self.cluster, task.service) if task.service else None
        if service is None or service.service.restart is not None:
            return "nothing would restart elsewhere"
        goal = goal_of(service.service, wanted_count(service))
        if goal.desired > 0 and goal.maximum <= goal.desired <= goal.minimum:
            return "its service may neither stop nor replace first"
        return ""

    def data_on(self, instance: str) -> str:
        """Return what its disk may hold, going on from "it". Only an operator stops a machine with any."""
        if self.has_unreadable_records:
            return "may hold something: a record of a task, a job or a volume is invalid"
        return self._volumes.get(instance) or self._job_data.get(instance, "")

    @cached_property
    def _volumes(self) -> dict[str, str]:
        """A volume without a home counts too, unless another agent of the same Docker engine has it."""
        state, cluster, kept = self.state, self.cluster, dict[str, str]()
        for home in (at.record for at in state.volumes(cluster)):
            for instance in filter(None, (home.instance, home.moving_to)):
                kept.setdefault(instance, f"holds volume {home.name}")
        copies = [
            (instance, name, copy.store or at.record.store or instance)
            for instance, at in state.inventories(cluster).items()
            for name, copy in at.record.volumes.items()
            if not (copy.missing or copy.unclaimed or state.volume(cluster, name))
        ]
        keepers: dict[tuple[str, str], str] = {}
        for instance, name, store in sorted(copies, key=lambda it: (self._rank_as_keeper(it[0]), it)):
            if keepers.setdefault((name, store), instance) == instance:
                kept.setdefault(instance, f"holds volume {name}")
        return kept

    def _rank_as_keeper(self, instance: str) -> int:
        """Those that were joined by hand come first, and deregistered ones last."""
        view = self.state.instance(self.cluster, instance)
        if view is None or view.status in (None, InstanceStatus.INACTIVE):
            return 2
        return int(MACHINE_ATTRIBUTE in view.attributes)

    @cached_property
    def _job_data(self) -> dict[str, str]:
        kept: dict[str, str] = {}
        for job in self.state.jobs(self.cluster):
            for instance, at in self.state.records(Kind.JOB_DATA, self.cluster, job).items():
                view = self.state.job(self.cluster, job)
                if at.record.has_output or (view and view.state is not JobState.SUCCEEDED):
                    what = "an output" if at.record.has_output else "unfinished work"
                    kept.setdefault(instance, f"holds {what} of job {job}")
            for attempt in self.state.records(Kind.OPEN_ATTEMPT, self.cluster, job).values():
                if self._has_left_data(attempt.record):
                    kept.setdefault(attempt.record.instance, f"holds data of job {job}")
        return kept

    def _has_left_data(self, attempt: Attempt) -> bool:
        """An attempt of a gang stays open, and its data unrecorded, until the whole gang has ended."""
        task = self.state.task(self.cluster, attempt.task)
        if not (task and task.status and (task.status.output_bytes or task.status.checkpoint_bytes)):
            return False
        view = self.state.instance(self.cluster, task.instance)
        return view is None or view.attributes.get(JOB_DIRECTORIES.attribute) != SHARED_DIRECTORIES

    @cached_property
    def open_attempts(self) -> Counter[str]:
        """Return, by instance, the attempts whose outcome is not recorded: they may have left something."""
        jobs = (
            self.state.records(Kind.OPEN_ATTEMPT, self.cluster, it) for it in self.state.jobs(self.cluster)
        )
        return Counter(at.record.instance for attempts in jobs for at in attempts.values())
