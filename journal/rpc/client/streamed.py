"""Decoding of scan and tail responses. Kept out of ``replies`` so that short commands need not import it."""

from typing import Any

import msgpack
from google.protobuf.message import DecodeError

from journal.commits import Change, Commit
from journal.connection import TailMessage
from journal.errors import ProtocolViolation, Unavailable
from journal.pages import Page
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.types import Revision


def decoded(method: Method, data: bytes) -> Any:
    """Decode a response. Raises ``Unavailable`` if it is malformed, as the server is then no working node."""
    try:
        return method.decode_reply(data)
    except DecodeError as error:
        raise Unavailable(f"a reply does not decode: {error}") from None


def tail_message(message: pb.TailMessage) -> TailMessage:
    return TailMessage(
        Revision(message.first),
        Revision(message.last),
        _unpack_commits(message.packed),
        Revision(message.current),
    )


def _unpack_commits(packed: bytes) -> list[Commit]:
    """Return the commits of ``TailMessage.packed``. Raises ``ProtocolViolation``."""
    if not packed:
        return []
    new = tuple.__new__  # twice as fast as the constructor of a named tuple
    commits = []
    try:
        for revision, slot, time_ms, client, sequence, label, raws in msgpack.unpackb(packed, use_list=False):
            changes = []
            for key, value, lease in raws:
                changes.append(new(Change, (key, value, lease)))
            commits.append(new(Commit, (revision, slot, time_ms, client, sequence, label, tuple(changes))))
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise ProtocolViolation(f"commits do not decode: {error}") from error
    return commits


def page_of(reply: pb.ScanReply) -> Page:
    """Return the records of a scan response, which was requested in columns."""
    return Page.unpack(reply.columns) if reply.columns else Page()
