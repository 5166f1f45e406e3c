"""The Compose files of ``synod apply``: what surrounds them on this machine, and their projects."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from api.apply.difference import Change
from api.apply.steps import Step
from api.commands import SERVICE
from api.compose.builds import builds_of, with_images
from api.compose.files import project_of
from api.compose.load import Source, default_files, load
from api.compose.load.source import naming
from api.compose.project import ProjectSpec
from api.files.json_text import InputInvalid
from api.files.read import FILE_BYTES_MAX
from journal.text import printable
from synod.apply.projects import ComposeFile, by_project
from synod.cli.api_client import KeyTarget
from synod.cli.client import call
from synod.cli.common import read_input, shown_path
from synod.cli.failures import misuse

Builder = Callable[[Mapping[str, Any]], tuple[dict[str, Any], list[str]]]
"""Returns a model with the images that it has built, and notes."""


@dataclass(frozen=True, slots=True)
class Project:
    spec: ProjectSpec
    source: str
    """Its files, as errors call them."""
    notes: tuple[str, ...]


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


def projects_in(
    files: Sequence[ComposeFile], source: Source, *, processes: bool, build: Builder | None = None
) -> list[Project]:
    """Raises ``InputInvalid``."""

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
        with naming(names):
            builds = builds_of(loaded.model) if build and not processes else []
        if build and builds:  # which take long: an error in the file comes first
            project_of(
                written, replace(loaded, model=with_images(loaded.model, [(it, it.tag) for it in builds]))
            )
            model, notes = build(loaded.model)
            loaded = replace(loaded, model=model, notes=(*loaded.notes, *notes))
        made = project_of(written, loaded, processes=processes)
        found.append(Project(made.spec, names, tuple(f"{names}: {note}" for note in made.notes)))
    return found


def apply_project(
    target: KeyTarget, project: Project, cluster: str, team: str, *, dry_run: bool
) -> tuple[list[Step], list[str]]:
    """Have the API apply a project; return what that changes, and its notes."""
    params = {"cluster": cluster, "spec": json.dumps(project.spec.to_map()), "team": team, "dry_run": dry_run}
    result = call(target, SERVICE, "ApplyProject", params)
    steps = [
        Step(it["kind"], it["name"], it["action"], project.source, changes, is_new=it["is_new"])
        for it in result["steps"]
        for changes in [tuple(Change(**each) for each in it["changes"])]
    ]
    return steps, result["notes"]


def _read(path: str) -> bytes | None:
    """A folder is no file: ``.env`` is often a Python environment."""
    try:
        is_there = Path(path).exists() and not Path(path).is_dir()
    except OSError as error:
        raise misuse(f"cannot read {printable(path)}: {error.strerror}") from None
    return read_input(path, FILE_BYTES_MAX + 1)[0] if is_there else None
