"""The one reader of tar archives, and that each of its users has its limits."""

import errno
import gzip
import io
import os
import random
import tarfile
from contextlib import suppress
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from agent.host.tars import HEADER_BYTES_MAX, TarReader
from agent.images.archive import ImageError, parts_of
from agent.mesos.unpack import Writer
from agent.volumes.archive import checksum, unpack
from agent.volumes.store import VolumeError
from tests.harness.sets import long

END = bytes(1024)


def entry(name, content=b"", pax=None, **fields):
    header = tarfile.TarInfo(name)
    header.size, header.pax_headers = len(content), pax or {}
    for field, value in fields.items():
        setattr(header, field, value)
    return header.tobuf() + content + bytes(-len(content) % 512)


TOP = entry("data", type=tarfile.DIRTYPE, mode=0o755)
FIRST, SECOND = entry("data/a", b"one"), entry("data/b", b"two")
FAULTS = {
    "is damaged": FIRST + b"x" + SECOND[1:] + END,
    "byte 1536 is damaged": FIRST + SECOND[:100],
    "MiB of headers": entry("data/a", pax={"comment": "x" * HEADER_BYTES_MAX}) + END,
    "negative size|damaged": entry("data/a", pax={"size": "-1536"}) + END,
    "path of over": entry("data/" + "a" * 5000) + END,
    "global fields": tarfile.TarInfo.create_pax_global_header({f"k{n}": "v" for n in range(99)})
    + FIRST
    + END,
}


def read(data, **limits):
    tar = TarReader(Mock(spec=["read"], read=io.BytesIO(data).read), **limits)
    return {member.name: tar.content(member).read() for member in tar if member.isreg()}


def stream(data):
    return AsyncMock(side_effect=[data, b""])


@pytest.mark.parametrize("end", [END, b""])
def test_a_stream_is_read_with_or_without_its_last_blocks(end):
    assert read(TOP + FIRST + SECOND + end) == {"data/a": b"one", "data/b": b"two"}


@pytest.mark.parametrize("why", FAULTS)
async def test_each_user_refuses_a_fault_instead_of_taking_a_part(why, tmp_path, monkeypatch):
    data = TOP + FAULTS[why]
    with pytest.raises(VolumeError, match=why):
        await unpack(tmp_path, stream(data))
    with pytest.raises(VolumeError, match=why):
        await checksum(stream(data))
    with pytest.raises(ImageError, match=why):
        parts_of(io.BytesIO(data))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.tgz").write_bytes(gzip.compress(data))
    with pytest.raises(tarfile.TarError, match=why):
        Writer(1 << 20, 100).unpack(Path("a.tgz"))


@pytest.mark.parametrize(("limit", "most"), [("entries_max", 2), ("headers_bytes_max", 1025)])
def test_a_limit_is_exact(limit, most):
    assert len(read(FIRST + SECOND, **{limit: most})) == 2
    with pytest.raises(tarfile.TarError, match=f"more than {most - 1}"):
        read(FIRST + SECOND, **{limit: most - 1})


@pytest.mark.parametrize(("kind", "call"), [(tarfile.SYMTYPE, "symlink"), (tarfile.LNKTYPE, "link")])
async def test_a_link_that_cannot_be_made_is_an_error(kind, call, tmp_path, monkeypatch):
    monkeypatch.setattr(os, call, Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
    with pytest.raises(VolumeError, match="No space left"):
        await unpack(tmp_path, stream(TOP + FIRST + entry("data/link", type=kind, linkname="data/a") + END))


@pytest.mark.parametrize("count", [200, long(3000)])
def test_a_mutated_archive_is_read_or_refused(count):
    rng = random.Random(48)
    holes = {"GNU.sparse.map": "0,3", "GNU.sparse.size": "9"}
    whole = entry("data/" + "é" * 80, b"one") + entry("data/holes", b"two", pax=holes) + END
    for _ in range(count):
        data = bytearray(whole[: rng.choice([len(whole), rng.randrange(1, len(whole))])])
        places = [at for at, byte in enumerate(data) if byte]
        data[rng.choice(places)] = rng.choice(b"-019 =\n\xff")
        with suppress(tarfile.TarError):
            assert len(read(bytes(data))) <= 2
