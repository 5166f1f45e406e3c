"""The records of message queues, and their keys. PURE.

Purging gives a queue a new store, so it takes one small offer however many messages there are. What is left
in a store of no queue is deleted later.
"""

import hashlib
import re
from collections.abc import Mapping

from cluster.codec import Record, empty_map
from cluster.iam.documents import Need
from cluster.iam.resource_policies import refusal
from cluster.keys import NameInvalid
from journal.model.clocks import is_future
from journal.util.lazy import dataclass

SQS = b"sqs/"
QUEUES = b"sqs/queue/"
ENVELOPES = b"sqs/envelope/"
BODIES = b"sqs/body/"
UPLOADS = b"sqs/upload/"
PARTS = b"sqs/part/"
SENT = b"sqs/sent/"
TOTAL = b"sqs/size/all"

MESSAGE_BYTES_MAX = 1024 * 1024
INLINE_BYTES_MAX = 256 * 1024
"""A larger message is stored in parts."""
OFFER_INLINE_BYTES_MAX = 3 * INLINE_BYTES_MAX
PART_BYTES_MAX = 384 * 1024
UPLOAD_S_MAX = 60
QUEUE_MESSAGES_MAX = 100_000
QUEUE_BYTES_MAX = 256 * 1024 * 1024
TOTAL_MESSAGES_MAX = 4 * QUEUE_MESSAGES_MAX
TOTAL_BYTES_MAX = 4 * QUEUE_BYTES_MAX
VISIBILITY_S_MAX = 43_200
DEDUPLICATION_S = 300

_NAME = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo")


@dataclass(frozen=True, slots=True, kw_only=True)
class Queue(Record):
    """A queue's settings, under SQS's names. Times are seconds."""

    name: str
    store: str
    visibility_timeout: int = 30
    delay_seconds: int = 0
    receive_message_wait_time_seconds: int = 0
    message_retention_period: int = 4 * 86_400
    maximum_message_size: int = INLINE_BYTES_MAX
    content_based_deduplication: bool = False
    sqs_managed_sse_enabled: bool = False
    kms_master_key_id: str = ""
    kms_data_key_reuse_period_seconds: int | None = None
    """These two are only shown."""
    dead_letter_queue: str = ""
    dead_letter_arn: str = ""
    """As it was given, if with another region or account than the caller's. It is only shown."""
    max_receive_count: int = 0
    redrive_allow_policy: str = ""
    policy: str = ""
    """Any text: see ``cluster.iam.resource_policies``."""
    tags: Mapping[str, str] = empty_map()
    created_at: float = 0.0
    changed_at: float = 0.0
    is_over_share: bool = False
    """Whether its team has used its share. The API sets it for schedulers, which cannot tell."""

    @property
    def is_fifo(self) -> bool:
        return self.name.endswith(".fifo")

    def denial(self, action: str, context: Mapping[str, str]) -> str:
        """Return why its policy denies an action to the caller that ``context`` describes; "" if not."""
        return refusal(self.policy, Need(action, f"arn:aws:sqs:::{self.name}", context))


@dataclass(frozen=True, slots=True, kw_only=True)
class Size(Record):
    messages: int = 0
    bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Envelope(Record):
    """All that it takes to choose the next message."""

    group: str = ""
    """Messages of one group are received in order. Empty: it waits for no other."""
    position: int = 0
    """Among the messages of its commit."""
    size: int
    sent_at: float
    visible_at: float
    receives: int = 0
    first_received_at: float | None = None
    upload: str = ""
    """Where its parts are, if it has any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Upload(Record):
    """Exists as long as the parts of a message do, so that a sweep finds those without an envelope."""

    store: str
    message: str
    started_at: float

    def is_overdue(self, now: float) -> bool:
        return self.started_at < now - UPLOAD_S_MAX or is_future(self.started_at, now)


@dataclass(frozen=True, slots=True, kw_only=True)
class Part(Record):
    """A slice of a packed ``Message``. Bare bytes could be mistaken for ciphertext."""

    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Attribute(Record):
    data_type: str
    value: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Message(Record):
    """What a sender says."""

    id: str
    body: str
    group: str = ""
    attributes: Mapping[str, Attribute] = empty_map()
    system: Mapping[str, str] = empty_map()
    """Those of SQS's system attributes that are known when it is sent."""

    @property
    def size(self) -> int:
        """In bytes, as SQS counts."""
        named = (len(name) + len(it.data_type) + len(it.value) for name, it in self.attributes.items())
        return len(self.body.encode()) + sum(named)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sent(Record):
    """The message that was sent under a deduplication id, or the handles of a receive attempt."""

    id: str
    position: int
    sent_at: float

    def has_expired(self, now: float) -> bool:
        return self.sent_at < now - DEDUPLICATION_S or is_future(self.sent_at, now)


def queue_key(name: str) -> bytes:
    """Raises ``NameInvalid``."""
    if not _NAME.fullmatch(name):
        raise NameInvalid(f"queue {name[:100]!r} is not 1 to 80 letters, digits, hyphens and underscores")
    return QUEUES + name.encode()


def size_key(store: str) -> bytes:
    return f"sqs/size/{store}".encode()


def envelope_key(store: str, message_id: str) -> bytes:
    return ENVELOPES + f"{store}/{message_id}".encode()


def body_key(store: str, message_id: str) -> bytes:
    return BODIES + f"{store}/{message_id}".encode()


def upload_key(upload: str) -> bytes:
    return UPLOADS + upload.encode()


def parts_prefix(upload: str) -> bytes:
    return PARTS + f"{upload}/".encode()


def sent_key(store: str, deduplication_id: str) -> bytes:
    return SENT + f"{store}/{hashlib.sha256(deduplication_id.encode()).hexdigest()}".encode()
