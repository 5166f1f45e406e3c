"""Controllers as real processes under TLS: ``synod status``, the metrics, and the manual's example."""

import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from cluster import keys
from cluster.records import Cluster, QueuedRun
from journal.sync import connect
from synod.local import LocalCluster
from tests.support.metrics import ROOT, families, fetch, value
from tests.support.paced import until
from tests.synod.cli.conftest import ALONE, READY_S, Synod

pytestmark = pytest.mark.slow


EXAMPLE = ROOT / "docs/examples/time_limit.py"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    folder = tmp_path_factory.mktemp("controllers")
    made = LocalCluster.create(folder, nodes=1, agents=1, schedulers=1, tls="local", node_args=ALONE)
    try:
        made.start()
        made.wait_ready(READY_S)
        made.wait_agents(READY_S)
        yield made
    finally:
        made.stop()


@pytest.fixture(autouse=True)
def here(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))


def test_a_denied_queue_is_listed_and_holds_up_no_other(cluster: LocalCluster, synod: Synod) -> None:
    def failing() -> list[str]:
        return [
            line for line in synod("status", "--json").out.splitlines() if "queue other/run/run: " in line
        ]

    assert synod("put", "identity/clusters/scheduler/scheduler-1", "default").code == 0
    with connect(cluster.endpoints) as journal:
        journal.put(keys.cluster("other"), Cluster(cluster_name="other").pack())
        expired = QueuedRun(task_definition="any:1", count=1, not_after=1.0).pack()
        # A node learns of the binding a moment after its commit.
        until(lambda: journal.put(keys.queued("other", "run"), expired) and failing())
        assert "may not" in failing()[0] and "queue other/run/run: " in synod("status").err
        metrics = families(fetch(cluster.programs()["scheduler-1"], "/metrics")[1])
        assert value(metrics, "synod_controller_failing_keys", controller="queue") == 1
        assert synod("run", "--wait-for-capacity", "--wait", "--", "true").code == 0
        journal.delete(keys.queued("other", "run"))
    until(lambda: not failing())


def test_the_manuals_controller_stops_a_task_at_its_time_limit(cluster: LocalCluster, synod: Synod) -> None:
    text = EXAMPLE.read_text()
    assert text in (ROOT / "docs/tutorials/write-a-scheduler.md").read_text() and len(text.splitlines()) <= 30
    assert synod("run", "--", "sleep", "300").code == 0
    with subprocess.Popen([sys.executable, EXAMPLE, ",".join(cluster.endpoints), "2"]) as controller:
        try:
            until(lambda: "Time limit exceeded" in synod("ps", "--all", "--json").out)
        finally:
            controller.terminate()
    assert controller.returncode == 0


def test_a_third_partys_controller_is_listed_while_it_fails(cluster: LocalCluster, synod: Synod) -> None:
    assert synod("run", "--", "sleep", "300").code == 0
    with subprocess.Popen([sys.executable, EXAMPLE, ",".join(cluster.endpoints), "soon"]) as controller:
        try:
            until(
                lambda: re.search(r"controller \S+ time-limit default/\w+: ValueError", synod("status").err)
            )
        finally:
            controller.terminate()
