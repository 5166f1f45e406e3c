"""Locates a pinned volume, and derives the resulting placement constraints. PURE.

A volume's home is its record (``VolumeHome``). The offer that places its first task creates the record, and
every later one is conditional on it, so a volume never gets two homes. A volume without a record may exist
already: the agents' inventories say where. One copy becomes the home; of several, an operator chooses.
"""

from collections.abc import Iterable, Iterator, Set
from dataclasses import replace

from cluster import keys, offers
from cluster.containers.runtimes import DOCKER, PROCESS, RUNTIME, processes_under, runtimes_of, with_docker
from cluster.keys import Kind
from cluster.records import (
    DesiredStatus,
    InstanceStatus,
    Service,
    ServiceStatus,
    TaskDefinition,
    TaskOverride,
    VolumeHome,
)
from cluster.records.definitions import PINNED
from cluster.records.pins import (
    Pinned,
    has_own_volume,
    pinned_volumes,
    project_prefix,
    shared_volumes,
    with_replaced_volumes,
)
from cluster.records.tasks import TAKEN_IN
from cluster.state import ClusterState, InstanceView, ServiceView, TaskView
from cluster.storage.image_volumes import keeping_project, with_kept_volumes
from journal.offers import Offer, prefix_range
from journal.types import Revision
from journal.util.lazy import dataclass

SHOWN = 8
"""Characters of an id in a reason."""
NAMED_MAX = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Location:
    """Where one volume is."""

    volume: Pinned
    instance: str = ""
    """"": nowhere yet, or ``problem`` says why that is not known."""
    problem: str = ""
    """Why no task may mount it now; continues "volume x"."""
    recorded: bool = False
    provisional: bool = False
    """An instance that has not reported may have another copy, so no record is written yet."""
    has_predecessor: bool = False
    """It does not exist yet, and is to start with the data of a task-scoped volume on ``instance``."""


def locate(state: ClusterState, cluster: str, volume: Pinned) -> Location:
    """Return where a volume is."""
    found = _locate(state, cluster, volume)
    if volume.writes and not found.problem and (tasks := taken_in_writers(state, cluster, volume.name)):
        others = _other_copies(state, cluster, volume.name, found.instance)
        return replace(found, problem=in_use(tasks) + others)
    return found


def taken_in_writers(state: ClusterState, cluster: str, name: str) -> list[str]:
    """Return the tasks that write to a volume and were taken in after a restore.

    No service counts them, so it would start its own task beside them. Those on any instance count: agents
    may share an engine, and elsewhere such a task has the newer data.
    """

    def is_stopping(view: TaskView) -> bool:
        instance = state.instance(cluster, view.instance)
        return instance is not None and instance.connected

    return [
        view.id
        for view in state.tasks(cluster, started_by=TAKEN_IN)
        if not view.stopped and (view.task.desired_status is DesiredStatus.RUNNING or is_stopping(view))
        if any(one.name == name and one.writes for one in volumes_of_task(state, view))
    ]


def in_use(tasks: Iterable[str]) -> str:
    """Return what is said of a volume that such tasks write to; continues "volume x"."""
    ids = " ".join(each[:SHOWN] for each in sorted(tasks)[:NAMED_MAX])
    return f"is written to by a task from before the cluster was restored; to replace it: `synod stop {ids}`"


def _locate(state: ClusterState, cluster: str, volume: Pinned) -> Location:
    name = volume.name
    home = state.volume(cluster, name)
    if home is not None:
        problem = _home_problem(state, cluster, home.record)
        return Location(volume=volume, instance=home.record.instance, problem=problem, recorded=True)
    found = copies(state, cluster, name, volume.processes_under)
    if not found and (earlier := _predecessor(state, cluster, volume)):
        where = earlier.instance
        problem = f"is to get the data of task {earlier.id[:SHOWN]}; start the agent of {where[:SHOWN]}"
        if where in state.inventories(cluster):
            problem = ""
        return Location(
            volume=volume, instance=where, problem=problem, provisional=bool(problem), has_predecessor=True
        )
    if len(found) > 1:
        problem = (
            f"has copies on instances {named(found)} that may differ;"
            f" choose one with `synod volume pin {name} INSTANCE`"
        )
        return Location(volume=volume, problem=problem)
    unknown = [view.id for view in _unsurveyed(state, cluster) if view.id not in found]
    if found:
        return Location(volume=volume, instance=found[0], provisional=bool(unknown))
    if unknown and (not volume.autoprovision or _is_older_than_inventories(state, name)):
        problem = (
            f"may be on instance {named(unknown)}, whose agent has not reported all its volumes;"
            f" start that agent, or run `synod volume pin {name} INSTANCE`"
        )
        return Location(volume=volume, problem=problem)
    if not volume.autoprovision:
        return Location(volume=volume, problem="exists on no instance, and autoprovision is not set")
    return Location(volume=volume)


def copies(
    state: ClusterState, cluster: str, name: str, passed_over: Set[tuple[str, ...]] = frozenset()
) -> list[str]:
    """Return the instances that have a volume of that name. Of those that share a Docker engine, one: its
    home, or else the one that is best able to run a task.

    A Docker volume that the cluster has not claimed is no copy of a process's volume: neither on an agent
    whose runtimes are among ``passed_over``, nor anywhere once the home has it in its directory.
    """
    home = state.volume(cluster, name)
    is_directory = home is not None and is_in_directory(state, cluster, home.record.instance, name)
    by_store: dict[str, list[InstanceView]] = {}
    for instance, inventory in state.inventories(cluster).items():
        copy = inventory.record.volumes.get(name)
        if copy is not None and not copy.missing and (view := state.instance(cluster, instance)):
            if copy.unclaimed and (is_directory or runtimes_of(view.attributes) in passed_over):
                continue
            by_store.setdefault(copy.store or inventory.record.store or instance, []).append(view)

    def rank(view: InstanceView) -> tuple[bool, bool, bool, bool, str]:
        is_home = home is not None and home.record.instance == view.id
        is_used = len(by_store_of[view.id]) > 1 and bool(tasks_using(state, cluster, name, view.id))
        return not is_home, not is_used, view.status is not InstanceStatus.ACTIVE, not view.connected, view.id

    by_store_of = {view.id: views for views in by_store.values() for view in views}
    found = {min(views, key=rank).id for views in by_store.values()}
    for view in _unsurveyed(state, cluster):  # all that is known of these is what ran there
        tasks = state.tasks(cluster, instance=view.id)
        if view.id not in by_store_of and any(_ran(task) and _mounts(state, task, name) for task in tasks):
            found.add(view.id)
    return sorted(found)


def is_in_directory(state: ClusterState, cluster: str, instance: str, name: str) -> bool:
    """Say whether an instance has a volume in its agent's directory, and not at Docker."""
    inventory = state.inventories(cluster).get(instance)
    copy = inventory.record.volumes.get(name) if inventory else None
    return inventory is not None and copy is not None and (copy.store or inventory.record.store) == instance


def why_out_of_reach(state: ClusterState, cluster: str, instance: str, name: str) -> str:
    """Return why a connected agent cannot get at its volume, as when Docker has died."""
    view = state.instance(cluster, instance)
    if view is None or view.alive is None or (alive := view.alive.record).takes_pinned:
        return ""
    return "" if alive.takes_processes and is_in_directory(state, cluster, instance, name) else alive.trouble


def volumes_of(
    definition: TaskDefinition, overrides: TaskOverride | None = None, *, daemon: bool = False
) -> tuple[Pinned, ...]:
    """Return ``pinned_volumes``, each with what its tasks' runtime means for it."""
    volumes = pinned_volumes(definition, daemon=daemon)
    if volumes and (under := processes_under(definition, overrides)):
        # Without autoprovision, a volume that somebody else created is what is asked for.
        return tuple(replace(it, processes_under=under) if it.autoprovision else it for it in volumes)
    return volumes


def tasks_using(state: ClusterState, cluster: str, name: str, instance: str | None = None) -> list[TaskView]:
    """Return the tasks that mount a shared volume of that name and have not stopped."""
    tasks = state.tasks(cluster, instance=instance)
    return [view for view in tasks if not view.stopped and _mounts(state, view, name)]


def volumes_of_service(state: ClusterState, view: ServiceView) -> list[Pinned]:
    """Return the pinned volumes of a service's deployments; a volume may be there more than once."""
    service = view.service
    if service.status is not ServiceStatus.ACTIVE:
        return []
    found = (state.definition(each.task_definition) for each in service.deployments)
    definitions = [as_service_runs(state, view.cluster, service, at.record) for at in found if at]
    return [one for each in definitions for one in volumes_of(each, daemon=not service.is_replica)]


def replaced_volumes(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition
) -> dict[str, str]:
    """Return ``Task.replaced_volumes`` for a service's task: after a rollback, a definition from before its
    anonymous volumes were pinned gets their data. Not with several replicas, of which each has its own."""
    own = {each.name for each in definition.volumes if has_own_volume(definition, each.name)}
    if not own or not service.is_replica or service.desired_count > 1:
        return {}
    taken = {each.name for each in definition.volumes}
    return {
        home.replaces: home.name
        for home in (at.record for at in state.volumes(cluster))
        if home.family == definition.family and home.replaces in own and home.name not in taken
    }


def as_service_runs(
    state: ClusterState, cluster: str, service: Service, definition: TaskDefinition
) -> TaskDefinition:
    """Return a definition with the volumes that a service's next task of it mounts."""
    definition = with_replaced_volumes(definition, replaced_volumes(state, cluster, service, definition))
    return with_kept_volumes(state, cluster, keeping_project(state, cluster, service, definition), definition)


def volumes_of_task(state: ClusterState, view: TaskView) -> tuple[Pinned, ...]:
    """Return the pinned volumes that a task mounts."""
    definition = _definition(state, view, view.task.image_volumes_of)
    if definition is None or not definition.volumes:
        return ()
    service = state.service(view.cluster, view.task.service) if view.task.service else None
    is_daemon = service is not None and not service.service.is_replica
    return volumes_of(definition, view.task.overrides, daemon=is_daemon)


def named(instances: list[str]) -> str:
    """Return ids for a person: shortened, and not too many."""
    more = len(instances) - NAMED_MAX
    return ", ".join(each[:SHOWN] for each in instances[:NAMED_MAX]) + (
        f" and {more} more" if more > 0 else ""
    )


class Whereabouts:
    """Where the pinned volumes of one task are, at one revision. ``chosen``: the instance that an earlier
    task of the same plan got, and with it the volumes that had no home."""

    def __init__(
        self, state: ClusterState, cluster: str, volumes: Iterable[Pinned], chosen: str = ""
    ) -> None:
        self._state, self._cluster, self._at = state, cluster, state.revision
        located = (locate(state, cluster, volume) for volume in volumes)
        self.locations = [one if one.instance else replace(one, instance=chosen) for one in located]

    def elsewhere(self, view: InstanceView) -> Iterator[tuple[str, str]]:
        """Yield (reason, what it would take) for each volume that an instance does not have or get."""
        for one in self.locations:
            name = one.volume.name
            if one.instance and one.instance != view.id:
                reason = f"does not have volume {name}, which is on {self._described(one.instance)}"
                yield reason, f"volume {name} (`synod volume move`)"
            elif not one.instance and view.attributes.get(RUNTIME) == PROCESS:
                if view.id not in self._state.inventories(self._cluster):
                    yield (
                        f"cannot create volume {name}: its agent reports no volumes",
                        "an agent that reports its volumes",
                    )
                elif (
                    one.volume.of_compose
                    and (DOCKER,) not in one.volume.processes_under  # its task could be a container
                    and DOCKER not in runtimes_of(view.attributes)
                    and self._has_docker()
                ):
                    yield f"runs no containers, so it does not get volume {name}", "the Docker runtime"

    def unavailable(self, view: InstanceView, taken: int) -> Iterator[tuple[str, str]]:
        """Yield the same for each volume that cannot be mounted now. ``taken``: see ``Judge``."""
        for one in self.locations:
            name = one.volume.name
            if one.instance not in ("", view.id):
                continue
            if one.problem:
                yield f"cannot mount volume {name}: it {one.problem}", f"volume {name} available"
                continue
            users = tasks_using(self._state, self._cluster, name, view.id) if one.instance else []
            if one.volume.exclusive and (users or taken):
                yield f"has a task with volume {name}, which is for one task at a time", f"volume {name} free"
            elif one.volume.writes and any(self._still_writes(task, name) for task in users):
                yield f"has a task with volume {name} that is still stopping", f"volume {name} free"
            elif earlier := self._running_predecessor(one, view.id):
                task = f"task {earlier.id[:SHOWN]}"
                yield f"still runs {task}, whose data volume {name} is to start with", f"{task} stopped"

    def blocked(self) -> str:
        """Return why no task can be placed, however much room is made; "": the volumes do not prevent it."""
        homes = {one.instance: one.volume.name for one in self.locations if one.instance}
        for one in self.locations:
            if one.problem:
                return f"volume {one.volume.name} {one.problem}"
        if len(homes) > 1:
            where = " and ".join(f"{name} is on instance {home[:SHOWN]}" for home, name in homes.items())
            return f"volume {where}; bring them together with `synod volume move`"
        for home, name in homes.items():
            view = self._state.instance(self._cluster, home)
            if view is None or view.status is not InstanceStatus.ACTIVE or not view.connected:
                others = _other_copies(self._state, self._cluster, name, home)
                return f"volume {name} is on {self._described(home)}{others}"
        return ""

    def conditions(self, instance: str) -> tuple[Offer, ...]:
        """Return what belongs into each offer that places such tasks on an instance (``offers.together``):
        the records are unchanged, and volumes without one are pinned there."""
        if not self.locations:
            return ()
        reads = tuple(keys.volume(self._cluster, one.volume.name) for one in self.locations)
        pins = [self._pin(one, instance) for one in self.locations if not (one.recorded or one.provisional)]
        return (Offer(mutations=(), reads=reads, at=self._at), *pins)

    def found(self) -> tuple[Offer, ...]:
        """Return the offers that pin the volumes which have exactly one copy and no record."""
        fresh = (one for one in self.locations if one.instance and not (one.recorded or one.provisional))
        return tuple(self._pin(one, one.instance) for one in fresh)

    def _pin(self, one: Location, instance: str) -> Offer:
        home = replace(home_of(one.volume, instance), has_predecessor=one.has_predecessor)
        offer = offers.put_volume(self._cluster, home, Revision(0))
        no_other_copy = prefix_range(keys.within(self._cluster, Kind.INVENTORY))
        return offers.together(offer, Offer(mutations=(), ranges=(no_other_copy,), at=self._at))

    def _described(self, instance: str) -> str:
        view = self._state.instance(self._cluster, instance)
        what = f"instance {instance[:SHOWN]}"
        if view is None or view.status is InstanceStatus.INACTIVE:
            return f"{what} (deregistered; see `synod volume restore --to`, `pin` and `rm --forget`)"
        if not view.connected:
            return f"{what} (its agent is disconnected)"
        if view.status is InstanceStatus.DRAINING:
            return f"{what} (DRAINING; see `synod volume move`)"
        return what

    def _has_docker(self) -> bool:
        views = with_docker(self._state, self._cluster)
        return any(view.status is InstanceStatus.ACTIVE for view in views)

    def _running_predecessor(self, one: Location, instance: str) -> TaskView | None:
        state, cluster, name = self._state, self._cluster, one.volume.name
        home = state.volume(cluster, name)
        has_predecessor = home.record.has_predecessor if home else one.has_predecessor
        if not has_predecessor or instance in copies(state, cluster, name, one.volume.processes_under):
            return None
        earlier = _predecessor(
            state, cluster, as_recorded(one.volume, home.record if home else None), instance
        )
        return earlier if earlier and not earlier.stopped else None

    def _still_writes(self, view: TaskView, name: str) -> bool:
        return (view.task.desired_status is DesiredStatus.STOPPED or view.is_unseen) and any(
            one.name == name and one.writes for one in volumes_of_task(self._state, view)
        )


def home_of(volume: Pinned, instance: str) -> VolumeHome:
    """Return the first record of a volume."""
    family = volume.family if volume.replaces or volume.of_image else ""
    return VolumeHome(name=volume.name, instance=instance, family=family, replaces=volume.replaces)


def as_recorded(volume: Pinned, home: VolumeHome | None) -> Pinned:
    """Return a volume with the family whose data it starts with: another, if its container has moved."""
    return replace(volume, family=home.family) if home and home.family else volume


def _home_problem(state: ClusterState, cluster: str, home: VolumeHome) -> str:
    name = home.name
    if home.removing:
        return f"is being removed; if `synod volume rm {name}` was interrupted, run it again"
    if home.moving_to:
        return (
            f"is being moved to instance {home.moving_to[:SHOWN]}; if `synod volume move` was interrupted,"
            " run it again"
        )
    inventory = state.inventories(cluster).get(home.instance)
    copy = inventory.record.volumes.get(name) if inventory else None
    if copy is not None and copy.missing:
        return vanished(name, home.instance, _other_copies(state, cluster, name, home.instance))
    if copy is None and home.awaits_restore:
        return "is being restored; if `synod volume restore` has failed, run it again"
    return ""


def vanished(name: str, instance: str, others: str = "") -> str:
    """Return what is said of a volume that is gone from its home; continues "volume x"."""
    return (
        f"has vanished from instance {instance[:SHOWN]}{others}{'; or' if others else ';'} restore it and run"
        f" `synod volume pin {name} {instance[:SHOWN]}`, or add --empty to start without its data"
    )


def _other_copies(state: ClusterState, cluster: str, name: str, home: str) -> str:
    """Return advice on the copies away from a volume's home, such as after a move that a restore undid."""
    others = [each for each in copies(state, cluster, name) if each != home]
    if not others:
        return ""
    target = others[0][:SHOWN] if len(others) == 1 else "INSTANCE"
    return (
        f"; instance {named(others)} has a copy: if that is current, run `synod volume pin {name} {target}`"
    )


def _unsurveyed(state: ClusterState, cluster: str) -> list[InstanceView]:
    """Return the Docker instances of which it is not known which volumes they have."""
    inventories = state.inventories(cluster)
    return [
        view
        for view in with_docker(state, cluster)
        if view.status is not InstanceStatus.INACTIVE
        and (view.id not in inventories or inventories[view.id].record.truncated)
    ]


def _is_older_than_inventories(state: ClusterState, name: str) -> bool:
    """Say whether a definition without the label names a volume: its tasks may have created it anywhere."""
    return any(
        volume.name == name
        and volume.docker_volume_configuration is not None
        and PINNED not in volume.docker_volume_configuration.labels
        for family in state.family_names()
        for at in state.family(family)
        for volume in shared_volumes(at.record)
    )


def _predecessor(
    state: ClusterState, cluster: str, volume: Pinned, instance: str | None = None
) -> TaskView | None:
    """Return the newest task that has the task-scoped volume which this one replaces; a service's first."""
    tasks = state.tasks(cluster, instance=instance, family=volume.family) if volume.replaces else []
    ran = [view for view in tasks if _ran(view)]
    if any(_mounts(state, view, volume.name) for view in ran):
        return None  # the data was handed over then, and has been removed since
    for view in sorted(ran, key=lambda each: (bool(each.task.service), each.task.created_at), reverse=True):
        definition = _definition(state, view)
        if definition is not None and has_own_volume(definition, volume.replaces):
            return view
    return None


def _definition(state: ClusterState, view: TaskView, project: str = "") -> TaskDefinition | None:
    """``project``: with the volumes that it keeps for the task's images."""
    at = state.definition(view.task.task_definition)
    if at is None:
        return None
    definition = with_replaced_volumes(at.record, view.task.replaced_volumes)
    return with_kept_volumes(state, view.cluster, project, definition)


def _ran(view: TaskView) -> bool:
    return not view.stopped or (view.status is not None and view.status.started_at is not None)


def _mounts(state: ClusterState, view: TaskView, name: str) -> bool:
    project = view.task.image_volumes_of
    definition = _definition(state, view, project if name.startswith(project_prefix(project)) else "")
    return definition is not None and any(volume.name == name for volume in shared_volumes(definition))
