"""Writes what ``synod job fetch`` receives into a directory."""

from __future__ import annotations

import base64
import os
import re
from pathlib import Path

from agent.directories.archives import Invalid, Use, unpack
from cluster.kinds import NAME
from journal.text import printable
from synod.cli.client import Json
from synod.cli.failures import CommandFailed, misuse
from synod.cli.output import warn

TROUBLES_SHOWN = 10
_PLACE = re.compile(rf"{NAME.pattern}(/[0-9]{{1,6}})?")


class Download:
    """Takes the parts of ``GetJobOutputs``. ``directory`` None: one that is named after the job."""

    def __init__(self, directory: Path | None) -> None:
        self.directory = directory or Path()
        self.job = self.state = ""
        self.fetched = 0
        self.missing: list[Json] = []
        self._is_named = directory is not None

    @property
    def _archive(self) -> Path:
        return self.directory / f".synod-fetch-{os.getpid()}"

    def close(self) -> None:
        if os.path.lexists(self._archive):
            self._archive.unlink()

    def take(self, part: Json) -> None:
        try:
            if "steps" in part:
                self._begin(part)
            elif "trouble" in part:
                self._miss(part)
            else:
                self._write(part)
        except OSError as error:
            raise CommandFailed(f"cannot write to {self.directory}: {error.strerror}") from None

    def _begin(self, part: Json) -> None:
        self.job, self.state = _checked(part["job"]), part["state"]
        if not self._is_named:
            self.directory = Path(self.job)
        for step in map(_checked, part["steps"]):
            if os.path.lexists(self.directory / step):
                raise misuse(
                    f"{self.directory / step} exists", "Remove it, or name another directory with --to."
                )
        if part["steps"]:
            self.directory.mkdir(parents=True, exist_ok=True)

    def _write(self, part: Json) -> None:
        with self._archive.open("ab" if part["offset"] else "wb") as file:
            file.write(base64.b64decode(part["data"]))
            if file.tell() < part["size"]:
                return
        target = self.directory / _checked(part["place"])
        target.parent.mkdir(exist_ok=True)
        try:
            unpack(self._archive, target, Use.DOWNLOAD)
        except Invalid as error:
            self._miss({"place": part["place"], "trouble": f"its archive {error}", "lost": True})
        else:
            self.fetched += 1

    def _miss(self, part: Json) -> None:
        self.missing.append(part)
        if len(self.missing) <= TROUBLES_SHOWN:
            warn(printable(f"{part['place']}: {part['trouble']}"))


def _checked(place: str) -> str:
    if not _PLACE.fullmatch(place):
        raise CommandFailed(f"protocol error: {place[:60]!r} does not name a job or a task")
    return place
