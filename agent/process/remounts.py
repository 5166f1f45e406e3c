"""Keeps processes' own ``resolv.conf``, ``passwd`` and the like in place (``names``, ``passwd``).

When a file is replaced, the kernel detaches what other mount namespaces have mounted on it. DHCP clients and
NetworkManager replace ``/etc/resolv.conf`` whenever a lease is renewed.
"""

import os
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from agent.supervision.isolation import CLONE_NEWNS, MS_REC, MS_SLAVE, mount_files
from agent.supervision.state import call_libc, is_alive, read_json

CLONE_FS = 0x200


def versions_of(files: Iterable[Path]) -> list[tuple[int, int] | None]:
    """Return what changes when one of the files is replaced, or what its symbolic link leads to."""
    versions: list[tuple[int, int] | None] = []
    for file in files:
        for stat in (file.lstat, file.stat):
            try:
                facts = stat()
                versions.append((facts.st_ino, facts.st_ctime_ns))
            except OSError:
                versions.append(None)
    return versions


def remount(container: Path) -> bool:
    """Mount again what the process in this folder has lost; say whether it had. Raises ``OSError``."""
    has_lost = False
    for attempt in (container, *container.glob("restart.*")):
        process = read_json(attempt / "process.json")
        if process is not None and is_alive(process):
            with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
                has_lost |= _remount(process, (read_json(attempt / "spec.json") or {}).get("files", {}))
    return has_lost


def _remount(process: dict[str, object], files: Mapping[str, str]) -> bool:
    proc = Path(f"/proc/{process['pid']}")
    if not files:
        return False
    with (proc / "ns/mnt").open("rb") as namespace:
        # One that has made a user namespace decides about its mounts itself, and root must not enter them.
        is_ours = (proc / "ns/user").samefile("/proc/self/ns/user") and is_alive(process)
        # Until it has unshared them, a process that is starting has the machine's mounts.
        if not is_ours or os.path.samestat(os.fstat(namespace.fileno()), Path("/proc/self/ns/mnt").stat()):
            return False

        def mount_lost() -> bool:
            call_libc("unshare", CLONE_FS)
            call_libc("setns", namespace.fileno(), CLONE_NEWNS)
            # One that is starting may not have done this yet, and the machine would get its files.
            call_libc("mount", None, b"/", None, MS_REC | MS_SLAVE, None)
            lost = {path: own for path, own in files.items() if _is_lost(path, own)}
            mount_files(lost)
            return bool(lost)

        with ThreadPoolExecutor(1) as thread:  # one that ends here: it stays in that namespace
            return thread.submit(mount_lost).result()


def _is_lost(path: str, own: str) -> bool:
    return os.path.lexists(path) and not os.path.samestat(os.lstat(path), Path(own).stat())
