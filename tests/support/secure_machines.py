"""The machines of a secure cluster, as directories and processes."""

import shlex
import subprocess
import sys
from pathlib import Path

from synod.local.commands import overridden
from synod.local.state import free_ports
from tests.synod.cli.conftest import Done, synod_alone


class Machines:
    """Each process has a folder of its own, as if it were on its own machine."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        ports = free_ports(3)
        self.members = ",".join(f"{node}=127.0.0.1:{port}" for node, port in enumerate(ports, 1))
        told = self.found("prod", folder / "node 1")
        self.target = ("--endpoints", told["endpoints"], "--identity", told["operator"])
        self.commands = {start["what"]: shlex.split(start["command"])[1:] for start in told["starts"]}
        self.processes: list[subprocess.Popen[bytes]] = []

    def found(self, cluster: str, folder: Path):
        words = ["--members", self.members, "--dir", str(folder), "--agents", "1", "--json"]
        return synod_alone("init", "--cluster", cluster, *words).json

    def synod(self, *arguments: str) -> Done:
        return synod_alone(*arguments, *self.target, timeout_s=150)

    def start(self, what: str, *more: str) -> None:
        words = self.commands[what]
        [place] = [words.index(option) + 1 for option in ("--dir", "--identity") if option in words]
        words[place] = str(self.folder / what)
        with (self.folder / f"{what}.log").open("ab") as log:
            command = [sys.executable, "-m", "synod", *overridden(words, more)]
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def stop(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait(30)
