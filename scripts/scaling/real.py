"""Scale a real service behind HAProxy from 1 task to 6 and back, and time its reaction to the burst.

It runs a secure cluster of its own, and uses only ``synod`` commands. The exit code is 0 only if the count
rose within 15 seconds and no request failed.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from schedulers.scaling.samples import STARTING_S, WARM_UP_S
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.balancers import balancer_plan
from synod.local.state import LocalClusterError, free_ports
from tests.chaos.traffic import Load, Route, expose, wait_served, web_command

SERVICE, MOST = "web", 6
QUIET, EBB, BURST = 5, 30, 120
"""Requests a second. The first tasks are removed under ``EBB``."""
WORK_S, RESERVED = 0.002, 64
"""The CPU time of a request, and a task's CPU units: the burst takes about 400 % of one task's."""
TARGETS = {"cpu": "60", "requests": "20"}
SCALE_IN_AFTER_S = 15
REACTION_MAX_S = 15
STEP_S = 120


class Trial:
    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster, self.route = cluster, Route("127.0.0.1", free_ports(1)[0], SERVICE)

    def synod(self, verb: str, *words: str) -> Any:
        return json.loads(self.run("service", verb, SERVICE, "--json", *words))

    def run(self, *words: str) -> str:
        command = [*words, "--dir", str(self.cluster.folder)]
        done = subprocess.run(
            [sys.executable, "-m", "synod", *command],
            capture_output=True,
            text=True,
            timeout=STEP_S,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(done.stderr)
        return done.stdout

    def until(self, what: str, condition: Callable[[Any], object]) -> Any:
        deadline = time.monotonic() + STEP_S
        while not condition(shown := self.synod("show")):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{what}: not within {STEP_S} s; {shown['events'][0]['message']}")
            time.sleep(2)
        return shown

    def settle(self, count: int) -> Any:
        return self.until(
            f"{count} tasks", lambda it: len(it["tasks"]) == it["running"] == it["desired"] == count
        )

    def create(self) -> None:
        container = {
            "name": "main",
            "image": "none",
            "dockerLabels": {"io.synod.runtime": "process"},
            "cpu": RESERVED,
            "memory": 32,
            "command": web_command(SERVICE),
            "environment": [{"name": "WORK_S", "value": str(WORK_S)}],
            "portMappings": [{"containerPort": 80}],
        }
        described = [
            {"family": SERVICE, "containerDefinitions": [container]},
            {"serviceName": SERVICE, "taskDefinition": SERVICE, "desiredCount": 1},
        ]
        file = self.cluster.folder / "web.json"
        file.write_text(json.dumps(described), encoding="utf-8")
        self.run("apply", str(file))
        expose(self.cluster, SERVICE, self.route.port)
        wait_served([self.route])

    def autoscale(self, measure: str, minimum: int) -> None:
        self.synod("autoscale", "--off")
        bounds = ("--min", str(minimum), "--max", str(MOST), "--scale-in-after", str(SCALE_IN_AFTER_S))
        self.synod("autoscale", *bounds, f"--{measure}", TARGETS[measure])

    def burst(self, measure: str) -> bool:
        print(
            f"--{measure} {TARGETS[measure]}: from {QUIET} to {BURST} requests a second, and back", flush=True
        )
        self.autoscale(measure, 1)
        quiet = Load([self.route], QUIET)
        try:
            time.sleep(WARM_UP_S + STARTING_S if measure == "cpu" else 15)
            began_at, began, burst = time.time(), time.monotonic(), Load([self.route], BURST - QUIET)
            try:
                self.until(
                    f"{MOST} tasks serve", lambda _: len({it.answer for it in burst.outcomes} - {""}) >= MOST
                )
            finally:
                outcomes = burst.stop()
            ebb = Load([self.route], EBB - QUIET)
            try:
                self.until("a scale-in", lambda it: len(it["tasks"]) == it["desired"] < MOST)
            finally:
                ebb.stop()
            activities = self.settle(1)["scaling"]["activities"][::-1]
        finally:
            quiet.stop()
        _tell(activities, began_at)
        firsts = {
            it.answer: it.began - began for it in sorted(outcomes, key=lambda it: -it.began) if it.answer
        }
        reaction_s = next(it["at"] for it in activities if it["after"] > it["before"]) - began_at
        outcomes = [*outcomes, *ebb.outcomes, *quiet.outcomes]
        failed = sum(bool(it.failure) for it in outcomes)
        print(f"  reacted after {reaction_s:.1f} s; {MOST} tasks served after {max(firsts.values()):.1f} s")
        print(f"  {failed} of {len(outcomes)} requests failed", flush=True)
        return 0 < reaction_s <= REACTION_MAX_S and not failed

    def wake(self) -> bool:
        print("--cpu 60 --min 0: no requests, then some", flush=True)
        self.autoscale("cpu", 0)
        self.settle(0)
        began_at, began, load = time.time(), time.monotonic(), Load([self.route], 1)
        try:
            shown = self.until("an answer", lambda _: any(it.answer for it in load.outcomes))
        finally:
            outcomes = load.stop()
        _tell(shown["scaling"]["activities"][::-1], began_at)
        answered_s = min(it.ended for it in outcomes if it.answer) - began
        print(f"  the first answer came after {answered_s:.1f} s; until then the balancer refused requests")
        return bool(shown["scaling"]["activities"][0]["at"] - began_at <= REACTION_MAX_S)


def _tell(activities: Sequence[Any], began_at: float) -> None:
    for it in activities:
        print(f"  {it['at'] - began_at:+6.1f} s  {it['before']} to {it['after']}: {it['cause']}")


def main(arguments: Sequence[str] | None = None) -> int:
    argparse.ArgumentParser(prog="python -m scripts.scaling.real", description=__doc__).parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="synod-scaling-") as folder:
        cluster = LocalCluster.create(
            Path(folder) / "cluster",
            nodes=1,
            agents=2,
            schedulers=1,
            scheduler_args=("--healthy-after", "1"),
            tls="require",
        )
        try:
            cluster.set_extra(*balancer_plan(cluster.folder))
            cluster.start()
            cluster.start_api(free_ports(1)[0])
            cluster.wait_ready()
            cluster.wait_agents()
            wait_api(cluster, STEP_S)
            trial = Trial(cluster)
            trial.create()
            passed = [*map(trial.burst, TARGETS), trial.wake()]
        except (RuntimeError, LocalClusterError, subprocess.TimeoutExpired) as error:
            print(f"scaling: {error}", file=sys.stderr)
            return 1
        finally:
            cluster.stop()
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
