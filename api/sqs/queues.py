"""Queues: created, found, described, changed, purged, deleted."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.aws.pages import page
from api.core.calls import Call, Handler
from api.core.quotas import share_refusal
from api.sqs import attributes
from api.sqs.calls import FULL, commit, name_of, queue_of
from cluster.keys import NameInvalid
from cluster.messages import offers
from cluster.messages.records import Queue, queue_key

QUEUES_MAX = 1_000
TAGS_MAX = 50


async def create_queue(call: Call[Arns]) -> Mapping[str, Any]:
    """Create a queue; one that exists with the given attributes is no fault."""
    name, given = name_of(call), {"FifoQueue": "false", **call.get("Attributes", {})}
    try:
        queue_key(name)
    except NameInvalid as error:
        raise invalid(f"QueueName: {error}.") from None
    new = Queue(name=name, store=call.new_id(), created_at=call.now(), changed_at=call.now())
    new = _tagged(_configured(call, new, given), call.get("tags", {}))
    while name not in call.api.queues.by_name:
        if len(call.api.queues.by_name) >= QUEUES_MAX:
            raise ApiError(FULL, f"There can be at most {QUEUES_MAX} queues.", status=403)
        owner = call.api.teams.owner
        if why := share_refusal(owner(name), map(owner, call.api.queues.by_name), QUEUES_MAX, "queues"):
            raise ApiError(FULL, why, status=403)
        await commit(call, offers.start_counting())
        await commit(call, offers.put_queue(new))
    queue, _ = queue_of(call)
    if attributes.changed(queue, given) != queue:
        raise ApiError("QueueNameExists", f"The queue {name} already exists, with other attributes.")
    return {"QueueUrl": _url(call, name)}


async def get_queue_url(call: Call[Arns]) -> Mapping[str, Any]:
    return {"QueueUrl": _url(call, queue_of(call)[0].name)}


async def list_queues(call: Call[Arns]) -> Mapping[str, Any]:
    return _listed(call, "QueueUrls", lambda queue: queue.name.startswith(call.get("QueueNamePrefix", "")))


async def list_dead_letter_source_queues(call: Call[Arns]) -> Mapping[str, Any]:
    name = queue_of(call)[0].name
    return {"queueUrls": [], **_listed(call, "queueUrls", lambda queue: queue.dead_letter_queue == name)}


async def get_queue_attributes(call: Call[Arns]) -> Mapping[str, Any]:
    queue, _ = queue_of(call)
    every = attributes.shown(queue, call.api.queues.store(queue.store).backlog.counts(call.now()), call.arns)
    wanted = set(call.get("AttributeNames", []))
    if strange := wanted - {"All", *every}:
        raise attributes.unknown(min(strange))
    return {
        "Attributes": {name: text for name, text in every.items() if text and wanted & {"All", name}} or None
    }


async def set_queue_attributes(call: Call[Arns]) -> Mapping[str, Any]:
    return await _change(
        call, lambda it: _configured(call, replace(it, changed_at=call.now()), call.get("Attributes"))
    )


async def purge_queue(call: Call[Arns]) -> Mapping[str, Any]:
    return await _change(call, lambda queue: replace(queue, store=call.new_id()))


async def delete_queue(call: Call[Arns]) -> Mapping[str, Any]:
    while True:
        if await commit(call, offers.delete_queue(*queue_of(call))):
            return {}


async def list_queue_tags(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": queue_of(call)[0].tags or None}


async def tag_queue(call: Call[Arns]) -> Mapping[str, Any]:
    return await _change(call, lambda queue: _tagged(queue, {**queue.tags, **call.get("Tags")}))


async def untag_queue(call: Call[Arns]) -> Mapping[str, Any]:
    gone = set(call.get("TagKeys"))
    return await _change(call, lambda it: _tagged(it, {key: it.tags[key] for key in it.tags.keys() - gone}))


async def _change(call: Call[Arns], change: Callable[[Queue], Queue]) -> Mapping[str, Any]:
    while True:
        queue, revision = queue_of(call)
        if await commit(call, offers.put_queue(change(queue), queue, revision)):
            return {}


def _configured(call: Call[Arns], queue: Queue, given: Mapping[str, str]) -> Queue:
    queue = attributes.changed(queue, given)
    if given.get("RedrivePolicy"):
        dead, _ = call.api.queues.by_name.get(queue.dead_letter_queue, (None, 0))
        if dead is None or dead.name == queue.name or dead.is_fifo is not queue.is_fifo:
            why = f"{queue.dead_letter_queue} must be another queue that exists, of the same type"
            raise attributes.bad_value("RedrivePolicy", why)
    return queue


def _tagged(queue: Queue, tags: Mapping[str, str]) -> Queue:
    if len(tags) > TAGS_MAX or not all(0 < len(key) <= 128 and len(tags[key]) <= 256 for key in tags):
        raise invalid(f"Tags: at most {TAGS_MAX}, with keys of 1 to 128 characters and values of up to 256.")
    return replace(queue, tags=tags)


def _listed(call: Call[Arns], member: str, is_wanted: Callable[[Queue], bool]) -> dict[str, Any]:
    paging = {"maxResults": call.get("MaxResults"), "nextToken": call.get("NextToken")}
    asked = page(call.operation, paging, most=QUEUES_MAX, usual=QUEUES_MAX)
    known = call.api.queues.by_name
    names, token = asked.cut(
        (it for it in sorted(known) if it > asked.after and is_wanted(known[it][0])), str
    )
    return {member: [_url(call, name) for name in names], "NextToken": token} if names else {}


def _url(call: Call[Arns], name: str) -> str:
    return f"{call.scheme}://{call.here}/{call.arns.account}/{name}"


HANDLERS: Mapping[str, Handler[Arns]] = {
    "CreateQueue": create_queue,
    "DeleteQueue": delete_queue,
    "GetQueueAttributes": get_queue_attributes,
    "GetQueueUrl": get_queue_url,
    "ListDeadLetterSourceQueues": list_dead_letter_source_queues,
    "ListQueueTags": list_queue_tags,
    "ListQueues": list_queues,
    "PurgeQueue": purge_queue,
    "SetQueueAttributes": set_queue_attributes,
    "TagQueue": tag_queue,
    "UntagQueue": untag_queue,
}
