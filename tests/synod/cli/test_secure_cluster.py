"""A cluster that nobody gets into without a token, made from nothing but what `synod init` prints."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from journal.security.identity import Role
from synod.cli.identities import ROLES
from tests.support.secure_machines import Machines
from tests.synod.cli.conftest import Done, Synod, synod_alone


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    here = Machines(tmp_path)
    try:
        for node in ("node 1", "node 2", "node 3"):
            here.start(node)
        ready = here.synod("status", "--wait", "120")
        assert ready.code == 0, ready
        here.start("scheduler")
        here.start("agent", "--introspection", "off", "--cgroup-parent", "")
        here.start("api", "--listen", "127.0.0.1:0", "--address-file", str(tmp_path / "address"))
        yield here
    finally:
        here.stop()


@pytest.mark.slow
def test_the_printed_commands_make_a_cluster_that_strangers_stay_out_of(
    machines: Machines, synod: Synod
) -> None:
    def operator(*words: str) -> Done:
        return synod(*words, *machines.target)

    done = synod("run", *machines.target, "--wait-for-capacity", "--wait", "--", "true")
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
    old = operator("token", "create", "reader", "--minutes", "0.0001", "--json").json["token"]
    assert "was valid until" in join(old)
    plain = synod("get", "a", *machines.target[:2])
    assert "call it with an identity" in plain.err

    eve = machines.folder / "eve"
    token = operator("token", "create", "reader", "--name", "eve", "--json").json["token"]
    assert synod("join", token, *machines.target[:2], "--dir", str(eve)).code == 0
    as_eve = (*machines.target[:2], "--identity", str(eve))
    assert "reader/eve may not" in synod("put", "a", "b", *as_eve).err
    assert operator("revoke", "eve").code == 0
    assert "reader/eve was revoked" in synod("get", "a", *as_eve).err


def test_roles_are_those_that_there_are() -> None:
    assert set(ROLES) == set(Role)
