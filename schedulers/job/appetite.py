"""Estimates each Mesos framework's demand, and tracks the instances that it has yet to be offered. PURE.

A framework never says what it needs, so this is learned from commits: what it launches, and which offers it
leaves unused. Every copy of the scheduler learns the same. After a restart, each framework is taken to want
more until it declines.
"""

import random
from collections import OrderedDict
from dataclasses import field
from math import inf

from sortedcontainers import SortedList

from cluster.keys import Kind, Parsed
from cluster.offers.resource_offers import RESCINDED_FILTER_S, is_stale
from cluster.records import Claim, DesiredStatus, InstanceStatus
from cluster.records.common import RESOURCE_FIELD
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import Amounts, Hold
from cluster.state import ClusterState, InstanceView, TaskView
from journal.util.lazy import dataclass

SMALLEST = Claim(cpu=10, memory=32)
"""Less is not offered. These are Mesos's 0.01 CPUs and 32 MiB."""
FIRST_TASK = Claim(cpu=1024, memory=128)
"""What a framework is taken to need until it has launched something."""
OUTSTANDING_MAX = 100
"""Offers of one framework."""
PACE_S, PACED_OFFERS = 1.0, 20
"""A framework that leaves its offers unused gets so many at most, so often."""
PREEMPT_AGAIN_S = (60.0, 3600.0)
"""After a preemption whose room the framework did not use: at first, and at most."""
GPU = RESOURCE_FIELD + "GPU"

KINDS = (Kind.FRAMEWORK, Kind.SUBSCRIPTION, Kind.OFFER_FILTER, Kind.LAUNCHED_TASK, Kind.LAUNCHED_EXECUTOR)
_OF_INSTANCES = (Kind.CAPACITY, Kind.INSTANCE, Kind.SETTINGS, Kind.ALIVE)


def free_room(view: InstanceView | None) -> dict[str, int]:
    """Return what could be offered of an instance; nothing if that is less than ``SMALLEST``."""
    if view is None or view.capacity is None or not view.alive or view.status is not InstanceStatus.ACTIVE:
        return {}
    left = view.capacity.record
    if left.cpu < SMALLEST.cpu or left.memory < SMALLEST.memory:
        return {}
    return {"cpu": left.cpu, "memory": left.memory, GPU: max(0, left.resources.get("GPU", 0))}


def covers(room: Amounts, wanted: Amounts) -> bool:
    return all(room.get(name, 0) >= value for name, value in wanted.items())


def claim_of(amounts: Amounts) -> Claim:
    gpus = {"GPU": amounts[GPU]} if amounts.get(GPU) else {}
    return Claim(cpu=amounts.get("cpu", 0), memory=amounts.get("memory", 0), resources=gpus)


@dataclass(slots=True)
class Appetite:
    """Of one framework."""

    wanting_since: float | None
    """None: it has left room unused that its last task would have fitted."""
    unseen: OrderedDict[str, None]
    """Instances that may have room for it, in the order in which they are offered."""
    small: OrderedDict[str, None] = field(default_factory=OrderedDict)
    """Those with less than its last task took. They are offered only at the pace."""
    task: Amounts = field(default_factory=FIRST_TASK.numbers)
    """Its last one."""
    executor: Amounts = field(default_factory=dict)
    """Of that task."""
    has_launched: bool = False
    """Since it last got offers."""
    window: int = PACED_OFFERS
    """How many offers it may have beyond the pace. It grows as they are used."""
    paced_at: float = -inf
    """When it may next be given offers whatever it wants."""
    preempts_at: float = -inf
    preempt_again_s: float = PREEMPT_AGAIN_S[0]
    woken_at: tuple[float, float] = (0.0, 0.0)
    """When it subscribed, and when it revived."""
    _filtered: dict[str, float] = field(default_factory=dict)
    _expiries: SortedList = field(default_factory=SortedList)

    @property
    def is_eager(self) -> bool:
        """Whether it gets offers without delay."""
        return self.has_launched or self.wanting_since is not None

    @property
    def next_task(self) -> Claim:
        """Return what is made room for: a task like the last, with an executor."""
        least, names = SMALLEST.numbers(), ("cpu", "memory", GPU)
        return claim_of(
            {n: max(self.task.get(n, 0) + self.executor.get(n, 0), least.get(n, 0)) for n in names}
        )

    @property
    def unfiltered_at(self) -> float:
        return self._expiries[0][0] if self._expiries else inf

    def forget(self, instance: str) -> None:
        """Do not look at an instance again until it changes."""
        self.unseen.pop(instance, None)
        self.small.pop(instance, None)

    def await_filter(self, instance: str, until: float) -> None:
        self.forget(instance)
        if instance in self._filtered:
            self._expiries.remove((self._filtered[instance], instance))
        self._filtered[instance] = until
        self._expiries.add((until, instance))

    def unfilter(self, now: float) -> None:
        while self.unfiltered_at <= now:
            instance = self._expiries.pop(0)[1]
            del self._filtered[instance]
            self.unseen[instance] = None

    def note_task(self, state: ClusterState, view: TaskView) -> None:
        link = view.task.framework
        if link is not None and not link.is_executor:
            executor = state.task(view.cluster, link.executor) if link.executor else None
            self.task = view.task.claim.numbers()
            self.executor = executor.task.claim.numbers() if executor else {}


class Appetites:
    """Of one cluster."""

    def __init__(self, state: ClusterState, cluster: str, now: float, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self.of: dict[str, Appetite] = {}
        self._changed: dict[str, None] = {}
        """Instances, since the last round."""
        self._offers: dict[tuple[str, str], Hold] = {}
        self.reload(state, now)

    def reload(self, state: ClusterState, now: float) -> None:
        """Anything may have changed, also the clock."""
        before, self.of = self.of, {}
        for framework in state.records(Kind.FRAMEWORK, self._cluster):
            appetite = self.of[framework] = self._new(state, framework, now)
            if old := before.get(framework):
                appetite.preempt_again_s = old.preempt_again_s
                appetite.preempts_at = min(old.preempts_at, now + old.preempt_again_s)
        offered = state.resource_offers(self._cluster).values()
        self._offers = {where: at.record for offers in offered for where, at in offers.items()}

    def _new(self, state: ClusterState, framework: str, now: float) -> Appetite:
        instances = list(state.instance_ids(self._cluster))
        first = self._rng.randrange(len(instances) or 1)
        appetite = Appetite(now, OrderedDict.fromkeys(instances[first:] + instances[:first]))
        tasks = state.framework_tasks(self._cluster).get(framework, {}).values()
        launched = (it for it in tasks if it.task.framework and not it.task.framework.is_executor)
        if last := max(launched, key=lambda it: it.task.created_at, default=None):
            appetite.note_task(state, last)
        return appetite

    def gather(self, state: ClusterState) -> None:
        """Tell every framework of the instances that have changed, and have room."""
        roomy = {it: None for it in self._changed if free_room(state.instance(self._cluster, it))}
        self._changed = {}
        for appetite in self.of.values() if roomy else ():
            appetite.unseen.update(roomy)

    def hear(self, state: ClusterState, changed: Parsed, now: float) -> str:
        """Take in a change, which the state includes. Return the framework that it concerns, if any."""
        kind, framework = changed.kind, changed.framework
        if kind in _OF_INSTANCES:
            self._changed[changed.instance] = None
        elif kind is Kind.TASK or kind is Kind.STATUS:
            framework = self._hear_task(state, changed, now)
        elif kind is Kind.HOLD:
            framework = self._hear_hold(state, changed.instance, changed.name, now)
        elif kind is Kind.FRAMEWORK and framework not in state.records(kind, self._cluster):
            self.of.pop(framework, None)
        elif kind is Kind.FRAMEWORK:
            self._hear_framework(state, framework, now)
        elif kind is Kind.SUBSCRIPTION and framework in self.of:
            self._hear_subscription(state, framework, now)
        elif kind is Kind.OFFER_FILTER and framework in self.of:
            self.of[framework].unseen[changed.instance] = None
        return framework

    def _hear_framework(self, state: ClusterState, framework: str, now: float) -> None:
        if appetite := self.of.get(framework):  # it may want GPUs now
            appetite.unseen.update(dict.fromkeys(state.instance_ids(self._cluster)))
        else:
            self.of[framework] = self._new(state, framework, now)
        self._hear_subscription(state, framework, now)

    def _hear_subscription(self, state: ClusterState, framework: str, now: float) -> None:
        appetite, at = self.of[framework], state.records(Kind.SUBSCRIPTION, self._cluster).get(framework)
        if at is None or at.record.suppressed:
            appetite.wanting_since, appetite.woken_at = None, (-inf, -inf)
        elif (woken_at := (at.record.subscribed_at, at.record.revived_at)) != appetite.woken_at:
            appetite.woken_at = woken_at
            if appetite.wanting_since is None:
                appetite.wanting_since = now

    def _hear_task(self, state: ClusterState, changed: Parsed, now: float) -> str:
        view = state.task(self._cluster, changed.task)
        if view is None or view.task.framework is None:
            return ""
        if changed.kind is Kind.TASK and _is_new(state, view) and (it := self.of.get(view.task.framework.id)):
            it.note_task(state, view)
            it.wanting_since, it.has_launched = now, True
        return view.task.framework.id

    def _hear_hold(self, state: ClusterState, instance: str, name: str, now: float) -> str:
        at = state.holds_on(self._cluster, instance).get(name)
        hold = at.record if at else self._offers.pop((instance, name), None)
        if hold is None or not hold.claimant.startswith(FRAMEWORK):
            return ""
        framework = hold.claimant.split("/")[1]
        if (appetite := self.of.get(framework)) is None:
            return ""
        if at is None:
            self._hear_answer(state, appetite, instance, hold, now)
        elif hold.offered_to:
            self._offers[instance, name], appetite.has_launched = hold, False
            appetite.forget(instance)
            self._changed[instance] = None  # what is left of it goes to the end of the line
            if now >= appetite.paced_at:
                appetite.paced_at = now + PACE_S
        elif hold.preempts:  # as if in vain, until the room is used
            appetite.preempts_at = now + appetite.preempt_again_s
            appetite.preempt_again_s = min(2 * appetite.preempt_again_s, PREEMPT_AGAIN_S[1])
        return framework

    def _hear_answer(
        self, state: ClusterState, appetite: Appetite, instance: str, hold: Hold, now: float
    ) -> None:
        """A resource offer has gone."""
        framework, tasks = hold.offered_to, state.live_tasks(self._cluster, instance)
        if any(
            _is_new(state, it) and it.task.framework and it.task.framework.id == framework for it in tasks
        ):
            appetite.window = min(appetite.window + 1, OUTSTANDING_MAX)
            if hold.preempts:
                appetite.preempts_at, appetite.preempt_again_s = -inf, PREEMPT_AGAIN_S[0]
            return
        at = state.records(Kind.OFFER_FILTER, self._cluster, framework).get(instance)
        if at is not None and at.revision == state.revision and at.record.rescinded:
            if not is_stale(hold, now):  # it had no time to answer
                return
            appetite.paced_at = now + RESCINDED_FILTER_S
        if covers(hold.amounts, appetite.task):
            appetite.wanting_since, appetite.window = None, max(appetite.window - 1, PACED_OFFERS)


def _is_new(state: ClusterState, view: TaskView) -> bool:
    """Say whether the latest commit has placed a task."""
    is_written = view.desired is not None and view.desired.revision == state.revision
    return is_written and view.observed is None and view.task.desired_status is DesiredStatus.RUNNING
