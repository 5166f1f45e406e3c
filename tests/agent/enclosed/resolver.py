"""What tasks resolve names by, while the machine changes it."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from ipaddress import IPv4Interface
from pathlib import Path

import pytest
import structlog
import trio

from agent.dns.listening import ROUTED, Listening, remove_routes
from agent.process.names import COVERED, NSCD, NSSWITCH, RESOLVER, resolver_files
from agent.process.remounts import remount, versions_of
from agent.supervision.state import identify
from cluster.records import ContainerDefinition
from tests.agent.enclosed.conftest import run
from tests.names.world import BEYOND, Beyond

SERVER = "127.53.0.9"
LOOKS_UP = """
import json, os, sys
from agent.supervision.isolation import protect
protect([], json.loads(sys.argv[1]))
os.execvp("sh", ["sh", "-c", "while read name; do getent hosts $name | grep -m1 . || echo none; done"])
"""


@pytest.fixture
def etc(tmp_path):
    """An /etc of the test's own. A module that is not installed is UNAVAIL: here that is final."""
    run("mount", "-t", "tmpfs", "tmpfs", "/etc")
    NSSWITCH.write_text("hosts: files mdns4_minimal [UNAVAIL=return] resolve [UNAVAIL=return] dns\n")
    RESOLVER.symlink_to(tmp_path / "not-there-yet")
    yield
    run("umount", "-l", "/etc")


def replace_file(path: Path, text: str) -> None:
    staged = path.with_suffix(".new")
    staged.write_text(text)
    staged.replace(path)


async def test_a_process_asks_its_own_resolver_whatever_becomes_of_the_machines(etc, tmp_path, nursery):
    await nursery.start(Beyond().serve, SERVER, 53)
    files = resolver_files(ContainerDefinition(name="main", dns_servers=(SERVER,)), tmp_path)
    command = [sys.executable, "-c", LOOKS_UP, json.dumps(files)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:  # noqa: ASYNC220
        (tmp_path / "spec.json").write_text(json.dumps({"files": files}))
        (tmp_path / "process.json").write_text(json.dumps(identify(process.pid)))

        async def look_up() -> str:
            process.stdin.write(b"www.example\n")
            return (await trio.to_thread.run_sync(process.stdout.readline)).decode().split()[0]

        assert await look_up() == BEYOND
        (tmp_path / "not-there-yet").write_text("nameserver 127.0.0.53\n")
        assert await look_up() == BEYOND and not remount(tmp_path)
        for path, text in ((RESOLVER, "nameserver 127.0.0.1\n"), (NSSWITCH, NSSWITCH.read_text())):
            before = versions_of(COVERED)
            replace_file(path, text)
            assert await look_up() == "none" and versions_of(COVERED) != before
            assert remount(tmp_path) and await look_up() == BEYOND
            assert path.read_text() == text, "the machine keeps its own"


def test_nscd_is_passed_by(etc, tmp_path):
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    try:
        NSCD.parent.mkdir()
        NSCD.touch()
        assert str(NSCD) in resolver_files(ContainerDefinition(name="main", dns_servers=(SERVER,)), tmp_path)
        assert not resolver_files(ContainerDefinition(name="main"), tmp_path)
    finally:
        run("umount", "/run")


async def test_the_route_comes_back_and_a_port_that_was_taken_is_noticed():
    with Listening(structlog.get_logger()) as listening:
        with socket.socket(type=socket.SOCK_DGRAM) as rival:
            rival.bind(("0.0.0.0", 53))
            await listening.for_containers("i", IPv4Interface("172.17.0.1/16"), None, is_docker=True)
            assert "has port 53" in listening.failure and not await listening.has_become_free()
        assert await listening.has_become_free()
        run("ip", "route", "del", "local", str(ROUTED), "dev", "lo")
        run("ip", "route", "add", "default", "dev", "lo", "src", "127.0.0.1")
        await listening.repair()
        assert str(ROUTED) in run("ip", "route", "show", "table", "local")
        with socket.socket(type=socket.SOCK_DGRAM) as other_agent:
            other_agent.bind((str(ROUTED[7]), 53))
            remove_routes()
            assert str(ROUTED) in run("ip", "route", "show", "table", "local")
    remove_routes()
    assert "240." not in run("ip", "route", "show", "table", "local")
