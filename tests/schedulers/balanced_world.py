"""Simulated services behind balancers that lag and die while their HAProxies go on.

Holds, slots, the agents' waiting and the scheduler are the real ones. Machines give out the lowest port that
they may, so that a port comes back as soon as anything lets it.
"""

import itertools
from collections import defaultdict
from dataclasses import dataclass, field, replace

from agent.decide.traffic import Traffic
from balancer.holds import Holds
from balancer.seen import Probed, see
from balancer.slots import Slot, arrange, grown
from balancer.wanted import wanted_of
from cluster import keys, offers
from cluster.keys import Kind
from cluster.records import (
    Action,
    BalancerProcess,
    ContainerStatus,
    ForwardTo,
    LastStatus,
    Listener,
    LoadBalancer,
    NetworkBinding,
    SeenTargets,
    StopCode,
    TargetGroup,
    TaskStatus,
)
from cluster.records.balancing import DELAY_ATTRIBUTE
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from tests.schedulers.service_world import CLUSTER, ServiceWorld

ARN = "arn:aws:elasticloadbalancing:us-east-1:0:targetgroup/web/0"
DELAY_S = 20
GROUP = TargetGroup(
    name="web", id="0", health_check_interval_seconds=10, attributes={DELAY_ATTRIBUTE: str(DELAY_S)}
)
WARM_S = 6.0
"""How long a task runs before it answers: longer than a scheduler waits without a balancer."""


@dataclass
class Proxy:
    state: ClusterState = field(default_factory=ClusterState)
    heard: int = 0
    holds: Holds | None = None
    is_alive: bool = True
    slots: list[Slot] = field(default_factory=list)
    busy_until: dict[tuple[str, int], float] = field(default_factory=dict)
    """By address: when the last request that was sent there ends."""


class BalancedWorld(ServiceWorld):
    def __init__(self, seed: int, copies: int = 1) -> None:
        self.traffic: dict[str, Traffic] = defaultdict(Traffic)
        super().__init__(seed, copies=copies, slow_s=0.5)
        self.proxies = {"a": Proxy(), "b": Proxy()}
        self.listening: dict[tuple[str, int], str] = {}
        self.broken: set[str] = set()
        """Definitions whose tasks never answer."""
        self.checks = [self._enough_answer]
        self._put(keys.target_group("web"), GROUP)
        forward = (Action(forward=(ForwardTo(group="web"),)),)
        self._put(keys.listener("l"), Listener(id="l", balancer="lb", default_actions=forward))
        for name in self.proxies:
            self.set_alive(name, True)
            self._balance(name)
        for number in range(3):
            self._add_machine(f"i{number}", f"10.0.0.{number + 1}")

    def _add_machine(self, name, address):
        self.add_instance(name)
        self._put(
            keys.instance(CLUSTER, name), replace(self.state.instance(CLUSTER, name).record, address=address)
        )

    def _put(self, key, record):
        self.must(Offer((Put(key, record.pack()),)))

    def _deployment(self, definition):
        entry = LoadBalancer(target_group_arn=ARN, container_name="main", container_port=80)
        return replace(super()._deployment(definition), load_balancers=(entry,))

    def stop_task(self, view):
        why = {"code": StopCode.USER_INITIATED, "reason": "by hand", "now": self.now}
        self.must(offers.stop(CLUSTER, view.instance, view.id, view.task, view.desired.revision, **why))

    def answers(self, task):
        view = self.state.task(CLUSTER, task)
        return (
            view is not None
            and view.task.task_definition not in self.broken
            and self.now >= view.status.started_at + WARM_S
        )

    def _enough_answer(self, step, _truth):
        stopped = [stop.view for stop in step.stops if stop.view.status and self.answers(stop.view.id)]
        # What ended or was stopped by hand since the step was decided is not the scheduler's doing.
        left = [
            view
            for view in self.state.tasks(CLUSTER)
            if view.status and view.status.started_at and view.id not in {stop.view.id for stop in step.stops}
            if view.desired_status == "RUNNING"
            or max(view.desired.revision, view.observed.revision) > step.at
        ]
        if stopped and step.service.deployments[0].id not in {view.task.started_by for view in stopped}:
            assert sum(self.answers(view.id) for view in left) >= step.service.desired_count, "too few answer"

    # -- agents -------------------------------------------------------------------------

    def offer(self, offer):
        known = len(self.commits)
        verdict = super().offer(offer)
        for key, value, _lease in (change for commit in self.commits[known:] for change in commit.changes):
            at = keys.parse(key)
            if at.kind is Kind.SEEN_TARGETS:
                self.traffic[at.instance].hear_hold(at.task, at.name, value and SeenTargets.unpack(value))
                view = self.state.task(CLUSTER, at.task)
                assert view.desired_status == "RUNNING" or (key, 0) not in offer.expect, (
                    "a hold came too late"
                )
            elif at.kind is Kind.STATUS:
                self.traffic[at.instance].hear_status(at.task, value and TaskStatus.unpack(value))
        return verdict

    def report_status(self, task, last):
        view = self.state.task(CLUSTER, task)
        traffic, is_asked = self.traffic[view.instance], self._is_to_stop(task)
        if last is LastStatus.RUNNING:
            if not is_asked:
                self._start(view, traffic)
            return
        if self.time < traffic.draining(self._is_to_stop, self.time).get(task, 0.0):
            self.later(0.2, lambda: self.report_status(task, last))
            return
        for address in [address for address, who in self.listening.items() if who == task]:
            if is_asked and self.now < view.task.stopping_at + DELAY_S:
                assert not self._is_sent_to(address), "stopped before it had drained"
            del self.listening[address]
        super().report_status(task, last)

    def _is_to_stop(self, task):
        return self.state.task(CLUSTER, task).task.desired_status == "STOPPED"

    def _start(self, view, traffic):
        host = self.state.instance(CLUSTER, view.instance).record.address
        port = next(
            n for n in itertools.count(2) if n not in traffic.ports() and (host, n) not in self.listening
        )
        assert not self._is_sent_to((host, port)), "given a port to which a balancer sends"
        self.listening[host, port] = view.id
        bindings = (NetworkBinding(container_port=80, host_port=port),)
        main = ContainerStatus(name="main", last_status=LastStatus.RUNNING, network_bindings=bindings)
        status = TaskStatus(last_status=LastStatus.RUNNING, containers=(main,), started_at=self.now)
        self._put(keys.status(CLUSTER, view.instance, view.id), status)

    # -- balancers ----------------------------------------------------------------------

    def _busy(self, proxy):
        under_way = {address for address, until in proxy.busy_until.items() if until > self.time}
        return under_way | {slot.address for slot in proxy.slots if slot.is_open}

    def _is_sent_to(self, address):
        return any(address in self._busy(proxy) for proxy in self.proxies.values())

    def set_alive(self, name, is_alive):
        self.proxies[name].is_alive, key = is_alive, keys.balancer_process(name)
        self.must(Offer((Put(key, BalancerProcess().pack()) if is_alive else Delete(key),)))

    def _balance(self, name):
        self.later(self.rng.uniform(0.2, 0.8), lambda: self._balance(name))
        proxy = self.proxies[name]
        if not proxy.is_alive:
            return
        for _ in range(self.rng.randint(0, len(self.commits) - proxy.heard)):
            proxy.state.apply(self.commits[proxy.heard])
            proxy.heard, proxy.holds = proxy.heard + 1, None
        holds = proxy.holds = proxy.holds or Holds(proxy.state, wanted_of(proxy.state), name)
        wanted, admitted, held = (
            {address for _, address in of} for of in (holds.wanted, holds.admitted, holds.held)
        )
        proxy.busy_until |= {
            slot.address: self.time + self.rng.uniform(0, 4) for slot in proxy.slots if slot.is_open
        }
        ready = {address for address in admitted if self.answers(self.listening.get(address, ""))}
        proxy.slots = arrange(grown(proxy.slots, len(wanted | held)), wanted, ready, held)
        opened = {slot.address: slot._replace(status="UP") for slot in proxy.slots if slot.is_open}
        own = self.state.holds.get(name, {}).values()
        really_held = {(one.address, one.port) for at in own for one in at.record.targets}
        assert opened.keys() <= really_held, "sends without a hold"

        def health(target):
            view = self.state.task(CLUSTER, target.task)
            probed = Probed(int(self.answers(view.id)), "L4CON", self.now - view.status.started_at)
            return see(GROUP, target, opened.get((target.address, target.port)), probed)

        for offer in holds.offers(health, {("web", address) for address in self._busy(proxy)}):
            self.offer(offer)
