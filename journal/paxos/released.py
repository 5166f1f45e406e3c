"""Backward compatibility: assignable attributes that ``Paxos`` had before its ``note_*`` methods. PURE."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

from journal.paxos.config import DiskState
from journal.paxos.messages import Reached
from journal.types import NodeId, Slot


class _Alias[T]:
    """A descriptor that forwards an old ``Paxos`` attribute to a ``disk_state`` field or a private one."""

    def __init__(self, name: str) -> None:
        self._name, self._is_of_disk = name, name in DiskState._fields

    def __get__(self, core: Any, _owner: object = None) -> T:
        if core is None:  # read from the class
            return cast("T", self)
        return cast("T", getattr(core.disk_state if self._is_of_disk else core, self._name))

    def __set__(self, core: Any, value: T) -> None:
        if self._is_of_disk:
            core.note_disk_state(core.disk_state._replace(**{self._name: value}))
        else:
            setattr(core, self._name, value)


class ReleasedAttributes:
    abstains = _Alias[bool]("_abstains")
    is_backlogged = sated = _Alias[bool]("_is_backlogged")
    durable = _Alias[Slot | None]("_durable")
    reached = _Alias[Mapping[NodeId, Reached]]("_positions")
    full = _Alias[bool]("full")
    overfull = _Alias[bool]("overfull")
    rests = _Alias[bool]("rests")
    compact_to = _Alias[int]("compact_to")
    for_room = _Alias[int]("for_room")
