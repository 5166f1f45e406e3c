"""Containers that hand their output to the router of their task, by a real engine."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest
import trio

from agent.decide.model import LocalTask, Phase
from agent.decide.reconcile import needs_more
from agent.decide.volumes import Unfit
from agent.docker.firelens import remove_link, routed
from agent.host.task_inputs import Giver
from agent.task_hooks import HookRunner
from cluster.records import LogConfiguration
from tests.dockerd import Dockerd
from tests.support.agent.docker import host, of_task
from tests.support.agent.processes import local_task

OPTIONS = {"Name": "http", "Host": "logs.example"}


@pytest.fixture
def short() -> Iterator[Path]:
    """A folder whose path is short enough for a socket."""
    folder = Path(tempfile.mkdtemp(prefix="fire-", dir="/tmp"))
    yield folder
    shutil.rmtree(folder, ignore_errors=True)


def with_router(main: LocalTask, kind: str = "fluentbit", **options: str) -> LocalTask:
    own = main.container("main")
    router = replace(own, name="router", extra={"firelensConfiguration": {"type": kind, "options": options}})
    app = replace(own, log_configuration=LogConfiguration(log_driver="awsfirelens", options=OPTIONS))
    return of_task(main, container_definitions=(app, router))


def configured(local: LocalTask, folder: Path, name: str) -> dict[str, Any]:
    found: dict[str, Any] = routed({"HostConfig": {"Binds": []}}, local, local.container(name), folder)[
        "HostConfig"
    ]
    return found


def links_into(folder: Path) -> list[Path]:
    return [link for link in Path("/run").glob("synod-firelens-*") if link.resolve().is_relative_to(folder)]


@pytest.mark.parametrize("length", [1, 100])
async def test_output_reaches_the_router(docker: Dockerd, short: Path, length: int) -> None:
    folder = short / ("x" * length)
    folder.mkdir()
    async with host(docker, folder) as here:
        script = "cat /fluent-bit/etc/fluent-bit.conf 2>/dev/null; echo hello; sleep 600"
        local = with_router(here.task("sh", "-c", script))
        here.tasks[-1] = local
        runtime = here.agent()
        await runtime.start(local, "router")
        assert (await runtime.inspect(local.id, "router")).phase is Phase.RUNNING
        # This test listens where the router's program would.
        socket = trio.socket.socket(trio.socket.AF_UNIX)
        (short / "run").symlink_to(folder / "tasks" / local.id / ".firelens" / "socket")
        await socket.bind(str(short / "run" / "fluent.sock"))
        socket.listen()
        await runtime.start(local, "main")
        connection, _ = await socket.accept()
        said = b""
        while b"hello" not in said:
            said += await connection.recv(65536)
        assert f"main-firelens-{local.id}".encode() in said
        connection.close()
        socket.close()
        for name in ("main", "router"):
            await runtime.signal(local.id, name, kill=True)
            while (state := await runtime.inspect(local.id, name)).phase is Phase.RUNNING:
                await runtime.changed(local.id, name, state)
        await runtime.remove(local)
        assert not links_into(folder)


@pytest.mark.system
def test_only_links_into_deleted_directories_are_collected(tmp_path: Path) -> None:
    local = with_router(local_task("x", image="i"))
    deleted, kept, new = folders = [tmp_path / (letter * 100) for letter in "abc"]
    for folder in (deleted, kept, kept):
        configured(local, folder, "main")
    shutil.rmtree(deleted)
    configured(local, new, "main")
    assert [len(links_into(folder)) for folder in folders] == [0, 1, 1]
    for folder in folders:
        remove_link(folder)


def test_a_router_is_told_where_each_container_wants_its_output(tmp_path: Path) -> None:
    local = with_router(local_task("x", image="i"))
    assert configured(local, tmp_path, "router")["Binds"][1].endswith(":/fluent-bit/etc/fluent-bit.conf:ro")
    written = (tmp_path / "router.conf").read_text()
    output = f"[OUTPUT]\n    Name http\n    Host logs.example\n    Match main-firelens-{local.id}\n"
    assert written.endswith(output) and "Record ecs_task_definition" in written
    local = with_router(local_task("x", image="i"), "fluentd", **{"enable-ecs-log-metadata": "false"})
    configured(local, tmp_path, "router")
    written = (tmp_path / "router.conf").read_text()
    assert f"<match main-firelens-{local.id}>" in written and "record_transformer" not in written


async def test_a_router_includes_its_configuration_from_a_bucket(tmp_path: Path) -> None:
    (tmp_path / "more.conf").write_text("[FILTER]\n")
    options = {"config-file-type": "s3", "config-file-value": "arn:aws:s3:::settings/more.conf"}
    local = with_router(local_task("x", image="i"), **options)
    assert needs_more(local)
    giver = Giver(cast("Any", None), "default", "i-1", {"settings": str(tmp_path)}, HookRunner(()))
    binds = configured(replace(local, given=await giver.given(local)), tmp_path, "router")["Binds"]
    assert f"{tmp_path}/external.conf:/fluent-bit/etc/external.conf:ro" in binds
    assert (tmp_path / "external.conf").read_text() == "[FILTER]\n"
    assert "@INCLUDE /fluent-bit/etc/external.conf\n" in (tmp_path / "router.conf").read_text()


def test_what_cannot_be_routed_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    local = with_router(local_task("x", image="i"))
    alone = of_task(local, container_definitions=(local.container("main"),))
    with pytest.raises(Unfit, match="needs a container with a firelensConfiguration"):
        configured(alone, tmp_path, "main")
    monkeypatch.setattr(os, "geteuid", lambda: 54_321)  # a user without a runtime directory
    with pytest.raises(Unfit, match="too long for a socket, and no link can be created in /run/user/54321"):
        configured(local, tmp_path / ("x" * 100), "main")
    with pytest.raises(Unfit, match="neither fluentd nor fluentbit"):
        configured(with_router(local_task("x", image="i"), "syslog"), tmp_path, "router")
    logs = LogConfiguration(log_driver="awsfirelens", options={"Name": "x\n[OUTPUT]"})
    sneaky = replace(local.container("main"), log_configuration=logs)
    with pytest.raises(Unfit, match="contains a line break"):
        configured(
            of_task(local, container_definitions=(sneaky, local.container("router"))), tmp_path, "router"
        )
