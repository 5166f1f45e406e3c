"""Loads the Compose files of ``synod apply`` in this machine's environment, and applies their projects."""

import json
import os
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from cluster.secrets.versions import VALUE_BYTES_MAX
from journal.util.files import exists, is_dir
from journal.util.lazy import dataclass
from journal.util.text import printable
from synod.apply.compose_files import ComposeFile, by_project
from synod.apply.steps import Step
from synod.cli.api_client import KeyTarget
from synod.cli.apply_report import steps_in
from synod.cli.client import call
from synod.cli.common import read_input, shown_path
from synod.cli.failures import CommandFailed, misuse
from synod.commands import SERVICE
from synod.compose.builds import builds_of, with_images
from synod.compose.files import project_of, start_first
from synod.compose.load import File, Loaded, Source, default_files, load, project_name
from synod.compose.load.source import naming
from synod.compose.project import ProjectSpec
from synod.compose.translate.grants import SecretFile
from synod.compose.translate.volumes import NOT_COPIED
from synod.files.json_text import InputInvalid
from synod.files.read import FILE_BYTES_MAX
lazy from synod.cli.apply_files import with_files

Builder = Callable[[Mapping[str, Any]], tuple[dict[str, Any], list[str]]]
"""Returns a model with the images that it has built, and notes."""


@dataclass(frozen=True, slots=True)
class Project:
    spec: ProjectSpec
    source: str
    """Its files, as errors call them."""
    notes: tuple[str, ...]
    directory: str = ""
    """Of its first file; empty if it runs as processes."""


def absolute(path: str) -> str:
    """Links are not followed: the folder names the project."""
    return os.path.normpath(Path.cwd() / path)


def source_of(name: str, env_files: Sequence[str], profiles: Sequence[str]) -> Source:
    """Return what surrounds a project in the current folder."""
    paths = [absolute(each) for each in env_files]
    return Source(str(Path.cwd()), os.environ, _read, name, paths, profiles)


def usual_files(source: Source) -> list[str]:
    """Return the files that Compose reads when it is given none."""
    return [shown_path(Path(path)) for path in default_files(source)]


def usual_project() -> str:
    """Return the name of the project that ``synod apply`` would apply here. Raises ``InputInvalid``."""
    source = source_of("", (), ())
    paths = default_files(source)
    files = [File(name, data) for data, name in (read_input(path, FILE_BYTES_MAX + 1) for path in paths)]
    return project_name(files, replace(source, folder=str(Path(paths[0]).parent)))


def projects_in(
    files: Sequence[ComposeFile],
    source: Source,
    *,
    processes: bool | Callable[[Mapping[str, Any]], bool],
    build: Builder | None = None,
) -> list[Project]:
    """``processes``: may be a function of a project's model. Raises ``InputInvalid``."""

    def stands_alone(file: ComposeFile) -> bool:
        try:
            load([file.file], replace(source, folder=file.folder))
        except InputInvalid:
            return False
        return True

    found = []
    for own in by_project(files, stands_alone, is_one=bool(source.name)):
        written = [each.file for each in own]
        loaded = load(written, replace(source, folder=own[0].folder))
        names = ", ".join(each.name for each in written)
        try:
            is_processes = processes(loaded.model) if callable(processes) else processes
        except CommandFailed:
            _check(written, loaded)  # a file can be checked without a cluster
            raise
        if is_processes and callable(processes):
            stays = "the project runs as processes, and stays so; with --containers it gets its images"
            loaded = replace(loaded, notes=(*loaded.notes, stays))
        if build and not is_processes and any("build" in it for it in loaded.model["services"].values()):
            _check(written, loaded)  # builds take long
            model, notes = build(loaded.model)
            loaded = replace(loaded, model=model, notes=(*loaded.notes, *notes))
        made = project_of(written, loaded, processes=is_processes, read_secret=read_secret)
        notes = [*made.notes, *_absent_files(loaded.model)]
        directory = "" if is_processes else own[0].folder
        found.append(Project(made.spec, names, tuple(f"{names}: {note}" for note in notes), directory))
    return found


def with_sent_files(project: Project, target: KeyTarget, cluster: str, *, dry_run: bool) -> Project:
    lack = f"{project.source}: {NOT_COPIED}"
    kept = [note for note in project.notes if not note.startswith(lack)]
    if len(kept) == len(project.notes) or not project.directory:
        return project

    spec, notes = with_files(project.spec, project.directory, target, cluster, dry_run=dry_run)
    return replace(project, spec=spec, notes=(*kept, *(f"{project.source}: {note}" for note in notes)))


def _check(files: Sequence[File], loaded: Loaded) -> None:
    """Raise ``InputInvalid`` where a project would be refused once its images are built."""
    with naming(", ".join(each.name for each in files)):
        builds = builds_of(loaded.model)
    model = with_images(loaded.model, [(it, it.tag) for it in builds])
    project_of(files, replace(loaded, model=model), read_secret=read_secret)


def _absent_files(model: Mapping[str, Any]) -> Iterator[str]:
    """Compose would refuse these. Here the file may be on the agents' machines only."""
    for kind in ("secrets", "configs"):
        for name, given in model.get(kind, {}).items():
            if "file" in given and not os.path.exists(given["file"]):  # noqa: PTH110  (never raises)
                yield f"{kind}.{name}: there is no file {given['file']} on this machine"


def read_secret(path: str) -> SecretFile:
    """Return a secret's file, or more of it than a secret may have. Raises ``ValueError``."""
    try:
        facts = Path(path).stat()
        if not stat.S_ISREG(facts.st_mode):
            raise ValueError(f"{printable(path)} is not a regular file")
        with Path(path).open("rb") as file:
            return SecretFile(
                file.read(VALUE_BYTES_MAX + 1), facts.st_mode & 0o777, facts.st_uid, facts.st_gid
            )
    except OSError as error:
        raise ValueError(f"cannot read {printable(path)}: {error.strerror}") from None


def runs_as_processes(target: KeyTarget, cluster: str, model: Mapping[str, Any]) -> bool:
    params = {"cluster": cluster, "name": model["name"], "names": list(model["services"])}
    params["start_first"] = list(start_first(model))
    return bool(call(target, SERVICE, "DescribeProjectRuntime", params)["processes"])


def apply_project(
    target: KeyTarget, project: Project, cluster: str, team: str, *, dry_run: bool, **asked: bool
) -> tuple[list[Step], list[str]]:
    """Have the API apply a project; return what that changes, and its notes.

    ``asked``: flags of ApplyProject.
    """
    params = {"cluster": cluster, "spec": json.dumps(project.spec.to_map()), "team": team, "dry_run": dry_run}
    params |= {**asked, "features": project.spec.features}
    result = call(target, SERVICE, "ApplyProject", params, waits=not dry_run)  # it may pull images
    return steps_in(result, project.source), result["notes"]


def _read(path: str) -> bytes | None:
    """A folder is no file: ``.env`` is often a Python environment."""
    try:
        is_there = exists(Path(path)) and not is_dir(Path(path))
    except OSError as error:
        raise misuse(f"cannot read {printable(path)}: {error.strerror}") from None
    return read_input(path, FILE_BYTES_MAX + 1)[0] if is_there else None
