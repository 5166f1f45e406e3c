"""Finds the encrypted values in the journal, and the keys that they need."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

from cluster.records.events import SEALED, WEBHOOKS, Webhook, readable
from journal.security.vault import key_id_of
from journal.versions import Record

_GENERATED_ID = re.compile(r"[0-9a-f]{8}")
_OWN_PLACES = (b"secret/value/", b"identity/user/", WEBHOOKS, SEALED)


class Sealed(NamedTuple):
    """A sealed value, and the record that holds it."""

    key: bytes
    record: Record
    value: bytes
    key_id: str

    def holding(self, value: bytes) -> bytes:
        """Return the record's content with another sealed value in the place of this one."""
        if self.record.value == self.value:
            return value
        return replace(Webhook.unpack(self.record.value), endpoint=value).pack()


def sealed_in(items: Iterable[tuple[bytes, Record]]) -> Iterator[Sealed]:
    """Yield the sealed values among records: those of secrets, parameters, access keys, roles and webhooks,
    and what programs have stored of ``Journal.seal`` as a whole value."""
    for key, record in items:
        value = record.value
        if key.startswith(WEBHOOKS) and (webhook := readable(Webhook, value)) is not None:
            value = webhook.endpoint if webhook.sealed else b""
        key_id = key_id_of(value)
        # Elsewhere any bytes may be stored: only the ids that Synod generates tell a sealed value from them.
        if key_id is not None and (key.startswith(_OWN_PLACES) or _GENERATED_ID.fullmatch(key_id)):
            yield Sealed(key, record, value, key_id)
