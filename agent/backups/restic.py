"""Wraps restic as a store of streams. A snapshot has one file, and tags that identify its owner.

restic saves whatever it has read when its input ends, and an agent that is killed ends it. So each call has a
guard: a shell that holds the input open, and kills restic if the agent goes without saying that all was sent.
"""

import base64
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any
from urllib.parse import quote

import psutil
import trio

from agent.volumes.archive import piped
from agent.volumes.store import Export, Receive, Send, VolumeError
from cluster.records.backups import SNAPSHOT_ID, BackupPlan, Snapshot
from journal.util.lazy import dataclass

INSTALL = "sudo apt-get install restic"
STALL_S, STALL_LOOKS = 120.0, 12
"""How long restic may neither take nor give a byte, unless it transfers ``PROGRESS_BYTES`` itself."""
PROGRESS_BYTES = 256 * 1024
"""More than its status lines and retries amount to in that time."""
OPENING_S, RETRIES_MAX, LOOK_S = 60.0, 3, 0.5
OPENING_FAILED = re.compile(r"(Stat\(<config|Save\(<lock)/\w*>\) returned error")
"""restic 0.18 retries these for 15 minutes, even for wrong credentials or a bucket that does not exist."""
PACK_MISSING = re.compile(r"Load\(<data/.* returned error.*(no such file|does not exist|not found|404)", re.I)
"""restic retries this for minutes, for each piece of the pack."""
CHECK_FAILED = re.compile(r"repository contains errors|LoadIndex returned errors")
OOM_SCORE_ADJ = 1000
"""When memory runs out, restic is killed before any task. It would inherit the agent's protection."""
UNLOCKED_READS_MAX = 2
"""That may fail at the same byte. Then the snapshot is taken to be damaged."""
IN_MEMORY = "/dev/shm"
"""For files without a name. Portable builds of Python cannot make them without a file system."""
OUTPUT_BYTES_MAX = 64 * 1024 * 1024
ERRORS_READ_BYTES, ERROR_CHARACTERS_MAX = 16_384, 400
FILE_HIT = re.compile(r'"size": ?(\d{1,18})\b.*"snapshot": ?"(\w+)"', re.DOTALL)
ARCHIVE, DUMP = "volume.tar", "dump"
PASSWORD, GOOGLE_KEY = "RESTIC_PASSWORD", "GOOGLE_APPLICATION_CREDENTIALS"
VARIABLES = re.compile(
    r"RESTIC_(PASSWORD|REST_USERNAME|REST_PASSWORD)|B2_ACCOUNT_(ID|KEY)|ST_(AUTH|USER|KEY)"
    r"|AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|DEFAULT_REGION)|AZURE_ACCOUNT_(NAME|KEY|SAS)"
    r"|GOOGLE_(PROJECT_ID|ACCESS_TOKEN|APPLICATION_CREDENTIALS)"
    r"|OS_(AUTH_(URL|TOKEN)|STORAGE_URL|USERNAME|PASSWORD|[A-Z_]+_(ID|NAME|SECRET))"
)
"""What a secret may set. Others name files or programs, and whoever can write a secret is not root here."""
NOT_SECRET = ("_USERNAME", "_USER", "_NAME", "_REGION")
"""Errors show these: they are often ordinary words, such as "backup"."""
INHERITED = re.compile(r"PATH|HOME|TMPDIR|SSL_CERT_(FILE|DIR)|(?i:(https?|no)_proxy)")
GUARD = "trap '' HUP INT TERM; read -r sent && exec >&- && read -r never; kill -KILL 0"


class Locked(VolumeError):
    """Another restic has the repository to itself, or had it when it was killed."""


class NoRepository(VolumeError):
    """It does not exist, or cannot be reached."""


class RepositoryDamaged(VolumeError):
    """Some of its files are missing or corrupt."""


class _Retrying(VolumeError):
    """restic keeps failing to open or lock the repository, or to find a pack, and has printed why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """What a volume is created with when it is restored."""

    runtime: str
    labels: Mapping[str, str]


def variables_of(text: str, name: str) -> dict[str, str]:
    """Return what the secret ``name`` gives restic. Raises ``VolumeError``, which shows no value."""
    if not text.lstrip().startswith("{"):
        text = json.dumps({PASSWORD: text.strip()})  # as restic reads a password's file
    try:
        given = json.loads(text)
    except ValueError, RecursionError:
        raise VolumeError(f"the secret {name} begins with a brace, and is not valid JSON") from None
    if isinstance(key := given.get(GOOGLE_KEY), dict) and key.get("type") == "service_account":
        given[GOOGLE_KEY] = json.dumps(key)
    elif key is not None:  # other types of key name files and programs
        raise VolumeError(f"{GOOGLE_KEY} in the secret {name} must be a service account's key, as an object")
    for variable, value in given.items():
        if not VARIABLES.fullmatch(variable):
            raise VolumeError(f"the secret {name} sets {variable[:60]!r}, which is not passed to restic")
        if not isinstance(value, str) or re.search(r"[\x00\ud800-\udfff]", value):
            raise VolumeError(f"{variable} in the secret {name} is not text")
    if not given.get(PASSWORD):
        raise VolumeError(f"the secret {name} has no {PASSWORD}")
    return dict(given)


@dataclass(frozen=True, slots=True)
class _Call:
    process: trio.Process
    guard: trio.Process
    input: trio.lowlevel.FdStream
    errors: IO[bytes]
    started_at: float

    async def read(self) -> bytes:
        assert self.process.stdout is not None
        while True:
            with trio.move_on_after(LOOK_S):
                return bytes(await self.process.stdout.receive_some(1024 * 1024))
            is_opening = trio.current_time() < self.started_at + OPENING_S
            printed = _end_of(self.errors)
            failures = PACK_MISSING.findall(printed) + (OPENING_FAILED.findall(printed) if is_opening else [])
            if len(failures) >= RETRIES_MAX:
                raise _Retrying

    async def send(self, piece: bytes) -> None:
        rest = memoryview(piece)
        while rest:
            await self.unless_stalled(partial(trio.lowlevel.wait_writable, self.input))
            try:
                rest = rest[os.write(self.input.fileno(), rest) :]
            except BrokenPipeError:
                raise trio.BrokenResourceError from None

    async def unless_stalled[T](self, wait: Callable[[], Awaitable[T]]) -> T:
        """Wait for restic while it makes progress. ``wait`` must be safe to cancel and repeat.

        It transfers five packs of 16 MiB at once, and on a slow link leaves its pipes alone for minutes.
        """
        idle_looks = counted_bytes = 0
        while idle_looks < STALL_LOOKS:
            with trio.move_on_after(STALL_S / STALL_LOOKS):
                return await wait()
            idle_looks += 1
            with suppress(psutil.Error, AttributeError):  # a kernel may lack I/O accounting
                counters = psutil.Process(self.process.pid).io_counters()
                if (total := counters.read_chars + counters.write_chars) >= counted_bytes + PROGRESS_BYTES:
                    idle_looks, counted_bytes = 0, total
        raise VolumeError(f"the repository has not responded for {STALL_S:g} s")

    async def end_input(self) -> None:
        assert self.guard.stdin is not None
        await self.input.aclose()
        await self.guard.stdin.send_all(b"\n")


@dataclass(slots=True)
class _Reading:
    """Sends a file once, however often restic begins to print it."""

    send: Send
    sent_bytes: int = 0
    printed_bytes: int = 0
    is_sending: bool = False
    """After an error: it was the receiver's."""

    def restart(self) -> None:
        self.printed_bytes = 0

    async def take(self, piece: bytes) -> None:
        unsent = piece[self.sent_bytes - self.printed_bytes :]
        self.printed_bytes += len(piece)
        if unsent:
            self.is_sending = True
            await self.send(unsent)
            self.is_sending, self.sent_bytes = False, self.printed_bytes


@dataclass(frozen=True, slots=True)
class Restic:
    """The snapshots of one volume. Every method raises ``VolumeError``."""

    cluster: str
    plan: BackupPlan
    variables: Mapping[str, str]
    cache: Path

    async def create(self) -> None:
        await self._output("init")

    async def snapshots(self) -> dict[Snapshot, Origin]:
        """Return the volume's snapshots, the oldest first. A lost machine's lock is not in the way."""
        output = await self._output("snapshots", *self._listing)
        try:
            return dict(sorted(map(_parsed, json.loads(output) or ()), key=lambda pair: pair[0].sort_key))
        except ValueError, KeyError, TypeError, AttributeError:
            raise VolumeError("restic's list of snapshots cannot be read") from None

    async def with_sizes(self, snapshots: Collection[Snapshot]) -> list[Snapshot]:
        """Look their files up: only from 0.17 on does restic note a size in the snapshot itself."""
        if not snapshots:
            return []
        output = await self._output("find", *self._listing, f"/{ARCHIVE}", f"/{DUMP}")
        # This is not always JSON: restic prints its complaints about a damaged snapshot into the middle.
        hits = filter(None, map(FILE_HIT.search, output.decode(errors="replace").split('"matches"')))
        sizes = {hit[2]: int(hit[1]) for hit in hits}
        return [replace(snapshot, size=sizes.get(snapshot.id)) for snapshot in snapshots]

    async def save(
        self,
        export: Export,
        copy: str,
        origin: Origin,
        baseline: int | None = None,
        position: int | None = None,
    ) -> str:
        """Save a stream, all of it or nothing, and return the beginning of the snapshot's id.

        ``export`` is called only when restic has opened and locked the repository.
        """
        labels = base64.urlsafe_b64encode(json.dumps(origin.labels).encode()).decode()
        tags = (*self._tags, f"series={self.plan.series}", f"copy={copy}", f"runtime={origin.runtime}")
        optional = {"labels": labels, "baseline": baseline, "position": position}
        tags += tuple(f"{tag}={value}" for tag, value in optional.items() if value is not None)
        name = DUMP if self.plan.load else ARCHIVE
        options = ("--stdin", "--stdin-filename", name, "--tag", ",".join(tags))

        async def feed(_send: Send) -> None:
            await export(call.send)
            await call.end_input()

        async def last_lines(_receive: Receive) -> bytes:
            lines = b""
            while piece := await call.read():
                lines = (lines + piece)[-4096:]
            if await call.process.wait():
                raise trio.BrokenResourceError  # which ends ``feed`` too
            return lines

        output = b""
        async with self._running("backup", "--json", *options) as call:
            while b'"status"' not in output and (piece := await call.unless_stalled(call.read)):
                output = output[-100:] + piece
            if b'"status"' in output:
                output = await piped(feed, last_lines)
        if not (saved := re.search(rb'"snapshot_id": ?"([0-9a-f]+)"', output)):
            raise VolumeError("restic has not named a new snapshot")
        return saved[1].decode()

    async def read(self, snapshot: Snapshot, send: Send) -> None:
        """Send a snapshot's file. It was whole only if this returns.

        A lock keeps prunes away. But a repository may be read-only, or locked by a prune whose machine is
        lost, which looks like a live one for half an hour. Then it is read without a lock: restic verifies
        what it prints, and a read that a prune has overtaken is continued by another.
        """
        reading, failures = _Reading(send), 0
        while True:
            sent_before = reading.sent_bytes
            try:
                await self._dump(snapshot, reading)
                return
            except VolumeError:
                if reading.printed_bytes:
                    raise
            try:
                await self._dump(snapshot, reading, "--no-lock")
                return
            except VolumeError:
                failures = 1 if reading.sent_bytes > sent_before else failures + 1
                if reading.is_sending or failures >= UNLOCKED_READS_MAX:
                    raise

    async def _dump(self, snapshot: Snapshot, reading: _Reading, *options: str) -> None:
        reading.restart()
        name = DUMP if snapshot.is_dump else ARCHIVE
        # Without --quiet, restic 0.18 writes its notice of a lock into the data.
        async with self._running("dump", "--quiet", *options, snapshot.id, f"/{name}") as call:
            while piece := await call.unless_stalled(call.read):
                await reading.take(piece)

    async def forget(self, snapshots: Sequence[Snapshot]) -> None:
        """The caller limits its time: deleting many packs transfers almost nothing."""
        await self._wait_for("forget", "--prune", "--quiet", *(snapshot.id for snapshot in snapshots))

    async def count_packs(self) -> int:
        return len((await self._output("list", "packs", "--no-lock", "--quiet")).split())

    async def check(self, subset: str = "", *, locks: bool = False) -> None:
        """Raise ``RepositoryDamaged`` if a pack is missing, or one in ``subset`` (as "2/8") is corrupt.

        Its lock stops all other backups to the repository, but without it another's prune can look like
        damage. The caller limits the time.
        """
        options = ("--no-cache", f"--read-data-subset={subset}") if subset else ("--with-cache",)
        await self._wait_for("check", "--quiet", *options, *(() if locks else ("--no-lock",)))

    async def unlock(self) -> None:
        """Remove the locks of processes that are gone."""
        await self._output("unlock")

    @property
    def _tags(self) -> tuple[str, ...]:
        return "synod", f"cluster={self.cluster}", f"volume={self.plan.volume}"

    @property
    def _listing(self) -> tuple[str, ...]:
        return "--json", "--no-lock", "--tag", ",".join(self._tags)

    async def _wait_for(self, *arguments: str) -> None:
        async with self._running(*arguments) as call:
            while await call.read():
                pass

    async def _output(self, *arguments: str) -> bytes:
        output = bytearray()
        async with self._running(*arguments) as call:
            while piece := await call.unless_stalled(call.read):
                output += piece
                if len(output) > OUTPUT_BYTES_MAX:
                    raise VolumeError(f"restic {arguments[0]} printed over {OUTPUT_BYTES_MAX} bytes")
        return bytes(output)

    @asynccontextmanager
    async def _running(self, *arguments: str) -> AsyncIterator[_Call]:
        """Run restic. When the body ends it must succeed; if the body raises, it is killed."""
        if (program := shutil.which("restic")) is None:
            raise VolumeError(f"restic is not installed on {os.uname().nodename}: {INSTALL}")
        with ExitStack() as files:
            memory = IN_MEMORY if os.access(IN_MEMORY, os.W_OK) else None
            errors, key = (files.enter_context(TemporaryFile("r+b", 0, dir=memory)) for _ in range(2))
            key.write(self.variables.get(GOOGLE_KEY, "").encode())
            reading, writing = os.pipe()
            source, sink = files.enter_context(os.fdopen(reading, "rb")), trio.lowlevel.FdStream(writing)
            files.callback(sink.close)
            guard = await trio.lowlevel.open_process(
                ["/bin/sh", "-c", GUARD], stdin=subprocess.PIPE, stdout=writing, process_group=0, env={}
            )
            started = [guard]
            try:
                process = await trio.lowlevel.open_process(
                    [program, "--cache-dir", str(self.cache), "--cleanup-cache", *arguments],
                    stdin=source,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                    env=self._environment(key.fileno()),
                    pass_fds=(key.fileno(),),
                    process_group=guard.pid,
                )
                started.append(process)
                source.close()
                _expose_to_oom_killer(process.pid)
                call, is_cut_off = _Call(process, guard, sink, errors, trio.current_time()), True
                with suppress(trio.BrokenResourceError):  # it has ended, and says why
                    yield call
                    is_cut_off = False
                if await call.unless_stalled(process.wait) or is_cut_off:
                    raise self._failure(arguments[0], process.returncode, errors)
            except _Retrying:
                raise self._failure(arguments[0], None, errors) from None
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(guard.pid, signal.SIGKILL)
                with trio.move_on_after(1, shield=True):  # one that hangs in a file system is left
                    for child in started:
                        await (child.stdin or child.stdout or sink).aclose()
                        await child.wait()

    def _environment(self, key_file: int) -> dict[str, str]:
        environment = {name: value for name, value in os.environ.items() if INHERITED.fullmatch(name)}
        environment |= {**self.variables, "RESTIC_PROGRESS_FPS": "4"}
        if GOOGLE_KEY in environment:
            environment[GOOGLE_KEY] = f"/proc/self/fd/{key_file}"
        return environment | {"RESTIC_REPOSITORY": _with_login(self.plan.repository, self.variables)}

    def _failure(self, command: str, code: int | None, errors: IO[bytes]) -> VolumeError:
        text = printed = _end_of(errors)
        with suppress(ValueError, KeyError, TypeError, IndexError):
            text = str(json.loads(text.splitlines()[-1])["message"])  # from 0.18 on
        is_absent = "Is there a repo" in text or "bucket does not exist" in text
        kind = Locked if "already locked" in text else NoRepository if is_absent else VolumeError
        if PACK_MISSING.search(printed) or CHECK_FAILED.search(printed):
            kind = RepositoryDamaged
            text = next((line for line in printed.splitlines() if "pack " in line.lower()), text)
        text = re.split(r"Fatal: |returned error, retrying after \S+ ", text.partition("Is there a repo")[0])[
            -1
        ]
        text = " ".join([*re.findall(r"(?m)^subprocess (ssh: .*)", printed)[-1:], text])
        secrets = (value for name, value in self.variables.items() if value and not name.endswith(NOT_SECRET))
        for secret in sorted(secrets, key=len, reverse=True):
            text = text.replace(secret, "***").replace(quote(secret, ""), "***")
        text = " ".join(text.split())[:ERROR_CHARACTERS_MAX]
        return kind(f"restic {command}: {text or f'exit code {code}'}")


def _with_login(repository: str, variables: Mapping[str, str]) -> str:
    """restic ignores a REST server's variables before 0.16, and if the URL names a user."""
    if url := re.fullmatch(r"(rest:https?://)(?:([^/]*)@)?(.*)", repository):
        user = quote(variables.get("RESTIC_REST_USERNAME", ""), "") or url[2]
        if user:
            return f"{url[1]}{user}:{quote(variables.get('RESTIC_REST_PASSWORD', ''), '')}@{url[3]}"
    return repository


def _end_of(errors: IO[bytes]) -> str:
    """Without seeking: restic shares the file's offset."""
    start = max(os.fstat(errors.fileno()).st_size - ERRORS_READ_BYTES, 0)
    return os.pread(errors.fileno(), ERRORS_READ_BYTES, start).decode(errors="replace")


def _expose_to_oom_killer(pid: int) -> None:
    with suppress(OSError):
        Path(f"/proc/{pid}/oom_score_adj").write_text(str(OOM_SCORE_ADJ))


def _parsed(listed: Mapping[str, Any]) -> tuple[Snapshot, Origin]:
    tags = dict(tag.partition("=")[::2] for tag in listed["tags"])
    if not SNAPSHOT_ID.fullmatch(listed["id"]):
        raise ValueError(listed["id"])
    snapshot = Snapshot(
        id=listed["id"],
        created_at=datetime.fromisoformat(listed["time"]).timestamp(),
        series=tags.get("series", "")[:64],
        copy=tags.get("copy", "")[:64],
        is_dump=listed["paths"] == [f"/{DUMP}"],
        baseline=int(tags["baseline"][:18]) if "baseline" in tags else None,
        position=int(tags["position"][:18]) if "position" in tags else None,
    )
    labels = json.loads(base64.urlsafe_b64decode(tags.get("labels", "")) or "{}")
    return snapshot, Origin(runtime=tags.get("runtime", ""), labels={**labels})
