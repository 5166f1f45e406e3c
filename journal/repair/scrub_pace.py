"""When the scrub takes its next step, and its progress across restarts. PURE.

A small store is checked one step at a time, with a pause after each. A large one needs more steps: at every
moment the scrub keeps up with the rate that would cover the *whole* store in the time that is left of
``scrub_pass_s_max``. That takes under two thirds of the time if the store stays as it is, and the rate keeps
rising if it grows ahead of the scrub.
"""

from contextlib import suppress
from math import inf

import msgpack

from journal.errors import RecordDamaged
from journal.limits import Limits
from journal.repair.scrub import FIRST_KEY
from journal.storage import Reader, Write
from journal.storage.records import SCRUBBED, verify_checksum, with_checksum

SAVE_S = 10.0
"""How often a pass stores its progress."""
RATE_RISE_MAX = 100
"""The rate of a late pass rises to at most this many times its first."""
OWED_S_MAX = 1.0
"""The scrub makes up for at most this much time at once, as after a pause of the process."""


class ScrubPace:
    def __init__(self, storage: Reader, limits: Limits, now: float) -> None:
        self.cursor, self._elapsed_s = FIRST_KEY, 0.0
        if (raw := storage.get(SCRUBBED)) is not None:
            with suppress(RecordDamaged):  # the scrub will find it
                self.cursor, self._elapsed_s = msgpack.unpackb(verify_checksum(SCRUBBED, raw))
        self._is_saved = raw is not None
        self._limits = limits
        self._step_at = self._stepped_at = self._saved_at = now
        # A resumed pass is followed by a whole one at once: the restart forgot what still awaited repair.
        self._next_pass_at = -inf if self._is_saved else now + limits.scrub_interval_s
        self._owed_bytes = 0.0

    def is_due(self, now: float) -> bool:
        return now >= self._step_at or self._owed_bytes > 0

    def stepped(self, cursor: bytes, step_bytes: int, size_bytes: int, now: float) -> list[Write]:
        """Note a step over ``step_bytes`` to ``cursor``, in a store of ``size_bytes``; return the writes."""
        self.cursor, self._step_at = cursor, now + self._limits.scrub_step_ms / 1000
        if cursor == FIRST_KEY:
            return self._end_pass()
        passed_s, self._stepped_at = now - self._stepped_at, now
        self._elapsed_s += passed_s
        pass_s = self._limits.scrub_pass_s_max
        bytes_per_s = size_bytes / max(pass_s - self._elapsed_s, pass_s / RATE_RISE_MAX)
        owed_bytes = min(self._owed_bytes + bytes_per_s * passed_s, bytes_per_s * OWED_S_MAX)
        self._owed_bytes = max(0.0, owed_bytes - step_bytes)
        if now < self._saved_at + SAVE_S:
            return []
        self._saved_at, self._is_saved = now, True
        return [(SCRUBBED, with_checksum(SCRUBBED, msgpack.packb([cursor, self._elapsed_s])))]

    def _end_pass(self) -> list[Write]:
        self._step_at = self._stepped_at = self._saved_at = max(self._step_at, self._next_pass_at)
        self._next_pass_at = self._step_at + self._limits.scrub_interval_s
        self._elapsed_s = self._owed_bytes = 0.0
        was_saved, self._is_saved = self._is_saved, False
        return [(SCRUBBED, None)] if was_saved else []
