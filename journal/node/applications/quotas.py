"""Admits applications' offers and tails: each has a quota, and all leave a reserve to the cluster. PURE.

The leader admits an offer if what it would add (``charges``) fits beside the folded usage and the charges of
the undecided offers. Otherwise it proposes a stand-in that the fold rejects (``intake.footprint``), so the
offer's id is decided once and the rest of its batch goes on. The fold itself knows nothing of quotas.

A new leader first folds what it has inherited, since those offers were charged at its predecessor. Every
node keeps the usage, so a new leader has it at once, unless it has only just started (``space.sizes``).
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache, partial
from math import inf
from typing import Any, Final

from journal.errors import JournalError, OfferInvalid, Overloaded, QuotaExceeded, RecordDamaged
from journal.intake.footprint import BYTES_PER_WORK, stand_in
from journal.intake.gate import unpack_batch
from journal.intake.proposals import Reply
from journal.limits import FOLD_BINDINGS_MAX, FOLD_LEASES_MAX
from journal.model import etcd
from journal.node.applications.charges import (
    NOTHING,
    Charge,
    charge_of,
    float_bytes,
    float_bytes_max,
    repacked_keys,
    writes_data,
)
from journal.node.applications.reservations import Admitted, Reservations, Reserved
from journal.node.applications.roster import Roster
from journal.node.config import Environment
from journal.node.disk.capacity import DiskSpace
from journal.node.fold.compaction import AutoCompactor
from journal.node.fold.folding import Folding
from journal.offer_parts import KEY, KIND, LABEL, MUTATIONS, PUT_VALUE, SEQUENCE
from journal.offers import PUT, RawBatch, Verdict, pack_raw_offers
from journal.security.identity import Identity
from journal.security.policy import Caller
from journal.security.quotas import UNLIMITED, Quota, Usage, exceeded_text, quota_key, read_quota
from journal.space import Space
from journal.space.record import ABSENT, PAYLOAD, VERSION, Stored, value_of
from journal.space.sizes import RECORD_BYTES, Size
from journal.space.work import PLAIN

LEASES_MAX: Final = FOLD_LEASES_MAX * 9 // 10
BINDINGS_MAX: Final = FOLD_BINDINGS_MAX * 9 // 10
"""Applications and etcd's clients may fill 90 % of the journal's leases and leased keys."""
TAILS_DIVISOR: Final = 4
"""All applications together may have 1/N of a node's ``tails_max``."""
DISK_MARGIN_BYTES, DISK_MARGIN_DIVISOR = 512 * 1024 * 1024, 20
"""Applications stop writing this much before the leader's disk is low, or 1/N of the disk if that is less."""
COUNT_STEP_KEYS: Final = 2_000
"""Keys whose bytes are counted in one tick."""
UNCOUNTED_DIVISOR: Final = 8
"""Until its stored bytes are counted, an application may add 1/N of its quota."""
LOOKUP_WORK_MAX, LOOKUP_INTERVAL_S = 2_048, 0.025
"""Limit on the leader's reads from storage for one application's charges, in units of one put."""
DECODED_BYTES_PER_WORK: Final = 128
RETRY_AFTER_MS: Final = 1_000


class _Account:
    """What the leader has admitted for one application, or for all other clients of etcd's API."""

    def __init__(self, shared: Reserved) -> None:
        self.reservations = Reservations(shared)
        self.reserved = self.reservations.total
        self.settled_slot = 0
        self.uncounted_bytes = 0
        """The bytes that were admitted while the stored ones were being counted."""
        self.work_left = 0
        self.refill_at = -inf


class Quotas:
    """One node's accounts of applications."""

    def __init__(
        self,
        env: Environment,
        space: Space,
        roster: Roster,
        folding: Folding,
        disk_space: DiskSpace,
        history: AutoCompactor,
        damaged: Callable[[RecordDamaged], None],
    ) -> None:
        self._limits = env.config.limits
        self._clock = env.clock
        self._counters = env.counters
        self._space = space
        self.roster = roster
        self._folding = folding
        self._disk_space = disk_space
        self._history = history
        self._damaged = damaged
        self._accounts: dict[str, _Account] = {}
        self._reserved = Reserved()
        self._tails = Counter[str]()
        self._all_tails = 0

    # -- usage ------------------------------------------------------------------------

    def tick(self, now: float) -> bool:
        """Follow the roster, and count on; return whether more is left. No slot may be partly folded."""
        sizes = self._space.sizes
        try:
            if self.roster.refresh(now):
                for application in self.roster.applications.values():
                    self._sizes_of(application)
            if sizes.unfinished:
                sizes.count(self._space, COUNT_STEP_KEYS)
        except RecordDamaged as damage:
            self._damaged(damage)
            return False
        return bool(sizes.unfinished)

    def usages(self) -> list[Usage]:
        """Return the usage of every known application, by name."""
        return [self.usage_of(application) for _who, application in sorted(self.roster.applications.items())]

    def usage_of(self, application: Identity) -> Usage:
        sizes, table = self._sizes_of(application), self._space.lease_table
        who, first_lease = application.short, _first_lease_of(application)
        return Usage(
            who,
            self._quota_of(who),
            sum(size.bytes for size in sizes),
            table.leases_by_owner[first_lease],
            table.bindings_by_owner[first_lease],
            self._tails[who],
            is_counting=any(size.uncounted is not None for size in sizes),
        )

    def _sizes_of(self, application: Identity) -> list[Size]:
        return list(map(self._space.sizes.of, _written_prefixes(application)))

    def _quota_of(self, who: str) -> Quota:
        record = self._space.get(quota_key(who))
        return read_quota(record and record.value)

    # -- tails ------------------------------------------------------------------------

    def open_tail(self, caller: Caller) -> None:
        """Count a tail or an etcd watch until ``close_tail``. Raises ``QuotaExceeded`` or ``Overloaded``."""
        if caller.identity is None or not caller.grant:
            return
        self.roster.note(caller.identity, caller.serial)
        who = caller.identity.short
        quota, shared_max = self._quota_of(who), self._limits.tails_max // TAILS_DIVISOR
        if quota.tails is not None and self._tails[who] >= quota.tails:
            raise QuotaExceeded("quota_tails", exceeded_text(who, quota, "tails"))
        if self._all_tails >= shared_max:
            raise Overloaded("application_tails_max", shared_max, RETRY_AFTER_MS)
        self._tails[who] += 1
        self._all_tails += 1

    def close_tail(self, caller: Caller) -> None:
        if caller.identity is not None and caller.grant:
            self._tails[caller.identity.short] -= 1
            self._all_tails -= 1

    @contextmanager
    def tail(self, caller: Caller) -> Iterator[None]:
        self.open_tail(caller)
        try:
            yield
        finally:
            self.close_tail(caller)

    # -- offers -----------------------------------------------------------------------

    @staticmethod
    def applies_to(batch: RawBatch, caller: Caller | None) -> bool:
        """Return whether a batch must go through ``admit``: an application's, or one of etcd's API."""
        return caller is not None and (caller.grant is not None or batch.offers[0][LABEL] == etcd.LABEL)

    def admit(
        self, batch: RawBatch, reply: Reply, caller: Caller, submit: Callable[[RawBatch, Reply, Caller], None]
    ) -> None:
        """Charge a batch until it is answered, and ``submit`` it, with stand-ins for the offers that do not
        fit. Raises ``QuotaExceeded`` if disk space is short, ``Overloaded`` or ``OfferInvalid``."""
        application = caller.identity if caller.grant else None
        who = application.short if application else ""
        account = self._accounts.get(who) or self._accounts.setdefault(who, _Account(self._reserved))
        usage = _OF_OTHERS
        if application is not None:
            self.roster.note(application, caller.serial)
            self._check_disk(batch)
            usage = self._counted_usage(application, account)
        admitted = Admitted(batch)

        def answered(result: list[Verdict] | JournalError) -> None:
            account.reservations.release(admitted)
            reply(result)

        try:
            added, refusals = self._charge(admitted, usage, account)
            if added and usage.is_counting and usage.quota.bytes is not None:
                allowed = usage.quota.bytes // UNCOUNTED_DIVISOR
                if account.uncounted_bytes + added > allowed:
                    raise Overloaded("uncounted_bytes_max", allowed, RETRY_AFTER_MS)
            submit(self._with_stand_ins(batch, refusals) if refusals else batch, answered, caller)
        except JournalError:
            account.reservations.release(admitted)
            raise
        account.uncounted_bytes = account.uncounted_bytes + added if usage.is_counting else 0

    def _check_disk(self, batch: RawBatch) -> None:
        survey = self._disk_space.surveyed
        freeable = survey.garbage_bytes + (
            survey.history_bytes if self._history.retention.disk_percent else 0
        )
        margin = min(DISK_MARGIN_BYTES, survey.capacity_bytes // DISK_MARGIN_DIVISOR)
        if self._disk_space.spare_bytes + freeable < margin and any(
            writes_data(offer) and not self._is_decided(batch.client, offer[SEQUENCE])
            for offer in batch.offers
        ):
            why = "the leader's disk is nearly full, and the rest is reserved for the cluster"
            raise QuotaExceeded("reserved_disk", f"{why}: applications can only delete, revoke and read")

    def _counted_usage(self, application: Identity, account: _Account) -> Usage:
        """Return an application's usage, after a step of the count, which finishes it for a few keys."""
        if (now := self._clock.now()) >= account.refill_at:
            account.work_left, account.refill_at = LOOKUP_WORK_MAX, now + LOOKUP_INTERVAL_S
        usage = self.usage_of(application)
        if not usage.is_counting or self._folding.is_mid_slot or account.work_left <= 0:
            return usage
        account.work_left -= COUNT_STEP_KEYS // 2
        self._space.sizes.count(self._space, COUNT_STEP_KEYS, self._sizes_of(application))
        return self.usage_of(application)

    def _charge(self, admitted: Admitted, usage: Usage, account: _Account) -> tuple[int, dict[int, str]]:
        """Reserve the charges of the offers that fit. Return the bytes that this adds, and the limits that
        the other offers exceed, by index."""
        batch, reservations = admitted.batch, account.reservations
        # Far below the quota, it is not worth a lookup to see what a put replaces, or what repacking adds.
        most = len(batch.data) + RECORD_BYTES * len(batch.offers)
        is_roomy = 2 * (usage.bytes + account.reserved.bytes + most) < _or_inf(usage.quota.bytes)
        is_roomy = is_roomy and not usage.is_counting
        if is_roomy and batch.work == PLAIN * len(batch.offers):  # each is one put without a lease
            if usage.who:
                reservations.hold_lump(admitted, Charge(most))
            return most, {}
        current = _absent if is_roomy else partial(self._current, account)
        if not is_roomy:
            self._itemize_lumps(account)
        added, refusals, widening = 0, {}, dict[bytes, int]()
        for index, offer in enumerate(batch.offers):
            if self._is_decided(batch.client, offer[SEQUENCE]):
                continue
            floats = 0 if is_roomy else self._float_bytes(offer, usage, account, widening)
            charge = charge_of(offer, self._space.leases, current)
            charge = charge._replace(bytes=charge.bytes + floats if usage.who else 0)
            excess = reservations.excess(admitted, offer[SEQUENCE], charge)
            limit = "" if excess == NOTHING else self._exceeded(excess, usage, account)
            if limit and account.settled_slot != self._space.applied:
                account.settled_slot = self._space.applied
                reservations.release_decided(self._is_decided)
                limit = self._exceeded(excess, usage, account)
            if limit:
                refusals[index] = limit
            elif usage.who or charge != NOTHING:
                reservations.hold(admitted, offer, charge)
                added += excess.bytes
        return added, refusals

    def _itemize_lumps(self, account: _Account) -> None:
        """Charge the offers of the batches that were charged as a whole, so that their retries are free."""
        for admitted in account.reservations.take_lumps():
            for offer in admitted.batch.offers:
                if not self._is_decided(admitted.batch.client, offer[SEQUENCE]):
                    account.reservations.hold(admitted, offer, charge_of(offer, self._space.leases, _absent))

    def _current(self, account: _Account, key: bytes) -> Stored:
        return self._look_up(account, key) or ABSENT

    def _look_up(self, account: _Account, key: bytes) -> Stored | None:
        """Return a key's record; None if it is not cached, and the account may not read more now."""
        versions = self._space.versions
        record = versions.young.get(key)
        if record is None and account.work_left > 0:
            versions.trim()
            record = versions.current(key)
            account.work_left -= 1 + len(record[PAYLOAD]) // BYTES_PER_WORK
        return record

    def _float_bytes(
        self, offer: Sequence[Any], usage: Usage, account: _Account, widening: dict[bytes, int]
    ) -> int:
        """Return what an offer may add by widening 32-bit floats. A put and a repacking of one key may be
        folded in either order, so the later to arrive pays. ``widening`` caches it for the stored values."""
        reservations, repacked, size = account.reservations, repacked_keys(offer), 0
        for key in repacked:
            if key not in widening:
                widening[key] = self._stored_float_bytes(key, usage, account)
            size += max(widening[key], reservations.float_bytes(key))
        for mutation in offer[MUTATIONS] if repacked or reservations.repacked else ():
            if mutation[KIND] == PUT and (
                mutation[KEY] in repacked or mutation[KEY] in reservations.repacked
            ):
                size += float_bytes_max(mutation[PUT_VALUE])
        return size

    def _stored_float_bytes(self, key: bytes, usage: Usage, account: _Account) -> int:
        """Return the most that repacking adds to a key's value; exactly, if that may decide a refusal."""
        if (record := self._look_up(account, key)) is not None:
            value = value_of(record) if record[VERSION] else b""
            most = float_bytes_max(value)
            if not most or usage.bytes + account.reserved.bytes + 2 * most <= _or_inf(usage.quota.bytes):
                return most
            if account.work_left > 0:
                account.work_left -= 1 + len(value) // DECODED_BYTES_PER_WORK
                return float_bytes(value)
        raise Overloaded("lookup_work_max", LOOKUP_WORK_MAX, round(LOOKUP_INTERVAL_S * 1000))

    def _exceeded(self, charge: Charge, usage: Usage, account: _Account) -> str:
        """Return the name of the limit that ``charge`` would exceed, a colon and a text; or else nothing."""
        quota, own = usage.quota, account.reserved
        resource = ""
        if charge.bytes and usage.bytes + own.bytes + charge.bytes > _or_inf(quota.bytes):
            resource = "bytes"
        elif not (charge.leases or charge.leased_keys):
            return ""
        elif charge.leases and usage.leases + own.leases + charge.leases > _or_inf(quota.leases):
            resource = "leases"
        elif charge.leased_keys and (
            usage.leased_keys + own.leased_keys + charge.leased_keys > _or_inf(quota.leased_keys)
        ):
            resource = "leased_keys"
        if resource:
            return f"quota_{resource}: {exceeded_text(usage.who, quota, resource)}"
        table, reserved, why = self._space.lease_table, self._reserved, "the rest is reserved for the cluster"
        if charge.leases and len(table.leases) + reserved.leases + charge.leases > LEASES_MAX:
            return f"reserved_leases: the journal has {LEASES_MAX:,} leases: {why}"
        if charge.leased_keys and table.bindings + reserved.leased_keys + charge.leased_keys > BINDINGS_MAX:
            return f"reserved_leased_keys: {BINDINGS_MAX:,} keys have leases: {why}"
        return ""

    def _is_decided(self, client: bytes, sequence: int) -> bool:
        return bool(client) and self._space.outcome(client, sequence) is not None

    def _with_stand_ins(self, batch: RawBatch, refusals: dict[int, str]) -> RawBatch:
        offers: list[Sequence[Any]] = list(batch.offers)
        for index, limit in refusals.items():
            offers[index] = stand_in(offers[index], limit)
        data = pack_raw_offers(batch, offers)
        if len(data) > self._limits.batch_bytes_max:  # a stand-in may be larger than its offer
            raise OfferInvalid("batch", f"has too many refused offers: {next(iter(refusals.values()))}")
        self._counters.limits_hit.update(limit.partition(":")[0] for limit in refusals.values())
        return unpack_batch(data, self._limits)


_OF_OTHERS: Final = Usage("", UNLIMITED, 0, 0, 0, 0)
"""The usage of etcd's clients that are not applications. Only the cluster's reserve limits them."""


def _absent(_key: bytes) -> Stored:
    return ABSENT


def _or_inf(limit: int | None) -> float:
    return inf if limit is None else limit


@lru_cache(maxsize=4_096)
def _first_lease_of(application: Identity) -> int:
    return application.leases.start


@lru_cache(maxsize=4_096)
def _written_prefixes(application: Identity) -> tuple[bytes, ...]:
    """Return the disjoint prefixes of the journal's keys that an application may write, in both APIs."""
    grant = application.grant
    if grant is None or grant.is_read_only:
        return ()
    widest = [
        prefix
        for prefix in grant.prefixes
        if not any(prefix.startswith(other) for other in grant.prefixes if other != prefix)
    ]
    return tuple(root + prefix for prefix in widest for root in (b"", etcd.PREFIX))
