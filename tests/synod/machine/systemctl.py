"""Stands in for ``systemctl``: records its calls, and runs a service's commands as its unit says."""

import ctypes
import os
import select
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

RUN = Path("/run/systemd")
PIDFD_OPEN = 434


def settings(unit: str) -> list[tuple[str, str]]:
    lines = Path("/etc/systemd/system", unit).read_text().splitlines()
    return [(name, value) for name, _, value in (line.partition("=") for line in lines)]


def stop(unit: str) -> None:
    with suppress(FileNotFoundError, ProcessLookupError):
        pid = int((RUN / unit).read_text())
        process = ctypes.CDLL(None).syscall(PIDFD_OPEN, pid, 0)  # conda-forge's Python lacks the function
        os.kill(pid, signal.SIGTERM)
        select.select([process], [], [])
    (RUN / unit).unlink(missing_ok=True)


def is_running(unit: str) -> bool:
    return (RUN / unit).exists() and Path("/proc", (RUN / unit).read_text(), "exe").exists()


def as_user(unit: str) -> list[str]:
    given = dict(settings(unit))
    words = ["setpriv", "--reuid", given["User"], "--regid", given["User"], "--keep-groups"]
    if capability := given.get("AmbientCapabilities", "").removeprefix("CAP_").lower():
        words += [f"--inh-caps=+{capability}", f"--ambient-caps=+{capability}"]
    return words


def start(unit: str) -> None:
    if unit.endswith(".timer") or is_running(unit):
        return
    environment = {"PATH": os.environ["PATH"]}
    for name, value in settings(unit):
        if name == "EnvironmentFile" and not value.startswith("-"):
            environment.update(line.split("=") for line in Path(value).read_text().split())
        elif name == "ExecStartPre":
            subprocess.run(shlex.split(value.removeprefix("+")), check=True)
        elif name == "ExecStart":
            with (RUN / f"{unit}.log").open("ab") as log:
                words = [*as_user(unit), *shlex.split(value.removesuffix("$START"))]
                process = subprocess.Popen(words, env=environment, stdout=log, stderr=log, cwd="/")
            (RUN / unit).write_text(str(process.pid))


if __name__ == "__main__":
    verb, unit = sys.argv[1], sys.argv[-1]
    with (RUN / "calls").open("a") as calls:
        print(*sys.argv[1:], file=calls)
    if verb in ("stop", "restart", "disable"):
        stop(unit if "." in unit else f"{unit}.service")
    if verb in ("start", "restart"):
        start(unit)
    if verb == "show":
        print(f"NRestarts=0\nActiveState={'active' if is_running(unit) else 'failed'}")
