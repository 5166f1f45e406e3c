"""Coarser timers: ticks and heartbeats dominate the cost of nodes on virtual time. Import ``timers``."""

import pytest

from tests.harness.sets import long
from tests.journal.node.cluster import Cluster


@pytest.fixture(autouse=True, params=["coarse", long("default")])
def timers(request, monkeypatch):
    """In CI, nodes have the simulator's intervals. ``make test-long`` repeats each test with the defaults."""
    if request.param == "coarse":
        monkeypatch.setattr(Cluster, "node_defaults", {"tick_interval_s": 0.1})
        monkeypatch.setattr(Cluster, "paxos_defaults", {"heartbeat_interval_s": 0.2})
