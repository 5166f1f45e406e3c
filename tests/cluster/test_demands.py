"""What a definition asks of an instance by itself: its file systems, and the machine that it is made for."""

import random
from typing import Any

import pytest

from cluster import keys
from cluster.codec import RecordInvalid
from cluster.fit.demands import demands_of
from cluster.fit.feasible import Need, need_of
from cluster.offers.common import give_back, take
from cluster.records import Capacity, TaskDefinition
from cluster.state import ClusterState
from journal.offers import Mutation, Offer, Put
from schedulers.placement import Request, place
from tests.cluster.naive import Refused
from tests.support.cluster.demands import definition, refusals
from tests.support.cluster.on_space import Both
from tests.support.schedulers.placement import state_of

EFS = [{"name": "d", "efsVolumeConfiguration": {"fileSystemId": "fs-1"}}]
INSTANCES: dict[str, dict[str, str]] = {
    "plain": {},
    "shared": {"volume.fs-1": "/mnt/shared"},
    "x86": {"ecs.os-type": "linux", "ecs.cpu-architecture": "x86_64"},
    "arm": {"ecs.os-type": "linux", "ecs.cpu-architecture": "arm64"},
    "core": {"ecs.os-type": "windows", "ecs.os-family": "WINDOWS_SERVER_2022_CORE"},
}


def takers(state: ClusterState, need: Need) -> list[str]:
    return sorted(name for name, refusal in refusals(state, need).items() if refusal is None)


@pytest.mark.parametrize(
    ("fields", "can"),
    [
        ({}, ["arm", "core", "plain", "shared", "x86"]),
        ({"volumes": EFS}, ["shared"]),
        ({"volumes": [{"name": "d", "configuredAtLaunch": True}]}, []),
        (
            {"volumes": [{"name": "d", "configuredAtLaunch": False}]},
            ["arm", "core", "plain", "shared", "x86"],
        ),
        ({"runtimePlatform": {"cpuArchitecture": "ARM64"}}, ["arm"]),
        ({"runtimePlatform": {"cpuArchitecture": "X86_64"}}, ["core", "plain", "shared", "x86"]),
        ({"runtimePlatform": {"operatingSystemFamily": "LINUX"}}, ["arm", "plain", "shared", "x86"]),
        ({"runtimePlatform": {"operatingSystemFamily": "WINDOWS_SERVER_2022_CORE"}}, ["core"]),
        ({"runtimePlatform": {"operatingSystemFamily": "WINDOWS_SERVER_2019_FULL"}}, []),
    ],
)
def test_which_instances_can_take_it(fields: dict[str, Any], can: list[str]) -> None:
    state = state_of(**{name: {"attributes": attributes} for name, attributes in INSTANCES.items()})
    assert takers(state, need_of(definition(**fields))) == can


def test_a_refusal_names_what_is_missing() -> None:
    state = state_of(plain={})
    refused = refusals(state, need_of(definition(volumes=EFS)))["plain"]
    assert refused is not None
    assert (refused.code, refused.reason, refused.needs) == (
        "ATTRIBUTE",
        "has no file system fs-1 (synod agent --volume fs-1=FOLDER)",
        "attribute volume.fs-1",
    )
    arm = definition(runtimePlatform={"cpuArchitecture": "ARM64", "operatingSystemFamily": "LINUX"})
    refused = refusals(state, need_of(arm))["plain"]
    assert refused is not None
    assert refused.reason == "needs attribute ecs.cpu-architecture=arm64, has x86_64"


@pytest.mark.parametrize(("images", "docker"), [(["x"], ["docker"]), ([""], []), (["x", ""], [])])
def test_docker_takes_only_what_has_images(images: list[str], docker: list[str]) -> None:
    state = state_of(plain={}, **{it: {"attributes": {"runtime": it}} for it in ("docker", "process")})
    containers = [
        {"name": f"c{n}", "image": image, "command": ["x"], "memory": 1} for n, image in enumerate(images)
    ]
    need = need_of(definition(containerDefinitions=containers))
    assert takers(state, need) == [*docker, "plain", "process"]


def test_a_reason_begins_with_the_instances_that_could_take_the_task() -> None:
    state = state_of(a={"attributes": {"runtime": "docker"}}, b={})
    need = need_of(definition(cpu=10**6))
    why = place(state, Request(cluster="c", need=need, count=1), random.Random(0)).why
    assert why.startswith("instance b needs") and why.endswith("a runs Docker, and the task has no image")


# -- devices --------------------------------------------------------------------------------


def needs(*requirements: tuple[str, str], **fields: Any) -> TaskDefinition:
    given = [{"type": kind, "value": value} for kind, value in requirements]
    container = {"name": "main", "command": ["x"], "memory": 1, "resourceRequirements": given}
    return definition(containerDefinitions=[container], **fields)


def test_all_gpus_are_those_that_are_left_and_nobody_else_gets_any() -> None:
    everything, one = needs(("GPU", "ALL")), needs(("GPU", "1"))
    key = keys.capacity("c", "i")
    journal = Both()

    def offer(*mutations: Mutation) -> bool:
        try:
            journal.offer(Offer(mutations))
        except Refused:
            return False
        return True

    def left() -> int:
        [(_, record)] = journal.scanned(key)
        return Capacity.unpack(record.value).resources["GPU"]

    assert offer(Put(key, Capacity(cpu=9, memory=9, resources={"GPU": 2}).pack()))
    assert offer(*take(key, one.claim()))
    assert offer(*take(key, everything.claim())), "one is left"
    assert not offer(*take(key, everything.claim())) and not offer(*take(key, one.claim()))
    assert offer(*give_back(key, one.claim()))
    assert not offer(*take(key, one.claim())), "what another gives back is not free"
    state = state_of(some={"gpu": left()}, none={"gpu": 0}, plain={}, free={"gpu": 1})
    assert takers(state, need_of(everything)) == ["free"]
    assert takers(state, need_of(one)) == ["free"]
    refused = refusals(state, need_of(everything))["plain"]
    assert refused is not None
    assert (refused.code, refused.reason) == ("RESOURCE:GPU", "has no GPU left")
    assert offer(*give_back(key, everything.claim()))
    assert left() == 2


def test_an_inference_accelerator_is_a_resource_of_its_type() -> None:
    devices = [{"deviceName": "device_1", "deviceType": "eia2.medium"}]
    wanted = needs(("InferenceAccelerator", "device_1"), inferenceAccelerators=devices)
    assert wanted.claim().resources == {"eia2.medium": 1}
    assert wanted.to_map()["inferenceAccelerators"] == devices
    with pytest.raises(RecordInvalid, match="there is no inference accelerator 'device_1'"):
        needs(("InferenceAccelerator", "device_1"))
    with pytest.raises(RecordInvalid, match="two containers ask for ALL of GPU"):
        needs(("GPU", "ALL"), ("GPU", "ALL"))


@pytest.mark.parametrize("mode", ["SHARED", "ISOLATED_SANDBOX", "CONFIDENTIAL_SANDBOX"])
def test_a_task_that_asks_for_a_sandbox_does_not_run_without_one(mode: str) -> None:
    demands = demands_of(definition(trustedExecutionConfiguration={"isolationMode": mode}))
    expected = [] if mode == "SHARED" else [f"does not support the isolationMode {mode}"]
    assert [why for demand in demands if (why := demand.refusal(INSTANCES["x86"]))] == expected
