"""Ports that are chosen for a local cluster."""

from itertools import pairwise

from synod.local.kinds import KINDS
from synod.local.state import free_ports


def test_a_port_is_none_that_a_cluster_planned_just_before_will_listen_on() -> None:
    highest = max(kind.http_port_above for kind in KINDS.values())
    for before, after in pairwise(free_ports(1)[0] for _ in range(300)):
        assert abs(after - before) > highest


def test_a_port_that_was_given_and_is_not_listened_on_yet_is_not_given_again(monkeypatch) -> None:
    monkeypatch.setattr("synod.local.state._FREE_PORTS", range(15_000, 30_000, 5))
    assert len({free_ports(1)[0] for _ in range(400)}) == 400
