"""Runs a benchmark's module in namespaces of its own, so that nothing that it starts outlives it."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from agent.net.network import run
from synod.chaos.network import enclosed


def measure_inside(module: str, *options: str) -> dict[str, float]:
    """Return the JSON that it prints. It gets ``--inside=DIRECTORY``, whose name its control groups have."""
    folder = Path(tempfile.mkdtemp(prefix="synod-bench-", dir="/tmp"))  # short: it holds sockets
    reaped = ["sh", "-c", '"$@"; exit $?', "-", sys.executable, "-m", module, f"--inside={folder}", *options]
    try:
        return dict(json.loads(subprocess.run(enclosed(reaped), stdout=subprocess.PIPE, check=True).stdout))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        groups = [each for at in ("", "*/") for each in Path("/sys/fs/cgroup").glob(f"{at}{folder.name}/**/")]
        for group in sorted(groups, reverse=True):
            with suppress(OSError):
                group.rmdir()


def enter() -> None:
    """The first step inside. Raises ``RuntimeError`` anywhere else."""
    if len(run("ip", "-o", "link").splitlines()) != 1 or os.getppid() != 1:
        raise RuntimeError("--inside is for the namespaces that the benchmark makes")
    run("mount", "-t", "tmpfs", "none", "/run")  # the machine's own engine and containerd are out of reach
    run("ip", "link", "set", "lo", "up")
