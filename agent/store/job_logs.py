"""The logs of jobs' tasks that were removed, for as long as their jobs exist.

Each is a ``Parcel``, and has a row in one SQLite file. It is a link to a blob of the store, unless it is
smaller than a block: an array leaves a hundred thousand of those, which are in their rows.

There is no second copy: it would cost a transfer for each task, and nothing is computed from a log.

Logs that a pool's machine has handed over are here too. Their rows name the task as ``CLUSTER/TASK``, so no
machine can pass off a log as one of this machine's, or of another cluster's.
"""

import sqlite3
import threading
import weakref
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import msgpack

from agent.logs.kept import Kept
from agent.logs.lines import Lines, Wanted, notice, page_of
from agent.logs.parcels import Parcel
from agent.logs.store import DROPPED
from agent.store.blobs import Blobs, Owner
from agent.store.manifest import BLOCK_BYTES
from cluster.kinds import digest
from journal.util.files import exists, sync_path, write_synced

OF_JOBS = "job-logs"
"""The directory in the agent's."""
OF_JOBS_PART = 2
"""Their limit is one part in so many of the agent's."""
ROW_BYTES = 256
"""What a log takes beside its parcel."""
_CLUSTER = "rtrim(substr(task, 1, instr(task, '/')), '/')"
"""Of a row's task if that was moved here, else empty."""
_SCHEMA = """
PRAGMA auto_vacuum = FULL;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
CREATE TABLE IF NOT EXISTS logs (
    task, container, job, team, has_failed, ended_ms, size, parcel, PRIMARY KEY (task, container)
);
CREATE INDEX IF NOT EXISTS by_worth ON logs (team, has_failed, ended_ms, size);
CREATE INDEX IF NOT EXISTS by_job ON logs (job);
"""


class Origin(NamedTuple):
    task: str
    container: str
    job: str
    team: str
    has_failed: bool
    ended_ms: int


class JobLogs:
    """Methods block, may be called from any thread, and raise ``OSError``."""

    def __init__(self, folder: Path, bytes_max: int, blobs: Blobs) -> None:
        self._links, self._blobs = folder / OF_JOBS / "linked", blobs
        self._file, self._bytes_max = folder / OF_JOBS / "logs.sqlite", bytes_max
        self._database: sqlite3.Connection | None = None
        self._disconnect: weakref.finalize[[], JobLogs] | None = None
        self._held = Counter[str]()
        """Bytes by team."""
        self._lock = threading.Lock()

    def close(self) -> None:
        """Close the file. A later call of any method opens it again."""
        with self._lock:
            self._close()

    def _close(self) -> None:
        if self._disconnect is not None:
            self._disconnect()
        self._database = self._disconnect = None

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                if self._database is None:
                    self._file.parent.mkdir(0o700, exist_ok=True)  # not for this machine's tasks
                    self._links.mkdir(exist_ok=True)
                    self._database = sqlite3.connect(self._file, check_same_thread=False)
                    self._disconnect = weakref.finalize(self, self._database.close)
                    self._database.executescript(_SCHEMA)
                    self._take_stock(self._database)
                with self._database:
                    yield self._database
            except (sqlite3.Error, OSError) as error:
                self._close()  # the counts may be wrong now
                if getattr(error, "sqlite_errorcode", 0) & 0xFF in (
                    sqlite3.SQLITE_CORRUPT,
                    sqlite3.SQLITE_NOTADB,
                ):
                    for path in self._file.parent.glob("*.sqlite*"):  # or no later log would be kept either
                        path.unlink()
                raise OSError(f"{self._file}: {error}") from None

    def _take_stock(self, database: sqlite3.Connection) -> None:
        """Count the rows, and delete the links that have none."""
        linked = database.execute("SELECT task, container FROM logs WHERE parcel IS NULL")
        for link in {*self._links.iterdir()} - {self._link(*row) for row in linked}:
            self._unlink(link)
        self._held = Counter(dict(database.execute("SELECT team, sum(size) FROM logs GROUP BY team")))

    def _link(self, task: str, container: str) -> Path:
        return self._links / digest(f"{task} {container}")

    def _unlink(self, link: Path) -> None:
        with self._blobs.releasing(link):
            link.unlink(missing_ok=True)

    def _rows(self, query: str, *values: object) -> list[sqlite3.Row]:
        if self._database is None and not exists(self._file):
            return []
        with self._transaction() as database:
            return database.execute(query, values).fetchall()

    def put(self, origin: Origin, parcel: Parcel) -> None:
        """Room is taken from the team that has most: first its successes, and of those the oldest."""
        size = len(packed := msgpack.packb(parcel)) + ROW_BYTES
        with self._transaction() as database:
            added = "INSERT OR IGNORE INTO logs VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
            is_small = len(packed) < BLOCK_BYTES
            if database.execute(added, (*origin, size, packed if is_small else None)).rowcount:
                if not is_small:
                    self._add_link(origin, packed)
                self._held[origin.team] += size
            while self._held.total() > self._bytes_max:
                [(team, _)] = self._held.most_common(1)
                least = "FROM logs WHERE team = ? ORDER BY has_failed, ended_ms LIMIT 1"
                row, freed, *name = database.execute(
                    f"SELECT rowid, size, task, container {least}", (team,)
                ).fetchone()
                self._unlink(self._link(*name))
                database.execute("DELETE FROM logs WHERE rowid = ?", (row,))
                self._held[team] -= freed

    def put_moved(self, kept: Kept, team: str, parcel: Parcel) -> None:
        """Store another machine's log durably: that machine is about to go. Raises ``ValueError`` too."""
        for _ in parcel.batches():
            pass
        task = f"{kept.cluster}/{kept.task}"
        self.put(Origin(task, kept.container, kept.job, team, kept.has_failed, kept.ended_ms), parcel)
        self._rows("PRAGMA wal_checkpoint")
        for directory in self._link(task, kept.container).parents[:3]:
            sync_path(directory)

    def read_moved(self, cluster: str, task: str, container: str, wanted: Wanted) -> Lines | None:
        return self.read(f"{cluster}/{task}", container, wanted)

    def _add_link(self, origin: Origin, packed: bytes) -> None:
        """Logs have a limit of their own, so they are apart from what counts against the team's quota."""
        self._unlink(link := self._link(origin.task, origin.container))
        write_synced(link, packed, f"{link.name}.new")
        self._blobs.link(Owner(f"{origin.team}/logs"), link)

    def read(self, task: str, container: str, wanted: Wanted) -> Lines | None:
        """Return a page; None if the log is not here."""
        rows = self._rows("SELECT parcel FROM logs WHERE task = ? AND container = ?", task, container)
        if not rows:
            return None
        try:
            parcel = Parcel.unpack(rows[0][0] or self._link(task, container).read_bytes())
            lines = [line for batch in parcel.batches() for line in batch]
        except FileNotFoundError:  # it has just made room
            return None
        except ValueError as error:
            raise OSError(f"it is damaged: {error}") from None
        if parcel.is_cut and lines and lines[0].place:
            lines.insert(0, notice(0, lines[0].place, lines[0].at_ms, DROPPED))
        return page_of(filter(wanted.fits, lines[:: -1 if wanted.newest else 1]), wanted)[0]

    def worthiest(self, count: int) -> list[Kept]:
        """Teams take turns."""
        turn = "row_number() OVER (PARTITION BY team ORDER BY has_failed DESC, ended_ms DESC)"
        query = f"SELECT task, container, job, has_failed, ended_ms FROM logs ORDER BY {turn}, team LIMIT ?"
        return [
            Kept(
                group="",
                name="",
                cluster=task.rpartition("/")[0],
                task=task.rpartition("/")[2],
                container=container,
                created_ms=at_ms,
                ended_ms=at_ms,
                job=job,
                has_failed=bool(has_failed),
            )
            for task, container, job, has_failed, at_ms in self._rows(query, count)
        ]

    def clusters(self) -> list[str]:
        """Return those of the moved logs, and "" if there are logs of this machine's own."""
        return [cluster for (cluster,) in self._rows(f"SELECT DISTINCT {_CLUSTER} FROM logs")]

    def jobs(self, cluster: str = "") -> list[str]:
        return [job for (job,) in self._rows(f"SELECT DISTINCT job FROM logs WHERE {_CLUSTER} = ?", cluster)]

    def drop(self, jobs: Collection[str], cluster: str = "") -> None:
        if jobs:
            with self._transaction() as database:
                deleted = f"DELETE FROM logs WHERE job = ? AND {_CLUSTER} = ?"
                database.executemany(deleted, ((job, cluster) for job in jobs))
                self._take_stock(database)
