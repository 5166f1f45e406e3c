"""Built images without an engine: their names, who may have them, and what an archive may contain."""

import gzip
import hashlib
import io
import json
import random
import tarfile
from contextlib import nullcontext, suppress
from functools import partial
from unittest.mock import Mock

import pytest
import trio.testing

from agent.images.archive import LAYERS_MAX, ImageError, checked, parts_of
from agent.images.serve import Operation, why_not
from agent.images.store import BUILDS_KEPT, outdated
from agent.sessions.frames import FROM_AGENT, TO_AGENT, Frame, Kind
from agent.store.manifest import Entry, Manifest, Type
from agent.store.transfer import End
from agent.volumes.channel import Channel
from cluster.containers.images import (
    KEEPS_IMAGES,
    built_name,
    content_digest,
    is_built,
    keepers,
    repository_of,
)
from cluster.fit.demands import BUILT_IMAGES, demands_of
from cluster.records import ContainerDefinition, ContainerInstance, InstanceStatus, TaskDefinition, attributes
from journal.security.identity import Role
from synod.api.console.bundles import pass_transfer
from synod.api.console.images import check_size, read_up_to
from tests.harness.sets import long

DIGEST = f"sha256:{hashlib.sha256(b'layer').hexdigest()}"
CONFIG = {
    "os": "linux",
    "architecture": "amd64",
    "rootfs": {"type": "layers", "diff_ids": [DIGEST]},
    "config": {"Cmd": ["a"]},
}
IMAGE = built_name("shop", "web", content_digest("linux/amd64", [DIGEST], {"Cmd": ["a"]}))
ENTRY = {"Config": "c", "RepoTags": ["postgres:17"], "Layers": ["l"]}
SPARSE = {"GNU.sparse.map": "0,5", "GNU.sparse.size": str(1 << 40)}


def archive(config=CONFIG, manifest=(ENTRY,), layer=b"layer", links=(), headers=None):
    """``links``: each with its name, type and target. ``headers``: the layer's extended ones."""
    written = config if isinstance(config, str) else json.dumps(config)
    files = {
        "manifest.json": json.dumps(manifest).encode(),
        "c": written.encode(),
        "l": layer,
        "index.json": b"{}",
    }
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.pax_headers = len(data), (headers or {}) if name == "l" else {}
            tar.addfile(entry, io.BytesIO(data))
        for name, kind, target in links:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = kind, target
            tar.addfile(entry)
    file.seek(0)
    return file


def linked(target, kind=tarfile.SYMTYPE):
    return {"manifest": [ENTRY | {"Layers": ["d/link"]}], "links": [("d/link", kind, target)]}


@pytest.mark.parametrize(
    "changed",
    [
        {},
        linked("../l"),
        linked("l", tarfile.LNKTYPE),
        {"layer": gzip.compress(b"layer", mtime=0)},
        # The engine would merge repeated keys and ignore their case.
        {"config": CONFIG | {"config": {"Cmd": ["a"], "entrypoint": ["b"], "OnBuild": ["RUN b"]}}},
        {"config": CONFIG | {"RootFS": {"diff_ids": ["sha256:2"]}, "parent": "sha256:3"}},
        {"config": '{"config": {"Entrypoint": ["b"]}, ' + json.dumps(CONFIG)[1:]},
    ],
)
def test_the_engine_gets_one_image_under_one_name_and_only_what_that_covers(changed):
    with tarfile.open(fileobj=io.BytesIO(b"".join(checked(parts_of(archive(**changed)), IMAGE)))) as tar:
        assert all(entry.isreg() for entry in tar)
        files = {entry.name: tar.extractfile(entry).read() for entry in tar}
    assert json.loads(files.pop("manifest.json")) == [
        {"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["0.tar"]}
    ]
    assert files == {"config.json": json.dumps(CONFIG).encode(), "0.tar": changed.get("layer", b"layer")}


@pytest.mark.parametrize(
    ("changed", "error"),
    [
        ({"config": CONFIG | {"config": {"Cmd": ["b"]}}}, "does not match its name"),
        ({"config": CONFIG | {"rootfs": {"diff_ids": ["sha256:2"]}}}, "does not match its name"),
        ({"manifest": [ENTRY | {"Layers": ["l", "l"]}]}, "does not match its name"),
        ({"layer": b"other"}, "does not match its name"),
        ({"layer": gzip.compress(b"other", mtime=0)}, "does not match its name"),
        ({"layer": gzip.compress(b"layer", mtime=0)[:-3]}, "invalid"),
        ({"layer": b"\x28\xb5\x2f\xfd"}, "zstd"),
        ({"manifest": [ENTRY | {"Layers": ["l"] * (LAYERS_MAX + 1)}]}, "more than 128 layers"),
        ({"manifest": [ENTRY | {"Layers": ["absent"]}]}, "not a regular file"),
        ({"headers": SPARSE}, "not a regular file"),
        ({"headers": SPARSE, **linked("../l")}, "not a regular file"),
        (linked("link"), "not a regular file"),
        (linked("../../l"), "not a regular file"),
        (linked("/l"), "not a regular file"),
        (linked("", tarfile.FIFOTYPE), "not a regular file"),
        ({"manifest": [ENTRY, ENTRY]}, "invalid"),
        ({"config": []}, "invalid"),
    ],
)
def test_another_content_is_refused_before_the_first_piece(changed, error):
    with pytest.raises(ImageError, match=error):
        next(checked(parts_of(archive(**changed)), IMAGE))


@pytest.mark.parametrize(
    ("limit", "value", "error"),
    [
        ("IMAGE_BYTES_MAX", 4, "larger than"),
        ("HEADERS_BYTES_MAX", 2000, "headers"),
        ("ENTRIES_MAX", 3, "entries"),
    ],
)
def test_an_archive_past_a_limit_is_refused(limit, value, error, monkeypatch):
    monkeypatch.setattr(f"agent.images.archive.{limit}", value)
    with pytest.raises(ImageError, match=error):
        next(checked(parts_of(archive()), IMAGE))


@pytest.mark.parametrize("count", [250, long(1000)])
def test_a_damaged_archive_is_passed_on_or_refused(count):
    rng, whole = random.Random(31), archive().read()
    for _ in range(count):
        data = bytearray(whole[: rng.choice([len(whole), rng.randrange(1, 4096)])])
        data[rng.randrange(min(len(data), 4096))] = rng.randrange(256)
        with suppress(ImageError):
            assert b"postgres" not in b"".join(checked(parts_of(io.BytesIO(data)), IMAGE))


def test_a_name_ignores_what_engines_write_differently():
    verbose = {
        "Cmd": ["a"],
        "Env": None,
        "User": "",
        "Image": "sha256:parent",
        "Healthcheck": {"Test": ["x"], "Retries": 0},
    }
    terse = {"Healthcheck": {"Test": ["x"]}, "Cmd": ["a"]}
    assert content_digest("p", [], verbose) == content_digest("p", [], terse)
    assert is_built(built_name("a__b", "-My.Web_" + "x" * 200, "0" * 64))
    assert not any(map(is_built, ("postgres:17", IMAGE + "0", IMAGE.replace("shop", "../shop"))))


def test_no_family_has_the_names_of_another_whose_builds_it_could_push_out():
    families = ["shop-web", "Shop-web", "shop_web", "-shop--web", "x" * 120, "x" * 121, "_", "-"]
    names = {repository_of(each) for each in families}
    assert len(names) == len(families) and all(is_built(f"{each}:{'0' * 64}") for each in names)
    assert built_name("shop", "my.web", "0") == f"{repository_of('shop-my-web')}:0"


def test_only_operators_and_the_api_add_images_and_agents_read_them():
    allowed = {(role, each) for role in (*Role, None) for each in Operation if not why_not(role, each)}
    assert allowed == {(Role.OPERATOR, each) for each in Operation} | {
        (Role.API, Operation.RENEW),
        (Role.API, Operation.PUT),
        (Role.API, Operation.IMPORT),
        (Role.AGENT, Operation.GET),
        (Role.AGENT, Operation.FIND),
        (Role.AGENT, Operation.EXPORT),
    }


async def test_the_api_stops_an_upload_at_its_limit():
    user, api = trio.testing.memory_stream_pair()
    passed = []

    async def send(piece):
        await trio.lowlevel.checkpoint()
        passed.append(piece)

    await Channel(user, FROM_AGENT).send_frames(*(Frame(Kind.INPUT, it) for it in (b"ab", b"cd", b"e", b"")))
    with pytest.raises(ImageError, match="push it to a registry"):
        await read_up_to(Channel(api, TO_AGENT), 4, send)
    assert passed == [b"ab", b"cd"]


async def test_the_limit_also_covers_the_layers_that_an_agent_has_already():
    user, api = trio.testing.memory_stream_pair()
    manifest, agent = Manifest.of([Entry(b"0", Type.FILE, bytes(32), 5)]), Mock()
    await End(Channel(user, FROM_AGENT), Kind.INPUT).finish(manifest.packed)
    remote = Mock(channel=lambda _request: nullcontext(agent))
    with pytest.raises(ImageError, match="push it to a registry"):
        await pass_transfer(Channel(api, TO_AGENT), remote, Mock(), partial(check_size, 4))
    assert not agent.mock_calls


def test_the_latest_builds_of_each_service_stay_and_those_in_use():
    tagged_at = {f"web:{n}": n for n in range(BUILDS_KEPT + 3)} | {"db:0": 0}
    assert outdated(tagged_at, {"web:1"}) == ["web:2", "web:0"]


def test_images_go_to_agents_that_keep_them_and_last_to_those_being_drained():
    def instance(status=InstanceStatus.ACTIVE, logs="host:1", has=KEEPS_IMAGES):
        return ContainerInstance(
            registered_resources=(), status=status, logs=logs, attributes=attributes({has: ""})
        )

    instances = {f"active{n}": instance() for n in range(9)}
    instances |= {"draining": instance(InstanceStatus.DRAINING), "gone": instance(InstanceStatus.INACTIVE)}
    instances |= {"closed": instance(logs=""), "old": instance(has="other")}
    names = [name for name, _ in keepers(IMAGE, instances.items())]
    assert len(names) == 10 and names[-1] == "draining"
    container = ContainerDefinition(name="web", image=IMAGE, memory=8)
    assert BUILT_IMAGES in demands_of(
        TaskDefinition(family="web", revision=1, container_definitions=(container,))
    )
