"""``synod snapshot save`` and ``restore``, and ``verify``: backups, and checks of their integrity."""

import secrets
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click
import trio

from cluster.syntax.sizes import size
from journal.client import Journal
from journal.errors import JournalError
from journal.program.exposure import is_public
from journal.security.identity import identity
from journal.security.registrar import Registrar
from journal.snapshots.file import reading
from journal.snapshots.format import Header
from journal.snapshots.offline import Salvage
from journal.snapshots.restore import gets_data, is_from_1_0, next_revision
from journal.snapshots.restore import restore as restore_file
from journal.snapshots.verify import Report
from journal.snapshots.verify import verify as verify_path
from journal.space import Space
from journal.types import Revision
from synod.admin import restores, snapshots
from synod.admin.backup_keys import generated, read_backup_keys
from synod.admin.enrolment import carry_over, keys_of
from synod.admin.restored_keys import count_sealed, mismatch
from synod.cli.common import Target, shown_path, target_options, with_journal
from synod.cli.failures import DONE, FAILED, CommandFailed, misuse
from synod.cli.options import (
    DIRECTORY,
    EXISTING_DIRECTORY,
    FILE,
    NODE,
    examples,
    json_option,
    members_option,
    option,
)
from synod.cli.output import emit, progress, warn
from synod.cli.recovery_key import recovered_keys, recovery_key_option
from synod.cli.restore_options import lock_ttl_option, require_clock
from synod.cli.survivors import (
    from_folder_option,
    gathered,
    header_facts,
    no_empty,
    node_folders,
    offline_or,
    require_new,
    salvage_json,
    salvage_text,
)

GIVE_KEYS = "Nothing was restored. Give --recovery-key, or --keys with an old node's identity directory."
NO_IDENTITIES = (
    "Like the old nodes they have no identities, so at these addresses each needs --tls off, which lets"
    " anyone in. To secure them, see docs/guides/security.md."
)


@click.group(
    epilog=examples(
        "synod snapshot save backup.synod          from a running cluster",
        "synod snapshot save backup.synod --from-folder /var/lib/synod      from a stopped node",
        "synod verify backup.synod                 check its integrity",
        "synod snapshot restore --help             create a new cluster from it",
    )
)
def snapshot() -> None:
    """Back up and restore the journal."""


@snapshot.command(
    epilog=examples(
        "synod snapshot save backup.synod",
        "synod snapshot save $(date +%F).synod --json",
        "synod snapshot save backup.synod --from-folder /var/lib/synod      the node must be stopped",
    )
)
@from_folder_option
@offline_or
@target_options
@click.argument("file", type=FILE)
def save(target: Target, file: Path) -> None:
    """Save a consistent snapshot of the journal.

    It holds everything acknowledged before it began: keys with their retained history, leases and client
    sessions. It also holds the cluster's secret keys, encrypted to the recovery key. FILE appears only when
    it is complete and synced, and only you can read it.

    With --from-folder it reads the data directories of stopped nodes, without changing them, and reports
    what may be missing.
    """

    async def run(journal: Journal) -> tuple[Header, int, int]:
        with progress(f"saving to {file}", quiet=target.as_json) as tell:
            saved = await snapshots.save(journal, file, lambda done: tell(size(done) if done else "checking"))
        try:
            await snapshots.note_copy(journal, file)
        except JournalError as error:
            warn(f"the cluster could not record this backup, so its alarm about backups stays: {error}")
        return saved

    require_new(file)
    header, records, count = with_journal(target, run, forever=True)
    emit(
        target.as_json,
        {**header_facts(header), "records": records, "bytes": count, "file": str(file)},
        f"saved revision {header.revision} of cluster {header.cluster} to {file}:"
        f" {records} records, {size(count)}",
    )


@snapshot.command(
    epilog=examples(
        "synod snapshot restore backup.synod --dir restored --recovery-key key.txt",
        "synod snapshot restore backup.synod --dir restored --revision 4711   as it was then",
        "synod snapshot restore backup.synod --dir /var/lib/synod --only 1 --cluster prod-2 \\",
        "  --members 1=10.0.0.1:7401,2=10.0.0.2:7401,3=10.0.0.3:7401      on each machine its own node",
        "synod snapshot restore --from-folder /var/lib/synod --dir new      after losing a majority",
    )
)
@click.argument("file", type=FILE, required=False)
@from_folder_option
@option(
    "--dir",
    "folder",
    type=DIRECTORY,
    required=True,
    help="Parent of the new data directories: DIR/node-1, DIR/node-2, …",
)
@option("--cluster", metavar="ID", help="The id of the new cluster.  [default: a new one]")
@members_option("The new cluster's nodes.", default="1=127.0.0.1:7401,2=127.0.0.1:7402,3=127.0.0.1:7403")
@option(
    "--only",
    type=NODE,
    multiple=True,
    metavar="N",
    help="Create only this node's directory; repeatable. Requires the same --cluster for all.",
)
@option(
    "--revision",
    "--at",
    "at",
    type=click.IntRange(0),
    metavar="REVISION",
    help="Restore this revision from the snapshot's history.",
)
@option(
    "--raise-revision",
    "raise_by",
    type=click.IntRange(0, 10**15),
    metavar="N",
    help="Skip at least this many revisions, even with a clock that is behind. 0 makes a copy to read, with"
    " the backup's history: it reuses revisions, and must not serve old clients.  [default: by the clock]",
)
@lock_ttl_option
@recovery_key_option
@option(
    "--keys",
    type=EXISTING_DIRECTORY,
    metavar="DIR",
    help="Instead of --recovery-key: an old node's identity directory, or a copy."
    "  [default: that of a --from-folder]",
)
@option(
    "--ignore-key-mismatch",
    is_flag=True,
    help="Restore even without keys that decrypt all secrets; those secrets are lost.",
)
@json_option
def restore(
    file: Path | None,
    from_folders: tuple[Path, ...],
    folder: Path,
    cluster: str | None,
    members: dict[int, str],
    only: tuple[int, ...],
    at: int | None,
    raise_by: int | None,
    lock_ttl_s: float | None,
    key_file: str,
    keys: Path | None,
    ignore_key_mismatch: bool,
    as_json: bool,
) -> None:
    """Create a new cluster from a snapshot.

    Prints the commands that start its nodes. With --from-folder in place of FILE, it recovers a cluster
    that lost its majority: it merges the surviving data directories, and reports what may be missing.

    A secure cluster stays secure: it gets its old keys or, if it has no secrets that need them, a new CA.
    """
    unknown = sorted(set(only) - members.keys())
    if unknown:
        raise misuse(f"--only {unknown[0]}: --members names no such node")
    if only and cluster is None:
        raise misuse("--only needs --cluster: all nodes must be given the same id")
    if (file is None) == (not from_folders):
        raise misuse("name either a snapshot FILE, or --from-folder with the directories of stopped nodes")
    if raise_by == 0 and lock_ttl_s is not None:
        raise misuse("--lock-ttl has no effect with --raise-revision 0, which keeps all locks as they are")
    name = cluster or f"restored-{secrets.token_hex(4)}"
    folders = {node: folder / f"node-{node}" for node in sorted(only or members)}
    if key_file and keys:
        raise misuse("give either --recovery-key or --keys")
    keys = None if key_file else _keys(keys, from_folders, name)
    has_old_keys = bool(keys or key_file)

    # Only with the same --cluster can the directories of several commands come together.
    fetchers = [node for node in folders if cluster and raise_by != 0 and not gets_data(node, members)]
    has_data, beginning = len(fetchers) < len(folders), restores.Beginning()

    async def run(file: Path, keys: Path | None) -> Header:
        with reading(file) as reader:
            header = reader.header
        if raise_by is None and has_data:
            require_clock(header, "--raise-revision")
        above = _revisions_skipped(file, header, header.revision if at is None else at, raise_by)

        def check(space: Space) -> None:
            nonlocal beginning
            beginning = restores.beginning_of(space)
            if not has_old_keys:
                _check_no_secrets(header.cluster, ignore_key_mismatch, space)
            elif keys:
                _check_keys(keys, header.cluster, ignore_key_mismatch, space)

        with progress(f"restoring {file}", quiet=as_json) as tell, no_empty(folder):
            await restore_file(
                file,
                folders,
                cluster=name,
                endpoints=members,
                at=None if at is None else Revision(at),
                raise_by=above,
                on_progress=tell,
                check=check,
                is_presence=snapshots.is_agent_alive,
                pause=restores.pause_of(lock_ttl_s),
                is_one_of_several=cluster is not None,
            )
        if above and has_data:
            restores.note_first_revision(
                header.cluster, name, beginning.revision, None if from_folders else file
            )
        return header

    salvage: Salvage | None = None
    with ExitStack() as stack:
        if file is None:
            file, salvage = stack.enter_context(gathered(from_folders, folder, as_json))
        keys = keys or stack.enter_context(
            _keys_for(file, key_file, name, is_partial=len(folders) < len(members))
        )
        header = trio.run(run, file, keys)
        operator = carry_over(Registrar(keys), name, members, folders) if keys is not None else None
    commands = [
        f"synod node --node {node} --dir {shown_path(path)} --listen {members[node]} --cluster {name}"
        for node, path in folders.items()
    ]
    revision = header.revision if at is None else at
    is_raised = has_data and raise_by != 0
    document = {
        "cluster": name,
        "revision": revision,
        "begins_at": beginning.revision if has_data else None,
        "from": header_facts(header),
        **({} if salvage is None else {"survivors": salvage_json(salvage)}),
        "folders": {str(node): str(path) for node, path in folders.items()},
        "commands": commands,
        **({} if operator is None else {"operator": str(operator)}),
    }
    emit(
        as_json,
        document,
        "" if salvage is None else salvage_text(salvage),
        f"restored revision {revision} of cluster {header.cluster} as the new cluster {name}",
        is_raised
        and f"Its history begins at revision {beginning.revision}, so that no old revision is reused.",
        is_raised and beginning.describe_pause(),
        raise_by == 0 and "It reuses the revisions after that one, so keep the old cluster's clients away.",
        bool(fetchers) and f"Only node {min(members)} has the data at first: the others fetch it from there.",
        "Start its nodes:",
        *(f"  {command}" for command in commands),
        "Add the old nodes' other options, such as --direct-listen and --http-listen.",
        "" if has_old_keys or operator is None else "The old keys were not given, so it has a new CA.",
        operator and f"Use --identity {shown_path(operator)}. All other programs need new join tokens.",
        NO_IDENTITIES if operator is None and any(map(is_public, members.values())) else "",
    )


def _revisions_skipped(file: Path, header: Header, revision: int, least: int | None) -> int:
    """Return how far above ``revision`` a restored history begins. ``least`` is from --raise-revision."""
    if least == 0:
        return 0
    earlier = restores.last_first_revision(header.cluster, file)
    first = next_revision(header, time.time(), earlier, is_from_1_0=is_from_1_0(file))
    return max(first - revision, least or 0)


@contextmanager
def _keys_for(file: Path, key_file: str, cluster: str, *, is_partial: bool) -> Iterator[Path | None]:
    """Yield a directory with a snapshot's decrypted keys, or new ones; None for an open cluster's."""
    stored = read_backup_keys(file)
    if not key_file and not stored.is_secure:
        yield None
        return
    identity(cluster, "node", "1")
    if not key_file and is_partial:
        raise CommandFailed(
            "the snapshot is of a secure cluster, and with --only each machine would create another CA",
            hint=f"{GIVE_KEYS} Or omit --only, and move each directory to its machine.",
        )
    with recovered_keys(key_file, stored.envelopes) if key_file else generated(cluster) as keys:
        yield keys


def _keys(keys: Path | None, from_folders: tuple[Path, ...], cluster: str) -> Path | None:
    """Return the folder with the old cluster's keys, if there is one. It fails before any folder is made."""
    own = filter(None, map(keys_of, node_folders(from_folders)))
    folder = (keys_of(keys) or keys) if keys else next(own, None)
    if folder is None:
        return None
    identity(cluster, "node", "1")
    Registrar(folder).node_keys()
    return folder


def _check_no_secrets(cluster: str, is_ignored: bool, space: Space) -> None:
    if count := count_sealed(space):
        why = f"the {count} encrypted values of cluster {cluster}, such as secrets, need its keys"
        if not is_ignored:
            raise CommandFailed(why, hint=f"{GIVE_KEYS} --ignore-key-mismatch gives those values up.")
        warn(why)


def _check_keys(keys: Path, cluster: str, is_ignored: bool, space: Space) -> None:
    why = mismatch(space, cluster, keys)
    if why and not is_ignored:
        raise CommandFailed(
            why,
            hint=f"Nothing was restored. --keys needs the identity directory of a node of {cluster},"
            " copied after its last `synod secret rotate-key`; --ignore-key-mismatch continues without it.",
        )
    if why:
        warn(why)


@click.command(
    epilog=examples(
        "synod verify backup.synod",
        "synod verify /var/lib/synod            the directory of a stopped node",
        "synod verify .synod                    all nodes of a stopped local cluster",
    )
)
@click.argument("path", type=click.Path(path_type=Path, exists=True), nargs=-1, required=True)
@json_option
def verify(path: tuple[Path, ...], as_json: bool) -> int:
    """Check snapshots and data directories for corruption.

    Verifies checksums, the hash chain, references, and that the log yields the stored state. It works offline
    and changes nothing. Exit code 1 if something is damaged.
    """

    def check(each: Path) -> Report:
        return trio.run(verify_path, each, lambda text: tell(f"{each}: {text}"))

    with progress("verifying", quiet=as_json) as tell:
        reports = [check(each) for each in node_folders(path)]
    is_intact = all(report.is_whole for report in reports)
    lines = [line for report in reports for line in _report_lines(report)]
    emit(as_json, {"ok": is_intact, "reports": [*map(_report_json, reports)]}, *lines)
    return DONE if is_intact else FAILED


def _report_json(report: Report) -> dict[str, Any]:
    names = ("name", "kind", "records", "facts", "checked", "skipped", "findings")
    return {name: getattr(report, name) for name in names} | {
        "ok": report.is_whole,
        "more_findings": report.more,
    }


def _report_lines(report: Report) -> Iterator[str]:
    facts = report.facts
    what = f"revision {facts.get('revision', 0)}, slot {facts.get('slot', 0)}"
    if "cluster" in facts:
        what = f"cluster {facts['cluster']}, node {facts.get('node')}, {what}"
    yield f"{report.name} ({report.kind}): {what}"
    yield from (f"  checked: {text}" for text in report.checked)
    yield from (f"  not checked: {text}" for text in report.skipped)
    yield from (f"  DAMAGED: {text}" for text in report.findings)
    if report.more:
        yield f"  … and {report.more} more"
    if report.is_whole:
        yield "  no damage found"
