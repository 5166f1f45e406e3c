"""Checks what `docker save` wrote against the name that it is said to have.

Agents do not trust each other, and an engine that loads an archive takes every image in it, under whatever
names it gives: ``postgres:17``, say. So the engine gets a new archive, with one image and one name. Its
configuration is written here too, from the fields that the name covers, so the engine cannot read into it
what we did not. Layers are checked here as well: an engine with containerd's store names an image first.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import posixpath
import tarfile
import zlib
from collections.abc import Iterator, Mapping
from typing import IO, Any, cast

from cluster.containers.images import content_digest, how_it_runs

JSON_BYTES_MAX = 4 << 20
ENTRIES_MAX = 10_000
HEADERS_BYTES_MAX = 16 << 20
"""Of all entries together. ``tarfile`` reads a header into memory, however long it claims to be."""
LAYERS_MAX = 128
"""The engine's own limit."""
IMAGE_BYTES_MAX = 64 << 30
"""Of all layers, uncompressed."""
LINKS_MAX = 8
PIECE_BYTES = 1 << 20
_GZIP, _ZSTD = b"\x1f\x8b", b"\x28\xb5\x2f\xfd"
_INVALID = (
    tarfile.TarError,
    gzip.BadGzipFile,
    zlib.error,
    EOFError,
    ValueError,
    KeyError,
    TypeError,
    AttributeError,
    OverflowError,
    RecursionError,
)


class ImageError(Exception):
    """An image cannot be sent, received or kept; the text says why."""


def checked(file: IO[bytes], image: str) -> Iterator[bytes]:
    """Yield the pieces of an archive that has only this image. Raises ``ImageError`` before the first."""
    try:
        members = _members(file)
        with tarfile.open(fileobj=file, mode="r:") as tar:

            def opened(name: str) -> IO[bytes]:
                return cast("IO[bytes]", tar.extractfile(_regular(members, name)))

            [manifest] = json.loads(opened("manifest.json").read(JSON_BYTES_MAX))
            config = _covered(json.loads(opened(manifest["Config"]).read(JSON_BYTES_MAX)))
            platform, digests = f"{config['os']}/{config['architecture']}", config["rootfs"]["diff_ids"]
            if len(paths := manifest["Layers"] or ()) > LAYERS_MAX:
                raise ImageError(f"it has more than {LAYERS_MAX} layers")
            layers = [opened(path) for path in paths]
            is_named_so = content_digest(platform, digests, config["config"]) == image.rpartition(":")[2]
            if not is_named_so or list(_digests(layers)) != digests:
                raise ImageError("its content does not match its name")
            names = [f"{index}.tar" for index in range(len(layers))]
            listed = [{"Config": "config.json", "RepoTags": [image], "Layers": names}]
            yield from _entry("manifest.json", io.BytesIO(json.dumps(listed).encode()))
            yield from _entry("config.json", io.BytesIO(json.dumps(config).encode()))
            for name, layer in zip(names, layers, strict=True):
                yield from _entry(name, layer)
            yield bytes(2 * tarfile.BLOCKSIZE)
    except _INVALID as error:
        raise ImageError(f"its archive is invalid: {str(error)[:200]}") from None


def _covered(config: Any) -> dict[str, Any]:
    """Return what a name covers of a configuration, and what changes nothing about a container."""
    return {
        **{key: config[key] for key in ("created", "variant") if isinstance(config.get(key), str)},
        "os": config["os"],
        "architecture": config["architecture"],
        "rootfs": {"type": "layers", "diff_ids": config["rootfs"].get("diff_ids") or []},
        "config": how_it_runs(config.get("config") or {}),
    }


class _Headers:
    """A file of which only so much may be read."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._left = file, HEADERS_BYTES_MAX
        self.seek, self.tell = file.seek, file.tell

    def read(self, size: int) -> bytes:
        if not 0 <= size <= self._left:
            raise ImageError(f"its archive has more than {HEADERS_BYTES_MAX >> 20} MiB of headers")
        self._left -= size
        return self._file.read(size)


def _members(file: IO[bytes]) -> dict[str, tarfile.TarInfo]:
    members = {}
    with tarfile.open(fileobj=cast("IO[bytes]", _Headers(file)), mode="r:") as tar:
        for index, member in enumerate(tar):
            if index >= ENTRIES_MAX:
                raise ImageError(f"its archive has more than {ENTRIES_MAX} entries")
            members[posixpath.normpath(member.name)] = member
    file.seek(0)
    return members


def _regular(members: Mapping[str, tarfile.TarInfo], name: str) -> tarfile.TarInfo:
    """Return the entry that a name leads to. The engine writes a layer that is there twice as a link."""
    path = name
    for _ in range(LINKS_MAX):
        member = members.get(path := posixpath.normpath(path))
        if member is None or not (member.issym() or member.islnk()):
            break
        path = posixpath.join(posixpath.dirname(path) if member.issym() else "", member.linkname)
    if member is None or not member.isreg() or member.issparse():
        raise ImageError(f"its archive is invalid: {name[:100]!r} is not a regular file in it")
    return member


def _digests(layers: list[IO[bytes]]) -> Iterator[str]:
    """Yield those of the uncompressed layers."""
    size = 0
    for layer in layers:
        start, digest = layer.read(len(_ZSTD)), hashlib.sha256()
        if start == _ZSTD:
            raise ImageError(
                "a layer is compressed with zstd, which cannot be checked: push it to a registry"
            )
        layer.seek(0)
        plain = gzip.GzipFile(fileobj=layer, mode="rb") if start.startswith(_GZIP) else layer
        while piece := plain.read(PIECE_BYTES):
            if (size := size + len(piece)) > IMAGE_BYTES_MAX:
                raise ImageError(f"it is larger than {IMAGE_BYTES_MAX >> 30} GiB")
            digest.update(piece)
        yield f"sha256:{digest.hexdigest()}"


def _entry(name: str, content: IO[bytes]) -> Iterator[bytes]:
    header = tarfile.TarInfo(name)
    header.size = content.seek(0, io.SEEK_END)
    yield header.tobuf()
    content.seek(0)
    while piece := content.read(PIECE_BYTES):
        yield piece
    if padding := -header.size % tarfile.BLOCKSIZE:
        yield bytes(padding)
