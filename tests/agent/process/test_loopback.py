"""Without a firewall, a process's dynamic ports stay on loopback whatever address it asks for."""

import ctypes
import os
import shutil
import socket
import sys
from dataclasses import replace

import pytest

from agent.net.port_guard import PortGuard
from agent.supervision import loopback
from agent.task_hooks import STANDALONE
from cluster.records import PortMapping, Protocol
from tests.support.agent.processes import Machine, ended, local_task, started
from tests.support.agent.processes import machine as machine

PR_SET_DUMPABLE = 4
BINDS = """
import os, socket, threading

def bind(kind, port):
    with socket.socket(type=kind) as server:
        server.bind(("", int(port)))
        device = server.getsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, 16)
        print("private" if device == b"lo\\0" or server.getsockname()[0] == "127.0.0.1" else "public")

bind(socket.SOCK_STREAM, os.environ["SYNOD_PORT_80"])
bind(socket.SOCK_STREAM, 0)
threading.Thread(target=bind, args=(socket.SOCK_DGRAM, os.environ["SYNOD_PORT_53_UDP"])).start()
"""


async def test_only_the_dynamic_ports_are_kept_there(machine: Machine) -> None:
    guard = PortGuard("i-1", machine.folder, "the agent is not root", is_alone=True)
    runtime = machine.agent(link=replace(STANDALONE, port_guard=lambda: guard))
    mappings = PortMapping(container_port=80), PortMapping(container_port=53, protocol=Protocol.UDP)
    await started(runtime, local_task(sys.executable, "-c", BINDS, port_mappings=mappings))
    assert (await ended(runtime)).exit_code == 0, machine.log()
    assert machine.log().split() == ["private", "public", "private"]


@pytest.mark.system
async def test_a_process_that_cannot_be_inspected_is_told_what_to_do(machine: Machine, monkeypatch) -> None:
    def without_ptrace(_program, words, *more, spawn=os.posix_spawn, **options):
        return spawn(
            shutil.which("setpriv"), ["setpriv", "--bounding-set=-sys_ptrace", *words], *more, **options
        )

    monkeypatch.setattr(os, "posix_spawn", without_ptrace)
    guard = PortGuard("i-1", machine.folder, "`nft` does not work", is_alone=True)
    runtime = machine.agent(link=replace(STANDALONE, port_guard=lambda: guard))
    script = f"import ctypes; ctypes.CDLL(None).prctl({PR_SET_DUMPABLE}, 0, 0, 0, 0){BINDS}"
    mappings = (PortMapping(container_port=80),)
    await started(runtime, local_task(sys.executable, "-c", script, port_mappings=mappings))
    assert (await ended(runtime)).exit_code == 1
    assert "Name a hostPort" in machine.log().partition("PermissionError")[0]


def test_a_socket_that_cannot_be_reached_gets_the_loopback_address(monkeypatch: pytest.MonkeyPatch) -> None:
    def forbid(*_arguments: int) -> None:
        raise PermissionError

    monkeypatch.setattr(loopback, "_tie_to_loopback", forbid)
    monkeypatch.setattr("fcntl.ioctl", lambda *_arguments: 0)
    head = socket.AF_INET.to_bytes(2, sys.byteorder) + (40_000).to_bytes(2, "big")
    sockaddr = ctypes.create_string_buffer(head, 16)
    notice = loopback._NOTICE.pack(1, os.getpid(), 3, ctypes.addressof(sockaddr), 16)
    loopback._restrict(-1, bytearray(notice), {40_000})
    assert sockaddr.raw[:8] == head + socket.inet_aton("127.0.0.1")
