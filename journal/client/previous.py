"""Previous values for a tail's changes. Nodes do not send them, so the client reads them from the history.

A key's first change in a message takes its previous value from a read at the revision before the message's
commits, and each later change from the change before it.
"""

from collections.abc import Iterable, Iterator, Sequence

from journal.client.reads import Reads
from journal.commits import Change, Commit
from journal.connection import LINEARIZABLE, TailMessage
from journal.errors import InvalidRequest
from journal.types import Revision

READ_KEYS_MAX = 500
"""Keys in one read; even the longest fit into a request."""
MESSAGE_BYTES_MAX = 4 * 1024 * 1024
"""Once this much is read, a message ends with the current commit. A few deletions can replace gigabytes."""


class _ChangeWithPrevious(Change):
    """A change that has its previous value. It equals the plain ``Change``, and unpacks like it."""

    previous: bytes | None = None


class PreviousValues:
    """Adds previous values to the messages of one tail."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self._read_keys = READ_KEYS_MAX

    async def first_part(self, message: TailMessage) -> TailMessage:
        """Return ``message`` with previous values, or only its beginning if they are large. Raises
        ``RevisionCompacted``."""
        if not message.commits:
            return message
        before = message.commits[0].revision - 1
        keys = list(dict.fromkeys([change.key for commit in message.commits for change in commit.changes]))
        values: dict[bytes, bytes | None] = {}
        commits: list[Commit] = []
        read_bytes = 0
        for commit in message.commits:
            for change in commit.changes:
                while change.key not in values:
                    if commits and read_bytes >= MESSAGE_BYTES_MAX:
                        return message._replace(last=Revision(commit.revision - 1), commits=commits)
                    read = await self._read_some(keys[len(values) : len(values) + self._read_keys], before)
                    read_bytes += sum([len(value) for value in read.values() if value])
                    values |= read
            commits.append(commit._replace(changes=tuple(_with_previous(commit.changes, values))))
        return message._replace(commits=commits)

    async def _read_some(self, keys: Sequence[bytes], at: int) -> dict[bytes, bytes | None]:
        """Return the values of ``keys``; or none, if a node's limit requires reads of fewer keys."""
        try:
            reply = await self._reads.get_many(keys, at, LINEARIZABLE, None)
        except InvalidRequest:  # over ``get_bytes_max``, or a limit on the number of keys
            if len(keys) == 1:
                raise
            self._read_keys = len(keys) // 2
            return {}
        self._read_keys = min(READ_KEYS_MAX, self._read_keys + self._read_keys // 8 + 1)
        return {key: record and record.value for key, record in zip(keys, reply.records, strict=True)}


def _with_previous(changes: Iterable[Change], values: dict[bytes, bytes | None]) -> Iterator[Change]:
    """Yield each change with its key's entry in ``values``, and apply it to them."""
    for change in changes:
        extended = _ChangeWithPrevious(*change)
        extended.previous, values[change.key] = values[change.key], change.value
        yield extended
