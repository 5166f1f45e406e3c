"""The simulated cluster: a clock, the journal's own fold, and agents whose tasks end on time."""

import heapq
from collections.abc import Callable
from functools import partial
from itertools import count
from math import inf

from cluster import keys, offers
from cluster.fit.demands import MESOS_SANDBOXES
from cluster.offers import frameworks
from cluster.records import (
    Alive,
    ContainerDefinition,
    ContainerInstance,
    TaskDefinition,
    attributes,
    resources,
    task_of,
)
from journal.commits import Commit
from journal.offers import Delete, Offer, Put
from scripts.omega.workload import CORE_CPU, CORE_MIB, CORES, Scenario
from scripts.replay.virtual import VirtualCluster

CLUSTER = "omega"
MACHINES_AN_OFFER = 50


class World(VirtualCluster):
    def __init__(self, scenario: Scenario) -> None:
        super().__init__(CLUSTER, scenario.seed, 0.0)
        self.listeners: list[Callable[[Commit], None]] = []
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self.definitions = {cores: self._define(cores) for cores in range(1, CORES + 1)}
        free = list(enumerate(scenario.free_cores()))
        for first in range(0, len(free), MACHINES_AN_OFFER):
            self._add({f"m{number}": cores for number, cores in free[first : first + MACHINES_AN_OFFER]})

    def _define(self, cores: int) -> TaskDefinition:
        definition = TaskDefinition(
            family=f"cores-{cores}",
            revision=1,
            cpu=cores * CORE_CPU,
            memory=cores * CORE_MIB,
            container_definitions=(ContainerDefinition(name="main", command=("true",)),),
        )
        self.must(offers.register_task_definition(definition))
        return definition

    def _add(self, free_cores: dict[str, int]) -> None:
        """Register machines, each with a standing task that leaves so many cores free."""
        record = ContainerInstance(
            registered_resources=resources(CORES * CORE_CPU, CORES * CORE_MIB),
            attributes=attributes({MESOS_SANDBOXES.attribute: ""}),
        )
        self.must(offers.together(*(offers.register_instance(CLUSTER, it, record) for it in free_cores)))
        alive = Alive(incarnation="a").pack()
        self.must(Offer(tuple(Put(keys.alive(CLUSTER, it), alive) for it in free_cores)))
        tasks = {it: task_of(self.definitions[CORES - n], created_at=0.0) for it, n in free_cores.items()}
        placing = (offers.place(CLUSTER, it, f"on-{it}", tasks[it], at=self.state.revision) for it in tasks)
        self.must(offers.together(*placing))

    def apply(self, commit: Commit) -> None:
        super().apply(commit)
        for listener in self.listeners:
            listener(commit)

    def at(self, time_s: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._events, (time_s, next(self._order), action))

    def step(self) -> None:
        self.now, _, action = heapq.heappop(self._events)
        action()

    def new_name(self) -> str:
        return f"t{next(self._order)}"

    def run_task(self, task: str, duration_s: float) -> None:
        if duration_s < inf:
            self.at(self.now + duration_s, partial(self._exit, task))

    def _exit(self, task: str) -> None:
        view = self.state.task(CLUSTER, task)
        assert view is not None
        self.report(view, self.exit_status(view.task, 0))
        if link := view.task.framework:
            launched = frameworks.launched_task(self.state, CLUSTER, link.id, link.task_id)
            assert launched is not None
            # Its ranges, an executor's events, are empty here, and slow in a space that is never flushed.
            offer = frameworks.acknowledge_end(CLUSTER, link.id, launched)
            self.must(offer._replace(mutations=tuple(it for it in offer.mutations if isinstance(it, Delete))))

    def free_and_offered_cpu(self) -> tuple[int, int]:
        """Return the CPU that nobody has, and the CPU in resource offers."""
        capacities = (view.capacity for view in self.state.instances(CLUSTER))
        offered = (at for held in self.state.resource_offers(CLUSTER).values() for at in held.values())
        return sum(at.record.cpu for at in capacities if at), sum(at.record.cpu for at in offered)
