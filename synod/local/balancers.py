"""The balancers of a local cluster. Number N serves at 127.0.0.N, so that several have the same ports."""

from collections.abc import Iterable
from pathlib import Path

from synod.local.kinds import kind_of
from synod.local.state import LocalClusterError
lazy from balancer.haproxy import Haproxy, HaproxyError, find_haproxy


def balancer_plan(folder: Path, number: int = 1) -> tuple[str, list[str]]:
    """Return its name and options for ``set_extra``. Raises ``LocalClusterError`` without HAProxy."""
    try:
        find_haproxy()
    except HaproxyError as error:
        raise LocalClusterError(str(error)) from error
    name = f"balancer-{number}"
    return name, ["--dir", str(folder.absolute() / name), "--bind", f"127.0.0.{number}"]


def stop_proxies(folder: Path, names: Iterable[str]) -> None:
    """End the HAProxy of each balancer among these processes: like a task, it outlives who started it."""
    for name in names:
        if kind_of(name) == "balancer":
            Haproxy(folder / name).stop()
