"""Starts and controls a FUSE disk. The API is blocking, so callers under trio must use a thread."""

from __future__ import annotations

import errno
import json
import os
import re
import select
import shutil
import subprocess
from collections.abc import Mapping
from fnmatch import fnmatch
from itertools import pairwise
from pathlib import Path
from typing import Any

CAPACITY_BYTES = 4 << 30
"""The capacity of a new disk. It lives in memory, and uses only as much as its contents need."""
PYTHONS = ("/usr/bin/python3", "python3")
"""The interpreters to try: pyfuse3 comes with the system's Python."""
ANSWER_TIMEOUT_S = 20.0
ROOT = Path(__file__).resolve().parents[3]
LOG_FILES = "[0-9]*.log"
"""The glob for LevelDB's write-ahead log files; it does not match ``audit.log``."""
_MERGE_STEP = re.compile(r"(write|sync) (\d+\.ldb|MANIFEST-\d+|LOG)")
_APPEND_STEP = re.compile(r"(write|sync) (\d+\.log|SYNCED|BALLAST)")


class FuseMissing(Exception):
    """FUSE is unavailable on this machine; the message says what is missing."""


def python() -> str:
    """Return a Python that has pyfuse3. Raises ``FuseMissing``."""
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        raise FuseMissing("the FUSE disk needs /dev/fuse, readable and writable: run as root")
    if shutil.which("fusermount3") is None:
        raise FuseMissing("the FUSE disk needs fusermount3; on Debian, as root: apt-get install fuse3")
    for name in PYTHONS:
        path = shutil.which(name)
        if path and subprocess.run([path, "-c", "import pyfuse3"], capture_output=True).returncode == 0:
            return path
    raise FuseMissing(
        "the FUSE disk needs pyfuse3 for the system's Python;"
        " on Debian, as root: apt-get install python3-pyfuse3"
    )


def without_merges(operations: list[str], data_folder: str, failed_file: str) -> list[str]:
    """Filter a LevelDB compaction's writes and syncs out of ``operations``, except those on ``failed_file``.

    They are harmless after a failed fsync: a running compaction (merge) continues until the database is
    closed, but only copies older data and acknowledges nothing. A directory sync counts as the compaction's
    if a manifest sync follows it.
    """
    return [
        operation
        for operation, following in pairwise([*operations, ""])
        if operation.partition(" ")[2] == failed_file
        or not (
            _MERGE_STEP.fullmatch(operation)
            or (operation == f"sync {data_folder}" and following.startswith("sync MANIFEST-"))
        )
    ]


def forbidden_operations(report: Mapping[str, Any], data_folder: str) -> list[str]:
    """Return the writes and syncs that a node wrongly made after a failed fsync, given ``FuseDisk.look()``.

    LevelDB's writer and compaction are separate threads, and each notices the other's failure late. So the
    writer may still append to an intact log file. Both threads sync the directory: after that has failed for
    one, the other may try once, and must fail too.
    """
    failed_file, sync_directory = report["failed_file"], f"sync {data_folder}"
    operations = [operation for operation in report["after_failed_sync"] if operation != "write audit.log"]
    operations = without_merges(operations, data_folder, failed_file)
    if failed_file is None or fnmatch(failed_file, LOG_FILES):
        return operations
    operations = [operation for operation in operations if not _APPEND_STEP.fullmatch(operation)]
    if failed_file != data_folder:
        return [operation for operation in operations if operation != sync_directory]
    return [] if operations == [sync_directory] and report["failed_syncs"] == 2 else operations


class FuseDisk:
    """One mounted FUSE disk. Its contents are lost when it is unmounted."""

    def __init__(self, folder: Path, *, log: Path) -> None:
        """Create ``folder`` and mount the disk there. Raises ``FuseMissing``."""
        self.folder = folder
        interpreter = python()
        folder.mkdir(parents=True, exist_ok=True)
        with log.open("ab") as errors:
            self._server = subprocess.Popen(
                [interpreter, "-m", "synod.chaos.fuse.server", str(folder), str(CAPACITY_BYTES)],
                cwd=ROOT,
                env={"PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1", "PATH": os.environ["PATH"]},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
        try:
            self._read_response()
        except BaseException:
            self.unmount()
            raise

    def lose_power(self, keep: str = "nothing", seed: int = 0) -> dict[str, int]:
        """Simulate a power loss; ``keep`` (see ``model.KEEPS``) selects the unsynced data that survives. Stop
        the node first. Return the number of unsynced bytes and of lost directory changes."""
        lost: dict[str, int] = self._send_command("lose-power", keep=keep, seed=seed)
        return lost

    def fail(
        self,
        operation: str,
        number: int = errno.EIO,
        *,
        files: str = "*",
        times: int = -1,
        slow_s: float = 0.0,
    ) -> None:
        """Inject a fault into the next ``times`` calls (all, if negative) of ``operation`` (``read``,
        ``write``, ``sync``, ``make``) on files that match ``files``: delay them by ``slow_s``, then fail
        them with errno ``number``, unless that is 0."""
        self._send_command(
            "fault", operation=operation, number=number, files=files, times=times, slow_s=slow_s
        )

    def slow(self, operation: str, seconds: float) -> None:
        """Delay every ``operation`` by ``seconds``."""
        self.fail(operation, 0, slow_s=seconds)

    def fail_sync_of(self, target: str, data_folder: str) -> None:
        """Fail the next sync of a ``table`` or the ``manifest``, or all syncs of the ``directory``.

        The directory case imitates a journaling file system, which aborts its journal after such a failure.
        """
        files = {"table": "*.ldb", "manifest": "MANIFEST-*", "directory": data_folder}[target]
        self.fail("sync", files=files, times=-1 if target == "directory" else 1)

    def hang(self) -> None:
        """Block every fsync until ``heal``. Not even SIGKILL ends a process that is blocked in one."""
        self._send_command("hang")

    def heal(self) -> None:
        """Clear all injected faults."""
        self._send_command("heal")

    def leave(self, free_bytes: int) -> None:
        """Resize the disk so that exactly ``free_bytes`` are free."""
        self._send_command("leave", bytes=free_bytes)

    def drop_page_cache(self) -> None:
        """Drop the files from the kernel's page cache, so that the next read reaches the disk."""
        self._send_command("forget-pages")

    def look(self) -> dict[str, Any]:
        """Return the disk's statistics: ``counts`` of operations, ``used_bytes``, ``free_bytes``, and what a
        power loss would discard: ``unsynced_bytes`` and ``unsynced_names`` (directory changes).

        Also, since the last ``heal``: ``failed_syncs``, the first ``failed_file``, and ``after_failed_sync``.
        """
        return self._send_command("look")

    def unmount(self) -> None:
        """Stop the server and unmount the disk. Idempotent."""
        server = self._server
        assert server.stdin is not None
        assert server.stdout is not None
        server.stdin.close()
        try:
            server.wait(ANSWER_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            server.kill()
            server.wait()
        server.stdout.close()
        if os.path.ismount(self.folder):  # the server was killed, or the mount was still in use
            subprocess.run(["umount", "-l", str(self.folder)], check=False, capture_output=True)

    def _send_command(self, what: str, **facts: Any) -> dict[str, Any]:
        assert self._server.stdin is not None
        self._server.stdin.write(json.dumps({"do": what, **facts}).encode() + b"\n")
        self._server.stdin.flush()
        return self._read_response()

    def _read_response(self) -> dict[str, Any]:
        assert self._server.stdout is not None
        ready, _, _ = select.select([self._server.stdout], [], [], ANSWER_TIMEOUT_S)
        line = self._server.stdout.readline() if ready else b""
        if not line:
            raise OSError(f"the FUSE disk at {self.folder} does not answer (code {self._server.poll()})")
        response: dict[str, Any] = json.loads(line)
        if "error" in response:
            raise ValueError(response["error"])
        return response
