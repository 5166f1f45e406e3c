"""The checkers. They compare what the engines ran with what users asked for, and with the faults injected.

None of them reads the journal. ``reports`` has those whose subject it is.
"""

from collections import defaultdict
from dataclasses import dataclass
from math import inf

import trio

from synod.testing.sim.determinism import sleep
from tests.sim_cluster.work import DATABASE, FRONT, PERIOD_S, SCHEDULE, SERVICE_CPU, TEAMS, VOLUME

GRACE_S = 60
RECONNECT_S = 15
"""A machine counts as out of touch for so long after its fault, or after an outage during it."""
DECIDED_WITHIN_S = 100
"""A stop may rest on facts so old: a fault takes a while to be noticed, and an offer to commit."""
REPLACED_WITHIN_S = 600
BACKED_UP_WITHIN_S, RESTORED_WITHIN_S = 200, 1_500
SETTLED_AFTER_S, ROLLED_BACK_AFTER_S = 120, 600
"""A service that has been whole for so long, after a good or a bad release, has no reason to stop a task."""
LOOK_S, SERVICES_LOOK_S = 2, 20


@dataclass
class Contact:
    """How long one machine has been out of touch. Time without a journal does not count."""

    away_s: float = 0
    back_s: float = inf
    lost_at: float = -inf
    """When it was last away for a whole grace, so that its tasks may be given up."""
    heard_at: float = 0
    """When it last knew every order."""
    harmed_at: float = -inf
    """When it last had a fault of its own."""

    def advance(self, is_in_touch, has_majority):
        if not is_in_touch:
            self.harmed_at = trio.current_time()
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
        self._contacts = {host: Contact() for host in site.machines + site.balancers}
        self._started = defaultdict(list)
        """Containers, by service or job."""
        self._machine_of, self._casualties = {}, set()
        self._rows = []
        """What the database has written, one row at each start."""
        self._writer_stopped_at = 0
        self._has_served = set()
        self._broken_at, self._whole_since = {}, {}
        site.observers.append(
            lambda machine, event, container: getattr(self, f"_on_{event}")(machine, container)
        )

    def _running(self, name):
        return [container for container in self._started[name] if container.status == "running"]

    async def watch(self):
        while True:
            await sleep(LOOK_S)
            for host, contact in self._contacts.items():
                contact.advance(host.is_in_touch, self._site.has_majority)
            self._broken_at |= {host: trio.current_time() for host in self._site.machines if host.is_broken}

    async def watch_services(self):
        while True:
            await sleep(SERVICES_LOOK_S)
            for name, service in self._work.services.items():
                self._note_settling(name, service)
                self._check_replacement(name, service)

    def _note_settling(self, name, service):
        running, now = self._running(name), trio.current_time()
        releases = {container.variables["RELEASE"] for container in running}
        is_whole = (
            len(running) == service.count
            and all(is_good(task) and self._machine_of[task.task].takes_tasks for task in running)
            and releases == {service.release or min(releases)}
            and self._site.is_scheduling
            and all(balancer.is_in_touch for balancer in self._site.balancers)
        )
        since = self._whole_since[name] = min(now, self._whole_since.get(name, now)) if is_whole else inf
        wait_s = SETTLED_AFTER_S if service.release else ROLLED_BACK_AFTER_S
        if now > max(since, service.changed_at) + wait_s:
            service.settled_at = now

    def _check_replacement(self, name, service):
        """Ten minutes after the last fault, a service lacks no task for which a machine has room."""
        site = self._site
        if not (service.is_settled and site.is_scheduling):
            return
        if trio.current_time() < site.disturbed_at + REPLACED_WITHIN_S:
            return
        machines = [machine for machine in site.machines if machine.takes_tasks]
        missing = service.count - sum(self._machine_of[task.task].can_report for task in self._running(name))
        if name == DATABASE:
            last = self._started[name][-1]
            is_backed_up = trio.current_time() < site.repository.opened_at + BACKED_UP_WITHIN_S
            if self._work.restores.is_under_way or is_backed_up:
                return
            machines = [machine for machine in machines if machine is self._machine_of[last.task]]
        if 0 < missing <= sum(machine.free_cpu // SERVICE_CPU for machine in machines):
            self._violate("slow-replacement", f"{name} lacks {missing} tasks, and there is room for them")

    # -- what must never happen ---------------------------------------------------------------

    def _on_start(self, machine, container):
        if container.task in self._machine_of:
            self._violate("started-twice", f"{container} started again")
        self._machine_of[container.task] = machine
        self._started[container.work].append(container)
        if machine.free_cpu < 0:
            self._violate("oversubscribed", f"{machine.name} runs {-machine.free_cpu} CPU units too many")
        if (
            job := self._work.jobs.get(container.work)
        ) and job.cancelled_at + DECIDED_WITHIN_S < machine.booted_at:
            self._violate("late-start", f"{container} started after a boot, long after it was cancelled")
        if (
            job
            and not job.is_gang
            and any(self._has_finished(other, container) for other in self._started[container.work])
        ):
            self._violate("started-twice", f"{container} repeats an index that has finished")
        if job and (cpu := self._cpu_of(job.team)) > TEAMS[job.team]:
            self._violate("over-quota", f"team {job.team} runs {cpu} CPU units of {TEAMS[job.team]}")
        if job and self._has_taken_room_of_writer(machine):
            self._violate("room-taken", f"{container} got the room of the stopped database")
        if container.work == DATABASE:
            if len(self._running(DATABASE)) > 1:
                self._violate("two-writers", f"{container} started beside another writer")
            rows, restores = machine.engine.data[VOLUME].rows, self._work.restores
            if rows not in (self._rows, *restores.rows):
                self._violate("wrong-data", f"{container} found {len(rows)} of {len(self._rows)} rows")
            if not restores.is_under_way:
                restores.rows.clear()
            rows.append(container.task)
            self._rows = list(rows)
        if container.work == SCHEDULE:
            self._check_schedule()

    def _has_taken_room_of_writer(self, machine):
        last = self._started[DATABASE][-1] if self._started[DATABASE] else None
        return (
            last is not None
            and last.status == "exited"
            and last.cause == "signal"
            and self._machine_of[last.task] is machine
            and not (machine.is_drained or self._was_harmed(machine, last.ended_at - DECIDED_WITHIN_S))
            and last not in self._casualties
            and machine.free_cpu < SERVICE_CPU
        )

    def _has_finished(self, earlier, container):
        is_same = earlier.variables["SYNOD_TASK_INDEX"] == container.variables["SYNOD_TASK_INDEX"]
        return (
            is_same
            and earlier.cause == "exit"
            and not self._was_harmed(self._machine_of[earlier.task], earlier.started_at - DECIDED_WITHIN_S)
        )

    def _lost_at(self, machine):
        return max(self._contacts[machine].lost_at, machine.booted_at)

    def _check_schedule(self):
        due = trio.current_time() // PERIOD_S - self._work.scheduled.since // PERIOD_S
        runs = sum(
            run not in self._casualties and self._lost_at(self._machine_of[run.task]) < run.started_at
            for run in self._started[SCHEDULE]
        )
        if runs > due:
            self._violate("extra-run", f"{SCHEDULE} has run {runs} times, and was due {due:.0f} times")

    def _was_harmed(self, machine, since):
        return (
            machine.is_shutting_down or not machine.is_in_touch or self._contacts[machine].harmed_at > since
        )

    def _on_deletion(self, machine, asked_at):
        if (
            self._broken_at.get(machine, -inf) < asked_at
            and self._contacts[machine].away_s < RESTORED_WITHIN_S
            and not machine.is_broken
        ):
            self._violate(
                "broken-restore", f"a restore deleted the data and failed, though {machine.name} works"
            )

    def _is_following(self, balancer):
        return balancer.is_in_touch and self._contacts[balancer].heard_at > max(
            self._contacts[balancer].harmed_at, trio.current_time() - 2 * LOOK_S
        )

    def _on_request(self, balancer, container):
        if container:
            self._has_served.add(balancer)
            if container.work != FRONT:
                self._violate("wrong-target", f"{balancer.name} sent a request to {container}")
        elif balancer in self._has_served:
            self._has_served.remove(balancer)
            since = trio.current_time() - REPLACED_WITHIN_S
            hosts = (self._machine_of[task.task] for task in self._started[FRONT] if task.ended_at > since)
            if self._is_following(balancer) and not any(self._was_harmed(host, since) for host in hosts):
                self._violate("lost-request", f"{balancer.name} has no target")

    def _cpu_of(self, team):
        """A task that may have been given up with its machine does not count."""
        return sum(
            container.cpu
            for name, job in self._work.jobs.items()
            if job.team == team
            for container in self._running(name)
            if self._contacts[self._machine_of[container.task]].lost_at < container.started_at
        )

    def _on_end(self, machine, container):
        if container.cause == "fault":
            self._casualties.add(container)

    def _on_signal(self, machine, container):
        contact = self._contacts[machine]
        if container.work == DATABASE and not machine.is_shutting_down and self._is_wanted(container):
            # It is not even given up with its machine. An agent opens the repository once for each stop.
            if self._site.repository.opened_at <= self._writer_stopped_at:
                self._violate("needless-stop", f"{container} was stopped, but for no backup or restore")
            self._writer_stopped_at = trio.current_time()
        if machine.is_shutting_down or container.started_at <= contact.lost_at:
            self._casualties.add(container)
        elif job := self._work.jobs.get(container.work):
            if not job.is_unwanted and not (job.is_gang and self._may_have_lost_a_member(job, container)):
                self._violate("needless-stop", f"{container} was stopped, and nobody had asked for that")
        elif container.work == SCHEDULE:
            self._violate("needless-stop", f"{container} was stopped, and nobody had asked for that")
        elif is_good(container):
            for balancer in filter(self._is_following, self._site.balancers):
                if balancer.haproxy.is_using(container):
                    self._violate("lost-request", f"{container} was stopped while {balancer.name} used it")
            if container.work != DATABASE and self._is_wanted(container):
                self._violate("needless-stop", f"{container} was stopped, and nobody had asked for that")
            self._check_minimum(container, contact.heard_at - DECIDED_WITHIN_S)

    def _is_wanted(self, container):
        """Whether no release, scaling or drain can explain the stop of a service's task."""
        service = self._work.services[container.work]
        is_newest = container.variables["RELEASE"] == service.release
        if container.work == DATABASE:
            return service.is_settled or is_newest
        return service.is_settled or (is_newest and len(service.counts) == 1 and not self._work.has_drained)

    def _may_have_lost_a_member(self, job, container):
        """A member can be lost before any engine has seen it."""
        return self._casualties.intersection(self._started[container.work]) or any(
            machine.is_shutting_down or self._lost_at(machine) > job.submitted_at
            for machine in self._site.machines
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

    # -- what must happen in the end ----------------------------------------------------------

    def unmet(self):
        """Yield a rule and a description for each wish that could be met by now, and is not."""
        for name, service in self._work.services.items():
            running = self._running(name)
            if name == DATABASE and self._started[name]:
                last = self._started[name][-1]
                if not (home := self._machine_of[last.task]).takes_tasks:
                    is_restored = self._work.restores.is_under_way
                    if (
                        home.is_in_touch
                        and not is_restored
                        and last.cause == "signal"
                        and last not in self._casualties
                    ):
                        yield "no-way-back", f"{last} was stopped, and {home.name} starts no other"
                    continue
            reachable = [container for container in running if self._machine_of[container.task].can_report]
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
        is_recent = any(run.started_at > trio.current_time() - PERIOD_S for run in self._started[SCHEDULE])
        if self._work.scheduled and self._work.scheduled.is_enabled and not is_recent:
            yield "schedule-stuck", f"{SCHEDULE} does not run"
        for balancer in self._site.balancers:
            if balancer not in self._has_served:
                yield "service-stuck", f"{balancer.name} has no target"
