"""Hot loops that encode watch events, to the bytes that protobuf would give.

Like ``journal.space.plain``, this source is compiled if possible, with the types in ``encoding.pxd``. Only
the names that are imported when interpreted have a second form, in C.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from journal.commits import Change, Commit
from journal.rpc.etcd.keys import PREFIX
from journal.space.record import HEAD_BYTES

try:
    import cython
except ImportError:
    from journal.space import interpreted as cython

if not cython.compiled:
    from journal.rpc.etcd.wire import joined_put as _joined_put
    from journal.rpc.etcd.wire import origin_of
    from journal.rpc.fields import field

_PREFIX_BYTES: Final = len(PREFIX)
_NO_HEAD: Final = bytes(HEAD_BYTES)


def key_value(key: bytes, create: int, mod: int, version: int, lease: int, value: bytes) -> bytes:
    """Return an encoded ``KeyValue`` for a journal key. Making a message first would cost twice as much."""
    return b"".join((_before_value(key, create, mod, version, len(value)), value, field(0x30, lease)))


def _before_value(key: bytes, create: int, mod: int, version: int, size: int) -> bytes:
    """Return an encoded ``KeyValue`` up to its value of ``size`` bytes, which is thus copied only once.

    Empty fields are left out, as by protobuf: a Go client can tell an empty value from a missing one.
    """
    name = key[_PREFIX_BYTES:]
    return b"".join(
        (
            field(0x0A, len(name)),
            name,
            field(0x10, create),
            field(0x18, mod),
            field(0x20, version),
            field(0x2A, size),
        )
    )


def put_event(
    key: bytes, create: int, mod: int, version: int, lease: int, value: bytes, prev_kv: bytes
) -> bytes:
    """Return an encoded ``WatchResponse`` with one event. ``prev_kv`` is empty if the event has none."""
    return _joined_put(key, _PREFIX_BYTES, create, mod, version, lease, value, prev_kv)


def delete_event(key: bytes, revision: int, prev_kv: bytes) -> bytes:
    """Like ``put_event``, for a deletion."""
    kv = _before_value(key, 0, revision, 0, 0)
    event = b"".join((b"\x08\x01", field(0x12, len(kv)), kv, field(0x1A, len(prev_kv)), prev_kv))
    return field(0x5A, len(event)) + event


def measure(commits: Sequence[Commit], start: bytes, end: bytes) -> tuple[int, int, int]:
    """Return the number of changes to keys from ``start`` up to ``end``, how many of them are puts, and the
    size of their values."""
    count = puts = size = 0
    for commit in commits:
        changes = commit[6]
        for change in changes:
            key, value = change[0], change[1]
            if start <= key < end:
                count += 1
                if value is not None:
                    puts += 1
                    size += len(value)
    return count, puts, size


def copy_heads(
    commits: list[Commit],
    span: tuple[bytes, bytes],
    source: dict[tuple[bytes, int], bytes],
    target: dict[tuple[bytes, int], bytes],
) -> None:
    """Copy the versions that the changes of ``commits`` to the keys of ``span`` superseded."""
    start, end = span
    for commit in commits:
        changes = commit[6]
        for change in changes:
            key = change[0]
            if start <= key < end and (head := source.get(put := (key, commit[0]))) is not None:
                target[put] = head


def events_from(
    commits: list[Commit], index: int, wanted: Any, heads: dict[tuple[bytes, int], bytes], bytes_max: int
) -> tuple[list[bytes], int]:
    """Return the events of the commits from ``index`` on, and the next index. Stops after ``bytes_max``, or
    before a commit that needs a lookup."""
    events: list[bytes] = []
    options = tuple(wanted)  # which unpacks faster than a named tuple
    while index < len(commits) and bytes_max >= 0:
        of_commit = _events_of(commits[index], options, heads)
        if of_commit is None:
            break
        for event in of_commit:
            events.append(event)
            bytes_max -= len(event)
        index += 1
    return events, index


def _events_of(commit: Commit, wanted: Any, heads: dict[tuple[bytes, int], bytes]) -> list[bytes] | None:
    """Return the events of ``commit`` for the ``WatchSpec`` ``wanted``; None if one needs a lookup.

    ``heads`` has all versions that the commit's puts superseded (``Versions.superseded_between``).
    """
    (start, end), _first, puts, deletes, prev_kv, _fragment = wanted
    revision, changes = commit[0], commit[6]
    events = []
    for change in changes:
        key, value = change[0], change[1]
        if not (start <= key < end and (deletes if value is None else puts)):
            continue
        is_plain = type(change) is Change  # not a ``_Reversal``
        if value is None:
            if prev_kv or not is_plain:
                return None
            events.append(delete_event(key, revision, b""))
            continue
        create, version = origin_of(heads.get((key, revision), _NO_HEAD))
        if version and prev_kv:
            return None
        if version and is_plain:
            events.append(put_event(key, create, revision, version + 1, change[2], value, b""))
        else:
            events.append(put_event(key, revision, revision, 1, change[2], value, b""))
    return events
