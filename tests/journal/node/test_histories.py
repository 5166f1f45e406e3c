"""Clusters that share an id are told apart: a client with revisions from another history is refused."""

import re
from itertools import permutations

import pytest
from trio.testing import MockClock

from journal.errors import Disowned, InvalidRequest, RevisionInFuture, WrongCluster
from journal.model.witness import (
    MD_CLUSTER,
    MD_HISTORY,
    Pin,
    Witness,
    find_witness,
    is_same_history,
    new_mark,
    read_witness,
    witness_of,
)
from journal.offers import Offer, Put, pack_batch, pack_offer
from journal.types import NodeId

from .cluster import running
from .test_identities import TWO, admit
from .test_node import call

HERE = "prod/1.01020304"
ANEW = "prod/1.11121314,2.11121314"


async def test_recreated_cluster_is_told_apart_by_the_data_directory_ids_of_its_nodes(
    autojump_clock: MockClock,
) -> None:
    async with running(3) as cluster:
        node = cluster.nodes[1]
        before = read_witness(await cluster.until(lambda: node.history))
        assert before.folders.keys() == {1}
        await admit(node, 2, TWO)
        here = read_witness(node.history)
        assert here.folders == {**before.folders, NodeId(2): TWO[:4].hex()}
        for witness in (here, before):
            node.check_history(witness)
        other = Witness("test", {NodeId(1): "0" * 8, NodeId(2): "0" * 8})
        with pytest.raises(WrongCluster, match="cluster test was created again under the same id"):
            node.check_history(other)
        for replaced in ({**other.folders, NodeId(2): here.folders[NodeId(2)]}, {NodeId(7): "0" * 8}):
            node.check_history(Witness("test", replaced))  # nodes lose their directories or are replaced
        with pytest.raises(WrongCluster, match="this is cluster test, not prod"):
            node.check_history(here._replace(cluster="prod"))


async def test_offer_from_a_client_that_has_seen_a_future_revision_is_refused(
    autojump_clock: MockClock,
) -> None:
    """The offer may have been decided in a recreated or restored cluster, and must not be decided again."""
    async with running(3) as cluster:
        leader = await cluster.leader()

        def batch(sequence: int, base: int) -> bytes:
            return pack_batch(b"client", 1, base, [pack_offer(sequence, Offer((Put(b"k", b""),)))])

        assert await call(leader.submit, batch(1, 0)) == [1]
        with pytest.raises(RevisionInFuture, match="revision 7 is in the future: the journal is at 1"):
            await call(leader.submit, batch(2, 7))
        assert leader.space.revision == 1
        assert await call(leader.submit, batch(2, 1)) == [2]


MARKS = (
    "",
    new_mark(1_800_000_000, b"aaaa"),
    new_mark(1_800_000_000, b"bbbb"),
    new_mark(1_800_000_001, b"aaaa"),
)


def test_client_refuses_a_cluster_restored_from_backup_whether_or_not_its_node_ids_changed() -> None:
    assert sorted(MARKS) == list(MARKS)
    for here, there in permutations(MARKS, 2):
        for node in (1, 101):
            kept = Pin(str(witness_of("prod", [(NodeId(1), TWO)], there)))
            with pytest.raises(WrongCluster, match="cluster prod was restored from a backup: this is the "):
                kept.observe("prod", str(witness_of("prod", [(NodeId(node), TWO)], here)))
    Pin(f"prod/{MARKS[1]}").observe("prod", str(witness_of("prod", [(NodeId(101), TWO)], MARKS[1])))


def test_history_id_of_a_restored_cluster_has_the_same_form_as_any_other() -> None:
    folder = r"[1-9][0-9]{0,9}\.[0-9a-f]{8}"
    for count in (1, 8, 12):
        witness = witness_of("prod", [(NodeId(node + 1), TWO) for node in range(count)], MARKS[1])
        assert re.fullmatch(rf"prod/{folder}(,{folder}){{0,8}}", str(witness))
        assert read_witness(str(witness)) == witness and count in witness.folders


async def test_node_without_a_leader_still_reports_its_history_id(autojump_clock: MockClock) -> None:
    """A leaderless node may be the only one left of a cluster that was restored elsewhere."""
    async with running(3) as cluster:
        leader = await cluster.leader()
        await call(leader.submit, pack_batch(b"client", 1, 0, [pack_offer(1, Offer((Put(b"k", b""),)))]))
        peer = NodeId(leader.config.node % 3 + 1)
        await call(leader.admit_peer, peer, TWO)
        before = leader.history
        leader.counters.leader_changes = 0  # as after a start
        assert leader.history == before != ""
        leader.peer_refused(NodeId(2), Disowned("it has another folder"))
        with pytest.raises(WrongCluster, match="this is the original history, not the history restored at"):
            leader.check_history(read_witness(f"test/{MARKS[1]}"))


async def test_node_that_no_peer_has_seen_reports_no_history_id(autojump_clock: MockClock) -> None:
    """The node's directory may have been restored twice; the cluster would refuse clients that kept its
    id."""
    async with running(3) as cluster:
        leader = await cluster.leader()
        await call(leader.submit, pack_batch(b"client", 1, 0, [pack_offer(1, Offer((Put(b"k", b""),)))]))
        leader.counters.leader_changes = 0
        assert leader.history == ""


def test_client_refuses_any_cluster_history_other_than_the_first_that_it_saw() -> None:
    pin = Pin()
    assert (pin.cluster, pin.history, pin.metadata) == (None, "", ())
    pin.observe("prod", "")
    assert (pin.cluster, pin.history, pin.metadata) == ("prod", "prod", ((MD_CLUSTER, "prod"),))
    pin.observe("prod", HERE)
    assert pin.history == HERE
    assert pin.metadata == ((MD_CLUSTER, "prod"), (MD_HISTORY, HERE))
    pin.observe("prod", "prod/1.01020304,2.ffffffff")
    pin.observe("prod", HERE)
    for cluster, history, why in (
        ("other", "", "this is cluster other, not prod"),
        (
            "prod",
            ANEW,
            "under the same id: the data directory of node 1 is 11121314 here, but was 01020304",
        ),
    ):
        with pytest.raises(WrongCluster, match=why):
            pin.observe(cluster, history)
    assert pin.history == HERE, "a refused history does not change the pin"


def test_client_with_a_saved_history_id_refuses_another_cluster_on_first_contact() -> None:
    assert Pin("prod").metadata == ((MD_CLUSTER, "prod"),)
    kept = Pin(HERE)
    assert (kept.cluster, kept.history) == ("prod", HERE)
    with pytest.raises(WrongCluster):
        kept.observe("prod", ANEW)
    strange = Pin("größe")
    assert strange.metadata == (), "metadata must be ASCII, so the client checks the node's reply instead"
    with pytest.raises(WrongCluster):
        strange.observe("prod", "")


def test_history_id_round_trips_through_text() -> None:
    folders = [(NodeId(node), bytes([node]) * 8) for node in range(1, 12)]
    for cluster in ("prod", "a/b", "a/2.01020304", ""):
        for known in (folders[:1], folders[:3], folders):
            witness = witness_of(cluster, known)
            assert read_witness(str(witness)) == witness
            assert list(witness.folders) == [node for node, _folder in known[-9:]], "the newest"
    for text in (
        "prod",
        "prod/0.01020304",
        "prod/1.01",
        "prod/1.01020304 ",
        "prod/1.01020304,",
        "/x." + "0" * 8,
    ):
        assert find_witness(text) is None
        with pytest.raises(InvalidRequest, match="history: "):
            read_witness(text)


@pytest.mark.parametrize(
    ("other", "is_same"),
    [
        ("c/1.0000000a,4.0000000d", True),
        ("c/1.0000000e,2.0000000f", False),
        ("c/4.0000000d,6700000000.0000000e", False),
        ("d/1.0000000a", False),
        ("", False),
    ],
)
def test_history_ids_still_match_after_some_members_are_replaced(other, is_same):
    assert is_same_history("c/1.0000000a,2.0000000b", other) == is_same
