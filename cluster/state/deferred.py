"""The records that a lazy state has not decoded yet. PURE.

Most of what is written is about tasks, and a program that looks only at instances and at its own tasks
need not decode everybody's. It keeps their bytes instead. A task is decoded when it is looked up by id.
Any wider question decodes a whole kind, which is not deferred from then on: so the wait comes once, and
a result that "goes with the state" does.
"""

from collections.abc import Iterable
from itertools import islice

from cluster.keys import Kind, Parsed
from journal.types import Revision

OF_TASKS = (Kind.TASK, Kind.STATUS, Kind.SERVICE_TASK)
DEFERRABLE = (*OF_TASKS, Kind.JOB, Kind.JOB_STATUS, Kind.STEP, Kind.OPEN_ATTEMPT)

Entry = tuple[bytes, bytes, Revision]
"""Key, value and modification revision."""


class Deferred:
    def __init__(self, kinds: Iterable[Kind]) -> None:
        self.kinds: dict[Kind, dict[str, dict[bytes, Entry]]] = {kind: {} for kind in kinds}
        """Of each kind that is still deferred: by task ("" if it is of none) and key."""

    def keep(self, key: bytes, parsed: Parsed, value: bytes | None, revision: Revision) -> bool:
        """Keep a value, if its kind is deferred. A deletion is never kept, and drops what was."""
        tasks = self.kinds.get(parsed.kind)
        if tasks is None:
            return False
        if value is not None:
            tasks.setdefault(parsed.task, {})[key] = key, value, revision
        elif (entries := tasks.get(parsed.task)) and entries.pop(key, None) and not entries:
            del tasks[parsed.task]
        return value is not None

    def take_task(self, task: str) -> list[Entry]:
        """Give up the records and statuses of the tasks that have this id."""
        kept = (self.kinds.get(kind, {}).pop(task, {}) for kind in (Kind.TASK, Kind.STATUS))
        return [entry for entries in kept for entry in entries.values()]

    def take_kinds(self, kinds: Iterable[Kind]) -> list[Entry]:
        """Give up all records of these kinds, and defer no more of them."""
        kept = (entries for kind in kinds for entries in self.kinds.pop(kind, {}).values())
        return [entry for entries in kept for entry in entries.values()]

    def take_some(self, most: int) -> list[Entry]:
        """Give up so many records. A kind that has none left is deferred no more."""
        taken: list[Entry] = []
        for kind, tasks in list(self.kinds.items()):
            while tasks and len(taken) < most:
                task, entries = tasks.popitem()
                taken += [entries.pop(key) for key in list(islice(entries, most - len(taken)))]
                if entries:
                    tasks[task] = entries
            if not tasks:
                del self.kinds[kind]
        return taken
