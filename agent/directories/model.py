"""Rules for job archives: those a task needs, those it may read, and those that are obsolete. PURE."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

from cluster.codec import Record
from cluster.kinds import NAME
from cluster.records.bundles import Bundle
from cluster.records.jobs import ATTEMPT_NUMBERS, Attempt, Outcome, Step, StepProgress
from cluster.syntax.index_sets import COUNT_MAX, unpacked
from journal.util.lazy import dataclass

BATCH_ARCHIVES_MAX = 500
"""Of one request."""
WRITTEN = ".written"
"""In an output, what its task wrote elsewhere: hidden from a step that reads ``$SYNOD_INPUTS/STEP/*``."""
FAILED = ".failed-"
"""Between the step and the attempt, in the directory for what that left without succeeding."""


class Content(StrEnum):
    CHECKPOINT = "checkpoint"
    OUTPUT = "output"

    def size_in(self, attempt: Attempt) -> int:
        return attempt.output_bytes if self is Content.OUTPUT else attempt.checkpoint_bytes


class Archive(NamedTuple):
    """Names what one attempt left in one directory."""

    job: str
    step: str
    task_index: int
    number: int
    content: Content


class Source(NamedTuple):
    """An archive that counts, as the journal has it."""

    archive: Archive
    instance: str
    size: int
    copy: str = ""
    """Another instance that was sent it."""


class Place(NamedTuple):
    """Where an output is below ``SYNOD_INPUTS``."""

    path: str
    is_array_of_one: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveRequest(Record):
    """Asks an agent for archives of one step."""

    cluster: str
    job: str
    step: str
    content: Content
    indexes: tuple[int, ...]
    numbers: tuple[int, ...]
    sizes: tuple[int, ...]
    reader: str = ""
    """The task for which an agent asks or whose output it sends, or the name of results that it keeps."""

    @classmethod
    def of(cls, cluster: str, sources: Sequence[Source], reader: str = "") -> ArchiveRequest:
        first = sources[0].archive
        return cls(
            cluster=cluster,
            job=first.job,
            step=first.step,
            content=first.content,
            indexes=tuple(each.archive.task_index for each in sources),
            numbers=tuple(each.archive.number for each in sources),
            sizes=tuple(each.size for each in sources),
            reader=reader,
        )

    def archives(self) -> list[tuple[Archive, int]]:
        """Return each with its size."""
        return [
            (Archive(self.job, self.step, index, number, self.content), size)
            for index, number, size in zip(self.indexes, self.numbers, self.sizes, strict=True)
        ]

    def problem(self) -> str | None:
        if not all(map(NAME.fullmatch, (self.cluster, self.job, self.step, self.reader or "-"))):
            return "cluster, job, step and reader must be names"
        if not len(self.indexes) == len(self.numbers) == len(self.sizes) <= BATCH_ARCHIVES_MAX:
            return f"expected as many indexes as numbers and sizes, and at most {BATCH_ARCHIVES_MAX}"
        pairs = zip(self.indexes, self.numbers, strict=True)
        if not all(0 <= index < COUNT_MAX and 1 <= number < ATTEMPT_NUMBERS for index, number in pairs):
            return f"indexes are below {COUNT_MAX}, and attempts are numbered from 1 to {ATTEMPT_NUMBERS - 1}"
        return None


def outputs(job: str, attempts: Iterable[Attempt]) -> list[Source]:
    """Return the output of each task's newest successful attempt. ``attempts``: by index and number."""
    newest = {each.index: each for each in attempts if each.outcome is Outcome.SUCCEEDED}
    return [_source(job, each, Content.OUTPUT) for each in newest.values() if each.output_bytes]


def failed_outputs(job: str, attempts: Iterable[Attempt]) -> list[Source]:
    """Return what each task last left without succeeding, unless it has succeeded since. It is no input."""
    newest = {each.index: each for each in attempts if each.output_bytes or each.outcome is Outcome.SUCCEEDED}
    return [_source(job, it, Content.OUTPUT) for it in newest.values() if it.outcome is not Outcome.SUCCEEDED]


def checkpoints(job: str, attempts: Iterable[Attempt]) -> list[Source]:
    """Return each task's newest checkpoint. ``attempts``: by index and number."""
    newest = {each.index: each for each in attempts if each.checkpoint_bytes}
    return [_source(job, each, Content.CHECKPOINT) for each in newest.values()]


def _source(job: str, attempt: Attempt, content: Content) -> Source:
    archive = Archive(job, attempt.step, attempt.index, attempt.number, content)
    copy = attempt.output_copy if content is Content.OUTPUT else ""
    return Source(archive, attempt.instance, content.size_in(attempt), copy)


def without_failed(sources: Iterable[Source], progress: StepProgress) -> list[Source]:
    """Leave out the tasks that succeeded once, but failed or were skipped when they were decided again.

    One that is being computed again stays: a task that needs it must not start with a part of its inputs.
    """
    failed = unpacked(progress.failed) | unpacked(progress.skipped) | unpacked(progress.cancelled)
    return [each for each in sources if not failed >> each.archive.task_index & 1]


def is_obsolete(archive: Archive, attempts: Sequence[Attempt]) -> bool:
    """Say whether an archive can never count again, by the ended attempts of its task."""
    if all(each.number != archive.number for each in attempts):
        return False  # its outcome is not recorded yet
    kinds = (outputs, failed_outputs) if archive.content is Content.OUTPUT else (checkpoints,)
    return all(each.archive != archive for kind in kinds for each in kind(archive.job, attempts))


def is_needed(request: ArchiveRequest, reader: Attempt, step: Step) -> bool:
    """Say whether an attempt of ``step`` needs all that is requested."""
    is_own_index = set(request.indexes) <= {reader.index}
    if request.content is Content.CHECKPOINT:
        return request.step == step.name and is_own_index
    return any(it.step == request.step and not it.job and (is_own_index or not it.each) for it in step.after)


def is_kept_by(instance: str, request: ArchiveRequest, results: Bundle, of_step: Sequence[Source]) -> bool:
    """Say whether an instance keeps all that it requests. ``of_step``: its outputs, by index."""

    def is_among_them(archive: Archive) -> bool:
        at = bisect_left(of_step, archive.task_index, key=lambda each: each.archive.task_index)
        return any(
            (it.archive, it.instance, it.copy) == (archive, *results.saved_on) for it in of_step[at : at + 1]
        )

    return instance in results.homes and all(is_among_them(archive) for archive, _ in request.archives())


def is_output_of(request: ArchiveRequest, attempt: Attempt) -> bool:
    own = Archive(request.job, attempt.step, attempt.index, attempt.number, Content.OUTPUT)
    return [archive for archive, _size in request.archives()] == [own]


def place_of(archive: Archive, count: int, *, has_failed: bool = False) -> str:
    """Return the directory of an output, as a fetch names it. ``count``: of its step's tasks."""
    top = f"{archive.step}{FAILED}{archive.number}" if has_failed else archive.step
    return top if count == 1 else f"{top}/{archive.task_index}"


def is_array_of_one(step: Step) -> bool:
    """Say whether a step's only output is laid out as an array's: tomorrow it may have more values."""
    return step.count == 1 and step.value(0) is not None


def batches(sources: Iterable[Source]) -> list[tuple[Source, ...]]:
    """Group sources into what one request can ask for."""
    groups: dict[tuple[str, str, Content], list[Source]] = {}
    for each in sources:
        groups.setdefault((each.instance, each.archive.step, each.archive.content), []).append(each)
    return [
        tuple(group[start : start + BATCH_ARCHIVES_MAX])
        for group in groups.values()
        for start in range(0, len(group), BATCH_ARCHIVES_MAX)
    ]
