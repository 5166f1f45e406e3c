"""The checkers of what Synod reports: services' states and alarms, against what the engines run."""

from collections import Counter

import trio

from cluster.autoscaling import built_in
from cluster.status.health import State, service_health
from tests.agent.world import CLUSTER
from tests.sim.determinism import sleep
from tests.sim_cluster.work import SCHEDULE

REPORTED_WITHIN_S = 180
RELEASED_WITHIN_S = 600
LOOK_S = 20


class Reports:
    def __init__(self, site, work, violate):
        self._site, self._work, self._violate = site, work, violate
        self._misreported_s, self._unalarmed_s = Counter(), Counter()

    async def watch(self):
        while True:
            await sleep(LOOK_S)
            if self._site.has_majority:
                self._check_reports(LOOK_S)
                self._check_alarms(LOOK_S)
            else:
                self._unalarmed_s.clear()

    def unmet(self):
        for alarm in built_in.raised(self._site.feed.state):
            yield "false-alarm", f"{alarm} is still raised after all faults have ended"
        state = self._site.feed.state
        for name, service in self._work.services.items():
            health = service_health(state, state.service(CLUSTER, name), service.count)
            if health.state is not State.STEADY:
                yield "release-stuck", f"{name} is still called {health.state}: {health.reason}"

    def _running(self, name):
        containers = (container for machine in self._site.machines for container in machine.engine.running())
        return [container for container in containers if container.work == name]

    def _has_failed_run(self):
        """Only a scheduler ends a run."""
        schedule, site = self._work.scheduled, self._site
        engines = [machine.engine for machine in site.machines if machine.is_in_touch]
        runs = (run for engine in engines for run in engine.by_id.values() if run.work == SCHEDULE)
        is_scheduling = any(host.is_in_touch and not host.skew_s for host in site.schedulers)
        return schedule and schedule.is_enabled and is_scheduling and any(run.exit_code == 1 for run in runs)

    def _check_reports(self, elapsed_s):
        state = self._site.feed.state
        for name in self._work.services:
            view, running = state.service(CLUSTER, name), len(self._running(name))
            count = view.service.desired_count
            is_wrong = running < count and service_health(state, view, count).state is State.STEADY
            self._misreported_s[name] = self._misreported_s[name] + elapsed_s if is_wrong else 0
            if self._misreported_s[name] > REPORTED_WITHIN_S:
                self._violate("false-report", f"{name} is called steady with {running} of {count} tasks")

    def _check_alarms(self, elapsed_s):
        raised, now = built_in.raised(self._site.feed.state), trio.current_time()
        if raised and self._work.is_harmless and not self._site.counts["faults"]:
            self._violate("false-alarm", f"{raised[0]} is raised, and nothing is wrong")
        is_due = {
            f"synod:service/{CLUSTER}/{name}": not self._running(name)
            and now > service.released_at + RELEASED_WITHIN_S
            for name, service in self._work.services.items()
        }
        for machine in self._site.machines:
            is_due[f"synod:machine/{CLUSTER}/{machine.name}"] = (
                machine.is_disk_short or not machine.is_in_touch
            )
        is_due["synod:journal/quorum"] = len(self._site.nodes.nodes) == 2
        is_due[f"synod:schedule/{CLUSTER}/{SCHEDULE}"] = self._has_failed_run()
        for alarm in is_due:
            is_missing = is_due[alarm] and alarm not in raised
            self._unalarmed_s[alarm] = self._unalarmed_s[alarm] + elapsed_s if is_missing else 0
            if self._unalarmed_s[alarm] > REPORTED_WITHIN_S:
                self._violate("no-alarm", f"{alarm} is not raised")
