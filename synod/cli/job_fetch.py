"""Writes what ``synod job fetch`` receives into a directory.

Until all is there, a hidden file records which attempt each output came from. So a fetch can be repeated,
without overwriting anything, and without mixing outputs that count with those that were replaced since.
"""

import base64
import fcntl
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory

from agent.directories.archives import Invalid, Use, as_array, unpack
from agent.directories.model import FAILED, WRITTEN
from cluster.kinds import NAME, digest
from cluster.syntax import index_sets
from journal.util.files import exists, is_dir
from journal.util.text import printable
from synod.cli.client import Json
from synod.cli.failures import CommandFailed, misuse
from synod.cli.output import warn

TROUBLES_SHOWN = 10
_PLACE = re.compile(rf"{NAME.pattern}({re.escape(FAILED)}[0-9]{{1,4}})?(/[0-9]{{1,6}})?")
_ENTRY = re.compile(rf"^(?P<place>{_PLACE.pattern}) (?P<attempt>[0-9]{{1,4}})\n", re.MULTILINE)
_STAGING = ".synod-fetching-"
_MAKE_WAY = "Remove it, or name another directory with --to."


class Download:
    """Takes the parts of ``GetJobOutputs``, for the outputs of a job that ``step`` and ``indexes`` select."""

    def __init__(self, directory: Path, job: str, step: str, indexes: tuple[int, ...]) -> None:
        self.directory, self._step, self._indexes = directory, step, indexes
        self.fetched = 0
        self.kept: list[str] = []
        """The places that an earlier run has filled."""
        self.missing: list[Json] = []
        self.written: list[Path] = []
        """The hidden directories that have what tasks wrote outside of their outputs."""
        self._record = directory / f".synod-fetched-{digest(job)[:12]}"
        self._earlier: dict[str, int] = {}
        self._held = ExitStack()

    @cached_property
    def _staging(self) -> Path:
        """For the output that is arriving. Its lock tells another fetch that this one was not killed."""
        staging = Path(self._held.enter_context(TemporaryDirectory(prefix=_STAGING, dir=self.directory)))
        with suppress(OSError):
            self._held.enter_context(_locked(staging))
        return staging

    def close(self) -> None:
        self._held.close()

    def begin(self, outputs: Mapping[str, int]) -> dict[str, str]:
        """Check that nothing is in the way of these attempts' outputs. Return ``GetJobOutputs``' ``skip``."""
        with self._writing():
            for staging in self.directory.glob(f"{_STAGING}*"):
                with suppress(OSError), _locked(staging):
                    shutil.rmtree(staging)
            lines = self._record.read_text(errors="replace") if exists(self._record) else ""
            self._earlier = {found["place"]: int(found["attempt"]) for found in _ENTRY.finditer(lines)}
            begun = {_task_of(place)[0] for place in self._earlier}
            for place in map(checked, outputs):
                step = _task_of(place)[0]
                path = self.directory / (place if step in begun else step)
                if place not in self._earlier and os.path.lexists(path):
                    raise misuse(f"{path} exists", _MAKE_WAY)
            skip: dict[str, int] = {}
            for place in filter(self._is_selected, self._earlier):
                is_replaced = FAILED in place and place not in outputs  # and in the way of nothing
                if is_replaced or not os.path.lexists(path := self.directory / place):
                    continue
                if outputs.get(place) != (attempt := self._earlier[place]):
                    raise misuse(
                        f"{path} is the output of attempt {attempt}, which no longer counts", _MAKE_WAY
                    )
                step, index = _task_of(place)
                skip[step] = skip.get(step, 0) | 1 << index
                self.kept.append(place)
            if outputs:
                self.directory.mkdir(parents=True, exist_ok=True)
        return {step: index_sets.packed(indexes) for step, indexes in skip.items()}

    def take(self, part: Json) -> None:
        with self._writing():
            (self._miss if "trouble" in part else self._write)(part)

    def finish(self) -> None:
        """Call when no further outputs can follow. The record stays if it is also that of other tasks."""
        if not self.missing and all(map(self._is_selected, self._earlier)):
            with self._writing():
                self._record.unlink(missing_ok=True)

    def _is_selected(self, place: str) -> bool:
        step, index = _task_of(place)
        return self._step in ("", step.partition(FAILED)[0]) and (not self._indexes or index in self._indexes)

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise CommandFailed(f"cannot write to {self.directory}: {error.strerror}") from None

    def _write(self, part: Json) -> None:
        with (archive := self._staging / "archive").open("ab" if part["offset"] else "wb") as file:
            file.write(base64.b64decode(part["data"]))
            if file.tell() < part["size"]:
                return
        target = self.directory / checked(part["place"])
        if os.path.lexists(target):  # an output that was not listed yet
            raise misuse(f"{target} exists", _MAKE_WAY)
        with self._record.open("a") as record:  # first: the output appears whole, or not at all
            record.write(f"{part['place']} {part['attempt']}\n")
        target.parent.mkdir(exist_ok=True)
        output = self._staging / "output"
        try:
            unpack(archive, output, Use.DOWNLOAD)
        except Invalid as error:
            self._miss({"place": part["place"], "trouble": f"its archive {error}", "lost": True})
        else:
            if part.get("is_array"):
                as_array(output)
            output.rename(target)
            self.fetched += 1
            self.written += filter(is_dir, [target / WRITTEN])

    def _miss(self, part: Json) -> None:
        self.missing.append(part)
        if len(self.missing) <= TROUBLES_SHOWN:
            warn(printable(f"{part['place']}: {part['trouble']}"))


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    handle = os.open(directory, os.O_DIRECTORY)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(handle)


def _task_of(place: str) -> tuple[str, int]:
    step, _, index = place.partition("/")
    return step, int(index or 0)


def checked(place: str) -> str:
    if not _PLACE.fullmatch(place):
        raise CommandFailed(f"protocol error: {place[:60]!r} does not name a job or a task")
    return place
