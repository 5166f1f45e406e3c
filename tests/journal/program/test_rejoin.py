"""Real nodes lose their data directories and rejoin automatically, under a recorded and checked load."""

import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import trio

from journal.client import ClientConfig
from journal.errors import Unavailable
from journal.repair.old_copies import OLD_COPY
from journal.storage.identity import open_folder
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import PROMISED, PROMISED_COPY
from journal.sync import connect
from journal.types import NodeId
from synod.local import LocalCluster
from synod.local.commands import start_words
from synod.local.state import ADD, NodePlan, State
from tests.harness.sets import long
from tests.support.members import synod as command
from tests.support.members import voters
from tests.support.waiting import until
from tests.synod.chaos.conftest import Chaos
from tests.synod.cli.conftest import FAST, Synod

pytestmark = pytest.mark.slow


PATIENT = ClientConfig(timeout_s=40.0)
VOTES_UNDER_ITS_OLD_NUMBER = """
import sys
from dataclasses import replace
import journal.repair.old_copies
from journal.node.membership.incarnations import Identities
from journal.program import node as program
journal.repair.old_copies.holds = lambda *_arguments: True
Identities.admit = lambda self, peer, incarnation, members, newest, reply: reply(peer)
async def rejoin(options, reason, log):
    create = replace(options, create=True, rejoin="")
    (await program._open(create)).close()
    return True
program._rejoin = rejoin
from synod.cli.app import run
sys.exit(run(sys.argv[1:]))
"""
"""Three planted bugs: a node recreates its directory under its old id, its peers do not check incarnations,
and it ignores that they know later storage positions for it."""


class Rejoining(LocalCluster):
    """A cluster whose nodes run a substitute program."""

    program: Sequence[str] = ("-m", "synod")

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        return [sys.executable, "-P", *self.program, *command]


@pytest.fixture
def rejoining(tmp_path: Path) -> Iterator[Callable[..., Chaos]]:
    made: list[Chaos] = []

    def start(way: str = "voter", program: Sequence[str] = ("-m", "synod")) -> Chaos:
        cluster = Rejoining.create(tmp_path / "cluster", nodes=3, node_args=FAST, rejoin=way)
        cluster.program = program
        made.append(Chaos(tmp_path, 3, cluster))
        return made[-1]

    yield start
    for one in made:
        one.close()


def lose_folder(c: Any, node: int) -> None:
    c.kill(node)
    c.note(f"node {node} loses its folder, and is started as ever")
    shutil.rmtree(c.cluster.node_folder(node))
    c.cluster.start_node(node)


def log(c: Any, node: int) -> str:
    text: str = c.cluster.log(f"node-{node}").read_text()
    return text


@pytest.mark.long
def test_node_that_lost_its_directory_votes_again_under_a_new_id(rejoining: Callable[..., Chaos]) -> None:
    c = rejoining()
    c.start_client("ann")
    c.progress()
    lost = c.follower()
    [third] = {1, 2, 3} - {lost, c.leader()}
    lose_folder(c, lost)
    until(lambda: voters(c) == {1, 2, 3, 4} - {lost}, "it votes again")
    c.kill(third)
    c.progress()  # which needs its vote
    c.restart(third)
    c.kill(lost)
    c.restart(lost)  # the same command, and its new folder
    assert voters(c) == {1, 2, 3, 4} - {lost}
    lose_folder(c, lost)
    until(lambda: voters(c) == {1, 2, 3, 5} - {lost}, "it votes once more")
    c.progress()
    c.finish()
    assert "Traceback" not in log(c, lost)


def test_node_with_a_damaged_or_replaced_directory_rejoins_as_a_learner_and_keeps_the_old_files(
    rejoining: Callable[..., Chaos],
) -> None:
    c = rejoining("learner")
    here = ("--dir", str(c.cluster.folder))
    assert command("put", "key", "value", *here).code == 0
    lost = c.follower()
    folder = c.cluster.node_folder(lost)

    c.kill(lost)
    storage = LevelDBStorage(folder, create=False)
    storage.write_now([(PROMISED, b"damaged"), (PROMISED_COPY, b"damaged")], sync=True)
    storage.close()
    c.cluster.start_node(lost)
    until(lambda: learners(c) == {4}, "it is a learner")
    c.cluster.wait_ready(30.0)
    assert voters(c) == {1, 2, 3} - {lost}
    assert (folder / "lost" / "CURRENT").exists()
    assert "is damaged" in log(c, lost)
    endpoint = c.cluster.endpoint(lost)
    until(lambda: command("get", "key", "--consistency", "local", "--endpoints", endpoint).out == "value")
    assert command("member", "promote", "4", *here).code == 0

    c.kill(lost)
    (folder / "CURRENT").write_text("MANIFEST-999999\n")
    c.cluster.start_node(lost)
    until(lambda: learners(c) == {5}, "it is a learner again")
    c.cluster.wait_ready(30.0)

    c.kill(lost)  # a directory with its id but another incarnation: the peers refuse it
    shutil.rmtree(folder)
    trio.run(other_folder, folder, c.cluster.cluster_id, lost)
    c.cluster.start_node(lost)
    until(lambda: learners(c) == {6}, "it is one once more")
    assert "has another incarnation" in log(c, lost)

    c.cluster.wait_ready(30.0)
    c.kill(lost)  # LevelDB itself would not notice a missing write-ahead log
    for file in folder.glob("*.log"):
        file.unlink()
    c.cluster.start_node(lost)
    until(lambda: learners(c) == {7}, "it is one a last time")
    assert "the log was cut short" in log(c, lost)
    assert "Traceback" not in log(c, lost)


def learners(c: Any) -> set[int]:
    said = next(view for view in c.cluster.status() if view.node == c.leader()).said
    return {int(each.node) for each in said.members if not each.voter}


async def other_folder(folder: Path, cluster: str, place: int) -> None:
    new = {"node": NodeId(5), "joins": True, "stands_for": NodeId(place)}
    (await open_folder(folder, cluster=cluster, create=True, **new)).close()  # type: ignore[arg-type]


def copied(c: Any, node: int) -> Path:
    """Copy a node's directory at a single instant, as a machine snapshot does."""
    copy: Path = c.folder / f"copy-{node}"
    c.pause(node)
    shutil.copytree(c.cluster.node_folder(node), copy)
    c.resume(node)
    return copy


def put_back(c: Any, node: int, copy: Path) -> None:
    c.note(f"node {node} is put back from a copy")
    shutil.rmtree(c.cluster.node_folder(node))
    copy.rename(c.cluster.node_folder(node))


@pytest.mark.long
def test_node_restored_from_an_old_copy_votes_again_under_a_new_id(rejoining: Callable[..., Chaos]) -> None:
    c = rejoining()
    c.start_client("ann")
    c.progress()
    old = c.leader()
    copy = copied(c, old)
    c.progress()
    c.kill(old)
    put_back(c, old, copy)
    c.cluster.start_node(old)
    until(lambda: voters(c) == {1, 2, 3, 4} - {old}, "it votes again")
    assert OLD_COPY in log(c, old)
    c.progress()
    c.finish()


def test_cluster_restored_entirely_from_old_copies_is_detected_and_keeps_its_directories(
    rejoining: Callable[..., Chaos],
) -> None:
    """The copies are from different times. No quorum is left to rejoin, so an operator must decide."""
    c = rejoining()
    cluster = c.cluster
    c.start_client("ann")
    copies = {}
    for node in cluster.nodes:
        c.progress()
        copies[node] = copied(c, node)
    c.progress()
    for node, copy in copies.items():
        c.kill(node)
        put_back(c, node, copy)
    for node in cluster.nodes:
        cluster.start_node(node)
    for node in (1, 2):
        until(lambda node=node: "until the others have a leader" in log(c, node), "it waits")  # type: ignore[misc]
    here = ("--dir", str(cluster.folder))
    done = command("quorum", *here)
    assert done.code == 3
    assert "nodes 1 and 2 cannot vote with an old copy of the data" in done.out
    assert "synod snapshot restore --from-folder DIR" in done.out
    assert not list(cluster.folder.glob("*/lost"))

    cluster.stop()
    new = str(c.folder / "new")
    done = command("snapshot", "restore", "--from-folder", str(cluster.folder), "--dir", new)
    assert done.code == 0, done.err
    assert "The directory of node 1 is an old copy" in done.out
    assert "Writes acknowledged after revision" in done.out


@pytest.mark.parametrize("program", [("-m", "synod"), long(("-c", VOTES_UNDER_ITS_OLD_NUMBER))])
def test_rejoin_waits_if_the_lost_vote_would_be_needed_for_a_quorum(
    rejoining: Callable[..., Chaos], program: Sequence[str]
) -> None:
    """Nodes 2 and 3 acknowledge an offer. Then 2 goes down and 3 loses its data; 1 never saw the offer."""
    c = rejoining(program=program)
    cluster = c.cluster
    with connect(cluster.endpoints, config=PATIENT) as journal:
        journal.put(b"before", b"1")
        c.kill(1)
        journal.put(b"acknowledged", b"1")
    c.kill(2)
    c.kill(3)
    shutil.rmtree(cluster.node_folder(3))
    cluster.start_node(1)
    cluster.start_node(3)
    hasty = ClientConfig(timeout_s=2.0)
    with connect([cluster.endpoint(1), cluster.endpoint(3)], config=hasty) as journal:
        if program[0] == "-c":
            until(lambda: cluster.leader() is not None, "they lead without node 2")
            assert journal.get(b"acknowledged") is None, "the planted bugs did no harm"
            return
        until(lambda: "node.rejoin_waits" in log(c, 3), "it waits")
        with pytest.raises(Unavailable):
            journal.get(b"acknowledged")
    cluster.start_node(2)
    until(lambda: cluster.leader() is not None and voters(c) == {1, 2, 4}, "all vote again")
    with connect(cluster.endpoints, config=PATIENT) as journal:
        assert journal.get(b"acknowledged") is not None


def test_removed_node_does_not_rejoin_and_logs_why(rejoining: Callable[..., Chaos]) -> None:
    c = rejoining()
    lost = c.follower()
    c.kill(lost)
    assert command("member", "remove", str(lost), "--endpoints", ",".join(c.cluster.endpoints)).code == 0
    shutil.rmtree(c.cluster.node_folder(lost))
    c.cluster.start_node(lost)
    until(lambda: c.cluster.exit_code(f"node-{lost}") is not None, "it ends")
    assert c.cluster.exit_code(f"node-{lost}") == 1
    assert "is no longer a member of the cluster" in log(c, lost)
    assert not (c.cluster.node_folder(lost) / "CURRENT").exists()


def test_up_with_rejoin_restores_a_node_that_lost_its_directory(synod: Synod, tmp_path: Path) -> None:
    where = ("--dir", str(tmp_path / "cluster"))
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=3, node_args=FAST)
    try:
        assert synod("up", "--detach", *where).code == 0
        lost = cluster.leader() or 1
        cluster.kill_node(lost)
        shutil.rmtree(cluster.node_folder(lost))
        up = synod("up", "--detach", "--rejoin", "voter", *where)
        assert up.code == 0, up.err
        assert synod("put", "key", "value", *where).code == 0

        def shown() -> dict[int, tuple[int, str]]:
            nodes = synod("status", "--json", *where).json["nodes"]
            return {node["node"]: (node["number"], node["member"]) for node in nodes}

        others = {node: (node, "voter") for node in {1, 2, 3} - {lost}}
        until(lambda: shown() == {**others, lost: (4, "voter")}, "it votes again")
        assert f"{lost} as 4" in synod("status", *where).out
        cluster.kill_node(lost)
        nodes = synod("status", "--json", *where).json["nodes"]
        assert {node["member"] for node in nodes} == {"voter"}, (
            "a node that is down is found by its configured id"
        )
        again = synod("up", "--detach", "--nodes", "4", *where)
        assert again.code == 0, again.err
        assert shown() == {**others, lost: (4, "voter"), 5: (5, "voter")}, "its number is taken"
    finally:
        cluster.stop()


def test_local_cluster_of_one_node_is_started_without_the_rejoin_option(tmp_path: Path) -> None:
    """No other node could readmit it, so the option would be refused as a mistake."""
    plan = NodePlan(1, "h:1", created=True)
    state = State("c", [plan], [], [], [], rejoin="voter")
    assert start_words(state, plan) == []
    state.nodes.append(NodePlan(2, "h:2", joins=True, todo=ADD))
    assert start_words(state, plan) == [], "a node that is only planned is not a member yet"
    state.nodes[1].todo = ""
    assert start_words(state, plan) == ["--members", "1=h:1,2=h:2", "--rejoin", "voter"]
    assert start_words(state, NodePlan(2, "h:2", joins=True)) == ["--members", "1=h:1,2=h:2", "--join"]


@pytest.mark.parametrize(
    ("more", "why"),
    [
        (("--members", "1=h:1,2=h:2", "--create"), "--rejoin is not for the first start"),
        (("--members", "2=h:2", "--join"), "--rejoin is not for the first start"),
        ((), "--rejoin needs --members"),
        (("--members", "1=h:1"), "--rejoin needs --members"),
    ],
)
def test_invalid_rejoin_options_are_refused(more: tuple[str, ...], why: str, tmp_path: Path) -> None:
    here = ("--node", "1", "--dir", str(tmp_path / "d"), "--listen", "h:1", "--cluster", "c")
    done = command("node", *here, "--rejoin", "voter", *more)
    assert done.code == 64
    assert why in done.err
