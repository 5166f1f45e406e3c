"""``python3 -m synod.chaos.fuse.server MOUNTPOINT CAPACITY_BYTES``: serves a ``model.Disk`` through FUSE.

It runs on the system's Python with pyfuse3, which uses trio. It reads JSON commands from standard input, one
per line, and writes one response line each to standard output. At the end of the input it unmounts and exits,
so it never outlives its parent. See ``disk.FuseDisk`` for the commands.
"""

from __future__ import annotations

import errno
import fnmatch
import json
import os
import random
import stat
import sys
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pyfuse3
import trio

from synod.chaos.fuse.model import ROOT, Disk, DiskError, File

BLOCK_BYTES = 4096
OPERATIONS = ("read", "write", "sync", "make")
LINE_BYTES_MAX = 64 * 1024


@dataclass(slots=True)
class Fault:
    """A fault injected into one kind of operation."""

    number: int
    """The errno to fail with, or 0 to only delay."""
    files: str
    """A glob pattern for the names of the affected files."""
    times: int
    """The number of operations still to be affected; negative for all."""
    slow_s: float


class FuseOperations(pyfuse3.Operations):  # type: ignore[misc]
    """The FUSE request handlers for a ``Disk``. A file handle is the inode number."""

    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self.disk = disk
        self.faults: dict[str, Fault] = {}
        self.counts: Counter[str] = Counter()
        self.after_failed_sync: list[str] = []
        """The writes and fsyncs after a failed fsync. Only operations already in progress may appear here."""
        self.failed_file: str | None = None
        """The name of the file whose sync failed first."""
        self.failed_syncs = 0
        self.hang: trio.Event | None = None
        """If not None, every fsync blocks until this event is set."""
        self._names: dict[int, str] = {}

    # -- faults -----------------------------------------------------------------------

    async def _apply_faults(self, operation: str, number: int) -> None:
        """Count an operation, and apply any injected hang, delay or error."""
        self.counts[operation] += 1
        name = self._names.get(number, "")
        if self.failed_file is not None and operation in ("write", "sync"):
            self.after_failed_sync.append(f"{operation} {name}")
        if operation == "sync" and self.hang is not None:
            await self.hang.wait()
        fault = self.faults.get(operation)
        if fault is None or fault.times == 0 or not fnmatch.fnmatch(name, fault.files):
            return
        fault.times -= 1
        if fault.slow_s:
            await trio.sleep(fault.slow_s)
        if fault.number:
            self.counts[f"failed {operation}"] += 1
            if operation == "sync":
                self.failed_file = self.failed_file or name
                self.failed_syncs += 1
                self.disk.fail_sync(number)
            raise pyfuse3.FUSEError(fault.number)

    def healed(self) -> None:
        self.faults.clear()
        self.after_failed_sync = []
        self.failed_file, self.failed_syncs = None, 0
        if self.hang is not None:
            self.hang.set()
            self.hang = None

    # -- attributes -------------------------------------------------------------------

    def _attributes(self, file: File) -> Any:
        entry = pyfuse3.EntryAttributes()
        entry.st_ino = file.number
        entry.st_mode = file.mode | (stat.S_IFREG if file.names is None else stat.S_IFDIR)
        entry.st_nlink = 1 if file.names is None else 2
        entry.st_size = len(file.data)
        entry.st_blksize, entry.st_blocks = BLOCK_BYTES, -(-len(file.data) // 512)
        entry.st_uid, entry.st_gid = os.getuid(), os.getgid()
        entry.st_atime_ns = entry.st_mtime_ns = entry.st_ctime_ns = file.changed_ns
        # Disable the kernel's entry and attribute caches, which would be stale after a power loss.
        entry.entry_timeout = entry.attr_timeout = 0
        return entry

    async def getattr(self, inode: int, ctx: Any = None) -> Any:
        with _errors():
            return self._attributes(self.disk.file(inode))

    async def setattr(self, inode: int, attr: Any, fields: Any, fh: int | None, ctx: Any) -> Any:
        with _errors():
            file = self.disk.file(inode)
            if fields.update_size:
                await self._apply_faults("write", inode)
                self.disk.resize(inode, attr.st_size, time.time_ns())
            if fields.update_mode:
                file.mode = stat.S_IMODE(attr.st_mode)
            if fields.update_mtime:
                file.changed_ns = attr.st_mtime_ns
            return self._attributes(file)

    async def statfs(self, ctx: Any) -> Any:
        data = pyfuse3.StatvfsData()
        data.f_bsize = data.f_frsize = BLOCK_BYTES
        data.f_blocks = self.disk.capacity_bytes // BLOCK_BYTES
        data.f_bfree = data.f_bavail = self.disk.free_bytes // BLOCK_BYTES
        data.f_files = data.f_ffree = data.f_favail = 1 << 20
        data.f_namemax = 255
        return data

    # -- directories ------------------------------------------------------------------

    async def lookup(self, parent_inode: int, name: bytes, ctx: Any = None) -> Any:
        with _errors():
            file = self.disk.find(parent_inode, name)
            self._names[file.number] = os.fsdecode(name)
            return self._attributes(file)

    async def mkdir(self, parent_inode: int, name: bytes, mode: int, ctx: Any) -> Any:
        with _errors():
            await self._apply_faults("make", parent_inode)
            made = self.disk.make(parent_inode, name, stat.S_IMODE(mode), time.time_ns(), is_folder=True)
            return self._attributes(made)

    async def create(self, parent_inode: int, name: bytes, mode: int, flags: int, ctx: Any) -> Any:
        with _errors():
            await self._apply_faults("make", parent_inode)
            made = self.disk.make(parent_inode, name, stat.S_IMODE(mode), time.time_ns())
            made.opened += 1
            self._names[made.number] = os.fsdecode(name)
            return pyfuse3.FileInfo(fh=made.number), self._attributes(made)

    async def unlink(self, parent_inode: int, name: bytes, ctx: Any) -> None:
        with _errors():
            self.disk.remove(parent_inode, name, time.time_ns())

    rmdir = unlink

    async def rename(self, old: int, name: bytes, new: int, new_name: bytes, flags: int, ctx: Any) -> None:
        if flags:
            raise pyfuse3.FUSEError(errno.EINVAL)
        with _errors():
            number = self.disk.find(old, name).number
            self.disk.move(old, name, new, new_name, time.time_ns())
            self._names[number] = os.fsdecode(new_name)

    async def opendir(self, inode: int, ctx: Any) -> int:
        return inode

    async def readdir(self, fh: int, start_id: int, token: Any) -> None:
        with _errors():
            names = sorted((self.disk.file(fh).names or {}).items())
            for place, (name, number) in enumerate(names[start_id:], start_id + 1):
                if not pyfuse3.readdir_reply(token, name, self._attributes(self.disk.files[number]), place):
                    break

    # -- file contents ----------------------------------------------------------------

    async def open(self, inode: int, flags: int, ctx: Any) -> Any:
        with _errors():
            file = self.disk.file(inode)
            if flags & os.O_TRUNC:
                self.disk.resize(inode, 0, time.time_ns())
            file.opened += 1
            return pyfuse3.FileInfo(fh=inode)

    async def read(self, fh: int, off: int, size: int) -> bytes:
        with _errors():
            await self._apply_faults("read", fh)
            return self.disk.read(fh, off, size)

    async def write(self, fh: int, off: int, buf: bytes) -> int:
        with _errors():
            await self._apply_faults("write", fh)
            self.disk.write(fh, off, buf, time.time_ns())
            return len(buf)

    async def fsync(self, fh: int, datasync: bool) -> None:
        with _errors():
            await self._apply_faults("sync", fh)
            self.disk.sync(fh)

    fsyncdir = fsync

    async def flush(self, fh: int) -> None:
        pass

    async def releasedir(self, fh: int) -> None:
        pass

    async def forget(self, inode_list: Any) -> None:
        pass  # ``Disk.sweep`` frees the inodes that are unlinked and closed

    async def release(self, fh: int) -> None:
        file = self.disk.files.get(fh)
        if file is not None:
            file.opened -= 1
            self.disk.sweep()


class _errors:
    """A context manager that converts ``DiskError`` into ``FUSEError``."""

    def __enter__(self) -> None: ...

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, DiskError):
            raise pyfuse3.FUSEError(error.number) from None


async def _execute(server: FuseOperations, command: dict[str, Any]) -> dict[str, Any]:
    """Execute one command and return its response."""
    disk = server.disk
    match command.pop("do"):
        case "lose-power":
            return disk.lose_power(command["keep"], random.Random(command["seed"]))
        case "fault":
            operation = command.pop("operation")
            if operation not in OPERATIONS:
                raise ValueError(f"no operation {operation!r}: {', '.join(OPERATIONS)}")
            server.faults[operation] = Fault(**command)
        case "hang":
            server.hang = server.hang or trio.Event()
        case "heal":
            server.healed()
        case "leave":
            disk.capacity_bytes = disk.used_bytes + command["bytes"]
        case "forget-pages":  # drop the page cache, so that the next read reaches this server
            for number in list(disk.files):
                with suppress(OSError):  # the kernel has not cached this inode
                    await trio.to_thread.run_sync(pyfuse3.invalidate_inode, number)
        case "look":
            return {
                "counts": dict(server.counts),
                "after_failed_sync": server.after_failed_sync,
                "failed_file": server.failed_file,
                "failed_syncs": server.failed_syncs,
                "used_bytes": disk.used_bytes,
                "free_bytes": disk.free_bytes,
                "unsynced_bytes": disk.unsynced_bytes,
                "unsynced_names": len(disk.pending),
            }
        case other:
            raise ValueError(f"no command {other!r}")
    return {}


async def _listen(server: FuseOperations) -> None:
    """Execute commands from standard input until it closes."""
    stdin = trio.lowlevel.FdStream(os.dup(sys.stdin.fileno()))
    buffer = b""
    async for chunk in stdin:
        buffer += chunk
        while b"\n" in buffer:
            line, _, buffer = buffer.partition(b"\n")
            try:
                response = await _execute(server, json.loads(line))
            except (ValueError, KeyError, TypeError, DiskError) as error:
                response = {"error": f"{type(error).__name__}: {error}"}
            print(json.dumps(response), flush=True)
        assert len(buffer) < LINE_BYTES_MAX


async def _serve(server: FuseOperations) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pyfuse3.main)
        print(json.dumps({"mounted": True}), flush=True)
        await _listen(server)
        nursery.cancel_scope.cancel()


def main() -> int:
    mountpoint, capacity_bytes = sys.argv[1], int(sys.argv[2])
    server = FuseOperations(Disk(capacity_bytes))
    options = set(pyfuse3.default_options) | {"fsname=synod-fuse"}
    options.discard("default_permissions")
    pyfuse3.init(server, mountpoint, options)
    try:
        trio.run(_serve, server)
    finally:
        pyfuse3.close(unmount=True)
    return 0


assert ROOT == pyfuse3.ROOT_INODE

if __name__ == "__main__":
    sys.exit(main())
