"""Hot loops that measure and encode a tail's commits, to the bytes that protobuf would give.

Like ``journal.space.plain``, this source is compiled if possible, with the types in ``tail_encoding.pxd``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from journal.commits import Change, Commit

try:
    import cython
except ImportError:
    from journal.space import interpreted as cython

if not cython.compiled:
    from journal.rpc.fields import field

CHANGE_BYTES: Final = 16
"""Estimated size of an encoded change without its key and value."""


def fitting(commits: Sequence[Commit], start: int, bytes_max: int) -> int:
    """Return the end of the commits from index ``start`` whose estimated size is at most ``bytes_max``."""
    for index in range(start, len(commits)):
        commit = commits[index]
        bytes_max -= 64 + len(commit[5])
        for change in commit[6]:
            bytes_max -= CHANGE_BYTES + len(change[0]) + len(change[1] or b"")
        if bytes_max < 0:
            return index
    return len(commits)


def typed_commits(commits: Sequence[Commit]) -> bytes:
    """Return an encoded ``TailMessage`` with these ``commits``. Making messages first costs twice as much."""
    pieces: list[bytes] = []
    for commit in commits:
        client, label = commit[3], commit[5].encode()
        head = b"".join(
            (
                field(0x08, commit[0]),
                field(0x10, commit[1]),
                field(0x18, commit[2]),
                field(0x22, len(client)),
                client,
                field(0x28, commit[4]),
                field(0x32, len(label)),
                label,
            )
        )
        changes = typed_changes(0x3A, commit[6])
        pieces.append(field(0x1A, len(head) + len(changes)))
        pieces.append(head)
        pieces.append(changes)
    return b"".join(pieces)


def typed_changes(tag: int, changes: Sequence[Change]) -> bytes:
    """Return the encoded repeated field ``tag`` with these changes, whose keys are not empty."""
    pieces: list[bytes] = []
    for change in changes:
        key, value = change[0], change[1]
        before_key, lease = field(0x0A, len(key)), field(0x18, change[2])
        # An empty value is present, unlike that of a deletion.
        before_value = b"" if value is None else field(0x12, len(value)) or b"\x12\x00"
        value = value or b""
        size = len(before_key) + len(key) + len(before_value) + len(value) + len(lease)
        pieces += field(tag, size), before_key, key, before_value, value, lease
    return b"".join(pieces)
