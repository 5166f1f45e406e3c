"""Writes and reads secrets: a record that anyone may read, and values that the journal nodes encrypt."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import NamedTuple

from cluster import keys
from cluster.codec import Record
from cluster.records.secrets import StoredSecret
from cluster.secrets.policies import why_denied
from cluster.secrets.references import Found, SecretMissing, find, parse, records_of
from cluster.update import Table, transact
from journal.client import Journal
from journal.client.transactions import Transaction
from journal.offers import Delete, DeleteRange, Offer, prefix_range
from journal.security.policy import Read

SECRETS = Table(StoredSecret, keys.secret, keys.NAMED_SECRETS)


class Change(NamedTuple):
    """What is to become of a secret or a parameter."""

    record: Record | None
    """None: it goes, with all its values."""
    version: str = ""
    value: bytes | None = None
    """Of that version, to be sealed."""
    gone: Iterable[str] = ()
    """Versions whose values go."""
    is_new: bool = False
    """Nothing may be left of what had that name before."""


def exchanged(before: StoredSecret, after: StoredSecret, version: str, value: bytes) -> Change:
    """Return the change from one state of a secret to another that has one more version."""
    kept = {one.id for one in after.versions}
    return Change(after, version, value, [one.id for one in before.versions if one.id not in kept])


Decide = Callable[[bytes | None], Awaitable[Change | None]]
"""Returns what is to become of the record that is there; None: nothing. It may run again."""


async def change(journal: Journal, key: bytes, decide: Decide, label: str) -> None:
    """Do what ``decide`` says of the secret or the parameter at ``key``. Raises what it raises, and
    ``VaultClosed``, ``Unavailable``."""

    async def attempt(transaction: Transaction) -> None:
        if (wanted := await decide(await transaction.get(key))) is not None:
            await write(journal, transaction, key, wanted)

    await transact(journal, attempt, label)


async def write(journal: Journal, transaction: Transaction, key: bytes, wanted: Change) -> None:
    """Make a change as a part of a transaction."""
    if wanted.record is None:
        transaction.delete(key)
    else:
        transaction.put(key, wanted.record.pack())
    for version in wanted.gone:
        transaction.delete(keys.sealed(key, version))
    if wanted.record is None or wanted.is_new:
        transaction.delete_range(*prefix_range(keys.sealed_values(key)))
    if wanted.value is not None:
        place = keys.sealed(key, wanted.version)
        transaction.put(place, await journal.seal(place, wanted.value))


def erasure(key: bytes, revision: int) -> Offer:
    """Return the offer that erases a secret and its values, unless it was restored or created again."""
    mutations = (Delete(key), DeleteRange(*prefix_range(keys.sealed_values(key))))
    return Offer(mutations, expect=((key, revision),), label="erase a secret after its recovery window")


async def locate(journal: Journal, value_from: str, reader: Mapping[str, str] | None = None) -> Found | None:
    """Return where the value is that a name or an ARN means; None: nowhere.

    Raises ``SecretMissing``, also if the secret's policy denies it to ``reader``.
    """
    reference = parse(value_from)
    places = list(records_of(reference))
    records = (await journal.get_many(places)).records
    stored = {key: at.value for key, at in zip(places, records, strict=True) if at}
    found = find(reference, stored.get)
    if found and reader and (why := why_denied(found.record, stored.get, reader)):
        raise SecretMissing(why)
    return found


async def reading(journal: Journal, references: Iterable[str]) -> Read:
    """Fetch the records that these ``valueFrom`` may mean, for ``find``. Raises ``SecretMissing``."""
    places = list(dict.fromkeys(key for value_from in references for key in records_of(parse(value_from))))
    records = (await journal.get_many(places)).records if places else []
    return {key: at.value for key, at in zip(places, records, strict=True) if at is not None}.get


async def read(journal: Journal, key: bytes, version: str, reason: bytes = b"") -> bytes | None:
    """Return the value of a version of the secret or the parameter at ``key``; None: it is gone.

    ``reason``: the key of the task that needs it, for those who need one (``access``). Raises
    ``PermissionDenied``, ``VaultClosed``.
    """
    place = keys.sealed(key, version)
    at = await journal.get(place)
    if at is None or at.value is None:
        return None
    return await journal.open_sealed(place, at.value, reason=reason)
