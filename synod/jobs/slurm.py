"""A script's ``#SBATCH`` lines as keys of a job file, and the variables that it expects of Slurm. PURE."""

import posixpath
import re
import shlex
from collections.abc import Callable, Container, Mapping
from functools import partial
from typing import Any, NamedTuple

from cluster.batch.submission import NAME_CHARACTERS_MAX, SLURM_ID_FIRST, SLURM_IDS
from cluster.kinds import NAME
from cluster.records.jobs import Awaited, Dependency
from cluster.syntax import numbers
from cluster.syntax.index_sets import COUNT_MAX
from synod.files.json_text import InputInvalid
from synod.files.shape import Unfit, said
from synod.jobs import definition, sbatch, srun, step, values
from synod.jobs.launch import Script
from synod.jobs.sbatch import Option, read_options
from synod.jobs.srun import Streams
from synod.jobs.values import Fields

CPU_UNITS_A_CORE = 1_024
_AWAITED = {"afterok": None, "afterany": Awaited.END, "afternotok": Awaited.FAILURE, "after": Awaited.START}
_ONE_MACHINE = "a script runs on one machine: for several, use #SYNOD count= and gang"
_TIME = re.compile(r"(?:([0-9]{1,9})-)?([0-9]{1,9}(?::[0-9]{1,9}){0,2})")
_MEMORY = re.compile(r"([0-9]{1,12})(?:([KMGT])B?)?", re.IGNORECASE)
_GPUS = re.compile(r"(?:([\w.+-]+):)?([0-9]{1,4})")
_JOB_NUMBER = f"$(({SLURM_ID_FIRST} + 0x${{SYNOD_JOB##*-}} % {SLURM_IDS}))"
"""``cluster.batch.jobs.slurm_id``, for the shell."""

Keys = dict[str, tuple[Any, str, int]]
"""By key: its value, the option that gave it, and the line."""


class Directives(NamedTuple):
    keys: Keys
    """Those of a job file."""
    tasks: int | None
    """How many processes the script asks room for, if it says. It is started once, as in Slurm."""
    environment: Mapping[str, str | None]
    """None: the value that the caller has, if any."""
    streams: Streams
    after_jobs: tuple[Dependency, ...]
    singleton: bool
    lines: Mapping[str, int]
    """By option."""


def read_directives(
    text: str, source: str, own_keys: Container[str], warn: Callable[[str], object]
) -> Directives:
    """Read a script's ``#SBATCH`` lines. ``own_keys``: of its ``#SYNOD`` lines. Raises ``InputInvalid``."""
    options, keys = read_options(text, source, _READERS, own_keys, warn), Keys()
    for name, (value, line) in options.items():
        try:
            given = _READERS[name](value)
        except Unfit as error:
            raise InputInvalid(f"{source}:{line}: {name}: {error}, got {said(value)}") from None
        if (needs := given.pop("needs", None)) and needs[0] not in own_keys:
            raise InputInvalid(f"{source}:{line}: {name}: {needs[1]}: add a line #SYNOD {needs[0]}=")
        for key, item in given.items():
            if key in keys and (keys[key][0] != item or key == "memory"):
                raise InputInvalid(f"{source}:{line}: {name}: it contradicts {keys[key][1]}")
            keys[key] = item, name, line

    def take(key: str, default: Any) -> Any:
        return keys.pop(key, (default,))[0]

    tasks, singleton = _for_all_tasks(keys, options, source), take("singleton", False)
    if singleton and "values" in keys:  # in Slurm each task of an array is a job of the same name
        keys["parallel"] = 1, *keys["values"][1:]
    streams = Streams(*(take(field, "") for field in Streams._fields))
    lines = {name: option.line for name, option in options.items()}
    return Directives(keys, tasks, take("environment", {}), streams, take("after_jobs", ()), singleton, lines)


def _for_all_tasks(keys: Keys, options: Mapping[str, Option], source: str) -> int | None:
    """Multiply what is asked for each of Slurm's tasks by their number, and return that."""
    per_node, total = keys.pop("tasks_per_node", None), keys.pop("tasks", None)
    if total and per_node and total[0] > per_node[0]:
        raise InputInvalid(f"{source}:{per_node[2]}: --ntasks-per-node: it is below --ntasks; {_ONE_MACHINE}")
    if not (asked := total or per_node):
        return None
    tasks: int = asked[0]
    cpu, option, line = keys.get("cpu", (CPU_UNITS_A_CORE, *asked[1:]))
    if tasks > 1:
        keys["cpu"] = (cpu * tasks, option, line)
    if "--gpus-per-task" in options:
        keys["gpus"] = (keys["gpus"][0] * tasks, *keys["gpus"][1:])
    return tasks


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
    return {"memory": -(-kib // 1_024)} if kib else {"needs": ("memory", "0 is not supported")}


def _cpus(value: str) -> dict[str, Any]:
    if not re.fullmatch("[0-9]{1,5}", value):
        raise Unfit("expected a number of cores")
    return {"cpu": int(value) * CPU_UNITS_A_CORE}


def _gpus(value: str) -> dict[str, Any]:
    if not (match := _GPUS.fullmatch(value)):
        raise Unfit("expected a number of GPUs")
    needs = {"needs": ("constraints", f"the type {match[1][:60]} is not supported")} if match[1] else {}
    return {"gpus": int(match[2])} | needs


def _gres(value: str) -> dict[str, Any]:
    """Read a list of ``NAME[:TYPE][:COUNT]``."""
    keys: dict[str, Any] = {}
    for item in value.split(",") if value.lower() != "none" else ():
        name, _, rest = item.removeprefix("gres/").removeprefix("gres:").partition(":")
        if name != "gpu":
            raise Unfit("only gpu is supported")
        given = _gpus(rest if _GPUS.fullmatch(rest) else f"{rest}:1".removeprefix(":"))
        keys |= given | {"gpus": keys.get("gpus", 0) + given["gpus"]}
    return keys


def _number(key: str, value: str) -> dict[str, Any]:
    if not re.fullmatch("0*[1-9][0-9]{0,4}", value):
        raise Unfit("expected a number from 1 to 99999")
    return {key: int(value)}


def _nodes(value: str) -> dict[str, Any]:
    """Read a number, or the least and the most."""
    if _number("nodes", value.partition("-")[0])["nodes"] > 1:
        raise Unfit(f"{_ONE_MACHINE}; expected 1")
    return {}


def _dependency(value: str) -> dict[str, Any]:
    """Read a list of ``TYPE:JOB[:JOB…]`` and ``singleton``, all of which must be met."""
    if "?" in value:
        raise Unfit("alternatives with ? are not supported")
    items, awaited = value.split(","), list[Dependency]()
    for kind, *jobs in (item.split(":") for item in items if item != "singleton"):
        if kind not in _AWAITED or not jobs:
            raise Unfit("expected afterok:JOB, afterany:JOB, afternotok:JOB, after:JOB or singleton")
        if any("+" in job for job in jobs):
            raise Unfit("a delay with + is not supported")
        if any(re.fullmatch("[0-9]+_[0-9*]+", job) for job in jobs):
            raise Unfit("a single task of an array is not supported")
        if not all(map(NAME.fullmatch, jobs)):
            raise Unfit("expected the id or name of a job; variables are not expanded in #SBATCH lines")
        awaited += (Dependency(step="", job=job, awaits=_AWAITED[kind]) for job in jobs)
    return {"after_jobs": tuple(awaited), "singleton": "singleton" in items}


def _export(value: str) -> dict[str, Any]:
    if value.upper() in ("NONE", "NIL"):
        return {}
    pairs = [item.partition("=") for item in value.split(",")]
    if not all(name and (equals or name.upper() not in ("ALL", "NONE", "NIL")) for name, equals, _ in pairs):
        raise Unfit(
            "a job does not inherit your environment: expected NONE, or a list of NAME and NAME=value"
        )
    return {"environment": {name: text if equals else None for name, equals, text in pairs}}


def _open_mode(value: str) -> dict[str, Any]:
    if value not in ("append", "truncate"):
        raise Unfit("expected append or truncate")
    return {"open_mode": value}


def _chdir(value: str) -> dict[str, Any]:
    if not value:
        raise Unfit("expected a directory")
    return {"working_directory": value}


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
    "--dependency": _dependency,
    "--export": _export,
    "--chdir": _chdir,
    "--input": lambda value: {"input": srun.file_pattern(value)},
    "--output": lambda value: {"output": srun.file_pattern(value)},
    "--error": lambda value: {"error": srun.file_pattern(value)},
    "--open-mode": _open_mode,
}
"""Each returns keys with their values, and under ``needs`` a ``#SYNOD`` key that it requires, and why."""


def apply(
    directives: Directives, task: Fields, directory: str, caller: str, variables: Mapping[str, str]
) -> None:
    """Set the keys that a script's ``#SYNOD`` lines leave open. ``caller``: where it is submitted."""
    for key, (value, option, _) in directives.keys.items():
        if key == "working_directory" and not posixpath.isabs(value):
            value = posixpath.relpath(posixpath.join(caller or directory, value), directory)
        if key not in task and not (key == "values" and "count" in task):
            task.set(key, str(value), option)
    if directives.environment:
        own = task.get("environment", definition.variables, {})
        asked = {
            name: variables.get(name) if it is None else it for name, it in directives.environment.items()
        }
        exported = {name: value for name, value in asked.items() if value is not None}
        task.set("environment", exported | own, "--export")


def replacement_of(option: str) -> str:
    """Return what to write in place of an option on sbatch's command line; "" if it has no such option."""
    return sbatch.replacement_of(option, _READERS)


def start_at_caller(task: Fields, directory: str, caller: str, *, has_files: bool) -> None:
    """Start a script where it is submitted, as Slurm does, unless it names a place. Raises ``Unfit``."""
    if caller in ("", directory) or "working_directory" in task:
        return
    path = posixpath.relpath(caller, directory)
    if has_files and _leads_out(path):
        raise Unfit(
            f"{task.place('files')}: Slurm would start the script in {caller}, but its files are those in"
            f" {directory}: submit it from there, or add a line #SYNOD working_directory=."
        )
    if has_files or definition.starts_beside_file(task):
        task.set("working_directory", path, task.where)


def submit_directory(task: Fields, directory: str, caller: str) -> str:
    """Return the caller's directory, unless the script starts elsewhere for a reason that Slurm lacks."""
    start = posixpath.normpath(posixpath.join(directory, task.get("working_directory", values.string, "")))
    is_by_chdir = task.place("working_directory") == "--chdir" and not definition.has_own_root(task)
    return caller if caller and (start == caller or is_by_chdir) else directory


def _leads_out(path: str) -> bool:
    return path.partition("/")[0] == ".."


def multiply_memory(task: Fields) -> None:
    """Apply ``--mem-per-cpu``, once it is known how many cores a task gets. Raises ``Unfit``."""
    if task.place("memory") == "--mem-per-cpu":
        task.set("memory", str(task.get("memory", values.mib, 0) * _cores(task)), "--mem-per-cpu")


def _cores(task: Fields) -> int:
    return -(-task.get("cpu", values.cpu, CPU_UNITS_A_CORE) // CPU_UNITS_A_CORE)


def exports(task: Fields, name: str, directory: str, submitted_in: str, tasks: int | None) -> str:
    """Return shell commands that set Slurm's variables. ``tasks``: of ``Directives``. Raises ``Unfit``."""
    cores = _cores(task)
    known = {
        "JOB_NAME": name,
        "CPUS_PER_TASK": max(cores // (tasks or 1), 1),
        "CPUS_ON_NODE": cores,
        **dict.fromkeys(("PROCID", "LOCALID", "NODEID"), 0),
        **dict.fromkeys(("NNODES", "JOB_NUM_NODES"), 1),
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
    if _leads_out(path := posixpath.relpath(submitted_in, directory)):
        words.append(f"SLURM_SUBMIT_DIR={shlex.quote(submitted_in)}")
    else:
        below = "" if path == "." else shlex.quote(f"/{path}")
        words.append('SLURM_SUBMIT_DIR="${SYNOD_FILES:-$SLURM_SUBMIT_DIR}"' + below)
    return f"SLURM_SUBMIT_DIR={shlex.quote(directory)}; export {' '.join(words)}; "


def with_commands(script: Script, task: Fields, streams: Streams) -> Script:
    """Return a script that gets its files and an ``srun``. Raises ``Unfit``."""
    for option, path in (("--output", streams.output), ("--error", streams.error)):
        if path.startswith("/") and not (path.startswith("/dev/") or definition.outlasts_task(task, path)):
            raise Unfit(
                f"{option}: {said(path)} is deleted with the container: use a relative path or a volume"
            )
    return srun.with_srun(
        script,
        streams,
        cores=_cores(task),
        gpus=task.get("gpus", definition.gpus, ""),
        has_own_root=definition.has_own_root(task),
        keeps_directory=definition.keeps_directory(task),
    )
