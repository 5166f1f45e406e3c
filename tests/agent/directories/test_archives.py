"""What an archive may contain, whoever made it."""

import io
import os
import random
import socket
import stat
import subprocess
import tarfile
import zlib
from pathlib import Path

import pytest

from agent.directories import archives
from agent.directories.archives import Invalid, Use, pack, unpack
from agent.directories.model import Archive, Content
from agent.directories.store import Full
from agent.host.trees import remove
from tests.support.agent.stores import local_store


def packed(directory, bytes_max=1 << 20):
    file = io.BytesIO()
    assert pack(directory, file, bytes_max, lambda: None) == len(file.getvalue())
    return file.getvalue()


def unpacked(tmp_path, data, use=Use.INPUT):
    (tmp_path / "archive").write_bytes(data)
    unpack(tmp_path / "archive", tmp_path / "target", use)
    return tmp_path / "target"


@pytest.fixture
def source(tmp_path):
    (tmp_path / "source/d").mkdir(parents=True)
    return tmp_path / "source"


@pytest.mark.parametrize(
    ("use", "mode"), [(Use.INPUT, 0o540), (Use.CHECKPOINT, 0o742), (Use.DOWNLOAD, 0o740)]
)
def test_names_contents_modes_and_times_survive_and_setuid_does_not(tmp_path, source, use, mode):
    name = "d/" + os.fsdecode(b"caf\xe9 \n" + b"long" * 50)
    (source / name).write_bytes(b"\0\1")
    (source / name).chmod(0o4742)
    os.utime(source / name, (5, 5))
    target = unpacked(tmp_path, packed(source), use)
    about = (target / name).stat()
    assert ((target / name).read_bytes(), stat.S_IMODE(about.st_mode), about.st_mtime) == (b"\0\1", mode, 5)


@pytest.mark.parametrize("target", ["x", "../d/x", "./..", "x/./y/"])
def test_a_link_within_is_kept(tmp_path, source, target):
    (source / "d/link").symlink_to(target)
    assert (unpacked(tmp_path, packed(source)) / "d/link").readlink() == Path(target)


@pytest.mark.parametrize(
    ("target", "saved"),
    [
        ("{source}/x", "../x"),
        ("{source}", ".."),
        ("{source}/d/up/x", "up/x"),
        ("/synod/output/d/x", "x"),
        ("/synod/output/d/../x", "../x"),
        ("../../source/d/x", "x"),
        ("up/d/../x", "../x"),
    ],
)
def test_any_link_that_ends_within_is_made_relative(tmp_path, source, target, saved):
    (source / "d/up").symlink_to("..")
    (source / "d/link").symlink_to(target.format(source=source))
    pack(source, file := io.BytesIO(), 1 << 20, lambda: None, ["/synod/output"])
    assert (unpacked(tmp_path, file.getvalue()) / "d/link").readlink() == Path(saved)


@pytest.mark.parametrize(
    "target", ["/x", "../../x", "up/..", "../d/up/../x", "{source}2/x", "{source}/../x", "{source}/d/up/../x"]
)
def test_a_link_that_leads_outside_is_refused(source, target):
    (source / "d/up").symlink_to("..")
    (source / "d/link").symlink_to(target.format(source=source))
    with pytest.raises(Invalid, match="a link that may lead outside: 'd/link'"):
        packed(source)


def test_a_socket_too_many_entries_and_a_replaced_directory_are_refused(tmp_path, source, monkeypatch):
    (tmp_path / "link").symlink_to(source)
    with pytest.raises(Invalid, match="is not a directory"):
        packed(tmp_path / "link")
    monkeypatch.setattr(archives, "ENTRIES_MAX", 2)
    (source / "e").write_bytes(b"x" * 10)
    packed(source, 10)
    with pytest.raises(Invalid, match="is over"):
        packed(source, 9)
    (source / "f").touch()
    with pytest.raises(Invalid, match="more than 2 files"):
        packed(source)
    monkeypatch.chdir(source)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("a")
    with pytest.raises(Invalid, match="special file, 'a'"):
        packed(source)


@pytest.mark.parametrize(
    "entries",
    [
        [("data/../escaped", tarfile.REGTYPE, "")],
        [("escaped", tarfile.REGTYPE, "")],
        [("data/./link", tarfile.SYMTYPE, "..")],
        [("data/link", tarfile.SYMTYPE, "."), ("data/link/up", tarfile.SYMTYPE, "..")],
        [
            ("data/d", tarfile.DIRTYPE, ""),
            ("data/d/up", tarfile.SYMTYPE, ".."),
            ("data/up", tarfile.LNKTYPE, "data/d/up"),
        ],
        [("data/same", tarfile.LNKTYPE, "../archive")],
        [("data/pipe", tarfile.FIFOTYPE, "")],
        [("data/f", tarfile.REGTYPE, ""), ("data/f", tarfile.REGTYPE, "")],
    ],
)
def test_an_invalid_archive_leaves_nothing(tmp_path, entries):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as tar:
        for name, kind, link in [("data", tarfile.DIRTYPE, ""), *entries]:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, link
            tar.addfile(member)
    with pytest.raises(Invalid, match=r"^has |twice"):
        unpacked(tmp_path, file.getvalue() + zlib.crc32(file.getvalue()).to_bytes(4))
    assert [path.name for path in tmp_path.iterdir()] == ["archive"]


def test_a_flipped_bit_is_noticed_wherever_it_is(tmp_path, source):
    (source / "d/f").write_bytes(b"x" * 700)
    (source / "z").write_bytes(b"y")
    data, rng = packed(source), random.Random(1)
    for _ in range(200):
        damaged = bytearray(data)
        damaged[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        with pytest.raises(Invalid, match="damaged"):
            unpacked(tmp_path, damaged)


def test_a_tree_of_any_depth_is_removed(source):
    subprocess.run(["mkdir", "-p", "d/" * 1500], cwd=source, check=True)
    with pytest.raises(Invalid, match="levels of directories"):
        packed(source)
    remove(source)
    assert not source.exists()


def test_an_archive_is_synced_before_it_has_its_name_and_counts_against_the_limit(tmp_path, monkeypatch):
    first, second = (Archive("job", "step", index, 1, Content.OUTPUT) for index in (0, 1))
    store, synced = local_store(tmp_path, 10), []
    monkeypatch.setattr(
        os, "fsync", lambda handle: synced.append(os.path.realpath(f"/proc/self/fd/{handle}"))
    )
    store.save(first, lambda file: file.write(b"123456"))
    assert ".partial-" in synced[0]
    assert synced[1:4] == [str(tmp_path / "job/step"), str(tmp_path / "job"), str(tmp_path)]
    (tmp_path / "job/step/.partial-x").write_bytes(b"1")
    store = local_store(tmp_path, 10)
    store.save(first, lambda file: file.write(b"123456"))
    with pytest.raises(Full):
        store.save(second, lambda file: file.write(b"12345"))
    assert [path.name for path in tmp_path.glob("*/*/*")] == ["0.1.output.tar"]
    store.delete_job("job")
    assert (store.used, store.jobs()) == (0, [])


def test_a_path_that_might_not_be_unpacked_is_refused(tmp_path, source):
    longest = ("d" * 203 + "/") * 5 + "four"
    (source / longest).mkdir(parents=True)
    assert (unpacked(tmp_path, packed(source)) / longest).is_dir()
    (source / f"{longest}!").touch()
    with pytest.raises(Invalid, match="a path of more than 1024 bytes"):
        packed(source)


def test_an_only_output_that_has_an_entry_named_0_is_still_an_array(source):
    (source / "0").write_text("zero")
    archives.as_array(source)
    assert [path.read_text() for path in source.glob("*/0")] == ["zero"] and (source / "0/d").is_dir()
    assert (source / "d").is_dir()


def test_an_only_output_that_was_copied_with_its_link_keeps_both_paths(source):
    for _ in range(2):
        archives.as_array(source)
    assert (source / "0").readlink().parts == () and not (source / "d").is_symlink()
