"""The checkers. They compare what the engines ran with what users asked for, and with the faults injected.

Only ``_check_reports`` reads the journal, because Synod's reports are its subject.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass
from math import inf

import trio

from cluster.status.health import State, service_health
from tests.agent.world import CLUSTER
from tests.sim.determinism import sleep
from tests.sim_cluster.machine import SIZE
from tests.sim_cluster.work import DATABASE, VOLUME

GRACE_S = 60
RECONNECT_S = 15
"""A machine counts as out of touch for so long after its fault, or after an outage during it."""
DECIDED_WITHIN_S = 100
"""A stop may rest on facts so old: a fault takes a while to be noticed, and an offer to commit."""
REPORTED_WITHIN_S = 180
LOOK_S = 2


@dataclass
class Contact:
    """How long one machine has been out of touch. Time without a journal does not count."""

    away_s: float = 0
    back_s: float = inf
    lost_at: float = -inf
    """When it was last away for a whole grace, so that its tasks may be given up."""
    heard_at: float = 0
    """When it last knew every order."""

    def advance(self, is_in_touch, has_majority):
        is_back = self.back_s >= RECONNECT_S
        if not is_in_touch or not has_majority:
            self.back_s = 0
        elif is_back:
            self.away_s, self.heard_at = 0, trio.current_time()
            return
        else:
            self.back_s += LOOK_S
        self.away_s += LOOK_S * has_majority
        if self.away_s >= GRACE_S:
            self.lost_at = trio.current_time()


def is_good(container):
    return container.variables["RELEASE"].startswith("good")


class Judge:
    """``violate`` takes a rule's name, and what happened."""

    def __init__(self, site, work, violate):
        self._site, self._work, self._violate = site, work, violate
        self._contacts = {machine: Contact() for machine in site.machines}
        self._started = defaultdict(list)
        """Containers, by service or job."""
        self._machine_of, self._casualties = {}, set()
        self._rows = []
        """What the database has written, one row at each start."""
        self._misreported_s = Counter()
        site.observers.append(
            lambda machine, event, container: getattr(self, f"_on_{event}")(machine, container)
        )

    def _running(self, name):
        return [container for container in self._started[name] if container.status == "running"]

    async def watch(self):
        while True:
            for _ in range(10):
                await sleep(LOOK_S)
                for machine, contact in self._contacts.items():
                    contact.advance(machine.is_in_touch, self._site.has_majority)
            if self._site.has_majority:
                self._check_reports(10 * LOOK_S)

    # -- what must never happen ---------------------------------------------------------------

    def _on_start(self, machine, container):
        if container.task in self._machine_of:
            self._violate("started-twice", f"{container} started again")
        self._machine_of[container.task] = machine
        self._started[container.work].append(container)
        if (cpu := sum(other.cpu for other in machine.engine.running())) > SIZE.cpu:
            self._violate("oversubscribed", f"{machine.name} runs {cpu} CPU units of {SIZE.cpu}")
        if (
            job := self._work.jobs.get(container.work)
        ) and job.cancelled_at + DECIDED_WITHIN_S < machine.booted_at:
            self._violate("late-start", f"{container} started after a boot, long after it was cancelled")
        if container.work == DATABASE:
            if len(self._running(DATABASE)) > 1:
                self._violate("two-writers", f"{container} started beside another writer")
            if (rows := machine.engine.data[VOLUME].rows) != self._rows:
                self._violate("wrong-data", f"{container} found {len(rows)} of {len(self._rows)} rows")
            rows.append(container.task)
            self._rows.append(container.task)

    def _on_end(self, machine, container):
        if container.cause == "fault":
            self._casualties.add(container)

    def _on_signal(self, machine, container):
        contact = self._contacts[machine]
        if machine.is_shutting_down or container.started_at <= contact.lost_at:
            self._casualties.add(container)
        elif job := self._work.jobs.get(container.work):
            if not job.is_unwanted and not (job.is_gang and self._may_have_lost_a_member(job, container)):
                self._violate("needless-stop", f"{container} was stopped, and nobody had asked for that")
        elif is_good(container):
            self._check_minimum(container, contact.heard_at - DECIDED_WITHIN_S)

    def _may_have_lost_a_member(self, job, container):
        """A member can be lost before any engine has seen it."""
        return self._casualties.intersection(self._started[container.work]) or any(
            machine.is_shutting_down or max(contact.lost_at, machine.booted_at) > job.submitted_at
            for machine, contact in self._contacts.items()
        )

    def _check_minimum(self, stopped, decided_after):
        left = sum(
            not other.cause or (other in self._casualties and other.ended_at >= decided_after)
            for other in filter(is_good, self._started[stopped.work])
        )
        if left < (minimum := self._work.services[stopped.work].minimum_since(decided_after)):
            self._violate(
                "below-minimum", f"stopping {stopped} leaves {left} good tasks of at least {minimum}"
            )

    def _check_reports(self, elapsed_s):
        state = self._site.feed.state
        for name in self._work.services:
            view, running = state.service(CLUSTER, name), len(self._running(name))
            count = view.service.desired_count
            is_wrong = running < count and service_health(state, view, count).state is State.STEADY
            self._misreported_s[name] = self._misreported_s[name] + elapsed_s if is_wrong else 0
            if self._misreported_s[name] > REPORTED_WITHIN_S:
                self._violate("false-report", f"{name} is called steady with {running} of {count} tasks")

    # -- what must happen in the end ----------------------------------------------------------

    def unmet(self):
        """Yield a rule and a description for each wish that could be met by now, and is not."""
        for name, service in self._work.services.items():
            running = self._running(name)
            if name == DATABASE and self._started[name]:
                last = self._started[name][-1]
                if not (home := self._machine_of[last.task]).takes_tasks:
                    if home.is_in_touch and last.cause == "signal" and last not in self._casualties:
                        yield "no-way-back", f"{last} was stopped, and {home.name} starts no other"
                    continue
            reachable = [container for container in running if self._machine_of[container.task].is_in_touch]
            releases = [container.variables["RELEASE"] for container in reachable]
            if len(reachable) != service.count or not all(map(is_good, reachable)):
                yield "service-stuck", f"{name} should have {service.count} good tasks, and has {releases}"
            elif service.release and set(releases) != {service.release}:
                yield "release-stuck", f"{name} should run {service.release}, and runs {releases}"
        for name, job in self._work.jobs.items():
            ended = (container for container in self._started[name] if container.cause == "exit")
            done = {container.variables["SYNOD_TASK_INDEX"] for container in ended}
            if not job.is_unwanted and len(done) < job.count:
                yield "job-stuck", f"{len(done)} of the {job.count} tasks of {name} have run to their end"
            for container in self._running(name):
                if job.is_unwanted and self._machine_of[container.task].is_in_touch:
                    yield "not-cancelled", f"{container} still runs"
