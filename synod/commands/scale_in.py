"""``synod stop --scale-in``: stops chosen tasks of a service, and lowers its count in the same commit."""

from collections.abc import Sequence

from cluster import update
from cluster.autoscaling.scaling import scaled
from cluster.offers.common import TOGETHER_TASKS_MAX
from cluster.offers.services import scale_in
from cluster.records import DesiredStatus
from cluster.state import ClusterState, TaskView
from journal.offers import Offer
from synod.commands.session import Misused, Rejected, Session

WITHOUT = "Without --scale-in it is stopped all the same."


async def stop_and_lower(session: Session, cluster: str, views: Sequence[TaskView], reason: str) -> None:
    """The caller may stop these tasks. Repeated, it changes nothing."""
    ids, name = sorted({view.id for view in views}), views[0].task.service
    if len(ids) > TOGETHER_TASKS_MAX:
        raise Misused(f"--scale-in takes at most {TOGETHER_TASKS_MAX} tasks at once, not {len(ids)}")
    for view in views:
        if not view.task.service:
            raise Rejected(f"task {view.id} belongs to no service, so there is no count to lower", WITHOUT)
        if view.task.service != name:
            raise Misused(f"--scale-in takes tasks of one service, not of {name} and {view.task.service}")
    await session.permissions.require("ecs:UpdateService", f"service/{cluster}/{name}", cluster)

    def decide(state: ClusterState) -> tuple[Offer | None, str]:
        service, index = state.service(cluster, name), state.service_index(cluster, name)
        if service is None:
            raise Rejected(f"cluster {cluster} has no service {name}", WITHOUT)
        if not service.service.is_replica:
            raise Rejected(f"service {name} is a daemon: it has a task on every instance", WITHOUT)
        tasks = [task for each in ids if each in index and (task := state.task(cluster, each))]
        going = sum(task.task.desired_status is DesiredStatus.RUNNING for task in tasks)
        least = of.scaling.minimum if (of := scaled(state, cluster, name)) else 0
        if going and least and service.service.desired_count - going < least:
            why = f"service {name} wants {service.service.desired_count} tasks, and its minimum is {least}"
            raise Rejected(why, f"Lower that first: synod service autoscale {name} --min N")
        count = service.service.desired_count
        outcome = (
            f"went from {count} to {max(0, count - going)}" if going else f"stays {count}: none was running"
        )
        return scale_in(service, tasks, reason, session.wall()), outcome

    outcome = await update.change(session.journal, await session.feed(), decide)
    session.note(f"synod: the count of service {name} {outcome}")
