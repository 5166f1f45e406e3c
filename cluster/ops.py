"""Common cluster operations: register a task definition, find and stop a task, drain an instance."""

import difflib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial

from cluster import keys, offers
from cluster.codec import Record
from cluster.containers.sandbox import sandboxed
from cluster.feed import Feed
from cluster.kinds import Kind
from cluster.records import (
    ContainerDefinition,
    ContainerInstance,
    DefinitionStatus,
    DesiredStatus,
    InstanceStatus,
    LastStatus,
    NetworkMode,
    Sandbox,
    ServiceStatus,
    StopCode,
    Task,
    TaskDefinition,
)
from cluster.records.instances import MACHINE_NAME_ATTRIBUTE
from cluster.records.transitions import INSTANCE, check
from cluster.state import ClusterState, InstanceView, ServiceView, TaskView
from cluster.status.health import Health, State, task_health, tasks_health
from cluster.update import Table, change, transact
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.offers import Offer
from journal.types import Revision
from journal.util.lazy import dataclass

INSTANCE_SHOWN = 8
"""Letters of an instance's id that lists show."""
NEAR_MAX = 3
"""Other names that an error tells."""


class ClusterError(Exception):
    """Something asked of a cluster cannot be done; the text says why."""


class TaskNotFound(ClusterError):
    """No task has that id, or begins with it."""


class TaskAmbiguous(ClusterError):
    """Several tasks begin with that id."""


class InstanceNotFound(ClusterError):
    """No container instance has that id."""


class InstanceAmbiguous(ClusterError):
    """Several container instances begin with that id, or are on a machine of that name."""


class ServiceNotFound(ClusterError):
    """No service has that name."""


class ProjectNotFound(ClusterError):
    """No Compose project has that name."""


class DefinitionNotFound(ClusterError):
    """There is no such task definition."""


class ClusterNotFound(ClusterError):
    """No cluster has that name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskRow:
    """One line of a list of tasks."""

    task: str
    instance: str
    definition: str
    group: str
    started_by: str
    cpu: int
    memory: int
    ports: tuple[int, ...]
    desired_status: str
    last_status: str
    exit_code: int | None
    stop_code: str
    reason: str
    """Why it stopped, or should; while it is PENDING, what it waits for."""
    created_at: float
    started_at: float | None
    stopped_at: float | None
    agent_away: bool = False
    """Whether its agent is not connected: then nobody knows how the task is."""
    agent_away_since: float | None = None
    """None where no scheduler has taken note of it yet."""
    health: str = ""
    """Its ``cluster.status.health.State``."""
    health_reason: str = ""
    mesos: dict[str, str] | None = None
    """Of a framework's task: ``FrameworkTask.shown``."""
    idle: bool | None = None
    """What its idle probe says, if it has one."""


def task_rows(state: ClusterState, views: Sequence[TaskView]) -> list[TaskRow]:
    return [
        task_row(view, health=health) for view, health in zip(views, tasks_health(state, views), strict=True)
    ]


def task_row(view: TaskView, instance: InstanceView | None = None, health: Health | None = None) -> TaskRow:
    """Return what a list shows of a task; ``instance``: where it is, to say whether its agent is there."""
    health = health or task_health(view, instance)
    task, status = view.task, view.status
    return TaskRow(
        task=view.id,
        instance=view.instance,
        definition=task.task_definition,
        group=task.group,
        started_by=task.started_by,
        cpu=task.cpu,
        memory=task.memory,
        ports=task.ports,
        desired_status=str(task.desired_status),
        last_status=str(view.last_status),
        exit_code=status.exit_code if status else None,
        stop_code=str((status and status.stop_code) or task.stop_code or ""),
        reason=(status and status.stopped_reason) or task.stopped_reason or _waits_for(view),
        created_at=task.created_at,
        started_at=status.started_at if status else None,
        stopped_at=status.stopped_at if status else None,
        agent_away=health.state is State.AWAY,
        agent_away_since=health.since,
        health=str(health.state),
        health_reason=health.reason,
        mesos=task.framework.shown if task.framework else None,
        idle=status.idle if status else None,
    )


def _waits_for(view: TaskView) -> str:
    """Return what a PENDING task's agent says that it waits for; "" where it says nothing."""
    if view.status is None or view.last_status is not LastStatus.PENDING:
        return ""
    return next((container.reason for container in view.status.containers if container.reason), "")


def list_tasks(state: ClusterState, cluster: str, *, include_stopped: bool = True) -> list[TaskRow]:
    """Return the tasks of a cluster, oldest first."""
    return task_rows(state, [view for view in state.tasks(cluster) if include_stopped or not view.stopped])


def find_task(
    state: ClusterState, cluster: str, prefix: str, keep: Callable[[str], bool] | None = None
) -> TaskView:
    """Return the one task whose id is or begins with ``prefix``. ``keep``: the only ids that may be told of.

    Or the one that a Mesos framework calls so. Such an id may well be "7", so it does not give way to a
    prefix. Raises ``TaskNotFound`` or ``TaskAmbiguous``.
    """
    found = state.tasks_with_prefix(cluster, prefix) if prefix else []
    found = [view for view in found if keep is None or keep(view.id)]
    is_whole = [view.id for view in found] == [prefix]
    if prefix and not is_whole and (not found or state.records(Kind.FRAMEWORK, cluster)):
        named = [it for it in state.tasks(cluster) if _is_called(it, prefix) and (not keep or keep(it.id))]
        found = list({view.id: view for view in (*named, *found)}.values())
        if named and len(found) > 1:
            some = ", ".join(view.id for view in found[:3])
            raise TaskAmbiguous(
                f"{len(found)} tasks of cluster {cluster} have the Mesos id {prefix}, or begin with it: "
                f"{some}…"
            )
    if not found:
        others = state.clusters if prefix and keep is None else ()
        elsewhere = [other for other in others if state.tasks_with_prefix(other, prefix)]
        hint = f": it is in cluster {elsewhere[0]}" if elsewhere else ""
        raise TaskNotFound(f"cluster {cluster} has no task {prefix}{hint}")
    if len(found) > 1:
        some = ", ".join(view.id for view in found[:3])
        raise TaskAmbiguous(f"{len(found)} tasks of cluster {cluster} begin with {prefix}: {some}…")
    return found[0]


def _is_called(view: TaskView, text: str) -> bool:
    """Say whether this is a framework's task, named TASK-ID or FRAMEWORK/TASK-ID."""
    link = view.task.framework
    if link is None:
        return False
    framework, _, own = text.rpartition("/")
    return framework in ("", link.name, link.id) and own == (link.task_id or f"executor {link.executor_id}")


def find_cluster(state: ClusterState, name: str) -> str:
    """Return the name of a cluster that there is. Raises ``ClusterNotFound``."""
    if state.cluster(name) is None:
        raise ClusterNotFound(f"there is no cluster {name}{near(name, state.clusters)}")
    return name


def machine_name(view: InstanceView) -> str:
    """Return the name that `synod machine list` shows for an instance; "" if it has none."""
    # An agent chooses its attributes. A machine's name ends with the start of its instance's id.
    name = view.attributes.get(MACHINE_NAME_ATTRIBUTE) or ""
    return name if name.endswith(f"-{view.id[:4]}") else ""


def find_instance(state: ClusterState, cluster: str, text: str) -> InstanceView:
    """Return the one instance whose id is or begins with ``text``, or with that host or machine name.

    Removed ones are found by their whole id only. Raises ``InstanceNotFound`` or ``InstanceAmbiguous``.
    """
    exact = state.instance(cluster, text)
    if exact:
        return exact
    there = [view for view in state.instances(cluster) if view.status is not InstanceStatus.INACTIVE]
    found = [
        view
        for view in there
        if text and (view.id.startswith(text) or text in (view.record.host, machine_name(view)))
    ]
    if len(found) == 1:
        return found[0]
    if found:
        some = ", ".join(view.id[:INSTANCE_SHOWN] for view in found[:NEAR_MAX])
        raise InstanceAmbiguous(
            f"{text} matches {len(found)} container instances of cluster {cluster}: {some}"
        )
    names = [view.id[:INSTANCE_SHOWN] for view in there] + sorted({view.record.host for view in there} - {""})
    raise InstanceNotFound(f"cluster {cluster} has no container instance {text}{near(text, names)}")


def find_service(state: ClusterState, cluster: str, name: str) -> ServiceView:
    """Return a service that was not removed. Raises ``ServiceNotFound``."""
    view = state.service(cluster, name)
    if view is not None and view.service.status is not ServiceStatus.INACTIVE:
        return view
    there = [
        each.name for each in state.services(cluster) if each.service.status is not ServiceStatus.INACTIVE
    ]
    raise ServiceNotFound(f"cluster {cluster} has no service {name}{near(name, there)}")


def find_definition(
    state: ClusterState, name: str, is_shown: Callable[[str], bool] = lambda _family: True
) -> TaskDefinition:
    """Return ``family:revision``, or the newest ACTIVE one of a family. Raises ``DefinitionNotFound``.

    Only families that are shown are suggested.
    """
    try:
        found = state.definition(keys.check_definition(name))
    except keys.NameInvalid as error:
        raise DefinitionNotFound(str(error)) from None
    if found is None:
        families = filter(is_shown, state.family_names())
        known = [at.record.name for family in families for at in state.revisions(family)]
        raise DefinitionNotFound(f"there is no task definition {name}{near(name, known)}")
    return found.record


def near(name: str, names: Iterable[str]) -> str:
    """Return the end of a sentence that says what there is in place of ``name``.

    Every command that does not find what it was given ends its error with this.
    """
    names = list(names)
    longer = [each for each in names if name and each.startswith(name)]  # lists abbreviate ids
    alike = longer[:NEAR_MAX] or difflib.get_close_matches(name, names, n=NEAR_MAX)
    if alike:
        return f": did you mean {' or '.join(alike)}?"
    if not names:
        return ", nor any other"
    return f": there {'are' if len(names) > 1 else 'is'} {', '.join(names[:NEAR_MAX])}" + (
        "…" if len(names) > NEAR_MAX else ""
    )


async def stop_task(
    journal: Journal,
    view: TaskView,
    *,
    now: float,
    reason: str = "Task stopped by user",
    code: StopCode = StopCode.USER_INITIATED,
) -> Revision | None:
    """Ask for a task to stop; return the revision of that, None if it was asked for already.

    Raises ``TaskNotFound`` where it is gone meanwhile, and what ``Journal.offer`` raises.
    """
    place = view.cluster, view.instance
    tasks = Table(Task, partial(keys.task, *place), keys.tasks_of(*place))

    def decide(task: Task | None) -> Task:
        if task is None:
            raise TaskNotFound(f"cluster {view.cluster} has no task {view.id} any more")
        if task.desired_status is DesiredStatus.STOPPED:
            return task
        return offers.stopped(task, code=code, reason=reason, now=now)

    return await _updated(journal, tasks, view.id, decide, f"stop {view.id}")


async def set_instance_status(
    journal: Journal, cluster: str, instance: str, status: InstanceStatus
) -> Revision | None:
    """Drain, reactivate or deregister a container instance; None if it has that status already.

    Raises ``InstanceNotFound``, ``IllegalTransition``, and what ``Journal.offer`` raises.
    """

    def decide(record: ContainerInstance | None) -> ContainerInstance:
        if record is None:
            raise InstanceNotFound(f"cluster {cluster} has no container instance {instance}")
        if record.status is not status:
            check(INSTANCE, record.status, status, f"container instance {instance}")
        return replace(record, status=status)

    prefix = keys.within(cluster, keys.Kind.INSTANCE)
    instances = Table(ContainerInstance, partial(keys.instance, cluster), prefix)
    return await _updated(journal, instances, instance, decide, f"instance {instance}: {status}")


async def _updated[R: Record](
    journal: Journal, table: Table[R], name: str, decide: Callable[[R | None], R], label: str
) -> Revision | None:
    """Update a record; return the revision of the commit, or None if nothing changed."""

    async def update(transaction: Transaction) -> Transaction:
        await table.update(transaction, name, decide)
        return transaction

    done = await transact(journal, update, label)
    return done.revision if done.offer() else None


async def ensure_definition(
    journal: Journal,
    feed: Feed,
    family: str,
    *,
    cpu: int | None,
    memory: int | None,
    containers: Sequence[ContainerDefinition],
    now: float,
    sandbox: Sandbox | None = None,
    network_mode: NetworkMode | None = None,
) -> TaskDefinition:
    """Return a revision of a family that says exactly this: an ACTIVE one that exists, or a new one.

    Raises ``RecordInvalid`` for a definition that cannot run, and ``SandboxRefused``.
    """

    def decide(state: ClusterState) -> tuple[Offer | None, TaskDefinition]:
        revisions = [at.record for at in state.family(family)]
        wanted = TaskDefinition(
            family=family,
            revision=state.next_revision(family),
            cpu=cpu,
            memory=memory,
            network_mode=network_mode,
            container_definitions=tuple(containers),
            registered_at=now,
        )
        if sandbox is not None:
            wanted = sandboxed(wanted, sandbox)
        TaskDefinition.from_map(wanted.to_map())  # what would be refused by its readers is refused here
        for known in reversed(revisions):
            same = replace(wanted, revision=known.revision, registered_at=known.registered_at)
            if known == same and known.status is DefinitionStatus.ACTIVE:
                return None, known
        return offers.register_task_definition(wanted, at=state.revision), wanted

    return await change(journal, feed, decide)
