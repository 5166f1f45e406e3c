"""Parses a queue's attributes, all strings in SQS, into its record, and formats them for responses. PURE."""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from cluster.arn import name_in
from cluster.messages.backlog import Counts
from cluster.messages.records import MESSAGE_BYTES_MAX, VISIBILITY_S_MAX, Queue
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError

DELAY_S_MAX = 900
WAIT_S_MAX = 20
POLICY_CHARACTERS_MAX = 8_192
SOURCE_QUEUES_MAX = 10
ENCRYPTED = "SqsManagedSseEnabled"

_NUMBERS = {
    "DelaySeconds": ("delay_seconds", 0, DELAY_S_MAX),
    "MaximumMessageSize": ("maximum_message_size", 1_024, MESSAGE_BYTES_MAX),
    "MessageRetentionPeriod": ("message_retention_period", 60, 14 * 86_400),
    "ReceiveMessageWaitTimeSeconds": ("receive_message_wait_time_seconds", 0, WAIT_S_MAX),
    "VisibilityTimeout": ("visibility_timeout", 0, VISIBILITY_S_MAX),
}
KMS_KEY, _KMS_PERIOD = "KmsMasterKeyId", "KmsDataKeyReusePeriodSeconds"
KMS_KEY_CHARACTERS_MAX = 2_048
_FIXED_OF_FIFO = {"DeduplicationScope": "queue", "FifoThroughputLimit": "perQueue"}


def changed(queue: Queue, given: Mapping[str, str]) -> Queue:
    """Return a queue with these attributes. Raises ``ApiError``."""
    fields: dict[str, Any] = {}
    for name, text in given.items():
        if name in _NUMBERS:
            field, least, most = _NUMBERS[name]
            fields[field] = _number(name, text, least, most)
        elif name == "RedrivePolicy":
            fields["dead_letter_queue"], fields["max_receive_count"] = read_redrive_policy(text)
        elif name == "RedriveAllowPolicy":
            allowed_sources(text)
            fields["redrive_allow_policy"] = _compact(json.loads(text)) if text else ""
        elif name == "ContentBasedDeduplication" and queue.is_fifo:
            fields["content_based_deduplication"] = _flag(name, text)
        elif name == ENCRYPTED:
            fields["sqs_managed_sse_enabled"] = _flag(name, text or "false")
        elif name == "FifoQueue":
            if _flag(name, text) is not queue.is_fifo:
                raise bad_value(
                    name, "it must be true for a name that ends in .fifo, and false for any other"
                )
        elif name == "Policy":
            if len(text) > POLICY_CHARACTERS_MAX:
                raise bad_value(name, f"it has more than {POLICY_CHARACTERS_MAX} characters")
            fields["policy"] = text
        elif name == KMS_KEY:
            if len(text) > KMS_KEY_CHARACTERS_MAX:
                raise bad_value(name, f"it has more than {KMS_KEY_CHARACTERS_MAX} characters")
            fields["kms_master_key_id"] = text
        elif name == _KMS_PERIOD:
            fields["kms_data_key_reuse_period_seconds"] = _number(name, text, 60, 86_400) if text else None
        elif name not in _FIXED_OF_FIFO:
            raise unknown(name)
        elif text != _FIXED_OF_FIFO[name]:
            raise bad_value(name, f"{text[:60]!r} is not supported")
    return replace(queue, **fields)


def shown(queue: Queue, counts: Counts, arns: Arns) -> dict[str, str]:
    """Return every attribute that there is a name for; empty where this queue does not have it."""
    is_current = _queue_in(queue.dead_letter_arn) == queue.dead_letter_queue  # Data of 0.2.0: it may be stale
    redrive = {
        "deadLetterTargetArn": queue.dead_letter_arn
        if is_current
        else arns.arn("sqs", queue.dead_letter_queue),
        "maxReceiveCount": queue.max_receive_count,
    }
    by_content = json.dumps(queue.content_based_deduplication)
    of_fifo = {"FifoQueue": "true", "ContentBasedDeduplication": by_content, **_FIXED_OF_FIFO}
    return {
        "QueueArn": arns.arn("sqs", queue.name),
        "ApproximateNumberOfMessages": str(counts.visible),
        "ApproximateNumberOfMessagesNotVisible": str(counts.in_flight),
        "ApproximateNumberOfMessagesDelayed": str(counts.delayed),
        "CreatedTimestamp": str(int(queue.created_at)),
        "LastModifiedTimestamp": str(int(queue.changed_at)),
        ENCRYPTED: json.dumps(queue.sqs_managed_sse_enabled),
        "Policy": queue.policy,
        "RedrivePolicy": _compact(redrive) if queue.dead_letter_queue else "",
        "RedriveAllowPolicy": queue.redrive_allow_policy,
        **{name: str(getattr(queue, field)) for name, (field, _, _) in _NUMBERS.items()},
        KMS_KEY: queue.kms_master_key_id,
        _KMS_PERIOD: str(queue.kms_data_key_reuse_period_seconds or ""),
        **(of_fifo if queue.is_fifo else dict.fromkeys(of_fifo, "")),
    }


def read_redrive_policy(text: str) -> tuple[str, int]:
    """Return the dead-letter queue's name, and after how many receives a message goes there."""
    if not text:
        return "", 0
    try:
        policy = json.loads(text)
        name = _queue_in(policy["deadLetterTargetArn"])
    except ValueError, TypeError, KeyError, RecursionError:
        name = None
    if name is None:
        raise bad_value("RedrivePolicy", "expected a JSON object with a queue's ARN in deadLetterTargetArn")
    return name, _number("RedrivePolicy.maxReceiveCount", str(policy.get("maxReceiveCount", 10)), 1, 1_000)


def foreign_target(text: str, arns: Arns) -> str:
    """Return the ARN in a valid ``RedrivePolicy``, unless it is the one that the caller would be shown.

    Terraform waits until it reads back what it wrote.
    """
    arn = json.loads(text)["deadLetterTargetArn"] if text else ""
    return "" if arn == arns.arn("sqs", _queue_in(arn) or "") else arn


def allowed_sources(text: str) -> set[str | None] | None:
    """Return the queues that a ``RedriveAllowPolicy`` allows as sources; None: all. Raises ``ApiError``."""
    with suppress(ValueError, RecursionError):
        match json.loads(text) if text else {"redrivePermission": "allowAll"}:
            case {"redrivePermission": "allowAll" | "denyAll" as permission, **rest} if not rest:
                return None if permission == "allowAll" else set()
            case {"redrivePermission": "byQueue", "sourceQueueArns": list(arns), **rest} if not rest:
                if 0 < len(arns) <= SOURCE_QUEUES_MAX and None not in (names := set(map(_queue_in, arns))):
                    return names
    expected = f"allowAll, denyAll, or byQueue with 1 to {SOURCE_QUEUES_MAX} sourceQueueArns"
    raise bad_value("RedriveAllowPolicy", f"expected a JSON object whose redrivePermission is {expected}")


def _compact(policy: object) -> str:
    """Terraform compares the text with what its ``jsonencode`` wrote."""
    return json.dumps(policy, sort_keys=True, separators=(",", ":"))


def _queue_in(arn: object) -> str | None:
    return name_in(arn, "sqs") if isinstance(arn, str) else None


def unknown(name: str) -> ApiError:
    return ApiError("InvalidAttributeName", f"Unknown Attribute {name[:60]}.")


def bad_value(name: str, why: str) -> ApiError:
    return ApiError("InvalidAttributeValue", f"Invalid value for the parameter {name}: {why}.")


def _number(name: str, text: str, least: int, most: int) -> int:
    if not re.fullmatch(r"[0-9]{1,10}", text) or not least <= int(text) <= most:
        raise bad_value(name, f"expected {least} to {most}, got {text[:60]!r}")
    return int(text)


def _flag(name: str, text: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise bad_value(name, f"expected true or false, got {text[:60]!r}")
    return text.lower() == "true"
