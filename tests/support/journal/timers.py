"""A fixture that slows nodes' ticks and heartbeats, which dominate the cost of tests on virtual time.

Importing ``timers`` into a test module enables it there.
"""

import pytest

from tests.harness.sets import long
from tests.journal.node.cluster import Cluster


@pytest.fixture(autouse=True, params=["coarse", long("default")])
def timers(request, monkeypatch):
    """Lengthen nodes' tick and heartbeat intervals. ``make test-long`` also tests the real intervals."""
    if request.param == "coarse":
        monkeypatch.setattr(Cluster, "node_defaults", {"tick_interval_s": 0.1})
        monkeypatch.setattr(Cluster, "paxos_defaults", {"heartbeat_interval_s": 0.2})
