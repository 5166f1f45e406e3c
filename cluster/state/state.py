"""``ClusterState``: the cluster as a scheduler sees it, folded from commits. PURE.

The state library: typed and indexed, and it says at which revision it stands. Feed it a
snapshot with ``load`` (or page by page with ``loading``) and then every commit with ``apply``;
``cluster.feed`` does that from a tail. A reload swaps everything at once: whoever looks sees
the state before it or after it.

A listing costs what its page holds, a lookup does not grow with the cluster (``cluster.state.indexes``).
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any, Protocol

from cluster import keys
from cluster.kinds import Kind
from cluster.records import (
    AccountSetting,
    Balancer,
    BalancerProcess,
    Capacity,
    Cluster,
    DefinitionStatus,
    DesiredStatus,
    InstanceStatus,
    LastStatus,
    Listener,
    QueuedRun,
    RegisteredTarget,
    SchedulingStrategy,
    SeenTargets,
    ServiceStatus,
    ServiceTask,
    Slot,
    TargetGroup,
    TaskDefinition,
    Token,
    VolumeHome,
    VolumeInventory,
)
from cluster.records.jobs import Job
from cluster.records.shares import Amounts, Charge, Hold, Quota, Share
from cluster.state.deferred import DEFERRABLE, OF_TASKS
from cluster.state.fork import forked
from cluster.state.indexes import Label, Page, page_of
from cluster.state.jobs import JobView
from cluster.state.names import NameTable
from cluster.state.tables import ABSENT, ALL, ERASED, LIVE, ClusterTables, Tables
from cluster.state.views import At, Counts, InstanceView, Phase, ScheduleView, ServiceView, TaskView
from journal.types import Revision

_NO_TABLES = ClusterTables()
_NO_COUNTS = Counts()


class ChangeLike(Protocol):
    """A resolved change, as ``journal.commits.Change``."""

    @property
    def key(self) -> bytes: ...
    @property
    def value(self) -> bytes | None: ...


class CommitLike(Protocol):
    """A commit, as ``journal.commits.Commit``."""

    @property
    def revision(self) -> Revision: ...
    @property
    def changes(self) -> Iterable[ChangeLike]: ...


class Loading:
    """A state that is being read in pages. Nothing is seen of it before ``finish``."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._tables = Tables(state._tables.deferred.kinds)

    def put(self, items: Iterable[tuple[bytes, bytes, Revision]]) -> None:
        """Take in (key, value, modification revision)."""
        for key, value, modified in items:
            self._tables.put(key, value, modified)

    def finish(self, revision: Revision) -> None:
        """Let everybody see it, at ``revision``."""
        self._state._tables = self._tables
        self._state.revision = revision


class ClusterState:
    """Every cluster and task definition of a journal, at one revision.

    ``lazy``: decode tasks and jobs only when asked about them (``cluster.state.deferred``). The answers are
    the same.
    """

    def __init__(self, *, lazy: bool = False) -> None:
        self.revision = Revision(0)
        self._tables = Tables(DEFERRABLE if lazy else ())

    # -- feeding it ---------------------------------------------------------------

    def loading(self) -> Loading:
        """Begin to forget everything and start anew."""
        return Loading(self)

    def load(self, items: Iterable[tuple[bytes, bytes, Revision]], revision: Revision) -> None:
        """Forget everything and start from (key, value, modification revision) at ``revision``."""
        loading = self.loading()
        loading.put(items)
        loading.finish(revision)

    def apply(self, commit: CommitLike) -> None:
        """Fold one commit. Raises ``ValueError`` if it is not after the state's revision."""
        if commit.revision <= self.revision:
            raise ValueError(f"commit {commit.revision} comes after revision {self.revision} was folded")
        for change in commit.changes:
            self._tables.put(change.key, change.value, commit.revision)
        self.revision = commit.revision

    def fork(self) -> ClusterState:
        """Return the same state, to be changed apart from this one."""
        twin = ClusterState()
        twin._tables, twin.revision = forked(self._tables), self.revision
        return twin

    def jump(self, items: Iterable[tuple[bytes, bytes | None, Revision]], revision: Revision) -> None:
        """Go to any revision, an earlier one too, given (key, value, modification revision) there of all keys
        that were written in between."""
        for key, value, modified in items:
            self._tables.put(key, value, modified)
        self.revision = revision

    def advance(self, revision: Revision) -> None:
        """Nothing of the cluster changed up to ``revision``."""
        self.revision = max(self.revision, revision)

    def decode_some(self, most: int) -> bool:
        """Decode so many deferred records. False: none is left, and the state is lazy no more."""
        self._tables.decode(self._tables.deferred.take_some(most))
        return bool(self._tables.deferred.kinds)

    def _decoded(self, kinds: Iterable[Kind] = DEFERRABLE) -> Tables:
        tables = self._tables
        if tables.deferred.kinds:
            tables.decode(tables.deferred.take_kinds(kinds))
        return tables

    @property
    def invalid(self) -> Mapping[bytes, str]:
        """Return the keys whose record breaks its form (and counts as absent), with the reason."""
        return self._decoded().invalid

    @property
    def invalid_so_far(self) -> Mapping[bytes, str]:
        """Return the same of what has been decoded: a lazy state stays lazy."""
        return self._tables.invalid

    def has_invalid(self, *kinds: Kind) -> bool:
        """Say whether a record of these kinds is set aside: then nobody knows all that they refer to."""
        return any(parsed.kind in kinds for parsed in filter(None, map(keys.parse, self.invalid)))

    def is_set_aside(self, cluster: str, task: str) -> bool:
        """Say whether a task may well be running, but a record that would tell is invalid: its own, its
        instance's or its service's. Such a task is left as it is: it is not stopped and keeps its traffic."""
        if not (self._tables.invalid or self._tables.deferred.kinds):
            return False
        view = self.task(cluster, task)  # a lazy state decodes this one, and stays lazy about the others
        if view is not None and view.desired_status is DesiredStatus.STOPPED:
            return False
        if (cluster, task) in self._tables.invalid_of_task:
            return True
        if view is None:
            return False
        related = [keys.instance(cluster, view.instance), keys.alive(cluster, view.instance)]
        if service := view.task.service:
            self._decoded((Kind.SERVICE_TASK,))
            related += keys.service(cluster, service), keys.service_task(cluster, service, task)
        return any(key in self.invalid_so_far for key in related)

    def records(self, kind: Kind, *outer: str) -> Mapping[str, At[Any]]:
        """Return the records of a kind that has no index of its own, in order, by the last name in their key.

        ``outer``: the names before that one, such as the cluster. The result changes with the state.
        """
        if kind in self._tables.deferred.kinds:
            self._decoded((kind,))
        found: Mapping[str, At[Any]] = self._tables.unindexed.get((kind, *outer), {})
        return found

    def records_below(self, kind: Kind, cluster: str) -> list[tuple[tuple[str, ...], At[Any]]]:
        """Return all of a cluster's, each after the names in its key. It looks at every scope."""
        scopes = (it for it in self._decoded((kind,)).unindexed.items() if it[0][:2] == (kind, cluster))
        return [((*scope[1:], name), at) for scope, records in scopes for name, at in records.items()]

    def _of(self, cluster: str) -> ClusterTables:
        self._decoded(OF_TASKS)
        return self._but_tasks(cluster)

    def _but_tasks(self, cluster: str) -> ClusterTables:
        """Return a cluster's tables, for what does not depend on its tasks."""
        found: ClusterTables = self._tables.clusters.get(cluster, _NO_TABLES)
        return found

    # -- clusters -----------------------------------------------------------------

    @property
    def clusters(self) -> Mapping[str, Cluster]:
        """Return the clusters that have a record, INACTIVE ones too, by name, in order."""
        return {name: of.record.record for name, of in self._tables.clusters.items() if of.record is not None}

    def cluster_names(self) -> list[str]:
        """Return the names of all clusters of which there is anything, in order."""
        return list(self._decoded().clusters)

    def cluster(self, name: str) -> At[Cluster] | None:
        return self._but_tasks(name).record

    def is_empty(self, cluster: str) -> bool:
        """Say whether a cluster holds no records besides its own."""
        self._decoded()
        return self._of(cluster).is_empty

    def counts(
        self,
        cluster: str,
        *,
        instance: str | None = None,
        group: str | None = None,
        started_by: str | None = None,
    ) -> Counts:
        """Return how many tasks run, are pending and are stopping: of all, or of one of these.

        What is returned goes with the state: copy what is to stay.
        """
        labels = _given(instance=instance, group=group, startedBy=started_by)
        if len(labels) > 1:
            raise ValueError("counts are kept by instance, by group or by startedBy, not by two of them")
        return self._of(cluster).counts.get(labels[0] if labels else ALL, _NO_COUNTS)

    def instance_count(self, cluster: str, status: InstanceStatus | None = None) -> int:
        """Return how many instances are registered (of one status; None: all but INACTIVE ones)."""
        return self._but_tasks(cluster).instance_index.count(("status", status) if status else LIVE)

    def service_count(self, cluster: str, status: ServiceStatus = ServiceStatus.ACTIVE) -> int:
        return self._but_tasks(cluster).service_index.count(("status", status))

    # -- container instances --------------------------------------------------------

    def instances(self, cluster: str) -> list[InstanceView]:
        """Return every registered instance of a cluster, in the order of ids."""
        of = self._but_tasks(cluster)
        return [of.instances[member] for member in of.instance_index.members(ALL)]

    def instance_ids(self, cluster: str) -> Sequence[str]:
        """Return the ids of every registered instance, in order. It goes with the state."""
        return self._but_tasks(cluster).instance_index.members(ALL)

    def absent_ids(self, cluster: str) -> Sequence[str]:
        """Return those of ``instance_ids`` whose agent is not connected."""
        return self._but_tasks(cluster).instance_index.members(ABSENT)

    def instance(self, cluster: str, instance: str) -> InstanceView | None:
        view = self._but_tasks(cluster).instances.get(instance)
        return view if view and view.registration else None

    def list_instances(
        self,
        cluster: str,
        *,
        status: InstanceStatus | None = None,
        keep: Callable[[InstanceView], bool] | None = None,
        after: str | None = None,
        limit: int = 100,
    ) -> Page[InstanceView]:
        """Return a page of instances, in the order of ids; ``status`` None: all but INACTIVE ones."""
        of = self._but_tasks(cluster)

        def make(member: str) -> InstanceView | None:
            view = of.instances[member]
            return view if keep is None or keep(view) else None

        labels: list[Label] = [("status", status) if status else LIVE]
        return of.instance_index.page(labels, after, limit, make)

    def instances_with(self, cluster: str, attribute: str, value: str | None = None) -> list[InstanceView]:
        """Return the instances that have an attribute (of that value; None: any), in the order of ids."""
        of = self._but_tasks(cluster)
        return [of.instances[member] for member in self.instance_ids_with(cluster, attribute, value)]

    def instance_ids_with(self, cluster: str, attribute: str, value: str | None = None) -> Sequence[str]:
        """Return only their ids, for a caller that may stop at the first. It goes with the state."""
        label: Label = ("attribute", attribute) if value is None else ("attribute", attribute, value)
        return self._but_tasks(cluster).instance_index.members(label)

    def disk_fillers(self, cluster: str) -> dict[str, str]:
        """Return the workloads that have filled a disk (``filled_by``), each with its instance in words."""
        of = self._but_tasks(cluster)
        views = (of.instances[member] for member in of.instance_index.members(("filled",)))
        return {
            workload: f"{view.id} ({view.record.host})" if view.record.host else view.id
            for view in views
            for workload in view.record.filled_by
        }

    def groups_on(self, cluster: str, instance: str) -> Mapping[str, int]:
        """Return how many tasks of each group are on an instance that have not stopped."""
        return self._of(cluster).groups.get(instance, {})

    def wanted_on(self, cluster: str, instance: str) -> Mapping[str, int]:
        """Return the same without the tasks that are to stop: what ``distinctInstance`` and ``spread`` count,
        as ECS does."""
        return self._of(cluster).wanted.get(instance, {})

    def wanted(self, cluster: str) -> Mapping[str, Mapping[str, int]]:
        """Return that of every instance that has any, by instance. It goes with the state."""
        return self._of(cluster).wanted

    def claimed(self, cluster: str, instance: str) -> Capacity:
        """Return what is taken of an instance: by its holds, and every task that was not reported STOPPED.

        Together with what is left it is always what was registered (ports: with those that the
        machine keeps for itself); tests check that.
        """
        claims = [view.task.claim for view in self.tasks(cluster, instance=instance) if not view.stopped]
        for at in self.holds_on(cluster, instance).values():
            claims += [at.record.each] * at.record.tasks
        named: dict[str, int] = {}
        for claim in claims:
            for name, number in claim.resources.items():
                named[name] = named.get(name, 0) + number
        return Capacity(
            cpu=sum(claim.cpu for claim in claims),
            memory=sum(claim.memory for claim in claims),
            ports=tuple(sorted(port for claim in claims for port in claim.ports)),
            ports_udp=tuple(sorted(port for claim in claims for port in claim.ports_udp)),
            resources=named,
        )

    # -- tasks ----------------------------------------------------------------------

    def tasks(
        self,
        cluster: str,
        *,
        instance: str | None = None,
        family: str | None = None,
        group: str | None = None,
        started_by: str | None = None,
        desired: DesiredStatus | None = None,
        last: LastStatus | None = None,
    ) -> list[TaskView]:
        """Return the tasks of a cluster that fit, oldest first."""
        of = self._of(cluster)
        labels = _given(instance=instance, family=family, group=group, startedBy=started_by)
        labels += _given(desired=desired, last=last)
        views = [of.tasks[member] for member in of.task_index.walk(labels or [ALL])]
        return sorted(views, key=lambda view: (view.task.created_at, view.id))

    def list_tasks(
        self,
        cluster: str,
        *,
        instance: str | None = None,
        family: str | None = None,
        service: str | None = None,
        started_by: str | None = None,
        desired: DesiredStatus | None = None,
        last: LastStatus | None = None,
        launch_type: str | None = None,
        teams: Collection[str] | None = None,
        after: str | None = None,
        limit: int = 100,
    ) -> Page[TaskView]:
        """Return a page of the tasks that fit, in the order of ids."""
        of = self._of(cluster)
        group = None if service is None else f"service:{service}"
        labels = _given(instance=instance, family=family, group=group, startedBy=started_by)
        labels += _given(desired=desired, last=last, launchType=launch_type)
        # Nothing is between an id and itself with the highest instance's name.
        place = None if after is None else (after, "\U0010ffff")

        def make(member: tuple[str, str]) -> TaskView | None:
            return of.tasks[member] if teams is None or of.tasks[member].task.team in teams else None

        return of.task_index.page(labels or [ALL], place, limit, make)

    def task(self, cluster: str, task_id: str) -> TaskView | None:
        if self._tables.deferred.kinds:
            self._tables.decode(self._tables.deferred.take_task(task_id))
        of = self._but_tasks(cluster)
        where = of.where.get(task_id)
        return of.tasks[where] if where else None

    def tasks_with_prefix(self, cluster: str, prefix: str) -> list[TaskView]:
        """Return the tasks whose id starts with ``prefix``, as people abbreviate ids; the exact one alone.

        Oldest first.
        """
        exact = self.task(cluster, prefix)
        if exact:
            return [exact]
        of = self._of(cluster)
        members = of.task_index.walk([ALL], start=(prefix, ""))
        views = [of.tasks[member] for member in takewhile(lambda each: each[0].startswith(prefix), members)]
        return sorted(views, key=lambda view: (view.task.created_at, view.id))

    # -- task definitions -----------------------------------------------------------

    def definition(self, name: str) -> At[TaskDefinition] | None:
        """Return ``family:revision``, or the latest ACTIVE revision of a bare ``family``."""
        if ":" in name:
            try:
                family, revision = keys.split_definition(name)
            except keys.NameInvalid:  # most names come from records, and those may hold any text
                return None
            found: At[TaskDefinition] | None = self._tables.families.get(family, {}).get(revision)
            return None if found is None or found.record.is_erased else found
        labels: list[Label] = [("family", name, DefinitionStatus.ACTIVE)]
        latest = next(self._tables.definition_index.walk(labels, descending=True), None)
        return self._tables.families[name][latest[1]] if latest else None

    def family(self, family: str) -> list[At[TaskDefinition]]:
        """Return all records of a family, in order. The last has the highest number ever used, and may be
        the placeholder of an erased revision."""
        return list(self._tables.families.get(family, {}).values())

    def next_revision(self, family: str) -> int:
        """Return a family's first number that was never used. An invalid record keeps its number."""
        invalid = (keys.parse(key) for key in self.invalid_so_far if key.startswith(keys.family(family)))
        numbers = [at.record.revision for at in self.family(family)[-1:]]
        return max([0, *numbers, *(parsed.revision for parsed in invalid if parsed)]) + 1

    def revisions(self, family: str) -> list[At[TaskDefinition]]:
        """Return the revisions of a family that have not been erased, in order."""
        return [at for at in self.family(family) if not at.record.is_erased]

    def deleted_definitions(self) -> Iterator[tuple[At[TaskDefinition], bool]]:
        """Yield each deleted revision or placeholder, and whether it is the highest of its family."""
        for label in (("status", DefinitionStatus.DELETE_IN_PROGRESS), ERASED):
            for family, number in self._tables.definition_index.members(label):
                revisions = self._tables.families[family]
                yield revisions[number], number == revisions.peekitem()[0]

    def has_tasks_of(self, definition: str) -> bool:
        """Say whether any cluster has a task of ``family:revision``, stopped or not."""
        clusters = self._decoded(OF_TASKS).clusters.values()
        return any(of.task_index.count(("definition", definition)) for of in clusters)

    def definitions_in(self, network: str) -> list[TaskDefinition]:
        """Return the revisions that have a container in a network (``cluster.syntax.networks``), in order."""
        members = self._tables.definition_index.members(("network", network))
        return [self._tables.families[family][number].record for family, number in members]

    def desired_tasks_of(self, cluster: str, definition: str) -> list[TaskView]:
        """Return the tasks of ``family:revision`` that nobody has asked to stop, in the order of ids."""
        of, labels = self._of(cluster), _given(definition=definition, desired=DesiredStatus.RUNNING)
        return [of.tasks[member] for member in of.task_index.walk(labels)]

    def family_names(self) -> list[str]:
        """Return all families, in order."""
        return sorted(self._tables.families)

    def list_definitions(
        self,
        *,
        family: str | None = None,
        status: DefinitionStatus | None = DefinitionStatus.ACTIVE,
        after: tuple[str, int] | None = None,
        limit: int = 100,
        descending: bool = False,
        keep: Callable[[str], bool] = bool,
    ) -> Page[At[TaskDefinition]]:
        """Return a page of revisions, by family and number; ``after`` is (family, revision)."""
        label: Label = (("family", family) if family is not None else ()) + ((str(status),) if status else ())
        if family is None:
            label = ("status", *label) if status else ALL

        def make(one: tuple[str, int]) -> At[TaskDefinition] | None:
            return self._tables.families[one[0]][one[1]] if keep(one[0]) else None

        return self._tables.definition_index.page([label], after, limit, make, descending=descending)

    def list_families(
        self,
        *,
        prefix: str = "",
        status: DefinitionStatus | None = DefinitionStatus.ACTIVE,
        after: str | None = None,
        limit: int = 100,
        keep: Callable[[str], bool] = bool,
    ) -> Page[str]:
        """Return a page of families that begin with ``prefix`` and have a revision of that status.

        INACTIVE: those that have no ACTIVE one.
        """
        labels: list[Label] = [("status", status) if status else ALL]
        names = self._tables.family_index.walk(labels, after, start=prefix)
        return page_of(filter(keep, takewhile(lambda name: name.startswith(prefix), names)), limit)

    # -- services -------------------------------------------------------------------

    def services(self, cluster: str) -> list[ServiceView]:
        """Return the services of a cluster, INACTIVE ones too, in the order of names."""
        of = self._but_tasks(cluster)
        return [of.services[member] for member in of.service_index.members(ALL)]

    def service(self, cluster: str, name: str) -> ServiceView | None:
        view = self._but_tasks(cluster).services.get(name)
        return view if view and view.desired else None

    def list_services(
        self,
        cluster: str,
        *,
        status: ServiceStatus | None = None,
        strategy: SchedulingStrategy | None = None,
        launch_type: str | None = None,
        teams: Collection[str] | None = None,
        after: str | None = None,
        limit: int = 100,
    ) -> Page[ServiceView]:
        """Return a page of the services that fit, in the order of names. Without a ``status``: of those that
        are not INACTIVE."""
        of = self._of(cluster)
        labels: list[Label] = [("status", status) if status else LIVE]
        labels += _given(strategy=strategy, launchType=launch_type)

        def make(name: str) -> ServiceView | None:
            return of.services[name] if teams is None or of.services[name].service.team in teams else None

        return of.service_index.page(labels, after, limit, make)

    def services_of_definition(self, cluster: str, name: str) -> list[ServiceView]:
        """Return the ACTIVE services that have a deployment of a definition (``family:revision``)."""
        of = self._of(cluster)
        return [of.services[member] for member in of.service_index.members(("definition", name))]

    def service_tasks(self, cluster: str, name: str) -> list[TaskView]:
        """Return the tasks in a service's index, in the order of ids: those that count as the service's."""
        views = (self.task(cluster, task_id) for task_id in self.service_index(cluster, name))
        return [view for view in views if view is not None]

    def has_unreadable_tasks(self, cluster: str, name: str) -> bool:
        """Say whether ``service_tasks`` lacks a task because its record or its index line is set aside."""
        if not self.invalid:
            return False
        index = keys.service_tasks_of(cluster, name)
        return any(key.startswith(index) for key in self.invalid) or any(
            self.task(cluster, task) is None and self.is_set_aside(cluster, task)
            for task in self.service_index(cluster, name)
        )

    def cohorts(self, cluster: str, group: str) -> list[tuple[TaskView, int]]:
        """Return the first task and the size of each cohort of a service's group, in the order of ids."""
        of = self._of(cluster)
        return [(of.tasks[member], size) for member, size in sorted(of.cohorts.of_group(group))]

    def cohort(self, view: TaskView) -> Label:
        """Return which cohort a task is in (``cluster.state.cohorts``); empty if it is in none."""
        return self._of(view.cluster).cohorts.of_task((view.id, view.instance))

    def service_index(self, cluster: str, name: str) -> Mapping[str, At[ServiceTask]]:
        """Return the lines of a service's index, by task."""
        lines: Mapping[str, At[ServiceTask]] = self._of(cluster).service_tasks.get(name, {})
        return lines

    # -- pinned volumes (``cluster.storage.volumes``) -----------------------------------------

    def volume(self, cluster: str, name: str) -> At[VolumeHome] | None:
        return self.records(Kind.VOLUME, cluster).get(keys.volume(cluster, name).rpartition(b"/")[2].decode())

    def volumes(self, cluster: str) -> list[At[VolumeHome]]:
        """Return the records of all pinned volumes, in the order of names."""
        return sorted(self.records(Kind.VOLUME, cluster).values(), key=lambda at: at.record.name)

    def volumes_of_family(self, cluster: str, family: str) -> set[str]:
        """Return the names of a family's anonymous volumes and of those that are kept for its image."""
        return {name for name, _ in self._but_tasks(cluster).volume_index.members((family,))}

    def inventories(self, cluster: str) -> Mapping[str, At[VolumeInventory]]:
        """Return which volumes each agent reported, by instance. It goes with the state."""
        return self.records(Kind.INVENTORY, cluster)

    # -- the rest ---------------------------------------------------------------------

    def token(self, cluster: str, client_token: str) -> At[Token] | None:
        """Return what a request's ``clientToken`` stands for."""
        return self._of(cluster).tokens.get(keys.token(cluster, client_token))

    def tokens(self, cluster: str) -> Mapping[bytes, At[Token]]:
        """Return all tokens' records by key, for whoever forgets the old ones."""
        return self._of(cluster).tokens

    def schedules(self, cluster: str) -> Mapping[str, ScheduleView]:
        """Return the schedules of a cluster by name, in order. It goes with the state."""
        every: Mapping[str, ScheduleView] = self._of(cluster).schedules
        return {name: view for name, view in every.items() if view.desired}

    def schedule_count(self, cluster: str) -> int:
        return len(self._of(cluster).schedules)

    def schedule(self, cluster: str, name: str) -> ScheduleView | None:
        view: ScheduleView | None = self._of(cluster).schedules.get(name)
        return view if view and view.desired else None

    def seen(self, cluster: str, task: str) -> Mapping[str, At[SeenTargets]]:
        """Return what each balancer, alive or not, last saw of a task, by process. It goes with the state."""
        return self._of(cluster).seen.get(task, {})

    @property
    def names(self) -> NameTable:
        """Return namespaces, registries and what their names lead to. It goes with the state."""
        return self._tables.names

    # -- load balancers -------------------------------------------------------------

    @property
    def balancers(self) -> Mapping[str, At[Balancer]]:
        """Return the load balancers by name, in order. This and what follows goes with the state."""
        return self.records(Kind.BALANCER)

    @property
    def listeners(self) -> Mapping[str, At[Listener]]:
        """Return the listeners of all of them, by id."""
        return self.records(Kind.LISTENER)

    @property
    def forwarding(self) -> Mapping[str, Mapping[str, At[Listener]]]:
        """Return by target group the listeners that forward to it, by id. Unused groups are absent."""
        return self._tables.forwarding

    @property
    def target_groups(self) -> Mapping[str, At[TargetGroup]]:
        return self.records(Kind.TARGET_GROUP)

    def registered_targets(self, group: str) -> Mapping[str, At[RegisteredTarget]]:
        """Return what was registered with a target group by hand."""
        return self.records(Kind.REGISTERED_TARGET, group)

    @property
    def balancer_processes(self) -> Mapping[str, At[BalancerProcess]]:
        """Return the balancers that are alive, by id."""
        return self.records(Kind.BALANCER_PROCESS)

    @property
    def holds(self) -> Mapping[str, Mapping[bytes, At[SeenTargets]]]:
        """Return where each balancer, alive or not, may send requests: by its name, and by key."""
        return self._tables.holds

    # -- jobs and teams -------------------------------------------------------------

    def jobs(self, cluster: str) -> Mapping[str, At[Job]]:
        """Return the jobs of a cluster by id, in order. This and what follows goes with the state."""
        return self.records(Kind.JOB, cluster)

    def unfinished_jobs(self, cluster: str, team: str) -> Sequence[str]:
        """Return the ids of a team's jobs that have not ended, in order."""
        self._decoded((Kind.JOB, Kind.JOB_STATUS))
        return self._but_tasks(cluster).job_index.members(("team", team))

    def unfinished_jobs_from(self, cluster: str, source: str) -> Sequence[str]:
        """Return the ids of the jobs with this ``Job.source`` that have not ended, in order."""
        self._decoded((Kind.JOB, Kind.JOB_STATUS))
        return self._but_tasks(cluster).job_index.members(("source", source))

    def job(self, cluster: str, job_id: str) -> JobView | None:
        desired = self.jobs(cluster).get(job_id)
        if desired is None:
            return None
        return JobView(
            cluster=cluster,
            id=job_id,
            desired=desired,
            observed=self.records(Kind.JOB_STATUS, cluster).get(job_id),
            steps=self.records(Kind.STEP, cluster, job_id),
            open=self.records(Kind.OPEN_ATTEMPT, cluster, job_id),
        )

    def templates(self, cluster: str) -> Mapping[str, At[Job]]:
        """Return the job templates, by name, in order."""
        return self.records(Kind.JOB_TEMPLATE, cluster)

    def shares(self, cluster: str) -> Mapping[str, At[Share]]:
        """Return the share of each team that has one, in order."""
        return self.records(Kind.SHARE, cluster)

    def quota(self, cluster: str, team: str) -> At[Quota] | None:
        return self.records(Kind.QUOTA, cluster).get(team)

    def used(self, cluster: str) -> Mapping[str, Amounts]:
        """Return what each team's tasks claim, unless stopped or abandoned. "" is the operator."""
        return self._of(cluster).used

    def charges(self, cluster: str) -> Mapping[tuple[str, str], At[Charge]]:
        """Return what is charged to quotas, by instance and task."""
        return self._of(cluster).charges

    def live_tasks(self, cluster: str, instance: str) -> list[TaskView]:
        """Return the tasks of an instance that have not stopped, in no particular order."""
        return list(self._of(cluster).live.get(instance, {}).values())

    def unwatched_count(self, cluster: str) -> int:
        """Return how many of the running and stopping tasks no agent can report on."""
        tables = self._of(cluster)
        absent = set(tables.instance_index.members(ABSENT))
        counts = (self.counts(cluster, instance=instance) for instance in absent)
        unseen = (tables.tasks[member] for member in tables.task_index.members(("unseen",)))
        return sum(count.running + count.stopping for count in counts) + sum(
            task.instance not in absent and task.phase is not Phase.PENDING for task in unseen
        )

    def unseen_tasks(self, cluster: str, instance: str) -> list[TaskView]:
        """Return the tasks that the agent of an instance cannot inspect."""
        tables = self._of(cluster)
        return [tables.tasks[member] for member in tables.task_index.members(("unseen", instance))]

    def stopping_tasks(self, cluster: str) -> list[TaskView]:
        return list(self._of(cluster).stopping.values())

    def room_held(self, cluster: str) -> Mapping[str, Mapping[str, At[Hold]]]:
        """Return the holds on room, by instance and name."""
        return self._but_tasks(cluster).held

    def holds_on(self, cluster: str, instance: str) -> Mapping[str, At[Hold]]:
        return self._but_tasks(cluster).held.get(instance, {})

    def successor_holds(self, cluster: str) -> Mapping[tuple[str, str], Hold]:
        """Return the holds for the successors of services' stopped tasks, by (instance, name)."""
        return self._but_tasks(cluster).successor_holds

    def resource_offers(self, cluster: str) -> Mapping[str, Mapping[tuple[str, str], At[Hold]]]:
        """Return the holds that are offered to frameworks, by framework and (instance, name)."""
        return self._but_tasks(cluster).offered

    def framework_tasks(self, cluster: str) -> Mapping[str, Mapping[tuple[str, str], TaskView]]:
        """Return the tasks that are neither stopped nor abandoned, by framework and (id, instance)."""
        return self._of(cluster).of_framework

    # -- the queue, and other places ------------------------------------------------

    def queue(self, cluster: str) -> Mapping[str, At[QueuedRun]]:
        """Return the runs that wait, by name, in the order of priority and age."""
        return self.records(Kind.QUEUE, cluster)

    def slots(self, cluster: str, owner: str) -> Mapping[str, At[Slot]]:
        """Return the slots that a scheduler has filled or freed, by name, in order."""
        return self.records(Kind.SLOT, cluster, owner)

    def account_setting(self, name: str, principal_arn: str = "") -> AccountSetting | None:
        """Return a principal's setting, or everybody's where it has none of its own."""
        accounts = self.records(Kind.ACCOUNT)
        own = keys.account_setting(name, principal_arn).removeprefix(keys.ACCOUNTS).decode()
        at = accounts.get(own) or accounts.get(name)
        return at.record if at else None

    def account_settings(self) -> list[AccountSetting]:
        """Return all settings, in the order of names and principals; "" is everybody's."""
        settings = (at.record for at in self.records(Kind.ACCOUNT).values())
        return sorted(settings, key=lambda setting: (setting.name, setting.principal_arn))


def _given(**labels: str | None) -> list[Label]:
    return [(name, value) for name, value in labels.items() if value is not None]
