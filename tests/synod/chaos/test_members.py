"""Membership changes on real clusters under load, followed by a check of the recorded history."""

import json
import shutil
from collections.abc import Callable

import pytest

from synod.local.state import free_ports
from tests.support.members import Chaos, synod, view, voters
from tests.support.waiting import until
from tests.synod.cli.conftest import Done, synod_alone

pytestmark = pytest.mark.slow


WAIT_S = 30.0


def member(c: Chaos, *arguments: str, alone: bool = False) -> Done:
    """Run ``synod member`` as an operator would; with ``alone``, in a separate process."""
    c.note(f"synod member {' '.join(arguments)}")
    how = synod_alone if alone else synod
    return how("member", *arguments, "--dir", str(c.cluster.folder))


def says(c: Chaos, node: int, text: str) -> bool:
    """Return whether a node's health message contains ``text``."""
    status = view(c, node).said
    return status is not None and text in status.health


@pytest.mark.long
@pytest.mark.timeout(240)
def test_cluster_grows_to_five_and_shrinks_to_three_under_load_removing_the_leader(
    chaos: Callable[[int], Chaos],
) -> None:
    c = chaos(3)
    c.start_client("ann", clients=1)
    c.start_client("bob", clients=1)
    c.progress()

    c.note("two nodes join")
    c.cluster.plan_joiner()  # simulate an interrupted addition, which ``grow`` must resume
    assert c.cluster.grow(5) == [4, 5]
    c.progress()
    until(lambda: voters(c) == {1, 2, 3, 4, 5}, "five vote")
    c.kill(c.follower())
    c.kill(c.follower())  # five voters tolerate two failures
    c.progress()
    c.restart(*c.cluster.nodes)
    c.progress()

    leader = c.leader()
    assert member(c, "remove", str(leader)).code == 0
    c.progress()
    assert c.leader() != leader
    assert leader not in c.cluster.nodes and c.cluster.pid(leader) is None
    again = member(c, "remove", str(leader))
    assert (again.code, again.out) == (0, f"node {leader} was already removed\n")

    original = next(node for node in c.cluster.nodes if node <= 3)
    assert member(c, "remove", str(original)).code == 0
    c.progress()
    until(lambda: voters(c) == {1, 2, 3, 4, 5} - {leader, original}, "three vote")
    # Three voters tolerate one failure. Spare the last node that the clients were configured with, since
    # they take up to ten seconds to discover the others (tests/journal/client/test_learned_members.py).
    c.kill(next(node for node in c.cluster.nodes if node > 3 and node != c.leader()))
    c.progress()
    c.finish()


@pytest.mark.timeout(240)
@pytest.mark.long
def test_node_that_lost_its_directory_is_refused_and_replaced(chaos: Callable[[int], Chaos]) -> None:
    c = chaos(3)
    c.start_client("ann", clients=1)
    c.progress()
    lost, leader = c.follower(), c.leader()
    [third] = {1, 2, 3} - {lost, leader}

    c.kill(lost)
    c.note(f"node {lost} loses its folder, and is started with --create")
    shutil.rmtree(c.cluster.node_folder(lost))
    state = json.loads((c.cluster.folder / "cluster.json").read_text())
    for plan in state["nodes"]:
        plan["created"] = plan["created"] and plan["node"] != lost
    (c.cluster.folder / "cluster.json").write_text(json.dumps(state))
    c.cluster.start_node(lost)
    until(lambda: says(c, lost, "no longer participates"), "the node says that it was disowned")
    assert says(c, lost, f"`synod member replace {lost} NEW=HOST:PORT`")
    c.progress()
    log = c.cluster.log(f"node-{lost}")
    assert log.read_text().count("event='node.disowned'") == 1
    logs = [c.cluster.log(f"node-{other}") for other in (leader, third)]
    until(lambda: [log.read_text().count("'peer.disowned'") for log in logs] == [1, 1], "both refuse it")

    c.note("its voice does not make a majority, after a restart of it neither")
    c.kill(lost)
    c.kill(third)
    c.cluster.start_node(lost)
    until(lambda: says(c, lost, "no longer participates"), "it remembers")
    until(lambda: says(c, leader, "no leader"), "the leader steps down")
    c.cluster.start_node(third)
    c.progress()

    [port] = free_ports(1)
    done = member(c, "replace", str(lost), f"4=127.0.0.1:{port}", alone=True)
    assert done.code == 0, done.err
    assert f"node 4 is now a voter in place of node {lost}" in done.out
    assert voters(c) == {leader, third, 4}
    c.progress()
    again = member(c, "replace", str(lost), f"4=127.0.0.1:{port}")
    assert again.code == 0, again.err
    c.kill(c.follower())
    c.progress()
    c.finish()


@pytest.mark.timeout(240)
def test_learner_serves_reads_without_voting_and_unsafe_removal_is_refused(
    chaos: Callable[[int], Chaos],
) -> None:
    c = chaos(3)
    here = ("--dir", str(c.cluster.folder))
    assert synod("put", "key", "value", *here).code == 0
    [port] = free_ports(1)
    endpoint = f"127.0.0.1:{port}"
    added = member(c, "add", f"4={endpoint}", "--json")
    assert added.code == 0, added.err
    others = ",".join(f"{node}={c.cluster.endpoint(node)}" for node in (1, 2, 3))
    assert added.json["command"] == (
        f"synod node --node 4 --dir {c.cluster.node_folder(4)} --listen {endpoint}"
        f" --direct-listen 127.0.0.1:{port + 200} --http-listen 127.0.0.1:{port + 100}"
        f" --cluster {c.cluster.cluster_id} --members {others} --join"
    )
    c.cluster.wait_ready(WAIT_S)
    assert synod("get", "key", "--endpoints", endpoint).out == "value"
    assert synod("tail", "--after", "0", "--limit", "1", "--endpoints", endpoint).code == 0
    listed = member(c, "list", "--json").json["members"]
    assert [(row["node"], row["voter"]) for row in listed] == [(1, True), (2, True), (3, True), (4, False)]
    shown = synod("status", "--json", *here).json["nodes"]
    assert [node["member"] for node in shown] == ["voter", "voter", "voter", "learner"]

    leader = c.leader()
    down, up = {1, 2, 3} - {leader}
    c.kill(down)
    refused = member(c, "remove", str(up))  # immediately: a node that just died must not count as live
    assert refused.code == 2
    assert "the majority would be lost: of the voters" in refused.err
    c.kill(up)
    until(lambda: says(c, leader, "no leader"), "the leader steps down")
    unserved = synod("put", "key", "two of three voters are down", "--timeout", "2", *here)
    assert unserved.code == 3
    local = synod("get", "key", "--consistency", "local", "--endpoints", endpoint)
    assert local.out == "value"

    c.cluster.start()
    c.cluster.wait_ready(WAIT_S)
    assert member(c, "promote", "4").code == 0
    assert member(c, "promote", "4").out == "node 4 is already a voter\n"
    assert voters(c) == {1, 2, 3, 4}
    for arguments, code, why in (
        (("add", "4"), 64, "is not NODE=HOST:PORT"),
        (("add", f"9={c.cluster.endpoint(1)}"), 64, "node 1 is at"),
        (("promote", "9"), 64, "node 9 is not a member"),
        (("replace", "9", "10=127.0.0.1:1"), 64, "node 9 is not a member"),
        (("replace", "1", "1=127.0.0.1:1"), 64, "needs a new number"),
    ):
        wrong = member(c, *arguments)
        assert (wrong.code, why in wrong.err) == (code, True), wrong
