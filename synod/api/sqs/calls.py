"""Helpers shared by the SQS handlers: a call's queue, changes, and batches."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from cluster import update
from cluster.iam.resource_policies import from_user
from cluster.messages.records import (
    QUEUE_BYTES_MAX,
    QUEUE_MESSAGES_MAX,
    TOTAL,
    TOTAL_BYTES_MAX,
    TOTAL_MESSAGES_MAX,
    Queue,
)
from journal.client import OfferRejected
from journal.errors import OfferInvalid
from journal.offers import Reason
from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.aws.errors import INVALID, ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call, Handler
from synod.api.core.queues import Queues

BATCH_MAX = 10
FULL = "OverLimit"
UNUSED = "AWS ignores it too"
REPAIRS = ("GetQueueUrl", "GetQueueAttributes", "ListQueueTags", "SetQueueAttributes", "DeleteQueue")
"""Terraform reads a queue's attributes and tags before it changes them."""

Entry = Mapping[str, Any]
Outcome = Mapping[str, Any] | ApiError
Many = Callable[[Call[Arns], Sequence[Entry]], Awaitable[Sequence[Outcome]]]
"""Does the same for several entries with one offer, and returns what became of each."""


def name_of(call: Call[Arns]) -> str:
    """Return the name of the call's queue. Only the end of a URL counts: any process serves any queue."""
    return str(call.get("QueueName") or call.get("QueueUrl", "").rstrip("/").rpartition("/")[2])


def queue_of(call: Call[Arns]) -> tuple[Queue, int]:
    """Return the call's queue and the revision of its record, if its policy lets the caller have it.

    Each decision begins here, so a new policy also ends a long poll. Raises ``ApiError``.
    """
    found = call.api.queues.by_name.get(name_of(call))
    if found is None:
        raise ApiError("QueueDoesNotExist", "The specified queue does not exist.")
    if found[0].policy and not _is_exempt(call, found[0]):
        caller = from_user(call.principal, is_tls=call.scheme == "https")
        if why := found[0].denial(action_of(call), caller):
            need = Need(action_of(call), call.arns.arn("sqs", found[0].name))
            raise call.who.refusal(need, call.arns.account, why)
    return found


def action_of(call: Call[Arns]) -> str:
    """A batch needs the action of a single call."""
    return f"sqs:{call.operation.removesuffix('Batch')}"


def _is_exempt(call: Call[Arns], queue: Queue) -> bool:
    """No policy locks administrators, or the queue's team, out of repairing or deleting it."""
    if call.operation in REPAIRS:
        return call.who.may(Need("*")) or call.api.teams.owner(queue.name) in call.who.teams
    return call.operation == "CreateQueue"


async def change[T](call: Call[Arns], decide: update.Decide[Queues, T]) -> T:
    """As ``Call.change``, on this process's copy of the queues. Raises ``ApiError``."""
    try:
        return await update.change(
            call.api.journal, call.api.queues, decide, final={*update.FINAL, Reason.BOUNDS}
        )
    except OfferInvalid as error:
        raise invalid(f"The request is too large to be stored: {error}") from None
    except OfferRejected as rejected:
        if rejected.receipt.reason is not Reason.BOUNDS:
            raise
        if rejected.receipt.key == TOTAL:
            most = f"{TOTAL_MESSAGES_MAX} messages and {TOTAL_BYTES_MAX >> 20} MiB"
            raise ApiError(FULL, f"All queues together hold at most {most}.", status=403) from None
        most = f"{QUEUE_MESSAGES_MAX} messages and {QUEUE_BYTES_MAX >> 20} MiB"
        raise ApiError(FULL, f"The queue is full: it holds at most {most}.", status=403) from None


def within(entry: Entry, name: str, least: int, most: int, default: int) -> int:
    """Return a number among the parameters. Raises ``ApiError``."""
    value: int | None = entry.get(name)
    if value is not None and not least <= value <= most:
        raise invalid(f"Value {value} for parameter {name} is invalid: expected {least} to {most}.")
    return default if value is None else value


def each[T](read: Callable[[Entry], T], entries: Sequence[Entry]) -> list[T | ApiError]:
    """Return what ``read`` returns or raises for each entry."""
    found: list[T | ApiError] = []
    for entry in entries:
        try:
            found.append(read(entry))
        except ApiError as error:
            found.append(error)
    return found


def single_and_batch(
    operation: str, members: str, many: Many, unused: str = ""
) -> Mapping[str, Handler[Arns]]:
    """Return the handlers of an operation and of its batch. ``members``: the parameters of one entry."""

    @acts_on(f"QueueUrl {members}", ignored={unused: UNUSED})
    async def single(call: Call[Arns]) -> Mapping[str, Any]:
        (outcome,) = await many(call, [call.params])
        if isinstance(outcome, ApiError):
            raise outcome
        return outcome

    @acts_on(f"QueueUrl Entries(Id {members})", ignored={f"Entries({unused})": UNUSED})
    async def batch(call: Call[Arns]) -> Mapping[str, Any]:
        entries = call.get("Entries")
        _check_ids([entry["Id"] for entry in entries])
        successful, failed = [], []
        for entry, outcome in zip(entries, await many(call, entries), strict=True):
            if isinstance(outcome, ApiError):
                code = "InvalidParameterValue" if outcome.code == INVALID else outcome.code
                failed.append(
                    {"Id": entry["Id"], "SenderFault": True, "Code": code, "Message": outcome.message}
                )
            else:
                successful.append({"Id": entry["Id"], **outcome})
        return {"Successful": successful, "Failed": failed}

    return {operation: single, f"{operation}Batch": batch}


def _check_ids(ids: Sequence[str]) -> None:
    if not ids:
        raise ApiError("EmptyBatchRequest", "A batch needs at least one entry.")
    if len(ids) > BATCH_MAX:
        raise ApiError("TooManyEntriesInBatchRequest", f"A batch has at most {BATCH_MAX} entries.")
    if not all(re.fullmatch(r"[A-Za-z0-9_-]{1,80}", one) for one in ids):
        raise ApiError("InvalidBatchEntryId", "An Id is 1 to 80 letters, digits, hyphens and underscores.")
    if len(set(ids)) < len(ids):
        raise ApiError("BatchEntryIdsNotDistinct", "Two entries have the same Id.")
