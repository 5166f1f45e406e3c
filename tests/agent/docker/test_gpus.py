"""Docker is told which GPUs a container has, and no GPU is given to two tasks."""

from pathlib import Path

import pytest

from agent.decide.volumes import Unfit
from agent.docker import gpus
from cluster.records import ResourceRequirement
from tests.dockerd import Dockerd
from tests.support.agent.docker import host


def needs(value: str) -> dict[str, object]:
    return {"resource_requirements": (ResourceRequirement(type="GPU", value=value),)}


async def test_each_container_is_given_gpus_of_its_own(docker: Dockerd, tmp_path: Path) -> None:
    """The tests' machine has none, so the engine takes the request, and does not start the container."""
    over: set[str] = set()
    async with host(docker, tmp_path) as here:
        runtime = here.agent(gpus_total=4)
        runtime.is_over = over.__contains__  # as released programs do
        given: dict[str, tuple[str, object]] = {}
        for name, value in (("one", "1"), ("two", "2"), ("rest", "ALL"), ("none", ""), ("again", "2")):
            local = here.task("true", **(needs(value) if value else {}))
            if name == "again":
                over.add(given["two"][0])
            await runtime.start(local, "main")
            config = (await here.found(local))["HostConfig"]
            requests = config["DeviceRequests"]
            given[name] = (local.id, requests and [(r["DeviceIDs"], r["Capabilities"]) for r in requests])
        assert [given[name][1] for name in ("one", "two", "rest", "none", "again")] == [
            [(["0"], [["gpu"]])],
            [(["1", "2"], [["gpu"]])],
            [(["3"], [["gpu"]])],
            None,
            [(["1", "2"], [["gpu"]])],
        ]
        local = here.task("true", **needs("1"))
        await here.agent(gpus_total=4).start(local, "main")
        state = await runtime.inspect(local.id, "main")
        assert state.reason == "CannotCreateContainerError: 1 GPUs are requested, and 0 of 4 are free here"


def test_all_is_what_is_left_and_at_least_one() -> None:
    assert gpus.pick(None, 3, {"1"}) == ("0", "2")
    with pytest.raises(Unfit, match="all GPUs are requested, and 0 of 1 are free here"):
        gpus.pick(None, 1, {"0"})
