"""The source of a project's files and variables. PURE."""

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import field
from typing import Any, NamedTuple

from journal.util.lazy import dataclass
from journal.util.text import printable
from synod.compose.load.variables import Interpolation
from synod.files.json_text import InputInvalid
from synod.files.read import CHARACTERS_MAX, text_of
from synod.files.shape import Unfit

FILES_MAX = 200
"""Compose files of one project; one that is included twice counts twice."""
VALUES_MAX = 200_000
"""Of one project, with what ``extends``, ``include`` and port ranges repeat."""

DEFAULT_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDE_NAMES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)


class File(NamedTuple):
    name: str
    """As errors call it."""
    data: bytes


@dataclass(frozen=True, slots=True)
class Source:
    """What surrounds a project's files."""

    folder: str = ""
    """The absolute directory of the first file. Empty for a pasted file, which can have no relative paths."""
    variables: Mapping[str, str] = field(default_factory=dict)
    """Of the environment. They take precedence over those of ``.env``."""
    read: Callable[[str], bytes | None] | None = None
    """Returns the file at an absolute path, None if there is none. May raise ``InputInvalid``."""
    name: str = ""
    """``-p``."""
    env_files: Sequence[str] = ()
    """``--env-file``, as absolute paths: read in place of ``.env``."""
    profiles: Sequence[str] = ()
    """``--compose-profile``: in place of COMPOSE_PROFILES."""
    values_max: int = VALUES_MAX


@contextmanager
def naming(file: str) -> Iterator[None]:
    """Have an invalid value raise ``InputInvalid``, with the file's name before its place."""
    try:
        yield
    except Unfit as error:
        raise InputInvalid(f"{printable(file)}: {error}") from None


class Reading:
    """One project being read: its notes, and how much of each limit is used. Methods raise ``Unfit``."""

    def __init__(self, source: Source) -> None:
        self.source = source
        self.notes: list[str] = []
        self.interpolation = Interpolation()
        self._files = self._values = self._characters = 0

    def count_file(self, where: str) -> None:
        self._files += 1
        if self._files > FILES_MAX:
            raise Unfit(f"{where}: the project has more than {FILES_MAX} Compose files")

    def count(self, value: Any, where: str) -> None:
        """Count what is added to the project: a few lines can stand for very much."""
        pending = [value]
        while pending:
            value = pending.pop()
            self._values += 1
            if isinstance(value, dict):
                self._characters += sum(map(len, value))
                pending += value.values()
            elif isinstance(value, list):
                pending += value
            elif isinstance(value, str):
                self._characters += len(value)
        if self._values > self.source.values_max:
            raise Unfit(f"{where}: the project expands to more than {self.source.values_max} values")
        if self._characters > 2 * CHARACTERS_MAX:
            raise Unfit(f"{where}: the project expands to more than {2 * CHARACTERS_MAX >> 20} MiB")

    def shown(self, path: str) -> str:
        return printable(path.removeprefix(f"{self.source.folder}/"))

    def optional(self, path: str) -> bytes | None:
        return self.source.read(path) if self.source.read and "\0" not in path else None

    def required(self, path: str, where: str) -> bytes:
        if self.source.read is None:
            raise Unfit(f"{where}: a pasted file cannot refer to other files; use `synod apply`")
        data = self.optional(path)
        if data is None:
            raise Unfit(f"{where}: there is no file {printable(path)}")
        return data

    def read_env(
        self, path: str, data: bytes, variables: Mapping[str, str], into: dict[str, str], *, raw: bool = False
    ) -> None:
        """Add the variables of an env file to ``into``."""
        name = self.shown(path)
        text = self.interpolation.count(text_of(data, name), name)
        self.interpolation.read_env_file(text, name, variables, into, raw=raw)

    def with_env_files(
        self, variables: Mapping[str, str], paths: Sequence[str], folder: str, where: str
    ) -> dict[str, str]:
        """Return ``variables`` over those of the files at ``paths``, or else of the directory's ``.env``."""
        added: dict[str, str] = {}
        for path in paths:
            self.read_env(path, self.required(path, where), variables, added)
        dotenv = posixpath.join(folder, ".env")
        if not paths and (data := self.optional(dotenv)):
            self.read_env(dotenv, data, variables, added)
        return {**added, **variables}

    def variables(self) -> dict[str, str]:
        """Return the project's variables. Raises ``InputInvalid``."""
        source = self.source
        try:
            return self.with_env_files(source.variables, source.env_files, source.folder, "--env-file")
        except Unfit as error:
            raise InputInvalid(str(error)) from None


def default_files(source: Source) -> list[str]:
    """Return the paths of the files that Compose reads in ``source.folder`` when it is given none.

    They are those of COMPOSE_FILE; or the default file, here or in the nearest parent, and its override file.
    Raises ``InputInvalid``.
    """
    reading = Reading(source)
    variables = reading.variables()
    if listed := variables.get("COMPOSE_FILE"):
        names = listed.split(variables.get("COMPOSE_PATH_SEPARATOR") or ":")
        return [posixpath.normpath(posixpath.join(source.folder, name)) for name in names]

    def first(folder: str, names: Sequence[str]) -> list[str]:
        paths = (posixpath.join(folder, name) for name in names)
        return [path for path in paths if reading.optional(path) is not None][:1]

    folder = source.folder
    while not (main := first(folder, DEFAULT_NAMES)):
        if folder == posixpath.dirname(folder):
            raise InputInvalid(
                f"there is no compose.yaml or docker-compose.yml in {printable(source.folder)} or its parents"
            )
        folder = posixpath.dirname(folder)
    return main + first(folder, OVERRIDE_NAMES)
