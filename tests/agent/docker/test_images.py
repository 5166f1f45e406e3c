"""Images at a real engine: the agent removes what it pulled and nothing uses, and nothing else."""

import gc
import uuid
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from structlog.testing import capture_logs

from agent.docker import Pull
from agent.docker.api import DockerApi, DockerRefused
from agent.docker.images import NOTE_USE_S, UNUSED_S_MIN, ImageLimits, Images, Pulled, removable
from cluster.records import MountPoint, Volume
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions
from journal.program.clock import Clock
from journal.program.logs import get_logger
from tests.dockerd import IMAGE, Dockerd
from tests.registry import Registry, registry
from tests.support.agent.docker import Host, ended, started, unbridged

DAY_S = 86400.0
BY_AGE = ImageLimits(keep_s=DAY_S, disk_percent=100)
NEVER_PULLS = {OPTIONS_LABEL: ContainerOptions(never_pulls=True).label()}
NO_REPOSITORY = "pull access denied for app, repository does not exist or may require 'docker login'"


class Machine:
    def __init__(self, here: Host, source: Registry) -> None:
        self.here, self.source = here, source
        self.runtime = here.agent(Pull.ALWAYS)

    async def run(self, name: str, *, is_new: bool = True, is_removed: bool = True) -> str:
        """Run a task to its end; return the id of its image."""
        if is_new:
            self.source.push(uuid.uuid4().hex)
        local = self.here.task("true", image=self.source.image(name))
        await started(self.runtime, local)
        await ended(self.runtime, local)
        image = str((await self.here.found(local))["Image"])
        if is_removed:
            await self.runtime.remove(local)
        return image

    def restarted(self, after_s: float) -> Images:
        """Return the images as an agent has them that starts so much later."""
        now = self.runtime.images._wall() + after_s
        return Images(self.here.api, self.here.folder, wall=lambda: now, log=get_logger())

    async def has(self, *images: str) -> list[bool]:
        return [await self.here.api.image(image) is not None for image in images]


@asynccontextmanager
async def machine(docker: Dockerd, folder: Path) -> AsyncIterator[Machine]:
    with registry() as source:
        async with unbridged(docker, folder) as here:
            yield Machine(here, source)


async def test_unused_images_go_by_age(docker: Dockerd, tmp_path: Path) -> None:
    async with machine(docker, tmp_path) as it:
        replaced, newest = await it.run("app"), await it.run("app")
        assert await it.run("alias", is_new=False) == newest
        used = await it.run("used", is_removed=False)
        await it.restarted(DAY_S / 2).collect(BY_AGE)
        assert await it.has(replaced, newest, used) == [True, True, True]
        await it.restarted(2 * DAY_S).collect(BY_AGE)
        assert await it.has(replaced, newest, it.source.image("used"), IMAGE) == [False, False, True, True]
        await it.runtime.remove(it.here.tasks[-1])
        await it.restarted(2.5 * DAY_S).collect(BY_AGE)
        assert await it.has(used) == [True], "its age counts from its last use"
        images = it.restarted(3 * DAY_S + NOTE_USE_S + 60)
        async with images.needed(it.source.image("used")):
            await images.collect(BY_AGE)
        assert await it.has(used) == [True], "a container is about to be created from it"


async def test_an_image_that_was_pulled_by_its_digest_leaves_nothing(docker: Dockerd, tmp_path: Path) -> None:
    async with machine(docker, tmp_path) as it:
        digests = {"main": it.source.push(uuid.uuid4().hex)}
        local = it.here.task("true", image=it.source.image("app"))
        local = replace(local, task=replace(local.task, image_digests=digests))
        await started(it.runtime, local)
        await ended(it.runtime, local)
        image = (await it.here.found(local))["Image"]
        await it.runtime.remove(local)
        await it.restarted(2 * DAY_S).collect(BY_AGE)
        assert await it.has(image) == [False]
        gc.collect()
        assert not it.runtime.pulls._queues


async def test_a_wrong_clock_neither_removes_an_image_nor_keeps_it_for_good(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with machine(docker, tmp_path) as it:
        image = await it.run("app")
        ahead, clock = it.restarted(30 * DAY_S), Clock(get_logger())
        clock.certain.set()
        collect = ahead.collect
        with trio.CancelScope() as scope:

            async def once(limits: ImageLimits) -> None:
                await collect(limits)
                scope.cancel()

            ahead.collect = once  # type: ignore[method-assign]
            await ahead.run(BY_AGE, clock)
        assert await it.has(image) == [True]

        ahead = it.restarted(30 * DAY_S)
        async with ahead.needed(it.source.image("app")):
            await ahead.collect(BY_AGE)  # its last use now lies in the future
        await it.restarted(0).collect(BY_AGE)
        assert await it.has(image) == [True]
        await it.restarted(2 * DAY_S).collect(BY_AGE)
        assert await it.has(image) == [False]


async def test_a_full_disk_takes_none_of_the_operators_images(docker: Dockerd, tmp_path: Path) -> None:
    async with machine(docker, tmp_path) as it:
        it.source.push(uuid.uuid4().hex)
        await it.here.api.pull(it.source.image("theirs").removesuffix(":1"), "1")
        theirs = await it.run("theirs", is_new=False)
        tagged, ours = await it.run("tagged"), await it.run("ours")
        await tag(it.here.api, tagged, "keep:1")
        await it.restarted(2 * UNUSED_S_MIN).collect(ImageLimits(keep_s=0, disk_percent=100))
        await it.restarted(2 * UNUSED_S_MIN).collect(ImageLimits(keep_s=0, disk_percent=100), lambda: True)
        assert await it.has(ours) == [True]
        await it.restarted(2 * UNUSED_S_MIN).collect(ImageLimits(keep_s=0, disk_percent=0))
        assert await it.has(ours, theirs, it.source.image("tagged"), IMAGE) == [False, True, True, True]
        later = await it.run("later")
        await it.restarted(2 * UNUSED_S_MIN).collect(ImageLimits(keep_s=0, disk_percent=99), lambda: True)
        assert await it.has(later, theirs) == [False, True]


@pytest.mark.parametrize("is_pulled_again", [False, True])
async def test_an_image_goes_although_its_agent_died_after_the_pull(
    docker: Dockerd, tmp_path: Path, is_pulled_again: bool
) -> None:
    async with machine(docker, tmp_path) as it:
        it.source.push(uuid.uuid4().hex)
        name = it.source.image("app")
        with pytest.raises(InterruptedError):
            async with it.runtime.images.pulling(name):
                await it.here.api.pull(name.removesuffix(":1"), "1")
                raise InterruptedError
        it.runtime = it.here.agent(Pull.ALWAYS)
        await (it.run("app", is_new=False) if is_pulled_again else it.runtime.images.collect(BY_AGE))
        assert await it.has(name) == [True]
        await it.restarted(2 * DAY_S).collect(BY_AGE)
        assert await it.has(name) == [False]


async def test_an_interrupted_pull_of_a_bad_name_does_not_stop_the_collection(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with machine(docker, tmp_path) as it:
        image = await it.run("app")
        for name in ("BB:1", "a//b:1"):
            with pytest.raises(InterruptedError):
                async with it.runtime.images.pulling(name):
                    raise InterruptedError
        later = it.restarted(2 * DAY_S)
        async with later.needed("BB:1"):
            await later.collect(BY_AGE)
        assert await it.has(image) == [False]


async def tag(api: DockerApi, image: str, name: str) -> None:
    await api._send("POST", f"/images/{image}/tag", params={"repo": name.removesuffix(":1"), "tag": "1"})


@pytest.mark.parametrize("is_pinned", [True, False])
async def test_a_container_runs_the_digest_that_it_reports_although_its_tag_moves(
    docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_pinned: bool
) -> None:
    async with machine(docker, tmp_path) as it:
        digests = {}
        for name in ("first", "second"):
            digest = it.source.push(uuid.uuid4().hex)
            digests[await it.run(name, is_new=False)] = digest
        (first, second), alias, create = digests, it.source.image("alias"), it.here.api.create
        await tag(it.here.api, first, alias)

        async def moves_the_tag(*arguments: Any) -> str:
            await tag(it.here.api, second, alias)
            return await create(*arguments)

        monkeypatch.setattr(it.here.api, "create", moves_the_tag)
        local = it.here.task("sleep", "600", image=alias)
        if is_pinned:
            local = replace(local, task=replace(local.task, image_digests={"main": digests[first]}))
        state = await started(it.here.agent(), local)
        runs = (await it.here.found(local))["Image"]
        assert runs == (first if is_pinned else second) and state.image_digest == digests[runs]


@pytest.mark.parametrize("labels", [{}, NEVER_PULLS], ids=["refused", "never-pulls"])
async def test_a_pinned_image_whose_tag_has_moved_needs_no_registry(
    docker: Dockerd, tmp_path: Path, labels: dict[str, str]
) -> None:
    async with machine(docker, tmp_path) as it:
        digest = it.source.push(uuid.uuid4().hex)
        old = await it.run("app", is_new=False, is_removed=False)
        await it.run("app")
        it.source.authorization = "Basic unknown"
        local = it.here.task("sleep", "600", image=it.source.image("app"), docker_labels=labels)
        local = replace(local, task=replace(local.task, image_digests={"main": digest}))
        assert not (await started(it.here.agent(Pull.DEFAULT), local)).reason
        assert (await it.here.found(local))["Image"] == old


async def test_an_image_whose_layers_were_here_before_has_its_configuration(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with machine(docker, tmp_path) as it, DockerApi(docker.socket) as other:
        it.source.push(uuid.uuid4().hex, volumes=("/data",))
        name, volumes = it.source.image("app"), await other.volumes()
        await other.pull(*name.rsplit(":", 1))

        async def check(api: DockerApi) -> None:
            image = await api.image(name)
            assert (image["Config"]["Volumes"], image["Config"]["Env"]) == ({"/data": {}}, ["FROM_IMAGE=yes"])

        await check(other)
        assert len(await other.volumes()) == len(volumes)
        async with DockerApi(docker.socket) as third, trio.open_nursery() as nursery:
            for api in (it.here.api, third):
                nursery.start_soon(check, api)
        assert not [each for each in await other.containers([]) if "synod-image" in each["Names"][0]]


async def test_an_image_that_is_never_pulled_is_not_pinned(docker: Dockerd, tmp_path: Path) -> None:
    async with machine(docker, tmp_path) as it, AsyncExitStack() as held:
        await it.run("app")  # so the engine has a digest for it
        local = it.here.task("sleep", "600", image=it.source.image("app"), docker_labels=NEVER_PULLS)
        assert await it.runtime.pulls.prepare(local, local.container("main"), held, print, False) == ""
        assert not (await started(it.runtime, local)).image_digest


@pytest.mark.parametrize(
    ("has_containerd", "labels", "refusal", "stays"),
    [
        (True, {}, NO_REPOSITORY, False),
        (True, NEVER_PULLS, "", False),
        (True, {}, "503 Service Unavailable", True),
        (False, {}, NO_REPOSITORY, True),
        (False, NEVER_PULLS, "", True),
    ],
)
async def test_a_preparation_does_not_confirm_the_digest_of_a_local_build(
    docker, tmp_path, monkeypatch, has_containerd, labels, refusal, stays
):
    """The engine's responses are stand-ins: Debian 12's has no containerd image store."""
    digest = "sha256:" + "1" * 64
    image = {"Id": digest if has_containerd else "sha256:" + "2" * 64, "RepoDigests": [f"app@{digest}"]}
    async with unbridged(docker, tmp_path) as here, AsyncExitStack() as held:
        monkeypatch.setattr(here.api, "image", AsyncMock(return_value=image))
        monkeypatch.setattr(here.api, "pull", AsyncMock(side_effect=DockerRefused(500, refusal)))
        local = here.task("true", image="app:1", docker_labels=labels)
        local = replace(local, task=replace(local.task, image_digests={"main": digest}))
        confirmed = await here.agent(Pull.DEFAULT).pulls.prepare(
            local, local.container("main"), held, print, False
        )
        assert confirmed == (digest if stays else "")


@pytest.mark.parametrize(("has_containerd", "was_pulled"), [(True, False), (True, True), (False, False)])
async def test_a_cached_image_is_pinned_only_to_a_digest_that_a_registry_has(
    docker, tmp_path, monkeypatch, has_containerd, was_pulled
):
    digest = "sha256:" + "1" * 64
    image = {"Id": digest if has_containerd else "sha256:" + "2" * 64, "RepoDigests": [f"app@{digest}"]}
    async with unbridged(docker, tmp_path) as here, AsyncExitStack() as held:
        monkeypatch.setattr(here.api, "image", AsyncMock(return_value=image))
        local, pulls = here.task("true", image="app:1"), here.agent(Pull.PREFER_CACHED).pulls
        if was_pulled:
            pulls.images._pulled[digest] = Pulled([], 0)
        pinned = await pulls.prepare(local, local.container("main"), held, print, False)
        assert pinned == (digest if was_pulled or not has_containerd else "")


async def test_an_images_volume_that_a_service_does_not_mount_is_named(
    docker: Dockerd, tmp_path: Path
) -> None:
    async with machine(docker, tmp_path) as it:
        it.source.push(uuid.uuid4().hex, volumes=("/lost", "/mounted"))
        mount = MountPoint(source_volume="v", container_path="/mounted")
        local = it.here.task("true", image=it.source.image("db"), mount_points=(mount,))
        definition = replace(local.definition, volumes=(Volume(name="v"),))
        local = replace(local, definition=definition, task=replace(local.task, group="service:db"))
        it.here.tasks[-1] = local
        with capture_logs() as logs:
            await started(it.here.agent(), local)
        assert [log["paths"] for log in logs if log["event"] == "volume.not_kept"] == ["/lost"]


def test_the_least_recently_used_goes_first_and_no_base_of_a_build() -> None:
    pulled = {"new": Pulled([], 9), "old": Pulled([], 1), "base": Pulled([], 0)}
    images: list[Any] = [
        *({"Id": name, "RepoTags": None} for name in pulled),
        {"Id": "built", "ParentId": "base"},
    ]
    assert removable(pulled, images, set()) == ["old", "new"]
