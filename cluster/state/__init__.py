"""The cluster as a scheduler sees it, folded from commits. PURE."""

from cluster.state.indexes import Page
from cluster.state.jobs import JobView
from cluster.state.state import ClusterState, Loading
from cluster.state.views import At, Counts, InstanceView, Phase, ScheduleView, ServiceView, TaskView

__all__ = [
    "At",
    "ClusterState",
    "Counts",
    "InstanceView",
    "JobView",
    "Loading",
    "Page",
    "Phase",
    "ScheduleView",
    "ServiceView",
    "TaskView",
]
