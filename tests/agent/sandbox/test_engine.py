"""What is particular to sandboxes in Docker."""

import pytest
import trio

from agent.docker.sandbox import UNGUARDED, lacks
from agent.docker.spec import container_name
from tests.dockerd import IMAGE, image_tar
from tests.support.agent.sandboxes import at_engine
from tests.support.waiting import eventually

ABLE = {"MemoryLimit": True, "PidsLimit": True, "SecurityOptions": ["name=seccomp,profile=default"]}


@pytest.fixture
async def containers(docker, tmp_path):
    async with at_engine(docker, tmp_path, "docker") as boxes:
        yield boxes


@pytest.mark.parametrize(
    ("info", "why"),
    [
        ({"PidsLimit": False}, "cannot limit processes"),
        ({"MemoryLimit": False}, "cannot limit memory"),
        ({"SecurityOptions": ["name=seccomp,profile=unconfined"]}, "has no seccomp profile"),
        ({"SecurityOptions": ["name=seccomp", "name=userns"]}, "maps user ids"),
    ],
)
def test_an_engine_that_cannot_provide_one_says_why(info, why):
    assert lacks(ABLE) is None
    assert why in lacks(ABLE | info)


async def test_an_image_gets_neither_its_user_nor_its_volumes(containers):
    changes = ["VOLUME /var/data", "USER root"]
    params = {"fromSrc": "-", "repo": "synod-greedy", "tag": "1", "changes": changes}
    await containers.api._send("POST", "/images/create", params=params, content=image_tar())
    script = "id -u; grep -c '/var/data tmpfs ro' /proc/mounts"
    _, output = await containers.run(script, container={"image": "synod-greedy:1"})
    found = await containers.api.inspect(container_name(containers.tasks[0].id, "main"))
    await containers.clear()
    await containers.api.remove_image("synod-greedy:1")
    assert output.split()[0] != "0" and output.split()[1] == "1"
    assert not [mount for mount in found["Mounts"] if mount["Type"] == "volume"]


async def test_a_container_without_its_guard_is_killed_and_says_why(containers):
    local = await containers.start("sleep 1000", container={"image": IMAGE})
    for guard in containers.guards():
        guard.kill()
    await eventually(lambda: not containers.guards())
    assert (await containers.ended(local)).reason == UNGUARDED


async def test_limits_hold_after_a_restart_of_the_engine(containers, docker):
    local = await containers.start("trap yes TERM; echo ready; sleep 1000 & wait", output=100)
    await containers.until_said(local, "ready")
    await trio.to_thread.run_sync(docker.stop)
    await trio.to_thread.run_sync(docker.start)
    await containers.runtime.signal(local.id, "main", kill=False)
    assert "output limit" in (await containers.ended(local)).reason


async def test_nothing_is_left_behind(containers):
    for script in ("setsid sleep 1000 & true", "no-such-program", "sleep 1000 & yes | head -c 200"):
        await containers.run(script, output=100)
    state, _ = await containers.run("true", container={"working_directory": "/bin/sh"})
    assert state.failed_to_start
    await containers.clear()
    await eventually(lambda: not containers.processes())
    assert containers.control_groups() == []
    for local in containers.tasks:
        assert await containers.api.inspect(container_name(local.id, "main")) is None
