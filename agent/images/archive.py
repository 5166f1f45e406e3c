"""Verifies an image archive against its claimed name.

Agents do not trust each other, and an engine that loads an archive takes every image in it, under whatever
names it gives: ``postgres:17``, say. So the engine gets a new archive, with one image and one name. Its
configuration is written here too, from the fields that the name covers, so the engine cannot read into it
what we did not. Layers are checked here as well: an engine with containerd's store names an image first.
"""

import gzip
import hashlib
import io
import json
import posixpath
import tarfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import IO, Any, NamedTuple

from agent.host.tars import TarReader
from agent.store.blobs import hashed
from agent.store.manifest import Entry, Manifest
from agent.store.transfer import copy_checked
from cluster.containers.images import content_digest, how_it_runs

JSON_BYTES_MAX = 4 << 20
ENTRIES_MAX = 10_000
HEADERS_BYTES_MAX = 16 << 20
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


class Parts(NamedTuple):
    """An image as files. Functions that read them block, and raise ``ImageError`` and ``OSError``."""

    config: IO[bytes]
    layers: Sequence[IO[bytes]]

    def manifest(self) -> Manifest:
        """Return it as a bundle of the store: the configuration, then each layer."""
        with _as_invalid():
            files = enumerate((self.config, *self.layers))
            return Manifest.of([hashed(file, b"%d" % number) for number, file in files])

    def open(self, entry: Entry) -> IO[bytes]:
        file = (self.config, *self.layers)[int(entry.path)]
        file.seek(0)
        return file

    def copy(self, entry: Entry, target: IO[bytes]) -> None:
        copy_checked(self.open(entry), target, entry)


def parts_of(saved: IO[bytes]) -> Parts:
    """Find them in what `docker save` wrote."""
    with _as_invalid():
        saved.seek(0)
        tar = TarReader(saved, entries_max=ENTRIES_MAX, headers_bytes_max=HEADERS_BYTES_MAX, seeks=True)
        members = {posixpath.normpath(member.name): member for member in tar}

        def opened(name: str) -> IO[bytes]:
            return tar.content(_regular(members, name))

        [manifest] = json.loads(opened("manifest.json").read(JSON_BYTES_MAX))
        check_layers(len(paths := manifest["Layers"] or ()))
        return Parts(opened(manifest["Config"]), [opened(path) for path in paths])


def check_layers(count: int) -> None:
    if count > LAYERS_MAX:
        raise ImageError(f"it has more than {LAYERS_MAX} layers")


def checked(parts: Parts, image: str) -> Iterator[bytes]:
    """Yield the pieces of an archive that has only this image. Raises ``ImageError`` before the first."""
    with _as_invalid():
        config = _covered(json.loads(parts.config.read(JSON_BYTES_MAX)))
        platform, digests = f"{config['os']}/{config['architecture']}", config["rootfs"]["diff_ids"]
        is_named_so = content_digest(platform, digests, config["config"]) == image.rpartition(":")[2]
        if not is_named_so or list(_digests(parts.layers)) != digests:
            raise ImageError("its content does not match its name")
        names = [f"{index}.tar" for index in range(len(parts.layers))]
        listed = [{"Config": "config.json", "RepoTags": [image], "Layers": names}]
        yield from _entry("manifest.json", io.BytesIO(json.dumps(listed).encode()))
        yield from _entry("config.json", io.BytesIO(json.dumps(config).encode()))
        for name, layer in zip(names, parts.layers, strict=True):
            yield from _entry(name, layer)
        yield bytes(2 * tarfile.BLOCKSIZE)


@contextmanager
def _as_invalid() -> Iterator[None]:
    try:
        yield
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


def _digests(layers: Sequence[IO[bytes]]) -> Iterator[str]:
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
