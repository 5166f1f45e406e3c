"""Every change of a message queue, as an offer. PURE."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from cluster.messages.records import (
    INLINE_BYTES_MAX,
    OFFER_INLINE_BYTES_MAX,
    PART_BYTES_MAX,
    QUEUE_BYTES_MAX,
    QUEUE_MESSAGES_MAX,
    TOTAL,
    TOTAL_BYTES_MAX,
    TOTAL_MESSAGES_MAX,
    Envelope,
    Message,
    Part,
    Queue,
    Size,
    Upload,
    body_key,
    envelope_key,
    parts_prefix,
    queue_key,
    size_key,
    upload_key,
)
from journal.offers import Adjust, Delete, DeleteRange, Mutation, Offer, Put, Reason, Rejected, prefix_range

IN_PARTS = b"in parts"
"""In place of the body of a message that was uploaded in parts."""


class Stored(NamedTuple):
    """A message's envelope as the journal has it."""

    id: str
    envelope: Envelope
    created: int
    revision: int


class Uploaded(NamedTuple):
    name: str
    revision: int


def start_counting() -> Offer:
    """Create the size of all queues, before the first of them; rejected if it exists."""
    return Offer((Put(TOTAL, Size().pack()),), expect=((TOTAL, 0),), label="count the messages of all queues")


def put_queue(queue: Queue, before: Queue | None = None, revision: int = 0) -> Offer:
    """Create a queue, or change the one that is ``before`` at ``revision``. Another store purges it."""
    key = queue_key(queue.name)
    mutations: list[Mutation] = [Put(key, queue.pack())]
    if before is None or before.store != queue.store:
        mutations.append(Put(size_key(queue.store), Size().pack()))
        mutations += [Delete(size_key(before.store))] if before else []
    what = "create" if before is None else "change" if before.store == queue.store else "purge"
    return Offer(tuple(mutations), expect=((key, revision),), label=f"{what} queue {queue.name}")


def delete_queue(queue: Queue, revision: int) -> Offer:
    key = queue_key(queue.name)
    mutations = (Delete(key), Delete(size_key(queue.store)))
    return Offer(mutations, expect=((key, revision),), label=f"delete queue {queue.name}")


def too_large(messages: Sequence[Message]) -> Iterator[Message]:
    """Yield those that do not fit into the offer that sends them all."""
    free = OFFER_INLINE_BYTES_MAX
    for message in messages:
        if (size := message.size) > min(free, INLINE_BYTES_MAX):
            yield message
        else:
            free -= size


def start_upload(name: str, queue: Queue, message: Message, now: float) -> Offer:
    key, record = upload_key(name), Upload(store=queue.store, message=message.id, started_at=now)
    return Offer((Put(key, record.pack()),), expect=((key, 0),), label=f"upload to queue {queue.name}")


def upload(started: Uploaded, message: Message) -> Iterator[Offer]:
    """Yield an offer for each part of a message."""
    packed, expect = message.pack(), ((upload_key(started.name), started.revision),)
    for start in range(0, len(packed), PART_BYTES_MAX):
        part = Part(data=packed[start : start + PART_BYTES_MAX])
        put = Put(parts_prefix(started.name) + b"%08d" % start, part.pack())
        yield Offer((put,), expect=expect, label="upload a part of a message")


def abandon(name: str, record: Upload, envelope_revision: int) -> Offer:
    """Delete an upload, unless its message has been sent meanwhile."""
    expect = ((envelope_key(record.store, record.message), envelope_revision),)
    return Offer(_delete_upload(name), expect=expect, label="delete an abandoned upload")


def _delete_upload(name: str) -> tuple[Mutation, ...]:
    return (Delete(upload_key(name)), DeleteRange(*prefix_range(parts_prefix(name)))) if name else ()


def send(
    queue: Queue,
    messages: Sequence[Message],
    now: float,
    delays_s: Sequence[int] = (),
    uploads: Mapping[str, Uploaded] | None = None,
) -> Offer:
    """Append messages, in this order; each takes four of an offer's operations.

    It is rejected if the queue ``is_full``, if it was purged or deleted since it was read (``ABSENT``), or
    if it holds a message of one of these ids. ``delays_s``: of each message, in place of the queue's.
    ``uploads``: of those that are ``too_large``, by id.
    """
    mutations: list[Mutation] = []
    uploads = uploads or {}
    expect = [(key(queue.store, it.id), 0) for it in messages for key in (envelope_key, body_key)]
    expect += [(upload_key(it.name), it.revision) for it in uploads.values()]
    for position, message in enumerate(messages):
        visible_at = now + (delays_s[position] if delays_s else queue.delay_seconds)
        envelope = Envelope(
            group=message.group,
            position=position,
            size=message.size,
            sent_at=now,
            visible_at=visible_at,
            upload=uploads[message.id].name if message.id in uploads else "",
        )
        mutations.append(Put(envelope_key(queue.store, message.id), envelope.pack()))
        mutations.append(
            Put(body_key(queue.store, message.id), IN_PARTS if envelope.upload else message.pack())
        )
    more = {"messages": len(messages), "bytes": sum(message.size for message in messages)}
    most = {"messages": QUEUE_MESSAGES_MAX, "bytes": QUEUE_BYTES_MAX}
    total = Adjust(TOTAL, more, maximum={"messages": TOTAL_MESSAGES_MAX, "bytes": TOTAL_BYTES_MAX})
    return Offer(
        (Adjust(size_key(queue.store), more, maximum=most), total, *mutations),
        expect=tuple(expect),
        label=f"send {len(messages)} to queue {queue.name}",
    )


def is_full(queue: Queue, receipt: Rejected) -> bool:
    """Say whether an offer was rejected because the queue has no room for what it sends."""
    return receipt.reason is Reason.BOUNDS and receipt.key in (size_key(queue.store), TOTAL)


def hide(queue: Queue, changed: Sequence[Stored]) -> Offer:
    """Write new envelopes over those that were read: of two receivers, one gets the message."""
    return Offer(
        tuple(Put(envelope_key(queue.store, it.id), it.envelope.pack()) for it in changed),
        expect=_unchanged(queue.store, changed),
        label=f"hide {len(changed)} in queue {queue.name}",
    )


def remove(queue: Queue, messages: Sequence[Stored]) -> Offer:
    """Delete messages and give their room back, once."""
    return Offer(
        (Adjust(size_key(queue.store), _less(messages)), *discard(queue.store, messages).mutations),
        expect=_unchanged(queue.store, messages),
        label=f"delete {len(messages)} from queue {queue.name}",
    )


def discard(store: str, messages: Sequence[Stored]) -> Offer:
    """Delete messages from a store that is no queue's any more."""
    mutations = (Delete(key(store, it.id)) for it in messages for key in (envelope_key, body_key))
    parts = (mutation for it in messages for mutation in _delete_upload(it.envelope.upload))
    return Offer(
        (Adjust(TOTAL, _less(messages)), *mutations, *parts),
        expect=_unchanged(store, messages),
        label=f"discard {len(messages)} purged messages",
    )


def _less(messages: Sequence[Stored]) -> dict[str, int]:
    return {"messages": -len(messages), "bytes": -sum(it.envelope.size for it in messages)}


def _unchanged(store: str, messages: Sequence[Stored]) -> tuple[tuple[bytes, int], ...]:
    return tuple((envelope_key(store, it.id), it.revision) for it in messages)
