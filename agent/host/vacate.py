"""Moves the tasks of an earlier release out of their agent's unit, if systemd could not start it otherwise.

``python -m agent.host.vacate AGENT-DIRECTORY`` is the unit's ``ExecStopPost``. No earlier command would do:
systemd starts those in the unit's own group too (see ``scope``). It also runs after a start that has failed.

Before systemd 258 such tasks stay where they are, because a move is not free: memory that a task has already
is not counted at its new place, and its supervisor can no longer tell whether it was killed for memory.
"""

from __future__ import annotations

import json
import sys
from contextlib import closing, suppress
from pathlib import Path

from agent.host import scope
from agent.host.size import MOUNTS, OWN_GROUPS, read_or_empty
from agent.supervision.state import put_text, read_json
from journal.util.files import exists

OWN = ("agent", ".control")
"""The unit's subgroups that have no tasks."""
LIMITS = ("memory.max", "memory.low", "memory.swap.max", "cpu.max", "cpu.weight", "pids.max")
ROUNDS_MAX = 100
"""Of moving a group's processes, which may fork meanwhile."""


def vacate(unit: Path, home: Path, folder: Path) -> None:
    """Move the groups below ``unit`` to ``home``, with their limits. Idempotent. Raises ``OSError``."""
    _pass_on(unit, home)
    for group in _subgroups(unit):
        if group.name not in OWN:
            _move(group, home / group.name)
    for file in folder.glob("tasks/*/*/spec.json"):
        for spec in (file, *file.parent.glob("restart*/spec.json")):
            _redirect(spec, f"{unit}/", f"{home}/")
    control = unit / "cgroup.subtree_control"
    control.write_text(" ".join(f"-{name}" for name in control.read_text().split()))


def _move(old: Path, new: Path) -> None:
    new.mkdir(exist_ok=True)
    for name in LIMITS:
        if (limit := read_or_empty(old / name)) and exists(new / name):
            (new / name).write_text(limit)
    _pass_on(old, new)
    for group in _subgroups(old):
        _move(group, new / group.name)
    for _ in range(ROUNDS_MAX):
        if not (pids := read_or_empty(old / "cgroup.procs").split()):
            break
        for pid in pids:
            with suppress(ProcessLookupError):
                (new / "cgroup.procs").write_text(pid)
    with suppress(FileNotFoundError):  # its supervisor has removed it
        old.rmdir()


def _pass_on(old: Path, new: Path) -> None:
    if controllers := read_or_empty(old / "cgroup.subtree_control").split():
        (new / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in controllers))


def _subgroups(group: Path) -> list[Path]:
    return sorted(group.glob("*/"))


def _redirect(file: Path, old: str, new: str) -> None:
    """Have health checks and ``synod exec`` enter a container's new group."""
    spec = read_json(file) or {}
    if any(path.startswith(old) for path in spec.get("cgroups", ())):
        spec["cgroups"] = [path.replace(old, new, 1) for path in spec["cgroups"]]
        spec["memoryEvents"] = spec["memoryEvents"].replace(old, new, 1)
        put_text(str(file), json.dumps(spec))


def main(folder: Path) -> None:
    root = scope.managed_root(read_or_empty(MOUNTS))
    unit = root and scope.own_unit(root, read_or_empty(OWN_GROUPS))
    if root is None or unit is None or not read_or_empty(unit / "cgroup.subtree_control").split():
        return
    if scope.is_delegated(unit) and not scope.can_restart_beside_tasks():
        with closing(scope.Scope(root, unit.name, is_unit_stopping=True)) as home:
            vacate(unit, root / home.group, folder)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]))
    except OSError as error:
        sys.exit(f"tasks were not moved out of the agent's unit: {error}")
