"""The replicated state machine: a multi-version key space, built by folding (applying) log entries. PURE.

* ``fold``: ``Space``, and the function that applies an entry to it.
* ``attempt``, ``conditions``, ``mutations``: deciding one offer. ``plain``: the fast path for simple puts.
* ``versions``, ``record``: versioned keys. ``older``, ``unstored``: versions that are read from the log.
* ``cache``: current records in memory. ``moves``: large old values, which reach the history after their slot.
* ``passes``: the hot loops of readers that catch up.
* ``slots``, ``sessions``, ``leases``, ``recent``: the other state that deterministic decisions depend on.
* ``sizes``: the stored bytes under applications' prefixes.
* ``scan``: paginated range reads. ``live``, ``spans``: the index with which they skip deleted keys.
"""

from journal.commits import Change, Commit, commits
from journal.space.fold import MISSING, Folded, Space
from journal.space.leases import Lease
from journal.space.slots import CHAIN_START
from journal.versions import Record

__all__ = ["CHAIN_START", "MISSING", "Change", "Commit", "Folded", "Lease", "Record", "Space", "commits"]
