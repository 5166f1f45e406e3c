"""A secure cluster of the second release is upgraded under load, one process after the other.

The release's own commands create the cluster and everything in it. Each process then gets SIGTERM and is
started again from today's source, as docs/guides/upgrading.md describes.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import boto3
import psutil
import pytest
from botocore.config import Config

from journal import sync
from synod.chaos import traffic
from synod.local import LocalCluster
from synod.local.api import health, wait_api
from synod.local.state import free_ports
from tests.journal.security.load import Load
from tests.released.conftest import READY_S, Released
from tests.released.make import Release
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

pytestmark = pytest.mark.system


ORDER = ("node-1", "node-2", "node-3", "api", "scheduler-1", "agent-1", "agent-2", "balancer-1")
SECRET = "hunter2"


class Tenant:
    """A user with an access key, and what it keeps in the cluster: a service, a secret, a queue."""

    def __init__(self, cluster: LocalCluster, key: dict[str, str], stack: ExitStack) -> None:
        session = boto3.Session(key["access_key_id"], key["secret_access_key"], region_name="us-east-1")
        # The only API is down while it restarts. The SDK's own retries bridge that, and nothing else does.
        config = Config(retries={"mode": "standard", "max_attempts": 12}, proxies={})
        where = {"endpoint_url": f"https://{cluster.api_endpoint}", "verify": str(cluster.trusted)}
        self.ecs, self.sqs, self.secrets = (
            stack.enter_context(closing(session.client(service, config=config, **where)))
            for service in ("ecs", "sqs", "secretsmanager")
        )
        secret = self.secrets.create_secret(Name="default/word", SecretString=SECRET)["ARN"]
        self.queue = self.sqs.create_queue(QueueName="default-work")["QueueUrl"]
        self.sent: set[str] = set()
        for family, script, ports in (
            ("web", f'exec {shlex.join(traffic.web_command("web"))} "$WORD"', [{"containerPort": 80}]),
            ("job", f'test "$WORD" = {SECRET}', []),
        ):
            container = {"name": "main", "image": "none", "cpu": 16, "memory": 64, "portMappings": ports}
            container |= {"command": ["sh", "-c", script], "secrets": [{"name": "WORD", "valueFrom": secret}]}
            self.ecs.register_task_definition(family=family, containerDefinitions=[container])
        self.ecs.create_service(serviceName="web", taskDefinition="web", desiredCount=2)

    def is_steady(self, count: int) -> bool:
        [service] = self.ecs.describe_services(services=["web"])["services"]
        return (len(service["deployments"]), service["runningCount"]) == (1, count)

    def web_tasks(self) -> set[str]:
        return set(self.ecs.list_tasks(serviceName="web")["taskArns"])

    def run_a_job_on_every_agent(self) -> None:
        instances = self.ecs.list_container_instances()["containerInstanceArns"]
        started = self.ecs.start_task(taskDefinition="job", containerInstances=instances)
        arns = [task["taskArn"] for task in started["tasks"]]
        assert len(arns) == 2, started["failures"]

        def described() -> list[dict[str, Any]]:
            return list(self.ecs.describe_tasks(tasks=arns)["tasks"])

        until(lambda: all(task["lastStatus"] == "STOPPED" for task in described()))
        assert [task["containers"][0].get("exitCode") for task in described()] == [0, 0], described()

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Send messages and read the secret during the block. A call that fails, fails the test."""
        stop = threading.Event()

        def call() -> None:
            while not stop.wait(0.2):
                body = str(len(self.sent))
                self.sqs.send_message(QueueUrl=self.queue, MessageBody=body)
                self.sent.add(body)
                assert self.secrets.get_secret_value(SecretId="default/word")["SecretString"] == SECRET

        with ThreadPoolExecutor(1) as thread:
            calls = thread.submit(call)
            try:
                yield
            finally:
                stop.set()
            calls.result()

    def receive_all(self) -> set[str]:
        received: set[str] = set()
        asked = {"QueueUrl": self.queue, "MaxNumberOfMessages": 10, "VisibilityTimeout": 600}
        while messages := self.sqs.receive_message(**asked, WaitTimeSeconds=1).get("Messages"):
            received |= {message["Body"] for message in messages}
        return received


def upgrade(cluster: LocalCluster, name: str, old: Path) -> None:
    def source() -> Path:
        return Path(psutil.Process(cluster.running()[name]).environ()["PYTHONPATH"].split(os.pathsep)[0])

    assert source() == old
    cluster.kill(name, signal.SIGTERM)
    cluster.start()
    cluster.start_api()
    cluster.wait_ready(READY_S)
    if name in cluster.programs():
        trusted = None if name.startswith("balancer") else cluster.trusted  # its probes are plain HTTP
        until(lambda: health(cluster.programs()[name], READY_S, trusted) == "ok")
    wait_api(cluster, READY_S)
    cluster.wait_agents(READY_S)
    assert source() == Path(__file__).resolve().parents[2]


def test_a_secure_cluster_is_upgraded_under_load(
    second: Released, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    old, ticks = Release(second.source().resolve(), tmp_path / "cluster"), tmp_path / "ticks"
    base, _, _, _, api_port, web_port = free_ports(6)
    with ExitStack() as stack:
        stack.callback(synod_alone, "down", "--dir", str(old.folder))
        ports = ("--base-port", str(base), "--api-port", str(api_port))
        old(
            "up",
            "--detach",
            "--tls",
            "require",
            "--balancer",
            "--healthy-after",
            "1",
            "--timeout",
            "120",
            *ports,
        )
        cluster = LocalCluster.load(old.folder)
        stack.callback(cluster.stop)
        assert cluster.running().keys() == set(ORDER)
        tenant = Tenant(cluster, json.loads(old("user", "create", "ci", "--admin", "--json")), stack)
        old("expose", "web", "--port", str(web_port), "--wait")
        tick = ("--dir", str(old.folder), "--", "sh", "-c", f"date +%s >> {ticks}")
        old.python("-m", "synod", "cron", "add", "* * * * *", "--name", "tick", *tick)
        old("snapshot", "save", str(tmp_path / "before.synod"))
        until(lambda: tenant.is_steady(2))
        tasks, route = tenant.web_tasks(), traffic.Route("127.0.0.1", web_port, "web")
        traffic.wait_served([route])

        requests, upgraded_at = traffic.Load([route], 20), {}
        stack.callback(requests.stop)
        with Load(b"load/", cluster.endpoints, **cluster.terms) as offers, tenant.calling():
            for name in ORDER:
                upgrade(cluster, name, old.source)
                upgraded_at[name] = time.time()
                offers.goes_on()
                tenant.run_a_job_on_every_agent()
                assert tenant.web_tasks() == tasks, name
            tenant.ecs.update_service(service="web", desiredCount=3)
            until(lambda: len({each.answer for each in requests.outcomes if each.answer}) >= 3)

        outcomes = requests.stop()
        assert [each for each in outcomes if not each.answer.startswith(f"web {SECRET} ")] == []
        assert tasks < tenant.web_tasks() and tenant.is_steady(3)
        assert tenant.sent and tenant.receive_all() == tenant.sent
        with sync.connect(cluster.endpoints, **cluster.terms) as journal:
            offers.check(journal)

        def runs() -> list[int]:
            return [int(line) for line in ticks.read_text().split()] if ticks.exists() else []

        until(lambda: any(run >= upgraded_at["scheduler-1"] for run in runs()))
        minutes = [run // 60 for run in runs()]
        assert minutes == list(range(minutes[0], minutes[-1] + 1)), "each minute has one run"
        assert synod_alone("verify", str(tmp_path / "before.synod")).code == 0
        assert "web" in old("service", "list"), "the release's commands work with today's cluster"
        for name in ORDER:
            assert "Traceback" not in cluster.log(name).read_text(), name
