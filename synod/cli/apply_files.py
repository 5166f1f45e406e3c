"""Sends the files that a Compose project's services mount from its directory."""

import os
import socket
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from agent.store.manifest import Manifest, StoreError
from cluster.records import TaskDefinition
from cluster.records.bundles import Ownership, ProjectFiles
from cluster.records.pins import holds_data
from cluster.storage.handover import Overlapping, uses_of
from journal.util.files import is_dir, is_file
from journal.util.text import printable
from synod.cli.api_client import KeyTarget
from synod.cli.failures import UNAVAILABLE, CommandFailed
from synod.cli.job_files import keep
from synod.compose.project import Member, ProjectSpec
from synod.compose.translate.section import listed
from synod.compose.translate.volumes import NOT_COPIED
from synod.jobs.files import Choice

BYTES_MAX, ENTRIES_MAX = 32 << 20, 5_000
"""Of one service's. Each of its tasks gets a copy."""
PRIVATE_MAX = 50
"""Of those, the ones that keep their mode and owner. Each task's record lists them."""


def with_files(
    spec: ProjectSpec, directory: str, target: KeyTarget, cluster: str, *, dry_run: bool
) -> tuple[ProjectSpec, list[str]]:
    """Return a project with its files, which two machines then have unless ``dry_run``; and notes."""
    definitions = [TaskDefinition.from_map({**member.definition, "revision": 1}) for member in spec.members]
    written = Overlapping(use.data for it in definitions for use in uses_of(it))
    members, notes, elsewhere = list[Member](), list[str](), set[str]()
    for member, definition in zip(spec.members, definitions, strict=True):
        paths = sorted(
            {it.host.source_path for it in definition.volumes if it.host and holds_data(it.host.source_path)}
        )
        own = [path for path in paths if Path(path).is_relative_to(directory) and _has_content(path)]
        files = ProjectFiles(
            directory=directory,
            host=socket.gethostname(),
            inode=Path(directory).stat().st_ino % (1 << 63),
            sent=tuple(path for path in own if path not in written),
        )
        try:
            if files.sent:
                files = _send(files, member, target, cluster, dry_run)
            if len(files.private) > PRIVATE_MAX:
                notes.append(
                    f"{member.name} mounts more than {PRIVATE_MAX} private files: every user of its"
                    " containers can read the copies on other machines"
                )
                files = replace(files, private={})
        except (StoreError, CommandFailed) as error:
            if isinstance(error, CommandFailed) and error.code == UNAVAILABLE:
                raise
            notes.append(printable(f"the files of {member.name} are not sent: {error}"))
            files = replace(files, sent=())
        elsewhere.update(path for path in paths if path not in files.sent)
        files = replace(files, expected=tuple(path for path in own if path not in files.sent))
        members.append(replace(member, files=files if own else None))
    expected = {path for member in members if member.files for path in member.files.expected}
    return replace(spec, members=tuple(members)), [*notes, *_not_sent(expected, elsewhere - expected)]


def _not_sent(expected: set[str], others: set[str]) -> Iterator[str]:
    if expected:
        yield f"only read-only mounts (:ro) are sent; tasks need a machine that has {listed(expected)}"
    if others:
        yield f"{NOT_COPIED}: {listed(others)}"


def _has_content(path: str) -> bool:
    """A directory that only a container may list is its data."""
    with suppress(PermissionError):
        return is_file(Path(path)) or (is_dir(Path(path)) and any(Path(path).iterdir()))
    return True


def _send(
    files: ProjectFiles, member: Member, target: KeyTarget, cluster: str, dry_run: bool
) -> ProjectFiles:
    def refuse(why: str) -> None:
        raise StoreError(why.removesuffix("; it stays behind"))

    choice = Choice(os.path.realpath(files.directory), refuse, BYTES_MAX, ENTRIES_MAX)
    for path in files.sent:
        choice.add_named(os.path.relpath(path, files.directory))
    # Without their times and Git's files, or a fresh checkout would restart the service.
    entries = (entry for entry in choice.manifest().entries if b".git" not in entry.path.split(b"/"))
    manifest = Manifest.of([entry._replace(modified_at=0) for entry in entries])
    if not dry_run:
        params = {"name": member.service["serviceName"], "of_service": True}
        keep(target, cluster, params, manifest, choice)
    private = dict(_private(files.directory, manifest))
    return replace(files, digest=manifest.digest, sent_at=int(time.time()), private=private)


def _private(directory: str, manifest: Manifest) -> Iterator[tuple[str, Ownership]]:
    for entry in manifest.entries:
        with suppress(OSError, UnicodeDecodeError):
            facts = Path(directory, path := entry.path.decode()).lstat()
            if not facts.st_mode & stat.S_IROTH:
                yield path, Ownership(mode=facts.st_mode & 0o777, uid=facts.st_uid, gid=facts.st_gid)
