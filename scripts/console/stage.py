"""A local cluster, and a browser to look at it."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, sync_playwright

from synod.cli.api_client import api_client, api_target, local_url
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports

DEADLINE_S = 120.0
FLAGS = (
    *("--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"),
    *("--disable-background-networking", "--disable-component-update", "--disable-lcd-text"),
)


@contextmanager
def chromium() -> Iterator[Browser]:
    """Start the machine's own Chromium: the one that CHROMIUM names, else the lightest on the PATH."""
    lightest = shutil.which("chromium-headless-shell") or "chromium"
    program = shutil.which(os.environ.get("CHROMIUM", lightest))
    if program is None:
        raise RuntimeError("chromium is not on the PATH: install it, or set CHROMIUM")
    with (
        sync_playwright() as driver,
        closing(driver.chromium.launch(executable_path=program, args=FLAGS)) as browser,
    ):
        yield browser


class Stage:
    """A running cluster, with boto3's client of its API."""

    def __init__(self, cluster: LocalCluster, ecs: Any) -> None:
        self.cluster = cluster
        self.ecs = ecs
        self.url = f"{cluster.scheme}://{cluster.api_endpoint}/console/"

    def synod(self, *words: str, **variables: str) -> str:
        """Run a command on the cluster, with a home of its own; return what it prints."""
        folder = str(self.cluster.folder)
        env = {"PATH": os.environ["PATH"], "HOME": folder, "SYNOD_DIR": folder, **variables}
        command = [sys.executable, "-m", "synod", *words]
        done = subprocess.run(
            command, env=env, capture_output=True, text=True, timeout=DEADLINE_S, check=False
        )
        if done.returncode:
            raise RuntimeError(f"synod {' '.join(words)}: {done.stdout}{done.stderr}")
        return done.stdout

    def define(self, family: str, script: str = "exec sleep 900", **container: Any) -> None:
        usual = {
            "name": "main",
            "image": "busybox",
            "dockerLabels": {"io.synod.runtime": "process"},
            "cpu": 128,
            "memory": 64,
            "command": ["sh", "-c", script],
        }
        self.ecs.register_task_definition(family=family, containerDefinitions=[{**usual, **container}])

    def serve(self, name: str, count: int, **more: Any) -> None:
        self.ecs.create_service(serviceName=name, taskDefinition=name, desiredCount=count, **more)


@contextmanager
def staged(folder: Path, *, tls: str = "local", nodes: int = 3, schedulers: int = 1) -> Iterator[Stage]:
    """Run nodes, schedulers and the API; agents are the caller's to start."""
    cluster = LocalCluster.create(
        folder,
        nodes=nodes,
        schedulers=schedulers,
        scheduler_args=("--healthy-after", "0.5"),
        agent_args=("--task-subnet", "off"),
        tls=tls,
    )
    try:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        cluster.start_api(*free_ports(1))
        wait_api(cluster, DEADLINE_S)
        with api_client("ecs", api_target(local_url(folder), folder, None, None, DEADLINE_S)) as ecs:
            ecs.create_cluster()
            yield Stage(cluster, ecs)
    finally:
        cluster.stop(patience_s=5)
