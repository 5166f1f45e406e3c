"""The send queue of one peer: which message goes next, and which is dropped. PURE.

An entry of 2 MiB occupies a link of 10 Mbit/s for longer than an election timeout. So large messages travel
in parts, and there are three FIFO queues (*lanes*), by priority:

* *Control*: heartbeats, votes, acknowledgements, lease renewals, and a few small forwarded offers. They go
  between any two parts.
* *Responses* with values, which a peer has asked for. It asks for one at a time, so they cannot starve the
  third lane; and a peer that lags cannot use new entries before it has these.
* *Entries*: Accepts, and other forwarded offers.

Paxos tolerates loss and reordering, so nothing here affects safety.
"""

from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import replace
from typing import Final, NamedTuple

from journal.node.requests.leader_calls import LEASE_CALLS
from journal.paxos.messages import (
    Accept,
    Forward,
    Heartbeat,
    Learned,
    Message,
    Prepare,
    Promise,
    Shown,
    SnapshotChunk,
    message_bytes,
)
from journal.types import Ballot

PARCEL_BYTES_MAX: Final = 64 * 1024
"""A larger Paxos message is sent in parts of this size. A part takes 0.2 s if four peers share 10 Mbit/s."""
_WITH_LOG_DATA: Final = frozenset((Accept, Promise, Learned, Shown, SnapshotChunk))


class Parcel(NamedTuple):
    """Messages to write together, or part number ``part`` (from 0) of one message."""

    messages: list[Message]
    part: int = 0
    parts: int = 1


class _Queued(NamedTuple):
    number: int
    size: int
    message: Message
    key: Hashable


def is_commit_notice(message: Message) -> bool:
    """Return whether ``message`` only announces chosen slots, and needs no response."""
    return type(message) is Heartbeat and message.probe == 0


def _repeat_key(message: Message) -> tuple[object, ...] | None:
    """Return a key that is equal for retransmissions of a message; None if it carries no log data."""
    if type(message) is Accept:
        return Accept, message.ballot, message.slot
    match message:
        case Promise() if message.accepted:
            return Promise, message.ballot, message.first
        case Learned() | Shown() if message.entries:
            return type(message), message.entries[0].slot
        case SnapshotChunk():
            return SnapshotChunk, message.view, message.after
    return None


class SendQueue:
    """The messages queued for one peer."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes = 0
        self._bytes_max = bytes_max
        self._control: deque[_Queued] = deque()
        self._responses: deque[_Queued] = deque()
        self._entries: deque[_Queued] = deque()
        self._keys: set[Hashable] = set()
        self._count = 0
        self._ballot = Ballot.ZERO
        self._large: _Queued | None = None
        """The message that is travelling in parts."""
        self._next_part = 0
        self._is_part_due = False

    def __bool__(self) -> bool:
        return self.bytes > 0

    def put(self, message: Message) -> bool:
        """Queue ``message``, unless a copy of it is already queued. Return False if the queue is full."""
        size = message_bytes(message)
        key = _repeat_key(message) if type(message) in _WITH_LOG_DATA else None
        if key in self._keys:
            return True
        self._drop_superseded(message)
        lane = self._lane_of(message, key, size)
        # Entries leave room for control messages, and an empty lane takes a message of any size.
        reserve = 0 if lane is self._control else self._bytes_max // 32
        if lane and self.bytes + size + reserve > self._bytes_max:
            return False
        self._count += 1
        self.bytes += size
        lane.append(_Queued(self._count, size, message, key))
        if key is not None:
            self._keys.add(key)
        return True

    def _lane_of(self, message: Message, key: Hashable, size: int) -> deque[_Queued]:
        if type(message) is Accept or is_commit_notice(message):
            return self._entries
        if type(message) is Forward and message.kind not in LEASE_CALLS and not message.is_express:
            return self._entries
        # The empty page that ends a promise must stay behind the page before it.
        if key is not None or (type(message) is Promise and message.first > message.chosen + 1):
            return self._responses
        return self._control if size <= PARCEL_BYTES_MAX else self._responses

    def _drop_superseded(self, message: Message) -> None:
        """Drop queued messages that ``message`` makes obsolete."""
        if type(message) is Accept:
            last = self._entries[-1].message if self._entries else None
            if (
                isinstance(last, Heartbeat)
                and last.ballot == message.ballot
                and last.chosen <= message.chosen
            ):
                self._release(self._entries.pop())
        elif isinstance(message, (Prepare, Promise)) and message.ballot > self._ballot:
            self._ballot = message.ballot
            self._drop(lambda old: isinstance(old, (Accept, Promise)) and old.ballot < self._ballot)
        elif type(message) is Learned and message.entries:
            learned = message.entries[-1].slot
            while self._entries and _is_about_slots_up_to(self._entries[0].message, learned):
                self._release(self._entries.popleft())

    def _drop(self, is_useless: Callable[[Message], bool]) -> None:
        for lane in (self._responses, self._entries):
            for _ in range(len(lane)):
                queued = lane.popleft()
                if is_useless(queued.message):
                    self._release(queued)
                else:
                    lane.append(queued)

    def _release(self, queued: _Queued) -> None:
        self.bytes -= queued.size
        self._keys.discard(queued.key)

    def trim(self, bytes_max: int) -> None:
        """After a disconnect, drop a half-sent message, and the oldest others beyond ``bytes_max``."""
        if self._large is not None:
            self._release(self._large)
            self._large = None
        while self.bytes > max(bytes_max, 0):
            lanes = filter(None, (self._control, self._responses, self._entries))
            self._release(min(lanes, key=lambda lane: lane[0].number).popleft())

    def take(self) -> Parcel:
        """Remove and return what to write next: some messages, one part of a large one, or nothing."""
        bulk = self._responses or self._entries
        if self.bytes <= PARCEL_BYTES_MAX and not self._responses:  # the usual case: everything fits
            messages = [queued.message for queued in sorted((*self._control, *self._entries))]
            self._control.clear()
            self._entries.clear()
            self._keys.clear()
            self.bytes = 0
            return Parcel(messages)
        if self._large is None and bulk and bulk[0].size > PARCEL_BYTES_MAX and not self._must_wait(bulk[0]):
            self._large, self._next_part, self._is_part_due = bulk.popleft(), 0, False
        if self._large is None:
            taken = self._take_from(self._control) + self._take_from(bulk)
            taken.sort()
        else:
            taken = [] if self._is_part_due else self._take_from(self._control)
            self._is_part_due = bool(taken)
            if not taken:
                return self._take_part(self._large)
        messages = [queued.message for queued in taken]
        if self._entries or self._large is not None:
            messages = [
                replace(sent, overtook=True) if type(sent) is Heartbeat else sent for sent in messages
            ]
        return Parcel(messages)

    def _must_wait(self, queued: _Queued) -> bool:
        """Return whether ``queued`` is a forwarded offer that might overtake one of the same client."""
        control = self._control
        return type(queued.message) is Forward and bool(control) and control[0].number < queued.number

    def _take_from(self, lane: deque[_Queued]) -> list[_Queued]:
        taken, bytes_left = [], PARCEL_BYTES_MAX
        while lane and lane[0].size <= bytes_left and not self._must_wait(lane[0]):
            queued = lane.popleft()
            bytes_left -= queued.size
            self._release(queued)
            taken.append(queued)
        return taken

    def _take_part(self, large: _Queued) -> Parcel:
        parcel = Parcel([large.message], self._next_part, -(-large.size // PARCEL_BYTES_MAX))
        self._next_part += 1
        if self._next_part == parcel.parts:
            self._release(large)
            self._large = None
        return parcel


def _is_about_slots_up_to(message: Message, slot: int) -> bool:
    if isinstance(message, Accept):
        return message.slot <= slot
    return isinstance(message, Heartbeat) and message.chosen <= slot
