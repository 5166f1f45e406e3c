"""Deletes directories that tasks have written to."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path


def remove(directory: Path) -> None:
    """Delete a directory, whatever a task has made of it, as far as that is allowed. Blocks."""
    with suppress(RecursionError):
        shutil.rmtree(directory, ignore_errors=True)
    with suppress(OSError):
        if directory.is_dir() and not directory.is_symlink():  # it is too deep, or has closed directories
            if os.geteuid() != 0:
                subprocess.run(["chmod", "-R", "u+rwX", "--", directory], capture_output=True, check=False)
            subprocess.run(["rm", "-rf", "--", directory], capture_output=True, check=False)
