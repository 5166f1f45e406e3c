"""SendMessage and its batch."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.core.calls import Call
from api.sqs.attributes import DELAY_S_MAX
from api.sqs.calls import FULL, Entry, Outcome, commit, each, queue_of, single_and_batch, within
from api.sqs.contents import checked_text, md5, md5_of_attributes, read_attributes, sequence_number
from cluster.keys import uuid_of
from cluster.messages import offers
from cluster.messages.records import MESSAGE_BYTES_MAX, Message, Queue, Sent, sent_key
from cluster.offers import together
from journal.offers import Offer, Put

GROUP, DEDUPLICATION = "MessageGroupId", "MessageDeduplicationId"
TRACE_BYTES_MAX = 1_024


class Draft(NamedTuple):
    message: Message
    delay_s: int
    checksums: Entry


async def send(call: Call[Arns], entries: Sequence[Entry]) -> Sequence[Outcome]:
    while True:
        queue, _ = queue_of(call)
        read = each(partial(_draft, call, queue), entries)
        drafts = [it for it in read if isinstance(it, Draft)]
        if sum(it.message.size for it in drafts) > MESSAGE_BYTES_MAX:
            raise ApiError("BatchRequestTooLong", f"A batch holds at most {MESSAGE_BYTES_MAX} bytes.")
        sent = await (_send_once if queue.is_fifo else _send)(call, queue, drafts) if drafts else []
        if sent is not None:
            ids = iter(sent)
            return [{**next(ids), **it.checksums} if isinstance(it, Draft) else it for it in read]


async def _send(call: Call[Arns], queue: Queue, drafts: Sequence[Draft]) -> list[Entry] | None:
    """Return the ids of the messages; None: try again."""
    offer = _sending(call, queue, [it.message for it in drafts], [it.delay_s for it in drafts])
    return [{"MessageId": it.message.id} for it in drafts] if await commit(call, offer) else None


async def _send_once(call: Call[Arns], queue: Queue, drafts: Sequence[Draft]) -> list[Entry] | None:
    """As ``_send``, but a message whose deduplication id was used lately stands for the one that used it."""
    keys = [sent_key(queue.store, it.message.system[DEDUPLICATION]) for it in drafts]
    records = dict(zip(keys, (await call.api.journal.get_many(keys)).records, strict=True))
    now = call.now()
    stood = {key: record.mod if record else 0 for key, record in records.items()}
    sent = {key: Sent.unpack(record.value) for key, record in records.items() if record}
    new: dict[bytes, Message] = {}
    for key, draft in zip(keys, drafts, strict=True):
        if key not in sent or sent[key].has_expired(now):
            sent[key] = Sent(id=draft.message.id, position=len(new), sent_at=now)
            new[key] = draft.message
    if new:
        noted = Offer(tuple(Put(key, sent[key].pack()) for key in new), expect=tuple(stood.items()))
        revision = await commit(call, together(_sending(call, queue, [*new.values()]), noted))
        if not revision:
            return None
        stood |= dict.fromkeys(new, revision)
    return [
        {"MessageId": sent[key].id, "SequenceNumber": sequence_number(stood[key], sent[key].position)}
        for key in keys
    ]


def _sending(
    call: Call[Arns], queue: Queue, messages: Sequence[Message], delays_s: Sequence[int] = ()
) -> Offer:
    """Return the offer that sends messages. Raises ``ApiError`` if the queue's team has no room for them."""
    if refusal := call.api.queues.refusal(queue, messages):
        raise ApiError(FULL, f"The queue is full: {refusal}.", status=403)
    return offers.send(queue, messages, call.now(), delays_s)


def _draft(call: Call[Arns], queue: Queue, entry: Entry) -> Draft:
    body = checked_text(entry["MessageBody"], "MessageBody")
    trace = read_attributes(entry.get("MessageSystemAttributes") or {})
    if any(it.data_type != "String" or len(it.value) > TRACE_BYTES_MAX for it in trace.values()):
        raise invalid(f"AWSTraceHeader must be a String of at most {TRACE_BYTES_MAX} bytes.")
    ids = _ids(queue, entry)
    message = Message(
        id=uuid_of(call.new_id()),
        body=body,
        group=ids[GROUP] if queue.is_fifo else "",
        attributes=read_attributes(entry.get("MessageAttributes") or {}),
        system={
            "SenderId": call.who.name or call.arns.account,
            **ids,
            **{name: it.value.decode() for name, it in trace.items()},
        },
    )
    if message.size > queue.maximum_message_size:
        raise invalid(f"The message has {message.size} bytes; this queue takes {queue.maximum_message_size}.")
    checksums = {
        "MD5OfMessageBody": md5(body.encode()),
        "MD5OfMessageAttributes": md5_of_attributes(message.attributes),
        "MD5OfMessageSystemAttributes": md5_of_attributes(trace),
    }
    delay_s = within(entry, "DelaySeconds", 0, 0 if queue.is_fifo else DELAY_S_MAX, queue.delay_seconds)
    return Draft(message, delay_s, checksums)


def _ids(queue: Queue, entry: Entry) -> dict[str, str]:
    """Return a message's group and deduplication id, as far as it has them."""
    ids = {name: entry[name] for name in (GROUP, DEDUPLICATION) if entry.get(name) is not None}
    for name, text in ids.items():
        if not re.fullmatch(r"[!-~]{1,128}", text):
            raise invalid(f"{name} must be 1 to 128 letters, digits and punctuation marks.")
    if queue.content_based_deduplication:
        ids.setdefault(DEDUPLICATION, hashlib.sha256(entry["MessageBody"].encode()).hexdigest())
    if queue.is_fifo and GROUP not in ids:
        raise ApiError("MissingParameter", f"The request must contain the parameter {GROUP}.")
    if queue.is_fifo and DEDUPLICATION not in ids:
        raise invalid(f"{DEDUPLICATION} is required unless the queue has ContentBasedDeduplication.")
    if not queue.is_fifo and DEDUPLICATION in ids:
        raise invalid(f"{DEDUPLICATION} is for FIFO queues only.")
    return ids


HANDLERS = single_and_batch("SendMessage", send)
