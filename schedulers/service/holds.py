"""Keeps the room of the tasks that a release lacks, so that nobody else takes it meanwhile. PURE.

Room is held where a task is stopped for its successor, and where a new task has failed: a rollback needs it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from cluster import keys
from cluster.offers.shares import release_hold
from cluster.records import InstanceStatus, LastStatus, ServiceStatus, TaskDefinition
from cluster.records.shares import SERVICE
from cluster.state import ClusterState, ServiceView, TaskView
from cluster.state.planned import PlannedState
from cluster.status.health import why_unplaced
from cluster.status.lifecycle import has_way_back, wanted_count
from cluster.storage.volumes import volumes_of
from journal.offers import Offer
from schedulers.service.making import Making, definition_of
from schedulers.service.rolling import STOPS_MAX
from schedulers.service.successors import holding_room

HELD_S = 600.0
"""Beyond the stop timeout and the backoff."""


def changes(making: Making) -> list[Offer]:
    """Return what leaves the service with no more holds than it lacks tasks after this step."""
    state, cluster, service = making.state, making.cluster, making.service
    own = [
        where
        for where, hold in state.successor_holds(cluster).items()
        if hold.claimant == SERVICE + making.name
    ]
    if service.status is not ServiceStatus.ACTIVE or not (own or len(service.deployments) > 1):
        return []
    releases = (release_hold(state, cluster, *where) for where in sorted(own))
    kept = [release for release in releases if release not in making.releases]
    active = sum(member.active for member in making.tasks.members) + len(making.starts) - len(making.stops)
    missing = max(0, making.progress.wanted - active)
    definition = definition_of(making, making.progress.primary)
    if missing <= len(kept) or definition is None or len(service.deployments) == 1:
        return [] if making.starts or making.stops else kept[missing:][:STOPS_MAX]
    return list(islice(_new_holds(making, definition), min(missing - len(kept), STOPS_MAX)))


def _new_holds(making: Making, definition: TaskDefinition) -> Iterator[Offer]:
    state, cluster = making.state, making.cluster
    planned, claim = PlannedState(state, cluster), definition.claim(None)
    held_s = HELD_S + max(container.stop_timeout_s for container in definition.container_definitions)
    held_s += max(0.0, making.progress.current.next_attempt_at - making.now)
    stopped = [stop.view for stop in making.stops]
    gone = [*_contested(making, stopped, definition), *_just_failed(making)]
    beside = (view for name in {view.instance for view in gone} for view in state.live_tasks(cluster, name))
    for view in (*stopped, *(view for view in beside if view.is_to_stop and not view.task.claim_of)):
        planned.take(view.instance, view.task.claim, -1)
    starts_on = {start.instance for start in making.starts}  # a hold there would get this offer rejected
    for view in gone:
        home = planned.instance(cluster, view.instance)
        if (
            not (home and view.is_watched_by(home) and home.status is InstanceStatus.ACTIVE)
            or home.id in starts_on
        ):
            continue
        planned.take(home.id, claim)
        home = planned.instance(cluster, home.id)
        # Otherwise jobs must be preempted, and the job scheduler holds the room itself.
        if home and home.capacity and not home.capacity.record.is_overdrawn:
            hold = holding_room(state, view, claim, making.now, held_s)
            if view.stopped or claim.numbers() != view.task.claim.numbers():  # it counts on free room
                hold = hold._replace(reads=(*hold.reads, keys.capacity(cluster, home.id)))
            yield hold


def _contested(making: Making, stopped: list[TaskView], definition: TaskDefinition) -> list[TaskView]:
    """Return the stopped tasks whose room is at risk.

    Until a task has ended, a hold takes its room a second time, which can keep a neighbour waiting. Without
    one, a replica's successor still goes before new jobs, and before services without a release.
    """
    state, size = making.state, definition.claim(None).numbers()
    others = (view for view in state.services(making.cluster) if view.name != making.name)
    waiting = (
        len(state.service_index(view.cluster, view.name)) < wanted_count(view) or why_unplaced(view)
        for view in others
    )
    if not stopped or volumes_of(definition) or not making.service.is_replica or any(waiting):
        return stopped
    teams = "", *state.shares(making.cluster)
    if state.queue(making.cluster) or any(state.unfinished_jobs(making.cluster, team) for team in teams):
        return stopped
    primary = making.progress.primary.id
    return [view for view in stopped if view.task.started_by == primary or view.task.claim.numbers() != size]


def _just_failed(making: Making) -> Iterator[TaskView]:
    if making.progress.counted_to > making.before.rollout.counted_to:
        yield from _uncounted_failures(making.state, making.before)


def _uncounted_failures(state: ClusterState, service: ServiceView) -> Iterator[TaskView]:
    if has_way_back(service):
        for view in state.tasks(service.cluster, group=service.service.group, last=LastStatus.STOPPED):
            if (
                view.observed
                and view.observed.revision > service.rollout.counted_to
                and view.task.stopping_at is None
            ):
                yield view


def without_room_of_others(state: ClusterState, making: Making) -> ClusterState:
    """Return the state for a release's placement, less the room that other releases are about to hold."""
    if len(making.service.deployments) == 1:
        return state
    planned = state.copy() if isinstance(state, PlannedState) else PlannedState(state, making.cluster)
    failed = [
        task
        for other in state.services(making.cluster)
        if len(other.service.deployments) > 1
        and other.name != making.name
        and len(state.service_index(other.cluster, other.name)) < wanted_count(other)
        for task in _uncounted_failures(state, other)
    ]
    for view in failed:
        planned.take(view.instance, view.task.claim)
    return planned if failed else state
