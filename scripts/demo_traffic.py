"""The third part of ``make demo``: a service behind HAProxy, under load, while the cluster changes."""

import time
from collections.abc import Callable

import trio
from rich.table import Table

from scripts.demo_service import STABLE_S, TASKS, ServicePart, kill_all
from synod.local.balancers import balancer_plan
from synod.local.state import LocalClusterError, free_ports
from tests.chaos.invariants import shown, steady
from tests.chaos.traffic import Load, Outcome, Route, expose, web_command

SERVICE = "shop"
RATE = 200
AFTER_S = 1.0
"""How long the load goes on after each change."""


class TrafficPart:
    """It goes on with the agents, the schedulers and the API of the part ``before``."""

    def __init__(self, before: ServicePart) -> None:
        self.cluster, self.ecs = before.cluster, before.ecs
        self.console, self.say, self.note = before.console, before.say, before.note
        self.loss = (0.0, 0.0)
        """From when to when the lost instance's tasks were being killed."""

    async def run(self) -> None:
        try:
            self.cluster.set_extra(*balancer_plan(self.cluster.folder))
        except LocalClusterError as error:
            self.note("traffic through a load balancer", f"not shown: {error}", None)
            return
        await trio.to_thread.run_sync(self._run)

    def _run(self) -> None:
        port, other = free_ports(2)
        self.say(f"a balancer starts; `synod expose {SERVICE} --port {port}`; {TASKS} tasks")
        self.cluster.start_extras()
        self.ecs.create_service(serviceName=SERVICE, taskDefinition=self._define(1), desiredCount=TASKS)
        expose(self.cluster, SERVICE, port)
        self._settle()
        steps: dict[str, Callable[[], None]] = {
            "an update to version 2": lambda: self._update(2),
            "an update to version 3": lambda: self._update(3),
            "an instance is lost": self._lose,
            "an instance is drained": self._drain,
            "HAProxy is reloaded for a new port": lambda: expose(self.cluster, SERVICE, other),
        }
        spans = {}
        began, load = time.monotonic(), Load([Route("127.0.0.1", port, SERVICE)], RATE)
        try:
            for what, step in steps.items():
                self.say(f"under {RATE} requests per second: {what}")
                step()
                time.sleep(AFTER_S)
                spans[what] = (began, began := time.monotonic())
        finally:
            outcomes = load.stop()
        self._judge([one for one in outcomes if one.began < began], spans)

    def _define(self, version: int) -> str:
        container = {
            "name": "main",
            "image": "none",
            "dockerLabels": {"io.synod.runtime": "process"},
            "cpu": 64,
            "memory": 32,
            "command": web_command(SERVICE, f"v{version}"),
            "portMappings": [{"containerPort": 80}],
        }
        self.ecs.register_task_definition(family=SERVICE, containerDefinitions=[container])
        return SERVICE

    def _update(self, version: int) -> None:
        self.ecs.update_service(service=SERVICE, taskDefinition=self._define(version))
        self._settle()

    def _lose(self) -> None:
        victim = self._instances()[0]
        agent = next(number for number in self.cluster.agents if self.cluster.instance_of(number) == victim)
        self.cluster.kill_agent(agent)
        tasks, began = self.cluster.tasks_of(agent), time.monotonic()
        kill_all(tasks)
        self.loss = (began, time.monotonic())
        self._settle(without=victim)

    def _drain(self) -> None:
        instance = self._instances()[0]
        self.ecs.update_container_instances_state(containerInstances=[instance], status="DRAINING")
        self._settle(without=instance)

    def _instances(self) -> list[str]:
        arns = self.ecs.list_tasks(serviceName=SERVICE)["taskArns"]
        tasks = self.ecs.describe_tasks(tasks=arns)["tasks"] if arns else []
        return [task["containerInstanceArn"].rpartition("/")[2] for task in tasks]

    def _settle(self, without: str = "") -> None:
        deadline = time.monotonic() + STABLE_S
        while True:
            trio.from_thread.check_cancelled()
            has_left = without not in self._instances()
            [service] = self.ecs.describe_services(services=[SERVICE])["services"]
            if has_left and steady(service):
                return
            if time.monotonic() > deadline:
                raise RuntimeError(f"not stable: {shown(service)}")
            time.sleep(0.2)

    def _judge(self, outcomes: list[Outcome], spans: dict[str, tuple[float, float]]) -> None:
        table = Table("event", "duration", "requests", "failed", "slowest", "served by")
        for what, (began, ended) in spans.items():
            during = [one for one in outcomes if began <= one.began < ended]
            table.add_row(
                what,
                f"{ended - began:.1f} s",
                str(len(during)),
                str(sum(bool(one.failure) for one in during)),
                f"{1000 * max((one.ended - one.began for one in during), default=0):.0f} ms",
                ", ".join(sorted({one.answer.split()[1] for one in during if one.answer})),
            )
        self.console.print(table)
        failed = [one for one in outcomes if one.failure or one.is_misrouted]
        in_flight = [
            one for one in failed if one.failure and one.began <= self.loss[1] and one.ended >= self.loss[0]
        ]
        self.note(
            "no request failed, except those in flight on the lost instance",
            f"{len(failed)} of {len(outcomes)} failed, {len(in_flight)} of them in flight at the loss",
            bool(outcomes) and failed == in_flight,
        )
