"""SendMessage and its batch."""

import hashlib
import re
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from cluster.keys import uuid_of
from cluster.messages.records import MESSAGE_BYTES_MAX, Message, Queue, Sent, sent_key
from cluster.offers import together
from journal.offers import Offer, Put
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.core.calls import Call
from synod.api.core.queues import Queues
from synod.api.sqs import bodies
from synod.api.sqs.attributes import DELAY_S_MAX
from synod.api.sqs.calls import FULL, Entry, Outcome, change, each, queue_of, single_and_batch, within
from synod.api.sqs.contents import checked_text, md5, md5_of_attributes, read_attributes, sequence_number

GROUP, DEDUPLICATION = "MessageGroupId", "MessageDeduplicationId"
TRACE_BYTES_MAX = 1_024


class Draft(NamedTuple):
    message: Message
    delay_s: int
    checksums: Entry


async def send(call: Call[Arns], entries: Sequence[Entry]) -> Sequence[Outcome]:
    async def decide(_: Queues) -> tuple[Offer | None, tuple[Queue, list[Draft | ApiError]]]:
        queue = queue_of(call)[0]
        read = each(partial(_draft, call, queue), entries)
        drafts = [it for it in read if isinstance(it, Draft)]
        if sum(it.message.size for it in drafts) > MESSAGE_BYTES_MAX:
            raise ApiError("BatchRequestTooLong", f"A batch holds at most {MESSAGE_BYTES_MAX} bytes.")
        if not drafts:
            return None, (queue, read)
        if queue.is_fifo:
            return await _deduplicated(call, queue, drafts), (queue, read)
        return await _sending(call, queue, drafts), (queue, read)

    queue, read = await change(call, decide)
    drafts = [it for it in read if isinstance(it, Draft)]
    ids = iter(await _fifo_ids(call, queue, drafts) if queue.is_fifo else map(_id, drafts))
    return [{**next(ids), **it.checksums} if isinstance(it, Draft) else it for it in read]


def _id(draft: Draft) -> Entry:
    return {"MessageId": draft.message.id}


async def _deduplicated(call: Call[Arns], queue: Queue, drafts: Sequence[Draft]) -> Offer | None:
    """Return the offer that sends the messages whose deduplication id was not used lately, if any."""
    keys = [sent_key(queue.store, it.message.system[DEDUPLICATION]) for it in drafts]
    records = (await call.api.journal.get_many(keys)).records
    new: dict[bytes, Draft] = {}
    for key, record, draft in zip(keys, records, drafts, strict=True):
        if record is None or Sent.unpack(record.value).has_expired(call.now()):
            new.setdefault(key, draft)
    if not new:
        return None
    puts = (
        Put(key, Sent(id=it.message.id, position=position, sent_at=call.now()).pack())
        for position, (key, it) in enumerate(new.items())
    )
    expect = {key: record.mod if record else 0 for key, record in zip(keys, records, strict=True)}
    return together(
        await _sending(call, queue, [*new.values()]), Offer(tuple(puts), expect=tuple(expect.items()))
    )


async def _fifo_ids(call: Call[Arns], queue: Queue, drafts: Sequence[Draft]) -> list[Entry]:
    """Return the id and sequence number of the message that holds each draft's deduplication id."""
    keys = [sent_key(queue.store, it.message.system[DEDUPLICATION]) for it in drafts]
    ids = []
    for draft, record in zip(
        drafts, (await call.api.journal.get_many(keys)).records if keys else (), strict=True
    ):
        if record is None:  # a duplicate, and its original has just expired
            ids.append(_id(draft))
            continue
        sent = Sent.unpack(record.value)
        ids.append({"MessageId": sent.id, "SequenceNumber": sequence_number(record.mod, sent.position)})
    return ids


async def _sending(call: Call[Arns], queue: Queue, drafts: Sequence[Draft]) -> Offer:
    """Return the offer that sends messages. Raises ``ApiError`` if the queue's team has no room for them."""
    messages = [it.message for it in drafts]
    if refusal := call.api.queues.refusal(queue, messages):
        raise ApiError(FULL, f"The queue is full: {refusal}.", status=403)
    return await bodies.prepare(
        call.api, queue, messages, () if queue.is_fifo else [it.delay_s for it in drafts]
    )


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
    if message.size > (limit := queue.maximum_message_size):
        raise invalid(f"The message has {message.size} bytes; the limit is {limit}.")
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


_VALUE, _LISTS = "(DataType StringValue BinaryValue)", "(StringListValues BinaryListValues)"
HANDLERS = single_and_batch(
    "SendMessage",
    f"MessageBody DelaySeconds {GROUP} {DEDUPLICATION}"
    f" MessageAttributes{_VALUE} MessageSystemAttributes{_VALUE}",
    send,
    unused=f"MessageAttributes{_LISTS} MessageSystemAttributes{_LISTS}",
)
