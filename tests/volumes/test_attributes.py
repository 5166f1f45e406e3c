"""What a copy of a volume keeps besides content, and what it refuses."""

import errno
import fcntl
import io
import os
import struct
import tarfile
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest

from agent.directories import archives
from agent.volumes import archive, attributes
from agent.volumes.engine import EngineStore
from agent.volumes.store import VolumeError
from tests.dockerd import IMAGE
from tests.volumes.world import ACL, CAPABILITY, content, fill

ACCESS, DEFAULT = attributes.ACLS


@pytest.fixture
def old(tmp_path):
    (tmp_path / "new").mkdir()
    (tmp_path / "old/sub").mkdir(parents=True)
    (tmp_path / "old/sub/file").write_text("text")
    return tmp_path / "old"


async def copy(old):
    await archive.piped(partial(archive.pack, old), partial(archive.unpack, old.with_name("new")))
    return old.with_name("new")


async def checksum(directory):
    return await archive.piped(partial(archive.pack, directory), archive.checksum)


def tar_of(name, mode=0o644, uid=0, **records):
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
        entry = tarfile.TarInfo(name)
        entry.mode, entry.uid, entry.pax_headers = mode, uid, records
        tar.addfile(entry)
    return lambda send: send(packed.getvalue())


async def test_a_copy_has_the_same_attributes_acls_times_holes_and_links(old):
    os.setxattr(old / "sub/file", os.fsdecode(b"user.\xff=%"), bytes(range(256)))
    os.setxattr(old / "sub/file", ACCESS, ACL)
    (old / "sub/file").chmod(0o440)
    os.setxattr(old, "user.empty", b"")
    os.setxattr(old / "sub", DEFAULT, ACL)
    os.setxattr(old.with_name("new"), DEFAULT, ACL)  # as if inherited from the agent's directory
    os.mkfifo(old / "pipe")
    os.link(old / "pipe", old / "same")
    (old / "link").symlink_to("sub")
    with (old / "sparse").open("wb") as file:
        file.seek(1 << 20)
        file.write(b"middle")
        file.truncate(2 << 20)
    for path in (old, *old.rglob("*")):
        os.utime(path, ns=(0, 10**18 + 1), follow_symlinks=False)
    new = await copy(old)
    assert content(new) == content(old) and await checksum(new) == await checksum(old)
    assert {path.lstat().st_mtime_ns for path in (new, *new.rglob("*"))} == {10**18 + 1}
    assert (new / "sparse").stat().st_blocks < 1000 and (new / "pipe").samefile(new / "same")


@pytest.mark.parametrize(("path", "name"), [(".", "user.a"), ("sub", DEFAULT), ("sub/file", "user.a")])
async def test_the_checksum_covers_attributes(old, path, name):
    before = await checksum(old)
    os.setxattr(old / path, name, ACL)
    assert await checksum(old) != before


@pytest.mark.parametrize(("code", "needs"), [(errno.ENOTSUP, "a file system that"), (errno.EPERM, "as root")])
async def test_an_attribute_that_cannot_be_set_fails_the_copy(old, monkeypatch, code, needs):
    os.setxattr(old / "sub/file", "user.a", b"1")
    monkeypatch.setattr(os, "setxattr", Mock(side_effect=OSError(code, os.strerror(code))))
    with pytest.raises(VolumeError, match=f"'user.a' of 'data/sub/file'.*{needs}"):
        await copy(old)


async def test_the_second_names_that_xfs_has_for_acls_do_not_count(old, monkeypatch):
    before = await checksum(old)
    monkeypatch.setattr(os, "listxattr", Mock(return_value=["trusted.SGI_ACL_FILE"]))
    monkeypatch.setattr(os, "getxattr", Mock(return_value=b"acl"))
    assert await checksum(old) == before
    assert not attributes.from_records(attributes.to_records({"trusted.SGI_ACL_DEFAULT": b"acl"}))


async def test_a_set_id_program_is_not_given_to_another_owner(old, monkeypatch):
    for call in ("chown", "lchown"):
        monkeypatch.setattr(os, call, Mock(side_effect=OSError(errno.EPERM, "not permitted")))
    with pytest.raises(VolumeError, match="its owner 4321"):
        await archive.piped(tar_of("data/tool", 0o4755, uid=4321), partial(archive.unpack, old))


async def test_an_immutable_file_is_never_verified(old, monkeypatch):
    monkeypatch.setattr(fcntl, "ioctl", lambda *_: struct.pack("l", 0x10))
    with pytest.raises(VolumeError, match="chattr"):
        await checksum(old)


async def test_another_machines_security_label_is_not_applied(old):
    labelled = tar_of("data/file", **attributes.to_records({"security.selinux": b"theirs", "user.a": b"1"}))
    await archive.piped(labelled, partial(archive.unpack, old))
    assert b"theirs" not in [os.getxattr(old / "file", name) for name in os.listxattr(old / "file")]
    assert os.getxattr(old / "file", "user.a") == b"1"


@pytest.mark.parametrize(
    ("dump", "why"),
    [
        (tar_of("tool", 0o2755), "set-id"),
        (tar_of("tool", **attributes.to_records({"security.capability": CAPABILITY})), "capability"),
        (tar_of("tool", **{"SCHILY.xattr.%74rusted.a": "1"}), "only root"),
        (tar_of("file", **{"SCHILY.acl.access": "user:ann:rw-\nmask::rw-"}), "--xattrs"),
    ],
)
async def test_a_dump_is_refused_if_it_would_gain_a_privilege_or_lose_an_acl(dump, why):
    with pytest.raises(VolumeError, match=why):
        await archive.piped(dump, partial(archive.put_below, tarfile.TarInfo(), AsyncMock()))


def test_a_jobs_archive_sets_no_attributes(old, monkeypatch):
    os.setxattr(old / "sub/file", "user.a", b"1")
    monkeypatch.setattr(archives, "write_tar", partial(archives.write_tar, is_volume=True))
    with (old.parent / "archive").open("w+b") as file:
        archives.pack(old, file, 1 << 20, lambda: None)
    archives.unpack(old.parent / "archive", old.parent / "out", archives.Use.CHECKPOINT)
    assert not attributes.read(str(old.parent / "out/sub/file"))


@pytest.mark.system
def test_an_agent_that_cannot_open_dockers_volumes_keeps_everything_too(docker, monkeypatch):
    async def create(api, name):
        await api.create_volume({"Name": name})
        return docker.folder / "data/volumes" / name / "_data"

    async def check(api):
        store, old, new = EngineStore(api, "c", "i"), await create(api, "from"), await create(api, "to")
        fill(old)
        os.setxattr(old / "dangling", "trusted.a", b"1", follow_symlinks=False)
        monkeypatch.setattr(os, "geteuid", lambda: 1000)
        await archive.piped(partial(store.export, "from"), partial(store.fill, "to"))
        assert content(new) == content(old)
        with pytest.raises(VolumeError, match="twice"):
            await archive.piped(partial(archive.pack, old), partial(store.fill, "to"))
        for name in ("from", "to"):
            await store.remove(name)

    docker.call(check)


@pytest.mark.system
def test_the_engines_own_archive_which_earlier_releases_saved_is_restored(docker, tmp_path):
    async def check(api):
        config = {"Image": IMAGE, "Cmd": ["true"], "HostConfig": {"Binds": ["earlier:/data"]}}
        container, old = await api.create("earlier", config), docker.folder / "data/volumes/earlier/_data"
        fill(old)
        await archive.piped(partial(api.read_archive, container, "/data"), partial(archive.unpack, tmp_path))
        assert content(tmp_path, attributes=False) == content(old, attributes=False)
        assert os.getxattr(tmp_path / "tool", "security.capability") == CAPABILITY
        await api.remove(container)
        await api.remove_volume("earlier")

    docker.call(check)
