"""Conversion of the messages between nodes to and from protobuf.

``paged``, ``knows_apps`` and ``knows_rewrites`` are always set, since a peer is refused without them
(``journal.rpc.releases``). Upgrade from 1.1.0: it also reads ``takes_forwards``, ``can_rest`` and
``has_newer``, which this release only sends.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from journal.errors import ProtocolViolation
from journal.paxos import messages
from journal.rpc.errors import pack_error, unpack_error
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.releases import check_message
from journal.types import Ballot, NodeId, Slot

_START = re.compile(r"[0-9a-f]{1,16}", re.ASCII)
_BATCHES = re.compile(r"[0-9]{1,19}", re.ASCII)


@lru_cache(1)  # protobuf copies it into each message
def _ballot(ballot: Ballot) -> px.Ballot:
    return px.Ballot(round=ballot.round, node=ballot.node)


def _unpack_ballot(ballot: px.Ballot) -> Ballot:
    return Ballot(ballot.round, NodeId(ballot.node))


def _values(values: Sequence[messages.AcceptedValue]) -> list[px.AcceptedValue]:
    return [
        px.AcceptedValue(slot=slot, ballot=_ballot(ballot), value=value) for slot, ballot, value in values
    ]


def _unpack_values(values: Iterable[px.AcceptedValue]) -> tuple[messages.AcceptedValue, ...]:
    return tuple(
        messages.AcceptedValue(Slot(item.slot), _unpack_ballot(item.ballot), item.value) for item in values
    )


def _positions(reached: Sequence[messages.Reached]) -> list[px.Reached]:
    return [px.Reached(node=node, start=start, batches=batches) for node, start, batches in reached]


def _unpack_positions(reached: Iterable[px.Reached]) -> tuple[messages.Reached, ...]:
    return tuple(messages.Reached(NodeId(item.node), item.start, item.batches) for item in reached)


def pack_reached(reached: Iterable[messages.Reached]) -> str:
    """Encode a node's storage positions (counts of fsynced batches) as a string for stream metadata."""
    return ",".join(f"{start:x}.{batches}" for _node, start, batches in reached)


def unpack_reached(node: NodeId, text: str) -> tuple[messages.Reached, ...]:
    """Invert ``pack_reached`` for the positions of ``node``. Raises ``ProtocolViolation``."""
    positions = []
    for part in text.split(","):
        start, _dot, batches = part.partition(".")
        if not _START.fullmatch(start) or not _BATCHES.fullmatch(batches):
            raise ProtocolViolation(f"{part[:60]!r} is not a valid storage position")
        positions.append(messages.Reached(node, int(start, 16), int(batches)))
    return tuple(positions)


def _unpack_chain(packed: px.ChainAt) -> messages.ChainAt | None:
    return messages.ChainAt(Slot(packed.slot), packed.chain) if packed.slot else None


def pack_message(message: messages.Message) -> px.Envelope:
    """Convert a peer message to protobuf. Sender and receiver are implied by the stream."""
    envelope = _pack_body(message)
    if (folded := getattr(message, "folded", None)) is not None:
        envelope.folded.slot, envelope.folded.chain = folded
    return envelope


def _pack_body(message: messages.Message) -> px.Envelope:
    match message:
        # The two frequent messages are filled in place, since nested constructors copy.
        case messages.Accept():
            envelope = px.Envelope()
            accept = envelope.accept
            accept.ballot.CopyFrom(_ballot(message.ballot))
            accept.slot, accept.value, accept.chosen = message.slot, message.value, message.chosen
            accept.inherited = message.inherited
            return envelope
        case messages.Accepted():
            envelope = px.Envelope()
            accepted = envelope.accepted
            accepted.ballot.CopyFrom(_ballot(message.ballot))
            accepted.slots.extend(message.slots)
            return envelope
        case messages.Heartbeat(ballot, chosen, probe, reached, excused, snapshot_bytes):
            return px.Envelope(
                heartbeat=px.Heartbeat(
                    ballot=_ballot(ballot),
                    chosen=chosen,
                    probe=probe,
                    reached=_positions(reached),
                    excused=excused,
                    snapshot_bytes=snapshot_bytes,
                    takes_forwards=True,
                    stalled=message.stalled,
                    overtook=message.overtook,
                    knows_apps=True,
                )
            )
        case messages.Forward(ballot, start, number, kind, argument, caller):
            return px.Envelope(
                forward=px.Forward(
                    ballot=_ballot(ballot),
                    start=start,
                    number=number,
                    kind=kind,
                    argument=argument,
                    caller=caller,
                )
            )
        case messages.Forwarded(ballot, start, number, applied, result, error):
            return px.Envelope(
                forwarded=px.Forwarded(
                    ballot=_ballot(ballot),
                    start=start,
                    number=number,
                    applied=applied,
                    result=result,
                    error=pack_error(error) if error else None,
                )
            )
        case messages.HeartbeatReply(
            ballot, probe, chosen, full, reached, compact_to, overfull, rests, for_room
        ):
            return px.Envelope(
                heartbeat_reply=px.HeartbeatReply(
                    ballot=_ballot(ballot),
                    probe=probe,
                    chosen=chosen,
                    full=full,
                    reached=_positions(reached),
                    compact_to=compact_to,
                    overfull=overfull,
                    can_rest=full,
                    rests=rests,
                    for_room=for_room,
                    disk_hangs=message.disk_hangs,
                    disk_is_behind=message.disk_is_behind,
                    knows_rewrites=True,
                )
            )
        case messages.PreVote(ballot, chosen):
            return px.Envelope(pre_vote=px.PreVote(ballot=_ballot(ballot), chosen=chosen))
        case messages.PreVoteReply(ballot, granted, promised, chosen):
            return px.Envelope(
                pre_vote_reply=px.PreVoteReply(
                    ballot=_ballot(ballot), granted=granted, promised=_ballot(promised), chosen=chosen
                )
            )
        case messages.Prepare(ballot, first):
            return px.Envelope(prepare=px.Prepare(ballot=_ballot(ballot), first=first, paged=True))
        case messages.Promise(ballot, first, chosen, accepted, lost):
            return px.Envelope(
                promise=px.Promise(
                    ballot=_ballot(ballot),
                    first=first,
                    chosen=chosen,
                    accepted=_values(accepted),
                    lost=[px.LostValue(slot=slot, ballot=_ballot(above)) for slot, above in lost],
                    more=message.more,
                )
            )
        case messages.Nack(ballot, promised):
            return px.Envelope(nack=px.Nack(ballot=_ballot(ballot), promised=_ballot(promised)))
        case messages.Learn(first, last):
            return px.Envelope(learn=px.Learn(first=first, last=last))
        case messages.Learned(chosen, entries):
            return px.Envelope(learned=px.Learned(chosen=chosen, entries=_values(entries)))
        case messages.ReadIndex(read):
            return px.Envelope(read_index=px.ReadIndex(read=read))
        case messages.ReadIndexReply(read, reply_slot):
            return px.Envelope(read_index_reply=px.ReadIndexReply(read=read, slot=reply_slot))
        case messages.TakeOver(ballot, chosen):
            return px.Envelope(take_over=px.TakeOver(ballot=_ballot(ballot), chosen=chosen))
        case messages.Show(first, last):
            return px.Envelope(show=px.Show(first=first, last=last))
        case messages.Shown(entries):
            return px.Envelope(shown=px.Shown(entries=_values(entries)))
        case messages.Compare(common, upheld_by, wants_reply):
            chain = px.ChainAt(slot=common.slot, chain=common.chain) if common else None
            return px.Envelope(compare=px.Compare(common=chain, upheld_by=upheld_by, wants_reply=wants_reply))
        case messages.Trimmed(first, chosen):
            return px.Envelope(trimmed=px.Trimmed(first=first, chosen=chosen))
        case messages.SnapshotAsk(view, after):
            return px.Envelope(snapshot_ask=px.SnapshotAsk(view=view, after=after))
        case messages.SnapshotChunk(view, after, records, end, checksum):
            return px.Envelope(
                snapshot_chunk=px.SnapshotChunk(
                    view=view, after=after, records=records, end=end, checksum=checksum, has_newer=True
                )
            )
        case messages.SnapshotRefused(view, is_gone, reason):
            return px.Envelope(snapshot_refused=px.SnapshotRefused(view=view, gone=is_gone, reason=reason))


_DECODERS: Mapping[str, Callable[[Any], messages.Message]] = {
    "accept": lambda m: messages.Accept(
        _unpack_ballot(m.ballot), Slot(m.slot), m.value, Slot(m.chosen), m.inherited
    ),
    "accepted": lambda m: messages.Accepted(_unpack_ballot(m.ballot), tuple(m.slots)),
    "heartbeat": lambda m: messages.Heartbeat(
        _unpack_ballot(m.ballot),
        Slot(m.chosen),
        m.probe,
        _unpack_positions(m.reached),
        tuple(map(NodeId, m.excused)),
        m.snapshot_bytes,
        m.stalled,
        m.overtook,
    ),
    "forward": lambda m: messages.Forward(
        _unpack_ballot(m.ballot), m.start, m.number, m.kind, m.argument, m.caller
    ),
    "forwarded": lambda m: messages.Forwarded(
        _unpack_ballot(m.ballot),
        m.start,
        m.number,
        Slot(m.applied),
        m.result,
        unpack_error(m.error) if m.HasField("error") else None,
    ),
    "heartbeat_reply": lambda m: messages.HeartbeatReply(
        _unpack_ballot(m.ballot),
        m.probe,
        Slot(m.chosen),
        m.full,
        _unpack_positions(m.reached),
        m.compact_to,
        m.overfull,
        m.rests,
        m.for_room,
        m.disk_hangs,
        m.disk_is_behind,
    ),
    "pre_vote": lambda m: messages.PreVote(_unpack_ballot(m.ballot), Slot(m.chosen)),
    "pre_vote_reply": lambda m: messages.PreVoteReply(
        _unpack_ballot(m.ballot), m.granted, _unpack_ballot(m.promised), Slot(m.chosen)
    ),
    "prepare": lambda m: messages.Prepare(_unpack_ballot(m.ballot), Slot(m.first)),
    "promise": lambda m: messages.Promise(
        _unpack_ballot(m.ballot),
        Slot(m.first),
        Slot(m.chosen),
        _unpack_values(m.accepted),
        tuple(messages.LostValue(Slot(item.slot), _unpack_ballot(item.ballot)) for item in m.lost),
        m.more,
    ),
    "nack": lambda m: messages.Nack(_unpack_ballot(m.ballot), _unpack_ballot(m.promised)),
    "learn": lambda m: messages.Learn(Slot(m.first), Slot(m.last)),
    "learned": lambda m: messages.Learned(Slot(m.chosen), _unpack_values(m.entries)),
    "read_index": lambda m: messages.ReadIndex(m.read),
    "read_index_reply": lambda m: messages.ReadIndexReply(
        m.read, Slot(m.slot) if m.HasField("slot") else None
    ),
    "take_over": lambda m: messages.TakeOver(_unpack_ballot(m.ballot), Slot(m.chosen)),
    "show": lambda m: messages.Show(Slot(m.first), Slot(m.last)),
    "shown": lambda m: messages.Shown(_unpack_values(m.entries)),
    "compare": lambda m: messages.Compare(
        _unpack_chain(m.common), tuple(map(NodeId, m.upheld_by)), m.wants_reply
    ),
    "trimmed": lambda m: messages.Trimmed(Slot(m.first), Slot(m.chosen)),
    "snapshot_ask": lambda m: messages.SnapshotAsk(m.view, m.after),
    "snapshot_chunk": lambda m: messages.SnapshotChunk(m.view, m.after, m.records, m.end, m.checksum),
    "snapshot_refused": lambda m: messages.SnapshotRefused(m.view, m.gone, m.reason),
}


def unpack_message(envelope: px.Envelope, sender: NodeId, to: NodeId) -> messages.Envelope:
    """Invert ``pack_message``, adding sender and receiver. Raises ``ProtocolViolation``, or ``WrongCluster``
    if the sender's release is too old."""
    kind = envelope.WhichOneof("message")
    if kind is None:
        raise ProtocolViolation(f"node {sender} sent an envelope without a known message")
    check_message(envelope, kind, sender)
    message = _DECODERS[kind](getattr(envelope, kind))
    if type(message) in messages.CHAINED_MESSAGES:
        messages.set_folded(message, _unpack_chain(envelope.folded))
    return messages.Envelope(sender, to, message)
