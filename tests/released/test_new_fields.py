"""The second release's API, scheduler and agent work beside newer records, and erase nothing of them."""

import subprocess
import sys
from contextlib import ExitStack, closing

import boto3
import pytest

from cluster import offers
from cluster.kinds import Kind
from cluster.records import Cluster, Rollout
from cluster.records.pools import Machine, MachineState
from journal import sync
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.api.world import KEYS
from tests.released.conftest import READY_S
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def test_warnings_a_cluster_of_batch_and_a_log_handover_survive(second, tmp_path):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, agents=0, schedulers=0)
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(READY_S)
        journal, log = stack.enter_context(sync.connect(cluster.endpoints)), tmp_path / "log"
        output, address = stack.enter_context(log.open("a")), f"127.0.0.1:{free_ports(1)[0]}"

        def start(*words):
            command = [sys.executable, "-m", "synod", *words, "--endpoints", *cluster.endpoints]
            process = subprocess.Popen(command, cwd=second.source(), stdout=output, stderr=output)
            stack.callback(stack.enter_context(process).kill)
            return process

        def read(kind, *names):
            return kind.record.unpack(journal.get(kind.key("default", *names)).value)

        journal.offer(offers.create_cluster("default", Cluster(cluster_name="default", for_batch=True)))
        machine = Machine(name="m", state=MachineState.DRAINING, emptied_at=1.0, log_loss="")
        journal.put(Kind.MACHINE.key("default", "p", "m"), machine.pack())
        old = [
            start("api", "--listen", address),
            start("agent", "--dir", str(tmp_path / "a"), "--task-subnet", "off"),
        ]
        until(lambda: address in log.read_text())
        ecs = stack.enter_context(
            closing(boto3.client("ecs", "us-east-1", endpoint_url=f"http://{address}", **KEYS))
        )
        main = {"name": "main", "image": "x", "command": ["true"], "memory": 16}
        ecs.register_task_definition(family="f", containerDefinitions=[main])
        ecs.create_service(serviceName="s", taskDefinition="f", desiredCount=0)
        journal.put(Kind.ROLLOUT.key("default", "s"), Rollout(warnings=("w",), postponed=("w",)).pack())
        old.append(start("scheduler"))
        until(lambda: "steady state" in str(ecs.describe_services(services=["s"])))
        until(lambda: ecs.list_container_instances()["containerInstanceArns"])
        ecs.update_cluster(cluster="default", settings=[{"name": "containerInsights", "value": "enabled"}])

        rollout, record = read(Kind.ROLLOUT, "s"), read(Kind.CLUSTER)
        assert rollout.steady and rollout.warnings == rollout.postponed == ("w",)
        assert record.settings and record.for_batch
        assert read(Kind.MACHINE, "p", "m") == machine
        assert all(process.poll() is None for process in old)
        assert "invalid" not in log.read_text() and "Traceback" not in log.read_text()
