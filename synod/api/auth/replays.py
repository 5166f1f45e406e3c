"""Refuses a signed request that comes a second time.

SigV4 has no nonce: equal calls within one second have the same signature. But SDKs name each attempt in two
headers, so an exact copy is always told from a new call. Where those headers are signed, a signature counts
once. Where they are not, as with boto3, other attempts with the same signature are served for ``REPEAT_S``.

Each process remembers what it has seen. Changes are also entered in the journal before they are made, at
``signature/TIME/DIGEST``, so that another process or a restarted one refuses them too. While a disk of
the journal is full they cannot be entered, and only the process that saw a request refuses its copy.
"""

import hashlib
import time
from collections import OrderedDict
from collections.abc import Mapping
from typing import NamedTuple

from cluster.controller.scan import Page, Scan
from journal.client import Journal, OfferRejected
from journal.errors import SpaceFull
from journal.offers import DeleteRange, Offer, Put
from synod.api.aws.errors import SIGNATURE, THROTTLED, ApiError
from synod.api.aws.signature import SKEW_MAX, Signature

SIGNATURES = b"signature/"
ATTEMPT = ("amz-sdk-invocation-id", "amz-sdk-request")
REPEAT_S = 5.0
"""How far apart calls that were signed in the same second may arrive."""
KEEP_S = 2 * SKEW_MAX.total_seconds()
REMEMBERED_MAX = 100_000
SWEEP_INTERVAL_S = 60.0


class Use(NamedTuple):
    """The keys under which a request is remembered: digests, from which no request can be rebuilt."""

    signature: bytes
    attempt: bytes
    """What counts only once; empty: the request names no attempt."""

    @property
    def keys(self) -> list[bytes]:
        return sorted(set(filter(None, self)))


def use_of(said: Signature, headers: Mapping[str, str]) -> Use:
    def key(*more: str) -> bytes:
        digest = hashlib.sha256(ascii((said.value, *more)).encode()).hexdigest()
        return SIGNATURES + f"{said.at}/{digest[:32]}".encode()

    if all(name in said.headers for name in ATTEMPT):
        return Use(key(), key())
    is_named = all(name in headers for name in ATTEMPT)
    return Use(key(), key(*(headers[name] for name in ATTEMPT)) if is_named else b"")


def admit(use: Use, seen: Mapping[bytes, float], now: float) -> list[bytes]:
    """Return the keys to remember from now on. ``seen``: when each came first. Raises ``ApiError``."""
    is_late = now - seen.get(use.signature, now) > REPEAT_S
    if use.attempt in seen or (is_late and not use.attempt):
        why = "The request was already made: a signature is valid only once."
        raise ApiError(SIGNATURE, why, status=403)
    if is_late:  # an SDK whose call was held up retries this error, with a signature that no thief can make
        raise ApiError(THROTTLED, "An identical request was already made: sign this one again.")
    return [key for key in use.keys if key not in seen]


class Seen:
    """What one process has seen lately."""

    def __init__(self) -> None:
        self._first: OrderedDict[bytes, float] = OrderedDict()

    def enter(self, use: Use, now: float) -> None:
        """Raises ``ApiError`` for a replay."""
        first = self._first
        first.update(dict.fromkeys(admit(use, first, now), now))
        while first and (len(first) > REMEMBERED_MAX or now - next(iter(first.values())) > KEEP_S):
            first.popitem(last=False)


async def enter(journal: Journal, use: Use, now: float) -> None:
    """Enter a request for all processes. Raises ``ApiError`` for a replay, and ``JournalError``."""
    seen: dict[bytes, float] = {}
    while new := admit(use, seen, now):
        puts = tuple(Put(key, repr(now).encode()) for key in new)
        try:
            await journal.offer(Offer(puts, expect=tuple((key, 0) for key in new), label="signature used"))
            return
        except SpaceFull:
            return  # else no task could be stopped, and no queue deleted
        except OfferRejected:
            records = (await journal.get_many(use.keys)).records
            seen = {key: float(at.value) for key, at in zip(use.keys, records, strict=True) if at}
            if seen.keys().isdisjoint(new):
                raise


class Sweep(Scan):
    """Deletes signatures that have long expired."""

    name = "signatures"

    def __init__(self) -> None:
        super().__init__(SIGNATURES, SWEEP_INTERVAL_S)

    def end(self, now: float) -> bytes:
        return SIGNATURES + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(now - KEEP_S)).encode()

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        first, last = page[0][0], page[-1][0]
        return {first: Offer((DeleteRange(first, last + b"\0"),), label="signatures expired")}
