"""A cluster that accepts TLS only, and ``synod logs`` and ``exec`` on another machine than the task's."""

import json
import os
import pty
import subprocess
import sys
import termios
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from journal.security.authority import Authority
from synod.local.state import free_ports
from tests.journal.security.identities import made
from tests.support.agent.prepared import prepared
from tests.support.paced import until

pytestmark = pytest.mark.system


DEADLINE_S = 120.0
ELSEWHERE = """
import ctypes, socket
if ctypes.CDLL(None).unshare(0x04000000):  # CLONE_NEWUTS
    raise SystemExit("cannot have a host name of its own")
socket.sethostname("elsewhere")
"""
"""Puts a command on a machine of another name. A task is looked for by that."""


class Cluster:
    """One node and one agent, as their commands start them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority.new("prod")
        self.agent_folder = folder / "agent"
        self.endpoint, self.http = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.processes = [
            self._start("node", "node", "1", "--node", "1", "--members", f"1={self.endpoint}", "--create"),
            self._start("agent", "agent", uuid.uuid4().hex, "--introspection", "off"),
        ]

    def _start(self, role: str, program: str, name: str, *more: str) -> subprocess.Popen[bytes]:
        identity = self.identity(role, name)
        words = [*synod(program), "--dir", str(self.folder / role), "--identity", identity, *more]
        if role == "node":
            words += ["--listen", self.endpoint, "--cluster", "prod"]
        else:
            words += ["--endpoints", self.endpoint, "--http-listen", self.http]
        with (self.folder / f"{role}.log").open("ab") as log:
            return subprocess.Popen(words, stdout=log, stderr=log)

    def identity(self, role: str, name: str) -> str:
        folder = self.folder / f"{role}-{name}"
        if not folder.exists():
            made(folder, self.authority, role, name, ["127.0.0.1"])
        return str(folder)

    def command(self, *words: str, who: tuple[str, str] | None = ("operator", "ann")) -> list[str]:
        """Return a command of the CLI, on another machine."""
        identity = ["--identity", self.identity(*who)] if who else []
        name, *rest = words
        return prepared(ELSEWHERE, name, "--endpoints", self.endpoint, "--timeout", "60", *identity, *rest)

    def ask(
        self, *words: str, given: bytes = b"", who: tuple[str, str] | None = ("operator", "ann")
    ) -> tuple[int, str, str]:
        done = subprocess.run(
            self.command(*words, who=who), input=given, capture_output=True, timeout=DEADLINE_S, check=False
        )
        return done.returncode, done.stdout.decode(), done.stderr.decode()

    def task(self, script: str) -> str:
        """Run a task, as soon as there is an agent."""
        found: list[str] = []

        def run() -> bool:
            _, out, _ = self.ask("run", "--json", "--", "sh", "-c", script)
            found.extend(each["task"] for each in json.loads(out or "{}").get("placed", ()))
            return bool(found)

        until(run)
        return found[0]

    def audited(self, event: str) -> list[dict[str, object]]:
        lines = (self.agent_folder / "audit.log").read_text().splitlines()
        return [each for each in map(json.loads, lines) if each["event"] == event]


def runs(lasting: str) -> bool:
    """Whether a ``sleep`` of just this time runs."""
    return bool(subprocess.run(["pgrep", "-f", f"^sleep {lasting}"], capture_output=True, check=False).stdout)


def synod(*words: str) -> list[str]:
    return [sys.executable, "-m", "synod", *words]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    there = Cluster(tmp_path)
    yield there
    for process in reversed(there.processes):  # the agent takes leave of the node
        process.terminate()
        process.wait(DEADLINE_S)


def test_into_a_task_from_another_machine(cluster: Cluster) -> None:
    task = cluster.task("echo one; exec sleep 600")
    until(lambda: cluster.ask("logs", task) == (0, "one\n", ""))

    script = "cat; echo oops >&2; exit 3"
    assert cluster.ask("exec", task, "--", "sh", "-c", script, given=b"hello\n") == (3, "hello\n", "oops\n")
    code, _, err = cluster.ask("exec", task, "--", "true", who=("reader", "rob"))
    assert code == 1 and "reader/rob may not do this: it requires the role operator or api" in err

    lasting = f"{600 + time.time() % 1:.9f}"
    with Terminal(cluster.command("exec", task, "--", "sh")) as shell:
        shell.say("stty size; echo $TERM\n", "33 100")
        shell.resize(40, 120)
        shell.say("until [ \"$(stty size)\" = '40 120' ]; do :; done; echo resized | tr a-z A-Z\n", "RESIZED")
        shell.say(f"sleep {lasting}\n")
        until(lambda: runs(lasting))  # Ctrl-C drops what was typed and not read
        shell.say("\x03")
        until(lambda: not runs(lasting))
        shell.say("exit 5\n")
        assert shell.process.wait(DEADLINE_S) == 5

    gone = subprocess.Popen(cluster.command("exec", task, "--", "sleep", lasting), stdin=subprocess.PIPE)
    until(lambda: any(each["command"] == f"sleep {lasting}" for each in cluster.audited("exec.begun")))
    gone.kill()
    gone.communicate()
    until(lambda: len(cluster.audited("exec.ended")) == len(cluster.audited("exec.begun")))
    assert not runs(lasting)
    who = {each["who"] for each in cluster.audited("exec.begun")}
    assert who == {"operator/ann"} and "hello" not in (cluster.agent_folder / "audit.log").read_text()

    trusted = f"{cluster.identity('node', '1')}/trusted.pem"
    reader = f"{cluster.identity('reader', 'prometheus')}/identity.pem"
    curl = ["curl", "-sS", "--cacert", trusted, "--cert", reader, f"https://{cluster.http}/metrics"]
    assert b"synod_" in subprocess.run(curl, capture_output=True, check=True).stdout
    assert cluster.ask("stop", "--wait", task)[0] == 0


class Terminal:
    """A process in a terminal of its own."""

    def __init__(self, words: list[str]) -> None:
        self._ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (33, 100))
        self.process = subprocess.Popen(
            ["setsid", "--ctty", "--wait", *words],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env={**os.environ, "TERM": "xterm", "PS1": "$ "},
        )
        os.close(theirs)

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._ours)

    def resize(self, rows: int, columns: int) -> None:
        termios.tcsetwinsize(self._ours, (rows, columns))

    def say(self, text: str, answer: str = "") -> None:
        """Type, and wait for an answer."""
        os.write(self._ours, text.encode())
        said = ""
        while answer not in said:
            said += os.read(self._ours, 4096).decode()
