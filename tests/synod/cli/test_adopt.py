"""The worst day: a cluster is gone, its backup comes up at the same address, and everything runs on."""

import random
import time
from pathlib import Path
from typing import Any

import pytest
import trio

from cluster import offers
from cluster.feed import follow
from cluster.ops import ensure_definition
from cluster.records import ContainerDefinition, Deployment, Service, deployment_id
from journal.client import connect
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.support.restored_nodes import started
from tests.support.waiting import until
from tests.synod.cli.conftest import FAST, READY_S, Synod, synod_process

pytestmark = pytest.mark.slow


WITHIN_S = 90.0
SERVICE = 3


def make_service(endpoint: str) -> None:
    """Have a service of tasks that sleep."""

    async def make() -> None:
        async with connect([endpoint]) as journal, follow(journal) as feed:
            sleeper = ContainerDefinition(name="main", command=("sleep", "1000"))
            definition = await ensure_definition(
                journal, feed, "web", cpu=10, memory=10, containers=[sleeper], now=time.time()
            )
            deployment = Deployment(
                id=deployment_id(random.getrandbits(63)),
                task_definition=definition.name,
                created_at=time.time(),
            )
            service = Service(
                service_name="web",
                task_definition=definition.name,
                desired_count=SERVICE,
                deployments=(deployment,),
            )
            at = await journal.revision()
            await journal.offer(offers.create_service("default", service, at=at))

    trio.run(make)


def running(synod: Synod, *where: str) -> dict[str, dict[str, Any]]:
    """Return the tasks that run, by id."""
    tasks = synod("ps", *where, "--json").json["tasks"]
    return {task["task"]: task for task in tasks if task["last_status"] == "RUNNING"}


@pytest.mark.long
def test_agents_take_their_tasks_along_to_a_restored_cluster(synod: Synod, tmp_path: Path) -> None:
    old = LocalCluster.create(
        tmp_path / "old", nodes=1, agents=2, schedulers=1, node_args=FAST, agent_args=("--lease-ttl", "300")
    )
    here = ("--endpoints", old.endpoint(1), "--timeout", "20")
    try:
        old.start()
        old.start_api(free_ports(1)[0])
        old.wait_ready(READY_S)
        old.wait_agents(READY_S)
        make_service(old.endpoint(1))
        kept = until(lambda: len(found := running(synod, *here)) == SERVICE and found, "the service runs")
        file = tmp_path / "backup"
        assert synod("snapshot", "save", str(file), *here).code == 0
        assert synod("run", "--cpu", "10", "--memory", "10", *here, "--", "sleep", "999").code == 0
        later = until(lambda: running(synod, *here).keys() - kept.keys(), "one more")
        before = {ref.pid for ref in old.tasks()}
        assert len(before) == SERVICE + 1

        # The cluster is gone; what followed it is not, nor are the tasks.
        until(lambda: "api.serves" in old.log("api").read_text(), "the API serves")
        old.kill_node(1)
        restored = synod(
            "snapshot", "restore", str(file), "--dir", str(tmp_path / "new"),
            "--members", f"1={old.endpoint(1)}", "--json",
        ).json  # fmt: skip
        assert restored["begins_at"] > restored["revision"] + 10**6, "programs of the old cluster come here"
        with started(restored["commands"]):
            until(
                lambda: {row["health"] for row in running(synod, *here).values()} == {"away"},
                "no agent has reported here, though their leases in the backup last long",
            )
            for agent in (1, 2):
                said = f"this agent follows the journal {old.cluster_id}"
                until(
                    lambda agent=agent, said=said: said in old.log(f"agent-{agent}").read_text(),
                    "it says why it waits",
                )
                assert restored["cluster"] in old.log(f"agent-{agent}").read_text()
            for name in ("scheduler-1", "api"):
                until(lambda name=name: name not in old.running(), f"{name} ends")
                said = old.log(name).read_text()
                assert old.exit_code(name) == 1 and "restart the program" in said, said
                assert restored["cluster"] in said and old.cluster_id in said
            assert {ref.pid for ref in old.tasks()} == before
            adopted = synod("agent", "adopt", old.cluster_id, *here)
            assert adopted.code == 0, adopted
            scheduler = synod_process("scheduler", "--endpoints", old.endpoint(1))
            try:
                there = until(
                    lambda: (found := running(synod, *here)).keys() == kept.keys() | later and found,
                    "all are known",
                )
                groups = {task: row["group"] for task, row in there.items()}
                assert {task for task, group in groups.items() if group == "service:web"} == kept.keys()
                assert {ref.pid for ref in old.tasks()} == before, "nothing was stopped and started again"
            finally:
                scheduler.terminate()
                scheduler.communicate(timeout=20)
    finally:
        old.stop()
