"""Queues: created, found, described, changed, purged, deleted."""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from cluster.iam import resource_policies
from cluster.keys import NameInvalid
from cluster.messages import offers
from cluster.messages.records import QUEUES, TOTAL, Queue, queue_key
from cluster.offers import together
from cluster.records.protections import Protection
from journal.offers import Offer
from synod.api.aws import tags
from synod.api.aws.actions import mistake_in
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.core.queues import Queues
from synod.api.core.quotas import share_refusal
from synod.api.sqs import attributes
from synod.api.sqs.calls import FULL, change, name_of, queue_of

QUEUES_MAX = 1_000


@acts_on("QueueName Attributes tags")
async def create_queue(call: Call[Arns]) -> Mapping[str, Any]:
    """Create a queue; it is not an error if it exists with the given attributes."""
    name, given = name_of(call), {"FifoQueue": "false", **call.get("Attributes", {})}
    with translate(NameInvalid, invalid, "QueueName: {}."):
        queue_key(name)
    new = Queue(name=name, store=call.new_id(), created_at=call.now(), changed_at=call.now())
    new = _tagged(call, _configured(call, new, given))
    await _check_encryption(call)

    async def decide(queues: Queues) -> tuple[Offer | None, None]:
        if name in queues.by_name:
            return None, None
        owner = call.api.teams.owner
        if why := share_refusal(owner(name), map(owner, queues.by_name), QUEUES_MAX, "queues"):
            raise ApiError(FULL, why, status=403)
        first = [] if await call.api.journal.get(TOTAL) else [offers.start_counting()]
        return together(offers.put_queue(new), *first), None

    await change(call, decide)
    queue, _ = queue_of(call)
    if attributes.changed(queue, given) != queue:
        raise ApiError("QueueNameExists", f"The queue {name} already exists, with different attributes.")
    if not new.tags.items() <= queue.tags.items():
        call.warnings["tags"] = "is not applied to a queue that exists: use TagQueue"
    return {"QueueUrl": _url(call, name)}


@acts_on("QueueName", ignored={"QueueOwnerAWSAccountId": "as in ARNs, any account means this cluster"})
async def get_queue_url(call: Call[Arns]) -> Mapping[str, Any]:
    return {"QueueUrl": _url(call, queue_of(call)[0].name)}


@acts_on("QueueNamePrefix MaxResults NextToken")
async def list_queues(call: Call[Arns]) -> Mapping[str, Any]:
    return _listed(call, "QueueUrls", lambda queue: queue.name.startswith(call.get("QueueNamePrefix", "")))


@acts_on("QueueUrl MaxResults NextToken")
async def list_dead_letter_source_queues(call: Call[Arns]) -> Mapping[str, Any]:
    name = queue_of(call)[0].name
    return {"queueUrls": [], **_listed(call, "queueUrls", lambda queue: queue.dead_letter_queue == name)}


@acts_on("QueueUrl AttributeNames")
async def get_queue_attributes(call: Call[Arns]) -> Mapping[str, Any]:
    queue, _ = queue_of(call)
    every = attributes.shown(queue, call.api.queues.store(queue.store).backlog.counts(call.now()), call.arns)
    wanted = set(call.get("AttributeNames", []))
    if strange := wanted - {"All", *every}:
        raise attributes.unknown(min(strange))
    return {
        "Attributes": {name: text for name, text in every.items() if text and wanted & {"All", name}} or None
    }


@acts_on("QueueUrl Attributes")
async def set_queue_attributes(call: Call[Arns]) -> Mapping[str, Any]:
    await _check_encryption(call)
    return await _update(
        call, lambda it: _configured(call, replace(it, changed_at=call.now()), call.get("Attributes"))
    )


@acts_on("QueueUrl")
async def purge_queue(call: Call[Arns]) -> Mapping[str, Any]:
    return await _update(call, lambda queue: replace(queue, store=call.new_id()))


@acts_on("QueueUrl")
async def delete_queue(call: Call[Arns]) -> Mapping[str, Any]:
    return await change(call, lambda _: (offers.delete_queue(*queue_of(call)), {}))


@acts_on("QueueUrl")
async def list_queue_tags(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": queue_of(call)[0].tags or None}


@acts_on("QueueUrl Tags TagKeys", serves="TagQueue UntagQueue")
async def change_tags(call: Call[Arns]) -> Mapping[str, Any]:
    return await _update(call, lambda queue: _tagged(call, queue))


async def _update(call: Call[Arns], changed: Callable[[Queue], Queue]) -> Mapping[str, Any]:
    def decide(_: Queues) -> tuple[Offer, Mapping[str, Any]]:
        queue, revision = queue_of(call)
        return offers.put_queue(changed(queue), queue, revision), {}

    return await change(call, decide)


async def _check_encryption(call: Call[Arns]) -> None:
    """Raise ``VaultClosed`` now if the cluster has no key, rather than for every message."""
    if call.get("Attributes", {}).get(attributes.ENCRYPTED, "").lower() == "true":
        await call.api.journal.seal(QUEUES, b"")


def _configured(call: Call[Arns], queue: Queue, given: Mapping[str, str]) -> Queue:
    if key := given.get(attributes.KMS_KEY):
        present = call.api.queues.by_name.get(queue.name)
        is_stored = present is not None and present[0].kms_master_key_id == key
        call.unenforced(Protection.KMS, attributes.KMS_KEY, is_stored=is_stored)
    queue = attributes.changed(queue, given)
    with suppress(ValueError, RecursionError):  # what is not JSON denies everything, and gets a warning
        if mistake := mistake_in(json.loads(given.get("Policy", ""))):
            raise ApiError("InvalidAttributeValue", f"Invalid value for the parameter Policy: {mistake}")
    if warning := resource_policies.warning(given.get("Policy", "")):
        call.warnings.setdefault("Policy", warning)
    if "RedrivePolicy" in given:
        queue = replace(queue, dead_letter_arn=attributes.foreign_target(given["RedrivePolicy"], call.arns))
    if given.get("RedrivePolicy"):
        dead, _ = call.api.queues.by_name.get(queue.dead_letter_queue, (None, 0))
        if dead is None or dead.name == queue.name or dead.is_fifo is not queue.is_fifo:
            why = f"{queue.dead_letter_queue} must be another existing queue of the same type"
            raise attributes.bad_value("RedrivePolicy", why)
        allowed = attributes.allowed_sources(dead.redrive_allow_policy)
        if allowed is not None and queue.name not in allowed:
            why = f"the RedriveAllowPolicy of {dead.name} does not allow {queue.name} as a source"
            raise attributes.bad_value("RedrivePolicy", why)
    return queue


def _tagged(call: Call[Arns], queue: Queue) -> Queue:
    added = call.get("Tags") or call.get("tags", {})
    return replace(queue, tags=tags.merge(queue.tags, added, call.get("TagKeys", ()), allow_reserved=True))


def _listed(call: Call[Arns], member: str, is_wanted: Callable[[Queue], bool]) -> dict[str, Any]:
    queues = call.api.queues.by_name
    names, more = call.paginate(queues, keep=lambda name: is_wanted(queues[name][0]), most=QUEUES_MAX)
    return {member: [_url(call, name) for name in names], **more} if names else {}


def _url(call: Call[Arns], name: str) -> str:
    return f"{call.url}/{call.arns.account}/{name}"
