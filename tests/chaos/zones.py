"""Checker for the rebalancing of services across availability zones, revision by revision. PURE.

It shares no code with the scheduler. A move must improve its service's balance. A task may be stopped for
rebalancing only if a recorded move replaces it, and only once its replacement runs or the service has its
desired count without it.
"""

from collections import Counter
from collections.abc import Iterator, Mapping

from cluster.state import ClusterState, ServiceView, TaskView

REASON = "Availability-zone rebalancing initiated by (deployment "
ZONE = "ecs.availability-zone"


class ZoneMoves:
    """Checks the moves of services' tasks between availability zones. Call ``look`` after every commit."""

    def __init__(self, cluster: str) -> None:
        self.moved: set[str] = set()
        """The tasks that were stopped because they moved to another zone."""
        self._cluster = cluster
        self._moves: dict[str, Mapping[str, str]] = {}
        """Each service's ``Rollout.moves`` at the previous revision."""

    def look(self, state: ClusterState) -> list[str]:
        """Return the violations caused by the latest commit."""
        return [
            f"revision {state.revision}: service {view.name} {problem}"
            for view in state.services(self._cluster)
            for problem in self._problems(state, view)
        ]

    def _problems(self, state: ClusterState, view: ServiceView) -> Iterator[str]:
        before, self._moves[view.name] = self._moves.get(view.name, {}), view.rollout.moves
        tasks = state.service_tasks(self._cluster, view.name)
        desired = [peer for peer in tasks if peer.task.desired_status == "RUNNING"]
        if begun := {new: old for new, old in view.rollout.moves.items() if new not in before}:
            was = Counter(_zone(state, peer) for peer in desired if peer.id not in begun)
            will_be = Counter(_zone(state, peer) for peer in desired if peer.id not in begun.values())
            if will_be.total() != was.total() or _unevenness(will_be) >= _unevenness(was):
                yield f"moves from {dict(was)} to {dict(will_be)}, which does not improve the balance"
        running = {peer.id for peer in desired if peer.last_status == "RUNNING"}
        successors = {old: new for new, old in before.items()}
        for task in tasks:
            if task.id in self.moved or not (task.task.stopped_reason or "").startswith(REASON):
                continue
            self.moved.add(task.id)
            if task.id not in successors:
                yield f"stops task {task.id} for rebalancing, but no move names it"
            elif successors[task.id] not in running and len(running) < view.service.desired_count:
                yield f"stops task {task.id} before its successor {successors[task.id]} runs"


def _zone(state: ClusterState, task: TaskView) -> str:
    instance = state.instance(task.cluster, task.instance)
    return instance.attributes.get(ZONE, "") if instance else ""


def _unevenness(tasks: Counter[str]) -> int:
    """Return the sum of the squared task counts per zone. It falls exactly when a task moves to a zone that
    has at least two tasks fewer."""
    return sum(count * count for count in tasks.values())
