"""Prepare, then stop: a task is stopped only once the machine has what its replacement needs. PURE.

A preparation that fails counts as a failed task, so it backs off and trips the circuit breaker, while the old
tasks run on. The same step decides whether a tag has moved, and when Docker Compose's containers stop.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cached_property

from cluster.containers.runtimes import PROCESS, runtime_for, runtimes_of
from cluster.deployments.projects import is_active, services_of
from cluster.fit.feasible import Judge, need_of_service
from cluster.kinds import Kind
from cluster.offers.common import delete_if
from cluster.query import QueryInvalid
from cluster.records import InstanceStatus, TaskDefinition
from cluster.records.preparations import NOT_PREPARED, PREPARES, Preparation
from cluster.records.shares import SERVICE
from cluster.secrets.references import needs
from cluster.state import ClusterState, ServiceView
from cluster.state.planned import PlannedState
from cluster.status.preparations import NO_ROOM, preparations_of
from cluster.storage.volumes import volumes_of
from journal.offers import Delete, Mutation, Offer, Put
from schedulers.service import events, placing
from schedulers.service.making import Making, definition_of, new_task, service_for
from schedulers.service.rolling import Member, Phase
from schedulers.service.rollout import Progress
from schedulers.service.successors import why_no_quota, why_no_release, why_no_successor


def take_answers(state: ClusterState, view: ServiceView, progress: Progress) -> dict[str, bool]:
    """Count the failures and record the digests. Return by instance whether the others are ready."""
    asked, primary = {}, progress.primary.id
    for instance, _, answer in preparations_of(state, view):
        if answer.failure:
            progress.failed_tasks(primary, 1, f"{NOT_PREPARED}: {answer.failure}")
        else:
            asked[instance] = answer.is_ready
            if answer.is_ready and view.service.takes_over:
                # Compose's digest is missing from the answer if no registry has that image.
                pinned = progress.primary.image_digests
                progress.change_primary(
                    image_digests={name: pinned[name] for name in pinned if name in answer.image_digests}
                )
            if answer.image_digests and progress.current.pins_images:
                progress.pin(primary, answer.image_digests)
    return asked


def those_replaceable(making: Making, chosen: Sequence[Member], spare: Sequence[Member]) -> list[Member]:
    """Return which of the ``chosen`` may stop now. ``spare``: those that nothing has to replace."""
    if (definition := definition_of(making, making.successor)) is None:
        return list(chosen)
    replacing = _Replacing(making, definition)
    for member in chosen:
        is_useful = member.is_running and member.phase is not Phase.UNHEALTHY and member not in spare
        if not is_useful or replacing.has_successor(member):
            replacing.stopping.append(member)
    return replacing.stopping


def reports_no_place(making: Making, only_on: str = "") -> bool:
    """Say whether the primary's tasks would have no place even if the older ones gave way, and report why."""
    if (definition := definition_of(making, making.progress.primary)) is None:
        return False
    if why := why_no_release(making.state, making.cluster, making.service, definition, only_on):
        making.report_unable(why)
    return bool(why)


class _Replacing:
    """Asks for the successors of one step's tasks in turn. Each answer depends on those before."""

    def __init__(self, making: Making, definition: TaskDefinition) -> None:
        self._making, self._definition = making, definition
        self._question = making.state, making.cluster, service_for(making, making.successor), definition
        self.stopping: list[Member] = []
        self._is_full = False

    def has_successor(self, member: Member) -> bool:
        making, definition = self._making, self._definition
        if member.leaving and not self._could_move(member):
            return False
        if making.stand_in is not None:
            return member.leaving
        if member.deployment == making.progress.primary.id:
            return True
        if not self._is_allowed(_why_no_retry(making, definition)):
            return False
        if not (member.leaving or self._would_fit(member)):
            return False
        if not (instance := _successor_on(making, definition, member.instance)):
            return member.leaving or _has_machine(making, definition)
        return not _needs_preparing(making, definition, instance) or _ask(making, instance)

    def _is_allowed(self, obstacle: str) -> bool:
        if obstacle:
            self._making.report_unable(obstacle)
        return not obstacle

    def _would_fit(self, member: Member) -> bool:
        if self._making.service.is_replica:
            return self._has_room_for_release
        return self._has_quota and self._is_allowed(why_no_release(*self._question, member.instance))

    @cached_property
    def _has_room_for_release(self) -> bool:
        return self._is_allowed(why_no_release(*self._question))

    @cached_property
    def _has_quota(self) -> bool:
        return not self._making.service.team or self._is_allowed(why_no_quota(*self._question))

    def _could_move(self, member: Member) -> bool:
        """Whether there is a place for it, beside the tasks that are on their way."""
        if not self._is_full:
            making, members = self._making, self._making.tasks.members
            gone = [*(other for other in members if not other.active), *self.stopping, member]
            views = [making.tasks.views[other.id] for other in gone]
            holds = making.state.successor_holds(making.cluster).values()
            coming = len(making.starts) + sum(hold.claimant == SERVICE + making.name for hold in holds)
            count = max(1, min(coming, making.progress.wanted - len(members)) + len(gone))
            instances = making.state.instance_ids(making.cluster)
            self._is_full = not self._is_allowed(why_no_successor(*self._question, views, instances, count))
        return not self._is_full


def _why_no_retry(making: Making, definition: TaskDefinition) -> str:
    """A volume's writer stops below ``minimumHealthyPercent``, so each attempt of a release is an outage."""
    progress = making.progress
    has_crashed = progress.keeps_failing and not progress.current.last_failure.startswith(NOT_PREPARED)
    if (
        has_crashed
        and making.service.minimum_healthy_percent
        and any(each.writes for each in volumes_of(definition))
    ):
        return (
            "the new tasks keep failing, so the old one keeps its volume; `synod service restart` tries again"
        )
    return ""


def _has_machine(making: Making, definition: TaskDefinition) -> bool:
    """Say whether any would take the new task if it had room."""
    try:
        judge = Judge(making.state, need_of_service(making.service, definition))
    except QueryInvalid:
        return False
    return any(judge.belongs(view) is None for view in making.state.instances(making.cluster))


def _successor_on(making: Making, definition: TaskDefinition, instance: str) -> str:
    """Return where the task goes that follows one on an instance: mostly there. "": nowhere at present."""
    try:
        judge = Judge(making.state, need_of_service(making.service, definition))
    except QueryInvalid:
        return ""
    with_files = placing.with_unsent_files(making.state, making.cluster, making.service)
    for candidate in (*([] if instance in with_files else with_files), instance, *making.asked):
        view = making.state.instance(making.cluster, candidate)
        if view is not None and view.connected and (judge.looks_at_tasks or judge.belongs(view) is None):
            return candidate
    where = making.state, making.cluster, making.service, definition
    return "".join(placing.choose(*where, 1, making.rng, {}, making.now).instances)


def _needs_preparing(making: Making, definition: TaskDefinition, instance: str) -> bool:
    view = making.state.instance(making.cluster, instance)
    if view is None or PREPARES not in view.attributes:
        return False
    has_files = any(container.environment_files for container in definition.container_definitions)
    is_container = runtime_for(definition, runtimes_of(view.attributes)) != PROCESS
    return is_container or has_files or any(needs(definition))


def _ask(making: Making, instance: str, stops: tuple[str, ...] = ()) -> bool:
    """Have an instance prepare; say whether it is ready. ``stops``: in place of what it was asked before."""
    primary, known = making.progress.primary, making.progress.current
    definition = definition_of(making, primary)
    machine = making.state.instance(making.cluster, instance)
    if definition is None or machine is None or not machine.connected:
        return False
    if instance in making.asked and not stops:
        making.preparations.setdefault(instance, None)
        return making.asked[instance]
    # The first one alone, or two machines could resolve a moving tag differently.
    is_resolved = primary.image_digests or known.was_running or any(making.asked.values())
    if is_resolved or not (making.asked.keys() | making.preparations.keys()) - {instance}:
        task = new_task(making, primary, definition, instance, alone=False).task
        making.preparations[instance] = Preparation(
            task=task, pulls=bool(primary.refreshes), stops=stops, replaces=_replaced(making)
        )
    return False


def _replaced(making: Making) -> tuple[str, ...]:
    members = (
        services_of(making.state, making.cluster, making.service.project) if making.service.takes_over else ()
    )
    takeovers = (view.service.takes_over for view in members)
    return tuple(container for takeover in takeovers if takeover for container in takeover.containers)


def look_for_newer_images(making: Making) -> None:
    """Hold a deployment that only ``refreshes`` another back; drop it if its tags have not moved."""
    progress, primary = making.progress, making.progress.primary
    if not primary.refreshes:
        return
    if making.is_held() or not is_resolved(making):
        making.awaits = True
    elif any(
        it.id == primary.refreshes and it.release == primary.release for it in making.service.deployments
    ):
        making.preparations.clear()
        making.asked.clear()
        progress.withdraw_primary()
    else:
        known = (earlier.image_digests for earlier in making.service.deployments[1:])
        if primary.image_digests and primary.image_digests not in known:
            progress.tell(events.newer_images(making.name, primary.image_digests))
        progress.change_primary(refreshes="")


def is_resolved(making: Making) -> bool:
    """Have one machine prepare for the primary; say whether its digests are known now, if it has any."""
    if (definition := definition_of(making, making.progress.primary)) is None:
        return True
    running = (member.instance for member in making.tasks.members if member.is_running)
    instance = _successor_on(making, definition, min(making.asked or running, default=""))
    return not (instance and _needs_preparing(making, definition, instance)) or _ask(making, instance)


def take_over(making: Making) -> None:
    """Hold a service back until Docker Compose's containers have stopped.

    They stop when their machine is ready for every service of the project, so that a mistake in one leaves
    the whole project with Compose.
    """
    if (takeover := making.service.takes_over) is None:
        return
    instance, progress = takeover.instance, making.progress
    machine = making.state.instance(making.cluster, instance)
    if machine is None or machine.status is InstanceStatus.INACTIVE:
        progress.service = replace(making.service, takes_over=None)
        return
    if not (making.backs_off(progress.primary) or progress.stalled) and _ask(making, instance):
        members = [*filter(is_active, services_of(making.state, making.cluster, making.service.project))]
        has_stopped = _is_stopping(making.state, making.before)
        is_ready = has_stopped or all(_is_ready(making.state, view) for view in members)
        if is_ready and (why := _why_no_room(making, members, instance)):
            making.report_unable(why)
        elif is_ready:
            if has_stopped or not takeover.containers:
                progress.service = replace(making.service, takes_over=None)
                progress.tell(events.taken_over(making.name, instance))
                return
            _ask(making, instance, takeover.containers)
    making.awaits = True


def _is_stopping(state: ClusterState, view: ServiceView) -> bool:
    return any(asked.request.stops for asked in preparations_of(state, view))


def _why_no_room(making: Making, members: Sequence[ServiceView], instance: str) -> str:
    """Compose overcommits its machine, so what it runs need not fit. Once it is being stopped, "" anyway."""
    state, cluster = PlannedState(making.state, making.cluster), making.cluster
    if any(_is_stopping(state, view) for view in members):
        return ""
    waiting = [
        (view.service, at.record)
        for view in members
        if view.service.takes_over
        and view.service.desired_count
        and not state.service_index(cluster, view.name)
        if (at := state.definition(view.service.task_definition))
    ]
    # In the worst order: those that can go elsewhere, or have many tasks, may start first and take the room.
    for service, definition in sorted(
        waiting, key=lambda pair: (bool(volumes_of(pair[1])), -pair[0].desired_count)
    ):
        chosen = placing.choose(
            state,
            cluster,
            service,
            definition,
            service.desired_count,
            making.rng,
            {},
            making.now,
            prepared=[instance],
        )
        if not chosen.instances:
            return f"service {service.service_name} {NO_ROOM}: {chosen.why}"
        for place in chosen.instances:
            state.take(place, definition.claim(None))
            state.charge(service.team, definition.claim(None))
    return ""


def _is_ready(state: ClusterState, view: ServiceView) -> bool:
    asked = preparations_of(state, view)
    return view.service.takes_over is None or any(it.answer.is_ready or it.request.stops for it in asked)


def changes(making: Making) -> Iterator[Mutation]:
    """Yield what a step does to the requests. One stays until the task that it was for is placed."""
    if making.service.deployments:
        staying = sum(member.active for member in making.tasks.members) - len(making.stops)
        if staying + len(making.starts) < making.progress.wanted:
            making.preparations = dict.fromkeys(making.prepared) | making.preparations
    making.progress.preparing = tuple(sorted(making.preparations))
    for instance in sorted({*making.before.rollout.preparing, *making.preparations}):
        names = making.cluster, instance, making.name
        if instance not in making.preparations:
            yield from (Delete(kind.key(*names)) for kind in (Kind.PREPARATION, Kind.PREPARED))
        elif (request := making.preparations[instance]) is not None:
            yield Put(Kind.PREPARATION.key(*names), request.pack())


def abandoned_answers(state: ClusterState, cluster: str, name: str) -> Iterator[Offer]:
    """Yield what deletes the answers to an apply's requests, which end with their command."""
    for names, answer in state.records_below(Kind.PREPARED, cluster):
        if names[2] == name and name not in state.records(Kind.PREPARATION, *names[:2]):
            yield delete_if(Kind.PREPARED.key(*names), answer.revision, f"forget {name}")
