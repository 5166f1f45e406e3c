"""`synod retention`, `synod compact`, and a whole cluster on a disk that is full."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from cluster.records.events import Routed
from cluster.status.nodes import of_retention
from journal.model.retention import Retention
from journal.sync import connect
from synod.api.events import routing
from synod.cli.cluster import _show as show_started
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.support.paced import until
from tests.support.small_disk import churn, is_filled, is_taken, small_disk
from tests.synod.cli.conftest import FAST, READY_S


@pytest.mark.parametrize(("revision", "warns"), [(0, False), (1, True)])
def test_unbounded_history_is_reported_only_after_the_first_commit(revision, warns):
    assert any(of_retention([SimpleNamespace(revision=revision, retention=Retention())])) is warns


def test_an_older_cluster_keeps_everything_until_one_command_bounds_it(synod, tmp_path, capfd):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, node_args=FAST)
    here = ("--dir", str(cluster.folder))
    cluster.start()
    try:
        cluster.wait_ready(READY_S)
        for number in range(5):
            assert synod("put", "k", str(number), *here).code == 0
        assert (
            "all history is kept, and will fill the disks: `synod retention set`"
            in synod("status", *here).err
        )
        show_started(cluster, as_json=False)  # as `synod up` does
        assert "all history is kept" in capfd.readouterr().err
        assert synod("retention", "set", "--forever", "--hours", "1", *here).code == 64
        assert synod("retention", "set", "--disk-percent", "101", *here).code == 64
        assert synod("retention", "set", "--forever", *here).out == "the journal keeps everything\n"
        assert "history" not in synod("status", *here).err
        assert synod("get", "k", "--at", "1", *here).code == 0
        said = synod("retention", "set", "--revisions", "2", *here).out
        assert said == "the journal keeps the last 2 revisions, up to 10 % of a node's disk\n"
        until(lambda: synod("retention", "show", "--json", *here).json["nodes"][0]["compacted"] == 5)
        assert "the last 2 revisions" in synod("retention", "show", *here).out

        assert synod("retention", "set", "--forever", *here).code == 0  # or the node compacts meanwhile
        assert synod("put", "events/rule/r", "", *here).code == synod("put", "k", "an event", *here).code == 0
        assert synod("compact", "10", "--keep", "3", "--json", *here).json == {"compacted": 7}
        stopped = synod("compact", "--json", "--wait", "0", *here)
        assert (stopped.code, stopped.json) == (2, {"compacted": 9}) and "--force" in stopped.err
        assert synod("compact", "--json", "--force", *here).json == {"compacted": 10}
    finally:
        cluster.stop()


def test_compact_waits_until_events_are_routed(synod, tmp_path, monkeypatch):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, node_args=FAST)
    cluster.start()
    try:
        cluster.wait_ready(READY_S)
        with connect(cluster.endpoints, **cluster.terms) as journal:
            journal.put(b"events/rule/r", b"")
            last = journal.put(b"k", b"an event")

            @contextmanager
            def route_meanwhile(*_text, **_options):
                with ThreadPoolExecutor() as pool:
                    pool.submit(journal.offer, routing.move(Routed(revision=last), 0))
                    yield

            monkeypatch.setattr("synod.cli.admin.progress", route_meanwhile)
            done = synod("compact", "--json", "--dir", str(cluster.folder))
        assert (done.code, done.json) == (0, {"compacted": last})
    finally:
        cluster.stop()


@pytest.mark.system
def test_what_frees_things_works_on_a_full_disk(synod, tmp_path):
    """With an access key, whose signatures cannot be entered in the journal then."""
    disk, port = tmp_path / "disk", free_ports(1)[0]
    here = ("--dir", str(disk / "c"))

    def run(*words):
        done = synod(*words, *here)
        assert done.code == 0, done
        return done.out

    with small_disk(disk, 200):
        try:
            run(
                "up",
                "--detach",
                "--nodes",
                "1",
                "--agents",
                "1",
                "--base-port",
                "11000",
                "--api-port",
                str(port),
            )
            assert "the last 72 hours, up to 10 % of a node's disk" in run("retention", "show")
            run("retention", "set", "--forever")
            key, secret = re.findall(
                r"AWS_\w+_KEY\w*=(\S+)", run("user", "create", "a", "--admin", "--no-profile")
            )
            session = boto3.Session(key, secret, region_name="us-east-1")
            once = Config(retries={"total_max_attempts": 1})
            ecs, sqs = (
                session.client(name, endpoint_url=f"http://127.0.0.1:{port}", config=once)
                for name in ("ecs", "sqs")
            )
            container = {"name": "main", "image": "busybox", "memory": 16, "command": ["sleep", "900"]}
            ecs.register_task_definition(family="f", containerDefinitions=[container])
            task = ecs.run_task(taskDefinition="f")["tasks"][0]["taskArn"]
            ecs.create_service(serviceName="s", taskDefinition="f", desiredCount=1)
            url = sqs.create_queue(QueueName="q")["QueueUrl"]
            sqs.send_message(QueueUrl=url, MessageBody="m")

            def running():
                return ecs.describe_clusters()["clusters"][0]["runningTasksCount"]

            until(lambda: running() == 2)
            with connect("127.0.0.1:11001") as journal:
                churn(journal, 60)
                until(lambda: is_filled(journal, disk, 50))
                with pytest.raises(ClientError, match="disk of node 1 is full"):
                    ecs.register_task_definition(family="g", containerDefinitions=[container])
                until(lambda: "nearly full" in str(ecs.run_task(taskDefinition="f")), ignoring=(ClientError,))
                ecs.stop_task(task=task)
                ecs.update_service(service="s", desiredCount=0)
                until(lambda: running() == 0)
                [message] = sqs.receive_message(QueueUrl=url)["Messages"]
                sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
                sqs.purge_queue(QueueUrl=url)
                sqs.delete_queue(QueueUrl=url)
                assert not is_taken(journal, b"probe")
                run("retention", "set", "--revisions", "1")
                until(lambda: is_taken(journal, b"probe"))
            ecs.register_task_definition(family="g", containerDefinitions=[container])
            (disk / "rubbish").unlink()  # the agent needs more room than the journal
            until(lambda: ecs.run_task(taskDefinition="f")["tasks"])
        finally:
            synod("down", *here)
