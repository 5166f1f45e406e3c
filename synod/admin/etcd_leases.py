"""The leases of a copy between two servers of etcd's API: keeping them alive, and noticing their clients.

A lease has no history. Only the time tells a revocation from an expiry, and a client's renewal from the
copy's. So a copy renews its leases from start to end, and stores these times as it goes (``SharedLeases``).
"""

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from journal.errors import JournalError
from journal.rpc.client.etcd import RENEWALS_MAX, EtcdClient, EtcdFailed
from journal.rpc.pb import etcd_pb2 as pb

CALLS_AT_ONCE: Final = 16
RENEWALS_PER_TTL: Final = 3
RENEWAL_CHECK_S: Final = 0.2
RENEWING_S: Final = 2
"""How long a copy may go on renewing leases after it has stored that it does."""
CLOCK_SLACK_S: Final = 2
"""For TTLs that are rounded to seconds, and for a copy that is repeated on another machine."""
REVOKED: Final = 2**40
"""The end of a lease that a client has revoked: it can never be taken for expired."""


class CopyFailed(JournalError):
    """The destination cannot be made equal to the source."""


class CopyDiffers(CopyFailed):
    """Another client has written to the destination."""

    def __init__(self, destination: EtcdClient, cause: str = "") -> None:
        cause = cause or f"a client is writing to {destination.name}"
        super().__init__(f"the copy differs from its source: {cause}")


class SharedLeases(NamedTuple):
    """The leases of the last copy, and Unix times of what it did with them at ``destination``."""

    ids: Sequence[int] = ()
    destination: str = ""
    renewed_after_s: float = 0.0
    """Data that 1.1.0 reads: builds before it stored this in place of ``ends_s``."""
    renewed_before_s: float = 0.0
    """A later renewal is a client's."""
    ends_s: Sequence[int] = ()
    """For each of ``ids``, a time before which it cannot expire, or 0 if the copy did not keep it alive."""

    def kept(self) -> dict[int, int]:
        """Return the leases that the copy kept alive, with their ``ends_s``."""
        return {lease: end_s for lease, end_s in zip(self.ids, self.ends_s, strict=False) if end_s}


class LeaseKeeper:
    """The leases of one copy. ``earlier`` are the last copy's; ``store`` saves this one's for the next."""

    def __init__(
        self,
        source: EtcdClient,
        destination: EtcdClient,
        earlier: SharedLeases,
        store: Callable[[SharedLeases], None],
    ) -> None:
        self._source, self._destination, self._earlier, self._store = source, destination, earlier, store
        self._ids = set(earlier.ids)
        self._seen_ends: dict[int, float] = {}  # as ``conflict`` found them
        self._ends: dict[int, float] = {}  # see ``SharedLeases.ends_s``
        self._due: dict[int, float] = {}  # the next renewal of each lease, in monotonic time
        self._has_expiry = False
        self._has_unsaved_ends = False
        self._renews_until_s = 0.0
        self._storing = threading.RLock()

    def conflict(self, missing: Mapping[int, bytes]) -> str:
        """Describe what has been done with a lease since the last copy that this one would undo, if any.
        ``missing`` has a copied key for each lease that has lost one at the destination."""
        source, earlier, ends = self._source, self._earlier, self._earlier.kept()
        client = f"a client of {self._destination.name}"
        for lease, (began_s, status, ended_s) in self._statuses(earlier.ids):
            left_s, ttl_s = status.TTL, status.grantedTTL
            if left_s > 0:
                self._seen_ends[lease] = began_s + left_s
                if lease in missing:
                    return f"{client} has deleted the key {missing[lease][:200]!r}"
            if not ttl_s:
                if earlier.destination != self._destination.name:
                    continue  # when it was due to expire there is unknown
                ttl_s = source.granted_s(lease)
                if ttl_s and ended_s + CLOCK_SLACK_S < ends.get(lease, earlier.renewed_after_s + ttl_s):
                    return f"{client} has revoked the lease {lease:x}"
            elif (
                left_s > 0
                and began_s - (ttl_s - left_s) > earlier.renewed_before_s + CLOCK_SLACK_S
                and not source.granted_s(lease)
            ):
                return self._describe_renewal(lease)
        return ""

    def _describe_renewal(self, lease: int) -> str:
        """A new leader renews every lease, which cannot be told from a client that still holds it."""
        who = f"a client of {self._destination.name}, a new leader there or a copy of another prefix"
        return f"{who} has renewed the lease {lease:x}, which has ended at {self._source.name}"

    @contextmanager
    def keeping(self) -> Iterator[None]:
        """Renew the leases that both sides have, so that one which ends meanwhile was revoked."""
        stop = threading.Event()

        def keep() -> None:
            while not stop.wait(RENEWAL_CHECK_S):
                with suppress(JournalError):  # it is tried again
                    self._renew_due()
                    if self._has_unsaved_ends and time.time() > self._renews_until_s:
                        self._save()

        ttls = self.granted_at_source(self._earlier.ids)
        self._ends = {lease: end_s for lease, end_s in self._seen_ends.items() if lease in ttls}
        renewer = threading.Thread(target=keep, daemon=True)
        renewer.start()
        try:
            self._renew(ttls)
            self._save()
            yield
        except EtcdFailed as error:
            if "lease not found" in error.reason:
                self.renew_all()  # to say why
            raise
        finally:
            stop.set()
            renewer.join()

    def granted_at_source(self, leases: Sequence[int]) -> dict[int, int]:
        """Return the TTL of each of ``leases`` that has not ended."""
        return {lease: ttl_s for lease, ttl_s in _for_each(self._source.granted_s, leases) if ttl_s > 0}

    def adopt(self, ttls: Mapping[int, int]) -> dict[int, int]:
        """Keep those of ``ttls`` alive that the destination has, and return the others, for ``grant``.
        Raises ``CopyFailed`` for another lease with such an id, or if one that has ended was renewed."""
        present = []
        for lease, (began_s, status, _) in self._statuses([*{*ttls, *self._seen_ends}]):
            if lease in ttls:
                if status.grantedTTL not in (0, ttls[lease]):
                    raise CopyFailed(f"{self._destination.name} has another lease with the id {lease:x}")
                if status.grantedTTL or lease in self._due:
                    present.append(lease)
            elif (
                lease not in self._ends
                and status.TTL > 0
                and began_s + status.TTL > self._seen_ends[lease] + CLOCK_SLACK_S
            ):
                raise CopyDiffers(self._destination, self._describe_renewal(lease))
        self._ids = self._ids.union(ttls)
        self._renew({*present, *self._due.copy()})
        self._has_expiry = False  # they can still be granted again
        self.check()
        for lease in present:
            if lease not in self._due:  # a restored cluster renews no lease of its backup
                self._destination.revoke(lease)
        return {lease: ttl_s for lease, ttl_s in ttls.items() if lease not in self._due}

    def grant(self, ttls: Mapping[int, int]) -> None:
        def grant(lease: int) -> None:
            with self._renewing() as sent_s:
                left_s, ttl_s = self._destination.grant(lease, ttls[lease]), ttls[lease]
            if left_s < ttl_s:
                name = self._destination.name
                raise CopyFailed(f"lease {lease:x} lasts {left_s} s at {name}, not {ttl_s} s")
            self._note(lease, sent_s, left_s)

        _for_each(grant, [*ttls])
        self._save()

    def revoke_ended(self, ttls: Mapping[int, int]) -> None:
        """Revoke the last copy's leases that have ended at the source. Keys with another prefix keep one."""
        for lease in sorted(self._ids - ttls.keys()):
            with self._storing:
                self._due.pop(lease, None)
            if not (self._source.granted_s(lease) or self._destination.time_to_live(lease, keys=True).keys):
                self._destination.revoke(lease)

    def kept(self) -> set[int]:
        """Return the leases of ``SharedLeases.kept``."""
        return set(self._ends.copy())

    def check(self, *, may_expire: bool = False) -> None:
        """Raise if a lease has been revoked, or has expired because the copy could not renew it in time."""
        self._renew_due()
        if self._has_unsaved_ends:
            self._save()
        if REVOKED in self._ends.copy().values():
            raise CopyDiffers(self._destination)
        if self._has_expiry and not may_expire:
            raise CopyFailed(f"a lease has ended at {self._destination.name} during the copy: run it again")

    def renew_all(self) -> None:
        self._renew(self._due.copy())
        self.check()

    def shared(self, leases: Iterable[int]) -> SharedLeases:
        """Return what to store about ``leases`` if the copy renews none after this."""
        ids = sorted(leases)
        ends_s = [int(self._ends.get(lease, 0)) for lease in ids]
        return SharedLeases(ids, self._destination.name, 0.0, time.time(), ends_s)

    def _statuses(
        self, leases: Sequence[int]
    ) -> list[tuple[int, tuple[float, pb.LeaseTimeToLiveResponse, float]]]:
        """Return each lease's status at the destination, between the times of the call and of its reply."""
        ask = self._destination.time_to_live
        return _for_each(lambda lease: (time.time(), ask(lease), time.time()), leases)

    def _renew_due(self) -> None:
        now = time.monotonic()
        self._renew(
            [lease for lease, due_at in self._due.copy().items() if due_at <= now], skips_dropped=True
        )

    def _renew(self, leases: Iterable[int], *, skips_dropped: bool = False) -> None:
        ids = [*leases]
        for first in range(0, len(ids), RENEWALS_MAX):
            with self._renewing() as sent_s:
                ttls = self._destination.renew(part := ids[first : first + RENEWALS_MAX])
                answered_s = time.time()
            with self._storing:
                for lease, ttl_s in zip(part, ttls, strict=True):
                    if skips_dropped and lease not in self._due:
                        continue  # the other thread has let go of it meanwhile
                    if ttl_s > 0:
                        self._note(lease, sent_s, ttl_s)
                    elif answered_s < self._ends.get(lease, 0):
                        self._ends[lease], self._has_unsaved_ends = REVOKED, True
                    elif self._due.pop(lease, None):
                        self._has_expiry = True

    def _note(self, lease: int, sent_s: float, ttl_s: int) -> None:
        self._ends[lease], self._has_unsaved_ends = max(sent_s + ttl_s, self._ends.get(lease, 0)), True
        self._due[lease] = time.monotonic() + ttl_s / RENEWALS_PER_TTL

    @contextmanager
    def _renewing(self) -> Iterator[float]:
        """Store that the copy renews leases now, unless that is known. Yield the time."""

        def save() -> None:
            with self._storing:
                if time.time() > self._renews_until_s:
                    self._save(time.time() + RENEWING_S)

        save()
        yield time.time()
        save()  # the call may have been slow

    def _save(self, renews_until_s: float = 0.0) -> None:
        with self._storing:
            until_s, self._has_unsaved_ends = max(renews_until_s, self._renews_until_s), False
            shared = self.shared(self._ids)
            self._store(shared._replace(renewed_before_s=until_s or shared.renewed_before_s))
            self._renews_until_s = until_s


def _for_each[T](call: Callable[[int], T], leases: Sequence[int]) -> list[tuple[int, T]]:
    """Return each lease with the result of ``call``. etcd has no call for many, so several run at once."""
    with ThreadPoolExecutor(CALLS_AT_ONCE) as pool:
        return list(zip(leases, pool.map(call, leases), strict=True))
