"""Translates a task of a job file to parameters of RegisterTaskDefinition or RunTask. PURE.

The API checks them further, as it does for those calls. Every function raises ``Unfit``.
"""

import math
import posixpath
import re
from dataclasses import replace
from typing import Any

from cluster.batch.submission import MAIN
from cluster.containers.sandbox import MEMORY_MIB_DEFAULT
from cluster.records import Sandbox
from cluster.records.definitions import PINNED, YES
from cluster.records.sandboxes import RANGES
from cluster.syntax.networks import NETWORK_MODES, NETWORKS_LABEL, is_network, networks_label
from synod.files.shape import Unfit, as_map, flag, items, join, said, structure
from synod.jobs import launch, values
from synod.jobs.beside import start_beside
from synod.jobs.launch import Script
from synod.jobs.values import Fields, between, string
from synod.jobs.words import pairs
lazy from synod.api.aws import model

Json = dict[str, Any]

OVERRIDABLE = ("command", "environment", "cpu", "memory", "gpus", "role")
_OF_CONTAINER = (
    *("image", "entry_point", "secrets", "working_directory"),
    *("user", "stop_timeout", "network", "container"),
)
KEYS = (*OVERRIDABLE, *_OF_CONTAINER, "volumes", "sandbox", "definition", "task_definition")

CPU_DEFAULT, MEMORY_MIB_RESERVED = 128, 64
"""Reserved for a task that does not say what it needs. They are no limits."""
SANDBOX_BACKSTOP_S = 5
"""How long after its step's timeout a sandbox kills a task. The scheduler comes first, if one runs."""
ARGUMENT_BYTES_MAX = 64 * 1024
"""Of a script, a command or a variable. Linux passes a process at most twice as much in one string."""
INLINE_SCRIPT = "command"
"""The file in which a task saves a ``command`` that begins with ``#!``."""


def script_name(task: Fields, script: Script | None) -> str:
    """Return the name of the file in which a task saves its script; "" if it has none."""
    command = task.get("command", _command, [])
    return script.name if script else INLINE_SCRIPT * (isinstance(command, str) and command.startswith("#!"))


def of_existing(task: Fields) -> Json:
    """Return RunTask's parameters for a task that names a ``task_definition``."""
    why = f"only {', '.join(OVERRIDABLE)} can override a task_definition"
    task.refuse({*KEYS} - {*OVERRIDABLE, "task_definition"}, why)
    container, command = _overridable(task), task.get("command", _command, [])
    if isinstance(command, str) and command.startswith("#!"):
        raise Unfit(f"{task.place('command')}: a script cannot run in an existing definition")
    if command:
        container["command"] = [*launch.SHELL, command] if isinstance(command, str) else command
    overrides = _of_task(task) | ({"containerOverrides": [{"name": MAIN, **container}]} if container else {})
    return _given(taskDefinition=task.get("task_definition", string, "").strip(), overrides=overrides)


def sandbox_of(task: Fields) -> Sandbox | None:
    """Return the limits of ``sandbox: true``, or of a mapping of them. Its time limit is the backstop."""

    def read(value: Any, where: str) -> Sandbox | None:
        if not isinstance(value, dict) and not flag(value, where):
            return None
        given = Fields(value if isinstance(value, dict) else {}, where, ("processes", "output", "scratch"))
        limits = given.read(processes=between(1, values.AMOUNT_MAX), output=values.size, scratch=values.mib)
        if "timeout" in task:
            limits["timeout"] = math.ceil(task.get("timeout", values.timeout, 0.0))
        sandbox = Sandbox(**limits)
        if problem := sandbox.problem():
            raise Unfit(f"{where}: {problem}")
        return replace(sandbox, timeout=min(sandbox.timeout + SANDBOX_BACKSTOP_S, RANGES["timeout"][1]))

    return task.get("sandbox", read, None)


def starts_beside_file(task: Fields) -> bool:
    """Say whether a task is a process that starts in the directory of its job's file, or below it."""
    is_elsewhere = "working_directory" in task and not _is_below(task.get("working_directory", string, ""))
    is_raw = (
        bool(task.get("definition", _raw_definition, {}).get("containerDefinitions"))
        and "command" not in task
    )
    return not (has_own_root(task) or is_elsewhere or is_raw or "task_definition" in task)


def has_own_root(task: Fields) -> bool:
    """Say whether a task runs in a container or a sandbox."""
    return "image" in task or "image" in task.get("container", _raw_container, {}) or bool(sandbox_of(task))


def outlasts_task(task: Fields, path: str) -> bool:
    """Say whether what a task writes at an absolute path is there, or saved, when it has stopped."""
    volumes = task.get("volumes", lambda value, where: _volumes(value, where, "/"), [])
    kept = [mount["containerPath"] for volume, mount in volumes if len(volume) > 1]
    kept += [f"{launch.IN_CONTAINER}/{name}" for name in ("output", "checkpoint")]
    kept += [launch.FILES_IN_CONTAINER] * task.get("files", flag, False)
    return not has_own_root(task) or any(
        f"{posixpath.normpath(path)}/".startswith(f"{posixpath.normpath(top)}/") for top in kept
    )


def keeps_directory(task: Fields) -> bool:
    """Say whether what a script writes in its working directory outlasts its task."""
    start = task.get("working_directory", string, ".")
    return outlasts_task(task, posixpath.join(launch.FILES_IN_CONTAINER, start) if start else "/")


def _is_below(path: str) -> bool:
    return bool(path) and posixpath.normpath(path).partition("/")[0] not in ("", "..")


def of_new(
    task: Fields, directory: str, script: Script | None, *, is_sandboxed: bool, has_files: bool = False
) -> Json:
    """Return RegisterTaskDefinition's parameters, but for the family. ``directory``: of the job's file."""
    raw = task.get("definition", _raw_definition, {})
    raw_container = task.get("container", _raw_container, {})
    definition = _of_task(task)
    if script or "command" in task or "image" in task or "container" in task:
        container = {"name": MAIN, **_overridable(task), **_of_container(task)}
        has_image = "image" in task or "image" in raw_container
        container |= _launch(
            task, directory, script, has_own_root=has_image or is_sandboxed, has_files=has_files
        )
        volumes = task.get("volumes", lambda value, where: _volumes(value, where, directory), [])
        container |= _given(mountPoints=[mount for _volume, mount in volumes])
        container = _merged(container, raw_container, task.place("container"))
        if "network" in task:
            container = _in_network(container, task)
        if has_image and not is_sandboxed and "pidMode" not in raw:
            container = _kept(container)
        if not (has_image or container.get("command") or container.get("entryPoint")):
            raise Unfit(f"{task.where}: a task without an image needs a command")
        sized = {*definition, *raw, *container}
        if "cpu" not in sized:
            container["cpu"] = CPU_DEFAULT
        if not sized & {"memory", "memoryReservation"}:
            container["memoryReservation"] = MEMORY_MIB_DEFAULT if is_sandboxed else MEMORY_MIB_RESERVED
        definition |= _given(containerDefinitions=[container], volumes=[volume for volume, _mount in volumes])
    elif raw.get("containerDefinitions"):
        task.refuse({*_OF_CONTAINER, "environment", "gpus", "volumes"}, "it needs a command or an image")
    else:
        raise Unfit(f"{task.where}: expected a command, an image or a task_definition")
    return _merged(definition, raw, task.place("definition"))


def _in_network(container: Json, task: Fields) -> Json:
    network, labels = task.get("network", string, ""), container.get("dockerLabels", {})
    if not container.get("image"):
        why = "only a container joins a network: give the task an image"
    elif network in NETWORK_MODES:
        why = f"{network} is a network mode: write definition: {{networkMode: {network}}}"
    elif not is_network(network):
        why = f"expected letters, digits, '_', '.' and '-', got {network[:60]!r}"
    elif not isinstance(labels, dict) or NETWORKS_LABEL in labels:
        why = f"the container's dockerLabels must be a mapping without {NETWORKS_LABEL}"
    else:
        return container | {"dockerLabels": labels | {NETWORKS_LABEL: networks_label({network: ()})}}
    raise Unfit(f"{task.place('network')}: {why}")


def _kept(container: Json) -> Json:
    """Return a container in which the programs under its shell get SIGTERM, and time to finish."""
    linux = {"initProcessEnabled": True, **container.get("linuxParameters", {})}
    first = "entryPoint" if container.get("entryPoint") else "command"
    if not (linux["initProcessEnabled"] and launch.is_shell(container.get(first, ()))):
        return container
    return container | {
        first: [*launch.KEEPER, *container[first]],
        "environment": [*container.get("environment", ()), launch.SIGNAL_ALL],
        "linuxParameters": linux,
    }


def _of_task(task: Fields) -> Json:
    amounts = {name: str(amount) for name, amount in task.read(cpu=values.cpu, memory=values.mib).items()}
    return amounts | _given(taskRoleArn=task.get("role", string, ""))


def _overridable(task: Fields) -> Json:
    gpu_count, environment = task.get("gpus", gpus, ""), task.get("environment", variables, {})
    return _given(
        environment=[{"name": name, "value": value} for name, value in environment.items()],
        resourceRequirements=gpu_count and [{"type": "GPU", "value": gpu_count}],
    )


def _of_container(task: Fields) -> Json:
    image, secrets = task.get("image", string, "").strip(), task.get("secrets", variables, {})
    if "image" in task and not image:
        raise Unfit(f"{task.place('image')}: it is empty")
    return _given(
        image=image,
        secrets=[{"name": name, "valueFrom": source} for name, source in secrets.items()],
        user=task.get("user", string, ""),
        stopTimeout=task.get("stop_timeout", values.whole_seconds, 0),
    )


def _launch(
    task: Fields, directory: str, script: Script | None, *, has_own_root: bool, has_files: bool
) -> Json:
    command, entry_point = task.get("command", _command, []), task.get("entry_point", arguments, [])
    working_directory, prelude, beside = task.get("working_directory", string, ""), "", ""
    in_copy = None
    if has_files and ("working_directory" not in task or _is_below(working_directory)):
        in_copy = posixpath.normpath(working_directory)
    if has_own_root and in_copy is not None:
        working_directory = posixpath.normpath(posixpath.join(launch.FILES_IN_CONTAINER, in_copy))
    elif has_own_root:
        if working_directory and not posixpath.isabs(working_directory):
            raise Unfit(f"{task.place('working_directory')}: in a container or a sandbox it must be absolute")
    elif working_directory or "working_directory" not in task:
        path = posixpath.normpath(posixpath.join(directory, working_directory))
        working_directory, prelude = (
            "",
            launch.enter(path, is_required=bool(working_directory), in_copy=in_copy),
        )
        if script is not None:
            beside = start_beside(script, directory, starts_there=path == directory)
    if script is not None:
        task.refuse(("command", "entry_point"), "the script is the command")
        entry_point, command = launch.of_script(script, prelude, has_own_tmp=has_own_root, beside=beside)
    elif isinstance(command, str):
        task.refuse(("entry_point",), "a command that is a string runs in a shell: give it as a list")
        if re.match(r"(?:\s|#.*+)*?#(?:SBATCH|SYNOD)\s", command):
            why = "#SBATCH and #SYNOD lines work only in a script that is the job: use the step's keys"
            raise Unfit(f"{task.place('command')}: {why}")
        if command.startswith("#!"):
            entry_point, command = launch.of_script(
                Script(INLINE_SCRIPT, command), prelude, has_own_tmp=has_own_root
            )
        else:
            entry_point, command = launch.of_command(command, prelude)
    elif command or entry_point:
        entry_point = launch.of_command(command, prelude)[0] + entry_point
    return _given(entryPoint=entry_point, command=command, workingDirectory=working_directory)


def _command(value: Any, where: str) -> str | list[str]:
    if isinstance(value, dict):
        raise Unfit(
            f"{where}: expected a string or a list, got a mapping; quote a command that has ': ' in it"
        )
    command = arguments(value, where) if isinstance(value, list) else _argument(value, where)
    if not (command.strip() if isinstance(command, str) else command and command[0]):
        raise Unfit(f"{where}: it is empty")
    return command


def arguments(value: Any, where: str) -> list[str]:
    return [_argument(item, place) for place, item in items(value, where)]


def _argument(value: Any, where: str) -> str:
    if len((given := string(value, where)).encode()) > ARGUMENT_BYTES_MAX:
        raise Unfit(f"{where}: it has more than {ARGUMENT_BYTES_MAX >> 10} KiB")
    return given


def variables(value: Any, where: str) -> dict[str, str]:
    """Return what is written as ``NAME: value``, or as a list of ``NAME=value``."""
    given = pairs(value, where)
    if isinstance(value, list) and len(given) < len(value):
        raise Unfit(f"{where}: a name appears twice")
    for name, item in given.items():
        if not string(name, where) or "=" in name:
            raise Unfit(f"{where}: {said(name)} is not a valid name")
        if item is None:
            raise Unfit(f"{join(where, name)}: it has no value; write '' for an empty one")
    return {name: _argument(given[name], join(where, name)) for name in sorted(given)}


def gpus(value: Any, where: str) -> str:
    if isinstance(value, str) and value.strip().lower() == "all":
        return "ALL"
    return str(between(0, 1_024)(value, where) or "")


def _volumes(value: Any, where: str, directory: str) -> list[tuple[Json, Json]]:
    """Return each volume with its mount point."""
    volumes = []
    for name, item in as_map(value, where).items():
        place = join(where, name)
        given = Fields(
            {} if item is None else item, place, ("path", "read_only", "host", "file_system", "pinned")
        )
        volume: Json = {"name": values.name(name, place)}
        if host := given.get("host", string, ""):
            volume["host"] = {"sourcePath": posixpath.normpath(posixpath.join(directory, host))}
        if file_system := given.get("file_system", string, ""):
            volume["efsVolumeConfiguration"] = {"fileSystemId": file_system}
        if given.get("pinned", flag, False):
            labels = {PINNED: YES}
            volume["dockerVolumeConfiguration"] = {"scope": "shared", "autoprovision": True, "labels": labels}
        if len(volume) > 2:
            raise Unfit(f"{place}: expected at most one of host, file_system and pinned")
        mount = {"sourceVolume": volume["name"], "containerPath": given.get("path", string, f"/mnt/{name}")}
        volumes.append((volume, mount | _given(readOnly=given.get("read_only", flag, False))))
    return volumes


def _members() -> Json:
    return dict(model.load("ecs").operations["RegisterTaskDefinition"].input.members)


def _raw_definition(value: Any, where: str) -> Json:
    raw = structure(_members(), value, where)
    if "family" in raw:
        raise Unfit(f"{join(where, 'family')}: a job's definitions are named after the job")
    return raw


def _raw_container(value: Any, where: str) -> Json:
    return structure(_members()["containerDefinitions"].member.members, value, where)


def _merged(own: Json, raw: Json, where: str) -> Json:
    """Return both; lists are joined. Neither may silently replace what the other says."""
    merged = dict(own)
    for name, value in raw.items():
        if name in own and (name in ("command", "entryPoint") or not isinstance(value, list)):
            raise Unfit(f"{join(where, name)}: it is already set by the task's other keys")
        merged[name] = own[name] + value if name in own else value
    return merged


def _given(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if value}
