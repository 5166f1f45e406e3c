"""Startup recovery: loads the log, the key space and the Paxos state from storage."""

import random

from journal.intake.entry_check import EntryValidator
from journal.node.config import NodeConfig
from journal.paxos.config import Recovered
from journal.paxos.core import Paxos
from journal.paxos.membership import Membership
from journal.snapshots.fetch import Transfer, read_transfer
from journal.space import MISSING, Space
from journal.storage import Storage, Write
from journal.storage.log import LogStore, trimmed_slot
from journal.types import Slot
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class RecoveredState:
    log: LogStore
    space: Space
    core: Paxos
    transfer: Transfer | None
    """The snapshot fetch or installation that was in progress."""
    needed: Slot
    """If the key space is unusable, the lowest slot whose snapshot can replace it; otherwise 0."""
    repair_writes: tuple[Write, ...]
    """Writes that repair damaged copies of records that are stored twice."""


def recover(
    config: NodeConfig,
    storage: Storage,
    membership: Membership,
    checked: EntryValidator,
    *,
    rng: random.Random,
    now: float,
) -> RecoveredState:
    """Load the state from ``storage``. ``membership`` is the cluster's initial one; ``checked`` validates
    each value before it is accepted. Raises ``StorageError``."""
    limits, window = config.limits, config.limits.window_slots_max
    log = LogStore(storage, limits)
    # A single node has no peer to repair damage from, so the log must not hold the only copy of a value.
    is_alone = len(log.newest_membership(membership).nodes) == 1
    sizes = {
        "cache_records_max": limits.space_cache_records_max,
        "log_reach_bytes": limits.log_reach_bytes,
        "late_bytes": 1 if is_alone else limits.late_bytes,
    }
    transfer = read_transfer(storage)
    snapshot = transfer.end if transfer is not None else None
    trimmed = trimmed_slot(storage)
    space = Space(MISSING, **sizes)
    if snapshot is None:
        stored = Space.load(storage, **sizes)
        # Trimmed slots cannot be folded, so a key space from before them is unusable. So is one during a
        # snapshot installation: it is a mix of the old and the new.
        if stored.applied >= trimmed:
            space = stored
    applied = max(space.applied, trimmed, Slot(0) if snapshot is None else snapshot.slot)
    recovered = log.recover(applied, membership, window)
    memberships = recovered.memberships if snapshot is None else snapshot.history(membership)
    core = Paxos(
        config.paxos,
        Recovered(
            recovered.promised, applied, recovered.accepted, memberships, recovered.lost, config.relocation
        ),
        rng=rng,
        now=now,
        check_value=checked.check,
    )
    needed = applied if space.applied < applied else Slot(0)
    core.abstain(needed > 0)
    return RecoveredState(log, space, core, transfer, needed, recovered.repair_writes)
