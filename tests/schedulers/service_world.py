"""Services on the journal's own fold, on virtual time: instances that fail, agents that are slow, and any
number of scheduler copies that lag, crash and collide. Every accepted step is checked as it is folded."""

import heapq
import itertools
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from cluster import offers
from cluster.records import (
    Alive,
    ContainerDefinition,
    ContainerInstance,
    ContainerStatus,
    Deployment,
    DeploymentCircuitBreaker,
    DeploymentConfiguration,
    DesiredStatus,
    HealthCheck,
    HealthStatus,
    InstanceStatus,
    LastStatus,
    RolloutState,
    SchedulingStrategy,
    Service,
    ServiceStatus,
    StopCode,
    TaskDefinition,
    TaskStatus,
    attributes,
    deployment_id,
    resources,
)
from cluster.state import ClusterState, TaskView
from journal.offers import LeaseRevoke, Offer, Rejected, Verdict
from schedulers.losses import Losses
from schedulers.service.events import CHARACTERS_MAX
from schedulers.service.images import runs_other_image
from schedulers.service.offer import offer_of
from schedulers.service.reconcile import Step, reconcile
from scripts.replay.virtual import VirtualCluster

CLUSTER = "c"
EPOCH = 1_700_000_000.0
GRACE_S = 30.0
HEALTHY_AFTER_S = 2.0


@dataclass(slots=True)
class Copy:
    """A scheduler process: what it has heard of the journal, and nothing else."""

    rng: random.Random
    state: ClusterState
    heard: int = 0
    losses: Losses = field(default_factory=lambda: Losses(GRACE_S))
    decided: int = -1
    """The revision that it decided from last..."""
    wake_at: float = 0.0
    """...and until when nothing is new but the time."""
    misses_some: bool = False
    """An instance is away, so that time alone may change its losses."""


@dataclass(slots=True)
class Instance:
    id: str
    lease: int = 0
    up: bool = True
    tasks: list[tuple[TaskView, bool, bool, bool]] = field(default_factory=list)
    """Those that had not stopped at the revision ``listed``: whether each is to stop, pending, checked."""
    listed: int = -1


class ServiceWorld(VirtualCluster):
    """``doom(task)`` says how long a task runs before it fails (None: for ever, 0: it never starts);
    ``well(task)`` what its health check says, None: nothing yet."""

    def __init__(
        self,
        seed: int = 0,
        *,
        copies: int = 1,
        slow_s: float = 2.0,
        cluster: str = CLUSTER,
        healthy_after_s: float = HEALTHY_AFTER_S,
    ) -> None:
        super().__init__(cluster, seed, EPOCH)
        self.healthy_after_s = healthy_after_s
        self.time = 0.0
        self.slow_s = slow_s
        self.copies = [Copy(random.Random(f"{seed}/{n}"), ClusterState()) for n in range(copies)]
        self.instances: dict[str, Instance] = {}
        self.doom: Callable[[TaskView], float | None] = lambda _task: None
        self.exit_code: Callable[[TaskView], int | None] = lambda _task: None
        """Of a task that ends by itself."""
        self.behind_s = 0.0
        """How far the clocks of the instances are behind."""
        self.well: Callable[[TaskView], bool | None] = lambda _task: True
        self.pulled: Callable[[TaskView], str] = lambda _task: ""
        """The digest of the image that a task gets."""
        self.attributes: dict[str, str] = {}
        """Of the instances that are added from now on."""
        self.offer_of: Callable[[Step], Offer] = offer_of
        self.reconcile: Callable[..., Step | None] = reconcile
        self.steps: list[Step] = []
        self.failures: dict[str, int] = {}
        self.checks: list[Callable[[Step, ClusterState], None]] = [within_bounds, self._what_runs_stays]
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._leases = itertools.count(1)
        self._handled: set[tuple[str, str]] = set()
        self._is_checked: dict[str, bool] = {}
        self.offer(offers.create_cluster(self.cluster))
        for number in range(copies):
            self.later(0.0, lambda n=number: self._schedule(n))  # type: ignore[misc]

    # -- time -------------------------------------------------------------------------

    def _advance(self, time: float) -> None:
        self.time, self.now = time, EPOCH + time

    def _run_next(self) -> None:
        time, _, act = heapq.heappop(self._heap)
        self._advance(time)
        act()

    def later(self, delay: float, act: Callable[[], None]) -> None:
        heapq.heappush(self._heap, (self.time + delay, next(self._order), act))

    def run(self, seconds: float) -> None:
        end = self.time + seconds
        while self._heap and self._heap[0][0] <= end:
            self._run_next()
        self._advance(end)

    def run_until(self, condition: Callable[[], object], within_s: float) -> float:
        """Run until ``condition`` holds; return how long it took. Fails where it takes too long."""
        began, end = self.time, self.time + within_s
        while not condition():
            assert self._heap and self._heap[0][0] <= end, f"not within {within_s:g} s: {self.describe()}"
            self._run_next()
        return self.time - began

    # -- scheduler copies -----------------------------------------------------------------

    def _schedule(self, number: int) -> None:
        copy = self.copies[number]
        self.later(copy.rng.uniform(0.05, 0.4), lambda: self._schedule(number))
        behind = len(self.commits) - copy.heard
        for _ in range(copy.rng.randint(0, behind) if len(self.copies) > 1 else behind):
            copy.state.apply(self.commits[copy.heard])
            copy.heard += 1
        if copy.decided != copy.state.revision or copy.misses_some:
            copy.losses.look(copy.state, [self.cluster], self.time)
            copy.misses_some = bool(copy.state.absent_ids(self.cluster))
        if copy.decided == copy.state.revision and self.time < copy.wake_at:
            return
        copy.decided, copy.wake_at = copy.state.revision, copy.losses.wake_at(self.time)
        for view in copy.state.services(self.cluster):
            step = self.reconcile(
                copy.state,
                self.cluster,
                view.name,
                lost=lambda instance: copy.losses.lost(copy.state, self.cluster, instance, self.time),
                now=self.now,
                rng=copy.rng,
                healthy_after_s=self.healthy_after_s,
            )
            if step is not None and not step.empty:
                self.take(step)
            if step is not None and step.wake_at is not None:
                copy.wake_at = min(copy.wake_at, step.wake_at - EPOCH)

    def take(self, step: Step) -> Verdict:
        assert all(len(event.message) <= CHARACTERS_MAX for event in step.rollout.events)
        verdict = self.offer(self.offer_of(step))
        if not isinstance(verdict, Rejected):
            self.steps.append(step)
            for check in self.checks:
                check(step, self.state)
        return verdict

    def crash(self, number: int) -> None:
        """A copy ends; another starts in its place, and hears everything from the beginning."""
        self.copies[number].state = ClusterState()
        self.copies[number].heard = 0
        self.copies[number].losses = Losses(GRACE_S)
        self.copies[number].decided = -1

    # -- instances ----------------------------------------------------------------------

    def add_instance(self, name: str, *, zone: str = "", cpu: int = 1000, memory: int = 1000) -> None:
        attrs = attributes(({"ecs.availability-zone": zone} if zone else {}) | self.attributes)
        record = ContainerInstance(
            registered_resources=resources(cpu, memory), attributes=attrs, registered_at=self.now, host=name
        )
        self.must(offers.register_instance(self.cluster, name, record))
        self.instances[name] = Instance(name, up=False)
        self.connect(name)
        self.later(0.0, lambda: self._agent(name))

    def connect(self, name: str) -> None:
        instance = self.instances[name]
        registration = self.state.instance(self.cluster, name)
        assert registration is not None and registration.registration is not None
        instance.lease = next(self._leases)
        instance.up = True
        self.must(
            offers.connect(
                self.cluster,
                name,
                Alive(incarnation=f"{name}-{instance.lease}", connected_at=self.now),
                lease=instance.lease,
                ttl_ms=10_000,
                registration=registration.registration.revision,
                at=self.state.revision,
            )
        )

    def disconnect(self, name: str) -> None:
        """Its agent is gone; what it runs goes on."""
        self.instances[name].up = False
        self.must(Offer(mutations=(LeaseRevoke(self.instances[name].lease),)))

    def set_status(self, name: str, status: InstanceStatus) -> None:
        view = self.state.instance(self.cluster, name)
        assert view is not None and view.registration is not None
        at = view.registration
        self.must(offers.set_instance_status(self.cluster, name, at.record, at.revision, status))

    def _agent(self, name: str) -> None:
        self.later(self.rng.uniform(0.1, 0.5), lambda: self._agent(name))
        instance = self.instances[name]
        if not instance.up:
            return
        if instance.listed != self.state.revision:
            instance.listed = self.state.revision
            instance.tasks = [
                (it, it.task.desired_status == "STOPPED", it.last_status == "PENDING", self.is_checked(it))
                for it in sorted(self.state.live_tasks(self.cluster, name), key=lambda it: it.id)
            ]
        for view, is_to_stop, is_pending, is_checked in instance.tasks:
            if is_to_stop:
                self._once(view, "stop", self.rng.uniform(0, self.slow_s), LastStatus.STOPPED)
            elif is_pending:
                doom = self.doom(view)
                if doom == 0:
                    self._once(view, "fail", self.rng.uniform(0, self.slow_s), LastStatus.STOPPED)
                else:
                    self._once(view, "run", self.rng.uniform(0, self.slow_s), LastStatus.RUNNING)
            else:
                doom = self.doom(view)
                if doom is not None:
                    self._once(view, "die", doom, LastStatus.STOPPED)
                if not is_checked or (well := self.well(view)) is None:
                    continue
                health = HealthStatus.HEALTHY if well else HealthStatus.UNHEALTHY
                if view.status and view.status.health_status is not health:
                    self.report_health(view.id, health)

    def _once(self, view: TaskView, what: str, delay: float, status: LastStatus) -> None:
        if (view.id, what) not in self._handled:
            self._handled.add((view.id, what))
            self.later(delay, lambda: self.report_status(view.id, status))

    def report_status(self, task: str, last: LastStatus) -> None:
        view = self.state.task(self.cluster, task)
        if view is None or view.stopped or view.last_status is last or not self.instances[view.instance].up:
            self._handled = {(t, w) for t, w in self._handled if t != task or view is None or view.stopped}
            return
        asked = view.task.desired_status is DesiredStatus.STOPPED
        before = view.status
        status = replace(before or TaskStatus(last_status=last), last_status=last)
        if last is LastStatus.RUNNING:
            if asked:
                return
            status = replace(status, started_at=self.now - self.behind_s)
            if digest := self.pulled(view):
                container = ContainerStatus(name="main", last_status=last, image_digest=digest)
                status = replace(status, containers=(container,))
        if last is LastStatus.STOPPED:
            failed_code = (
                StopCode.TASK_FAILED_TO_START
                if view.last_status is LastStatus.PENDING
                else StopCode.ESSENTIAL_CONTAINER_EXITED
            )
            code = view.task.stop_code if asked else failed_code
            why = view.task.stopped_reason if asked else "it ended"
            status = replace(status, stop_code=code, stopped_reason=why, stopped_at=self.now)
            if not asked and (exit_code := self.exit_code(view)) is not None:
                container = ContainerStatus(name="main", last_status=last, exit_code=exit_code)
                status = replace(status, containers=(container,))
            if not asked:
                self.failures[view.task.started_by] = self.failures.get(view.task.started_by, 0) + 1
        self.report(view, status)

    def report_health(self, task: str, health: HealthStatus) -> None:
        self.report_change(task, health_status=health)

    def report_change(self, task: str, **fields: Any) -> None:
        view = self.state.task(self.cluster, task)
        assert view is not None and view.status is not None
        self.report(view, replace(view.status, **fields))

    # -- services -------------------------------------------------------------------------

    def define(
        self, family: str = "web", *, cpu: int = 100, memory: int = 100, checked: bool = False, **fields: Any
    ) -> str:
        revision = len(self.state.family(family)) + 1
        check = HealthCheck(command=("CMD", "x")) if checked else None
        container = ContainerDefinition(name="main", command=("x",), health_check=check, **fields)
        definition = TaskDefinition(
            family=family, revision=revision, cpu=cpu, memory=memory, container_definitions=(container,)
        )
        self.must(offers.register_task_definition(definition))
        return definition.name

    def create(
        self,
        name: str = "web",
        *,
        desired: int = 4,
        definition: str = "",
        minimum: int | None = None,
        maximum: int | None = None,
        breaker: tuple[bool, bool] | DeploymentCircuitBreaker | None = None,
        daemon: bool = False,
        health_grace_s: int | None = None,
        **fields: Any,
    ) -> str:
        definition = definition or self.define(name)
        deployment = self._deployment(definition)
        if isinstance(breaker, tuple):
            breaker = DeploymentCircuitBreaker(enable=breaker[0], rollback=breaker[1])
        service = Service(
            service_name=name,
            task_definition=definition,
            desired_count=desired,
            scheduling_strategy=SchedulingStrategy.DAEMON if daemon else SchedulingStrategy.REPLICA,
            deployment_configuration=DeploymentConfiguration(
                minimum_healthy_percent=minimum,
                maximum_percent=maximum,
                deployment_circuit_breaker=breaker,
            ),
            health_check_grace_period_seconds=health_grace_s,
            deployments=(deployment,),
            created_at=self.now,
            **fields,
        )
        self.must(offers.create_service(self.cluster, service, at=self.state.revision))
        return deployment.id

    def is_checked(self, view: TaskView) -> bool:
        name = view.task.task_definition
        if name not in self._is_checked and (found := self.state.definition(name)):
            self._is_checked[name] = found.record.container_definitions[0].health_check is not None
        return self._is_checked.get(name, False)

    def _deployment(self, definition: str) -> Deployment:
        return Deployment(
            id=deployment_id(self.rng.getrandbits(63)), task_definition=definition, created_at=self.now
        )

    def update(self, name: str = "web", *, definition: str = "", desired: int | None = None) -> str:
        """Change a service as UpdateService does; return the id of the PRIMARY deployment."""
        view = self.state.service(self.cluster, name)
        assert view is not None and view.desired is not None
        new = view.service
        if desired is not None:
            new = replace(new, desired_count=desired)
        if definition:
            deployments = (self._deployment(definition), *new.deployments)
            new = replace(new, task_definition=definition, deployments=deployments)
        self.must(offers.change_service(self.cluster, view.service, new, view.desired.revision))
        return new.deployments[0].id

    def delete(self, name: str = "web") -> None:
        view = self.state.service(self.cluster, name)
        assert view is not None and view.desired is not None
        new = replace(view.service, status=ServiceStatus.DRAINING, desired_count=0)
        self.must(offers.change_service(self.cluster, view.service, new, view.desired.revision))

    # -- looking --------------------------------------------------------------------------

    def is_healthy(self, view: TaskView) -> bool:
        """Say whether a task is healthy in ECS's sense: by its check, or by how long it runs."""
        status = view.status
        if status is None or status.last_status is not LastStatus.RUNNING:
            return False
        if self.is_checked(view):
            return status.health_status is HealthStatus.HEALTHY
        return self.now >= (status.started_at or 0.0) + self.healthy_after_s

    def _what_runs_stays(self, step: Step, truth: ClusterState) -> None:
        """A task that runs is given up for healthy ones, or within the minimum; who is ill, one by one."""
        service = step.before.service
        stopped = [stop.view for stop in step.stops if stop.view.last_status is LastStatus.RUNNING]
        if not stopped or service.status is not ServiceStatus.ACTIVE:
            return
        live = [v for v in truth.service_tasks(step.cluster, step.before.name) if not v.stopped]
        left = [v for v in live if v.task.desired_status is DesiredStatus.RUNNING]
        runs = [v for v in left if v.last_status is LastStatus.RUNNING]
        desired = step.service.desired_count
        least = -(-desired * service.minimum_healthy_percent // 100)
        healthy = sum(self.is_healthy(view) for view in runs)
        if any(self.is_healthy(view) for view in stopped):
            assert healthy >= least, f"{healthy} healthy tasks are left, the minimum is {least}"
        grace_s = service.health_check_grace_period_seconds or 0
        for stop in step.stops:
            since = (stop.view.status.started_at or 0.0) if stop.view.status else 0.0
            if "health checks" in stop.reason:
                assert step.now >= since + grace_s, f"stopped for its health in {grace_s} s of grace"
        ill = [v for v in stopped if v.status and v.status.health_status is HealthStatus.UNHEALTHY]
        if len(runs) < desired and len(ill) == len(stopped) > 1:
            primary = step.service.deployments[0].id
            mine = [view for view in ill if view.task.started_by == primary]
            assert not mine, f"{len(mine)} ill tasks are stopped at once, {len(runs)} of {desired} run on"
        if len(runs) < least:
            assert len(stopped) == 1, f"{len(stopped)} tasks are stopped, {len(runs)} run on of {least}"

    def service(self, name: str = "web") -> Service:
        view = self.state.service(self.cluster, name)
        assert view is not None
        return view.service

    def tasks(self, name: str = "web", deployment: str = "") -> list[TaskView]:
        """Return the tasks that hold something."""
        views = self.state.service_tasks(self.cluster, name)
        return [v for v in views if not v.stopped and deployment in ("", v.task.started_by)]

    def running(self, name: str = "web", deployment: str = "") -> list[TaskView]:
        return [
            v
            for v in self.tasks(name, deployment)
            if v.last_status is LastStatus.RUNNING and v.task.desired_status is DesiredStatus.RUNNING
        ]

    def events(self, name: str = "web") -> list[str]:
        view = self.state.service(self.cluster, name)
        return [event.message for event in view.rollout.events] if view else []

    def state_of(self, deployment: str, name: str = "web") -> RolloutState | None:
        view = self.state.service(self.cluster, name)
        found = view.rollout.deployment(deployment) if view else None
        return found.rollout_state if found else None

    def steady(self, name: str = "web") -> bool:
        view = self.state.service(self.cluster, name)
        return (
            view is not None
            and view.rollout.steady
            and len(self.running(name)) == view.service.desired_count == len(self.tasks(name))
            and len(view.service.deployments) == 1
        )

    def describe(self) -> str:
        lines = []
        for view in self.state.services(self.cluster):
            tasks = [
                f"{t.id[:4]}@{t.instance} {t.task.started_by[-4:]} {t.last_status}->{t.task.desired_status}"
                for t in self.tasks(view.name)
            ]
            lines.append(f"{view.service} {view.rollout} {tasks}")
        return "\n".join(lines)


def within_bounds(step: Step, truth: ClusterState) -> None:
    """Whatever a step did, right after it: not more tasks than the maximum, not fewer healthy than the
    minimum by its own doing, never more of the primary than are wanted."""
    service = step.before.service
    if not service.is_replica or service.status is not ServiceStatus.ACTIVE:
        per_instance = [
            v.instance for v in truth.service_tasks(step.cluster, step.before.name) if not v.stopped
        ]
        if not service.is_replica:
            assert len(per_instance) == len(set(per_instance)), "two tasks of a daemon on one instance"
        return
    desired = service.desired_count
    live = [v for v in truth.service_tasks(step.cluster, step.before.name) if not v.stopped]
    if step.starts:
        most = desired * service.maximum_percent // 100
        assert len(live) <= most, f"{len(live)} tasks, the maximum is {most}"
        primary = step.service.deployments[0].id
        new = [v for v in live if v.task.started_by == primary and v.task.desired_status == "RUNNING"]
        # One that was drained when the step was decided may be ACTIVE again.
        leaving = {
            i.id
            for i in truth.instances(step.cluster)
            if i.status != "ACTIVE" or (i.registration and i.registration.revision > step.at)
        }
        new = [v for v in new if v.instance not in leaving]
        new = [v for v in new if not v.status or v.status.health_status is not HealthStatus.UNHEALTHY]
        new = [v for v in new if not runs_other_image(v, step.service.deployments[0].image_digests)]
        # Who has recovered since the step was decided was ill to it.
        new = [v for v in new if not v.observed or v.observed.revision <= step.at]
        assert len(new) <= desired, f"{len(new)} tasks of the primary, {desired} are wanted"
    gave_up = [stop for stop in step.stops if _serves(stop.view)]
    if gave_up:
        # Those of an agent that is away count: they may well run, and nobody knows better.
        serving = [v for v in live if _serves(v) and v.task.desired_status is DesiredStatus.RUNNING]
        least = -(-desired * service.minimum_healthy_percent // 100)
        assert len(serving) >= least, f"{len(serving)} healthy tasks, the minimum is {least}"


def _serves(view: TaskView) -> bool:
    status = view.status
    return (
        status is not None
        and status.last_status is LastStatus.RUNNING
        and status.health_status is not HealthStatus.UNHEALTHY
    )
