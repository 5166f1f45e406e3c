"""Other builds of Python, kernels without pidfds, and a cluster on IPv6."""

import errno
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import pytest

from agent.decide.model import Phase
from journal.program import pidfd
from synod.local.processes import ProcessRef
from synod.local.state import free_ports
from tests.support.agent.processes import Machine, ended, local_task, machine, started, until_logged
from tests.support.waiting import DEADLINE_S, until
from tests.synod.cli.conftest import FAST, synod_alone

__all__ = ["machine"]

ROOT = Path(__file__).parents[2]
MISSING = re.compile(
    r"(os\.(pidfd_open|P_PIDFD|memfd_create|copy_file_range|getrandom|setns|unshare)"
    r"|signal\.pidfd_send_signal|setsid=True)\b"
)
"""What builds against old C libraries lack."""


@pytest.fixture(params=["build", "kernel"])
def lacking(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Python as conda-forge builds it; and that on a kernel, or under a seccomp filter, without pidfds."""
    spawn = os.posix_spawn

    def posix_spawn(*arguments: Any, **options: Any) -> int:
        if options.get("setsid"):
            raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
        return spawn(*arguments, **options)

    def refuse(*_: int) -> int:
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr(os, "posix_spawn", posix_spawn)
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    if request.param == "kernel":
        monkeypatch.setattr(pidfd, "_call", refuse)
    return str(request.param)


async def test_a_process_starts_in_its_own_session_and_stops(machine: Machine, lacking: str) -> None:
    runtime = machine.agent()
    state = await started(runtime, local_task("sh", "-c", "echo $PPID ready; exec sleep 600"))
    assert state.phase is Phase.RUNNING
    await until_logged(machine, "ready")
    supervisor = int(machine.log().split()[0])
    assert os.getsid(supervisor) == supervisor, "Ctrl-C at the agent's terminal must not reach it"
    assert await runtime.signal("t1", "main", kill=False)
    assert (await ended(runtime)).exit_code == 128 + signal.SIGTERM


def test_processes_of_a_local_cluster_are_signalled(lacking: str) -> None:
    with subprocess.Popen(["sleep", "600"]) as process:
        ref = ProcessRef.of(process.pid)
        if lacking == "build":
            os.close(pidfd.open_pidfd(process.pid))
        assert ref is not None and ref.signal(signal.SIGKILL)
    assert process.returncode == -signal.SIGKILL and not ref.signal(signal.SIGKILL)


def test_no_other_module_uses_what_such_builds_lack() -> None:
    packages = ("agent", "balancer", "cluster", "journal", "schedulers", "synod")
    files = (file for package in packages for file in (ROOT / package).rglob("*.py"))
    using = {str(file.relative_to(ROOT)) for file in files if MISSING.search(file.read_text())}
    assert using == {"journal/program/pidfd.py"}


@pytest.mark.slow
def test_an_agent_on_ipv6_serves_logs_and_names(tmp_path: Path) -> None:
    node_port, dns_port = free_ports(2)
    node = f"[::1]:{node_port}"
    commands = {
        "node": f"--node 1 --cluster c --create --listen {node} --members 1={node} {' '.join(FAST)}",
        "agent": f"--endpoints {node} --introspection off --task-subnet off --dns [::1]:{dns_port}"
        f" --dns-upstream [::1]:{node_port} --cgroup-parent=",
    }
    processes = []
    try:
        for name, options in commands.items():
            with (tmp_path / f"{name}.log").open("wb") as log:
                words = [sys.executable, "-m", "synod", name, "--dir", str(tmp_path / name), *options.split()]
                processes.append(subprocess.Popen(words, stdout=log, stderr=log))
        until(lambda: "agent.connected" in (tmp_path / "agent.log").read_text())
        assert "logs.unavailable" not in (tmp_path / "agent.log").read_text()
        assert synod_alone("run", "--endpoints", node, "--wait", "--", "true", timeout_s=DEADLINE_S).code == 0
        assert "[::1]:" in synod_alone("scan", "cluster/default/instance/", "--endpoints", node).out
        query = dns.message.make_query("a.test", "A", "CH")  # refused without asking anybody else
        assert query.is_response(dns.query.udp(query, "::1", DEADLINE_S, dns_port))
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(DEADLINE_S)
