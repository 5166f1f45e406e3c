"""An agent of an earlier release that gets a sandboxed task does not run it."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from cluster.containers.sandbox import MARK, sandboxed
from cluster.records import ContainerDefinition, TaskDefinition
from tests.dockerd import IMAGE
from tests.released.conftest import FIRST, SECOND, shared

START = """
import json, sys, time, structlog, trio
from pathlib import Path
from agent.docker import DockerRuntime, Pull
from agent.process import ProcessRuntime
from cluster.records import Task, TaskDefinition

module = sys.modules[DockerRuntime.__module__]  # the releases have these in different places
DockerApi, LocalTask = module.DockerApi, module.LocalTask

async def main(definition, folder, socket):
    task = Task(task_definition="f:1", cpu=1, memory=1)
    definition = TaskDefinition.from_map(json.loads(definition))
    local = LocalTask(id="old", task=task, revision=1, definition=definition)
    options = {"wall": time.time, "log": structlog.get_logger(), "pull": Pull.PREFER_CACHED}
    at_docker = DockerRuntime(DockerApi(Path(socket)), Path(folder, "docker"), "i", **options)
    for runtime in ProcessRuntime(Path(folder)), at_docker:
        await runtime.start(local, "main")
        state = await runtime.inspect("old", "main")
        print(state.failed_to_start, state.reason)

trio.run(main, *sys.argv[1:])
"""


@pytest.mark.parametrize("release", [FIRST, SECOND])
def test_neither_runtime_starts_it(release, docker, tmp_path, tmp_path_factory):
    container = ContainerDefinition(name="main", image=IMAGE, command=("true",))
    definition = sandboxed(TaskDefinition(family="f", revision=1, container_definitions=(container,)))
    command = [sys.executable, "-c", START, json.dumps(definition.to_map()), tmp_path, docker.socket]
    source = shared(release, tmp_path_factory).source()
    done = subprocess.run(command, cwd=source, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    process, container = done.stdout.splitlines()
    assert process.startswith("True") and "read-only root" in process
    assert container.startswith("True") and MARK in container
