"""An application's quota, and the record that changes it. PURE.

The record is one JSON object under ``identity/quota/app/NAME``, so it is replicated and backed up like any
other key. A field that it lacks has its default, and ``null`` means no limit.
"""

import json
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from journal.limits import FOLD_BINDINGS_MAX, FOLD_LEASES_MAX

QUOTAS: Final = b"identity/quota/"
KEYS_PER_LEASE: Final = FOLD_BINDINGS_MAX // FOLD_LEASES_MAX
"""Leased keys that an application may have in all, for each lease of its quota."""
AMOUNT_MAX: Final = 2**53
NEARLY_FULL: Final = 0.9
"""The operator is warned once an application uses this part of a quota."""

_UNITS: Final = {"bytes": "stored bytes", "leases": "leases", "leased_keys": "leased keys", "tails": "tails"}


class Quota(NamedTuple):
    """What one application may use. None: no limit."""

    bytes: int | None = 2 * 1024**3
    """Of the current keys and values under its prefixes (``space.sizes``). The default is etcd's."""
    leases: int | None = 10_000
    tails: int | None = 2_500
    """Tails and etcd watches at each node."""

    @property
    def leased_keys(self) -> int | None:
        return None if self.leases is None else self.leases * KEYS_PER_LEASE


UNLIMITED: Final = Quota(None, None, None)


class Usage(NamedTuple):
    """What one application uses, as one node sees it."""

    who: str
    """Its role and name."""
    quota: Quota
    bytes: int
    leases: int
    leased_keys: int
    tails: int
    is_counting: bool = False
    """True while the node is still counting the stored bytes, so that ``bytes`` is too low."""

    def warning(self) -> str:
        """Return a text about the quotas that are nearly used up; empty if none is."""
        texts = []
        for resource in _UNITS:
            used, limit = getattr(self, resource), getattr(self.quota, resource)
            if limit is not None and used and used >= NEARLY_FULL * limit:
                amounts = f"{used:,} of its {limit:,} {_UNITS[resource]}"
                texts.append(f"{self.who} uses {amounts}: {_remedy(self.who, resource)}")
        return "; ".join(texts)


def exceeded_text(who: str, quota: Quota, resource: str) -> str:
    """Return the text of a refusal, which names the quota and the command that raises it."""
    amount = f"{getattr(quota, resource):,} {_UNITS[resource]}"
    return f"{who} would exceed its quota of {amount}: {_remedy(who, resource)}"


def _remedy(who: str, resource: str) -> str:
    option = {"bytes": "--bytes SIZE", "tails": "--tails N"}.get(resource, "--leases N")
    return f"`synod quota set {who} {option}` raises it"


def quota_key(who: str) -> bytes:
    return QUOTAS + who.encode()


def pack_quota(chosen: dict[str, int | None]) -> bytes:
    return json.dumps(chosen).encode()


def chosen_amounts(record: bytes | None) -> dict[str, int | None]:
    """Return the valid fields of a quota's record. Whatever else was written there by hand has no effect."""
    try:
        fields = json.loads(record or b"{}")
    except ValueError, RecursionError:
        return {}
    return {
        name: amount
        for name, amount in (fields.items() if type(fields) is dict else ())
        if name in Quota._fields and (amount is None or (type(amount) is int and 0 <= amount <= AMOUNT_MAX))
    }


def malformed_text(who: str, record: bytes | None) -> str:
    """Return a warning if a part of a quota's record has no effect; otherwise nothing."""
    with suppress(ValueError, RecursionError):
        if record is None or json.loads(record) == chosen_amounts(record):
            return ""
    return (
        f"the quota of {who} is malformed, so defaults apply to what cannot be read;"
        f" `synod quota set {who}` or `synod quota rm {who}` repairs it"
    )


@lru_cache(maxsize=1_024)
def read_quota(record: bytes | None) -> Quota:
    return Quota(**chosen_amounts(record))
