"""Records where a provider's ``list`` differs from the journal. PURE.

Either may be wrong: the journal after a restore, the list by a fault of the program. So nothing is stopped.
"""

from collections.abc import Set

from cluster.kinds import Kind
from cluster.pools import pool_view
from cluster.records.pools import MACHINES_MAX, Act, MachineState
from cluster.state import ClusterState
from journal.offers import Offer
from schedulers.pools.changes import Changes, offer_of
from schedulers.pools.members import Census, Pool


def differences(
    state: ClusterState, cluster: str, pool: str, *, listed: Set[str], known: Set[str], now: float
) -> Offer | None:
    """Return the next offer. ``known``: the machines that had a record when ``list`` was called."""
    census = Census(state, cluster, now)
    changes = Changes(census, Pool(census, pool_view(state, cluster, pool)))
    recorded = {name for it in (changes.pool, *census.pools.values()) for name in it.view.machines}
    names = [
        it
        for it in sorted(listed - known - recorded)
        if Kind.MACHINE.key(cluster, pool, it) not in state.invalid
    ]
    if names := names[: min(changes.room, max(0, MACHINES_MAX - len(changes.pool.view.machines)))]:
        why = "its provider lists it, and it had no record"
        for name in names:
            changes.add(name, MachineState.UNKNOWN, why)
        changes.decide(Act.KEEP, names, why)
    for member in changes.pool.members:
        if member.machine and member.is_in(MachineState.JOINED, MachineState.DRAINING, MachineState.UNKNOWN):
            is_missing = member.name in known and member.name not in listed and not member.is_connected
            if is_missing != member.machine.is_missing and changes.room:
                changes.note_missing(member, is_missing)
                if is_missing and (kept := census.keeps(member)):
                    changes.decide(Act.KEEP, [member.name], f"its provider does not list it, but it {kept}")
    return offer_of([changes]) if changes.touched else None
