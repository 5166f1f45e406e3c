"""A revoked node gets nothing more from its peers, until it is back with a new identity."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from journal.security.credentials import Credentials
from tests.harness.sets import in_ci
from tests.support.paced import until
from tests.support.secure_machines import Machines
from tests.synod.cli.conftest import FAST, Synod

pytestmark = pytest.mark.slow


NODES = (1, 2, 3)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    here = Machines(tmp_path)
    try:
        for node in NODES:
            here.start(f"node {node}", *FAST)
        assert here.synod("status", "--wait", "120").code == 0
        yield here
    finally:
        here.stop()


@pytest.mark.parametrize("role", in_ci(1, ["leader", "follower"]))
def test_a_revoked_node_gets_no_data_until_it_has_a_new_identity(
    role: str, machines: Machines, synod: Synod
) -> None:
    operator = (*machines.target[2:], "--timeout", "60")
    target = (*machines.target[:2], *operator)
    endpoints = dict(zip(NODES, machines.target[1].split(","), strict=True))

    def nodes() -> dict[int, Any]:
        return {each["node"]: each for each in synod("status", "--json", *target).json["nodes"]}

    def listed() -> dict[str, Any]:
        return {each["who"]: each for each in synod("ca", "list", "--json", *target).json["identities"]}

    def restart(node: int, *more: str) -> None:
        machines.processes[node - 1].terminate()
        machines.processes[node - 1].wait(60)
        machines.commands[f"node {node}"] = [w for w in machines.commands[f"node {node}"] if w != "--create"]
        machines.start(f"node {node}", *FAST, *more)
        machines.processes[node - 1] = machines.processes.pop()

    def refuses(node: int) -> bool:
        """Whether ``node`` has dialled the revoked one since it started, and turned it down."""
        log = (machines.folder / f"node {node}.log").read_text().rpartition("rpc.listening")[2]
        return any("peer.refused" in line and f"node/{out} was revoked" in line for line in log.splitlines())

    def has_key() -> bool:
        local = ("--consistency", "local", "--endpoints", endpoints[out])
        return synod("get", "later", *operator, *local).out.strip() == "secret"

    until(lambda: all(listed()[f"node/{node}"]["state"] == "valid" for node in NODES))
    assert listed()["node/1"]["expires_s"] == Credentials(machines.folder / "node 1/identity").expires_at
    out = next((node for node, said in nodes().items() if said["role"] == role), 1)
    others = [node for node in NODES if node != out]
    rest = (*operator, "--endpoints", ",".join(endpoints[node] for node in others))

    assert "Its peers send it nothing more" in synod("revoke", f"node/{out}", *rest).out
    until(lambda: all(map(refuses, others)))
    assert synod("put", "later", "secret", *rest).code == 0
    until(lambda: f"no leader; refused by node {others[0]}: " in nodes()[out]["health"])
    assert listed()[f"node/{out}"]["state"] == "revoked"
    assert not has_key()

    restart(others[0])  # it knows of the revocation from its disk
    until(lambda: refuses(others[0]))
    assert synod("put", "even later", "v", *rest).code == 0
    assert not has_key()

    token = synod("token", "create", "node", "--name", str(out), "--json", *rest).json["token"]
    restart(out, "--join-token", token)
    until(has_key)
    assert synod("status", "--wait", "120", *target).code == 0
    assert listed()[f"node/{out}"]["state"] == "valid"
    assert synod("secret", "rotate-key", *target).code == 0

    machines.processes[others[1] - 1].kill()
    assert synod("revoke", "reader/ghost", "--unlisted", *target).code == 0
    rows = [line.split() for line in synod("ca", "list", *target).out.splitlines()]
    assert [f"node/{others[1]}", "-", "unknown"] in rows and ["reader/ghost", "-", "revoked"] in rows
