"""A machine that nobody else sees, and one outside of it. ``tests/harness/enclosure.py`` runs this."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.error import URLError

import psutil
import pytest

from agent.dns import handover
from tests.support.urls import read_url
from tests.support.waiting import until

collect_ignore = ["conftest.py"]

OUTSIDE, MACHINE = "192.0.2.9", "192.0.2.1"
PORT = 28080
DEADLINE_S = 20.0
SAYS_WHO = f"""
import socket
with socket.create_server(("{OUTSIDE}", {PORT})) as server:
    while True:
        asked, peer = server.accept()
        with asked:
            request = b""
            while b"\\r\\n\\r\\n" not in request:
                request += asked.recv(4096)
            asked.sendall(f"HTTP/1.0 200 OK\\r\\n\\r\\n{{peer[0]}}\\n".encode())
"""


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def _with_stand_ins() -> list[Path]:
    """Return the directories of the agents whose stand-in runs, among the processes of this enclosure."""
    commands = (process.info["cmdline"] or () for process in psutil.process_iter(["cmdline"]))
    return [Path(words[-2]) for words in commands if "agent.dns.stand_in" in words]


def get(url: str) -> str:
    """Return what a server answers, once it does."""

    def answered() -> list[str]:
        return [read_url(url, timeout_s=5).decode()]

    return until(answered, f"{url} answers", ignoring=(URLError, ConnectionError))[0]


@pytest.fixture(scope="session", autouse=True)
def machine() -> Iterator[None]:
    links = run("ip", "-o", "link").splitlines()
    assert len(links) == 1, f"this is no enclosure: {links}"
    run("mount", "-t", "tmpfs", "none", "/run")
    run("ip", "link", "set", "lo", "up")
    yield
    # Where an agent ended before its tasks, so that its resolver's stand-in took over.
    for folder in _with_stand_ins():
        handover.dismiss(folder)
    until(lambda: not _with_stand_ins(), "no stand-in runs")
    # A tunnel outlives its agent, and any agent whose probe was lost may have tried one.
    tunnels = [child for child in psutil.Process().children() if child.name() == "wireguard-go"]
    for tunnel in tunnels:
        tunnel.kill()
    psutil.wait_procs(tunnels, DEADLINE_S)


@pytest.fixture
def outside(machine: None) -> Iterator[str]:
    """Return the URL of a server elsewhere, which says from which address it was asked."""
    run("ip", "netns", "add", "sytnout")
    run("ip", "link", "add", "name", "sytnlan", "type", "veth", "peer", "name", "sytnout", "netns", "sytnout")
    run("ip", "addr", "add", f"{MACHINE}/24", "dev", "sytnlan")
    run("ip", "link", "set", "sytnlan", "up")
    run("ip", "-n", "sytnout", "addr", "add", f"{OUTSIDE}/24", "dev", "sytnout")
    run("ip", "-n", "sytnout", "link", "set", "sytnout", "up")
    server = subprocess.Popen(["nsenter", "--net=/run/netns/sytnout", "--", sys.executable, "-c", SAYS_WHO])
    try:
        yield f"http://{OUTSIDE}:{PORT}/"
    finally:
        server.kill()
        server.wait()
        run("ip", "link", "del", "sytnlan")
        run("ip", "netns", "del", "sytnout")
