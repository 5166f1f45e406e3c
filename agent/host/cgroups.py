"""Memory and cpu limits of tasks through the kernel's control groups, version 1 or 2.

``<parent>/<instance>/<task>/<container>``: the task's own limits are its group's, each container's
are its group's below. cpu of a task is a hard limit (a quota), cpu of a container its share within
the task, as in ECS. ``memory`` kills, ``memoryReservation`` is what the kernel tries to leave.

Under version 2 systemd owns the hierarchy, and other programs may write only in subtrees that it delegates.
So an agent that is a delegated unit, or keeps a reserve, has ``<parent>`` in a ``scope``. Only root can
create one: another user's is in its unit's group, if systemd can restart it so. Otherwise it is at the root.

Whoever may not make groups runs tasks all the same: ``find`` says why, and the agent says so once.
"""

import errno
import os
import signal
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from agent.decide.memory import MemoryLimit, container_limit, max_swap, swappiness, task_limit
from agent.decide.model import LocalTask
from agent.decide.reserve import UNBOUNDED, Bounds
from agent.host import scope
from agent.host.counters import Counters
from agent.host.size import CPU_UNITS_A_CORE, MOUNTS, OWN_GROUPS, mounts, read_or_empty
from cluster.containers.sandbox import memory_mib
from cluster.records import ContainerDefinition
from journal.util.files import is_dir
from journal.util.lazy import dataclass

PARENT_DEFAULT = "synod"
MEMORY_MIB_MIN = 6
"""Less starts no process; Docker and the ECS agent round up to it too."""
PERIOD_US = 100_000
"""The kernel gives it to every new group."""
QUOTA_US_MIN = 1_000
SHARES_MIN = 2
WEIGHT_DEFAULT, WEIGHT_MAX = 100, 10_000
UNLIMITED_V1 = 1 << 60
"""Version 1 has no word for "unlimited", but a number that no machine has."""
MEMORY_AND_SWAP_V1 = "memory.memsw.limit_in_bytes"
EMPTY_S_MAX = 2.0
"""How long killed processes may take to leave a group."""
BWRAP_PROCESSES = 2
"""They are in a sandbox's group, and do not count toward its limit."""
FILES_V1 = ("tasks", "notify_on_release")
"""The files of a group whose names a container could have."""
_RETRY_S = 0.01


@dataclass(frozen=True, slots=True)
class Group:
    """The group of one container, for its supervisor."""

    procs: tuple[str, ...]
    """Files that a process writes itself into."""
    events: str | None
    """The file that counts what was killed for memory (a line ``oom_kill N``)."""
    process_events: str | None = None
    """Of a sandbox: the file that counts the processes that it was refused (a line ``max N``)."""


class Cgroups:
    """The groups of one agent's tasks."""

    def __init__(
        self,
        version: int,
        roots: dict[str, Path],
        others: tuple[Path, ...],
        base: str,
        top: str = "",
        *,
        home: scope.Scope | None = None,
        bounds: Bounds = UNBOUNDED,
        earlier: Cgroups | None = None,
    ) -> None:
        self.version = version
        self.base = base
        """Path below each hierarchy's mount."""
        self._top = top
        """The delegated group that ``base`` begins with; nothing above it is written. "": the root."""
        self._roots = roots
        """Mount points by controller; version 2 has one, under both names."""
        self._others = others
        """Further mount points, where Docker makes groups of the same path."""
        self.scope = home
        self._bounds = bounds
        self._earlier = earlier
        """Where tasks are that an agent without a scope has started."""
        self._pids = next((each for each in others if each.name == "pids"), None)
        if version == 2 and "pids" in read_or_empty(roots["memory"] / top / "cgroup.controllers").split():
            self._pids = roots["memory"]

    @classmethod
    def open(cls, instance: str, parent: str, bounds: Bounds, warn: Callable[[str], object]) -> Cgroups | str:
        """As ``find``, in the place that suits this machine. It may wait for systemd."""
        root, home, top = scope.managed_root(read_or_empty(MOUNTS)), None, None
        unit = root and scope.own_unit(root, read_or_empty(OWN_GROUPS))
        is_delegated = unit is not None and scope.is_delegated(unit)
        if root is not None and (is_delegated or bounds != UNBOUNDED):
            try:
                home = scope.Scope(root, unit.name if unit else "")
                top = home.group
            except OSError as error:
                warn(str(error))
                top = None if scope.can_restart_beside_tasks() else ""
        groups = cls.find(instance, parent, MOUNTS, OWN_GROUPS, top)
        if isinstance(groups, str):
            if home is not None:
                home.close()
            return groups
        before = cls._unmade(instance, parent, MOUNTS, OWN_GROUPS)
        earlier = before if isinstance(before, Cgroups) and before.base != groups.base else None
        place = groups.version, groups._roots, groups._others, groups.base, groups._top
        return cls(*place, home=home, bounds=bounds, earlier=earlier)

    @classmethod
    def find(
        cls,
        instance: str,
        parent: str = PARENT_DEFAULT,
        mounts: Path = MOUNTS,
        own: Path = OWN_GROUPS,
        top: str | None = None,
    ) -> Cgroups | str:
        """Return the groups of an agent, or why there are none. ``top``: the group to have them in."""
        made = cls._unmade(instance, parent, mounts, own, top)
        try:
            if isinstance(made, Cgroups):
                made._make(made.base)
                for group in (root / made.base for root in made._roots.values()):
                    if not os.access(group, os.W_OK):  # left by an earlier run as root
                        return f"{group} is not writable"
        except OSError as error:
            return f"{error.filename}: {error.strerror}"
        return made

    @classmethod
    def problem(cls, mounts: Path = MOUNTS, own: Path = OWN_GROUPS) -> str:
        """Return why this process could not make groups, without making one; "" if it could."""
        found = cls._unmade("", PARENT_DEFAULT, mounts, own)
        if isinstance(found, str):
            return found
        tops = (root / found._top for root in found._roots.values())
        return next((f"{top} is not writable" for top in tops if not os.access(top, os.W_OK)), "")

    @classmethod
    def _unmade(
        cls, instance: str, parent: str, mounts: Path, own: Path, top: str | None = None
    ) -> Cgroups | str:
        try:
            one, two = _mounts(mounts.read_text())
        except OSError as error:
            return f"{mounts}: {error.strerror}"
        roots = {name: path for name, path in one.items() if name in ("memory", "cpu")}
        version = 1
        if not roots and two is not None:
            have = read_or_empty(two / "cgroup.controllers").split()
            roots = {name: two for name in ("memory", "cpu") if name in have}
            version = 2
        if len(roots) < 2:
            return "the kernel offers no memory and cpu controllers here"
        others = tuple(sorted({*one.values(), *([two] if two else [])} - set(roots.values())))
        if top is None:
            top = _delegated(roots["cpu"], read_or_empty(own)) if version == 2 else ""
        return cls(version, roots, others, f"{top}/{parent}/{instance}".lstrip("/"), top)

    @property
    def is_delegated(self) -> bool:
        """Whether tasks are in the agent's unit or scope. Then it offers at most the unit's limits."""
        return bool(self._top)

    def limit_all(self, memory_mib: int) -> None:
        """Limit all tasks together. Raises ``OSError``."""
        if self.scope is not None:
            scope.limit_slice(memory_mib, self._bounds.processes_all)
            return
        if self._pids is not None and self._bounds.processes_all:
            self._set_processes(self._pids, self.base, self._bounds.processes_all)
        name = "memory.limit_in_bytes" if self.version == 1 else "memory.max"
        _write(self._roots["memory"] / self.base / name, memory_mib << 20)

    def _of(self, task: str) -> Cgroups:
        """Return the groups that a task is in."""
        earlier = self._earlier
        return earlier if earlier and is_dir(earlier._roots["memory"] / earlier.base / task) else self

    def path(self, task: str) -> str:
        """Return a task's group as Docker wants to hear of it."""
        return f"/{self._of(task).base}/{task}"

    def make_task(self, local: LocalTask) -> None:
        """Make a task's group, and set its limits."""
        if (earlier := self._of(local.id)) is not self:
            earlier.make_task(local)
            return
        group = f"{self.base}/{local.id}"
        self._make(group)
        overrides = local.task.overrides
        cpu = overrides.cpu if overrides and overrides.cpu is not None else local.definition.cpu
        self._set_memory(group, task_limit(local))
        if self.version == 2:
            # Of what a container is to keep, only as much is kept as all groups above it keep.
            reserved = sum(container.memory_reservation or 0 for container in local.containers)
            _write(self._roots["memory"] / group / "memory.low", reserved << 20)
            self._protect_above(group)
        self._set_shares(group, cpu or sum(container.cpu for container in local.containers))
        if cpu:
            quota = max(QUOTA_US_MIN, cpu * PERIOD_US // CPU_UNITS_A_CORE)
            if self.version == 1:
                _write(f"{self._roots['cpu']}/{group}/cpu.cfs_quota_us", quota)
            else:
                _write(self._roots["cpu"] / group / "cpu.max", f"{quota} {PERIOD_US}")

    def make(self, local: LocalTask, container: ContainerDefinition) -> Group:
        """Make a container's group in its task's, and set its limits."""
        if (earlier := self._of(local.id)) is not self:
            return earlier.make(local, container)
        self.make_task(local)
        group = self._group(local.id, container.name)
        self._make(group, is_leaf=True)
        limit = container_limit(local, container, has_parent=True)
        self._set_memory(group, limit, container.memory_reservation)
        if (own_swappiness := swappiness(container)) is not None:  # version 2 has none, for Docker either
            _write_if_there(self._roots["memory"] / group / "memory.swappiness", own_swappiness)
        if limit is None and (swap_mib := max_swap(container)) is not None:
            self._set_swap(group, swap_mib)
        self._set_shares(group, container.cpu)
        if (sandbox := local.definition.sandbox) is not None:
            memory = memory_mib(local.definition, local.task.overrides)
            return self.make_sandbox(local.id, container.name, memory_mib=memory, processes=sandbox.processes)
        roots = set(self._roots.values())
        if self._pids is not None and self._bounds.processes_each:
            self._set_processes(self._pids, group, self._bounds.processes_each)
            roots.add(self._pids)
        events = "memory.oom_control" if self.version == 1 else "memory.events"
        return Group(
            procs=tuple(sorted(f"{root}/{group}/cgroup.procs" for root in roots)),
            events=f"{self._roots['memory']}/{group}/{events}",
        )

    def make_sandbox(self, task: str, container: str, *, memory_mib: int, processes: int) -> Group:
        """Give a container's group, which may exist, a sandbox's limits. Raises ``OSError``."""
        if self._pids is None:
            if self.is_delegated:
                raise OSError("its agent's systemd unit lacks pids in Delegate=")
            raise OSError("the kernel offers no pids controller here")
        group = self._group(task, container)
        self._make(group, is_leaf=True)
        self._set_memory(group, MemoryLimit(memory_mib))
        self._set_processes(self._pids, group, processes + BWRAP_PROCESSES)
        events = "memory.oom_control" if self.version == 1 else "memory.events"
        return Group(
            procs=tuple(
                sorted({str(root / group / "cgroup.procs") for root in (*self._roots.values(), self._pids)})
            ),
            events=str(self._roots["memory"] / group / events),
            process_events=str(self._pids / group / "pids.events"),
        )

    def process_peak(self, task: str) -> str | None:
        """Return the file that has the most processes that a task had at one time, from Linux 6.1."""
        return None if self._pids is None else str(self._pids / self.base / task / "pids.peak")

    def counters(self, task: str, container: str) -> Counters:
        """Return where a process's use is counted. Version 1 may have no cpuacct there."""
        group = self._of(task)._group(task, container)
        return Counters(self.version, f"{self._roots['cpu']}/{group}", f"{self._roots['memory']}/{group}")

    def has(self, task: str) -> bool:
        """Say whether ``remove`` has anything to do. A supervisor removes the groups of what has ended."""
        roots = (*self._roots.values(), *self._others)
        return self.version == 2 or any(os.access(f"{root}/{self.base}/{task}", os.F_OK) for root in roots)

    def remove(self, task: str, containers: Iterable[str] = ()) -> None:
        """Kill what is left in a task's groups, and remove them."""
        if (earlier := self._of(task)) is not self:
            earlier.remove(task, containers)
        for root in (*sorted(set(self._roots.values())), *self._others):
            for group in (*(self._group(task, name) for name in containers), f"{self.base}/{task}"):
                remove_group(root / group)
        if self.version == 2:
            self._protect_above(f"{self.base}/{task}")

    def close(self) -> None:
        """Remove the agent's own group, if no task has one."""
        for root in (*sorted(set(self._roots.values())), *self._others):
            with suppress(OSError):  # tasks go on, or it is not there
                (root / self.base).rmdir()
        if self._earlier is not None:
            self._earlier.close()
        if self.scope is not None:
            self.scope.close()

    def _group(self, task: str, container: str) -> str:
        is_taken = self.version == 1 and container in FILES_V1
        return f"{self.base}/{task}/{container}{'@' if is_taken else ''}"

    def _make(self, group: str, *, is_leaf: bool = False) -> None:
        if self.scope is not None:
            self.scope.keep()
        for root in sorted(set(self._roots.values())):
            if self.version == 1:
                with suppress(FileNotFoundError):  # the first one, or somebody has removed its parent
                    with suppress(FileExistsError):
                        os.mkdir(f"{root}/{group}")  # noqa: PTH102
                    continue
            folder = root / self._top
            if self.version == 2:
                _enable(folder)
            for part in Path(group).relative_to(self._top).parts:
                folder = folder / part
                folder.mkdir(exist_ok=True)
                if self.version == 2 and not (is_leaf and folder == root / group):
                    _enable(folder)

    def _set_processes(self, pids: Path, group: str, most: int) -> None:
        (pids / group).mkdir(parents=True, exist_ok=True)
        if self.version == 2:
            for above in reversed(Path(group).relative_to(self._top).parents):
                _enable(pids / self._top / above, ("pids",))
        _write(pids / group / "pids.max", most)

    def _set_memory(self, group: str, limit: MemoryLimit | None, soft_mib: int | None = None) -> None:
        folder = f"{self._roots['memory']}/{group}"
        names = ("memory.limit_in_bytes", "memory.soft_limit_in_bytes")
        if self.version == 2:
            names = ("memory.max", "memory.low")
        if limit is not None:
            hard = max(limit.mib, MEMORY_MIB_MIN) << 20
            try:
                _write(f"{folder}/{names[0]}", hard)
            except OSError as error:
                if error.errno != errno.EINVAL or self.version == 2:
                    raise
                _write(f"{folder}/{MEMORY_AND_SWAP_V1}", -1)  # the limit grows, and may never be above this
                _write(f"{folder}/{names[0]}", hard)
            self._set_swap(group, limit.swap_mib)
        if soft_mib:
            _write(f"{folder}/{names[1]}", soft_mib << 20)

    def _set_swap(self, group: str, most_mib: int) -> None:
        """Limit swap, as far as the kernel counts it: one that does not says so by having no such file."""
        folder = f"{self._roots['memory']}/{group}"
        if self.version == 2:
            _write_if_there(f"{folder}/memory.swap.max", most_mib << 20)
            return
        limit, both = (
            read_or_empty(f"{folder}/memory.limit_in_bytes").strip(),
            f"{folder}/{MEMORY_AND_SWAP_V1}",
        )
        if limit.isdecimal() and int(limit) < UNLIMITED_V1 and os.access(both, os.F_OK):
            _write(both, int(limit) + (most_mib << 20))
        elif not most_mib:
            _write_if_there(f"{folder}/memory.swappiness", 0)

    def _protect_above(self, group: str) -> None:
        """Let every group above one keep as much as those in it are to keep together (version 2)."""
        root = self._roots["memory"]
        for folder in (root / group).parents:
            if folder == root / self._top:
                return
            kept = [read_or_empty(below / "memory.low").strip() for below in _groups(folder)]
            _write_if_there(folder / "memory.low", sum(int(each) for each in kept if each.isdecimal()))

    def _set_shares(self, group: str, cpu: int) -> None:
        shares = max(cpu, SHARES_MIN)
        folder = f"{self._roots['cpu']}/{group}"
        if self.version == 1:
            _write(f"{folder}/cpu.shares", shares)
        else:  # as systemd converts them: in proportion, and the default of one is the default of the other
            _write(
                f"{folder}/cpu.weight", min(max(shares * WEIGHT_DEFAULT // CPU_UNITS_A_CORE, 1), WEIGHT_MAX)
            )


def remove_group(folder: Path) -> None:
    """Kill every process of a group and remove it; one that is not there is fine."""
    deadline = time.monotonic() + EMPTY_S_MAX
    while True:
        for pid in read_or_empty(folder / "cgroup.procs").split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        try:
            folder.rmdir()
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() > deadline or _groups(folder):
                return
            time.sleep(_RETRY_S)
        else:
            return


def _delegated(root: Path, groups: str) -> str:
    """Return the group above this process's if it is delegated with both controllers, else ""."""
    above = scope.own_group(groups).rpartition("/")[0]
    has_both = {"cpu", "memory"} <= set(read_or_empty(root / above / "cgroup.controllers").split())
    return above if has_both and scope.is_delegated(root / above) else ""


def _groups(folder: Path) -> list[Path]:
    """Return the groups in a group."""
    try:
        return [entry for entry in folder.iterdir() if is_dir(entry)]
    except FileNotFoundError:
        return []


def _enable(folder: Path, controllers: tuple[str, ...] = ("cpu", "memory")) -> None:
    """Let groups below ``folder`` have the controllers (version 2)."""
    have = read_or_empty(folder / "cgroup.subtree_control").split()
    missing = [name for name in controllers if name not in have]
    if missing:
        _write(folder / "cgroup.subtree_control", " ".join(f"+{name}" for name in missing))


def _mounts(text: str) -> tuple[dict[str, Path], Path | None]:
    """Return where each controller of version 1 is mounted, and where version 2 is."""
    one: dict[str, Path] = {}
    two: Path | None = None
    for mount in mounts(text):
        if mount.version == 2:
            two = two or Path(mount.point)
        for controller in mount.controllers:
            one.setdefault(controller, Path(mount.point))
    return one, two


def _write_if_there(file: Path | str, value: object) -> None:
    if os.access(file, os.F_OK):
        _write(file, value)


def _write(file: Path | str, value: object) -> None:
    opened = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)  # a third of ``write_text``'s time
    try:
        os.write(opened, f"{value}".encode())
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(file)) from None
    finally:
        os.close(opened)
