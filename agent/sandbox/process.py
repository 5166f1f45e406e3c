"""Wraps a process's command in its guard, and tries whether that works on this machine."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from agent.host.cgroups import Cgroups, Group
from agent.host.job_directories import FILES, IN_CONTAINER, starts_empty
from agent.host.size import read_or_empty
from agent.sandbox import bubblewrap, seccomp
from agent.sandbox.limits import SCRATCH, read_verdict
from agent.sandbox.task import checked_limits, user_of
from cluster.containers.sandbox import ATTRIBUTE, MEMORY_MIB_DEFAULT, UNAVAILABLE
from cluster.records import ContainerDefinition, Sandbox

PROBE = ".probe"
"""In place of a task's id, which never begins with a dot."""
PROBE_LIMITS = Sandbox(timeout=20)
VERSION_MIN = "0.8"
"""The first bubblewrap with ``--disable-userns``."""
APPARMOR_RESTRICTS = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns"
"""1 on Ubuntu from 24.04: a program without a profile has no capabilities in its user namespace."""
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": SCRATCH, "USER": "sandbox", "LANG": "C.UTF-8"}
"""In place of the agent's own."""


def guarded(
    spec: Mapping[str, Any],
    local: LocalTask,
    container: ContainerDefinition,
    base: Path,
    group: Group | None,
    mounts: Sequence[tuple[str, str, bool]],
) -> dict[str, Any]:
    """Return a supervisor's ``spec`` with the guard as its command. Raises ``Unfit``.

    ``spec`` has none of the agent's own variables. ``mounts``: (source, target, whether it is writable).
    """
    limits = checked_limits(local)
    if why := _lacks(has_groups=group is not None):
        raise Unfit(f"this instance cannot provide a sandbox: {why}")
    assert group is not None
    agent_folder = base.parents[2]
    is_visible = any(agent_folder.is_relative_to(path) for path in bubblewrap.SYSTEM)
    guard = _guard(
        limits,
        base,
        group,
        user=user_of(local.id),
        cwd=container.working_directory or (f"{IN_CONTAINER}/{FILES}" if starts_empty(local) else SCRATCH),
        mounts=mounts,
        hidden=[str(agent_folder)] if is_visible else [],
    )
    return {
        **spec,
        "isSandbox": True,
        "argv": [*guard, *container.argv],
        "env": for_guard({**ENVIRONMENT, **spec["env"]}),
        "cwd": "/",
        "user": None,
        "readOnly": [],
        "files": {},
        "cgroups": [],
        "memoryEvents": None,
    }


def for_guard(variables: Mapping[str, str]) -> dict[str, str]:
    """Return a task's variables under names that mean nothing outside its sandbox."""
    return {bubblewrap.VARIABLE + name: value for name, value in variables.items()}


def probe(cgroups: Cgroups | None) -> dict[str, str]:
    """Run a command in a sandbox; return the attribute that says how it went. Blocks."""
    why = _lacks(has_groups=cgroups is not None)
    if why is None and cgroups is not None:
        try:
            why = _try(cgroups)
        except OSError as error:
            why = str(error)
        finally:
            cgroups.remove(PROBE, ["main"])
    return {UNAVAILABLE: why} if why else {ATTRIBUTE: "bubblewrap"}


def _try(cgroups: Cgroups) -> str | None:
    group = cgroups.make_sandbox(
        PROBE, "main", memory_mib=MEMORY_MIB_DEFAULT, processes=PROBE_LIMITS.processes
    )
    with tempfile.TemporaryDirectory(prefix="synod-probe-") as folder:
        guard = _guard(PROBE_LIMITS, Path(folder), group, user=user_of(PROBE), cwd=SCRATCH)
        done = subprocess.run(
            [*guard, "true"],
            env=for_guard(ENVIRONMENT),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        if not done.returncode:
            return None
        reason = (read_verdict(folder) or {}).get("reason", f"its guard exited with code {done.returncode}")
    said = str(reason).removeprefix("CannotStartContainerError: ").partition("\n")[0]
    return explained(said, is_restricted=read_or_empty(APPARMOR_RESTRICTS).strip() == "1")


def explained(error: str, *, is_restricted: bool) -> str:
    """Add its usual cause to an error of bubblewrap. ``is_restricted``: see ``APPARMOR_RESTRICTS``."""
    if "Unknown option" in error:
        return f"bubblewrap is too old, expected {VERSION_MIN} or later ({error})"
    if is_restricted and ("Permission denied" in error or "not permitted" in error):
        return (
            f"AppArmor denies user namespaces to bwrap: add the profile in docs/guides/sandbox.md ({error})"
        )
    return error


def _lacks(*, has_groups: bool) -> str | None:
    if os.geteuid() != 0:
        return "its agent does not run as root"
    if not has_groups:
        return "its agent has no control groups"
    if os.uname().machine not in seccomp.MACHINES:
        return f"there is no system call filter for {os.uname().machine}"
    return None if shutil.which("bwrap") else "bubblewrap (bwrap) is not installed"


def _guard(
    limits: Sandbox,
    folder: Path,
    group: Group,
    *,
    user: int,
    cwd: str,
    mounts: Sequence[tuple[str, str, bool]] = (),
    hidden: Sequence[str] = (),
) -> list[str]:
    """Return the guard's command line, up to the command that it runs."""
    config = {
        "bwrap": shutil.which("bwrap"),
        "limits": limits.to_map(),
        "folder": str(folder),
        "cgroups": group.procs,
        "memoryEvents": group.events,
        "processEvents": group.process_events,
        "user": user,
        "cwd": cwd,
        "mounts": mounts,
        "hidden": hidden,
    }
    return [sys.executable, "-I", "-S", bubblewrap.__file__, json.dumps(config)]
