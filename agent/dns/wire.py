"""DNS messages (RFC 1035; SRV: 2782; EDNS: 6891), as far as an authoritative server needs them. PURE.

Only a query's header, question and OPT record are read. What is forwarded goes on as it came.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

A, SOA, SRV, OPT, ANY = 1, 6, 33, 41, 255
IN = 1
NAME_BYTES_MAX = 255
LABEL_BYTES_MAX = 63
UDP_BYTES_MIN, UDP_BYTES_MAX = 512, 1232
"""What every client takes, and what no network fragments."""
MESSAGE_BYTES_MAX = 65_535
ASKED = b"\xc0\x0c"
"""The question's name, as a pointer to it."""

_HEADER = struct.Struct("!6H")
_QR, _OPCODE, _AA, _TC, _RD, _RA = 0x8000, 0x7800, 0x0400, 0x0200, 0x0100, 0x0080


class Code(IntEnum):
    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5
    BADVERS = 16


class Query(NamedTuple):
    id: int
    flags: int
    problem: Code | None = None
    question: bytes = b""
    """As it came: resolvers compare it, letter case included."""
    labels: tuple[str, ...] = ()
    """In lower case."""
    type: int = 0
    edns_bytes: int = 0
    """How large a datagram the client takes; 0: it does not speak EDNS."""


class Answer(NamedTuple):
    code: Code
    records: Sequence[bytes] = ()
    authority: Sequence[bytes] = ()
    additional: Sequence[bytes] = ()
    """One for each of ``records``, or none."""


def read_query(data: bytes) -> Query | None:
    """Return what is asked. None: it gets no reply, as it has no header, or is a reply itself."""
    if len(data) < _HEADER.size:
        return None
    number, flags, questions, answers, authorities, additional = _HEADER.unpack_from(data)
    if flags & _QR:
        return None
    if flags & _OPCODE:
        return Query(number, flags, Code.NOTIMP)
    labels, at = [], _HEADER.size
    last = min(len(data), at + NAME_BYTES_MAX)
    while at < last and 0 < data[at] <= LABEL_BYTES_MAX:
        label = data[at + 1 : at + 1 + data[at]]
        labels.append(label.lower().decode("latin-1").replace(".", "\\."))
        at += 1 + data[at]
    end = at + 5
    if questions != 1 or answers or authorities or at >= last or data[at] or end > len(data):
        return Query(number, flags, Code.FORMERR)
    kind, of_class = struct.unpack_from("!HH", data, at + 1)
    problem, edns_bytes = None if of_class == IN else Code.REFUSED, 0
    if additional and len(data) >= end + 11 and data[end : end + 3] == bytes((0, 0, OPT)):
        size, _, version = struct.unpack_from("!HBB", data, end + 3)
        edns_bytes = min(max(size, UDP_BYTES_MIN), UDP_BYTES_MAX)
        problem = Code.BADVERS if version else problem
    return Query(number, flags, problem, data[_HEADER.size : end], tuple(labels), kind, edns_bytes)


def write_query(number: int, labels: Sequence[str], kind: int) -> bytes:
    return _HEADER.pack(number, _RD, 1, 0, 0, 0) + name(labels) + struct.pack("!HH", kind, IN)


def write_reply(query: Query, answer: Answer, *, by_tcp: bool, recurses: bool) -> bytes:
    """Return the reply. If a record does not fit, it is marked as truncated (RFC 2181, section 9)."""
    opt = (
        [struct.pack("!BHHBBHH", 0, OPT, UDP_BYTES_MAX, answer.code >> 4, 0, 0, 0)]
        if query.edns_bytes
        else []
    )
    room = MESSAGE_BYTES_MAX if by_tcp else query.edns_bytes or UDP_BYTES_MIN
    room -= _HEADER.size + len(query.question) + sum(map(len, opt))
    records, room = _fitting(answer.records, room)
    authority, room = _fitting(answer.authority, room)
    additional = _fitting(answer.additional[: len(records)], room)[0] + opt
    flags = _QR | query.flags & (_OPCODE | _RD) | answer.code & 0xF
    flags |= _RA if recurses else 0
    flags |= _AA if answer.code in (Code.NOERROR, Code.NXDOMAIN) else 0
    flags |= _TC if len(records) < len(answer.records) else 0
    counts = (bool(query.question), len(records), len(authority), len(additional))
    return b"".join(
        (_HEADER.pack(query.id, flags, *counts), query.question, *records, *authority, *additional)
    )


def _fitting(records: Sequence[bytes], room: int) -> tuple[list[bytes], int]:
    kept = []
    for each in records:
        if len(each) > room:
            break
        kept.append(each)
        room -= len(each)
    return kept, room


def is_reply_to(query: Query, sent: bytes, reply: bytes) -> bool:
    """Say whether ``reply`` has the id that was ``sent``, and the question (which an error may lack)."""
    if len(reply) < _HEADER.size or reply[:2] != sent[:2] or not reply[2] & _QR >> 8:
        return False
    if reply[4:6] == b"\0\0":
        return code_of(reply) not in (Code.NOERROR, Code.NXDOMAIN)
    return reply[_HEADER.size : _HEADER.size + len(query.question)].lower() == query.question.lower()


def code_of(reply: bytes) -> int:
    return reply[3] & 0xF


def name(labels: Sequence[str], end: bytes = b"\0") -> bytes:
    return b"".join(bytes((len(label),)) + label.encode("latin-1") for label in labels) + end


def record(owner: bytes, kind: int, ttl: int, data: bytes) -> bytes:
    return owner + struct.pack("!HHIH", kind, IN, ttl, len(data)) + data
