"""Recovery by ``synod snapshot`` from stopped nodes' directories, and its report of what may be missing."""

import contextlib
import datetime
import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import trio

from cluster.syntax.sizes import size
from journal.snapshots.format import Header
from journal.snapshots.offline import Salvage, save_folders
from journal.util.files import exists, is_dir
from synod.admin.words import named_nodes
from synod.cli.common import shown_path
from synod.cli.failures import CommandFailed, misuse
from synod.cli.options import EXISTING_DIRECTORY, option
from synod.cli.output import emit, progress

from_folder_option = option(
    "--from-folder",
    "from_folders",
    type=EXISTING_DIRECTORY,
    multiple=True,
    metavar="DIR",
    help="Read a stopped node's data directory (or those of all nodes of a local cluster); repeatable.",
)


def offline_or(command: Callable[..., Any]) -> Callable[..., Any]:
    """Let ``synod snapshot save`` work on folders where it is given some, and look for no cluster then."""

    @functools.wraps(command)
    def save(*args: Any, from_folders: tuple[Path, ...], **options: Any) -> Any:
        folder, file, as_json = options["folder"], options["file"], options["as_json"]
        if not from_folders and options["endpoints"] is None and exists(folder / "CURRENT"):
            from_folders = (folder,)  # it is a node's, not a local cluster's
        if not from_folders:
            try:
                return command(*args, **options)
            except CommandFailed as error:
                if options["endpoints"] is None and list(folder.glob("node-*/CURRENT")):
                    error.hint += f" Or save its data directories: --from-folder {shown_path(folder)}"
                raise
        require_new(file)
        salvage = salvage_to(file, from_folders, as_json)
        facts = {"records": salvage.records, "bytes": salvage.bytes, "file": str(file)}
        document = {**header_facts(salvage.header), **facts, "survivors": salvage_json(salvage)}
        saved = f"saved to {file}: {salvage.records} records, {size(salvage.bytes)}"
        emit(as_json, document, salvage_text(salvage), saved)
        return None

    return save


def require_new(file: Path) -> None:
    """Raise where ``file`` cannot be a new file."""
    if exists(file):
        raise misuse(f"{file} already exists", "Choose another name, or remove it.")
    if not is_dir(file.parent):
        raise misuse(f"there is no directory {file.parent}")


def salvage_to(file: Path, folders: Sequence[Path], quiet: bool) -> Salvage:
    """Write a snapshot of what the folders of stopped nodes hold."""
    with progress("reading", quiet=quiet) as tell:
        return trio.run(save_folders, [*node_folders(folders)], file, tell)


def node_folders(paths: Iterable[Path]) -> Iterator[Path]:
    """Yield the paths; in place of a local cluster's directory, the data directories of its nodes."""
    for path in paths:
        inside = [] if exists(path / "CURRENT") else sorted(path.glob("node-*/CURRENT"))
        yield from [each.parent for each in inside] or [path]


@contextlib.contextmanager
def gathered(folders: Sequence[Path], beside: Path, quiet: bool) -> Iterator[tuple[Path, Salvage]]:
    """Yield a snapshot file of the folders, which is there for so long."""
    with no_empty(beside):
        beside.mkdir(parents=True, exist_ok=True)
        file = beside / ".survivors.synod"
        file.unlink(missing_ok=True)
        try:
            yield file, salvage_to(file, folders, quiet)
        finally:
            file.unlink(missing_ok=True)


@contextlib.contextmanager
def no_empty(folder: Path) -> Iterator[None]:
    """Remove a folder, and its parents, if the block made them and left them empty."""
    new = [each for each in (folder, *folder.parents) if not exists(each)]
    try:
        yield
    finally:
        for each in new:
            with contextlib.suppress(OSError):  # there is something in it now
                each.rmdir()


def header_facts(header: Header) -> dict[str, Any]:
    """Return what a snapshot is of, for programs."""
    return {
        "cluster": header.cluster,
        "node": header.node,
        "revision": header.revision,
        "compacted": header.compacted,
        "slot": header.slot,
        "chain": header.chain.hex(),
        "time": _when(header.time_ms).isoformat(),
    }


def salvage_json(salvage: Salvage) -> dict[str, Any]:
    """Return what was found in the folders, and what may be missing, for programs."""
    return {
        "folders": [
            {"folder": str(each.path), "node": each.node, "slot": each.slot, "revision": each.revision}
            for each in salvage.folders
        ],
        "undecided_revisions": salvage.undecided,
        "may_be_missing": bool(salvage.others or salvage.diverged) or salvage.damaged is not None,
        "could_agree_without": list(salvage.others),
        "old_copies": sorted(salvage.old_copies),
        "disowned": list(salvage.disowned),
        "diverged": list(salvage.diverged),
        "last_entry": _when(salvage.last_ms).isoformat() if salvage.last_ms else None,
        "damaged_slot": salvage.damaged,
        "text": "\n".join(what_may_be_missing(salvage)),
    }


def salvage_text(salvage: Salvage) -> str:
    """Return the same for people."""
    read = [
        f"node {it.node}: revision {it.revision}, slot {it.slot}  ({shown_path(it.path)})"
        for it in salvage.folders
    ]
    return "\n".join([*read, *what_may_be_missing(salvage)])


def what_may_be_missing(salvage: Salvage) -> list[str]:
    """Return in sentences what the state that was read may lack, and what may be too much in it."""
    revision = salvage.header.revision
    there = named_nodes([each.node for each in salvage.folders])
    lines = []
    if salvage.undecided:
        lines.append(
            f"Revisions {revision - salvage.undecided + 1} to {revision} were accepted by {there}, but may"
            " not have been committed. They are kept."
        )
    if salvage.damaged is not None:
        lines.append(f"Writes from slot {salvage.damaged} on may be missing: its log entry is corrupt.")
    for node, by in sorted(salvage.old_copies.items()):
        lines.append(f"The directory of node {node} is an old copy: node {by} has seen it further ahead.")
    lines += [
        f"The directory of node {node} is disowned, so it does not count towards a majority."
        for node in salvage.disowned
        if node not in salvage.old_copies
    ]
    unfit = {*salvage.old_copies, *salvage.disowned}
    current = [each.node for each in salvage.folders if each.node not in unfit]
    if salvage.diverged:
        lines.append(
            f"The histories have diverged, according to {named_nodes(salvage.diverged)}. Writes that the"
            " other history acknowledged since the split are left out: keep its directories"
            " (docs/guides/troubleshooting.md#diverged-nodes)."
        )
    elif unfit and salvage.others:
        lines.append(
            f"Through {named_nodes(sorted(unfit))}, the histories may have diverged. If so, writes that the"
            " other history acknowledged since the split are left out."
        )
    if salvage.others:
        when = f" ({_when(salvage.last_ms):%Y-%m-%d %H:%M:%S} UTC)" if salvage.last_ms else ""
        without = f" without {named_nodes(current)}" if current else ""
        earlier = "" if salvage.diverged or unfit else " All earlier writes are included."
        lines.append(
            f"Writes acknowledged after revision {revision}{when} may be missing:"
            f" {named_nodes(salvage.others)} could have committed more{without}.{earlier}"
        )
    elif salvage.damaged is None and not salvage.diverged:
        lines.append(
            f"No acknowledged write is missing: there was no majority without {named_nodes(current)}."
            " (This assumes that no directory is an old copy.)"
        )
    return lines


def _when(time_ms: int) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(time_ms / 1000, datetime.UTC)
