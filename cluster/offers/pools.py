"""Offers by which providers and the API report on a pool's machines. PURE."""

from dataclasses import replace

from cluster.kinds import Kind
from cluster.offers.common import put_if
from cluster.records.pools import Machine, MachineState
from cluster.state import At
from journal.offers import Offer

ERROR_CHARACTERS_MAX = 500


def change_machine(cluster: str, pool: str, at: At[Machine], changed: Machine) -> Offer:
    """Replace a machine's record, if it is still as it was read."""
    key = Kind.MACHINE.key(cluster, pool, changed.name)
    return put_if(key, at.revision, changed, f"machine {changed.name}: {changed.state}")


def machine_started(cluster: str, pool: str, at: At[Machine], now: float) -> Offer:
    """Report that the program has started a machine."""
    return change_machine(cluster, pool, at, replace(at.record, started_at=now, error=""))


def machine_failed(cluster: str, pool: str, at: At[Machine], error: str) -> Offer:
    """Report that the program has failed. The controller gives up a REQUESTED machine that has an error."""
    return change_machine(cluster, pool, at, replace(at.record, error=error[:ERROR_CHARACTERS_MAX]))


def logs_moved(cluster: str, pool: str, at: At[Machine], loss: str) -> Offer:
    """Report that a machine need not wait for its logs any longer. ``loss``: why some were not moved."""
    moved = replace(at.record, log_loss=loss[:ERROR_CHARACTERS_MAX], log_hold="")
    return change_machine(cluster, pool, at, moved)


def logs_held(cluster: str, pool: str, at: At[Machine], why: str) -> Offer | None:
    """Report why a machine's logs have nowhere to go; None if its record says so already."""
    held = replace(at.record, log_hold=why[:ERROR_CHARACTERS_MAX])
    return None if held == at.record else change_machine(cluster, pool, at, held)


def machine_stopped(cluster: str, pool: str, at: At[Machine], now: float) -> Offer:
    """Report that the program has stopped a machine that was STOPPING."""
    assert at.record.state is MachineState.STOPPING
    state = MachineState.GIVEN_UP if at.record.has_failed else MachineState.GONE
    return change_machine(cluster, pool, at, replace(at.record, state=state, since=now, error=""))
