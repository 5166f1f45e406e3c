"""Starts the nodes of a restored cluster."""

import contextlib
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence

from tests.synod.cli.conftest import FAST


@contextlib.contextmanager
def started(commands: Sequence[str]) -> Iterator[None]:
    """Run the commands that `synod snapshot restore` printed."""
    processes = [
        subprocess.Popen(
            [sys.executable, "-m", *shlex.split(command), *FAST],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for command in commands
    ]
    try:
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGTERM)
        for process in processes:
            assert process.wait(timeout=20) == 0
