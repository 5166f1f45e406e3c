"""Client-side exceptions, in addition to those of ``journal.errors``."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from journal.errors import JournalError
lazy from journal.offers import Rejected, Verdict


class OfferId(NamedTuple):
    """An offer's idempotency key: its client's id and its sequence number."""

    client: bytes
    sequence: int

    def __str__(self) -> str:
        return f"{self.client.hex()}:{self.sequence}"


class OfferRejected(JournalError):
    """The offer was not committed and never will be; ``receipt`` says why. After a read conflict, reading
    again and sending a new offer may succeed; ``transact`` does that."""

    def __init__(self, receipt: Rejected) -> None:
        super().__init__(f"the offer was rejected: {receipt}")
        self.receipt = receipt


class OfferUnknown(JournalError):
    """The offer was submitted, but no verdict arrived: it may have been committed, or may still be.

    The client stops trying to commit it, and finds out its outcome: ``Journal.resolve(error)`` waits.
    """

    _settlement: object = None
    """Keeps the outcome in its client for as long as this error exists."""
    _result_at: Callable[[int], Any] | None = None
    """If ``transact`` made the offer: returns its result, given the revision of the commit."""

    def __init__(self, offer_id: OfferId, why: str) -> None:
        super().__init__(f"the outcome of offer {offer_id} is unknown, and it may still be committed: {why}")
        self.id = offer_id

    def __reduce__(self) -> tuple[object, ...]:
        *create, _state = super().__reduce__()
        return *create, {
            name: value for name, value in vars(self).items() if name not in ("_settlement", "_result_at")
        }


class OffersUnresolved(JournalError):
    """Some offers of an ``offer_many`` call have no verdict. ``verdicts`` holds, in order, each offer's
    verdict or error (``OfferUnknown``, or an error that means it was not committed)."""

    def __init__(self, verdicts: Sequence[Verdict | JournalError]) -> None:
        errors = [verdict for verdict in verdicts if isinstance(verdict, JournalError)]
        super().__init__(f"{len(errors)} of {len(verdicts)} offers have no verdict; the first: {errors[0]}")
        self.verdicts = verdicts


class LeaseLost(JournalError):
    """A lease that was held is gone: it expired or was revoked, and its keys are deleted.

    If ``is_known`` is False, the loss is unconfirmed: no node renewed it in time (``Lease.hold_surely``).
    A recipe also raises this if the key that represents its claim, such as a lock's key, was deleted.
    """

    def __init__(self, lease: int, *, is_known: bool = True, why: str = "") -> None:
        why = why or "it expired or was revoked, and the keys bound to it are gone"
        doubt = "no node renewed it within its TTL"
        super().__init__(f"lease {lease} is lost: {why if is_known else doubt}")
        self.lease = lease
        self.is_known = is_known
