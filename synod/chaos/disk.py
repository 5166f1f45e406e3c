"""A small disk for one node or machine, for disk-full faults. Use it only inside ``network.enclosed``.

As root it is ext4 on a loop device; in a user namespace it is a tmpfs of the same size. The mount belongs
to the run's mount namespace and disappears with it, which also releases the loop device.
"""

import contextlib
import errno
import fcntl
import os
import struct
import subprocess
from pathlib import Path

DISK_BYTES = 192 * 1024 * 1024
COMMAND_TIMEOUT_S = 20.0
EXT4 = "ext4 on a loop device"
_EXT4_IOC_SHUTDOWN, _NOLOGFLUSH = 0x8004587D, 2


class SmallDisk:
    def __init__(self, folder: Path, size_bytes: int = DISK_BYTES, *, has_journal: bool = False) -> None:
        self.folder = folder
        self.size_bytes = size_bytes
        self.kind = ""
        self._ballast = folder / "ballast"
        self._image = folder.with_suffix(".img")
        self._has_journal = has_journal

    def mount(self) -> None:
        self.folder.mkdir(parents=True)
        with self._image.open("wb") as file:
            file.truncate(self.size_bytes)
        feature = "has_journal" if self._has_journal else "^has_journal"
        if (
            _try_command(["mkfs.ext4", "-q", "-m", "0", "-O", feature, str(self._image)])
            and self._mount_image()
        ):
            self.kind = EXT4
            return
        self._image.unlink()
        size = f"size={self.size_bytes}"
        if not _try_command(["mount", "-t", "tmpfs", "-o", size, "none", str(self.folder)]):
            raise OSError(f"no small disk could be mounted at {self.folder}")
        self.kind = "tmpfs"

    def unmount(self) -> None:
        """Unmount the disk. A loop device's image file is kept for inspection."""
        _try_command(["umount", "--lazy", str(self.folder)])

    def sync(self) -> None:
        _try_command(["sync", "--file-system", str(self.folder)])

    def lose_power(self) -> None:
        """Simulate a power loss: drop unsynced writes and remount (a no-op on tmpfs). The file system must
        have been created with ext4 journaling, and have no open files."""
        assert self._has_journal
        if self.kind != EXT4:
            return
        descriptor = os.open(self.folder, os.O_RDONLY)
        try:
            if os.fstat(descriptor).st_dev == self.folder.parent.stat().st_dev:
                raise OSError(f"no small disk is mounted at {self.folder}")
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NOLOGFLUSH))
        finally:
            os.close(descriptor)
        if not (_try_command(["umount", str(self.folder)]) and self._mount_image()):
            raise OSError(f"the disk at {self.folder} could not be mounted again")

    def _mount_image(self) -> bool:
        return _try_command(["mount", "-o", "loop", str(self._image), str(self.folder)])

    def fill(self, left_bytes: int = 0) -> int:
        """Fill the disk until only ``left_bytes`` are free; return the number of bytes added."""
        with self._ballast.open("ab") as file:
            size_before = file.tell()
            with contextlib.suppress(OSError):  # allocate most of it at once; the writes below fill the rest
                os.posix_fallocate(file.fileno(), size_before, self.free_bytes() - left_bytes - (2 << 20))
            for block in (1 << 20, 1 << 12):
                buffer = b"\0" * block
                while self.free_bytes() > left_bytes or not left_bytes:
                    try:
                        os.write(file.fileno(), buffer)
                    except OSError as error:
                        if error.errno != errno.ENOSPC:
                            raise
                        break
            return os.fstat(file.fileno()).st_size - size_before

    def free_bytes(self) -> int:
        stats = os.statvfs(self.folder)
        return stats.f_bavail * stats.f_frsize

    def empty(self) -> None:
        self._ballast.unlink(missing_ok=True)


def _try_command(command: list[str]) -> bool:
    try:
        done = subprocess.run(command, capture_output=True, timeout=COMMAND_TIMEOUT_S, check=False)
    except FileNotFoundError:
        return False
    return done.returncode == 0
