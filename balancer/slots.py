"""Assigns targets to HAProxy server slots. PURE.

A slot is a server of HAProxy's configuration that is given an address while it runs, at once and without a
reload. Who reads HAProxy knows what is in each slot, so nothing of it is kept anywhere else.
"""

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

SLOTS_MIN = 32
IDLE = ("127.0.0.1", 1)
"""The address of a slot that nobody has."""

Address = tuple[str, int]
Place = tuple[str, Address]
"""A target group, and an address in it."""


class Slot(NamedTuple):
    """A server, as HAProxy has it."""

    name: str
    address: Address
    is_open: bool
    """Whether requests may go there, if its checks say so. Else it gets none, and finishes what it has."""
    sessions: int = 0
    status: str = ""
    check: str = ""

    @property
    def is_up(self) -> bool:
        return self.status.startswith(("UP", "no check"))


def arrange(
    slots: Sequence[Slot],
    wanted: Set[Address],
    ready: Set[Address],
    held: Set[Address],
    *,
    is_warm: bool = True,
) -> list[Slot]:
    """Return what the slots of a group are to become.

    What is not ``wanted`` is closed. What is ``ready`` is opened, as far as there are slots. The slot of what
    is ``held`` goes to nobody else: its sessions show when that target has drained.

    Until a balancer has tried the group's targets (``is_warm``), it keeps the held ones rather than none:
    a deployment may have gone on without it.
    """
    if wanted and not (is_warm or ready or any(slot.is_open and slot.address in wanted for slot in slots)):
        wanted = held
    missing = set(ready) - {slot.address for slot in slots if slot.is_open}
    homeless = sorted(missing - {slot.address for slot in slots}, reverse=True)
    after = []
    for slot in slots:
        if slot.is_open:
            after.append(slot._replace(is_open=slot.address in wanted))
        elif slot.address in missing:
            missing.remove(slot.address)
            after.append(slot._replace(is_open=True))
        elif homeless and slot.address not in held and not slot.sessions:
            after.append(Slot(slot.name, homeless.pop(), is_open=True))
        else:
            after.append(slot)
    return after


def grown(slots: Sequence[Slot], targets: int) -> list[Slot]:
    """Return the slots, with more where they have run out: then enough for both versions of an update."""
    room = len(slots) if slots and targets <= len(slots) else max(SLOTS_MIN, 2 * targets)
    return [*slots, *(Slot(f"s{n + 1}", IDLE, is_open=False) for n in range(len(slots), room))]


def fitting(
    wanted: Mapping[str, list[Slot]], running: Mapping[str, list[Slot]], files: int
) -> dict[str, list[Slot]]:
    """Return the slots of each group as far as a limit of open files allows. None loses what it has.

    HAProxy sets a file aside for the checks of each slot, and does not start without some for connections.
    """
    had = {name: len(running.get(name, ())) for name in wanted}
    left, found = max(0, files * 3 // 4 - sum(had.values())), {}
    for name in sorted(wanted, key=lambda name: len(wanted[name]) - had[name]):
        found[name] = wanted[name][: had[name] + left]
        left -= len(found[name]) - had[name]
    return found
