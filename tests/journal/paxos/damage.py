"""Disk corruption for the Paxos harness, using the real log store and record format.

``RecordDisk`` keeps production records in memory storage, and can flip their bits, delete them or swap two.
A restart recovers through ``LogStore.recover``, as in production.
"""

import random
from collections.abc import Iterable, Sequence

from journal.errors import RecordDamaged
from journal.limits import Limits
from journal.paxos.config import Recovered
from journal.paxos.effects import Effects
from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue, Envelope, Message, Shown
from journal.repair.log import LogRepair
from journal.storage.log import LogStore
from journal.storage.memory import MemoryStorage
from journal.storage.records import ACCEPTED, IDENTIFIER, PROMISED, PROMISED_COPY, family_end, number_key
from journal.types import NodeId, Slot
from tests.journal.paxos.harness import Disk, Host
from tests.journal.paxos.storm import Storm

PARTNERS = {ACCEPTED: IDENTIFIER, IDENTIFIER: ACCEPTED, PROMISED: PROMISED_COPY, PROMISED_COPY: PROMISED}


class RecordDisk(Disk):
    """A simulated disk in the production record format. The inherited fields keep an uncorrupted copy."""

    def __init__(self, first_membership: Membership) -> None:
        super().__init__(first_membership)
        self.storage = MemoryStorage()
        self.log = LogStore(self.storage, Limits())
        self.damaged: set[Slot] = set()
        """Chosen slots whose record was found to be corrupt when it was read."""
        self.repair: LogRepair | None = None

    def recovered(self, window: int) -> Recovered:
        """Recover the state as a restarting node does. Raises ``VoteLost`` if the promise is unreadable."""
        memberships = super().recovered(window).memberships  # written by the fold, so not under test here
        recovery = self.log.recover(self.applied, self.first_membership, window)
        if recovery.repair_writes:
            self.storage.write_now(list(recovery.repair_writes), sync=True)
        return Recovered(recovery.promised, self.applied, recovery.accepted, memberships, recovery.lost)

    def persist(self, effects: Effects) -> None:
        super().persist(effects)
        self.storage.write_now(self.log.writes_for(effects), sync=True)

    def read(self, first: Slot, last: Slot) -> tuple[AcceptedValue, ...]:
        records: tuple[AcceptedValue, ...] = ()
        try:
            records = tuple(self.log.read(first, last, 1 << 30))
        except RecordDamaged:
            pass
        if len(records) < last - first + 1:
            self.damaged.add(Slot(first + len(records)))
        return records

    def show(self, first: Slot, last: Slot) -> tuple[AcceptedValue, ...]:
        return tuple(self.log.held(first, last, 1 << 30))

    def repairs(self, message: Message, node: NodeId, peers: Iterable[NodeId], now: float) -> list[Envelope]:
        """Run log repair alongside the core, as a node does (``journal.repair``)."""
        if self.repair is None:
            self.repair = LogRepair(node, self.log, retry_s=0.2)
        for slot in self.damaged:
            self.repair.noticed(slot)
        self.damaged.clear()
        if isinstance(message, Shown):
            # There is no hash chain here, so verify against the originally written value.
            writes = self.repair.take(message, lambda slot, value: self.records[slot].value == value)
            self.storage.write_now(writes, sync=True)
        return self.repair.ask(now, peers)

    def flip(self, key: bytes, bit: int) -> None:
        sealed = bytearray(self.storage.get(key) or b"")
        sealed[bit // 8 % len(sealed)] ^= 1 << bit % 8
        self.storage.write_now([(key, bytes(sealed))], sync=True)

    def lose(self, key: bytes) -> bool:
        """Delete a record and return True, unless its redundant counterpart is already missing. The log
        format does not promise to detect the loss of both: see ``journal.storage.log``."""
        if self.storage.get(PARTNERS[key[:1]] + key[1:]) is None:
            return False
        self.storage.write_now([(key, None)], sync=True)
        return True

    def swap(self, one: bytes, other: bytes) -> None:
        self.storage.write_now([(one, self.storage.get(other)), (other, self.storage.get(one))], sync=True)

    def keys(self, families: Sequence[bytes] = tuple(PARTNERS)) -> list[bytes]:
        return [
            key for family in families for key, _value in self.storage.iterate(family, family_end(family))
        ]

    def damage_value(self, slot: int) -> None:
        self.flip(number_key(ACCEPTED, slot), 8 * 17)  # in the value, if it has one

    def damage_identifier(self, slot: int) -> None:
        self.flip(number_key(IDENTIFIER, slot), 77)

    def corrupt_one(self, rng: random.Random) -> None:
        """Corrupt one random record: usually an accepted value or its header copy, sometimes the promise."""
        keys = self.keys((ACCEPTED, IDENTIFIER))[-24:]  # those that may be above the applied slot
        if rng.random() < 0.1:
            keys = self.keys((PROMISED, PROMISED_COPY))
        if not keys:
            return
        key = rng.choice(keys)
        fate = rng.random()
        if fate < 0.3:
            self.lose(key)
        elif fate < 0.5:
            self.swap(key, rng.choice(keys))
        else:
            self.flip(key, rng.randrange(1 << 16))


class DamageStorm(Storm):
    """A run of random faults that also corrupts records, always on the same ``victims`` nodes."""

    def __init__(self, seed: int, *, victims: int, **settings: object) -> None:
        super().__init__(seed, disk_class=RecordDisk, **settings)  # type: ignore[arg-type]
        voters = sorted(self.cluster.membership.voter_ids)
        self.victims = self.rng.sample(voters, victims)
        self.damages = 0

    def damage(self) -> None:
        host: Host = self.cluster.hosts[self.rng.choice(self.victims)]
        assert isinstance(host.disk, RecordDisk)
        for _ in range(self.rng.randrange(1, 4)):
            host.disk.corrupt_one(self.rng)
            self.damages += 1
        if host.up and self.rng.random() < 0.7:
            # Restart so that the corruption is read: a running node's in-memory state is intact.
            host.crash(keep=self.rng.randrange(len(host.unsynced) + 1))
            host.start()

    ODDS = (*Storm.ODDS, (damage, 8))
