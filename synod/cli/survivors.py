"""What ``synod snapshot`` makes of the folders of stopped nodes, and how it says what may be missing."""

from __future__ import annotations

import contextlib
import datetime
import functools
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from synod.cli.common import shown_path
from synod.cli.failures import CommandFailed, misuse
from synod.cli.output import emit_json, progress, size

if TYPE_CHECKING:
    from journal.snapshots.format import Header
    from journal.snapshots.offline import Salvage

from_folder_option = click.option(
    "--from-folder",
    "from_folders",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    multiple=True,
    metavar="DIR",
    help="Read a stopped node's data directory (or all in a local cluster's); repeat it for further nodes.",
)


def offline_or(command: Callable[..., Any]) -> Callable[..., Any]:
    """Let ``synod snapshot save`` work on folders where it is given some, and look for no cluster then."""

    @functools.wraps(command)
    def save(*args: Any, from_folders: tuple[Path, ...], **options: Any) -> Any:
        folder, file, as_json = options["folder"], options["file"], options["as_json"]
        if not from_folders and options["endpoints"] is None and (folder / "CURRENT").exists():
            from_folders = (folder,)  # it is a node's, not a local cluster's
        if not from_folders:
            try:
                return command(*args, **options)
            except CommandFailed as error:
                if options["endpoints"] is None and list(folder.glob("node-*/CURRENT")):
                    error.hint += f"Or save its data directories: --from-folder {shown_path(folder)}"
                raise
        require_new(file)
        salvage = salvage_to(file, from_folders, as_json)
        if as_json:
            facts = {"records": salvage.records, "bytes": salvage.bytes, "file": str(file)}
            emit_json({**header_facts(salvage.header), **facts, "survivors": salvage_json(salvage)})
            return None
        say_salvage(salvage)
        click.echo(f"saved to {file}: {salvage.records} records, {size(salvage.bytes)}")
        return None

    return save


def require_new(file: Path) -> None:
    """Raise where ``file`` cannot be a new file."""
    if file.exists():
        raise misuse(f"{file} exists already", "Choose another name, or remove it.")
    if not file.parent.is_dir():
        raise misuse(f"there is no directory {file.parent}")


def salvage_to(file: Path, folders: Sequence[Path], quiet: bool) -> Salvage:
    """Write a snapshot of what the folders of stopped nodes hold."""
    import trio

    from journal.snapshots.offline import save_folders

    found: list[Path] = []
    for folder in folders:
        inside = [] if (folder / "CURRENT").exists() else sorted(folder.glob("node-*/CURRENT"))
        found += [path.parent for path in inside] or [folder]

    async def run() -> Salvage:
        with progress("reading", quiet=quiet) as tell:
            return await save_folders(found, file, tell)

    return trio.run(run)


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
    new = [each for each in (folder, *folder.parents) if not each.exists()]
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
        "may_be_missing": bool(salvage.others) or salvage.damaged is not None,
        "could_agree_without": list(salvage.others),
        "old_copies": sorted(salvage.old_copies),
        "last_entry": _when(salvage.last_ms).isoformat() if salvage.last_ms else None,
        "damaged_slot": salvage.damaged,
        "text": "\n".join(what_may_be_missing(salvage)),
    }


def say_salvage(salvage: Salvage) -> None:
    """Say it to a person."""
    for each in salvage.folders:
        click.echo(f"node {each.node}: revision {each.revision}, slot {each.slot}  ({shown_path(each.path)})")
    for line in what_may_be_missing(salvage):
        click.echo(line)


def what_may_be_missing(salvage: Salvage) -> list[str]:
    """Return in sentences what the state that was read may lack, and what may be too much in it."""
    revision = salvage.header.revision
    there = _nodes([each.node for each in salvage.folders])
    lines = []
    if salvage.undecided:
        first = revision - salvage.undecided + 1
        lines.append(
            f"Revisions {first} to {revision} were accepted by {there}, and it is not known whether the"
            " cluster had agreed on them: they are kept."
        )
    if salvage.damaged is not None:
        lines.append(f"Missing may be what follows from slot {salvage.damaged} on: its entry is damaged.")
    for node, by in sorted(salvage.old_copies.items()):
        lines.append(
            f"The folder of node {node} is an old copy: that of node {by} knows that it had come farther."
        )
    there = _nodes([each.node for each in salvage.folders if each.node not in salvage.old_copies])
    if salvage.others:
        when = f" ({_when(salvage.last_ms):%Y-%m-%d %H:%M:%S} UTC)" if salvage.last_ms else ""
        lines.append(
            f"Missing may be what was acknowledged after revision {revision}{when}: {_nodes(salvage.others)}"
            f" could agree on more without {there}. All before that is there."
        )
    elif salvage.damaged is None:
        lines.append(
            "Nothing that was acknowledged is missing: without "
            f"{there} there was no majority. (Old copies of folders do not count for that.)"
        )
    return lines


def _nodes(numbers: Sequence[int]) -> str:
    """Return such as "node 1", or "nodes 1, 2 and 3"."""
    names = [str(number) for number in sorted(numbers)]
    if len(names) == 1:
        return f"node {names[0]}"
    return f"nodes {', '.join(names[:-1])} and {names[-1]}"


def _when(time_ms: int) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(time_ms / 1000, datetime.UTC)
