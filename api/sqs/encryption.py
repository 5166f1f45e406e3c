"""``SqsManagedSseEnabled``: a message's body and attributes are encrypted with the cluster's sealing key.

The whole value is ciphertext. So a rotation of the key finds it, and an API process that cannot decrypt fails
the call instead of delivering something else.
"""

from __future__ import annotations

from cluster.messages.records import Message, Queue, body_key
from journal.client import Journal
from journal.offers import Offer, Put
from journal.security.vault import key_id_of


async def encrypted(journal: Journal, queue: Queue, sending: Offer) -> Offer:
    """Return an offer with the messages that it sends to a queue encrypted. Raises ``VaultClosed``."""
    bodies = body_key(queue.store, "")
    mutations = [
        Put(it.key, await journal.seal(it.key, it.value))
        if isinstance(it, Put) and it.key.startswith(bodies)
        else it
        for it in sending.mutations
    ]
    return sending._replace(mutations=tuple(mutations))


def is_encrypted(value: bytes) -> bool:
    return key_id_of(value) is not None


async def read_message(journal: Journal, key: bytes, value: bytes) -> Message:
    """A queue holds messages of both kinds after its attribute has changed."""
    return Message.unpack(await journal.open_sealed(key, value) if is_encrypted(value) else value)
