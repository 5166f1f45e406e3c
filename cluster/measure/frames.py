"""File format of a metric history. PURE.

The file begins with a copy of the history, a frame for each track. Each round of samples appends a frame. A
frame is a mark, a length, a CRC-32 and MessagePack, so a torn or damaged one costs only what it held.
"""

import struct
import zlib
from collections.abc import Container, Iterable, Iterator
from typing import Any, Final

import msgpack

from cluster.measure.history import TIERS, History, Sample, Shape, Track

MARK: Final = b"\xffSU1"
_HEAD: Final = struct.Struct("<4sII")


def of_history(history: History) -> list[bytes]:
    fields = len(history.shape.fields)
    return [_frame("track", fields, key, it.labels, it.last, it.tiers) for key, it in history.tracks.items()]


def of_round(shape: Shape, time: float, samples: Iterable[Sample], known: Container[str]) -> bytes:
    """``known``: the tracks whose labels the file has."""
    pack = shape.packing.pack
    rows = [
        (key, None if key in known else labels, pack(int(row[0]), *row[1:])) for key, labels, row in samples
    ]
    return _frame("round", len(shape.fields), time, rows)


def restore(history: History, data: bytes) -> int:
    """Fill an empty history from a file; return how many of its bytes were of no use."""
    lost = len(data)
    for payload in _payloads(data):
        try:
            _apply(history, msgpack.unpackb(payload))
        except ValueError, TypeError, struct.error:
            continue
        lost -= _HEAD.size + len(payload)
    return lost


def _frame(*parts: object) -> bytes:
    payload: bytes = msgpack.packb(parts)
    return _HEAD.pack(MARK, len(payload), zlib.crc32(payload)) + payload


def _payloads(data: bytes) -> Iterator[memoryview]:
    at = data.find(MARK)
    while 0 <= at <= len(data) - _HEAD.size:
        _, length, checksum = _HEAD.unpack_from(data, at)
        payload = memoryview(data)[at + _HEAD.size : at + _HEAD.size + length]
        is_whole = len(payload) == length and zlib.crc32(payload) == checksum
        if is_whole:
            yield payload
        at = data.find(MARK, at + (_HEAD.size + length if is_whole else 1))


def _apply(history: History, frame: Any) -> None:
    fields, tracks = len(history.shape.fields), history.tracks
    match frame:
        case ["track", count, key, dict(labels), last, tiers] if count == fields and len(tiers) == len(TIERS):
            tracks[key] = Track(labels, [bytearray(tier) for tier in tiers], last)
            history.until = max(history.until, last)
        case ["round", count, time, rows] if count == fields:
            unpack = history.shape.packing.unpack
            usable = [(key, labels, row) for key, labels, row in rows if labels is not None or key in tracks]
            history.add(time, [Sample(key, labels, unpack(row)) for key, labels, row in usable])
        case _:
            raise ValueError("a frame of another release")
