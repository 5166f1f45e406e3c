"""A process that kills a local cluster and its tasks when its owner dies, even by SIGKILL.

The kernel's own signal at a parent's death would not do: it comes when the starting *thread* ends, and does
not reach tasks, which outlive their agent on purpose.
"""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

lazy from synod.local import LocalCluster

POLL_INTERVAL_S = 0.5
"""For an owner whose forked children keep the pipe open."""


@contextmanager
def guarded(cluster: LocalCluster) -> Iterator[None]:
    """Kill everything of ``cluster`` when the block or this process ends."""
    with subprocess.Popen(
        [sys.executable, "-P", "-m", __name__, str(cluster.folder), str(os.getpid())],
        env={**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[2])},
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        start_new_session=True,  # a signal to the owner's group must not reach it
    ) as guard:
        try:
            yield
        finally:
            _kill(cluster)
            guard.kill()


def _kill(cluster: LocalCluster) -> None:
    cluster.kill_all()
    if cluster.agents:
        cluster.stop()


def _kill_unrecorded(logs: Path) -> None:
    """The owner may have died between starting a process and recording it. Its output is a log of ours."""
    for output in Path("/proc").glob("[0-9]*/fd/1"):
        with suppress(OSError):
            if output.readlink().parent == logs:
                os.kill(int(output.parts[2]), signal.SIGKILL)


def main(folder: Path, owner: int) -> None:
    while os.getppid() == owner and not select.select([sys.stdin], [], [], POLL_INTERVAL_S)[0]:
        pass

    cluster = LocalCluster(folder)
    try:
        _kill(cluster)
    finally:
        _kill_unrecorded(cluster.log("any").parent.resolve())


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
