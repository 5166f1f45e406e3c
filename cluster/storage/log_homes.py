"""Chooses the machines that receive tasks' logs when their machine is removed. PURE.

No record says where a log went. Writers and readers compute the same order of machines, so a reader usually
finds it at the first. Only two clusters qualify, so no other cluster's machine can pass off a log as moved.
"""

from collections.abc import Collection
from fnmatch import fnmatchcase
from typing import Final

from cluster.kinds import digest
from cluster.records import InstanceStatus
from cluster.records.pools import MACHINE_ATTRIBUTE
from cluster.state import ClusterState, InstanceView

COMMON_CLUSTER: Final = "default"
"""Its machines take the logs of every cluster."""
STILL_MOVING: Final = "Logs are still being moved"
"""Begins the error of a deregistration that has made progress, and is to be repeated."""


def may_hold(teams: Collection[str], holder: str, cluster: str) -> bool:
    """Say whether machines of the cluster ``holder`` are trusted with moved logs of ``cluster``.

    A team can read and forge what its machines hold, so every team of ``holder`` must own ``cluster`` too.
    """
    if holder != COMMON_CLUSTER:
        return holder == cluster
    return all(fnmatchcase(cluster, team) for team in teams if fnmatchcase(holder, team))


def was_released(view: InstanceView) -> bool:
    """Say whether it is a pool's machine that has left, and whose address may be another's by now."""
    return view.status is InstanceStatus.INACTIVE and MACHINE_ATTRIBUTE in view.attributes


def homes_of(state: ClusterState, teams: Collection[str], cluster: str, task: str) -> list[InstanceView]:
    """Return the machines that can have a task's moved logs, first those that will stay."""

    def rank(view: InstanceView) -> tuple[bool, bool, bool, str]:
        is_leaving = view.status is not InstanceStatus.ACTIVE
        return (
            is_leaving,
            MACHINE_ATTRIBUTE in view.attributes,
            view.cluster != cluster,
            digest(task + view.id),
        )

    holders = {name for name in (cluster, COMMON_CLUSTER) if may_hold(teams, name, cluster)}
    views = (view for name in holders for view in state.instances(name))
    return sorted(
        (it for it in views if it.record.logs and it.status is not InstanceStatus.INACTIVE), key=rank
    )
