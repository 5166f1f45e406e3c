"""Checks what `docker save` wrote against the name that it is said to have.

Agents do not trust each other, and an engine that loads an archive takes every image in it, under whatever
names it gives: ``postgres:17``, say. So the engine gets a new archive, with one image and one name. Here its
configuration is checked against the name; the engine checks the layers against the configuration.
"""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from typing import IO, Any

from cluster.images import HOW_IT_RUNS, content_digest

JSON_BYTES_MAX = 4 << 20
ENTRIES_MAX = 10_000
PIECE_BYTES = 1 << 20


class ImageError(Exception):
    """An image cannot be sent, received or kept; the text says why."""


def checked(file: IO[bytes], image: str) -> Iterator[bytes]:
    """Yield the pieces of an archive that has only this image. Raises ``ImageError`` before the first."""
    try:
        with tarfile.open(fileobj=file, mode="r:") as tar:
            if any(index >= ENTRIES_MAX for index, _ in enumerate(tar)):
                raise ImageError(f"its archive has more than {ENTRIES_MAX} entries")
            [manifest] = json.loads(_open(tar, "manifest.json").read(JSON_BYTES_MAX))
            written = _open(tar, manifest["Config"]).read(JSON_BYTES_MAX)
            config = _unambiguous(written)
            platform, digests = f"{config['os']}/{config['architecture']}", config["rootfs"]["diff_ids"]
            digest = content_digest(platform, digests or [], config.get("config") or {})
            if digest != image.rpartition(":")[2] or len(manifest["Layers"] or ()) != len(digests or ()):
                raise ImageError("its content does not match its name")
            layers = [_open(tar, name) for name in manifest["Layers"] or ()]
            names = [f"{index}.tar" for index in range(len(layers))]
            listed = json.dumps([{"Config": "config.json", "RepoTags": [image], "Layers": names}]).encode()
            yield from _entry("manifest.json", len(listed), iter([listed]))
            yield from _entry("config.json", len(written), iter([written]))
            for name, layer in zip(names, layers, strict=True):
                yield from _entry(name, layer.seek(0, 2), _pieces(layer))
            yield bytes(2 * tarfile.BLOCKSIZE)
    except (tarfile.TarError, ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise ImageError(f"its archive is invalid: {str(error)[:200]}") from None


def _unambiguous(written: bytes) -> Any:
    """Read a configuration. The engine merges repeated keys and ignores their case: we would miss those."""
    config = json.loads(written, object_pairs_hook=_without_repeats)
    for fields, names in (
        (config, ("os", "architecture", "rootfs", "config")),
        (config["rootfs"], ("diff_ids",)),
        (config.get("config") or {}, HOW_IT_RUNS),
    ):
        folded = {name.casefold() for name in names}
        if other := next((key for key in fields if key not in names and key.casefold() in folded), None):
            raise ImageError(f"its archive is invalid: the key {other!r} is in the wrong case")
    return config


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) != len(pairs):
        raise ImageError("its archive is invalid: a key is repeated")
    return found


def _open(tar: tarfile.TarFile, name: str) -> IO[bytes]:
    member = tar.extractfile(name)  # which follows links only within the archive
    if member is None or tar.getmember(name).issparse():
        raise ImageError("its archive is invalid: a layer is not a regular file")
    return member


def _pieces(file: IO[bytes]) -> Iterator[bytes]:
    file.seek(0)
    while piece := file.read(PIECE_BYTES):
        yield piece


def _entry(name: str, size: int, pieces: Iterator[bytes]) -> Iterator[bytes]:
    header = tarfile.TarInfo(name)
    header.size = size
    yield header.tobuf()
    yield from pieces
    if padding := -size % tarfile.BLOCKSIZE:
        yield bytes(padding)
