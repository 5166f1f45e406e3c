"""A task's ledger on disk.

The ledger is written at each change. So a large status is not in it, but in a file that is written once.
"""

from dataclasses import replace

from agent.executors import wire
from agent.executors.host import Host
from agent.executors.ledger import Ledger

INLINE_BYTES_MAX = 1024


class StoredLedger:
    def __init__(self, host: Host, task: str) -> None:
        self._host, self._task = host, task
        self._filed: set[int] = set()
        """The numbers of the updates that have a file."""

    def completed(self, read: Ledger) -> Ledger:
        """Return a ledger that was read from disk, with every status. Of a lost one, the state remains."""
        pending = []
        for number, each in enumerate(read.pending, read.recorded + 1):
            status = each.status or self._host.read_status(self._task, number)
            if status and not each.status:
                self._filed.add(number)
            pending.append(
                replace(each, status=status or wire.encoded({"state": each.state, "uuid": each.uuid}))
            )
        return replace(read, pending=tuple(pending))

    def write(self, ledger: Ledger) -> None:
        """Raises ``OSError``; then what was written before still stands."""
        pending, filed = [], set()
        for number, each in enumerate(ledger.pending, ledger.recorded + 1):
            if len(each.status) <= INLINE_BYTES_MAX:
                pending.append(each)
                continue
            if number not in self._filed:
                self._host.write_status(self._task, number, each.status)
            filed.add(number)
            pending.append(replace(each, status=""))
        self._host.write(self._task, replace(ledger, pending=tuple(pending)))
        for number in self._filed - filed:
            self._host.remove_status(self._task, number)
        self._filed = filed
