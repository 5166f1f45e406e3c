"""Engines' different defaults, and pulls that are tried again."""

import json
from pathlib import Path

import pytest
import trio

from agent.docker import Pull, engines, pulls
from agent.docker.api import UNPACK_S_MAX, DockerRefused, DockerTimeout
from agent.docker.engines import Traits, adapted, cdi_gpus, traits_of
from agent.docker.gpus import giving
from cluster.records import Ulimit
from tests.registry import registry
from tests.support.agent.docker import ended, host, started, unbridged

FOLDER = Path("/var/lib/synod/agent")


def version(engine, containerd):
    return {
        "Components": [{"Name": "Engine", "Version": engine}, {"Name": "containerd", "Version": containerd}]
    }


@pytest.mark.parametrize(
    ("engine", "containerd", "options", "of_machine", "hard"),
    [
        ("26.1.5+dfsg1", "1.7.24~ds1", [], 1 << 30, 0),
        ("29.0.1", "", [], 1 << 30, 524_288),
        ("28.5.2", "v2.1.5", ["name=seccomp,profile=builtin"], 20_000, 20_000),
        ("29.0.1", "v2.1.5", ["name=rootless"], 1 << 30, 0),
    ],
)
def test_open_files_are_raised_only_where_they_are_few_and_can_be(
    engine, containerd, options, of_machine, hard
):
    traits = traits_of(version(engine, containerd), {"SecurityOptions": options}, of_machine, ())
    assert traits == Traits(open_files_hard=hard)


async def test_a_container_gets_many_open_files_unless_it_names_a_number(docker, tmp_path, monkeypatch):
    monkeypatch.setattr(engines, "OPEN_FILES", 4_321)
    async with unbridged(docker, tmp_path) as here:

        async def later():
            return version("29.0.1", "v2.1.5")

        await here.api.info()
        monkeypatch.setattr(here.api, "version", later)
        runtime = here.agent()
        for limits, expected in (
            ((), "4321"),
            ((Ulimit(name="nofile", soft_limit=99, hard_limit=99),), "99"),
        ):
            local = here.task("sh", "-c", "ulimit -n", ulimits=limits)
            await started(runtime, local)
            await ended(runtime, local)
            assert (await here.logs(local)).strip() == expected


def test_only_the_agents_own_directories_are_labelled_for_selinux():
    own = f"{FOLDER}/tasks/t"
    shared = {"Type": "bind", "Source": "/mnt/shared", "Target": "/shared"}
    users = ["/etc/app:/etc/app:ro", "data:/data", f"{FOLDER}/../../../../etc:/x", f"{FOLDER}2/a:/a"]
    mounts = [{"Type": "bind", "Source": f"{own}/inputs", "Target": "/in", "ReadOnly": True}, shared]
    config = {"HostConfig": {"Binds": [*users, f"{own}/socket:/run", f"{own}/mine:/m:Z"], "Mounts": mounts}}
    traits = traits_of({}, {"SecurityOptions": ["name=seccomp,profile=builtin", "name=selinux"]}, 0, ())
    assert adapted(config, traits, FOLDER)["HostConfig"] == {
        "Binds": [*users, f"{own}/socket:/run:rw,z", f"{own}/mine:/m:Z", f"{own}/inputs:/in:ro,z"],
        "Mounts": [shared],
    }
    assert adapted(config, Traits(), FOLDER) == config


def test_gpus_are_asked_for_by_cdi_where_the_engine_knows_all_of_them(tmp_path):
    (tmp_path / "nvidia.yaml").write_text('kind: nvidia.com/gpu\ndevices:\n- name: "0"\n- name: all\n')
    (tmp_path / "more.json").write_text(json.dumps({"kind": "nvidia.com/gpu", "devices": [{"name": "1"}]}))
    (tmp_path / "other.json").write_text(json.dumps({"kind": "amd.com/gpu", "devices": [{"name": "2"}]}))
    for number, text in enumerate(("", "[", "kind: nvidia.com/gpu\ndevices: 3", "\0")):
        (tmp_path / f"{number}.yaml").write_text(text)
    traits = Traits(cdi_gpus=frozenset(cdi_gpus([str(tmp_path), str(tmp_path / "none")])))

    def request(*gpus):
        return adapted(giving({"Labels": {}, "HostConfig": {}}, gpus), traits, FOLDER)["HostConfig"][
            "DeviceRequests"
        ]

    assert request("0", "1") == [{"Driver": "cdi", "DeviceIDs": ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]}]
    assert request("1", "2") == [{"Driver": "", "DeviceIDs": ["1", "2"], "Capabilities": [["gpu"]]}]


@pytest.mark.parametrize(
    ("said", "may_pass"),
    [
        ("received unexpected HTTP status: 503 Service Unavailable", True),
        ("toomanyrequests: You have reached your pull rate limit", True),
        ('Get "https://r.example/v2/": net/http: TLS handshake timeout', True),
        (
            'Head "https://127.0.0.1:1/v2/x/manifests/7": dial tcp 127.0.0.1:1: connect: connection refused',
            True,
        ),
        ("unexpected EOF", True),
        ("manifest for r.example:503/app:503 not found: manifest unknown", False),
        ("pull access denied for app, repository does not exist", False),
        ("dial tcp: lookup r.example: no such host", False),
        ("write /var/lib/docker/tmp/GetImageBlob: no space left on device", False),
    ],
)
def test_which_failures_of_a_pull_may_pass(said, may_pass):
    assert pulls.may_pass(DockerRefused(500, said)) is may_pass
    assert not pulls.may_pass(DockerTimeout(UNPACK_S_MAX))
    assert pulls.may_pass(DockerTimeout(60)) and not pulls.may_pass(DockerRefused(404, "timeout:1 not found"))


@pytest.mark.parametrize(("outage", "tasks", "tries"), [(2, 1, 3), (99, 3, 5 + 2)])
async def test_a_pull_is_tried_five_times_but_not_by_each_that_waits(
    docker, tmp_path, monkeypatch, outage, tasks, tries
):
    monkeypatch.setattr(pulls, "PAUSES_S", (0.0,) * len(pulls.PAUSES_S))
    with registry() as source:
        async with host(docker, tmp_path) as here:
            made, states, pull = [], [], here.api.pull

            async def counted(*arguments):
                made.append(arguments)
                source.is_down = len(made) <= outage
                await pull(*arguments)

            async def start():
                states.append(await started(runtime, here.task("true", image=source.image("flaky"))))

            monkeypatch.setattr(here.api, "pull", counted)
            runtime = here.agent(Pull.DEFAULT)
            async with trio.open_nursery() as nursery:
                for _ in range(tasks):
                    nursery.start_soon(start)
            assert len(made) == tries
            assert [state.failed_to_start for state in states] == [outage >= tries] * tasks
