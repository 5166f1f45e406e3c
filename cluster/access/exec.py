"""Decides whether commands may be run in a task. PURE."""

from cluster.state import ClusterState, TaskView


def exec_refusal(state: ClusterState, view: TaskView) -> str:
    """Return why nobody may run a command in a task; "" if permissions decide."""
    if view.task.refuses_exec:
        return f"exec is disabled: task {view.id} was started with enableExecuteCommand=false"
    service = state.service(view.cluster, view.task.service) if view.task.service else None
    if service and service.service.refuses_exec:
        return f"exec is disabled: service {service.name} has enableExecuteCommand=false; update it to true"
    return ""
