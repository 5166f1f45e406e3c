"""Unmodified Spark on the pool of docs/guides/integrations.md, as a tenant."""

import json
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import boto3
import httpx
import pytest

from scripts.demo_shared.site import SPARK_TEAM, Site, expected_counts
from synod.local.processes import poll
from tests.conformance.clients import program

STEP_S = 240
PARTITIONS = 4


def until(holds):
    """JVMs start slowly, and each look costs CPU that they need."""
    assert not poll(lambda: not holds(), STEP_S, pause_s_max=2.0)


@pytest.fixture
def site():
    program("spark-submit", "pyspark")
    with TemporaryDirectory() as name, ExitStack() as stack:  # pytest's directories are closed to tenants
        Path(name).chmod(0o755)
        site = Site(Path(name))
        stack.callback(site.cluster.stop)
        site.start()
        yield site
        print(site.synod("ps", "--all"), site.synod("service", "autoscale", f"{SPARK_TEAM}-spark-workers"))
        assert "Traceback" not in site.cluster.log("scheduler-1").read_text()


@pytest.mark.client("pyspark")
@pytest.mark.timeout(3 * STEP_S)
def test_workers_come_within_the_share_hand_over_their_work_and_go(site):
    """Four tasks want four workers, and the share has room for two. One of them is stopped while it runs a
    task and holds the output of another."""
    folder = site.directory("job")

    def begun():
        return sorted(
            (int(name[1]), name[2]) for name in (it.name.split(".") for it in folder.glob("begun.*"))
        )

    def states():
        master = httpx.get(f"http://127.0.0.1:{site.spark_ui_port}/json/", trust_env=False, timeout=STEP_S)
        return [worker["state"] for worker in master.json()["workers"]]

    def is_master_protected():
        keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
        with closing(
            boto3.client("ecs", "us-east-1", endpoint_url=f"http://127.0.0.1:{site.api_port}", **keys)
        ) as ecs:
            tasks = ecs.list_tasks(serviceName=f"{SPARK_TEAM}-spark-master")["taskArns"]
            [task] = ecs.get_task_protection(cluster="default", tasks=tasks)["protectedTasks"]
        return task["protectionEnabled"]

    def release(*partitions):
        for partition in partitions:
            (folder / f"hold.{partition}").unlink()

    site.add_team(SPARK_TEAM, "--max", "cpu=2560")
    site.spark_up("--max", 4, "--scale-in-after", 30)
    assert not site.spark_workers()
    for partition in range(PARTITIONS):
        (folder / f"hold.{partition}").touch()
    with site.count_words(folder, PARTITIONS, 0) as driver, ExitStack() as stack:
        stack.callback(driver.kill)
        until(lambda: len(begun()) == 2)
        assert is_master_protected()
        release(0, 1)
        until(lambda: len(begun()) == PARTITIONS)
        (_, stopped), (_, other) = begun()[2:]
        assert {row["task"] for row in site.spark_workers()} == {stopped, other}
        until(lambda: not any(row.get("idle") for row in site.spark_workers()))

        site.synod("stop", stopped, team=SPARK_TEAM)
        until(lambda: "DECOMMISSIONED" in states())
        release(2)
        until(lambda: stopped not in [row["task"] for row in site.spark_workers()])
        release(3)
        assert driver.wait(STEP_S) == 0, (folder / "driver.log").read_text()[-5000:]

    assert json.loads((folder / "counts.json").read_text()) == expected_counts()
    assert [partition for partition, _ in begun()] == list(range(PARTITIONS)), "a task was repeated"
    until(lambda: any(row.get("idle") for row in site.spark_workers()))
    until(lambda: not site.spark_workers())
    until(lambda: not is_master_protected())
