"""The command line ``synod``.

Each command is in a module named after its subject, which is imported only when the command runs. Those that
scripts call often (``put``, ``get``, ``status``) import what is heavy (gRPC, trio, botocore) only where they
need it, and so do the modules that all commands share. Programs read standard output
(with ``--json``) and the exit code; what is for people only goes to standard error.

Exit codes: 0 done, 1 failed, 2 rejected (an offer's condition did not hold), 3 unavailable (no
cluster, no leader, no answer in time), 64 misuse (wrong arguments or malformed input), 130
interrupted, 141 the output of a task's command lost its reader.
"""

import gc
import sys

from journal.collector import load_calmly
lazy from synod.cli.app import SECTIONS, run
lazy from synod.cli.lean import import_libraries
lazy from synod.cli.terminal import guard

_OBJECTS_OF_COMMAND = 250_000
"""More than a short command creates, so that it ends before the first collection of cycles."""


def main() -> None:
    """Run the command line and exit. The console script's entry point."""
    load_calmly()

    guard()
    if SECTIONS["Workloads"].keys() & sys.argv[1:2]:
        gc.set_threshold(_OBJECTS_OF_COMMAND)
    import_libraries(sys.argv[1:])
    code = run()
    gc.freeze()  # the process ends: nothing is looked through for what could be freed
    sys.exit(code)
