"""Archives, inventories, and the volumes of Compose files."""

import io
import json
import random
import tarfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.decide.volumes import INVENTORY_VOLUMES_MAX, may_replace, surveyed
from agent.volumes import archive, tree
from agent.volumes.directories import DirectoryStore
from agent.volumes.store import Send, VolumeError
from cluster.records import TaskDefinition, VolumeCopy, VolumeHome, VolumeInventory
from cluster.records.pins import Pinned, pinned_volumes
from journal.limits import Limits
from synod.compose.files import project_of
from synod.compose.load import File, Source, load
from tests.harness.sets import long


def tar_of(*entries: tuple[str, bytes, str]) -> bytes:
    """Return an archive of (name, type, link target or content)."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, kind, text in (("data", tarfile.DIRTYPE, ""), *entries):
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode = kind, 0o777
            entry.size, entry.linkname = (len(text), "") if kind == tarfile.REGTYPE else (0, text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return packed.getvalue()


def feed(data: bytes, consume: Any) -> Any:
    async def export(send: Send) -> None:
        await send(data)

    return trio.run(archive.piped, export, consume)


@pytest.mark.parametrize(
    "entries",
    [
        [("data/../../kept", tarfile.REGTYPE, "x")],
        [("id", tarfile.REGTYPE, "x")],
        [("data/up", tarfile.SYMTYPE, "../.."), ("data/up/kept", tarfile.REGTYPE, "x")],
        [("data/link", tarfile.SYMTYPE, "../../kept"), ("data/link", tarfile.REGTYPE, "x")],
        [("data/hard", tarfile.LNKTYPE, "../kept")],
        [("data/hard", tarfile.LNKTYPE, "data/absent")],
    ],
)
def test_an_archive_cannot_reach_out_of_its_volume(tmp_path: Path, entries: Any) -> None:
    (tmp_path / "volume" / "data").mkdir(parents=True)
    (tmp_path / "kept").write_text("kept")
    with pytest.raises(VolumeError, match="the archive"):
        feed(tar_of(*entries), partial(archive.unpack, tmp_path / "volume" / "data"))
    assert (tmp_path / "kept").read_text() == "kept" and not (tmp_path / "volume" / "id").exists()


@pytest.mark.parametrize("swapped", ["sub", "sub/file"])
def test_a_link_swapped_in_during_a_copy_is_not_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, swapped: str
) -> None:
    for top in ("data", "outside"):
        (tmp_path / top / "sub").mkdir(parents=True)
        (tmp_path / top / "sub" / "file").write_text("text")
    real = tarfile.TarFile.gettarinfo

    def then_swap(tar: tarfile.TarFile, name: str, packed_as: str) -> tarfile.TarInfo:
        member = real(tar, name, packed_as)
        if packed_as == f"data/{swapped}":
            (tmp_path / packed_as).rename(tmp_path / "away")
            (tmp_path / packed_as).symlink_to(tmp_path / "outside" / swapped)
        return member

    monkeypatch.setattr(tarfile.TarFile, "gettarinfo", then_swap)
    with pytest.raises(VolumeError):
        trio.run(archive.piped, partial(archive.pack, tmp_path / "data"), archive.checksum)


def test_a_volume_that_is_too_deep_is_refused(tmp_path: Path) -> None:
    tmp_path.joinpath(*"d" * (tree.DEPTH_MAX + 1)).mkdir(parents=True)
    with pytest.raises(VolumeError, match="levels of directories"):
        trio.run(archive.piped, partial(archive.pack, tmp_path), archive.checksum)


def test_a_volume_is_never_filled_from_a_path(tmp_path: Path) -> None:
    (tmp_path / "tasks/t/.volumes/own").mkdir(parents=True)
    names = ("own", str(tmp_path), "..", "../..")
    found = [trio.run(DirectoryStore(tmp_path, "i").of_task, "t", name) is not None for name in names]
    assert found == [True, False, False, False]


@pytest.mark.parametrize("count", [40, long(150)])
def test_a_damaged_archive_is_refused_or_has_another_checksum(count) -> None:
    whole = tar_of(("data/a", tarfile.REGTYPE, "x" * 512), ("data/b", tarfile.SYMTYPE, "a"))
    original, rng = feed(whole, archive.checksum), random.Random(0)
    assert (original.entries, original.size) == (3, 512)
    for _ in range(count):
        at = rng.randrange(4 * 512)
        if at % 512 in range(148, 156):  # a header's own checksum may be written in several ways
            continue
        flipped = whole[:at] + bytes([whole[at] ^ rng.randrange(1, 256)]) + whole[at + 1 :]
        with suppress(VolumeError):
            assert feed(rng.choice([flipped, whole[:at]]), archive.checksum) != original


@pytest.mark.parametrize(
    ("before", "found", "home", "after"),
    [
        (VolumeCopy(id="1"), None, "here", VolumeCopy(id="1", missing=True)),
        (
            VolumeCopy(id="1"),
            "",
            "here",
            VolumeCopy(id="1", missing=True),
        ),  # `docker run -v` made an empty one
        (VolumeCopy(id="1", missing=True), "1", "here", VolumeCopy(id="1")),  # its disk is mounted again
        (VolumeCopy(missing=True), "", "here", VolumeCopy(missing=True)),
        (VolumeCopy(id="1"), None, "there", None),
        (VolumeCopy(id="1", missing=True), "2", "there", VolumeCopy(id="2")),
    ],
)
def test_a_pinned_volume_that_is_gone_or_replaced_stays_listed_as_missing(before, found, home, after) -> None:
    ids, homes = {} if found is None else {"v": found}, {"v": VolumeHome(name="v", instance=home)}
    assert surveyed(VolumeInventory(volumes={"v": before}), "s", ids, "here", homes).volumes.get("v") == after


def test_an_inventory_is_bounded_and_keeps_the_volumes_that_agents_created() -> None:
    ids = {f"{number:0255}": "" for number in range(2 * INVENTORY_VOLUMES_MAX)} | {"z": "1"}
    inventory = surveyed(VolumeInventory(), "s", ids, "here", {})
    assert inventory.truncated and "z" in inventory.volumes
    assert len(inventory.pack()) < Limits().value_bytes_max


def test_no_record_lets_an_agent_overwrite_or_delete_the_home_copy_but_that_of_rm() -> None:
    moving = VolumeHome(name="v", instance="a", moving_to="b")
    assert [may_replace(moving, each, importing=True) for each in "abc"] == [False, True, False]
    assert [may_replace(moving, each, importing=False) for each in "abc"] == [False, False, True]
    assert may_replace(VolumeHome(name="v", instance="a", removing=True), "a", importing=False)


def converted(db: dict[str, Any], data: Any = None, **others: Any) -> tuple[list[Pinned], str]:
    services = {**others, "db": {"image": "x", **db}}
    files = [File("FILE", json.dumps({"services": services, "volumes": {"data": data}}).encode())]
    made = project_of(files, load(files, Source("/shop")))
    definitions = [TaskDefinition.from_map({**it.definition, "revision": 1}) for it in made.spec.members]
    return [one for each in definitions for one in pinned_volumes(each)], "\n".join(made.notes)


def test_names_of_compose_volumes_do_not_depend_on_other_services() -> None:
    db = {"volumes": ["data:/data", "/a/b", "/a-b"]}
    alone, _ = converted(db)
    joined, _ = converted(db, web={"image": "x", "depends_on": ["db"]})
    assert [one.name for one in alone] == [one.name for one in joined]
    assert len({one.name for one in alone}) == 3 and [one.exclusive for one in alone] == [False, True, True]


@pytest.mark.parametrize(
    ("db", "data", "note"),
    [
        ({"volumes": ["data:/d"], "deploy": {"mode": "global"}}, None, "each machine has its own"),
        ({"volumes": ["data:/d"]}, {"driver_opts": {"type": "nfs"}}, "reachable from every machine"),
        ({"volumes": ["data:/d"]}, {"labels": {"io.synod.pinned": "false"}}, ""),
    ],
)
def test_compose_volumes_that_are_not_pinned_are_named(db: Any, data: Any, note: str) -> None:
    pinned, notes = converted(db, data)
    assert not pinned and note in notes


@pytest.mark.parametrize("db", [{"volumes": ["/data"]}, {"image": "redis:8"}])
def test_replicas_that_would_lose_their_data_are_refused_with_remedies(db: dict[str, Any]) -> None:
    several = {**db, "deploy": {"replicas": "2"}}
    with pytest.raises(ValueError, match=r"would lose .*/data .* named volume .* tmpfs .* one replica"):
        converted(several)
    for remedy in (db, several | {"volumes": ["data:/data"]}, several | {"volumes": [], "tmpfs": ["/data"]}):
        converted(remedy)


def test_start_first_is_said_not_to_hold_with_a_volume() -> None:
    deploy = {"update_config": {"order": "start-first"}}
    assert "stops before its successor" in converted({"volumes": ["data:/d"], "deploy": deploy})[1]
    assert "stops before" not in converted({"volumes": ["data:/d:ro"], "deploy": deploy})[1]
