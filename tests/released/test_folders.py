"""The three nodes and two agents that a release left (``recorders/nodes.py``) open whole."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest

from journal import sync
from journal.errors import RevisionCompacted
from synod.local import LocalCluster
from synod.local.api import wait_api
from tests.released.conftest import READY_S, Recording, recordings, records
from tests.support.waiting import until
from tests.synod.cli.conftest import (
    Synod,  # a fixture
    synod,  # noqa: F401  # a fixture
)

RUN_EACH = """
import runpy, sys
for example in sys.stdin.read().splitlines():
    runpy.run_path(example, run_name="__main__")
print("all have run")
"""


@pytest.fixture(scope="module", params=recordings("nodes", "0.1.0"))
def recording(request: pytest.FixtureRequest) -> Recording:
    return request.param


@pytest.fixture(scope="module")
def moved_in(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """The release's cluster, run by today's nodes."""
    folder = recording.unpack(tmp_path_factory.mktemp("moved-in")) / "cluster"
    plan = json.loads((folder / "cluster.json").read_text())
    plan["api_args"] = ["--keep-tokens-hours", "87600"]  # the release's token is older than a day
    (folder / "cluster.json").write_text(json.dumps(plan))
    cluster = LocalCluster.load(folder)
    try:
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def ecs(moved_in: LocalCluster) -> Any:
    """Start its agents, its scheduler and its API, too."""
    moved_in.start()
    moved_in.start_api()
    moved_in.wait_agents(READY_S)
    wait_api(moved_in, READY_S)
    return boto3.client(
        "ecs",
        endpoint_url=f"http://{moved_in.api_endpoint}",
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )


def test_every_record_and_its_past_are_as_the_release_left_them(
    moved_in: LocalCluster, recording: Recording
) -> None:
    said = recording.said
    with sync.connect(moved_in.endpoints) as journal:
        assert records(journal, said["scan"]["revision"]) == said["scan"]["records"]
        for at, past in said["past"].items():
            assert records(journal, int(at)) == past["records"]
        with pytest.raises(RevisionCompacted):
            journal.get(b"greeting", at=said["compacted"] - 1)


@pytest.mark.slow
def test_services_and_tokens_of_the_release_go_on(ecs: Any, recording: Recording) -> None:
    said = recording.said["ecs"]

    def has_room() -> bool:
        """Stop the tasks of the release's queued run: each would keep the service waiting for a minute."""
        running = set(ecs.list_tasks()["taskArns"])
        web = set(ecs.list_tasks(serviceName="web")["taskArns"])
        for task in running - web:
            ecs.stop_task(task=task)
        [service] = ecs.describe_services(services=["web"])["services"]
        return service["runningCount"] == service["desiredCount"]

    until(has_room)
    ecs.get_waiter("services_stable").wait(services=["web"], WaiterConfig={"Delay": 1, "MaxAttempts": 60})
    [service] = ecs.describe_services(services=["web"])["services"]
    assert {name: service[name] for name in said["service"]} == said["service"]
    again = ecs.run_task(taskDefinition="web:1", clientToken="once")
    assert [task["taskArn"] for task in again["tasks"]] == [said["token"]]


@pytest.mark.slow
def test_the_latest_releases_examples_run_as_they_are(moved_in: LocalCluster, latest_source: Path) -> None:
    examples = sorted((latest_source / "scripts/examples").glob("*.py"))
    assert len(examples) >= 8
    words = [sys.executable, "-W", "error", "-c", RUN_EACH, ",".join(moved_in.endpoints)]
    done = subprocess.run(words, input="\n".join(map(str, examples)), capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "") and done.stdout.endswith("all have run\n")


def test_a_snapshot_of_the_release_is_whole_and_restored(
    synod: Synod,  # noqa: F811
    recording: Recording,
    tmp_path: Path,
) -> None:
    file = recording.unpack(tmp_path / "release") / "snapshot.synod"
    assert synod("verify", str(file)).code == 0
    restored = synod("snapshot", "restore", str(file), "--dir", str(tmp_path / "new"), "--json").json
    folders = restored["folders"].values()
    assert synod("verify", *folders).code == 0
