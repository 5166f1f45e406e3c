"""The tables behind ``ClusterState``: every record, decoded, with its indexes. PURE.

Anyone may write to the journal, so a record that breaks its form is treated as absent and kept
in ``invalid`` with the reason: one bad record must not stop a scheduler.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field, fields, replace
from typing import Any
from weakref import WeakValueDictionary

from sortedcontainers import SortedDict

from cluster import keys
from cluster.codec import Record, RecordInvalid, wire_name
from cluster.keys import Kind, Parsed
from cluster.records import (
    Cluster,
    DefinitionStatus,
    InstanceStatus,
    Listener,
    SeenTargets,
    ServiceStatus,
    Task,
    TaskDefinition,
    Token,
    VolumeHome,
    VolumeInventory,
)
from cluster.records.shares import Charge, Hold, charge_of
from cluster.records.tasks import TAKEN_IN
from cluster.state.cohorts import Cohorts, cohort_of, is_away
from cluster.state.deferred import Deferred, Entry
from cluster.state.indexes import Index, Label, put_in, put_within
from cluster.state.jobs import status_of
from cluster.state.names import NameTable
from cluster.state.views import At, Counts, InstanceView, Phase, ScheduleView, ServiceView, TaskView
from journal.types import Revision
from journal.util.lazy import dataclass

ALL: Label = ("all",)
LIVE: Label = ("live",)
"""Not INACTIVE."""
ABSENT: Label = ("absent",)
"""An instance whose agent is not connected."""
ERASED: Label = ("erased",)
"""The only label of a task definition's placeholder: no listing shows it."""

RECORDS_SHARED_MAX = 20_000
"""Different records that are remembered for when their bytes come again, while a table holds them."""
SHARED_RECORD_BYTES_MAX = 4_096


@dataclass(slots=True)
class ClusterTables:
    """One cluster."""

    record: At[Cluster] | None = None
    instances: dict[str, InstanceView] = field(default_factory=dict)
    instance_index: Index[str] = field(default_factory=Index)
    tasks: dict[tuple[str, str], TaskView] = field(default_factory=dict)
    """By (task, instance): one dictionary, because a status may come without its task."""
    task_index: Index[tuple[str, str]] = field(default_factory=Index)
    where: dict[str, tuple[str, str]] = field(default_factory=dict)
    """By task."""
    namesakes: dict[str, set[tuple[str, str]]] = field(default_factory=dict)
    """By task, for the ids that several instances have."""
    counts: dict[Label, Counts] = field(default_factory=dict)
    """Of all tasks, and by instance, group and startedBy."""
    groups: dict[str, dict[str, int]] = field(default_factory=dict)
    """By instance: how many tasks of each group are on it that have not stopped."""
    wanted: dict[str, dict[str, int]] = field(default_factory=dict)
    """The same, without those that are to stop."""
    cohorts: Cohorts = field(default_factory=Cohorts)
    services: dict[str, ServiceView] = field(default_factory=dict)
    service_index: Index[str] = field(default_factory=Index)
    service_tasks: dict[str, SortedDict] = field(default_factory=dict)
    """By service: {task: At[ServiceTask]}."""
    tokens: dict[bytes, At[Token]] = field(default_factory=dict)
    schedules: SortedDict = field(default_factory=SortedDict)
    """{schedule: ScheduleView}"""
    seen: dict[str, dict[str, At[SeenTargets]]] = field(default_factory=dict)
    """By task: what each balancer process sees of it."""
    used: dict[str, dict[str, int]] = field(default_factory=dict)
    """By team: what its tasks claim that have not stopped and were not abandoned."""
    live: dict[str, dict[str, TaskView]] = field(default_factory=dict)
    """By instance and id, the tasks that have not stopped."""
    stopping: dict[tuple[str, str], TaskView] = field(default_factory=dict)
    charges: dict[tuple[str, str], At[Charge]] = field(default_factory=dict)
    """By (instance, task)."""
    held: dict[str, dict[str, At[Hold]]] = field(default_factory=dict)
    """By instance and name."""
    offered: dict[str, dict[tuple[str, str], At[Hold]]] = field(default_factory=dict)
    """The resource offers among them, by framework and (instance, name)."""
    successor_holds: dict[tuple[str, str], Hold] = field(default_factory=dict)
    of_framework: dict[str, dict[tuple[str, str], TaskView]] = field(default_factory=dict)
    """By framework and (task, instance), those that have not stopped and were not abandoned."""
    volume_index: Index[tuple[str, str]] = field(default_factory=Index)
    """By family: (volume, the instance whose inventory says so, or "" for the volume's record)."""
    job_index: Index[str] = field(default_factory=Index)
    """By team and by source, the jobs that have not ended."""
    unindexed: int = 0
    """How many of its records are in ``Tables.unindexed``."""

    @property
    def is_empty(self) -> bool:
        return not any(getattr(self, table.name) for table in fields(self) if table.name != "record")

    def put_instance(self, parsed: Parsed, record: At[Any] | None) -> None:
        kind = parsed.kind
        old = self.instances.get(parsed.instance)
        view = old or InstanceView(cluster=parsed.cluster, id=parsed.instance)
        # Made anew by hand: what dataclasses.replace takes was a fifth of a replica's time.
        view = InstanceView(
            cluster=view.cluster,
            id=view.id,
            registration=record if kind is Kind.INSTANCE else view.registration,
            settings=record if kind is Kind.SETTINGS else view.settings,
            capacity=record if kind is Kind.CAPACITY else view.capacity,
            alive=record if kind is Kind.ALIVE else view.alive,
            away=record if kind is Kind.AWAY else view.away,
            attributes=view.attributes,
        )
        if kind is Kind.INSTANCE or kind is Kind.SETTINGS:
            view = replace(view, attributes=_attributes(view))
            self.instance_index.change(parsed.instance, _instance_labels(old), _instance_labels(view))
        if kind is Kind.INSTANCE or kind is Kind.ALIVE:
            self.instance_index.change(parsed.instance, _absence_labels(old), _absence_labels(view))
        there = view.registration or view.settings or view.capacity or view.alive or view.away
        put_in(self.instances, parsed.instance, view if there else None)
        if self.cohorts and is_away(old) != is_away(view):
            for member in self.task_index.members(("instance", parsed.instance)):
                self._regroup(self.tasks[member])

    def put_task(self, parsed: Parsed, record: At[Any] | None) -> None:
        member = (parsed.task, parsed.instance)
        old = self.tasks.get(member)
        desired, observed = (old.desired, old.observed) if old else (None, None)
        if parsed.kind is Kind.STATUS:
            observed = record
        else:
            desired = record
        view = TaskView(
            cluster=parsed.cluster,
            instance=parsed.instance,
            id=parsed.task,
            desired=desired,
            observed=observed,
        )
        put_in(self.tasks, member, view if view.desired or view.observed else None)
        self.task_index.change(member, _task_labels(old), _task_labels(view))
        self._regroup(view)
        phase = view.phase if desired else Phase.STOPPED
        put_within(self.live, parsed.instance, parsed.task, None if phase is Phase.STOPPED else view)
        put_in(self.stopping, member, view if phase is Phase.STOPPING else None)
        if _counted(old) != _counted(view):
            self._count(old, -1)
            self._count(view, 1)
        if (before := _using(old)) is not (after := _using(view)):
            self._use(before, -1)
            self._use(after, 1)
        if before and before.framework:
            put_within(self.of_framework, before.framework.id, member, None)
        if after and after.framework:
            put_within(self.of_framework, after.framework.id, member, view)
        if self.where.get(parsed.task, member) != member or parsed.task in self.namesakes:
            self._choose_namesake(member)
        elif view.desired:
            self.where[parsed.task] = member
        else:
            self.where.pop(parsed.task, None)

    def put_hold(self, parsed: Parsed, record: At[Hold] | None) -> None:
        old = self.held.get(parsed.instance, {}).get(parsed.name)
        put_within(self.held, parsed.instance, parsed.name, record)
        if record and record.record.is_for_successor:
            self.successor_holds[parsed.instance, parsed.name] = record.record
        else:
            self.successor_holds.pop((parsed.instance, parsed.name), None)
        for at, value in ((old, None), (record, record)):
            if at and (framework := at.record.offered_to):
                put_within(self.offered, framework, (parsed.instance, parsed.name), value)

    def put_volumes(self, instance: str, old: At[Any] | None, new: At[Any] | None) -> None:
        """Index a volume's record, or an instance's inventory."""
        before, after = _of_families(old), _of_families(new)
        for family, name in before - after:
            self.volume_index.change((name, instance), [(family,)], [])
        for family, name in after - before:
            self.volume_index.change((name, instance), [], [(family,)])

    def put_seen(self, parsed: Parsed, record: At[Any] | None) -> None:
        put_within(self.seen, parsed.task, parsed.name, record)
        if where := self.where.get(parsed.task):
            for member in self.namesakes.get(parsed.task, (where,)):
                self._regroup(self.tasks[member])

    def _regroup(self, view: TaskView) -> None:
        cohort = cohort_of(view, self.instances.get(view.instance), self.seen.get(view.id, {}))
        self.cohorts.move((view.id, view.instance), cohort)

    def _choose_namesake(self, changed: tuple[str, str]) -> None:
        """An agent may take a task in under any id: that must not hide one that was placed elsewhere."""
        task = changed[0]
        known = {changed, self.where[task], *self.namesakes.pop(task, ())}
        there = {each for each in known if each in self.tasks and self.tasks[each].desired}
        self.where[task] = min(there, key=lambda each: (self.tasks[each].task.started_by == TAKEN_IN, each))
        if len(there) > 1:
            self.namesakes[task] = there

    def put_service(self, parsed: Parsed, record: At[Any] | None) -> None:
        old = self.services.get(parsed.service)
        view = old or ServiceView(cluster=parsed.cluster, name=parsed.service)
        if parsed.kind is Kind.SERVICE:
            view = replace(view, desired=record)
        else:
            view = replace(view, progress=record)
        put_in(self.services, parsed.service, view if view.desired or view.progress else None)
        self.service_index.change(parsed.service, _service_labels(old), _service_labels(view))

    def put_schedule(self, parsed: Parsed, record: At[Any] | None) -> None:
        view: ScheduleView | None = self.schedules.get(parsed.schedule)
        if view is None:
            view = ScheduleView(cluster=parsed.cluster, name=parsed.schedule)
            self.schedules[parsed.schedule] = view
        match parsed.kind:
            case Kind.SCHEDULE:
                view.desired = record
            case Kind.SCHEDULE_PROGRESS:
                view.progress = record
            case _:
                put_in(view.runs, parsed.name, record)
        if not (view.desired or view.progress or view.runs):
            del self.schedules[parsed.schedule]

    def _use(self, task: Task | None, by: int) -> None:
        if task is not None:
            for name, value in charge_of(task.claim).items():
                _tally(self.used, task.team, name, by * value)

    def _count(self, view: TaskView | None, by: int) -> None:
        if view is None or view.desired is None or view.phase is Phase.STOPPED:
            return
        task, phase = view.desired.record, view.phase
        for label in (
            ALL,
            ("instance", view.instance),
            ("group", task.group),
            ("startedBy", task.started_by),
        ):
            counts = self.counts.get(label)
            if counts is None:
                counts = self.counts[label] = Counts()
            counts.count(phase, by)
            if not counts.live:
                del self.counts[label]
        _tally(self.groups, view.instance, task.group, by)
        if phase is not Phase.STOPPING:
            _tally(self.wanted, view.instance, task.group, by)


class Tables:
    """Every cluster, task definition and account setting of a journal."""

    def __init__(self, deferred: Iterable[Kind] = ()) -> None:
        self.deferred = Deferred(deferred)
        """What is in no other table yet, or is newer than what is there."""
        self.invalid: dict[bytes, str] = {}
        """Keys whose record breaks its form, with the reason."""
        self.invalid_of_task: dict[tuple[str, str], dict[bytes, str]] = {}
        """The same for tasks and statuses, by (cluster, task)."""
        self.clusters: SortedDict = SortedDict()
        """{name: ClusterTables}"""
        self.families: dict[str, SortedDict] = {}
        """By family: {revision: At[TaskDefinition]}."""
        self.definition_index: Index[tuple[str, int]] = Index()
        self.family_index: Index[str] = Index()
        self.holds: dict[str, dict[bytes, At[SeenTargets]]] = {}
        """By balancer process and key."""
        self.forwarding: dict[str, dict[str, At[Listener]]] = {}
        """By target group and listener."""
        self.unindexed: dict[tuple[str, ...], SortedDict] = {}
        """Every kind without a table of its own. By kind and all names in the key but the last, then that."""
        self.names = NameTable()

    def put(self, key: bytes, value: bytes | None, revision: Revision) -> None:
        """Take in what a key holds now; None: nothing."""
        parsed = keys.parse(key)
        if parsed is not None and not self.deferred.keep(key, parsed, value, revision):
            self._decode(key, parsed, value, revision)

    def decode(self, entries: Iterable[Entry]) -> None:
        """Take in what was deferred."""
        for key, value, revision in entries:
            parsed = keys.parse(key)
            assert parsed is not None
            self._decode(key, parsed, value, revision)

    def _decode(self, key: bytes, parsed: Parsed, value: bytes | None, revision: Revision) -> None:
        record: At[Any] | None = None
        reason = None
        if value is not None:
            try:
                record = At(_record(parsed.kind, value), revision)
                if parsed.kind.declared.named_by:
                    _check_name(key, parsed.kind.declared.named_by, record.record)
            except RecordInvalid as error:
                record, reason = None, str(error)
        if reason or key in self.invalid:
            put_in(self.invalid, key, reason)
            if parsed.kind in (Kind.TASK, Kind.STATUS):
                put_within(self.invalid_of_task, (parsed.cluster, parsed.task), key, reason)
        match parsed.kind:
            case Kind.TASK | Kind.STATUS | Kind.CAPACITY:  # the most frequent
                self._put_in_cluster(key, parsed, record)
            case Kind.TASK_DEFINITION:
                self._put_definition(parsed, record)
            case Kind.NAMESPACE | Kind.REGISTRY | Kind.ENDPOINT | Kind.TASK_ENDPOINT | Kind.ALIASES:
                self.names.put(parsed, record)
            case _ if parsed.cluster:
                self._put_in_cluster(key, parsed, record)
            case Kind.LISTENER:
                self._put_listener(parsed, record)
            case Kind.SEEN_REGISTERED:
                put_within(self.holds, parsed.name, key, record)
            case _:
                self._put_unindexed(parsed, record)

    def _put_listener(self, parsed: Parsed, record: At[Listener] | None) -> None:
        old = self.unindexed.get((Kind.LISTENER,), {}).get(parsed.name)
        for at, value in ((old, None), (record, record)):
            for group in at.record.groups if at else ():
                put_within(self.forwarding, group, parsed.name, value)
        self._put_unindexed(parsed, record)

    def _put_unindexed(self, parsed: Parsed, record: At[Any] | None) -> int:
        """Return by how much the number of records has changed."""
        scope, name = _unindexed_at(parsed)
        existed = name in self.unindexed.get(scope, ())
        put_within(self.unindexed, scope, name, record, SortedDict)
        return (record is not None) - existed

    def _put_in_cluster(self, key: bytes, parsed: Parsed, record: At[Any] | None) -> None:
        cluster: ClusterTables | None = self.clusters.get(parsed.cluster)
        if cluster is None:
            cluster = self.clusters[parsed.cluster] = ClusterTables()
        match parsed.kind:
            case Kind.CLUSTER:
                cluster.record = record
            case Kind.TASK | Kind.STATUS:
                cluster.put_task(parsed, record)
            case Kind.INSTANCE | Kind.SETTINGS | Kind.CAPACITY | Kind.ALIVE | Kind.AWAY:
                cluster.put_instance(parsed, record)
            case Kind.SERVICE | Kind.ROLLOUT:
                cluster.put_service(parsed, record)
            case Kind.SERVICE_TASK:
                put_within(cluster.service_tasks, parsed.service, parsed.task, record, SortedDict)
            case Kind.TOKEN:
                put_in(cluster.tokens, key, record)
            case Kind.SCHEDULE | Kind.SCHEDULE_PROGRESS | Kind.SCHEDULED_RUN:
                cluster.put_schedule(parsed, record)
            case Kind.CHARGE:
                put_in(cluster.charges, (parsed.instance, parsed.task), record)
            case Kind.HOLD:
                cluster.put_hold(parsed, record)
            case Kind.SEEN_TARGETS:
                put_within(self.holds, parsed.name, key, record)
                cluster.put_seen(parsed, record)
            case Kind.JOB | Kind.JOB_STATUS:
                before = self._job_labels(parsed)
                cluster.unindexed += self._put_unindexed(parsed, record)
                cluster.job_index.change(parsed.job, before, self._job_labels(parsed))
            case Kind.VOLUME | Kind.INVENTORY:
                scope, name = _unindexed_at(parsed)
                cluster.put_volumes(parsed.instance, self.unindexed.get(scope, {}).get(name), record)
                cluster.unindexed += self._put_unindexed(parsed, record)
            case _:
                cluster.unindexed += self._put_unindexed(parsed, record)
        if record is None and cluster.record is None and cluster.is_empty:
            del self.clusters[parsed.cluster]

    def _job_labels(self, parsed: Parsed) -> list[Label]:
        job = self.unindexed.get((Kind.JOB, parsed.cluster), {}).get(parsed.job)
        observed = self.unindexed.get((Kind.JOB_STATUS, parsed.cluster), {}).get(parsed.job)
        if job is None or status_of(job.record, observed).state.has_ended:
            return []
        return [("team", job.record.team), ("source", job.record.source)]

    def _put_definition(self, parsed: Parsed, record: At[TaskDefinition] | None) -> None:
        revisions = self.families.get(parsed.family)
        if revisions is None:
            revisions = self.families[parsed.family] = SortedDict()
        old = revisions.get(parsed.revision)
        before = _family_labels(self.definition_index, parsed.family)
        member = (parsed.family, parsed.revision)
        self.definition_index.change(
            member, _definition_labels(member, old), _definition_labels(member, record)
        )
        self.family_index.change(parsed.family, before, _family_labels(self.definition_index, parsed.family))
        put_in(revisions, parsed.revision, record)
        if not revisions:
            del self.families[parsed.family]


def _unindexed_at(parsed: Parsed) -> tuple[tuple[str, ...], str]:
    *outer, name = (getattr(parsed, each) for each in keys.FIELDS[parsed.kind])
    return (parsed.kind, *outer), name


def _of_families(at: At[VolumeHome] | At[VolumeInventory] | None) -> set[tuple[str, str]]:
    """Return (family, volume) for the volumes that a record says are a family's."""
    if at is None:
        return set()
    if isinstance(record := at.record, VolumeHome):
        return {(record.family, record.name)} if record.family else set()
    return {
        (family, it) for family, names in record.of_images.items() for it in names if it in record.volumes
    }


def _check_name(key: bytes, name: str, record: Record) -> None:
    expected, found = key.rpartition(b"/")[2].decode(), str(getattr(record, name))
    if found != expected:
        raise RecordInvalid(wire_name(name), f"expected {expected!r} as in the key, got {found[:100]!r}")


def _counted(view: TaskView | None) -> tuple[Phase, str, str] | None:
    """Return what the counts see of a task."""
    if view is None or view.desired is None:
        return None
    return view.phase, view.desired.record.group, view.desired.record.started_by


def _using(view: TaskView | None) -> Task | None:
    """Return a task's record while it counts against its team."""
    if view is None or view.desired is None or view.stopped or view.desired.record.abandoned:
        return None
    return None if view.desired.record.claim_of else view.desired.record


def _attributes(view: InstanceView) -> Mapping[str, str]:
    registered = view.registration.record.attributes if view.registration else ()
    custom = view.settings.record.attributes if view.settings else ()
    return {attribute.name: attribute.value or "" for attribute in (*registered, *custom)}


def _instance_labels(view: InstanceView | None) -> list[Label]:
    if view is None or view.registration is None:
        return []
    status = view.registration.record.status
    labels: list[Label] = [ALL, ("status", status)]
    if status is not InstanceStatus.INACTIVE:
        labels.append(LIVE)
        if view.registration.record.filled_by:
            labels.append(("filled",))
    for name, value in view.attributes.items():
        labels.append(("attribute", name))
        labels.append(("attribute", name, value))
    return labels


def _absence_labels(view: InstanceView | None) -> list[Label]:
    return [ABSENT] if view and view.registration and not view.connected else []


def _task_labels(view: TaskView | None) -> list[Label]:
    if view is None or view.desired is None:
        return []
    task = view.desired.record
    return [
        ALL,
        ("instance", view.instance),
        ("definition", task.task_definition),
        ("family", task.family),
        ("group", task.group),
        ("startedBy", task.started_by),
        ("desired", view.desired_status),
        ("last", view.last_status),
        ("launchType", task.launch_type),
        *([("unseen",), ("unseen", view.instance)] if view.is_unseen else ()),
    ]


def _service_labels(view: ServiceView | None) -> list[Label]:
    if view is None or view.desired is None:
        return []
    service = view.desired.record
    labels: list[Label] = [
        ALL,
        ("status", service.status),
        ("strategy", service.scheduling_strategy),
        ("launchType", service.launch_type),
    ]
    if service.status is not ServiceStatus.INACTIVE:
        labels.append(LIVE)
    if service.status is ServiceStatus.ACTIVE:
        labels.extend(("definition", deployment.task_definition) for deployment in service.deployments)
    return labels


def _definition_labels(member: tuple[str, int], at: At[TaskDefinition] | None) -> list[Label]:
    if at is None:
        return []
    if at.record.is_erased:
        return [ERASED]
    status = at.record.status
    networks = (("network", each) for each in at.record.networks)
    return [ALL, ("status", status), ("family", member[0]), ("family", member[0], status), *networks]


def _family_labels(definitions: Index[tuple[str, int]], family: str) -> list[Label]:
    """A family has each status that one of its revisions has; INACTIVE only if none is ACTIVE, as in ECS."""
    there = [status for status in DefinitionStatus if definitions.count(("family", family, status))]
    if DefinitionStatus.ACTIVE in there and DefinitionStatus.INACTIVE in there:
        there.remove(DefinitionStatus.INACTIVE)
    labels: list[Label] = [("status", status) for status in there]
    return [ALL, *labels] if labels else []


def _tally(of: dict[str, dict[str, int]], instance: str, group: str, by: int) -> None:
    groups = of.setdefault(instance, {})
    groups[group] = groups.get(group, 0) + by
    if not groups[group]:
        del groups[group]
        if not groups:
            del of[instance]


_shared: WeakValueDictionary[tuple[Kind, bytes], Record] = WeakValueDictionary()


def _record(kind: Kind, value: bytes) -> Record:
    """Return the record of a value, the same one for the same bytes. Raises ``RecordInvalid``.

    Records never change, and many are alike: the tasks of a job, what is left on instances that hold
    the same. They are read and checked once, and kept once. Sharing keeps no deleted record alive.
    """
    record = _shared.get((kind, value))
    if record is None:
        assert kind.record is not None
        record = kind.record.unpack(value)
        if len(value) <= SHARED_RECORD_BYTES_MAX and kind is not Kind.TASK_DEFINITION:  # no two are alike
            if len(_shared) >= RECORDS_SHARED_MAX:
                _shared.clear()
            _shared[kind, value] = record
    return record
