"""A process's start time, which distinguishes it from every other that had or will have its pid."""

from pathlib import Path

lazy import psutil

from journal.util.files import exists

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def started(pid: int) -> str | None:
    """Return when a process started: in the kernel's own ticks, and of which boot.

    None where there is no such process, or it is a zombie: it has ended, but its parent did not
    collect it yet.
    """
    stat = Path(f"/proc/{pid}/stat")
    if exists(_BOOT_ID):
        try:
            # The command's name stands in parentheses and may hold anything; fields count after it.
            fields = stat.read_text(errors="replace").rpartition(")")[2].split()
        except FileNotFoundError, ProcessLookupError:
            return None
        state, threads, ticks = fields[0], int(fields[17]), fields[19]
        # A killed process may be a zombie by its first thread while others still hold its port.
        has_ended = state in "ZXx" and threads <= 1
        return None if has_ended else f"{_BOOT_ID.read_text().strip()}:{ticks}"
    return _started_elsewhere(pid)


def _started_elsewhere(pid: int) -> str | None:
    """As ``started``, on systems without /proc."""
    try:
        process = psutil.Process(pid)
        return None if process.status() == psutil.STATUS_ZOMBIE else f"{process.create_time():.3f}"
    except psutil.NoSuchProcess:
        return None
