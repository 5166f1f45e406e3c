"""One run: a scenario, a way of scheduling, and the time that a service's decision takes."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean

from schedulers.placement import strategy_of
from scripts.omega.schedulers import Framework, Master, Scheduler, SharedState
from scripts.omega.workload import BATCH, BATCH_DECISION_S, SERVICES, Job, Scenario
from scripts.omega.world import CLUSTER, World

OFFERS, SUPPRESS = "offers", "offers, suppress"
SHARED, BINPACK = "shared state", "shared state, binpack"
WAYS: dict[str, Callable[[World], Callable[[float], Scheduler]]] = {
    OFFERS: lambda world: partial(Framework, world, master=Master(world)),
    SUPPRESS: lambda world: partial(Framework, world, master=Master(world), suppresses=True),
    SHARED: lambda world: partial(SharedState, world),
    BINPACK: lambda world: partial(SharedState, world, strategy=(strategy_of("binpack:cpu"),)),
}
"""Each returns what makes a scheduler with a given decision time."""
SAMPLE_S = 5.0


@dataclass(frozen=True, slots=True)
class Outcome:
    """The measured jobs of one kind."""

    jobs: Sequence[Job]
    waits_s: Sequence[float]
    """From arrival until the last task is placed, or the run ends."""

    @property
    def unplaced(self) -> int:
        return sum(job.placed_s is None for job in self.jobs)

    @property
    def wait_s(self) -> float:
        return sum(self.waits_s) / (len(self.jobs) or 1)

    @property
    def conflicts(self) -> float:
        """The fraction of decisions that lost a task."""
        return sum(job.conflicts for job in self.jobs) / (sum(job.decisions for job in self.jobs) or 1)

    @property
    def choices(self) -> float:
        """The mean number of machines that a first decision could choose from."""
        return fmean([job.choices for job in self.jobs if job.choices] or [0])


@dataclass(frozen=True, slots=True)
class Point:
    way: str
    decision_s: float
    batch: Outcome
    services: Outcome
    offered: float
    """The mean fraction of the unused CPU that stood in resource offers."""
    runs: Sequence[Point] = ()
    """Those that it pools."""

    def span(self, of: Callable[[Point], float]) -> tuple[float, float]:
        """Return the least and the greatest value of its runs."""
        values = [of(each) for each in self.runs or [self]]
        return min(values), max(values)


def pooled(runs: Sequence[Point]) -> Point:
    """Return one point for several seeds, in which each job counts the same."""

    def joined(outcomes: Sequence[Outcome]) -> Outcome:
        jobs = [job for it in outcomes for job in it.jobs]
        return Outcome(jobs, [wait_s for it in outcomes for wait_s in it.waits_s])

    batch, services = joined([it.batch for it in runs]), joined([it.services for it in runs])
    return Point(runs[0].way, runs[0].decision_s, batch, services, fmean(it.offered for it in runs), runs)


def run(scenario: Scenario, way: str, decision_s: float) -> Point:
    world, jobs, offered = World(scenario), scenario.jobs(), list[float]()
    new_scheduler = WAYS[way](world)
    batch, pool = new_scheduler(BATCH_DECISION_S), list[Scheduler]()

    def arrive(job: Job) -> None:
        """A service never queues behind another: that would cost both ways the same, and hide the rest."""
        if job.mix is SERVICES and all(each.queue for each in pool):
            pool.append(new_scheduler(decision_s))
        (batch if job.mix is BATCH else next(each for each in pool if not each.queue)).submit(job)

    def sample() -> None:
        free, held = world.free_and_offered_cpu()
        offered.append(held / (free + held or 1))

    for job in jobs:
        world.at(job.arrives_s, partial(arrive, job))
    for number in range(int(scenario.seconds / SAMPLE_S) + 1):
        world.at(number * SAMPLE_S, sample)
    for end_s in (scenario.seconds, scenario.deadline_s):
        world.at(end_s, lambda: None)
    measured = [job for job in jobs if job.arrives_s < scenario.seconds]
    while world.now < scenario.seconds or (
        world.now < scenario.deadline_s and any(job.unplaced for job in reversed(measured))
    ):
        world.step()
    for view in world.state.instances(CLUSTER):
        assert world.state.claimed(CLUSTER, view.id).cpu <= view.record.cpu, f"{view.id} is oversubscribed"
    of_batch, of_services = ([job for job in measured if job.mix is mix] for mix in (BATCH, SERVICES))
    outcomes = _outcome(of_batch, world.now), _outcome(of_services, world.now)
    return Point(way, decision_s, *outcomes, fmean(offered))


def _outcome(jobs: Sequence[Job], end_s: float) -> Outcome:
    return Outcome(jobs, [(job.placed_s or end_s) - job.arrives_s for job in jobs])
