"""Nodes are killed, paused and restarted under load, followed by a check of the recorded history."""

import signal
from collections.abc import Callable
from typing import Any

import pytest

Chaos = Any  # tests/synod/chaos/conftest.py


@pytest.mark.timeout(240)
def test_three_nodes_keep_committing_a_valid_history_under_kills_and_pauses(
    chaos: Callable[[int], Chaos],
) -> None:
    c = chaos(3)
    c.start_client("ann")
    bob = c.start_client("bob")
    c.progress(100)

    leader = c.leader()
    c.kill(leader)
    c.progress()
    c.restart(leader)
    c.progress()

    follower = c.follower()
    c.kill(follower)
    c.progress()
    c.kill_client(bob)
    c.restart(follower)
    c.start_client("cyd")
    c.progress()

    leader = c.leader()
    c.pause(leader)  # it still considers itself the leader when it resumes
    c.progress()
    c.resume(leader)
    c.progress()

    follower = c.follower()
    c.pause(follower)
    c.progress()
    c.resume(follower)
    c.progress()

    leader = c.leader()
    c.note(f"SIGTERM to node {leader}: it hands leadership over and ends in order")
    c.cluster.kill_node(leader, signal.SIGTERM)
    assert c.cluster.exit_code(f"node-{leader}") in (0, None)
    c.progress()
    c.restart(leader)
    c.progress()

    report = c.finish()
    assert report.counts["accepted"] > 500
    assert report.counts["rejected"] > 50, "the load had no conflicts: it tests too little"
    assert report.counts["reads"] > 200


@pytest.mark.timeout(240)
@pytest.mark.long
def test_five_nodes_tolerate_two_failures_at_a_time(chaos: Callable[[int], Chaos]) -> None:
    c = chaos(5)
    c.start_client("ann")
    c.start_client("bob", clients=1)
    c.progress()

    leader = c.leader()
    c.kill(leader)
    second = c.leader()
    c.kill(second)
    c.progress()
    c.restart(leader, second)
    c.progress()

    leader, follower = c.leader(), c.follower()
    c.pause(leader)
    c.kill(follower)
    c.progress()
    c.resume(leader)
    c.restart(follower)
    c.progress()
    c.finish()


@pytest.mark.long
@pytest.mark.timeout(240)
@pytest.mark.unforked
def test_killing_all_nodes_at_once_loses_no_acknowledged_offer(chaos: Callable[[int], Chaos]) -> None:
    """This is like a power loss, except that unsynced writes survive in the page cache."""
    c = chaos(3)
    c.start_client("ann", clients=3)
    c.progress(150)
    for _ in range(2):
        c.note("SIGKILL to all nodes")
        c.cluster.kill_all()
        c.restart(1, 2, 3)
        c.progress()
    c.finish()
