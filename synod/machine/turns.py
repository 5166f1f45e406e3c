"""The lock in the journal by which one server at a time is upgraded."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from journal.client import Journal, LeaseLost
from journal.recipes import NotInTime, lock
from journal.recipes.waiting_lines import line, wait_limit
from journal.sync import SyncJournal
from synod.machine.folder import MachineError
from synod.machine.roster import CALL_S

UPGRADE = b"synod/upgrade"
TTL_S = 60.0
WAIT_S = 3.0


@contextmanager
def upgrading(journal: SyncJournal, name: str) -> Iterator[None]:
    """Hold the lock for the machine ``name``, whose directory is locked. Raises if another has it."""
    _refuse(journal.call(_others, name))
    held = ExitStack()
    try:
        held.enter_context(lock(journal, UPGRADE, value=name.encode(), ttl_s=TTL_S, timeout_s=WAIT_S))
    except NotInTime, LeaseLost:
        _refuse(journal.call(_others, name))
        raise MachineError("the journal gave no lock for the upgrade", "Try again.") from None
    try:
        yield
    finally:
        # A lease is lost while too few nodes run, and then no other server gets past its look at the voters.
        with suppress(LeaseLost):  # only here: it must not take the place of the upgrade's own error
            held.close()


async def _others(journal: Journal, name: str) -> list[str]:
    """Return the other machines that want the lock. A place of this one is of a command that was killed."""
    with wait_limit(CALL_S, "no leader of the journal answered"):
        _, places = await line(journal, UPGRADE)
    for key, record in places:
        if record.value == name.encode():
            await journal.delete(key)
    return [record.value.decode(errors="replace") for _, record in places if record.value != name.encode()]


def _refuse(others: list[str]) -> None:
    if others:
        hint = (
            f"Nothing was restarted. Try again when it is done, or {TTL_S:g} s after its command was killed."
        )
        raise MachineError(f"{others[0]} is being upgraded", hint)
