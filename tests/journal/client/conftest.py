"""A cluster of real processes, for tests that need gRPC or separate processes."""

from collections.abc import Iterator

import pytest

from journal.sync import connect
from synod.local import LocalCluster


@pytest.fixture(scope="package")
def processes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three nodes, shared by the tests in this directory; each test uses its own keys."""
    fast = ("--election-timeout-ms", "300", "--heartbeat-interval-ms", "50")
    cluster = LocalCluster.create(tmp_path_factory.mktemp("client"), nodes=3, node_args=fast)
    cluster.start()
    try:
        cluster.wait_ready(30.0)
        with connect(cluster.endpoints) as journal:  # some tests compact, so none may need the whole history
            journal.compact(journal.put(b"start", b""), force=True)
        yield cluster
    finally:
        cluster.stop()
