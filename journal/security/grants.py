"""An application's grant: the key prefixes that it may use. PURE.

The grant is the query of the identity in its certificate: ``?prefix=shop%2F&read-only``. So the CA signs it,
a renewal copies it, and it reaches the leader with every forwarded call. A record in the journal would leave
``synod ca issue`` unable to work offline, and a lagging node with an outdated grant.
"""

from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from journal.model import etcd
from journal.offers import WITHDRAWN_KEY, Reason, Rejected, Verdict, prefix_range

PREFIXES_MAX: Final = 16
PREFIX_BYTES_MAX: Final = 128

_PREFIX, _READ_ONLY = "prefix=", "read-only"


class Grant(NamedTuple):
    """Key prefixes, each valid in the journal's API and in etcd's. Create it with ``grant_of``."""

    prefixes: tuple[bytes, ...]
    is_read_only: bool = False

    def __str__(self) -> str:
        words = [_PREFIX + quote_from_bytes(prefix, safe="") for prefix in self.prefixes]
        return "&".join([*words, _READ_ONLY] if self.is_read_only else words)

    def has(self, key: bytes) -> bool:
        """Return whether a key of the journal is granted."""
        return key.removeprefix(etcd.PREFIX).startswith(self.prefixes)

    def has_range(self, start: bytes, end: bytes) -> bool:
        """Return whether the journal's keys from ``start`` up to ``end`` (empty: all) are in one prefix."""
        return any(
            start.startswith(prefix) and (b"" < end <= last or not last)
            for prefix, last in _ranges(self.prefixes)
        )

    def redacted(self, verdict: Verdict) -> Verdict:
        """Return a verdict without what may be another's: the winner's label, and a foreign key's data."""
        if not isinstance(verdict, Rejected):
            return verdict
        if not verdict.key or self.has(verdict.key) or verdict.key == WITHDRAWN_KEY:
            return replace(verdict, label="")
        field = verdict.field if verdict.reason is Reason.LIMIT else ""
        return replace(verdict, label="", key=b"", field=field, value=None, actual=None)


@lru_cache(maxsize=1_024)
def _ranges(prefixes: tuple[bytes, ...]) -> list[tuple[bytes, bytes]]:
    return [prefix_range(root + prefix) for prefix in prefixes for root in (b"", etcd.PREFIX)]


def grant_of(prefixes: Iterable[bytes], *, is_read_only: bool = False) -> Grant:
    """Validate the number and length of the prefixes, and return their grant. Raises ``ValueError``."""
    distinct = tuple(sorted(set(prefixes)))
    if not 0 < len(distinct) <= PREFIXES_MAX:
        raise ValueError(f"an application needs 1 to {PREFIXES_MAX} prefixes, got {len(distinct)}")
    for prefix in distinct:
        if not 0 < len(prefix) <= PREFIX_BYTES_MAX:
            raise ValueError(f"a prefix must have 1 to {PREFIX_BYTES_MAX} bytes, got {len(prefix)}")
    return Grant(distinct, is_read_only)


def parse_grant(text: str) -> Grant:
    """Parse the output of ``str``. Raises ``ValueError``, also for a restriction of a later release."""
    words = text.split("&")
    prefixes = [unquote_to_bytes(word.removeprefix(_PREFIX)) for word in words if word.startswith(_PREFIX)]
    grant = grant_of(prefixes, is_read_only=_READ_ONLY in words)
    if str(grant) != text:
        raise ValueError(f"{text!r} is not a valid grant")
    return grant
