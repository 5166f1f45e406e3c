"""The last phase of ``tests.chaos.control``: one Docker engine hangs and one dies, while their agents run.

A failed engine reports nothing, so Synod's records can be consistent and yet wrong. The checks therefore
read the kernel's process list. This phase uses its own cluster, because the main run's checkers would
need exceptions for tasks that crash or vanish. It requires root and the sandbox (``network.enclosed``).
"""

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from synod.chaos.network import ChaosUnsupported, output
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.chaos.dockerd import BUSYBOX, IMAGE, Dockerd
from tests.chaos.invariants import WEB, Broken, shown, steady
from tests.support import aws

TASKS, TASK_MIB = 2, 64
"""The service's task count, and each task's memory. Together they fill one machine, so a new deployment's
tasks start on the second machine."""
GOOD = ["sleep", "100000"]
BAD = ["sleep", "10"]
HEALTHY_AFTER_S = 15.0
GRACE_S = 10.0
HANG_S = 60.0
"""How long the Docker engine is paused: long enough for the agent's calls to it to time out."""
STEADY_S_MAX = 25.0
"""How long Synod may go on reporting a service as steady after its containers died. The agent alone waits 10
s for its Docker engine."""
REPLACED_S_MAX = 70.0
"""The deadline for replacing a dead engine's tasks: the agent's 10 s wait for its engine, three scheduler
grace periods, and time to start containers."""
WATCH_S = 15.0
"""The time to watch for containers that a recovered engine or its agent might wrongly restart."""
WAIT_S_MAX = 120.0
POLL_INTERVAL_S = 0.5


def obstacle() -> str:
    """Return why the Docker faults cannot run on this machine even as root, or an empty string."""
    return "" if shutil.which("dockerd") and BUSYBOX.exists() else "they need docker.io and busybox-static"


def run(folder: Path, tell: Callable[[str], None], tls: str) -> None:
    """Hang one Docker engine and kill another under a service; log to ``folder``. Raises ``Broken``."""
    output("mount", "-t", "tmpfs", "none", "/run")  # or dockerd would use the machine's containerd
    output("ip", "link", "set", "lo", "up")
    with ExitStack() as stack:
        first, second = (stack.enter_context(_engine(folder / f"engine-{number}")) for number in (1, 2))
        cluster = LocalCluster.create(
            folder / "cluster",
            nodes=1,
            tls=tls,
            schedulers=1,
            scheduler_args=("--healthy-after", f"{HEALTHY_AFTER_S:g}", "--grace", f"{GRACE_S:g}"),
            agent_args=("--pull", "prefer-cached"),
            agent_size=(1024, TASKS * TASK_MIB),
        )
        stack.callback(cluster.stop, tasks=False)
        cluster.start()
        cluster.wait_ready(WAIT_S_MAX)
        cluster.start_api(free_ports(1)[0])
        wait_api(cluster, WAIT_S_MAX)
        steps = _Scenario(cluster, first, second, tell)
        steps.start_service()
        steps.hang_under_bad_release()
        steps.kill_under_good_tasks()
        steps.recover()


class _Scenario:
    """The steps of the Docker fault test. Its one service starts on the first of two engines."""

    def __init__(
        self, cluster: LocalCluster, first: Dockerd, second: Dockerd, tell: Callable[[str], None]
    ) -> None:
        self._cluster, self._first, self._second, self._tell = cluster, first, second, tell
        self._ecs = aws.client(cluster)

    def start_service(self) -> None:
        self._start_agent(1, self._first)
        self._ecs.create_service(
            serviceName=WEB,
            taskDefinition=self._define(GOOD),
            desiredCount=TASKS,
            deploymentConfiguration={
                "minimumHealthyPercent": 100,
                "deploymentCircuitBreaker": {"enable": True, "rollback": True},
            },
        )
        self._wait("the service is not steady", self._is_settled)
        self._start_agent(2, self._second)

    def hang_under_bad_release(self) -> None:
        good, release = _running(GOOD, self._first), self._define(BAD)

        def check() -> None:
            if stopped := good - _running(GOOD, self._first):
                raise Broken(f"{len(stopped)} of {TASKS} good tasks were stopped for a bad release")
            for deployment in self._service()["deployments"]:
                if deployment["taskDefinition"] == release and deployment["rolloutState"] == "COMPLETED":
                    raise Broken("a release that never was healthy is COMPLETED")

        self._ecs.update_service(service=WEB, taskDefinition=release)
        self._wait("the release has not started", lambda: self._service()["runningCount"] == 2 * TASKS, check)
        with self._second.paused():
            if len(_running(BAD, self._second)) != TASKS:
                raise ChaosUnsupported("the bad release exited before its engine hung: is the machine busy?")
            self._tell(f"hang Docker for {HANG_S:g} s under a bad release")
            for _ in _polls(HANG_S):
                check()
        self._wait("the bad release is not rolled back", self._is_settled, check)
        self._tell("the bad release is rolled back, and no good task was stopped")

    def kill_under_good_tasks(self) -> None:
        self._tell("kill Docker with its containers")
        tasks = _running(GOOD, self._first)
        self._first.kill()
        _, survivors = psutil.wait_procs(tasks, WAIT_S_MAX)
        assert not survivors, "without their shims, they would run and not be counted"
        steady_s = 0.0
        for dead_s in _polls(REPLACED_S_MAX):
            is_reported_steady = self._is_reported_steady()
            count = len(_running(GOOD, self._second))
            if count >= TASKS:
                self._tell(
                    f"its tasks run elsewhere after {dead_s:.0f} s; reported steady for {steady_s:.0f} s"
                )
                return
            steady_s = dead_s if is_reported_steady else steady_s
            if steady_s > STEADY_S_MAX:
                raise Broken(f"steady with {count} of {TASKS} containers, {dead_s:.0f} s after Docker died")
        raise Broken(f"tasks are not replaced {REPLACED_S_MAX:g} s after Docker died")

    def recover(self) -> None:
        def check() -> None:
            if (count := len(_running(GOOD, self._first, self._second))) != TASKS:
                raise Broken(f"{count} containers run after Docker has returned, and {TASKS} are desired")

        self._first.start()
        self._wait("a machine is not ready", self._are_machines_ready, check)
        self._wait("the service is not steady again", self._is_settled, check)
        for _ in _polls(WATCH_S):
            check()
        self._tell(f"Docker is back, and exactly {TASKS} containers run")

    def _start_agent(self, number: int, engine: Dockerd) -> None:
        self._cluster.start_agent(number, docker_socket=str(engine.socket))
        self._cluster.wait_agents(WAIT_S_MAX)

    def _define(self, command: list[str]) -> str:
        container = {"name": "main", "image": IMAGE, "memory": TASK_MIB, "command": command, "stopTimeout": 1}
        response = self._ecs.register_task_definition(
            family=WEB, networkMode="none", containerDefinitions=[container]
        )
        return str(response["taskDefinition"]["taskDefinitionArn"])

    def _service(self) -> Any:
        return self._ecs.describe_services(services=[WEB])["services"][0]

    def _listed(self, kind: str) -> Any:
        """Return the rows that ``synod KIND list`` shows to an operator."""
        words = [kind, "list", "--json", "--dir", str(self._cluster.folder)]
        return json.loads(output(sys.executable, "-m", "synod", *words))[f"{kind}s"]

    def _is_reported_steady(self) -> bool:
        return any(row["health"] == "steady" for row in self._listed("service"))

    def _are_machines_ready(self) -> bool:
        return all(row["agent_connected"] and not row["agent_not_ready"] for row in self._listed("instance"))

    def _is_settled(self) -> bool:
        """Return whether the service is steady, with all ``GOOD`` containers running and no ``BAD`` ones."""
        counts = [len(_running(command, self._first, self._second)) for command in (GOOD, BAD)]
        return counts == [TASKS, 0] and steady(self._service()) and self._is_reported_steady()

    def _wait(
        self, failure: str, is_done: Callable[[], bool], check: Callable[[], None] = lambda: None
    ) -> None:
        for _ in _polls(WAIT_S_MAX):
            was_done = is_done()
            check()
            if was_done:
                return
        raise Broken(f"with Docker, {failure} after {WAIT_S_MAX:g} s: {shown(self._service())}")


@contextmanager
def _engine(folder: Path) -> Iterator[Dockerd]:
    """Run an engine with its data in ``folder``. Sockets go under ``/run``, as their paths must be short."""
    engine = Dockerd(Path("/run", folder.name), bridge="none")
    engine.options += ("--live-restore=false", "--data-root", str(folder))
    engine.folder.mkdir()
    folder.mkdir(parents=True)
    (engine.folder / "dockerd.log").symlink_to(folder.with_suffix(".log"))
    with ExitStack() as stack:
        # An engine that was killed leaves its data mounted.
        stack.callback(subprocess.run, ["umount", str(folder)], capture_output=True, check=False)
        stack.callback(engine.stop)
        try:
            engine.start()
        except RuntimeError as error:
            raise ChaosUnsupported(str(error)) from error
        engine.import_image()
        try:
            yield engine
        finally:  # otherwise its containers' cgroups would outlive the sandbox
            if not engine.is_started:
                engine.start()
            engine.remove_containers()


def _running(command: list[str], *engines: Dockerd) -> set[psutil.Process]:
    processes = set()
    for engine in engines:
        for process in engine.processes():
            with suppress(psutil.NoSuchProcess):
                if process.cmdline() == command:
                    processes.add(process)
    return processes


def _polls(seconds: float) -> Iterator[float]:
    """Yield the elapsed time once per poll interval, for ``seconds``."""
    began = time.monotonic()
    while (passed_s := time.monotonic() - began) < seconds:
        yield passed_s
        time.sleep(POLL_INTERVAL_S)
