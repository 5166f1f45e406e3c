"""The list of revoked certificates, kept up to date for a process that accepts connections."""

from collections.abc import Callable

from journal.client import Journal
from journal.security.policy import Caller
from journal.security.records import REVOKED, is_revoked
from journal.versions import Record


class Revoked:
    """What the journal last said. It holds while the journal is away."""

    def __init__(self) -> None:
        self._records: dict[bytes, bytes] = {}

    def has(self, caller: Caller) -> bool:
        who = caller.identity
        return who is not None and is_revoked(self._records.get, who, caller.serial)

    async def follow(self, journal: Journal, changed: Callable[[], None] = lambda: None) -> None:
        """Keep up to date until cancelled. Raises ``JournalError``."""

        def hear(key: bytes, record: Record | None) -> None:
            if record is None:
                self._records.pop(key, None)
            else:
                self._records[key] = record.value
            changed()

        async with journal.replica(REVOKED) as replica:
            stop = replica.subscribe(hear)
            self._records = {key: record.value for key, record in replica.scan()}
            changed()
            try:
                while True:
                    await replica.changed(replica.revision)
            finally:
                stop()
