"""What somebody may see of a cluster: what the API would describe to them. PURE."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from api.auth.policy.needs import Need
from api.auth.policy.principals import ROOT, Principal
from api.ecs.arns import EcsArns
from cluster.iam.documents import Statement, Verdict, judge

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

    def to_read_logs(self, group: str) -> Need:
        """Return the need to read a container's logs. Without a log group, the cluster's name counts."""
        return Need(
            "logs:GetLogEvents", self.arns.arn("logs", f"log-group:{group or self.cluster}:log-stream:")
        )

    def sees(self, kind: str) -> Callable[[str], bool]:
        """Return whether a row may be seen, by its id. Each is judged only where policies name some."""
        short, long = self.on(kind, "*"), self.on(kind, "*" * 256)  # only a star fits both
        about = self._about(short)
        if self.who is ROOT or (
            all(each.allows for each in about) and any(each.fits(short) and each.fits(long) for each in about)
        ):
            return lambda _name: True
        return lambda name: judge(about, self.on(kind, name)) is Verdict.ALLOWED

    def may_some(self, action: str) -> bool:
        """Whether an action is allowed on anything in the cluster."""
        return self.who is ROOT or any(each.allows for each in self._about(self.need(action)))

    def _about(self, need: Need) -> list[Statement]:
        """Return the statements that speak of a need, on whatever resources."""
        return [each for each in self.who.statements if each._replace(resources=("*",)).fits(need)]

    @property
    def entry(self) -> Need:
        """What it takes to open the cluster at all."""
        return self.need("ecs:DescribeClusters", self.arns.cluster(self.cluster))
