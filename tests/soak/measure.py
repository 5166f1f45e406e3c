"""Samples the disk space, memory and open files of a local cluster's processes, and its records."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from journal.sync import SyncJournal
from synod.local import LocalCluster
from tests.soak.judge import DISK, MEMORY, OPEN_FILES, RECORD_BYTES, RECORDS, Quantity

Reading = tuple[Quantity, str, int]
"""What was measured, of which process, and the value."""


def sample(cluster: LocalCluster, journal: SyncJournal) -> Iterator[Reading]:
    """Yield one reading of everything. A process's disk space includes its logs and its identity."""
    for name, pid in sorted(cluster.running().items()):
        logs = cluster.log(name).parent.glob(f"{name}.log*")
        yield DISK, name, sum(map(_disk_bytes, (cluster.folder / name, cluster.identity(name), *logs)))
        yield from _usage(name, [pid])
        with suppress(FileNotFoundError, ValueError):
            master = int((cluster.folder / name / "haproxy.pid").read_text())
            workers = Path(f"/proc/{master}/task/{master}/children").read_text().split()
            yield from _usage("haproxy", [master, *map(int, workers)])
    sizes = record_sizes(journal)
    yield RECORDS, "journal", len(sizes)
    yield RECORD_BYTES, "journal", sum(sizes.values())


def record_sizes(journal: SyncJournal) -> dict[bytes, int]:
    """Return the bytes of each current record, by key."""
    return {key: len(key) + len(record.value) for key, record in journal.scan(b"", b"").items}


def _usage(name: str, pids: list[int]) -> Iterator[Reading]:
    """Memory is the anonymous part: the kernel can take back mapped files, such as LevelDB's tables."""
    memory = files = 0
    for pid in pids:
        with suppress(OSError):  # it has just exited
            resident = re.search(r"RssAnon:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
            memory += int(resident[1]) * 1024 if resident else 0
            files += sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())
    yield MEMORY, name, memory
    yield OPEN_FILES, name, files


def _disk_bytes(path: Path) -> int:
    total = 0
    for file in (path, *(Path(root, name) for root, _, names in os.walk(path) for name in names)):
        with suppress(FileNotFoundError):
            total += file.lstat().st_blocks * 512
    return total
