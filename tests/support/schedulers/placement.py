"""States, requests and plans for placement."""

import random
from typing import Any

from cluster import keys
from cluster.records import (
    Alive,
    Capacity,
    Claim,
    ConstraintType,
    ContainerInstance,
    InstanceStatus,
    PlacementConstraint,
    Task,
    attributes,
    resources,
)
from cluster.state import ClusterState
from journal.types import Revision
from schedulers.placement import Need, Plan, Request, place, strategy_of

GROUP = "family:f"


def state_of(**instances: dict[str, Any]) -> ClusterState:
    """A cluster ``c``; each instance's fields: status, alive, cpu, memory, ports, gpu, attributes, tasks.

    ``tasks``: so many tasks of the group ``family:f`` are on it.
    """
    items: list[tuple[bytes, bytes, Revision]] = []
    for name, fields in instances.items():
        record = ContainerInstance(
            status=fields.get("status", InstanceStatus.ACTIVE),
            registered_resources=resources(10_000, 10_000),
            attributes=attributes(fields.get("attributes", {})),
        )
        left = Capacity(
            cpu=fields.get("cpu", 1000),
            memory=fields.get("memory", 1000),
            ports=fields.get("ports", ()),
            ports_udp=fields.get("ports_udp", ()),
            resources={"GPU": fields["gpu"]} if "gpu" in fields else {},
        )
        items.append((keys.instance("c", name), record.pack(), Revision(1)))
        items.append((keys.capacity("c", name), left.pack(), Revision(1)))
        if fields.get("alive", True):
            items.append((keys.alive("c", name), Alive(incarnation="x").pack(), Revision(1)))
        for number in range(fields.get("tasks", 0)):
            task = Task(task_definition="f:1", cpu=0, memory=0, group=GROUP)
            items.append((keys.task("c", name, f"{name}{number}"), task.pack(), Revision(1)))
    state = ClusterState()
    state.load(items, Revision(7))
    return state


def request(count: int = 1, strategy: str = "", *constraints: str, **fields: Any) -> Request:
    """``strategy``: ``spread:attribute:zone binpack:cpu``; constraints: expressions, distinctInstance."""
    claim = Claim(**{"cpu": 100, "memory": 100, **fields.pop("claim", {})})
    need = Need(
        claim=claim,
        group=GROUP,
        constraints=tuple(
            PlacementConstraint(type=ConstraintType.DISTINCT_INSTANCE)
            if text == "distinctInstance"
            else PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=text)
            for text in constraints
        ),
        **fields,
    )
    return Request(
        cluster="c", need=need, count=count, strategy=tuple(strategy_of(one) for one in strategy.split())
    )


def plan(state: ClusterState, wanted: Request, seed: int = 0) -> Plan:
    return place(state, wanted, random.Random(seed))
