"""A user's view of a cluster: only the resources that the API would describe to that user. PURE."""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from cluster.iam.documents import Statement, Verdict, judge
from cluster.records.containers import is_listed
from cluster.records.logs import group_of
from cluster.state import ClusterState, TaskView
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import ROOT, Principal
from synod.api.auth.policy.tenants import TEAM, team_of, team_of_schedule
from synod.api.ecs.arns import EcsArns

JOURNAL = Need("synod:DescribeJournal")
"""Nodes, and the labels and keys of all commits, whatever cluster they are of. Never their values."""
USERS = Need("iam:ListUsers")
BALANCERS = tuple(
    Need(f"elasticloadbalancing:Describe{what}")
    for what in ("LoadBalancers", "Listeners", "Rules", "TargetHealth")
)

_DESCRIBED = {
    "machines": ("ecs:DescribeContainerInstances", "container-instance"),
    "tasks": ("ecs:DescribeTasks", "task"),
    "services": ("ecs:DescribeServices", "service"),
    "jobs": ("ecs:DescribeTasks", "task"),
    "schedules": ("ecs:DescribeTasks", "task"),
}
"""Jobs and schedules are tasks to come."""


class Viewer(NamedTuple):
    """Somebody who looks at one cluster."""

    who: Principal
    arns: EcsArns
    cluster: str

    def need(self, action: str, resource: str = "*") -> Need:
        return Need(action, resource, {"ecs:cluster": self.arns.cluster(self.cluster)})

    def on(self, kind: str, name: str, action: str = "") -> Need:
        """Return the need to see a row, or to do ``action`` to what it stands for."""
        describe, resource = _DESCRIBED[kind]
        return self.need(action or describe, self.arns.of(f"{resource}/{self.cluster}/{name}"))

    def in_state(self, state: ClusterState, kind: str, name: str) -> Need:
        """Return the need to see a row as ``state`` has it, which may be the past."""
        return self._of_team(self.on(kind, name), self._team(state, kind, name))

    def to_do(self, state: ClusterState, kind: str, name: str, action: str) -> Need:
        """Return the need for an action of ECS on a row; on a schedule, for one of Scheduler."""
        if kind == "schedules":
            arn = self.arns.arn("scheduler", f"schedule/default/{self.cluster}/{name}")
            return self.need(f"scheduler:{action}", arn)
        return self._of_team(self.on(kind, name, f"ecs:{action}"), self._team(state, kind, name))

    def to_look_for(self, kind: str, name: str) -> Need:
        """Return the need to look a row up. What is found needs ``on`` or ``in_state``."""
        return self._of_team(self.on(kind, name), next(iter(self.who.tenant_of(self.cluster)), ""))

    def of_team(self, team: str) -> Need:
        """Return the need to see a team's work as a whole."""
        return self._of_team(self.on("tasks", "*"), team)

    def to_read_logs(self, group: str, team: str = "") -> Need:
        """Return the need to read a container's logs. Without a log group, the cluster's name counts."""
        arn = self.arns.arn("logs", f"log-group:{group or self.cluster}:log-stream:")
        return (
            self._of_team(self.need("logs:GetLogEvents", arn), team)
            if team and not group
            else Need("logs:GetLogEvents", arn)
        )

    def to_read_task_logs(self, state: ClusterState, view: TaskView, container: str | None) -> Iterator[Need]:
        """Yield the needs to read the logs of a task's containers, listed with commas; None: of all."""
        at = state.definition(view.task.task_definition)
        yield self.in_state(state, "tasks", view.id)
        containers = at.record.container_definitions if at else ()
        for group in [group_of(each) for each in containers if is_listed(each.name, container)] or [""]:
            yield self.to_read_logs(group, view.task.team)

    def seen_among(self, state: ClusterState, kind: str, names: Iterable[str]) -> Callable[[str], bool]:
        """As ``sees``, for rows of ``state`` as it is now. Of a task that is gone, the id is no secret.

        That of a job has its name, so a tenant sees none that is gone: ask ``sees_job`` of its last record.
        """
        own = self.who.tenant_of(self.cluster)
        if not own or kind == "machines":
            return self.sees(kind)

        def need(name: str) -> Need:
            is_gone = self._team(state, kind, name) is None
            return self.to_look_for(kind, name) if is_gone else self.in_state(state, kind, name)

        if kind == "jobs":
            names = (name for name in names if self._team(state, kind, name) is not None)
        return {name for name in names if self.who.may(need(name))}.__contains__

    def sees_job(self, name: str, team: str) -> bool:
        return self.who.may(self._of_team(self.on("jobs", name), team))

    def _team(self, state: ClusterState, kind: str, name: str) -> str | None:
        """Return whose a row is; None for a task or a run that does not exist."""
        if kind == "tasks":
            return view.task.team if (view := state.task(self.cluster, name)) else None
        if kind == "jobs":
            return (
                at.record.team
                if (at := state.jobs(self.cluster).get(name) or state.queue(self.cluster).get(name))
                else None
            )
        if kind == "schedules":
            return team_of_schedule(state, self.cluster, name)
        return team_of(state, self.on(kind, name))

    def _of_team(self, need: Need, team: str | None) -> Need:
        return need._replace(context={**need.context, TEAM: team or ""})

    def sees(self, kind: str) -> Callable[[str], bool]:
        """Return whether a row may be seen, by its id. Each is judged only where policies name some."""
        short, long = self.on(kind, "*"), self.on(kind, "*" * 256)  # only a star fits both
        about = self._about(short)
        if self.who.tenant_of(self.cluster):
            return lambda name: self.who.may(self.on(kind, name))
        if self.who is ROOT or (
            all(each.allows for each in about) and any(each.fits(short) and each.fits(long) for each in about)
        ):
            return lambda _name: True
        return lambda name: judge(about, self.on(kind, name)) is Verdict.ALLOWED

    def may_some(self, action: str) -> bool:
        """Whether an action is allowed on anything in the cluster."""
        need = self._of_team(self.need(action), next(iter(self.who.tenant_of(self.cluster)), ""))
        return self.who.may(need) or any(each.allows for each in self._about(need))

    def _about(self, need: Need) -> list[Statement]:
        """Return the statements that speak of a need, on whatever resources."""
        return [it for it in self.who.statements if it._replace(resources=("*",), unless=None).fits(need)]

    @property
    def entry(self) -> Need:
        """What it takes to open the cluster at all."""
        return self.need("ecs:DescribeClusters", self.arns.cluster(self.cluster))
