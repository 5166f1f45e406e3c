"""Groups a command's Compose files into projects.

Files are merged, as by ``docker compose -f A -f B``. A file is a project of its own only if it has
another ``name``, or is in another folder and can stand alone.
"""

import posixpath
from collections.abc import Callable, Sequence
from typing import NamedTuple

from synod.compose.load import File


class ComposeFile(NamedTuple):
    file: File
    path: str
    """Absolute. Relative paths in a project begin in the folder of its first file."""
    name: str = ""
    """Its ``name``, as written."""

    @property
    def folder(self) -> str:
        return posixpath.dirname(self.path)


def by_project(
    files: Sequence[ComposeFile], stands_alone: Callable[[ComposeFile], bool], *, is_one: bool = False
) -> list[list[ComposeFile]]:
    """Return the files of each project, in order. ``is_one``: the command names the project."""
    projects: list[list[ComposeFile]] = []
    for file in files:
        if projects and (is_one or not _is_another(projects[-1], file, stands_alone)):
            projects[-1].append(file)
        else:
            projects.append([file])
    return projects


def _is_another(
    project: Sequence[ComposeFile], file: ComposeFile, stands_alone: Callable[[ComposeFile], bool]
) -> bool:
    names = {each.name for each in project if each.name}
    if names and file.name:
        return file.name not in names
    return file.folder != project[0].folder and stands_alone(file)
