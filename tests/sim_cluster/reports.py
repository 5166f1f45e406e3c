"""The checkers of what Synod reports: services' states and alarms, against what the engines run."""

from collections import defaultdict

import trio

from cluster.alarms import built_in
from cluster.status.health import State, running_count, service_health
from cluster.status.volume_rows import volume_rows
from synod.testing.sim.determinism import sleep
from tests.agent.world import CLUSTER
from tests.sim_cluster.work import DATABASE, SCHEDULE, VOLUME

REPORTED_WITHIN_S = 180
"""Of what has happened on a machine."""
KNOWN_ALARM_S = 60
"""From when the journal knows that a service is down, or has been back for ``RECONNECT_S``."""
RECONNECT_S = 30
RELEASED_WITHIN_S, CRASHED_S = 600, 1_900
LOOK_S = 10


class Reports:
    def __init__(self, site, work, violate):
        self._site, self._work, self._violate = site, work, violate
        self._since = {}
        """By rule and subject, since when it would have been violated but for its bound."""
        self._away_at, self._crashes = 0, defaultdict(list)
        site.observers.append(self._observe)

    async def watch(self):
        while True:
            await sleep(LOOK_S)
            if self._site.has_majority:
                self._check_reports()
                self._check_alarms()
            else:
                self._away_at = trio.current_time()
                # A report may be as old as the outage is long, but its bound does not begin again.
                self._since = {
                    key: at + LOOK_S for key, at in self._since.items() if key[0] == "false-report"
                }

    def _forbid(self, rule, what, is_so, within_s=REPORTED_WITHIN_S):
        """Violate the rule if ``what`` lasts."""
        if not is_so:
            self._since.pop((rule, what), None)
        elif trio.current_time() > self._since.setdefault((rule, what), trio.current_time()) + within_s:
            self._violate(rule, what)

    def unmet(self):
        for alarm in built_in.raised(self._site.feed.state):
            if not self._has_kept_crashing(alarm.rpartition("/")[2]):
                yield "false-alarm", f"{alarm} is still raised after all faults have ended"
        state = self._site.feed.state
        for name, service in self._work.services.items():
            health = service_health(state, state.service(CLUSTER, name), service.count)
            if health.state is not State.STEADY:
                yield "release-stuck", f"{name} is still called {health.state}: {health.reason}"

    def _has_kept_crashing(self, name):
        """That alarm lasts for half an hour after the last crash."""
        crashes, service = self._crashes[name], self._work.services.get(name)
        return service and len(crashes) > 2 * service.count and trio.current_time() < crashes[-1] + CRASHED_S

    def _observe(self, _machine, event, container):
        if event == "end" and container.cause != "signal":
            self._crashes[container.work].append(trio.current_time())

    def _running(self, name):
        containers = (container for machine in self._site.machines for container in machine.engine.running())
        return [container for container in containers if container.work == name]

    def _has_failed_run(self):
        """Only a scheduler ends a run."""
        schedule, site = self._work.scheduled, self._site
        engines = [machine.engine for machine in site.machines if machine.is_in_touch]
        runs = (run for engine in engines for run in engine.by_id.values() if run.work == SCHEDULE)
        return (
            schedule
            and schedule.is_enabled
            and site.is_scheduling
            and any(run.exit_code == 1 for run in runs)
        )

    def _check_reports(self):
        state = self._site.feed.state
        for name in self._work.services:
            view, running = state.service(CLUSTER, name), len(self._running(name))
            count = view.service.desired_count
            is_wrong = running < count and service_health(state, view, count).state is State.STEADY
            self._forbid("false-report", f"{name} lacks tasks, and is called steady", is_wrong)
            self._forbid(
                "false-report", f"{name} is said to run more tasks", running < running_count(state, view)
            )
        self._forbid(
            "unexplained", f"{DATABASE} waits for its machine, and nothing says so", self._waits_silently()
        )

    def _waits_silently(self):
        homes = [machine for machine in self._site.machines if VOLUME in machine.engine.data]
        if not homes or self._running(DATABASE) or any(home.is_in_touch for home in homes):
            return False
        return not any(
            "is on instance" in row.reason or row.state == "missing"
            for row in volume_rows(self._site.feed.state, CLUSTER)
        )

    def _check_alarms(self):
        site, state, now = self._site, self._site.feed.state, trio.current_time()
        raised = list(built_in.raised(state))
        if raised and self._work.is_harmless and not site.counts["faults"]:
            self._violate("false-alarm", f"{raised[0]} is raised, and nothing is wrong")
        is_due = {
            "synod:journal/quorum": len(site.nodes.nodes) == 2,
            f"synod:schedule/{CLUSTER}/{SCHEDULE}": self._has_failed_run(),
        }
        for name, service in self._work.services.items():
            alarm, is_down = f"synod:service/{CLUSTER}/{name}", not self._running(name)
            is_due[alarm] = is_down and (service.is_settled or now > service.changed_at + RELEASED_WITHIN_S)
            is_known = is_down and not running_count(state, state.service(CLUSTER, name))
            if name != DATABASE:  # its backups stop it for a while
                is_late = is_known and service.is_settled and now > self._away_at + RECONNECT_S
                self._forbid("no-alarm", f"{alarm} is late", is_late and alarm not in raised, KNOWN_ALARM_S)
        for machine in site.machines:
            alarm = f"synod:machine/{CLUSTER}/{machine.name}"
            is_due[alarm] = machine.is_disk_short or not machine.is_in_touch
            is_due[f"{alarm}/disk"] = machine.is_disk_short and machine.is_in_touch
            self._forbid("false-alarm", f"{alarm} stays raised", alarm in raised and not is_due[alarm])
        for alarm in is_due:
            self._forbid("no-alarm", f"{alarm} is not raised", is_due[alarm] and alarm not in raised)
