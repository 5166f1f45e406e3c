"""The rules of volumes' backups: when a run can start, and which tasks it stops or uses. PURE.

A command or ``schedulers.schedule.backups`` writes a run, the agent (``agent.backups``) carries it out and
reports, and that controller ends it. So nothing depends on the command, or on the API, staying alive.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from cluster import keys, outdated
from cluster.keys import Kind
from cluster.offers.common import label_of, put_if
from cluster.records import ContainerDefinition, DesiredStatus, InstanceStatus, LastStatus, ServiceStatus
from cluster.records.backups import Action, BackupPlan, BackupReport, BackupRun, RepositoryCheck, Step
from cluster.records.pins import Pinned
from cluster.state import At, ClusterState, TaskView
from cluster.storage.volumes import SHOWN, copies, locate, tasks_using, volumes_of_task
from journal.offers import Delete, Offer, prefix_range


class BackupRefused(Exception):
    """A backup or a restore cannot be done; the text says why."""


class RunView(NamedTuple):
    cluster: str
    instance: str
    id: str
    run: BackupRun
    revision: int
    report: BackupReport | None

    @property
    def key(self) -> bytes:
        return Kind.BACKUP_RUN.key(self.cluster, self.instance, self.id)

    @property
    def is_busy(self) -> bool:
        """Whether it may be using its volume."""
        return self.run.ended_at is None and self.run.action is not Action.LIST

    @property
    def is_pruning(self) -> bool:
        """Whether it is a backup that has its snapshot, and may wait long to remove the old ones."""
        return (
            self.is_busy and self.run.action is Action.BACKUP and bool(self.report and self.report.snapshots)
        )

    @property
    def is_replacing(self) -> bool:
        """Whether it is a restore that may have given up the old data."""
        is_loading = self.report is not None and self.report.step is Step.LOADING
        return self.is_busy and self.run.action is Action.RESTORE and (self.run.is_cleared or is_loading)

    @property
    def last_check(self) -> RepositoryCheck | None:
        return (self.report and self.report.check) or self.run.last_check

    @property
    def unpruned(self) -> int:
        """How many backups in a row, up to this one, removed no old snapshots. Its warning says why."""
        return self.run.unpruned_before + 1 if self.report and self.report.warning else 0


class History(NamedTuple):
    """The runs of one plan that count."""

    busy: RunView | None
    latest: RunView | None
    """Of the backups that have ended."""
    success: RunView | None


def plans(state: ClusterState, cluster: str) -> dict[str, At[BackupPlan]]:
    """Return a cluster's plans, by volume."""
    return {at.record.volume: at for at in state.records(Kind.BACKUP_PLAN, cluster).values()}


def runs(state: ClusterState, cluster: str) -> list[RunView]:
    """Return a cluster's runs in the order of their last changes, which depends on no clock."""
    views = (run_of(state, *names) for names, _ in state.records_below(Kind.BACKUP_RUN, cluster))
    return sorted(filter(None, views), key=lambda view: (view.revision, view.run.created_at, view.id))


def run_of(state: ClusterState, cluster: str, instance: str, run_id: str) -> RunView | None:
    at = state.records(Kind.BACKUP_RUN, cluster, instance).get(run_id)
    report = state.records(Kind.BACKUP_REPORT, cluster, instance).get(run_id)
    if at is None:
        return None
    return RunView(cluster, instance, run_id, at.record, at.revision, report.record if report else None)


def history(plan: BackupPlan, views: Iterable[RunView]) -> History:
    """Backups to another repository do not count."""
    busy = latest = success = None
    for view in (view for view in views if view.run.plan.volume == plan.volume):
        is_alike = (view.run.plan.series, view.run.plan.repository) == (plan.series, plan.repository)
        if view.is_busy:
            busy = view
        elif view.run.action is Action.BACKUP and is_alike:
            latest, success = view, success if view.run.error else view
    return History(busy, latest, success)


# -- runs -------------------------------------------------------------------------------


def order(state: ClusterState, cluster: str, instance: str, run_id: str, run: BackupRun) -> Offer:
    """Return the offer that creates a run, unless a plan or another run has changed."""
    key = Kind.BACKUP_RUN.key(cluster, instance, run_id)
    ranges = tuple(prefix_range(kind.key(cluster)) for kind in (Kind.BACKUP_PLAN, Kind.BACKUP_RUN))
    return put_if(key, 0, run, f"{run.action} of {run.plan.volume}")._replace(
        ranges=ranges, at=state.revision
    )


def ending(view: RunView, now: float, error: str = "") -> Offer:
    label = f"{view.run.action} of {view.run.plan.volume} {'failed' if error else 'ended'}"
    return put_if(view.key, view.revision, replace(view.run, ended_at=now, error=error), label)


def deletion(view: RunView) -> Offer:
    """Return the offer that deletes a run. If it has not ended, its agent gives it up."""
    report = Kind.BACKUP_REPORT.key(view.cluster, view.instance, view.id)
    label = label_of(f"forget {view.run.action} of {view.run.plan.volume}")
    return Offer((Delete(view.key), Delete(report)), expect=((view.key, view.revision),), label=label)


def put_plan(cluster: str, plan: BackupPlan, revision: int) -> Offer:
    return put_if(keys.backup_plan(cluster, plan.volume), revision, plan, f"backups of {plan.volume}")


def next_backup(
    state: ClusterState, cluster: str, plan: BackupPlan, views: Sequence[RunView], now: float
) -> tuple[str, BackupRun]:
    """Return the instance that is to back a volume up, and its run. Raises ``BackupRefused``."""
    past = history(plan, views)
    if past.busy:
        raise BackupRefused(f"a {past.busy.run.action} of it is in progress")
    creating = (view.run.plan.repository for view in views if view.is_busy and view.run.may_create)
    if plan.repository in creating:  # two that create a repository at once would give it two keys
        raise BackupRefused("the first backup of another volume to its repository is in progress")
    home, task, container = live_home(state, cluster, plan.volume), "", ""
    if plan.dump:
        task, container = workplace(state, cluster, plan, home)
    else:
        to_stop(state, cluster, plan.volume, home, Action.BACKUP)
    return home, BackupRun(
        action=Action.BACKUP,
        plan=plan,
        created_at=now,
        may_create=past.success is None,
        unpruned_before=past.success.unpruned if past.success else 0,
        last_check=past.success.last_check if past.success else None,
        task=task,
        container=container,
    )


def live_home(state: ClusterState, cluster: str, name: str) -> str:
    """Return the connected instance that has a volume's data. Raises ``BackupRefused``."""
    location = locate(state, cluster, Pinned(name=name, writes=False))
    if location.problem:
        raise BackupRefused(f"it {location.problem}")
    view = state.instance(cluster, location.instance)
    if location.instance and (view is None or not view.connected):
        raise BackupRefused(f"the agent of its instance {location.instance[:SHOWN]} is not connected")
    if view is not None and outdated.has_outdated_agent(view):  # it would remove snapshots that are to stay
        raise BackupRefused(outdated.refusal(outdated.agent_of(view)))
    if location.instance not in copies(state, cluster, name):
        raise BackupRefused("it has no data")
    return location.instance


def has_data_elsewhere(state: ClusterState, cluster: str, name: str, instance: str) -> str:
    """Return the volume's home, if that is another instance, is connected, and has the data; else ""."""
    home = locate(state, cluster, Pinned(name=name, writes=False)).instance
    view = state.instance(cluster, home)
    return (
        home if home != instance and view and view.connected and home in copies(state, cluster, name) else ""
    )


def workplace(state: ClusterState, cluster: str, plan: BackupPlan, instance: str) -> tuple[str, str]:
    """Return the task and the container in which a plan's commands run. Raises ``BackupRefused``."""
    tasks: dict[str, str] = {}
    for view in tasks_using(state, cluster, plan.volume, instance):
        at = state.definition(view.task.task_definition)
        if at and view.last_status is LastStatus.RUNNING and view.desired_status is DesiredStatus.RUNNING:
            tasks |= dict.fromkeys(_containers(view, at.record.container_definitions, state, plan), view.id)
    if not tasks:
        named = f"named {plan.container}" if plan.container else "that writes to it"
        raise BackupRefused(f"no container {named} is running")
    if len(tasks) > 1:
        raise BackupRefused(f"its dump command could run in {' or '.join(sorted(tasks))}: use --container")
    [(container, task)] = tasks.items()
    return task, container


def _containers(
    view: TaskView, containers: Sequence[ContainerDefinition], state: ClusterState, plan: BackupPlan
) -> list[str]:
    if plan.container:
        return [container.name for container in containers if container.name == plan.container]
    if not any(volume.name == plan.volume and volume.writes for volume in volumes_of_task(state, view)):
        return []
    mounting = [
        container.name
        for container in containers
        if any(mount.source_volume == plan.volume and not mount.read_only for mount in container.mount_points)
    ]
    return mounting or [container.name for container in containers]  # an image's VOLUME has no mount point


def to_stop(state: ClusterState, cluster: str, name: str, instance: str, action: Action) -> list[TaskView]:
    """Return the tasks that are in a run's way. Raises ``BackupRefused`` if one might not come back."""
    tasks = []
    for view in tasks_using(state, cluster, name, instance):
        pinned = [volume for volume in volumes_of_task(state, view) if volume.name == name]
        if action is Action.BACKUP and pinned and not pinned[0].writes:
            continue
        if not pinned:  # its successor would not wait
            raise BackupRefused(f"task {view.id[:SHOWN]} mounts it without pinning it")
        if view.desired_status is DesiredStatus.RUNNING:
            _require_successor(state, view, action)
        tasks.append(view)
    return tasks


def _require_successor(state: ClusterState, view: TaskView, action: Action) -> None:
    service = state.service(view.cluster, view.task.service) if view.task.service else None
    instance = state.instance(view.cluster, view.instance)
    if service is None or service.service.status is not ServiceStatus.ACTIVE:
        raise BackupRefused(f"task {view.id[:SHOWN]} uses it, and no service would start that again")
    if instance is None or instance.status is not InstanceStatus.ACTIVE:
        raise BackupRefused(f"its instance is not ACTIVE, so service {service.name} would not start again")
    if action is Action.BACKUP and len(service.service.deployments) > 1:  # a restore may be what it lacks
        raise BackupRefused(f"service {service.name} is being deployed, and might not start again")
