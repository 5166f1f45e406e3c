"""``synod kill`` ends what `synod up` started in the folder, and nothing else."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from synod.local import LocalCluster
from tests.synod.cli.conftest import FAST, READY_S, Synod

pytestmark = pytest.mark.slow


@pytest.fixture
def small(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    """A node and an agent, found by every command without being named."""
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=1, agents=1, node_args=FAST)
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
    try:
        cluster.start()
        cluster.wait_ready(READY_S)
        yield cluster
    finally:
        cluster.stop()


def test_kill_names_the_leader_a_node_or_an_agent(small: LocalCluster, synod: Synod) -> None:
    pids = small.running()
    killed = synod("kill", "agent-1", "--json")
    assert killed.json == {"killed": "agent-1", "pid": pids["agent-1"]}
    assert set(small.running()) == {"node-1"}
    again = synod("kill", "agent-1")
    assert (again.code, again.out) == (1, "")
    assert "agent-1 is not running in this cluster" in again.err and "Running: node-1." in again.err

    small.adopt_supervisor()  # this very process is then recorded as its `synod up`
    for other in ("up", "2", str(pids["node-1"])):
        assert synod("kill", other).code == 1, other
    assert set(small.running()) == {"node-1"}

    assert synod("kill", "leader").out.startswith(f"killed node-1 (pid {pids['node-1']})")
    assert not small.running()
    nobody = synod("kill", "leader")
    assert nobody.code == 3 and "there is no leader" in nobody.err
    small.start_node(1)
    assert synod("kill", "1").code == 0
