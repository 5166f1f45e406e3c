"""Messages that a schedule sends to queues and event buses: its target's input, and dead letters. PURE.

A message is a part of the offer that decides its run, so it is sent once.
"""

import hashlib
from collections.abc import Mapping, Set
from dataclasses import field, replace
from datetime import UTC, datetime

from cluster import keys
from cluster.iam.resource_policies import from_service
from cluster.messages.offers import send
from cluster.messages.records import Attribute, Message, Queue, body_key
from cluster.records.events import PUBLISHED_TO, Entry, Published
from cluster.records.schedules import ScheduledMessage
from cluster.state import ScheduleView
from journal.offers import Offer, Put
from journal.util.lazy import dataclass

SCHEDULED_TIME = "<aws.scheduler.scheduled-time>"


@dataclass(frozen=True, slots=True)
class Queues:
    """What is known of the queues and the bus that a schedule names: they are not in the cluster's state."""

    found: Mapping[str, Queue] = field(default_factory=dict)
    full: Set[str] = frozenset()
    has_bus: bool = True

    def is_full(self, name: str) -> bool:
        """Say whether a queue has no room, or its team has used its share."""
        return name in self.full or (name in self.found and self.found[name].is_over_share)

    @property
    def encrypted_bodies(self) -> tuple[bytes, ...]:
        """The prefixes under which messages must be encrypted."""
        encrypted = (queue for queue in self.found.values() if queue.sqs_managed_sse_enabled)
        return tuple(body_key(queue.store, "") for queue in encrypted)


NO_QUEUES = Queues()


class NotSent(Exception):
    """A queue does not take a message; the text says why."""


def run_id(view: ScheduleView, due_at: float) -> str:
    return hashlib.sha256(f"{view.name}/{keys.due_name(due_at)}".encode()).hexdigest()[:8]


def in_context(view: ScheduleView, due_at: float, text: str) -> str:
    """Fill in those of EventBridge Scheduler's context attributes that differ from run to run."""
    due = f"{datetime.fromtimestamp(due_at, UTC):%Y-%m-%dT%H:%M:%SZ}"
    text = text.replace(SCHEDULED_TIME, due)
    return text.replace("<aws.scheduler.execution-id>", run_id(view, due_at))


def sending(
    view: ScheduleView, wanted: ScheduledMessage, queues: Queues, due_at: float, now: float, error: str = ""
) -> Offer:
    """Return the offer that sends the message of one run. Raises ``NotSent``."""
    queue = queues.found.get(wanted.queue)
    if queue is None or queues.is_full(queue.name):
        raise NotSent(f"queue {wanted.queue} {'is full' if queue else 'does not exist'}")
    origin = view.schedule.origin
    source = (
        f"schedule/{origin.group}/{origin.name}" if origin else f"schedule/default/{view.cluster}/{view.name}"
    )
    if why := queue.denial("sqs:SendMessage", from_service("scheduler", source)):
        raise NotSent(f"queue {queue.name} refuses the schedule {why}")
    said = {name: in_context(view, due_at, text) for name, text in wanted.attributes.items()}
    said |= {"ERROR_MESSAGE": error} if error else {}
    message = Message(
        id=_message_id(view, due_at),
        body=in_context(view, due_at, wanted.body),
        group=wanted.group,
        attributes={name: Attribute(data_type="String", value=text.encode()) for name, text in said.items()},
    )
    if message.size > queue.maximum_message_size:
        raise NotSent(f"queue {queue.name} does not accept a message of {message.size} bytes")
    return send(queue, [message], now)


def publishing(view: ScheduleView, event: Entry, due_at: float) -> Offer:
    """Return the offer that puts the event of one run."""
    detail = in_context(view, due_at, event.detail)
    entry = replace(event, id=_message_id(view, due_at), time=due_at, detail=detail)
    return Offer((Put(PUBLISHED_TO, Published(entries=(entry,)).pack()),))


def _message_id(view: ScheduleView, due_at: float) -> str:
    return keys.uuid_of(f"{view.cluster}/{view.name}/{view.schedule.created_at}/{due_at}")
