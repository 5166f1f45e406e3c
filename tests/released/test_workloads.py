"""The jobs, shares, pools, roles and alarms that a release wrote (``recorders/workloads.py``) go on here."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from journal import sync
from journal.model.witness import mark_of
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.released.conftest import READY_S, Recording, recordings, records
from tests.released.opening import known, move, output, set_clock_back
from tests.released.recorders.workloads import METRIC, aws, reports
from tests.support.waiting import until
from tests.synod.cli.conftest import FAST, Synod, synod_process
from tests.synod.cli.conftest import synod as synod


@pytest.fixture(params=recordings("workloads", "0.3.0.dev0"))
def recording(request) -> Recording:
    return request.param


@pytest.fixture
def moved_in(recording: Recording, synod: Synod, tmp_path: Path, monkeypatch) -> Iterator[LocalCluster]:
    """The release's cluster, run by today's programs on free ports."""
    folder, (port, api_port) = recording.unpack(tmp_path / "release") / "cluster", free_ports(2)
    plan = json.loads((folder / "cluster.json").read_text())
    plan["nodes"][0]["endpoint"] = f"127.0.0.1:{port}"
    plan |= {"api_port": api_port, "http_ports": {}, "extras": {}}  # no Mesos master is needed
    (folder / "cluster.json").write_text(json.dumps(plan))
    set_clock_back(monkeypatch, tmp_path / "clock", recording.said["stopped"])
    monkeypatch.setenv("SYNOD_DIR", str(folder))
    cluster = LocalCluster.load(folder)
    move(synod, cluster.node_folder(1), cluster.cluster_id, cluster.endpoint(1))
    try:
        cluster.start()
        cluster.start_api()
        cluster.wait_ready(READY_S)
        cluster.wait_agents(READY_S)
        wait_api(cluster, READY_S)
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.slow
def test_it_says_the_same_and_goes_on(
    moved_in: LocalCluster, recording: Recording, synod: Synod, tmp_path: Path
):
    ok = partial(output, synod)
    said, api = recording.said, moved_in.api_endpoint
    with sync.connect(moved_in.endpoints) as journal:
        assert records(journal, said["scan"]["revision"]) == said["scan"]["records"]
    until(lambda: "no scheduler" not in ok("pool", "list"), "the scheduler's provider")
    until(lambda: synod("job", "logs", "done").code == 0, "the agent's new address")
    assert known(reports(ok, api, said["time"]), said["reports"]) == said["reports"]
    ok("job", "fetch", "done", "--to", str(tmp_path / "out"))
    assert [(tmp_path / f"out/part/{index}/n").read_text() for index in "01"] == ["0\n", "1\n"]

    ok("quota", "set", "data", "--max", "none")
    ok("job", "wait", "waits")
    assert ok("job", "logs", "waits", "second", "--attempt", "1") == "from the release\n"
    assert "0 to 4 machines, target 100%, idle 600 s" in ok("pool", "scale", "spare", "--max", "4")
    ok("framework", "teardown", "away")
    ok("metric", "put", "shop/Backlog", "8")
    span = {"StartTime": said["time"] - 3600, "EndTime": said["time"] + 3600, "Period": 60}
    points = aws(api, "cloudwatch", "get_metric_statistics", **METRIC, **span, Statistics=["Sum"])
    assert sum(point["Sum"] for point in points["Datapoints"]) == 42 + 8
    role = said["reports"]["iam get_role"]["Role"]["Arn"]
    actions = ["ecs:ListTasks", "sqs:SendMessage", "ecs:StopTask"]
    simulated = aws(api, "iam", "simulate_principal_policy", PolicySourceArn=role, ActionNames=actions)
    decisions = [result["EvalDecision"] for result in simulated["EvaluationResults"]]
    assert decisions == ["allowed", "allowed", "implicitDeny"]


def test_its_directories_and_its_snapshot_are_whole(recording: Recording, synod: Synod, tmp_path: Path):
    data = recording.unpack(tmp_path / "release")
    file = data / "snapshot.synod"
    restored = synod("snapshot", "restore", str(file), "--dir", str(tmp_path / "new"), "--json").json
    for path in (file, data / "cluster/node-1", data / "restored", *restored["folders"].values()):
        assert synod("verify", str(path)).code == 0, path


def test_a_directory_that_it_restored_keeps_its_mark(recording: Recording, synod: Synod, tmp_path: Path):
    folder = recording.unpack(tmp_path / "release") / "restored"
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    with synod_process(*move(synod, folder, "restored", endpoint), *FAST) as node:
        try:
            assert synod("status", "--wait", str(READY_S), "--endpoints", endpoint).code == 0
            with sync.connect([endpoint]) as journal:
                lasting = [record for record in recording.said["scan"]["records"] if not record["lease"]]
                assert [record for record in records(journal) if not record["lease"]] == lasting
                journal.put(b"new", b"value")
                assert mark_of(journal.history) == recording.said["mark"]
        finally:
            node.kill()
