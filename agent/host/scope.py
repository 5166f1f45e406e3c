"""The systemd scope and slice of tasks: outside their agent's unit, in one slice for all of them.

Processes and their supervisors are in a delegated scope of that slice, and Docker's containers beside it.
They cannot be below the agent's unit: from version 258 systemd starts a unit's process in the unit's own
group, which the kernel refuses while that group passes controllers on.

No unit file may name the scope. If one does while it does not exist, and a unit directory has changed, then a
question about it makes systemd 257 load and announce it without end, and start no other unit meanwhile.
"""

import os
import re
import select
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path

from agent.host.size import mounts, read_or_empty
from journal.util.files import is_dir

SLICE = "synod.slice"
TASKS_WEIGHT = 20
"""Of all tasks together, for CPU and I/O. The system has 100, so it gets five sixths whenever it asks."""
SUPERVISORS = "supervisors"
"""The scope's subgroup for what is no task: a group that passes controllers on cannot have processes."""
UNITS = Path("/run/systemd/system")
DELEGATED = ("trusted.delegate", "user.delegate")
"""Extended attributes that systemd sets on a group that it has delegated."""
SPAWNS_IN_UNIT = 258
"""The first systemd that cannot restart a unit whose group passes controllers on."""
CALL_S_MAX = 60.0
START_S_MAX = 120
"""At a boot the scope waits for remote file systems, which systemd gives 90 s."""
STOP_S = 30
"""What is left in the scope at a shutdown, once the agent has stopped, is killed after this long."""
TRIES, RETRY_S = 3, 0.5

_SLICE_UNIT = f"""\
# Written by `synod agent`. For changes use `systemctl edit`.
[Unit]
Description=Synod: tasks
# Otherwise a shutdown would stop its containers before their agent has drained them
DefaultDependencies=no

[Slice]
CPUWeight={TASKS_WEIGHT}
IOWeight={TASKS_WEIGHT}
"""


class Scope:
    """The scope of one agent's processes. It exists while this is open, or anything runs in it.

    systemd ends a scope that is empty, so a ``cat`` stays in it until this process closes its input, or dies.
    """

    def __init__(self, root: Path, unit: str) -> None:
        """``root``: the mount of version 2. ``unit``: the agent's, if it has one. Raises ``OSError``."""
        if os.geteuid() != 0:
            raise OSError("only root can have a scope")
        # The second stops tasks for an agent that is down (``synod.machine.shutdown``).
        stoppers = unit and f"{unit} {unit.removesuffix('.service')}.shutdown.service"
        self._root, self._before = root, stoppers
        self._name = f"{(unit.removesuffix('.service') or 'synod').replace('@', '-')}-tasks.scope"
        self._lock = threading.Lock()
        if read_or_empty(UNITS / SLICE) != _SLICE_UNIT:
            (UNITS / SLICE).write_text(_SLICE_UNIT)
        self.group, self._holder = self._open()

    def keep(self) -> None:
        """Create it again if it was stopped. Raises ``OSError``."""
        with self._lock:
            if self._holder.poll() is not None:
                ended, (_, self._holder) = self._holder, self._open()
                ended.communicate()

    def admit(self, pid: int) -> None:
        """Move a process that is no task into the scope. Raises ``OSError``."""
        self.keep()
        _move(pid, self._root / self.group / SUPERVISORS)

    def close(self) -> None:
        self._holder.communicate()

    def _open(self) -> tuple[str, subprocess.Popen[bytes]]:
        for _ in range(TRIES - 1):
            try:
                return self._enter()
            except TimeoutError:
                raise
            except OSError:  # an earlier scope may be ending just now
                time.sleep(RETRY_S)
        return self._enter()

    def _enter(self) -> tuple[str, subprocess.Popen[bytes]]:
        command = ["cat"] if self._active_group() else [*self._creation(), "cat"]
        pipe = subprocess.PIPE
        holder = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, bufsize=0, process_group=0)
        assert holder.stdin is not None and holder.stdout is not None
        try:
            with suppress(BrokenPipeError):
                holder.stdin.write(b"\n")
            poll = select.poll()
            poll.register(holder.stdout, select.POLLIN)
            if not poll.poll(START_S_MAX * 1000):
                holder.kill()
                raise TimeoutError(f"systemd did not start {self._name} within {START_S_MAX} s")
            if not holder.stdout.read(1):  # the echo says that systemd-run has made way for cat
                raise OSError(f"systemd-run failed: {holder.communicate()[1].decode().strip()}")
            if group := self._active_group():
                _move(holder.pid, self._root / group / SUPERVISORS)
            if not group or self._active_group() != group:
                raise OSError(f"{self._name} has ended")
        except OSError:
            if holder.returncode is None:
                holder.communicate()
            raise
        return group, holder

    def _creation(self) -> list[str]:
        properties = ["Delegate=yes", "TasksMax=infinity", f"TimeoutStopSec={STOP_S}"]
        # Units stop in the reverse order: first the agent, which stops its tasks, and last the network.
        properties += [
            "After=network.target remote-fs.target",
            *([f"Before={self._before}"] if self._before else []),
        ]
        return [
            *("systemd-run", "--scope", "--quiet", "--collect", f"--unit={self._name}", f"--slice={SLICE}"),
            "--description=Synod: tasks that are processes",
            *(f"--property={each}" for each in properties),
        ]

    def _active_group(self) -> str:
        pattern = f"{self._name}*"  # unlike a name, it makes systemd load nothing
        lines = _systemctl("show", "--property=ActiveState,ControlGroup", "--", pattern).splitlines()
        facts = dict(line.partition("=")[::2] for line in lines)
        return facts.get("ControlGroup", "").lstrip("/") if facts.get("ActiveState") == "active" else ""


def limit_slice(memory_mib: int, processes: int) -> None:
    """Limit all tasks together, until the next boot. Raises ``OSError``."""
    _systemctl("set-property", "--runtime", SLICE, f"MemoryMax={memory_mib}M", f"TasksMax={processes}")


def managed_root(mountinfo: str) -> Path | None:
    """Return the mount of version 2, if it has the memory controller and systemd manages it."""
    root = next((Path(mount.point) for mount in mounts(mountinfo) if mount.version == 2), None)
    has_memory = root is not None and "memory" in read_or_empty(root / "cgroup.controllers").split()
    return root if has_memory and is_dir(UNITS) else None


def own_unit(root: Path, groups: str) -> Path | None:
    """Return the group of the system's service that ``groups`` (``/proc/self/cgroup``) is in."""
    own = root / own_group(groups)
    if any(part.startswith("user@") for part in own.parts):
        return None
    return next((each for each in (own, own.parent) if each.suffix == ".service"), None)


def own_group(groups: str) -> str:
    return next((line.removeprefix("0::/") for line in groups.splitlines() if line.startswith("0::/")), "")


def is_delegated(group: Path) -> bool:
    for name in DELEGATED:
        with suppress(OSError):
            if os.getxattr(group, name) == b"1":
                return True
    return False


def can_restart_beside_tasks() -> bool:
    """Say whether systemd can restart a unit that has tasks' groups below its own. No, if it is unknown."""
    with suppress(OSError):
        if version := re.match(r"systemd (\d+)", _systemctl("--version")):
            return int(version[1]) < SPAWNS_IN_UNIT
    return False


def _move(pid: int, group: Path) -> None:
    group.mkdir(exist_ok=True)
    (group / "cgroup.procs").write_text(str(pid))


def _systemctl(*words: str) -> str:
    try:
        done = subprocess.run(
            ["systemctl", *words], capture_output=True, text=True, check=False, timeout=CALL_S_MAX
        )
    except subprocess.TimeoutExpired:
        raise OSError(f"systemctl {words[0]} did not respond within {CALL_S_MAX:g} s") from None
    if done.returncode:
        raise OSError(f"systemctl {words[0]} failed: {done.stderr.strip()}")
    return done.stdout
