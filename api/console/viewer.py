"""What somebody may see of a cluster: what the API would describe to them. PURE."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from api.ecs.arns import EcsArns
from api.iam.needs import Need
from api.iam.users import Principal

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

    def sees(self, kind: str) -> Callable[[str], bool]:
        """Return whether a row may be seen, by its id. Each is judged only where policies name some."""
        need = self.on(kind, "*")
        if any(
            "*" not in statement.resources and statement._replace(resources=("*",)).fits(need)
            for statement in self.who.statements
        ):
            return lambda name: self.who.may(self.on(kind, name))
        is_allowed = self.who.may(need)
        return lambda _name: is_allowed

    @property
    def entry(self) -> Need:
        """What it takes to open the cluster at all."""
        return self.need("ecs:DescribeClusters", self.arns.cluster(self.cluster))
