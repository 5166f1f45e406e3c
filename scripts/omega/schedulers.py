"""A scheduler that takes time to decide, over shared state or over resource offers.

Both choose machines from what they see when a decision begins, and commit when it ends. What was lost in
between costs another decision.
"""

from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from math import inf

from cluster import offers
from cluster.offers import frameworks
from cluster.records import PlacementStrategy, task_of
from cluster.records.frameworks import Subscription
from journal.commits import Commit
from journal.offers import Offer
from schedulers.mesos.controller import FrameworkController
from schedulers.placement import Plan, Request, need_of, place
from scripts.omega.workload import CORE_CPU, CORE_MIB, SERVICES, TASK_DECISION_S, Job
from scripts.omega.world import CLUSTER, World
from scripts.replay.virtual import GRACE_S, Copy
from synod.api.auth.policy.charging import Payer
from synod.api.mesos import answers, launches, registration
from synod.api.mesos.outbox import Outboxes
from synod.api.mesos.programs import Defaults
from synod.api.mesos.wire import Json, Message, value_of

RETRY_S = 1.0
"""When a scheduler that has found no room looks again."""
ROUND_S = 0.01
"""From a change to the allocator's next round."""

Decision = tuple[int, Callable[[], list[str]]]
"""How many tasks it has a place for, and what commits it and returns the tasks that were placed."""


class Scheduler(ABC):
    """Takes its jobs one at a time, in order."""

    def __init__(self, world: World, decision_s: float) -> None:
        self.world, self.queue = world, deque[Job]()
        self._decision_s, self._is_deciding = decision_s, False

    def submit(self, job: Job) -> None:
        self.queue.append(job)
        self.look()

    def look(self) -> None:
        if self.queue and not self._is_deciding and (decision := self.decide(self.queue[0])):
            self._is_deciding, job = True, self.queue[0]
            if job.mix is SERVICES and not job.decisions:
                job.choices = self.choices(job)
            takes_s = self._decision_s + TASK_DECISION_S * job.unplaced
            self.world.at(self.world.now + takes_s, partial(self._finish, *decision))

    def _finish(self, planned: int, commit: Callable[[], list[str]]) -> None:
        job, placed = self.queue[0], commit()
        for task in placed:
            self.world.run_task(task, job.duration_s)
        job.unplaced -= len(placed)
        job.decisions += 1
        job.conflicts += len(placed) < planned
        if not job.unplaced:
            self.queue.popleft().placed_s = self.world.now
        self._is_deciding = False
        self.go_on()

    def go_on(self) -> None:
        """A decision has ended."""
        self.look()

    @abstractmethod
    def choices(self, job: Job) -> int:
        """Return on how many machines it sees room for a task."""

    @abstractmethod
    def decide(self, job: Job) -> Decision | None:
        """None: it sees no room, and will ``look`` again."""


class SharedState(Scheduler):
    """Plans on the whole cluster, and makes one offer to the journal for each task, as ``synod run`` does."""

    def __init__(self, world: World, decision_s: float, strategy: tuple[PlacementStrategy, ...] = ()) -> None:
        super().__init__(world, decision_s)
        self._strategy = strategy

    def choices(self, job: Job) -> int:
        capacities = (view.capacity for view in self.world.state.instances(CLUSTER))
        return sum(at.record.cpu >= job.mix.cores * CORE_CPU for at in capacities if at)

    def decide(self, job: Job) -> Decision | None:
        world = self.world
        need = need_of(world.definitions[job.mix.cores], group=job.mix.name)
        request = Request(
            cluster=CLUSTER, need=need, count=job.unplaced, strategy=self._strategy, explains=False
        )
        plan = place(world.state, request, world.rng)
        if not plan.placements:
            world.at(world.now + RETRY_S, self.look)
            return None
        return len(plan.placements), partial(self._commit, job, plan)

    def _commit(self, job: Job, plan: Plan) -> list[str]:
        world, placed = self.world, []
        task = task_of(world.definitions[job.mix.cores], created_at=world.now, group=job.mix.name)
        for instance in plan.placements:
            name = world.new_name()
            if isinstance(world.offer(offers.place(CLUSTER, instance, name, task, at=plan.at)), int):
                placed.append(name)
        return placed


class Master:
    """The allocator of ``synod scheduler``, and the streams of ``synod mesos``."""

    def __init__(self, world: World) -> None:
        self.world, self.outboxes = world, Outboxes(CLUSTER)
        self.frameworks: list[Framework] = []
        self._allocator = Copy(world, FrameworkController(grace_s=GRACE_S))
        self._round_at = inf
        world.listeners.append(self._touched)

    def _touched(self, commit: Commit) -> None:
        self.outboxes.touched(self.world.state, commit)
        self._wake(self.world.now)

    def _wake(self, due_s: float) -> None:
        if (at := max(due_s, self.world.now + ROUND_S)) < self._round_at:
            self._round_at = at
            self.world.at(at, self._round)

    def _round(self) -> None:
        if self.world.now != self._round_at:  # an earlier round has replaced this one
            return
        self._round_at = inf
        self._allocator.follow()
        self._allocator.submit(self._allocator.decide())
        self._wake(self._allocator.wake_at)
        for framework in self.frameworks:
            framework.read()


class Framework(Scheduler):
    """Takes offers only while it has work. It returns those that are too small at once, and the unused ones
    after each decision: they would expire during the next.

    ``suppresses``: it also takes no further offers while it decides.
    """

    def __init__(self, world: World, decision_s: float, master: Master, *, suppresses: bool = False) -> None:
        super().__init__(world, decision_s)
        self._suppresses = suppresses
        self._id = f"f{len(master.frameworks)}"
        self._offered: dict[str, int] = {}
        """Whole cores, by the offer's id."""
        self._machines: dict[str, str] = {}
        info = registration.info_of(Message({"name": self._id, "user": "root"}))
        record = registration.registered(world.state, CLUSTER, self._id, info, Payer(), "", world.now)
        subscription = Subscription(stream=self._id, suppressed=True)
        world.must(frameworks.subscribe(world.state, CLUSTER, self._id, record, subscription))
        self._outbox = master.outboxes.open(world.state, self._id, self._id)
        master.frameworks.append(self)

    def submit(self, job: Job) -> None:
        if not self.queue:
            self._revive()
        super().submit(job)

    def read(self) -> None:
        """Take in its stream. Updates are left out: the world acknowledges the end of each task."""
        for event in self._outbox.take(self.world.state, self.world.now).events:
            if event["type"] == "RESCIND":
                self._offered.pop(event["rescind"]["offer_id"]["value"], None)
            for offer in event["offers"]["offers"] if event["type"] == "OFFERS" else ():
                amounts = {it["name"]: it["scalar"]["value"] for it in offer["resources"] if "scalar" in it}
                self._offered[offer["id"]["value"]] = int(min(amounts["cpus"], amounts["mem"] / CORE_MIB))
                self._machines[offer["id"]["value"]] = offer["agent_id"]["value"]
        if not self.queue:
            self._answer(list(self._offered))
            return
        small = [it for it, cores in self._offered.items() if cores < self.queue[0].mix.cores]
        self._answer(small, refuse_s=answers.REFUSE_S_DEFAULT)
        self.look()

    def go_on(self) -> None:
        self._answer(list(self._offered))
        self._machines.clear()
        if self.queue:
            self._revive()
        else:
            self._suppress()

    def choices(self, job: Job) -> int:
        return len({self._machines[it] for it in self._offered})

    def decide(self, job: Job) -> Decision | None:
        places = [it for it, cores in self._offered.items() for _ in range(cores // job.mix.cores)]
        chosen = Counter(self.world.rng.sample(places, min(job.unplaced, len(places))))
        if chosen and self._suppresses:
            self._suppress()
        return (chosen.total(), partial(self._commit, job, chosen)) if chosen else None

    def _revive(self) -> None:
        self._call(frameworks.revive(self.world.state, CLUSTER, self._id, self.world.now))

    def _suppress(self) -> None:
        self._call(frameworks.suppress(self.world.state, CLUSTER, self._id))

    def _commit(self, job: Job, chosen: Counter[str]) -> list[str]:
        world, placed = self.world, []
        for offer_id, tasks in chosen.items():
            names = [world.new_name() for _ in range(tasks)]
            self._answer([offer_id], [_task_info(name, job.mix.cores) for name in names])
            launched = (frameworks.launched_task(world.state, CLUSTER, self._id, name) for name in names)
            placed += [at.record.task for at in launched if at]
        return placed

    def _answer(self, offer_ids: Sequence[str], infos: Sequence[Json] = (), refuse_s: float = 0.0) -> None:
        """ACCEPT, or without tasks DECLINE."""
        if not offer_ids:
            return
        world = self.world
        call = Message({"operations": [{"type": "LAUNCH", "launch": {"task_infos": list(infos)}}]})
        tasks, refusals = launches.read(world.state, call, Defaults(family="mesos"), world.now)
        assert not refusals, refusals
        rest: answers.Answer | None = answers.Answer(
            cluster=CLUSTER, framework=self._id, offer_ids=offer_ids, tasks=tasks, refuse_s=refuse_s
        )
        while rest:
            step = answers.next_step(world.state, rest, world.now, world.rng)
            self._call(step.offer)
            rest = step.rest
        for offer_id in offer_ids:
            self._offered.pop(offer_id, None)

    def _call(self, offer: Offer | None) -> None:
        if offer:
            self.world.must(offer)


def _task_info(name: str, cores: int) -> Json:
    amounts = {"cpus": cores, "mem": cores * CORE_MIB}
    resources = [{"name": it, "type": "SCALAR", "scalar": {"value": amounts[it]}} for it in amounts]
    return {"name": name, "task_id": value_of(name), "command": value_of("true"), "resources": resources}
