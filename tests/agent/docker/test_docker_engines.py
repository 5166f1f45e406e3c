"""Engines unlike the tests' own: with systemd's cgroup driver, a newer API, or no live-restore."""

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

from agent.docker import spec
from agent.docker.api import DockerApi, DockerRefused
from agent.host.folder import AgentFolder
from agent.options import AgentOptions, RuntimeKind
from agent.runtimes import open_runtimes
from journal.program.logs import get_logger
from tests.support.agent.docker import of_task
from tests.support.agent.processes import local_task

VERSION = {"Version": "28.5.0", "ApiVersion": "1.51", "MinAPIVersion": "1.24"}


@asynccontextmanager
async def engine(socket: Path, answer: dict[str, Any]) -> AsyncIterator[None]:
    """Serve an engine that has one answer to everything."""
    body = json.dumps(VERSION | answer).encode() + b"\n"

    async def respond(stream: trio.SocketStream) -> None:
        request = b""
        while b"\r\n\r\n" not in request:
            request += await stream.receive_some()
        head = f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
        await stream.send_all(head.encode() + body)

    with trio.socket.socket(trio.socket.AF_UNIX) as listening:
        await listening.bind(str(socket))
        listening.listen()
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_listeners, respond, [trio.SocketListener(listening)])
            yield
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("task_cpu", "each_cpu", "shares"),
    [
        (1024, (0,), [1024]),
        (1024, (256, 0, 0), [256, 384, 384]),
        (1024, (100, 300), [256, 768]),
        (1024, (1024, 0), [1024, 2]),
        (128, (256,), [256]),  # overridden
        (None, (100, 0), [100, 2]),
    ],
)
def test_without_a_group_containers_weigh_what_their_task_claimed(
    task_cpu: int | None, each_cpu: tuple[int, ...], shares: list[int]
) -> None:
    local = local_task("x", image="i")
    containers = tuple(replace(local.containers[0], name=f"c{n}", cpu=cpu) for n, cpu in enumerate(each_cpu))
    local = of_task(local, cpu=task_cpu, container_definitions=containers)
    for parent, expected in (("", shares), ("/synod/i/t1", [max(cpu, 2) for cpu in each_cpu])):
        configs = [spec.create_config(local, each, instance="i", cgroup_parent=parent) for each in containers]
        assert [config["HostConfig"]["CpuShares"] for config in configs] == expected


async def test_a_pull_fails_by_error_detail_alone(tmp_path: Path) -> None:
    async with engine(tmp_path / "s", {"errorDetail": {"message": "no space left"}}):
        api = DockerApi(tmp_path / "s")
        with pytest.raises(DockerRefused, match="no space left"):
            await api.pull("image", "1")
        await api.aclose()


@pytest.mark.parametrize("is_on", [False, True])
async def test_an_engine_without_live_restore_is_warned_of(tmp_path: Path, is_on: bool) -> None:
    info = {"CgroupDriver": "systemd", "NCPU": 1, "MemTotal": 1 << 30, "LiveRestoreEnabled": is_on}
    options = AgentOptions(
        endpoints=(),
        folder=tmp_path,
        runtime=RuntimeKind.DOCKER,
        docker_socket=tmp_path / "s",
        cgroup_parent="",
    )
    async with engine(tmp_path / "s", info), AsyncExitStack() as stack:
        folder = AgentFolder.open(tmp_path, "default", "i", "docker")
        stack.callback(folder.close)
        with capture_logs() as logs:
            await open_runtimes(options, folder, stack, get_logger(), {}, None)
    assert ("docker.no_live_restore" in [each["event"] for each in logs]) is not is_on
