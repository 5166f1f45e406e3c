"""The view of the state against which a slot's offers are decided. PURE.

A slot is folded either in one call, directly on the key space, or in steps, between which the node does other
work. In the second case it is folded on an overlay (``Overlay``), so its partial changes are visible only to
the slot itself. All its changes are published to the key space together at the end.
"""

from collections.abc import Sequence
from typing import Protocol

from journal.space.conditions import ChangedKeys, Conditions, CurrentVersions
from journal.space.leases import LeaseOverlay, LeaseTable
from journal.space.recent import RecentKeys
from journal.space.record import Stored
from journal.space.versions import Versions
from journal.types import Revision


class StateView(Protocol):
    """The state of the space, as the slot that is being folded sees it."""

    @property
    def versions(self) -> CurrentVersions: ...

    @property
    def conditions(self) -> Conditions: ...

    @property
    def lease_table(self) -> LeaseTable: ...

    @property
    def changed(self) -> ChangedKeys:
        """The keys that the slot has changed so far."""
        ...

    @property
    def compacted(self) -> Revision: ...


class Overlay:
    """Holds a slot's changes during ``Space.fold_in_steps``, so that readers see none before the end."""

    def __init__(
        self, versions: Versions, recent: RecentKeys, lease_table: LeaseTable, compacted: Revision
    ) -> None:
        self.changed = ChangedKeys()
        self.versions = _VersionsOverlay(versions, self.changed.records)
        self.conditions = Conditions(self.versions, recent, self.changed)
        self.lease_table = LeaseOverlay(lease_table)
        self.compacted = compacted


class _VersionsOverlay:
    """The new records of a half-folded slot, layered over ``Versions``. While the fold pauses, the underlying
    records may move from memory to storage and back."""

    def __init__(self, versions: Versions, young: dict[bytes, Stored]) -> None:
        self.young = young
        self.load = versions.current
        self.leave_in_storage = versions.leave_in_storage
        self._versions = versions

    @property
    def bytes_loaded(self) -> int:
        return self._versions.bytes_loaded

    def current(self, key: bytes) -> Stored:
        return self.young.get(key) or self.load(key)

    def rows(
        self, start: bytes, end: bytes, rows_max: int, extra: Sequence[bytes] = (), *, since: int
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]:
        rows, following = self._versions.rows(start, end, rows_max, extra, since=since)
        young = self.young
        return [(key, young.get(key, record)) for key, record in rows] if young else rows, following
