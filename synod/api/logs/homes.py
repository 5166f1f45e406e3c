"""Chooses the machine that stores the next events of a pushed stream. PURE."""

from collections.abc import Collection
from dataclasses import replace
from fnmatch import fnmatchcase

from cluster.kinds import digest
from cluster.records import InstanceStatus
from cluster.records.logs import PushedStream, StreamPart
from cluster.records.pools import MACHINE_ATTRIBUTE
from cluster.state import ClusterState, InstanceView
from synod.api.ecs.log_groups import is_foreign, owns

PARTS_MAX = 16


def machine_of(state: ClusterState, cluster: str, instance: str) -> InstanceView | None:
    """Return an instance, unless it has left its cluster."""
    view = state.instance(cluster, instance)
    return view if view and view.status is not InstanceStatus.INACTIVE else None


def may_store(teams: Collection[str], group: str, cluster: str, tenants: Collection[str]) -> bool:
    """A team can read its machines' disks, so they get only its own groups and its tenants'."""
    if any(owns(team, group) for team in teams):
        return not is_foreign(teams, group, cluster, tenants)
    return not any(fnmatchcase(cluster, team) for team in teams)


def ranked(
    state: ClusterState, teams: Collection[str], group: str, stream: PushedStream
) -> list[InstanceView]:
    """Return the ACTIVE machines that may store a stream: first those of no pool, then the one last added.

    Every API process comes to the same order, and different streams spread over the machines.
    """

    def rank(view: InstanceView) -> tuple[bool, int, str]:
        part = stream.part_on(view.cluster, view.id)
        return MACHINE_ATTRIBUTE in view.attributes, -part.number if part else 0, digest(stream.id + view.id)

    usable = (
        view
        for cluster in state.cluster_names()
        if may_store(teams, group, cluster, state.shares(cluster))
        for view in state.instances(cluster)
        if view.record.logs and view.status is InstanceStatus.ACTIVE
    )
    return sorted(usable, key=rank)


def candidates(
    state: ClusterState, teams: Collection[str], group: str, stream: PushedStream
) -> list[InstanceView]:
    """Return the machines to try for a stream's next events, best first."""
    has_room = len(stream.parts) < PARTS_MAX or bool(_lost(state, stream))
    views = (view for view in ranked(state, teams, group, stream) if view.connected)
    return [view for view in views if has_room or stream.part_on(view.cluster, view.id)]


def with_part(state: ClusterState, stream: PushedStream, view: InstanceView, now_ms: int) -> PushedStream:
    """Return a stream with a part on a machine. At the limit it replaces the oldest lost one, if any."""
    forgotten = _lost(state, stream)[:1] if len(stream.parts) >= PARTS_MAX else []
    parts = [part for part in stream.parts if part not in forgotten]
    if stream.part_on(view.cluster, view.id) or len(parts) >= PARTS_MAX:
        return stream
    number = max((part.number for part in stream.parts), default=0) + 1
    added = StreamPart(number=number, cluster=view.cluster, instance=view.id, since_ms=now_ms)
    return replace(stream, parts=(*parts, added))


def _lost(state: ClusterState, stream: PushedStream) -> list[StreamPart]:
    return [part for part in stream.parts if machine_of(state, part.cluster, part.instance) is None]
