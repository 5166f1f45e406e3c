"""Writes and reads the bodies of messages, which may be encrypted, and may be in parts.

With ``SqsManagedSseEnabled`` the whole value is ciphertext. So a rotation of the key finds it, and an API
process that cannot decrypt fails the call instead of delivering something else.

A large message fits neither a value of the journal nor an offer. Its parts are written first, as an
``Upload`` that no receiver sees, and the offer that sends it is conditional on that upload.
"""

from collections.abc import Sequence
from typing import NamedTuple

from cluster.messages import offers
from cluster.messages.offers import Stored, Uploaded
from cluster.messages.records import BODIES, PARTS, Message, Part, Queue, body_key, parts_prefix
from cluster.update import Contended, seal
from journal.client import Journal, OfferRejected
from journal.offers import Offer, prefix_range
from journal.security.vault import key_id_of
from synod.api.core.calls import Api


class Body(NamedTuple):
    message: Message
    is_encrypted: bool


async def prepare(
    api: Api,
    queue: Queue,
    messages: Sequence[Message],
    delays_s: Sequence[int] = (),
    *,
    encrypt: bool = False,
) -> Offer:
    """Upload the large ones, and return the offer that sends all. Raises ``JournalError``.

    ``encrypt``: even if the queue does not ask for it.
    """

    async def protected(offer: Offer) -> Offer:
        is_encrypted = encrypt or queue.sqs_managed_sse_enabled
        return await seal(api.journal, offer, (BODIES, PARTS)) if is_encrypted else offer

    uploads = {}
    for message in offers.too_large(messages):
        name = api.rng.randbytes(16).hex()
        try:
            revision = await api.journal.offer(offers.start_upload(name, queue, message, api.wall()))
            uploads[message.id] = Uploaded(name, revision)
            for offer in offers.upload(uploads[message.id], message):
                await api.journal.offer(await protected(offer))
        except OfferRejected as rejected:
            raise Contended(f"the upload of a large message was interrupted: {rejected}") from None
    return await protected(offers.send(queue, messages, api.wall(), delays_s, uploads))


async def read(journal: Journal, queue: Queue, messages: Sequence[Stored]) -> list[Body | None]:
    """Return the body of each message; None if it was deleted."""
    keys = [body_key(queue.store, it.id) for it in messages]
    bodies: list[Body | None] = []
    for stored, key, record in zip(messages, keys, (await journal.get_many(keys)).records, strict=True):
        if record is None:
            bodies.append(None)
            continue
        upload = stored.envelope.upload
        packed = await (_joined(journal, upload) if upload else _plaintext(journal, key, record.value))
        bodies.append(Body(Message.unpack(packed), key_id_of(record.value) is not None) if packed else None)
    return bodies


async def _joined(journal: Journal, upload: str) -> bytes:
    parts = (await journal.scan(*prefix_range(parts_prefix(upload)))).items
    return b"".join([Part.unpack(await _plaintext(journal, key, at.value)).data for key, at in parts])


async def _plaintext(journal: Journal, key: bytes, value: bytes) -> bytes:
    """A queue holds messages of both kinds after its attribute has changed."""
    return value if key_id_of(value) is None else await journal.open_sealed(key, value)
