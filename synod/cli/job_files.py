"""Sends the files beside a job's file to the cluster."""

import os
import re
import stat
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import IO

import trio

from agent.client.bulk import Remote
from agent.store.client import put
from agent.store.manifest import Entry, Manifest, StoreError, on_disk, shown
from agent.store.modes import pack_modes
from agent.store.request import PATH, Name, Operation
from agent.store.transfer import Changed, copy_checked
from cluster.batch.submission import Submission
from cluster.records.bundles import FilesUse, JobFiles
from cluster.syntax.sizes import size
from journal.util.text import printable
from synod.cli.api_client import KeyTarget
from synod.cli.client import AnyTarget, call
from synod.cli.failures import FAILED, UNAVAILABLE, CommandFailed, code_of, misuse, unwrap
from synod.cli.output import progress, warn
from synod.files.json_text import InputInvalid
from synod.jobs.files import Choice, TooMany
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.plan import WORKER
lazy from synod.cli.by_key import store_of

READINGS_MAX = 3
"""Of files that change while they are sent."""
NAMES_KEPT, NAMES_SHOWN, WARNINGS_MAX = 8, 5, 5
CHOOSE = "name those that it needs with files:, or others in .synodignore; files: false sends none"
FETCH_COPY = "note: tasks run in a copy of the files; `synod job fetch` gets what they write there"
FETCH_WRITTEN = (
    "note: a machine without this directory uses a copy; `synod job fetch` gets what tasks write there"
)

Keep = Callable[[AnyTarget, str, Mapping[str, object], Manifest, Choice], bool]
"""``keep``, or what a dry run does in its place."""


class NotSent(Exception):
    """A job has no files, and can run only where their directory is."""


def with_files(
    target: AnyTarget, cluster: str, submission: Submission, path: str | None, send: Keep | None = None
) -> Submission:
    """Return a submission with its files, which two machines then have. ``path``: None for standard input.

    Raises ``NotSent`` after a warning, if there is trouble with files that the job has not asked for.
    """
    uses = {each.step.files for each in submission.steps}
    is_asked = FilesUse.ASKED in uses
    if not (is_asked or (FilesUse.DEFAULT in uses and path)):
        return submission
    try:
        for readings in range(1, READINGS_MAX + 1):
            try:
                files = _send_all(target, cluster, submission, path, is_asked, send or keep)
                return replace(submission, files=files)
            except Changed:
                if readings == READINGS_MAX:
                    raise
    except TooMany as error:
        failure: Exception = misuse(f"{error}: {CHOOSE}")
    except InputInvalid as error:
        failure = misuse(str(error))
    except StoreError as error:
        failure = CommandFailed(str(error))
    except Exception as error:
        if code_of(unwrap(error)) in (None, UNAVAILABLE):
            raise
        if re.search("is not (authorized|a member)", str(error)) and not is_asked:
            raise NotSent from None  # the submission's own refusal says more
        failure = error
    why = printable(str(unwrap(failure)))
    if is_asked:
        raise CommandFailed(f"cannot send the job's files: {why}", code=code_of(unwrap(failure)) or FAILED)
    warn(f"warning: the files beside the job are not sent: {why}")
    warn(
        "warning: its tasks will fail on a machine without its directory; if they need none, add files: false"
    )
    raise NotSent


def _send_all(
    target: AnyTarget, cluster: str, submission: Submission, path: str | None, is_asked: bool, send: Keep
) -> JobFiles | None:
    directory, own = os.path.split(path) if path else (os.getcwd(), "")  # noqa: PTH109
    notes: list[str] = []
    choice = Choice(directory, notes.append)
    for place, pattern in submission.patterns.items():
        try:
            choice.add_named(pattern)
        except TooMany:
            raise
        except StoreError as error:
            raise InputInvalid(f"{place}: {error}") from None
    if not submission.patterns:
        choice.add_default()
    manifest = choice.manifest()
    for note in notes[:WARNINGS_MAX]:
        warn(printable(f"warning: {note}"))
    if len(notes) > WARNINGS_MAX:
        warn(f"warning: {len(notes) - WARNINGS_MAX} more stay behind")
    is_lone = not is_asked and all(entry.path == os.fsencode(own) for entry in manifest.entries)
    whose = {"name": submission.name, "team": submission.team}
    if not (is_lone or send(target, cluster, whose, manifest, choice) or target.as_json):
        warn(f"the cluster has {_described(manifest)} already")
    if not target.as_json:
        _explain(submission, choice.left_out, is_asked=is_asked, is_lone=is_lone)
        if not is_asked and _is_read_only_here(Path(directory)):
            warn(
                printable(
                    f"warning: tasks on this machine run as other users, who cannot write to {directory}"
                )
            )
    if is_lone:
        return None
    names = sorted({own, *(it for it in choice.paths if "/" not in it and it.isprintable())} - {""})
    names.sort(key=lambda name: name != own)
    return JobFiles(
        digest=manifest.digest,
        directory=directory,
        inode=Path(directory).stat().st_ino % (1 << 63),
        names=tuple(names[:NAMES_KEPT]),
        size=sum(on_disk(entry.size) for entry in manifest.entries),
        modes=pack_modes(choice.modes(manifest)),
    )


def _explain(submission: Submission, left_out: Sequence[str], *, is_asked: bool, is_lone: bool) -> None:
    """Say how a task that runs in a copy of the files differs from a command in their directory."""
    if left_out:
        nearest = sorted(left_out, key=lambda path: (path.rstrip("/").count("/"), path))
        warn(printable(f"not sent, as hidden or ignored: {_listed(nearest)}"))
    has_code = not is_lone or any(each.step.script for each in submission.steps)
    if has_code and not any("SYNOD_OUTPUT" in str(each.definition) for each in submission.steps):
        warn(FETCH_COPY if is_asked else FETCH_WRITTEN)


def _is_read_only_here(directory: Path) -> bool:
    """Say whether this machine confines its tasks, which could start in a directory but not write."""
    with suppress(MachineError, OSError):
        machine = MachineFolder().read()
        is_open = all(each.stat().st_mode & stat.S_IXOTH for each in (directory, *directory.parents))
        is_confined = WORKER in machine.roles and not machine.no_confine
        return is_confined and is_open and not directory.stat().st_mode & stat.S_IWOTH
    return False


def keep(
    target: AnyTarget, cluster: str, whose: Mapping[str, object], manifest: Manifest, choice: Choice
) -> bool:
    """Have the cluster keep files; say whether they had to be sent. ``whose``: parameters of KeepFiles."""
    params = {**whose, "cluster": cluster, "digest": manifest.digest}
    answer = call(target, "synod", "KeepFiles", params, waits=True)
    if agents := answer.get("send_to"):
        name = Name(answer["key"].encode(), answer["team"], manifest.digest)
        remotes = [_remote(target, cluster, *agent) for agent in agents.items()]
        instance = _upload(remotes, name, manifest, choice, is_quiet=target.as_json)
        call(target, "synod", "KeepFiles", {**params, "sent_to": instance}, waits=True)
    return bool(agents)


def _remote(target: AnyTarget, cluster: str, instance: str, address: str) -> Remote:
    if isinstance(target, KeyTarget):
        return store_of(target, cluster, instance)
    return Remote.at(target.access(), instance, address, PATH)


def _upload(
    remotes: Sequence[Remote], name: Name, manifest: Manifest, choice: Choice, *, is_quiet: bool
) -> str:
    """Return the first instance that takes the files."""
    failures: list[StoreError] = []
    with progress(printable(f"sending {_described(manifest)}"), quiet=is_quiet) as show:
        for remote in remotes:
            meter, request = _Meter(choice, show), name.request(Operation.PUT, remote.instance)
            try:
                trio.run(put, remote, request, manifest, meter.copy, meter.begin)
            except Changed:
                raise
            except StoreError as error:
                failures.append(error)
            else:
                break
        else:
            raise failures[0]
    if meter.total < sum(entry.size for entry in manifest.blobs) and not is_quiet:
        warn(f"sent {size(meter.total)}; the cluster had the rest")
    return remote.instance


class _Meter:
    """Reads files for an upload, and shows how far that has come."""

    def __init__(self, choice: Choice, show: Callable[[str], None]) -> None:
        self._choice, self._show = choice, show
        self.total = self._sent = 0

    def begin(self, missing: Sequence[Entry]) -> None:
        self.total = sum(entry.size for entry in missing)

    def copy(self, entry: Entry, target: IO[bytes]) -> None:
        def advance(count: int) -> None:
            self._sent += count
            self._show(f"{size(self._sent)} of {size(self.total)}")

        try:
            with self._choice.open(entry.path) as file:
                copy_checked(file, target, entry, advance)
        except OSError as error:
            raise Changed(f"{shown(entry.path)} cannot be read: {error.strerror}") from None


def _listed(names: Sequence[str]) -> str:
    return ", ".join([*names[:NAMES_SHOWN], *["…"][: len(names) > NAMES_SHOWN]])


def _described(manifest: Manifest) -> str:
    files = [entry for entry in manifest.entries if entry.is_file]
    names = [os.fsdecode(entry.path) for entry in manifest.entries if b"/" not in entry.path]
    listed = _listed(names)
    return f"{len(files):,} file{'s' * (len(files) != 1)}, {size(sum(it.size for it in files))} ({listed})"
