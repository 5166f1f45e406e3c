"""A cluster that nobody gets into without a token, made from nothing but what `synod init` prints."""

from __future__ import annotations

import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from journal.security.identity import Role
from synod.cli.identities import ROLES
from synod.local.state import free_ports
from tests.synod.cli.conftest import FAST, Done, synod_alone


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
            command = [sys.executable, "-m", "synod", *words, *more]
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def stop(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait(30)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    here = Machines(tmp_path)
    try:
        for node in ("node 1", "node 2", "node 3"):
            here.start(node, *FAST)
        ready = here.synod("status", "--wait", "120")
        assert ready.code == 0, ready
        here.start("scheduler")
        here.start("agent", "--introspection", "off", "--cgroup-parent", "")
        here.start("api", "--listen", "127.0.0.1:0", "--address-file", str(tmp_path / "address"))
        yield here
    finally:
        here.stop()


def test_the_printed_commands_make_a_cluster_that_strangers_stay_out_of(machines: Machines) -> None:
    synod = machines.synod
    done = synod_alone("run", *machines.target, "--wait-for-capacity", "--wait", "--", "true", timeout_s=150)
    assert done.code == 0, done

    def join(token: str) -> str:
        stranger = synod_alone(
            "join", token, *machines.target[:2], "--dir", str(machines.folder / "stranger")
        )
        assert stranger.code != 0
        return stranger.err

    assert "used already" in join(machines.commands["scheduler"][-1])
    other = machines.found("other", machines.folder / "other")
    assert "does not belong to the token's cluster" in join(shlex.split(other["starts"][-1]["command"])[-1])
    old = synod("token", "create", "reader", "--minutes", "0.0001", "--json").json["token"]
    assert "was valid until" in join(old)
    plain = synod_alone("get", "a", *machines.target[:2])
    assert "call it with an identity" in plain.err

    eve = machines.folder / "eve"
    token = synod("token", "create", "reader", "--name", "eve", "--json").json["token"]
    assert synod_alone("join", token, *machines.target[:2], "--dir", str(eve)).code == 0
    as_eve = (*machines.target[:2], "--identity", str(eve))
    assert "reader/eve may not" in synod_alone("put", "a", "b", *as_eve).err
    assert synod("revoke", "eve").code == 0
    assert "reader/eve was revoked" in synod_alone("get", "a", *as_eve).err


def test_roles_are_those_that_there_are() -> None:
    assert set(ROLES) == set(Role)
