"""After a complete stop, ``synod up`` brings back all that a release kept (``recorders/services.py``).

The recorded addresses are used as they are: each of root's workers has a network of its own.
"""

import json
import shlex
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from journal import recipes, sync
from journal.errors import RevisionCompacted
from synod.local import LocalCluster
from tests.released.conftest import READY_S, Recording, recordings, records
from tests.released.make import DATA
from tests.released.opening import known, output, set_clock_back
from tests.released.recorders.services import LINES, RESTORED_PORT, SECRETS, Aws, reports
from tests.support.waiting import until
from tests.synod.cli.conftest import Synod, synod_process
from tests.synod.cli.conftest import synod as synod

pytestmark = pytest.mark.system

WORD = SECRETS["AWSCURRENT"]


@pytest.fixture(params=recordings("services", "0.2.0", "1.0.0"))
def recording(request: pytest.FixtureRequest) -> Recording:
    return request.param


@pytest.fixture
def data(recording: Recording, tmp_path: Path) -> Path:
    return recording.unpack(tmp_path / "data")


@pytest.fixture
def cluster(recording: Recording, data: Path, synod: Synod, monkeypatch) -> Iterator[LocalCluster]:
    set_clock_back(monkeypatch, data / "clock", recording.said["stopped"])
    monkeypatch.setenv("SYNOD_DIR", str(data / "cluster"))
    try:
        output(synod, "up", "--detach", "--no-detect", "--timeout", "120")
        yield LocalCluster.load(data / "cluster")
    finally:
        output(synod, "down")


def test_the_cluster_has_all_that_it_had_and_goes_on(recording, cluster, synod):
    said, ok = recording.said, partial(output, synod)
    aws = Aws(cluster.folder, said["key"])

    with sync.connect(cluster.endpoints, **cluster.terms) as journal:
        for scan in (said["scan"], *said["past"].values()):
            assert records(journal, scan["revision"]) == scan["records"]
        with pytest.raises(RevisionCompacted):
            journal.get(b"greeting", at=said["compacted"] - 1)
        for item in (b"first", b"second"):
            with recipes.take(journal, b"orders", timeout_s=READY_S) as taken:
                assert taken.value == item

    for stage, value in SECRETS.items():
        secret = aws("secretsmanager", "get_secret_value", SecretId="word", VersionStage=stage)
        assert secret["SecretString"] == value

    def receive() -> str:
        [message] = until(lambda: aws("sqs", "receive_message", QueueUrl=said["queue"]).get("Messages"))
        aws("sqs", "delete_message", QueueUrl=said["queue"], ReceiptHandle=message["ReceiptHandle"])
        return message["Body"]

    assert receive() == "from the release"
    aws("events", "put_events", Entries=[{"Source": "shop", "DetailType": "order", "Detail": "{}"}])
    assert receive() == '"by the rule"'

    def new_tasks() -> list[str]:
        [service] = aws("ecs", "describe_services", services=["db"])["services"]
        arns = aws("ecs", "list_tasks", serviceName="db")["taskArns"]
        return arns if service["runningCount"] == 1 and said["db"] not in arns else []

    def logs(arn: str) -> list[str]:
        return ok("logs", arn.rpartition("/")[2]).splitlines()

    [db] = until(new_tasks, "the service's new task")
    assert until(lambda: logs(db)) == [WORD] * (2 if said["has pinned volumes"] else 1)
    assert (logs(said["db"]), logs(said["finished"])) == ([WORD], LINES)

    streams = said["reports"]["logs"]
    assert [[event["message"] for event in events] for events in streams.values()] == [LINES, LINES]
    today = reports(aws, said["finished"])
    assert known(today, said["reports"]) == said["reports"]

    def scheduled_run_has_ended() -> bool:
        """A later release tries it again, so stop that task."""
        for arn in set(aws("ecs", "list_tasks")["taskArns"]) - {db}:
            aws("ecs", "stop_task", task=arn)
        [run] = json.loads(ok("cron", "runs", "once", "--json"))["runs"]
        return run["state"] == "FAILED"

    until(scheduled_run_has_ended)
    for name in cluster.running():
        assert "Traceback" not in cluster.log(name).read_text(), name


@pytest.mark.parametrize("restored_by", ["release", pytest.param("today", marks=pytest.mark.long)])
def test_a_restored_backup_has_the_keys_and_the_secret(recording, data, synod, restored_by):
    restored, endpoint = recording.said["restored"], f"127.0.0.1:{RESTORED_PORT}"
    if restored_by == "today":
        options = ["--keys", data / "cluster/identity/node-1", "--members", f"1={endpoint}", "--json"]
        options += ["--raise-revision", "0"]  # which keeps the history readable
        printed = output(
            synod, "snapshot", "restore", data / "snapshot.synod", "--dir", data / "new", *options
        )
        restored = json.loads(printed)
    restored = json.loads(json.dumps(restored).replace(str(DATA), str(data)))
    for path in (data / "snapshot.synod", data / "cluster/node-1", *restored["folders"].values()):
        output(synod, "verify", path)
    [command] = restored["commands"]
    target = "--endpoints", endpoint, "--identity", restored["operator"]
    with synod_process(*shlex.split(command)[1:]) as node:
        try:
            output(synod, "status", "--wait", str(READY_S), *target)
            assert output(synod, "secret", "get", "word", *target).strip() == WORD
            scan = recording.said["scan"]
            with sync.connect([endpoint], identity=restored["operator"]) as journal:
                assert records(journal, scan["revision"]) == scan["records"]
        finally:
            node.kill()
