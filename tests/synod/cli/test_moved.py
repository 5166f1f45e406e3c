"""Clusters of real nodes that move: one node after the command, all of them after a note on each folder."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.support.waiting import until
from tests.synod.cli.conftest import FAST, READY_S, Synod


@pytest.fixture
def moving(tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path / "moving", nodes=3, node_args=FAST)
    cluster.start()
    try:
        cluster.wait_ready(READY_S)
        yield cluster
    finally:
        cluster.stop()


def health(cluster: LocalCluster, node: int) -> str:
    said = next(view.said for view in cluster.status() if view.node == node)
    return said.health if said is not None else ""


@pytest.mark.slow
def test_one_node_moves_and_then_all_do(synod: Synod, moving: LocalCluster) -> None:
    here = ("--dir", str(moving.folder), "--timeout", "30")
    assert synod("put", "a", "1", *here).code == 0
    [port] = free_ports(1)
    moved = synod("member", "move", "2", f"127.0.0.1:{port}", *here)
    assert "the address of node 2 changed from" in moved.out and f"to 127.0.0.1:{port}" in moved.out, moved
    assert synod("status", "--wait", "30", "--dir", str(moving.folder)).code == 0
    listed = synod("member", "list", "--json", *here).json["members"]
    assert [each["endpoint"] for each in listed] == moving.endpoints
    assert [each["voter"] for each in listed] == [True] * 3
    again = synod("member", "move", "2", f"127.0.0.1:{port}", *here)
    assert again.out == f"the address of node 2 is already 127.0.0.1:{port}\n"
    for arguments, code, why in (
        (("9", "127.0.0.1:1"), 64, "node 9 is not a member"),
        (("2", moving.endpoint(1)), 64, f"at {moving.endpoint(1)} is node 1, not node 2"),
        (("2", "nowhere"), 64, "is not host:port"),
    ):
        wrong = synod("member", "move", *arguments, *here)
        assert (wrong.code, why in wrong.err) == (code, True), wrong

    state = json.loads((moving.folder / "cluster.json").read_text())
    folder = ("--dir", str(moving.node_folder(1)), "--cluster", moving.cluster_id)
    ports = free_ports(3)
    members = ",".join(f"{node}=127.0.0.1:{port}" for node, port in enumerate(ports, 1))
    runs = synod("node", "--moved", "--node", "1", *folder, "--members", members)
    assert runs.code == 1 and "is locked" in runs.err
    moving.stop()
    for plan, port in zip(state["nodes"], ports, strict=True):
        plan["endpoint"] = f"127.0.0.1:{port}"
    (moving.folder / "cluster.json").write_text(json.dumps(state | {"running": {}}))
    moving.start_node(1)
    until(lambda: "reaches no other member: 2 at" in health(moving, 1), "it says what it knows")
    moving.stop()
    for node in (1, 2, 3):
        folder = ("--dir", str(moving.node_folder(node)), "--cluster", moving.cluster_id)
        noted = synod("node", "--moved", "--node", str(node), *folder, "--members", members)
        assert noted.code == 0 and f"-> 127.0.0.1:{ports[2]}" in noted.out, noted
    moving.start()
    assert synod("status", "--wait", "30", "--dir", str(moving.folder)).code == 0
    assert synod("get", "a", *here).out == "1"

    def told() -> bool:
        found = synod("member", "list", "--json", *here).json["members"]
        return [each["endpoint"] for each in found] == moving.endpoints

    until(told, "the journal has the new addresses")


def test_what_is_no_move_of_all_is_refused(synod: Synod, tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "one", nodes=1, node_args=FAST)
    cluster.start()
    try:
        cluster.wait_ready(READY_S)
    finally:
        cluster.stop()
    at = cluster.endpoint(1)
    given = {"--node": "1", "--dir": str(cluster.node_folder(1)), "--cluster": cluster.cluster_id}
    for changes, code, why in (
        ({}, 64, "--moved needs --members"),
        (
            {"--members": "2=127.0.0.1:1"},
            1,
            f"node 2 is not a member according to {cluster.node_folder(1)}: 1={at}",
        ),
        ({"--members": "1=127.0.0.1:1", "--cluster": "x"}, 1, "not to 'x'"),
        ({"--members": "1=127.0.0.1:1", "--node": "2"}, 1, "belongs to node 1, not to node 2"),
        ({"--members": "1=127.0.0.1:1", "--dir": str(tmp_path / "none")}, 1, "holds no data"),
        ({"--members": f"1={at}"}, 0, ""),
    ):
        options = [word for option in (given | changes).items() for word in option]
        done = synod("node", "--moved", *options)
        assert (done.code, why in done.err) == (code, True), done
    assert not (cluster.node_folder(1) / "moved.json").exists()
    assert synod("node", "--moved", "--create", *[word for pair in given.items() for word in pair]).code == 64
    assert synod("node", *[word for pair in given.items() for word in pair]).code == 64
