"""``build:`` from one engine to agents on two others, under TLS, with each process's own permissions."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from agent.images.archive import ImageError
from agent.images.client import Keeper, at_agent
from agent.images.layers import Layers
from agent.images.serve import Operation
from agent.images.store import BUILDS_KEPT, ImageStore
from agent.store.bundles import Bundles
from cluster.containers.images import built_name, is_built
from journal.security.access import find_access
from synod.cli.api_client import api_target
from synod.cli.by_key import image_keepers
from synod.cli.common import find_target, load_state
from synod.local import LocalCluster
from tests.dockerd import IMAGE, Dockerd, dockerd
from tests.support.paced import until
from tests.synod.cli.conftest import Done
from tests.volumes.world import Site, local_cluster

pytestmark = pytest.mark.system


DOCKERFILE = f"""
FROM {IMAGE} AS app
ARG GREETING
ENV GREETING=$GREETING
COPY . /app
HEALTHCHECK --interval=1s CMD true
CMD ["sh", "-c", "echo $GREETING $(cat /app/*.txt); trap exit TERM; sleep 3600 & wait"]
FROM app
CMD ["false"]
"""


@dataclass
class Machines(Site):
    builder: Dockerd
    engines: tuple[Dockerd, Dockerd]
    """The second has no agent yet."""
    folder: Path

    def apply_web(self, *options: str, **keys: object) -> Done:
        build = {"context": "app", "dockerfile": "Web", "target": "app", "args": {"GREETING": "hello"}}
        web = {"build": build, "network_mode": "none", "restart": "always", **keys}
        (self.folder / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"web": web}}))
        return self.synod("apply", str(self.folder / "compose.yaml"), *options)

    def until_logged(self, line: str) -> None:
        self.until_steady("shop-web")
        [task] = self.ecs.list_tasks(serviceName="shop-web")["taskArns"]
        until(lambda: line in self.synod("logs", task.rpartition("/")[2]).out.splitlines())


def built(engine: Dockerd) -> set[str]:
    images = engine.call(lambda api: api.images())
    return {tag for image in images for tag in image["RepoTags"] or () if is_built(tag)}


@pytest.fixture(scope="module")
def running(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[LocalCluster, Dockerd, Dockerd, Dockerd]]:
    with dockerd(bridge="none") as builder, dockerd(bridge="none") as one, dockerd(bridge="none") as two:
        for engine in (one, two):
            engine.call(lambda api: api.remove_image(IMAGE))
        with local_cluster(tmp_path_factory.mktemp("build"), [one.socket], "require") as cluster:
            yield cluster, builder, one, two


@pytest.fixture
def site(running, synod, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Machines:
    cluster, builder, *engines = running
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{builder.socket}")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    (tmp_path / "app").mkdir()
    for name, text in {
        "Web": DOCKERFILE,
        "a.txt": "one",
        "b.txt": "secret",
        ".dockerignore": "b.txt",
    }.items():
        (tmp_path / "app" / name).write_text(text)
    return Machines(cluster, synod, builder, tuple(engines), tmp_path)


@pytest.mark.timeout(900)
def test_images_travel_between_a_builder_and_the_agents(
    site: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    an_image_is_built_sent_and_fetched_by_a_machine_that_takes_over(site)
    with monkeypatch.context() as patch:
        an_access_key_sends_the_images_of_what_it_may_deploy(site, patch)
    an_agent_packs_again_what_its_store_has_lost(site)


def an_image_is_built_sent_and_fetched_by_a_machine_that_takes_over(site: Machines) -> None:
    first, late = site.engines
    assert site.apply_web("--dry-run").code == 0 and not built(first)
    done = site.apply_web()
    assert done.code == 0 and "sending shop-web" in done.err, done
    site.until_logged("hello one")

    (site.folder / "app" / "b.txt").write_text("ignored")
    again = site.apply_web("--json")
    assert {step["action"] for step in again.json["steps"]} == {"keep"} and "sending" not in again.err

    (site.folder / "app" / "a.txt").write_text("two")
    changed = site.apply_web()
    assert changed.code == 0 and re.search(r"sending shop-web .*: [\d.]+ KiB of [\d.]+ MiB", changed.err), (
        changed
    )
    site.until_logged("hello two")
    assert len([*site.cluster.agent_folder(1).glob("store/*/manifests/*")]) == 1
    assert len(built(first)) == 2

    site.cluster.start_agent(2, docker_socket=str(late.socket))
    site.cluster.wait_agents(120)
    site.must("instance", "drain", site.instances[0], "--wait")
    until(lambda: len(built(late)) == 1)
    assert [*site.cluster.agent_folder(2).glob("store/*/blobs/*")]
    site.until_logged("hello two")
    site.must("instance", "activate", site.instances[0])
    site.ecs.update_service(service="shop-web", desiredCount=0)  # its check starts a process each second


def an_access_key_sends_the_images_of_what_it_may_deploy(
    site: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, str(site.folder / name))
    site.must("user", "create", "ann", "--team", "default")
    site.must("user", "create", "bob", "--team", "shop")
    monkeypatch.setenv("SYNOD_DIR", str(site.folder / "none"))
    done = site.apply_web("--profile", "ann", "-p", "default", "--wait", scale=0)
    assert done.code == 0 and "sending default-web" in done.err and "in one piece" not in done.err, done
    assert (
        " of " not in done.err.partition("sending default-web")[2].partition("\n")[0]
    )  # shop-web has its layers
    [image] = (each for each in built(site.engines[0]) if "default-web" in each)
    for user in ("ann", "bob"):  # not her family, and not his cluster
        refused = site.apply_web("--profile", user, "--containers")
        assert refused.code == 64 and "is not authorized" in refused.err and "a registry" in refused.err

    keeper = image_keepers(api_target(None, site.folder, None, "ann", 30), "default", "default-web")[0]
    with pytest.raises(ImageError, match="expected renew, put or import"):
        trio.run(keeper.has, image)
    with pytest.raises(ImageError, match="An image of default-web is named"):
        trio.run(partial(keeper.has, image.replace("default", "shop"), renew=True))

    monkeypatch.setenv("SYNOD_DIR", str(site.cluster.folder))
    site.must("quota", "set", "shop")
    try:
        assert (
            "only have a share of cluster default" in site.apply_web("--profile", "bob", "-p", "shop-own").err
        )
    finally:
        site.must("quota", "rm", "shop")


def an_agent_packs_again_what_its_store_has_lost(site: Machines) -> None:
    assert site.apply_web("-p", "packed", scale=0).code == 0
    [image] = (each for each in built(site.engines[0]) if "packed-web" in each)
    site.builder.call(lambda api: api.remove_image(image))
    for blob in site.cluster.agent_folder(1).glob("store/*/blobs/*"):
        blob.unlink()
    keeper, bundles = operators_keeper(site), Bundles(site.folder / "store", AsyncMock(), AsyncMock())

    async def fetch(name, api) -> None:
        async with keeper.transfer(Operation.GET, image) as end:
            await Layers(ImageStore(api, site.folder), bundles).receive(end, name)

    with pytest.raises(ImageError, match="does not match its name"):
        site.builder.call(partial(fetch, built_name("packed", "web", "0" * 64)))
    assert not [*site.folder.glob("store/*/blobs/*")]
    site.builder.call(partial(fetch, image))
    assert image in built(site.builder)


def operators_keeper(site: Machines) -> Keeper:
    target = find_target(None, site.cluster.folder, None, 30, False)
    instance = load_state(target).instance("default", site.instances[0])
    return at_agent(target.access(), instance.id, instance.record.logs)


def test_a_task_whose_image_no_agent_has_says_so(site: Machines) -> None:
    container = {"name": "lost", "image": built_name("shop", "lost", "0" * 64), "memory": 16}
    site.ecs.register_task_definition(family="lost", networkMode="none", containerDefinitions=[container])
    [task] = site.ecs.run_task(taskDefinition="lost")["tasks"]
    until(
        lambda: (
            "no reachable agent has"
            in json.dumps(site.ecs.describe_tasks(tasks=[task["taskArn"]]), default=str)
        )
    )


def test_an_agent_cannot_give_another_an_image(site: Machines) -> None:
    image = built_name("shop", "other", "0" * 64)
    state = load_state(find_target(None, site.cluster.folder, None, 30, False))
    instance = state.instance("default", site.instances[0])
    keeper = at_agent(find_access(site.cluster.identity("agent-1"), None), instance.id, instance.record.logs)

    async def nothing() -> bytes:
        await trio.lowlevel.checkpoint()
        return b""

    assert trio.run(keeper.has, image) is False
    with pytest.raises(ImageError, match="added by the roles operator and api"):
        trio.run(keeper.upload, image, nothing)


def test_what_cannot_be_built_changes_nothing(site: Machines, monkeypatch: pytest.MonkeyPatch) -> None:
    (site.folder / "app" / "Web").write_text(f"FROM {IMAGE} AS app\nCOPY absent /\n")
    failed = site.apply_web("-p", "never")
    assert (
        failed.code == 1
        and "absent" in failed.err
        and "services.web.build: docker build failed" in failed.err
    )
    assert "there is no directory" in site.apply_web("-p", "never", build="nowhere").err

    monkeypatch.setenv("DOCKER_HOST", f"unix://{site.folder}/none.sock")
    refused = site.apply_web("-p", "never")
    assert refused.code == 64 and "services.web.build: there is no Docker engine" in refused.err
    pulled = site.apply_web("-p", "never", "--dry-run", image="example/web:1")
    assert pulled.code == 0 and "is not built" in pulled.err and "example/web:1" in pulled.out
    assert not site.ecs.describe_services(services=["never-web"])["services"]


@pytest.mark.parametrize("engine_renews", [True, False])
def test_older_builds_are_removed(site: Machines, monkeypatch, engine_renews) -> None:
    """The containerd store keeps the time of a tag that is given again."""
    images = [
        built_name(f"old{engine_renews:d}", "web", f"{number:064x}") for number in range(BUILDS_KEPT + 2)
    ]

    async def collect(api) -> None:
        store = ImageStore(api, site.folder)
        for image in images:
            await api.import_image(b"\0" * 1024, *image.split(":"))
        if not engine_renews:
            monkeypatch.setattr(api, "tag_image", AsyncMock())
        await store.renew(images[0])
        await store.collect()

    site.builder.call(collect)
    assert set(images) - built(site.builder) == set(images[1:3])
