"""A script's ``#SBATCH`` lines as keys of a job file, and the variables that it expects of Slurm. PURE."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from api.files.json_text import InputInvalid
from api.files.shape import Unfit, said
from cluster.batch.submission import NAME_CHARACTERS_MAX
from cluster.syntax import numbers
from cluster.syntax.index_sets import COUNT_MAX
from synod.jobs import step, values
from synod.jobs.script import without_comment
from synod.jobs.values import Fields
from synod.jobs.words import shell_words

CPU_UNITS_A_CORE = 1_024
WARNINGS_MAX = 20
_SHORT = {
    "-a": "--array",
    "-t": "--time",
    "-c": "--cpus-per-task",
    "-G": "--gpus",
    "-J": "--job-name",
    "-n": "--ntasks",
    "-N": "--nodes",
}
_FOREIGN = re.compile(r"#(?:PBS|BSUB|\$)(?=\s+-)")
_TIME = re.compile(r"(?:([0-9]{1,9})-)?([0-9]{1,9}(?::[0-9]{1,9}){0,2})")
_MEMORY = re.compile(r"([0-9]{1,12})(?:([KMGT])B?)?", re.IGNORECASE)
_GPUS = re.compile(r"(?:([\w.+-]+):)?([0-9]{1,4})")
_JOB_NUMBER = "$((1000000 + 0x${SYNOD_JOB##*-} % 1000000000))"
"""Slurm's ids are numbers, and programs take their last four digits. Synod's end in hexadecimal digits."""


class Option(NamedTuple):
    value: str
    line: int


class Directives(NamedTuple):
    keys: dict[str, tuple[Any, str, int]]
    """By key of a job file: its value, the option that gave it, and the line."""
    tasks: int | None = None
    """How many processes the script asks room for, if it says. It is started once, as in Slurm."""


def has_directives(text: str) -> bool:
    return re.search(r"^[ \t]*#SBATCH\s", text, re.MULTILINE) is not None


def read_directives(text: str, source: str, warn: Callable[[str], object]) -> Directives:
    """Raises ``InputInvalid``."""
    options: dict[str, Option] = {}
    ignored: list[str] = []
    for line, name, value in _options(text, source, ignored):
        if name in _READERS:
            options[name] = Option(value, line)  # the last one counts, as in Slurm
        else:
            ignored.append(f"{line}: #SBATCH {name[:60]} is ignored")
    keys: dict[str, tuple[Any, str, int]] = {}
    for name, read in _READERS.items():
        if (option := options.get(name)) is None:
            continue
        try:
            given = read(option.value)
        except Unfit as error:
            raise InputInvalid(f"{source}:{option.line}: {name}: {error}, got {said(option.value)}") from None
        if note := given.pop("", None):
            ignored.append(f"{option.line}: #SBATCH {name}: {note}")
        keys |= {key: (value, name, option.line) for key, value in given.items()}
    for note in ignored[:WARNINGS_MAX]:
        warn(f"{source}:{note}")
    return _for_all_tasks(keys)


def _for_all_tasks(keys: dict[str, tuple[Any, str, int]]) -> Directives:
    """Multiply what is asked for each of Slurm's tasks by their number on one node."""
    nodes = keys.pop("nodes", (1,))[0]
    per_node, total = keys.pop("tasks_per_node", None), keys.pop("tasks", None)
    asked = (-(-total[0] // nodes), *total[1:]) if total else per_node
    if not asked:
        return Directives(keys)
    tasks = asked[0]
    cpu, option, line = keys.get("cpu", (CPU_UNITS_A_CORE, *asked[1:]))
    if tasks > 1:
        keys["cpu"] = (cpu * tasks, option, line)
    if "gpus" in keys and keys["gpus"][1] == "--gpus-per-task":
        keys["gpus"] = (keys["gpus"][0] * tasks, *keys["gpus"][1:])
    return Directives(keys, tasks)


def _options(text: str, source: str, ignored: list[str]) -> Iterator[tuple[int, str, str]]:
    """Yield the line, the long name and the value of each option."""
    is_header = True
    for number, written in enumerate(text.split("\n"), 1):
        line = written.strip()
        is_header = is_header and line[:1] in ("", "#")
        if is_header and (foreign := _FOREIGN.match(line)):
            ignored.append(f"{number}: {foreign[0]} lines are ignored: write them as #SYNOD lines")
        if not re.match(r"#SBATCH\s", line):
            continue
        if not (is_header and written.startswith("#")):
            when = "if it is indented" if is_header else "after the first command"
            ignored.append(f"{number}: #SBATCH is ignored {when}, as in Slurm")
            continue
        try:
            words = shell_words(without_comment(line.removeprefix("#SBATCH"), needs_space=False))[::-1]
        except ValueError as error:
            raise InputInvalid(f"{source}:{number}: {str(error).lower()}") from None
        while words:
            word = words.pop()
            is_short = re.match("-[^-]", word)
            name, _, value = (word[:2], "", word[2:]) if is_short else word.partition("=")
            if not value and words and not words[-1].startswith("-"):
                value = words.pop()
            yield number, _SHORT.get(name, name), value


def _array(value: str) -> dict[str, Any]:
    written, percent, most = value.partition("%")
    try:
        numbers.count(written)
    except ValueError:
        raise Unfit("expected numbers and rising ranges such as 1-9:2,20") from None
    return {"values": written} | ({"parallel": most} if percent else {})


def _time(value: str) -> dict[str, Any]:
    if value.lower() in ("unlimited", "infinite", "-1"):
        return {}
    if not (match := _TIME.fullmatch(value)):
        raise Unfit("expected minutes, minutes:seconds, hours:minutes:seconds or days-hours:minutes")
    parts = [int(part) for part in match[2].split(":")]
    units = (3_600, 60, 1) if match[1] or len(parts) == 3 else (60, 1)
    seconds = int(match[1] or 0) * 86_400 + sum(part * unit for part, unit in zip(parts, units, strict=False))
    return {"timeout": -(-seconds // 60) * 60} if seconds else {}  # Slurm counts whole minutes


def _memory(value: str) -> dict[str, Any]:
    if not (match := _MEMORY.fullmatch(value)):
        raise Unfit("expected a size such as 500M or 4G")
    kib = int(match[1]) << 10 * "KMGT".index((match[2] or "M").upper())
    return {"memory": -(-kib // 1_024)} if kib else {"": "0 reserves no machine's whole memory here"}


def _cpus(value: str) -> dict[str, Any]:
    if not re.fullmatch("[0-9]{1,5}", value):
        raise Unfit("expected a number of cores")
    return {"cpu": int(value) * CPU_UNITS_A_CORE}


def _gpus(value: str) -> dict[str, Any]:
    if not (match := _GPUS.fullmatch(value)):
        raise Unfit("expected a number of GPUs")
    return {"gpus": int(match[2])} | ({"": f"the type {match[1][:60]} is ignored"} if match[1] else {})


def _gres(value: str) -> dict[str, Any]:
    """Read a list of ``NAME[:TYPE][:COUNT]``."""
    count, notes = 0, []
    for item in value.split(","):
        name, _, rest = item.removeprefix("gres/").removeprefix("gres:").partition(":")
        if name != "gpu":
            notes.append(f"{said(name)} is ignored")
            continue
        given = _gpus(rest if _GPUS.fullmatch(rest) else f"{rest}:1".removeprefix(":"))
        count += given["gpus"]
        notes += [given[""]] if "" in given else []
    return ({"gpus": count} if count else {}) | {"": "; ".join(notes[:WARNINGS_MAX])}


def _number(key: str, value: str) -> dict[str, Any]:
    if not re.fullmatch("0*[1-9][0-9]{0,4}", value):
        raise Unfit("expected a number from 1 to 99999")
    return {key: int(value)}


def _nodes(value: str) -> dict[str, Any]:
    """Read a number, or the least and the most."""
    given = _number("nodes", value.partition("-")[0])
    return given | (
        {"": "the script gets one node's share; see gang in the manual"} if given["nodes"] > 1 else {}
    )


def _name(value: str) -> dict[str, Any]:
    return {"name": re.sub("[^A-Za-z0-9_-]", "_", value)[:NAME_CHARACTERS_MAX]}


_READERS: dict[str, Callable[[str], dict[str, Any]]] = {
    "--array": _array,
    "--time": _time,
    "--nodes": _nodes,
    "--ntasks": partial(_number, "tasks"),
    "--ntasks-per-node": partial(_number, "tasks_per_node"),
    "--cpus-per-task": _cpus,
    "--mem-per-cpu": _memory,
    "--mem": _memory,
    **dict.fromkeys(("--gpus", "--gpus-per-node", "--gpus-per-task"), _gpus),
    "--gres": _gres,
    "--job-name": _name,
}
"""Each returns keys with their values, and under "" a warning. They are read in this order."""


def multiply_memory(task: Fields) -> None:
    """Apply ``--mem-per-cpu``, once it is known how many cores a task gets. Raises ``Unfit``."""
    if task.place("memory") == "--mem-per-cpu":
        task.set("memory", str(task.get("memory", values.mib, 0) * _cores(task)), "--mem-per-cpu")


def _cores(task: Fields) -> int:
    return -(-task.get("cpu", values.cpu, CPU_UNITS_A_CORE) // CPU_UNITS_A_CORE)


def exports(task: Fields, name: str, directory: str, tasks: int | None) -> str:
    """Return shell commands that set Slurm's variables. ``tasks``: of ``Directives``. Raises ``Unfit``."""
    cores = _cores(task)
    known = {
        "JOB_NAME": name,
        "CPUS_PER_TASK": max(cores // (tasks or 1), 1),
        "CPUS_ON_NODE": cores,
        **dict.fromkeys(("PROCID", "LOCALID", "NODEID"), 0),
    }
    # Programs take this one to mean that Slurm starts their processes, and then start none themselves.
    known |= {"NTASKS": tasks} if tasks else {}
    known |= {"MEM_PER_NODE": memory} if (memory := task.get("memory", values.mib, 0)) else {}
    count, array = step.array_of(task)
    late = {"JOB_ID": _JOB_NUMBER, "RESTART_COUNT": "$((SYNOD_ATTEMPT - 1))"}
    if array or "count" in task:
        known["ARRAY_TASK_COUNT"] = count
        # A scheduler that knows no values must not run every task without one.
        value = "${SYNOD_TASK_VALUE?}" if array else "$SYNOD_TASK_INDEX"
        # In Slurm each task of an array has an id of its own, which scripts put into the names of files.
        late |= {
            "ARRAY_JOB_ID": _JOB_NUMBER,
            "ARRAY_TASK_ID": value,
            "JOB_ID": f"$(({_JOB_NUMBER} * {COUNT_MAX} + SYNOD_TASK_INDEX))",
        }
    if "numbers" in array:
        parts = numbers.ranges(array["numbers"])
        least, most = min(part[0] for part in parts), max(part[-1] for part in parts)
        known |= {"ARRAY_TASK_MIN": least, "ARRAY_TASK_MAX": most, "ARRAY_TASK_STEP": parts[0].step}
    words = [f"SLURM_{key}={shlex.quote(str(value))}" for key, value in known.items()]
    words += [f'SLURM_{key}="{value}"' for key, value in late.items()]
    words.append('SLURM_SUBMIT_DIR="${SYNOD_FILES:-$SLURM_SUBMIT_DIR}"')
    return f"SLURM_SUBMIT_DIR={shlex.quote(directory)}; export {' '.join(words)}; "
