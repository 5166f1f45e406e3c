"""The recorded applications, and the revocations that end leases, read again when they change. PURE."""

from collections.abc import Iterator
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

from journal.errors import InvalidRequest
from journal.model.lease_pause import INHERITED
from journal.node.fold.tails import TailHub
from journal.offers import Offer, Put, prefix_range
from journal.security.identity import Identity, Role, first_owned_lease
from journal.security.records import (
    ISSUED,
    REVOKED,
    is_reissued,
    issued_key,
    pack_reissued,
    read_issued,
    revoked_below,
    revoked_key,
    revoked_leases,
)
from journal.space import Record, Space

REFRESH_S: Final = 0.5
"""Minimum interval between two readings, since any writer can trigger one."""

_APPLICATIONS: Final = ISSUED + f"{Role.APP}/".encode()
_RANGES: Final = prefix_range(_APPLICATIONS), prefix_range(REVOKED)
_PAGE_KEYS, _PAGE_BYTES = 1_000, 1024 * 1024


class _Revocation(NamedTuple):
    revision: int
    is_of_application: bool
    is_reissued: bool


class Roster:
    """One node's view of the identities' records."""

    def __init__(self, cluster: str, space: Space, tails: TailHub) -> None:
        self.applications: dict[str, Identity] = {}
        """By role and name, each with the grant of its newest known certificate."""
        self._cluster = cluster
        self._space = space
        self._serials: dict[str, int] = {}
        """The serial of each application's newest known certificate."""
        self._revocations: dict[int, _Revocation] = {}
        """By the first lease id of the revoked identity."""
        self._is_mentioned = True
        self._read_revision: int | None = None
        self._not_before = -inf
        tails.mentions[b"identity/"] = self._note_mention

    def _note_mention(self) -> None:
        self._is_mentioned = True

    def note(self, application: Identity, serial: int) -> None:
        """Record an application's certificate, which may be in use before the journal has it."""
        if serial > self._serials.get(application.short, -1):
            self._serials[application.short], self.applications[application.short] = serial, application

    def refresh(self, now: float) -> bool:
        """Read the records again if they may have changed; return whether they may have, or a snapshot may
        have been installed. Raises ``RecordDamaged``."""
        if not self._is_mentioned or now < self._not_before:
            return False
        self._not_before = now + REFRESH_S
        if self._read_revision is None or not self._space.is_unchanged(_RANGES, self._read_revision):
            self._read_applications()
            self._read_revocations()
        self._is_mentioned, self._read_revision = False, self._space.revision
        return True

    def _read_applications(self) -> None:
        for name, record in self._records(_APPLICATIONS):
            with suppress(InvalidRequest):
                if (issued := read_issued(record.value)).grant is not None:
                    self.note(Identity(self._cluster, Role.APP, name, issued.grant), issued.serial)

    def _read_revocations(self) -> None:
        revocations = {}
        for who, record in self._records(REVOKED):
            with suppress(InvalidRequest):
                if first_leases := revoked_leases(record.value):
                    issued = self._space.get(issued_key(who))
                    is_valid = is_reissued(record.value, issued and issued.value)
                    revocation = _Revocation(record.mod, who.startswith(f"{Role.APP}/"), is_valid)
                    revocations.update(dict.fromkeys(first_leases, revocation))
        self._revocations = revocations

    def _records(self, prefix: bytes) -> Iterator[tuple[str, Record]]:
        start: bytes | None = prefix
        while start is not None:
            page, start = self._space.page(start, prefix_range(prefix)[1], None, _PAGE_KEYS, _PAGE_BYTES)
            for key, record in page:
                yield key.removeprefix(prefix).decode(errors="replace"), record

    def is_revoked(self, lease: int, granted_revision: int) -> bool:
        """Return whether a lease must end because its owner was revoked.

        An offer that was admitted before the revocation may be folded after it. So an application's later
        leases end too, until the journal shows that it has a new certificate (``note_of_reissue``).
        """
        revocation = self._revocations.get(first_owned_lease(lease)) if self._revocations else None
        if revocation is None:
            return False
        if granted_revision == INHERITED:  # a restore has erased when it was granted; it cannot be renewed
            return not revocation.is_reissued
        if granted_revision <= revocation.revision:
            return True
        is_up_to_date = not self._is_mentioned or granted_revision <= (self._read_revision or 0)
        return revocation.is_of_application and not revocation.is_reissued and is_up_to_date

    def note_of_reissue(self, application: Identity, serial: int) -> Offer | None:
        """Return the offer that must be committed before those of a revoked application's new certificate,
        if the journal does not show one yet. It also ends all leases up to then."""
        who = application.short
        if (revocation := self._space.get(revoked_key(who))) is None:
            return None
        issued = self._space.get(issued_key(who))
        with suppress(InvalidRequest):
            value = revocation.value
            if (
                not is_reissued(value, issued and issued.value)
                and revoked_leases(value)
                and serial >= revoked_below(value)
            ):
                expect = (revoked_key(who), revocation.mod), (issued_key(who), issued.mod if issued else 0)
                note = Put(revoked_key(who), pack_reissued(value))
                return Offer((note,), expect=expect, label=f"{who} has a new certificate")
        return None
