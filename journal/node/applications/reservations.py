"""The charges of one application's undecided offers. An offer and its retries are charged once. PURE."""

from collections import Counter, deque
from collections.abc import Callable, Hashable, Sequence
from typing import Any

from journal.node.applications.charges import NOTHING, Charge, float_bytes_max, repacked_keys
from journal.offer_parts import KEY, KIND, MUTATIONS, PUT_VALUE, SEQUENCE
from journal.offers import PUT, RawBatch

type OfferId = tuple[Hashable, int]


class Reserved:
    """A sum of charges."""

    __slots__ = ("bytes", "leased_keys", "leases")

    def __init__(self) -> None:
        self.bytes = self.leases = self.leased_keys = 0

    def add(self, charge: Charge, sign: int) -> None:
        self.bytes += sign * charge.bytes
        self.leases += sign * charge.leases
        self.leased_keys += sign * charge.leased_keys


class Admitted:
    """An unanswered batch, and what is reserved for it."""

    __slots__ = ("batch", "floats", "ids", "repacked")

    def __init__(self, batch: RawBatch) -> None:
        self.batch = batch
        self.ids = deque[OfferId]()
        self.floats: list[bytes] = []
        self.repacked: list[bytes] = []

    def id_of(self, sequence: int) -> OfferId:
        """Return an offer's id. Without a client, the sequences mean nothing and may repeat."""
        return self.batch.client or object(), sequence


class Reservations:
    """The charges of an account's unanswered batches. They are also added to ``shared``."""

    def __init__(self, shared: Reserved) -> None:
        self.total = Reserved()
        self.repacked = Counter[bytes]()
        """The keys whose values undecided offers repack."""
        self._shared = shared
        self._lumps: dict[Admitted, Charge] = {}
        self._itemized: dict[Admitted, None] = {}
        self._charges: dict[OfferId, tuple[Charge, int]] = {}
        """By offer id, each with the number of batches that carry the id."""
        self._floats: dict[bytes, tuple[int, int]] = {}
        """By key: the most that repacking adds to a value of an undecided put, and the number of puts."""

    def hold_lump(self, admitted: Admitted, charge: Charge) -> None:
        """Reserve one charge for a whole batch, until it is answered or ``take_lumps`` is called."""
        self._lumps[admitted] = charge
        self._add(charge, 1)

    def take_lumps(self) -> list[Admitted]:
        """Release the charges of whole batches, and return those: their offers must be held one by one."""
        lumps, self._lumps = self._lumps, {}
        for charge in lumps.values():
            self._add(charge, -1)
        return list(lumps)

    def excess(self, admitted: Admitted, sequence: int, charge: Charge) -> Charge:
        """Return what ``charge`` has beyond what is reserved under its id. A retry need not be the same."""
        held = self._charges.get(admitted.id_of(sequence))
        if held is None:
            return charge
        return Charge(*(max(amount - reserved, 0) for amount, reserved in zip(charge, held[0], strict=True)))

    def hold(self, admitted: Admitted, offer: Sequence[Any], charge: Charge) -> None:
        """Reserve an offer's charge, until it is decided or all batches that carry it are answered."""
        self._itemized[admitted] = None
        if charge != NOTHING:
            sequence = offer[SEQUENCE]
            excess, offer_id = self.excess(admitted, sequence, charge), admitted.id_of(sequence)
            held, batches = self._charges.get(offer_id, (None, 0))
            most = charge if held is None else Charge(*map(max, held, charge, strict=True))
            self._charges[offer_id] = most, batches + 1
            admitted.ids.append(offer_id)
            self._add(excess, 1)
        for key in repacked_keys(offer):
            self.repacked[key] += 1
            admitted.repacked.append(key)
        for mutation in offer[MUTATIONS]:
            if mutation[KIND] == PUT and (size := float_bytes_max(mutation[PUT_VALUE])):
                earlier, puts = self._floats.get(mutation[KEY], (0, 0))
                self._floats[mutation[KEY]] = max(earlier, size), puts + 1
                admitted.floats.append(mutation[KEY])

    def float_bytes(self, key: bytes) -> int:
        """Return the most that repacking would add to a value that an undecided offer puts at ``key``."""
        return self._floats.get(key, (0, 0))[0]

    def release(self, admitted: Admitted) -> None:
        if lump := self._lumps.pop(admitted, None):
            self._add(lump, -1)
            return
        self._itemized.pop(admitted, None)
        while admitted.ids:
            self._release_first(admitted)
        while admitted.repacked:
            key = admitted.repacked.pop()
            if offers := self.repacked.pop(key) - 1:
                self.repacked[key] = offers
        while admitted.floats:
            most, puts = self._floats.pop(key := admitted.floats.pop())
            if puts > 1:
                self._floats[key] = most, puts - 1

    def release_decided(self, is_decided: Callable[[bytes, int], bool]) -> None:
        """Release the charges of each batch's first offers that are folded, and so count twice."""
        for admitted in self._itemized:
            while admitted.ids and is_decided(admitted.batch.client, admitted.ids[0][1]):
                self._release_first(admitted)

    def _release_first(self, admitted: Admitted) -> None:
        offer_id = admitted.ids.popleft()
        charge, batches = self._charges.pop(offer_id)
        if batches > 1:
            self._charges[offer_id] = charge, batches - 1
        else:
            self._add(charge, -1)

    def _add(self, charge: Charge, sign: int) -> None:
        self.total.add(charge, sign)
        self._shared.add(charge, sign)
