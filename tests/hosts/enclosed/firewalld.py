"""Debian's firewalld, with a configuration and a bus of its own, in front of a task with a routed address."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from agent.net.firewall import inspect
from agent.net.network import address_of
from tests.agent.enclosed.conftest import MACHINE, run
from tests.agent.enclosed.conftest import machine as machine
from tests.agent.enclosed.conftest import outside as outside
from tests.agent.enclosed.engine import ELSEWHERE
from tests.agent.enclosed.processes import opened
from tests.support.waiting import until

SUBNET = "10.5.1.0/24"


def succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


@pytest.fixture
def firewalld(machine: None) -> Iterator[None]:
    run("mount", "-t", "tmpfs", "none", "/etc/firewalld")
    Path("/etc/firewalld/firewalld.conf").write_text("DefaultZone=public\nCleanupModulesOnExit=no\n")
    Path("/run/dbus").mkdir()
    with ExitStack() as stack:

        def start(*command: str) -> None:
            stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)

        start("dbus-daemon", "--system", "--nofork", "--nopidfile")
        until(Path("/run/dbus/system_bus_socket").exists)
        start("firewalld", "--nofork", "--nopid", "--log-target=console")
        until(lambda: succeeds("firewall-cmd", "--state"))
        yield


def test_the_remedy_opens_both_directions_and_the_trusted_zone_does_not(
    firewalld: None, outside: str, tmp_path: Path
) -> None:
    run("sh", "-ec", "ip link set sytnlan down; ip link set sytnlan name lan up")  # `sytn+` would cover it
    network = opened(tmp_path, SUBNET)
    (folder := tmp_path / "task").mkdir()
    namespace = trio.run(network.make, "t", folder)
    inside = ("nsenter", f"--net=/proc/{os.getpid()}/fd/{namespace}", "--")
    run(*ELSEWHERE, "ip", "route", "add", SUBNET, "via", MACHINE)
    curl = ("curl", "--noproxy", "*", "-sm2")
    asks = (*ELSEWHERE, *curl, f"http://{address_of(folder).private_ipv4_address}:8080/")

    def blocks() -> dict[str, str]:
        found = inspect(lambda link: link.startswith("sytn"), MACHINE).blocks
        return {block.hook: block.remedy(bridge) for bridge, block in found}

    with subprocess.Popen([*inside, "busybox", "httpd", "-f", "-p", "8080", "-h", str(folder)]) as server:
        try:
            assert blocks().keys() == {"input", "forward"} and not succeeds(*inside, *curl, outside)
            run("firewall-cmd", "--permanent", "--zone=trusted", "--add-interface=sytn+")
            run("firewall-cmd", "--reload")
            until(lambda: succeeds(*inside, *curl, outside))
            assert blocks().keys() == {"forward"} and not succeeds(*asks)
            run("sh", "-ec", blocks()["forward"])
            assert not blocks(), run("firewall-cmd", "--get-active-zones")
            trio.run(network.repair)
            until(lambda: succeeds(*asks) and succeeds(*inside, *curl, outside))
        finally:
            server.kill()
            os.close(namespace)
            run("sh", "-ec", "ip link set lan down; ip link set lan name sytnlan")
