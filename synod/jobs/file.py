"""Reads a job from a file: YAML, JSON or a script. PURE."""

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import field, replace
from functools import partial
from graphlib import CycleError
from typing import Any

from cluster.batch.submission import NAME_CHARACTERS_MAX, Submission, SubmittedStep
from cluster.records.jobs import DEPENDENCIES_MAX, KEEP_S_DEFAULT, STEPS_MAX
from journal.util.lazy import dataclass
from journal.util.text import printable
from synod.files.json_text import InputInvalid
from synod.files.read import lines_of, read, text_of
from synod.files.shape import Unfit, as_map, flag, join, said
from synod.jobs import definition, sbatch, slurm, srun, step, values
from synod.jobs.launch import Script
from synod.jobs.script import is_script, read_script
from synod.jobs.surprises import require_exports, single_values, surprises
from synod.jobs.values import Fields

KEYS = ("name", "team", "priority", "keep", "stop_after_failures", "files")
CYCLE_SHOWN = 12


@dataclass(frozen=True, slots=True, kw_only=True)
class Given:
    """What the command line adds to a file, or has in its place."""

    arguments: tuple[str, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    sizes: Mapping[str, str] = field(default_factory=dict)
    """Keys of the only step, each from the option of its name."""
    name: str | None = None
    directory: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)
    """The caller's working directory and environment."""
    read: Callable[[str], str] = lambda _path: ""
    """Returns the text of a file that may be code; "" for any other path."""
    needs_directory: bool = False
    """Whether the files could not be sent, so that a process must not start without their directory."""


NOTHING = Given()


def read_job(
    data: bytes, source: str, path: str, given: Given = NOTHING, warn: Callable[[str], object] = str
) -> Submission:
    """Return the job of a file. Raises ``InputInvalid``, which begins with ``source`` and the line.

    ``path`` is absolute. Its name is the job's default one, and its directory is where processes start.
    """
    if re.search("[\ud800-\udfff]", path):
        raise InputInvalid(f"{source}: its path is not valid UTF-8")
    directory, file_name = posixpath.split(path)
    text = text_of(data, source)
    stem = re.sub("[^A-Za-z0-9_-]", "_", posixpath.splitext(file_name)[0])[:NAME_CHARACTERS_MAX] or "job"
    if is_script(text, file_name):
        script, own, lines = read_script(text, source, file_name)
        with _placed(source, lines):
            fields = Fields(own, "", (*KEYS, *step.KEYS), step.ELSEWHERE)
            fields.refuse(("after", "after_each", "when"), "a script is a job of one step: use a job file")
        directives = slurm.read_directives(script.text, source, fields, warn)
        srun.check_calls(script, source, directives.tasks or 1)
        with _placed(source, {**lines, **directives.lines}):
            slurm.apply(directives, fields, directory, given.directory, given.variables)
            place = partial(_place, source, lines)
            submission = _of_script(script, fields, given, stem, directory, place, source, directives)
            says_what_it_gets = "--export" in directives.lines
            if _is_of_slurm(script) and not says_what_it_gets:
                places = [*dict.fromkeys((given.directory or directory, directory))]
                require_exports(script, source, fields, given.variables, places, given.read)
            for note in surprises(script, fields, directory, () if says_what_it_gets else given.variables):
                warn(f"{source}: {note}")
            return submission
    if given.arguments:
        raise InputInvalid(f"{source}: only a script takes arguments; pass values to a job file with --env")
    lines = lines_of(data, source)
    documents = read(data, source)
    if len(documents) != 1:
        raise InputInvalid(f"{source}: expected one job, got {len(documents)} documents")
    with _placed(source, lines):
        submission = _of_document(documents[0], given, stem, directory, partial(_place, source, lines))
    for note in single_values(submission):
        warn(note)
    return submission


def _is_of_slurm(script: Script) -> bool:
    return sbatch.has_directives(script.text) or srun.is_called(script)


def _of_script(
    script: Script,
    fields: Fields,
    given: Given,
    stem: str,
    directory: str,
    place: partial[str],
    source: str,
    directives: slurm.Directives,
) -> Submission:
    wanted, patterns = _files(fields, place)
    if wanted is not None:
        fields.set("files", wanted, fields.place("files"))
    is_of_slurm = _is_of_slurm(script)
    if is_of_slurm:
        slurm.start_at_caller(fields, directory, given.directory, has_files=bool(wanted))
    _apply(given, [fields])
    slurm.multiply_memory(fields)
    submission = replace(_submission(fields, given, stem, []), patterns=patterns)
    script = replace(script, arguments=tuple(definition.arguments([*given.arguments], "arguments")))
    if is_of_slurm:
        submitted_in = slurm.submit_directory(fields, directory, given.directory)
        exports = slurm.exports(fields, submission.name, directory, submitted_in, directives.tasks)
        script = slurm.with_commands(replace(script, prelude=exports), fields, directives.streams)
    only = step.read_step("main", fields, (), directory, script)
    return replace(
        submission,
        steps=(replace(only, place=source),),
        after_jobs=directives.after_jobs,
        singleton=directives.singleton or None,
    )


def _apply(given: Given, tasks: Sequence[Fields]) -> None:
    for task in tasks if given.needs_directory else ():
        if definition.starts_beside_file(task) and "files" not in task and "working_directory" not in task:
            task.set("working_directory", ".", task.where)
    for key, value in given.sizes.items():
        if len(tasks) > 1:
            raise Unfit(f"--{key}: it is for a job of one step, and this has {len(tasks)}")
        tasks[0].set(key, value, f"--{key}")
    added = definition.variables(dict(given.environment), "--env")
    for task in tasks if added else ():
        task.set(
            "environment",
            task.get("environment", definition.variables, {}) | added,
            task.place("environment"),
        )


def _of_document(document: Any, changes: Given, stem: str, directory: str, place: partial[str]) -> Submission:
    if not isinstance(document, dict):
        raise Unfit(f"expected a mapping with tasks, or a script that begins with #!, got {said(document)}")
    fields = Fields(document, "", (*KEYS, "tasks"), step.ELSEWHERE)
    given, where = fields.get("tasks", as_map, {}), fields.place("tasks") or "tasks"
    if not 1 <= len(given) <= STEPS_MAX:
        raise Unfit(
            f"{where}: expected 1 to {STEPS_MAX} tasks, got {len(given)}; count makes an array of one"
        )
    tasks: dict[str, Fields] = {}
    for written, task in given.items():
        if (name := values.name(written, join(where, written))) in tasks:
            raise Unfit(f"{join(where, written)}: it appears twice")
        tasks[name] = Fields(task, join(where, written), step.KEYS, step.ELSEWHERE)
    _apply(changes, [*tasks.values()])
    wanted, patterns = _files(fields, place)
    steps = [
        replace(step.read_step(name, task, tasks, directory, None, files=wanted), place=place(task.where))
        for name, task in tasks.items()
    ]
    submission = replace(_submission(fields, changes, stem, steps), patterns=patterns)
    _check_graph(submission, tasks, where)
    for task in tasks.values():
        if task.get("priority", step.read_priority, submission.priority) < submission.priority:
            raise Unfit(f"{task.place('priority')}: expected at least the job's, {submission.priority}")
    return submission


def _files(fields: Fields, place: partial[str]) -> tuple[bool | None, dict[str, str]]:
    """Return whether a job asks for files, if it says, and what it names, by place."""

    def read(value: Any, where: str) -> tuple[bool, dict[str, str]]:
        with suppress(Unfit):
            return flag(value, where), {}
        named = values.several(value, where)
        patterns = {place(at): values.string(item, at) for at, item in named}
        for (at, _), pattern in zip(named, patterns.values(), strict=True):
            if pattern.startswith("!"):
                raise Unfit(f"{at}: a list cannot leave files out: give files: true, and a .synodignore")
            if not pattern or pattern.startswith(("/", "~")) or ".." in pattern.split("/"):
                raise Unfit(
                    f"{at}: expected a path inside the directory of the job's file, got {said(pattern)}"
                )
        return bool(patterns), patterns

    return fields.get("files", read, (None, {}))


def _submission(fields: Fields, given: Given, stem: str, steps: list[SubmittedStep]) -> Submission:
    name = fields.get("name", partial(values.name, most=NAME_CHARACTERS_MAX), stem)
    return Submission(
        name=name if given.name is None else given.name,
        **fields.read(stop_after_failures=step.read_failures),
        team=fields.get("team", values.name, ""),
        priority=fields.get("priority", step.read_priority, 0),
        keep_s=fields.get("keep", values.retention, KEEP_S_DEFAULT),
        steps=tuple(steps),
    )


def _check_graph(submission: Submission, tasks: Mapping[str, Fields], where: str) -> None:
    job = submission.job()
    if (total := sum(len(each.after) for each in job.steps)) > DEPENDENCIES_MAX:
        raise Unfit(f"{where}: expected at most {DEPENDENCIES_MAX} dependencies, got {total}")
    counts = {each.name: each.count for each in job.steps}
    for name, task in tasks.items():
        for place, other in step.named(task, "after_each"):
            if counts[other] != counts[name]:
                raise Unfit(f"{place}: {other} has count {counts[other]}, but {name} has {counts[name]}")
    try:
        job.ordered_steps()
    except CycleError as error:
        cycle = error.args[1][::-1]
        task = tasks[cycle[0]]
        edges = (*step.named(task, "after"), *step.named(task, "after_each"))
        place = next(place for place, other in edges if other == cycle[1])
        shown = cycle if len(cycle) <= CYCLE_SHOWN else [*cycle[: CYCLE_SHOWN - 2], "…", cycle[-1]]
        raise Unfit(f"{place}: the tasks form a cycle: {' after '.join(shown)}") from None


@contextmanager
def _placed(source: str, lines: Mapping[str, int]) -> Iterator[None]:
    try:
        yield
    except Unfit as error:
        raise InputInvalid(printable(_place(source, lines, str(error)))) from None


def _place(source: str, lines: Mapping[str, int], message: str) -> str:
    """Put file and line before a message that begins with a place. What an alias brought in has its line."""
    if message.startswith("--") and message.partition(":")[0] not in lines:  # of the command line
        return message
    ends = [found.start() for found in re.finditer(r"[.:\[]|$", message[:1_000])]
    known = next((message[:end] for end in reversed(ends) if message[:end] in lines), None)
    if known is None:  # such as `volumes.data` of a script, which has only `volumes.data.path`
        start = message.partition(": ")[0]
        known = next((where for where in lines if where.startswith((f"{start}.", f"{start}["))), "")
    return f"{source}:{lines.get(known, 1)}: {message}"
