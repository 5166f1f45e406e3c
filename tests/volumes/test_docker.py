"""Volumes on two Docker engines, under TLS, with each process's own permissions."""

import json
import shlex
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.client.volumes import AgentFailed, VolumeClient
from agent.docker import spec
from agent.docker.api import DockerApi
from agent.volumes.engine import EngineStore
from cluster import keys
from cluster.feed import follow
from cluster.records import VolumeHome
from journal import sync
from journal.client import connect
from journal.offers import prefix_range
from journal.security.access import find_access
from synod.local import LocalCluster
from tests.dockerd import IMAGE, Dockerd, dockerd, image_tar
from tests.harness.sets import in_ci
from tests.support.paced import until
from tests.synod.cli.conftest import Synod
from tests.volumes.world import Site, content, fill, local_cluster, rows

pytestmark = pytest.mark.system


@dataclass
class Machines(Site):
    """Two instances with an engine each, and a third that runs processes."""

    engines: tuple[Dockerd, ...]

    def engine(self, instance: str) -> Dockerd:
        return self.engines[self.instances.index(instance)]

    def data(self, instance: str, name: str) -> Path:
        return self.engine(instance).folder / "data" / "volumes" / name / "_data"

    def other(self, instance: str) -> str:
        return self.instances[1 - self.instances.index(instance)]

    def create(self, instance: str, name: str, labels: dict[str, str] | None = None) -> Path:
        self.engine(instance).call(lambda api: api.create_volume({"Name": name, "Labels": labels or {}}))
        return self.data(instance, name)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalCluster, tuple[Dockerd, ...]]]:
    with dockerd(bridge="none") as one, dockerd(bridge="none") as two:
        folder = tmp_path_factory.mktemp("volumes")
        with local_cluster(folder, [one.socket, two.socket, None], "require") as cluster:
            yield cluster, (one, two)


@pytest.fixture
def site(running, synod: Synod, monkeypatch: pytest.MonkeyPatch) -> Machines:
    monkeypatch.setenv("SYNOD_DIR", str(running[0].folder))
    return Machines(running[0], synod, running[1])


def command(row: str, *directories: str) -> list[str]:
    writes = "".join(f"echo {row} >> {each}/rows; " for each in directories)
    return ["sh", "-c", f"trap exit TERM; {writes}sleep 3600 & wait"]


def compose(project: str, row: str, *volumes: str) -> dict[str, Any]:
    db = {
        "image": IMAGE,
        "command": command(row, *(each.rpartition(":")[2] for each in volumes)),
        "network_mode": "none",
        "volumes": list(volumes),
    }
    return {"name": project, "services": {"db": db}, "volumes": {"data": None}}


def unlabelled(project: str, volume: dict[str, Any]) -> list[dict[str, Any]]:
    """Return what `synod apply` made of a Compose file before volumes were pinned."""
    db = {
        "name": "db",
        "image": IMAGE,
        "command": command("old", "/d"),
        "memoryReservation": 256,
        "mountPoints": [{"sourceVolume": volume["name"], "containerPath": "/d"}],
    }
    family = f"{project}-db"
    return [
        {"family": family, "networkMode": "none", "containerDefinitions": [db], "volumes": [volume]},
        {"serviceName": family, "taskDefinition": family, "desiredCount": 1},
    ]


def test_data_stays_with_its_service_through_releases_a_drain_and_a_move(site: Machines) -> None:
    for release in "123":
        site.apply(compose("shop", release, "data:/data", "/d"))
        site.until_steady("shop-db")
        names = sorted(name for name in site.volumes() if name.startswith("shop_"))
        home = site.volumes()["shop_data"]["instance"]
        until(lambda: all(release in rows(site.data(home, name)) for name in names))  # noqa: B023
    other = site.other(home)
    assert [rows(site.data(home, name)) for name in names] == [["1", "2", "3"]] * 2
    fill(site.data(home, "shop_data"))
    before = content(site.data(home, "shop_data"))

    def all_on(instance: str) -> list[str]:
        """Other tests leave volumes too."""
        return sorted(name for name, row in site.volumes().items() if row.get("instance") == instance)

    drained = site.synod("instance", "drain", home, "--wait")
    assert drained.code == 2 and "of service shop-db cannot leave" in drained.err, drained
    assert {*names} <= {*all_on(home)}
    assert f"synod volume move {' '.join(all_on(home))} --to" in drained.err
    assert (
        f"does not have volume shop_data, which is on instance {home[:8]}"
        in site.synod("plan", "shop-db").out
    )
    half = site.synod("volume", "move", "shop_data", "--to", other)
    assert half.code == 2 and "move them together" in half.err
    assert "verified" in site.must("volume", "move", *names, "--to", other).out
    assert content(site.data(other, "shop_data")) == before
    until(lambda: all(rows(site.data(other, name)) == ["1", "2", "3", "3"] for name in names))
    assert not any(site.data(home, name).exists() for name in names)
    site.must("instance", "drain", home, "--wait")
    site.must("instance", "activate", home)

    used = site.synod("volume", "rm", "shop_data")
    assert used.code == 2 and "in use by service shop-db" in used.err
    site.stop_service("shop-db")
    held = site.synod("instance", "remove", other)
    assert held.code == 2 and f"has the data of volume {', '.join(all_on(other))}" in held.err
    assert {*names} <= {*all_on(other)}
    for name in names:
        site.must("volume", "rm", name)
        assert not site.data(other, name).exists() and name not in site.volumes("--all")


def image_with_volumes(site: Machines, entry_point: tuple[str, ...] = ()) -> str:
    image = f"with-volumes:{len(entry_point)}"
    changes = ["-c", "VOLUME /d/ /tmp", "-c", f"ENTRYPOINT {json.dumps(entry_point)}"]
    for engine in site.engines:
        words = ["docker", "-H", f"unix://{engine.socket}", "import", *changes, "-", image]
        subprocess.run(words, input=image_tar(), check=True, capture_output=True)
    return image


@pytest.mark.parametrize("project", in_ci(1, ["unlisted", "listed"]))
def test_the_command_before_a_release_sees_anonymous_volumes(site: Machines, project: str) -> None:
    image, volumes = image_with_volumes(site, ("sh", "-e", "-c")), ["/d"] if project == "listed" else []

    def release(row: str) -> None:
        labels = {"io.synod.before-release": f"sh -c 'echo before-{row} >> /d/rows'"}
        script = shlex.join(["exec", *command(row, "/d")])
        db = {"image": image, "command": [script], "network_mode": "none", "tmpfs": "/tmp"}
        site.apply({"name": project, "services": {"db": db | {"labels": labels, "volumes": volumes}}})

    release("1")
    [name] = until(lambda: [name for name in site.volumes() if name.startswith(f"{project}_")])
    data = site.data(site.until_state(name, "ok")["instance"], name)
    until(lambda: rows(data) == ["before-1", "1"])
    release("2")
    until(lambda: rows(data) == ["before-1", "1", "before-2", "2"])
    site.stop_service(f"{project}-db")
    site.must("volume", "rm", name)


@pytest.mark.long
def test_the_volume_of_an_image_survives_updates_a_move_and_being_listed(site: Machines) -> None:
    image = image_with_volumes(site)

    def release(row: str, **keys: Any) -> None:
        db = {"image": image, "command": command(row, "/d"), "network_mode": "none", "tmpfs": "/tmp", **keys}
        site.apply({"name": "inn", "services": {"db": db}})

    release("1")
    until(lambda: any(name.startswith("inn_") for name in site.volumes()))
    [name] = (name for name in site.volumes() if name.startswith("inn_"))
    home = site.until_state(name, "ok")["instance"]
    until(lambda: rows(site.data(home, name)) == ["1"])
    release("2", deploy={"update_config": {"order": "start-first"}})
    until(lambda: rows(site.data(home, name)) == ["1", "2"])
    assert "in use by service inn-db" in site.synod("volume", "rm", name).err

    site.must("volume", "move", name, "--to", site.other(home))
    data = site.data(site.other(home), name)
    until(lambda: rows(data) == ["1", "2", "2"])
    assert not site.data(home, name).exists()
    release("3", volumes=["/d"])
    until(lambda: rows(data) == ["1", "2", "2", "3"])
    site.stop_service("inn-db")
    site.must("volume", "rm", name)
    assert not data.exists() and name not in site.volumes("--all")


@pytest.mark.long
def test_diverged_copies_wait_for_a_choice_and_a_vanished_one_is_not_replaced(site: Machines) -> None:
    stale, chosen = site.instances[:2]
    for instance in (stale, chosen):
        (site.create(instance, "wiki_data") / "rows").write_text(f"{instance}\n")
    until(lambda: len(site.volumes("--all").get("wiki_data", {}).get("other_copies", ())) == 2)
    shared = {"scope": "shared", "autoprovision": True}
    site.apply(*unlabelled("wiki", {"name": "wiki_data", "dockerVolumeConfiguration": shared}))
    site.until_event("wiki-db", "choose one with `synod volume pin wiki_data INSTANCE`")
    assert site.volumes()["wiki_data"]["state"] == "diverged"
    site.must("volume", "pin", "wiki_data", chosen)
    until(lambda: rows(site.data(chosen, "wiki_data")) == [chosen, "old"])
    onto = site.synod("volume", "move", "wiki_data", "--to", stale)
    assert onto.code == 2 and "would be overwritten" in onto.err
    assert site.synod("volume", "rm", "wiki_data", "--on", chosen).code == 2
    assert rows(site.data(stale, "wiki_data")) == [stale]

    async def prune(api: DockerApi) -> None:
        for each in await api.containers_with_volume("wiki_data"):
            await api.remove(each["Id"], force=True)
        await api.remove_volume("wiki_data")

    site.ecs.update_service(service="wiki-db", desiredCount=0)
    until(lambda: not site.service("wiki-db")["runningCount"])
    site.engine(chosen).call(prune)
    site.ecs.update_service(service="wiki-db", desiredCount=1)
    site.until_event("wiki-db", "has vanished from instance")
    assert site.volumes()["wiki_data"]["state"] == "missing" and not site.data(chosen, "wiki_data").exists()
    assert site.synod("volume", "rm", "wiki_data", "--on", stale).code == 2  # it is the only one left
    site.must("volume", "pin", "wiki_data", chosen, "--empty")
    until(lambda: rows(site.data(chosen, "wiki_data")) == ["old"])
    site.must("volume", "rm", "wiki_data", "--on", stale, "--on", stale[:12])
    assert not site.data(stale, "wiki_data").exists()
    site.stop_service("wiki-db")


@pytest.mark.long
def test_an_anonymous_volume_of_the_earlier_release_keeps_its_data(site: Machines) -> None:
    site.apply(*unlabelled("blog", {"name": "db--d", "host": {}})[:1])
    docker = [{"type": "memberOf", "expression": "attribute:runtime == docker"}]
    site.ecs.create_service(
        serviceName="blog-db", taskDefinition="blog-db", desiredCount=1, placementConstraints=docker
    )
    site.until_steady("blog-db")
    site.apply(compose("blog", "new", "/d"))
    [name] = (name for name in site.volumes() if name.startswith("blog_"))
    data = site.data(site.until_state(name, "ok")["instance"], name)
    until(lambda: rows(data) == ["old", "new"])
    site.until_steady("blog-db")
    site.ecs.update_service(service="blog-db", taskDefinition="blog-db:1")
    until(lambda: rows(data) == ["old", "new", "old"])
    site.stop_service("blog-db")


def test_a_volume_of_another_cluster_on_the_same_engine_is_out_of_reach(site: Machines) -> None:
    for instance in site.instances[:2]:
        site.create(instance, "bank_data", {"io.synod.cluster": "bank"})
    site.apply(compose("bank", "mine", "data:/data"))
    site.until_event("bank-db", "belongs to another cluster")
    site.stop_service("bank-db")
    home = site.volumes()["bank_data"]["instance"]
    for words in (("rm", "bank_data"), ("move", "bank_data", "--to", site.other(home))):
        done = site.synod("volume", *words)
        assert done.code == 1 and "belongs to another cluster" in done.err
    assert not rows(site.data(home, "bank_data")) and site.data(home, "bank_data").exists()


def test_a_volume_without_labels_is_claimed_by_the_first_cluster_that_pins_it(site: Machines) -> None:
    home, shared = site.instances[0], {"scope": "shared", "autoprovision": True}
    data = site.create(home, "mill_data")
    until(lambda: "mill_data" in site.volumes("--all"))
    site.apply(*unlabelled("mill", {"name": "mill_data", "dockerVolumeConfiguration": shared}))
    until(lambda: rows(data))
    site.stop_service("mill-db")

    async def is_foreign(api: DockerApi) -> bool:
        theirs = EngineStore(api, "theirs", "another")
        await theirs.claim({"mill_data"})
        return (await theirs.survey())[1]["mill_data"].foreign

    assert site.engine(home).call(is_foreign)
    assert not any("claim" in name for name in site.volumes("--all"))
    site.must("volume", "rm", "mill_data")
    site.create(home, "mill_data")
    assert not site.engine(home).call(is_foreign)


def test_a_volume_that_another_instance_uses_is_not_claimed(site: Machines) -> None:
    async def is_claimed(api: DockerApi) -> bool:
        host = {"Binds": ["both:/d"], "NetworkMode": "none"}
        config = {"Image": IMAGE, "Cmd": ["true"], "Labels": {spec.INSTANCE: "theirs"}, "HostConfig": host}
        await api.create("theirs", config)
        await EngineStore(api, "ours", "ours").claim({"both"})
        return (await EngineStore(api, "theirs", "theirs").survey())[1]["both"].foreign

    assert not site.engine(site.instances[0]).call(is_claimed)


@pytest.mark.long
def test_a_redirected_move_leaves_no_copy_that_could_be_pinned(
    site: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.apply(compose("farm", "1", "data:/data"))
    home = site.until_state("farm_data", "ok")["instance"]
    site.stop_service("farm-db")
    other, third = site.other(home), site.instances[2]

    async def fails(*_: Any) -> None:
        await trio.lowlevel.checkpoint()
        raise AgentFailed("it was interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(VolumeClient, "checksum", fails)
        assert site.synod("volume", "move", "farm_data", "--to", other).code == 1
    with monkeypatch.context() as patch:
        patch.setattr(VolumeClient, "copy", fails)
        assert site.synod("volume", "move", "farm_data", "--to", third).code == 1
    done = site.synod("volume", "pin", "farm_data", other)
    assert done.code == 2 and "is unfinished" in done.err
    assert site.volumes()["farm_data"]["other_copies"] == [other]
    site.must("volume", "move", "farm_data", "--to", third)
    assert not site.data(other, "farm_data").exists() and site.volumes()["farm_data"]["other_copies"] == []


def test_a_volume_is_not_moved_from_under_a_service_that_would_not_follow(site: Machines) -> None:
    shared = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "false"}}
    site.apply(unlabelled("loose", {"name": "loose_data", "dockerVolumeConfiguration": shared})[0])
    home = site.instances[0]
    site.create(home, "loose_data")
    nowhere = [{"type": "memberOf", "expression": "attribute:absent exists"}]
    site.ecs.create_service(
        serviceName="loose", taskDefinition="loose-db", desiredCount=1, placementConstraints=nowhere
    )
    until(lambda: "loose_data" in site.volumes("--all"))
    done = site.synod("volume", "move", "loose_data", "--to", site.other(home))
    assert done.code == 2 and "without pinning it" in done.err


def test_an_agent_may_list_the_volumes_that_wait_for_a_tasks_data(site: Machines) -> None:
    def listed(name: str) -> list[bytes]:
        with sync.connect(site.cluster.endpoints, identity=site.cluster.identity(name)) as journal:
            found = journal.scan(*prefix_range(keys.within("default", keys.Kind.VOLUME)))
        return [key for key, _ in found.items]

    with sync.connect(site.cluster.endpoints, **site.cluster.terms) as journal:
        key = keys.volume("default", "listed")
        journal.put(key, VolumeHome(name="listed", instance=site.instances[1]).pack())
        assert key in listed("agent-1") == listed("operator")
        journal.delete(key)


def test_an_agent_serves_volumes_to_operators_only(site: Machines) -> None:
    async def inspect(name: str) -> bool:
        operator = site.cluster.identity()
        async with connect(site.cluster.endpoints, identity=operator) as journal, follow(journal) as feed:
            view = feed.state.instance("default", site.instances[0])
        assert view is not None
        access = find_access(site.cluster.identity(name), None) if name else None
        return (await VolumeClient(access).inspect(view, "any")).exists

    assert trio.run(inspect, "operator") is False
    for name, words in (
        ("api", "the role operator"),
        ("scheduler-1", "the role operator"),
        ("", "HTTPS only"),
    ):
        with pytest.raises(AgentFailed, match=words):
            trio.run(inspect, name)
