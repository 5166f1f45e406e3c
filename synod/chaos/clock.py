"""``python -m synod.chaos.clock FILE ...``: the ``synod`` program with an adjustable wall clock offset.

FILE holds the offset in seconds, and may be rewritten at any time. Only ``time.time`` and
``time.time_ns`` are patched, since a node reads the wall clock only through them. The monotonic
clock is unaffected, as on a real machine whose wall clock is set.

libfaketime is unsuitable: gRPC's native threads compute deadlines from the fake clock, while the
kernel waits on the real one. Measured with Debian 12's 0.9.10, an offer takes 150 ms instead of 2, and
``time.sleep`` raises EINVAL. A time namespace shifts only the monotonic clock, which must not jump.
"""

import sys
import time
from pathlib import Path

from journal.collector import load_calmly
from synod.cli.lean import import_libraries
lazy from synod.cli.app import run


def move_clock(file: Path) -> None:
    """Offset this process's wall clock by the number of seconds in ``file``, reread on every call."""
    now_ns = time.time_ns

    def moved_ns() -> int:
        try:
            return now_ns() + int(float(file.read_text()) * 1e9)
        except OSError, ValueError:  # it is being rewritten
            return now_ns()

    time.time_ns = moved_ns
    time.time = lambda: moved_ns() / 1e9


def main() -> int:
    move_clock(Path(sys.argv[1]))
    load_calmly()
    import_libraries(sys.argv[2:])

    return run(sys.argv[2:])


if __name__ == "__main__":
    sys.exit(main())
