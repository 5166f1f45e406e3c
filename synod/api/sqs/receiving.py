"""ReceiveMessage, and the calls that take a receipt handle.

A message is hidden in the journal before it is handed out, and stays there until it is deleted. So whoever
dies, consumer or API process, it comes again when its visibility timeout is over.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

import trio

from cluster.keys import uuid_of
from cluster.messages import offers
from cluster.messages.offers import Stored
from cluster.messages.records import VISIBILITY_S_MAX, Message, Queue, Sent, sent_key
from cluster.offers import together
from cluster.update import Contended
from journal.offers import Offer, Put
from synod.api.aws.arns import Arns
from synod.api.aws.errors import THROTTLED, ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.core.queues import Queues, Store
from synod.api.core.quotas import NOTHING, ONE, SHARE_RULE, Usage
from synod.api.sqs import bodies
from synod.api.sqs.attributes import WAIT_S_MAX
from synod.api.sqs.calls import (
    BATCH_MAX,
    FULL,
    Entry,
    Outcome,
    change,
    each,
    queue_of,
    single_and_batch,
    within,
)
from synod.api.sqs.contents import md5, md5_of_attributes, sequence_number, shown_attribute

PAUSE_S_MIN = 0.001
RECEIVED_BYTES_MAX = 1024 * 1024
"""Of one answer: well within what a node returns for one read."""

_HANDLE = re.compile(r"[0-9a-f]{32}_(?P<id>.{1,255})_[0-9]{1,19}")

Taking = tuple[Offer | None, list[Entry]]
"""An offer, and the messages to return if it is accepted."""


@acts_on(
    "QueueUrl MaxNumberOfMessages VisibilityTimeout WaitTimeSeconds ReceiveRequestAttemptId"
    " AttributeNames MessageSystemAttributeNames MessageAttributeNames"
)
async def receive_message(call: Call[Arns]) -> Mapping[str, Any]:
    queue, _ = queue_of(call)
    count = within(call.params, "MaxNumberOfMessages", 1, BATCH_MAX, 1)
    hidden_s = within(call.params, "VisibilityTimeout", 0, VISIBILITY_S_MAX, queue.visibility_timeout)
    wait_s = within(call.params, "WaitTimeSeconds", 0, WAIT_S_MAX, queue.receive_message_wait_time_seconds)
    deadline = trio.current_time() + wait_s
    began = call.now()
    while call.api.queues.expiry(queue_of(call)[0], began):
        await change(call, lambda queues: (queues.expiry(queue_of(call)[0], began), None))
    if _attempt_key(call, queue) and (taken := await change(call, lambda _: _retried(call, hidden_s))):
        return {"Messages": taken}
    is_long_poll = False
    with ExitStack() as places:
        while True:
            store = call.api.queues.store(queue_of(call)[0].store)
            if store.backlog.ready_at() <= call.now():
                async with store.receiving:
                    taken = await _take(call, count, hidden_s)
                if taken:
                    return {"Messages": taken}
            elif trio.current_time() < deadline:
                if not is_long_poll:
                    places.enter_context(_long_poll(call, queue))
                    is_long_poll = True
                await _wait(call, store, deadline)
            else:
                return {}


@contextmanager
def _long_poll(call: Call[Arns], queue: Queue) -> Iterator[None]:
    """Count the call among the long polls, and no longer among the other requests. Raises ``ApiError``."""
    polls, most = call.api.long_polls, call.api.settings.requests_inflight_max
    team = call.api.teams.owner(queue.name)
    if polls.total.count >= most:
        raise ApiError(THROTTLED, f"Rate exceeded: {most} long polls are already waiting at this process.")
    if not polls.admits(team, ONE, Usage(most)):
        why = f"team {team} has used its share of this process's {most} long polls"
        raise ApiError(THROTTLED, f"Rate exceeded: {why}; {SHARE_RULE}.")
    polls.add(team, ONE)
    try:
        yield
    finally:
        polls.add(team, NOTHING - ONE)


async def _wait(call: Call[Arns], store: Store, deadline: float) -> None:
    """Return when a message may be ready, or at the deadline."""
    ready_in_s = max(store.backlog.ready_at() - call.now(), PAUSE_S_MIN)
    with trio.move_on_at(min(deadline, trio.current_time() + ready_in_s)):
        await store.news.park()


async def _take(call: Call[Arns], count: int, hidden_s: int) -> list[Entry]:
    """Hide the next messages and return them. Empty: the queue has changed, look again."""
    try:
        try:
            return await change(call, lambda _: _taking(call, count, hidden_s, dead_letters=True))
        except ApiError as error:
            if error.code != FULL:
                raise
        return await change(call, lambda _: _taking(call, count, hidden_s, dead_letters=False))
    except Contended:
        return []


async def _taking(call: Call[Arns], count: int, hidden_s: int, *, dead_letters: bool) -> Taking:
    """``dead_letters``: whether to move messages that were received too often; not to a full queue."""
    (queue, _), now = queue_of(call), call.now()
    ready = list(islice(call.api.queues.store(queue.store).backlog.ready(now), count))
    while sum(it.envelope.size for it in ready) > RECEIVED_BYTES_MAX and len(ready) > 1:
        ready.pop()
    if not ready:
        return None, []
    taken = []
    for stored, body in zip(ready, await bodies.read(call.api.journal, queue, ready), strict=True):
        if body is None:  # deleted meanwhile; or by hand, and then its envelope must follow
            return offers.remove(queue, [stored]), []
        if dead_letters and (move := await _dead_letter(call, queue, stored, body)):
            return move, []
        envelope = replace(
            stored.envelope,
            receives=stored.envelope.receives + 1,
            first_received_at=stored.envelope.first_received_at or now,
        )
        taken.append((stored._replace(envelope=envelope), body.message))
    return _hiding(call, queue, taken, hidden_s)


def _hiding(call: Call[Arns], queue: Queue, taken: Sequence[tuple[Stored, Message]], hidden_s: int) -> Taking:
    offer = offers.hide(queue, [_hidden(call, stored, hidden_s) for stored, _ in taken])
    if key := _attempt_key(call, queue):
        handles = " ".join(_handle(queue, stored) for stored, _ in taken)
        offer = together(offer, Offer((Put(key, Sent(id=handles, position=0, sent_at=call.now()).pack()),)))
    return offer, [_shown(call, queue, stored, message) for stored, message in taken]


def _hidden(call: Call[Arns], stored: Stored, hidden_s: int) -> Stored:
    return stored._replace(envelope=replace(stored.envelope, visible_at=call.now() + hidden_s))


def _attempt_key(call: Call[Arns], queue: Queue) -> bytes | None:
    """An attempt is stored and expires like a deduplication id, which cannot contain a space."""
    attempt = call.get("ReceiveRequestAttemptId")
    return sent_key(queue.store, f"receive {attempt}") if attempt and queue.is_fifo else None


async def _retried(call: Call[Arns], hidden_s: int) -> Taking:
    """Return the messages of the receive with the same attempt id, if it still holds them all."""
    queue, _ = queue_of(call)
    key = _attempt_key(call, queue)
    record = await call.api.journal.get(key) if key else None
    if record is None or (attempt := Sent.unpack(record.value)).has_expired(call.now()):
        return None, []
    taken = []
    for handle in attempt.id.split():
        stored = _message_of(call, queue, handle)
        body = stored and (await bodies.read(call.api.journal, queue, [stored]))[0]
        if not stored or not body or not _holds(call, queue, stored, handle):
            return None, []
        taken.append((stored, body.message))
    return _hiding(call, queue, taken, hidden_s)


async def _dead_letter(call: Call[Arns], queue: Queue, stored: Stored, body: bodies.Body) -> Offer | None:
    """Return the offer that moves a message to the dead-letter queue, if it was received too often."""
    dead, _ = call.api.queues.by_name.get(queue.dead_letter_queue, (None, 0))
    if dead is None or stored.envelope.receives < queue.max_receive_count:
        return None
    message = body.message
    if call.api.queues.upload_refusal(dead, [message]):
        return None
    if message.id in call.api.queues.store(dead.store).backlog.messages:
        message = replace(message, id=uuid_of(call.new_id()))
    system = {**message.system, "DeadLetterQueueSourceArn": call.arns.arn("sqs", queue.name)}
    sending = await bodies.prepare(
        call.api, dead, [replace(message, system=system)], encrypt=body.is_encrypted
    )
    return together(offers.remove(queue, [stored]), sending)


def _shown(call: Call[Arns], queue: Queue, stored: Stored, message: Message) -> Entry:
    envelope = stored.envelope
    system = {
        "SentTimestamp": str(int(envelope.sent_at * 1000)),
        "ApproximateReceiveCount": str(envelope.receives),
        "ApproximateFirstReceiveTimestamp": str(int((envelope.first_received_at or 0) * 1000)),
        "MessageGroupId": message.group,
        "SequenceNumber": sequence_number(stored.created, envelope.position) if message.group else "",
        **message.system,
    }
    asked = {*call.get("AttributeNames", []), *call.get("MessageSystemAttributeNames", [])}
    names = set(call.get("MessageAttributeNames", []))
    prefixes = ("",) if names & {"All", "*"} else tuple(name[:-2] for name in names if name.endswith(".*"))
    own = {name: it for name, it in message.attributes.items() if name in names or name.startswith(prefixes)}
    return {
        "MessageId": message.id,
        "ReceiptHandle": _handle(queue, stored),
        "MD5OfBody": md5(message.body.encode()),
        "Body": message.body,
        "Attributes": {name: text for name, text in system.items() if text and asked & {"All", name}} or None,
        "MD5OfMessageAttributes": md5_of_attributes(own),
        "MessageAttributes": {name: shown_attribute(it) for name, it in own.items()} or None,
    }


async def _by_handles(
    find: Callable[[Call[Arns], Queue, Entry], Stored | None],
    offer_of: Callable[[Queue, Sequence[Stored]], Offer],
    call: Call[Arns],
    entries: Sequence[Entry],
) -> Sequence[Outcome]:
    """Change the messages that ``find`` returns with one offer. None from it is a success."""

    def decide(_: Queues) -> tuple[Offer | None, Sequence[Outcome]]:
        queue = queue_of(call)[0]
        found = each(partial(find, call, queue), entries)
        messages = {it.id: it for it in found if isinstance(it, Stored)}
        outcomes: list[Outcome] = [it if isinstance(it, ApiError) else {} for it in found]
        return offer_of(queue, [*messages.values()]) if messages else None, outcomes

    return await change(call, decide)


def _to_delete(call: Call[Arns], queue: Queue, entry: Entry) -> Stored | None:
    """A stale handle must not release a group: its next message would overtake one that is in flight."""
    handle = entry["ReceiptHandle"]
    stored = _message_of(call, queue, handle)
    if stored is None or _holds(call, queue, stored, handle):
        return stored
    if queue.is_fifo:
        why = "Reason: The receipt handle has expired."
        raise invalid(f"Value {handle} for parameter ReceiptHandle is invalid. {why}")
    return None if stored.envelope.group and stored.envelope.visible_at > call.now() else stored


def _to_hide(call: Call[Arns], queue: Queue, entry: Entry) -> Stored:
    hidden_s = within(entry, "VisibilityTimeout", 0, VISIBILITY_S_MAX, queue.visibility_timeout)
    stored = _message_of(call, queue, entry["ReceiptHandle"])
    if stored is None or not _holds(call, queue, stored, entry["ReceiptHandle"]):
        raise ApiError(
            "MessageNotInflight", "The message was deleted, or its visibility timeout has expired."
        )
    return _hidden(call, stored, hidden_s)


def _handle(queue: Queue, stored: Stored) -> str:
    return f"{queue.store}_{stored.id}_{stored.envelope.receives}"


def _holds(call: Call[Arns], queue: Queue, stored: Stored, handle: str) -> bool:
    """Say whether a handle is that of the latest receive, and its visibility timeout has not expired."""
    return _handle(queue, stored) == handle and stored.envelope.visible_at > call.now()


def _message_of(call: Call[Arns], queue: Queue, handle: str) -> Stored | None:
    """Return the message of the handle of any receive; None if this queue does not have it."""
    parts = _HANDLE.fullmatch(handle)
    if parts is None:
        raise ApiError("ReceiptHandleIsInvalid", f"{handle[:100]!r} is not a receipt handle.")
    messages = call.api.queues.store(queue.store).backlog.messages
    return messages.get(parts["id"]) if handle.startswith(queue.store) else None


HANDLERS = {
    **single_and_batch("DeleteMessage", "ReceiptHandle", partial(_by_handles, _to_delete, offers.remove)),
    **single_and_batch(
        "ChangeMessageVisibility",
        "ReceiptHandle VisibilityTimeout",
        partial(_by_handles, _to_hide, offers.hide),
    ),
}
