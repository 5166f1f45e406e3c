"""The list of a bundle's files. PURE.

Whoever sent it may be hostile. So each entry comes after its directory, and no link leads outside.
"""

import hashlib
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

import msgpack

ENTRIES_MAX = 100_000
"""Files, directories and links of one directory."""
PATH_BYTES_MAX = 1024
"""Of an entry. Unpacking goes by path, and all paths of a directory are kept in memory."""
DEPTH_MAX = 256
MANIFEST_BYTES_MAX = 32 << 20
BLOCK_BYTES = 4096
_HASH_BYTES = 32


class StoreError(Exception):
    """A bundle cannot be sent, received or kept; the text says why."""


class Type(IntEnum):
    DIRECTORY = 0
    FILE = 1
    EXECUTABLE = 2
    LINK = 3


class Entry(NamedTuple):
    path: bytes
    type: Type
    content: bytes = b""
    """Of a file, its SHA-256. Of a link, its target."""
    size: int = 0
    modified_at: int = 0
    """In seconds. ``make`` and its kin go by it."""

    @property
    def is_file(self) -> bool:
        return self.type in (Type.FILE, Type.EXECUTABLE)


class Manifest(NamedTuple):
    packed: bytes
    digest: str
    entries: Sequence[Entry]
    blobs: Sequence[Entry]
    """The first file with each content."""

    @classmethod
    def of(cls, entries: Sequence[Entry]) -> Manifest:
        """Raises ``StoreError``, as does ``unpack``."""
        return cls.unpack(msgpack.packb(entries))

    @classmethod
    def unpack(cls, packed: bytes) -> Manifest:
        if len(packed) > MANIFEST_BYTES_MAX:
            raise StoreError(f"the list of files takes more than {MANIFEST_BYTES_MAX >> 20} MiB")
        try:
            rows = msgpack.unpackb(packed, max_array_len=ENTRIES_MAX, max_map_len=0)
            entries = [_entry(row) for row in rows] if isinstance(rows, list) else [_entry(None)]
        except ValueError, msgpack.UnpackException:
            raise StoreError(f"expected a list of at most {ENTRIES_MAX} files") from None
        types, blobs = {b"": Type.DIRECTORY}, dict[bytes, Entry]()
        for entry in entries:
            if why := _problem(entry, types):
                raise StoreError(f"{shown(entry.path)} {why}")
            types[entry.path] = entry.type
            if entry.is_file and blobs.setdefault(entry.content, entry).size != entry.size:
                raise StoreError(f"{shown(entry.path)} has the content of a file of another size")
        return cls(packed, hashlib.sha256(packed).hexdigest(), entries, [*blobs.values()])


def _entry(row: object) -> Entry:
    match row:
        case [bytes(path), int(kind), bytes(content), int(size), int(at)] if size >= 0 and 0 <= at < 1 << 40:
            return Entry(path, Type(kind), content, size, at)
    raise ValueError


def _problem(entry: Entry, types: dict[bytes, Type]) -> str:
    parent, slash, name = entry.path.rpartition(b"/")
    if name in (b"", b".", b"..") or (slash and not parent) or types.get(parent) is not Type.DIRECTORY:
        return "is outside of the directories before it"
    if entry.path in types or b"\0" in entry.path:
        return "appears twice, or has a NUL"
    if len(entry.path) > PATH_BYTES_MAX or (depth := entry.path.count(b"/")) >= DEPTH_MAX:
        return f"has a path of more than {PATH_BYTES_MAX} bytes or {DEPTH_MAX} levels"
    if entry.type is Type.LINK:
        is_valid = 0 < len(entry.content) <= PATH_BYTES_MAX and b"\0" not in entry.content
        return "" if is_valid and stays_inside(entry.content.decode("latin-1"), depth) else "may lead outside"
    return "has no SHA-256" if entry.is_file and len(entry.content) != _HASH_BYTES else ""


def stays_inside(target: str, depth: int) -> bool:
    """Only a leading ``..`` is certain: after a name, which may be another link, it can be anywhere."""
    parts = [part for part in target.split("/") if part not in ("", ".")]
    ups = parts.count("..")
    return not target.startswith("/") and ups <= depth and ".." not in parts[ups:]


def on_disk(size: int) -> int:
    """Return what a file counts as. An empty one takes an inode."""
    return max(-(-size // BLOCK_BYTES), 1) * BLOCK_BYTES


def shown(path: bytes) -> str:
    return repr(path[:200].decode(errors="replace"))
