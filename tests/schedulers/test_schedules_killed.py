"""Real schedulers, under enforced roles, all of which get SIGKILL while runs are being decided."""

import os
import signal
import time
from contextlib import ExitStack, closing

import pytest
import trio

from cluster.feed import follow
from cluster.records import RunState
from journal.client import connect
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.balancer.world import WITHIN_S, until
from tests.support.api.schedules import to_queue, wanted
from tests.support.aws import client

pytestmark = pytest.mark.slow


ROUNDS, MESSAGES, TASKS = 3, 12, 3


def runs(state):
    return [at.record.state for view in state.schedules("default").values() for at in view.runs.values()]


async def kill_in_every_round(cluster, add_round):
    async with connect(cluster.endpoints, **cluster.terms) as journal, follow(journal) as feed:
        for number in range(ROUNDS):
            add_round(number)
            pids = [cluster.running()[name] for name in cluster.start_schedulers(2)]
            with trio.fail_after(WITHIN_S):
                await feed.until(lambda state, n=number: len(runs(state)) > n * (MESSAGES + TASKS) + 4 * n)
            for pid in pids:
                os.kill(pid, signal.SIGKILL)
            until(lambda: not any(name.startswith("scheduler") for name in cluster.running()))
        cluster.start_schedulers()
        with trio.fail_after(WITHIN_S):
            await feed.until(lambda state: runs(state) == [RunState.SUCCEEDED] * ROUNDS * (MESSAGES + TASKS))


def test_each_run_happens_once(tmp_path):
    sizes = {"nodes": 1, "agents": 1, "schedulers": 0}
    cluster = LocalCluster.create(tmp_path / "c", **sizes, tls="require", agent_args=("--task-subnet", "off"))
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        cluster.start_api(free_ports(1)[0])
        cluster.wait_ready(WITHIN_S)
        cluster.wait_agents(WITHIN_S)
        ecs, sqs, scheduler = (
            stack.enter_context(closing(client(cluster, it))) for it in ("ecs", "sqs", "scheduler")
        )
        url = until(lambda: sqs.create_queue(QueueName="q"))["QueueUrl"]
        main = {
            "name": "main",
            "image": "none",
            "memory": 16,
            "command": ["sh", "-c", f"echo >>{tmp_path}/ran"],
        }
        ecs.register_task_definition(family="f", containerDefinitions=[main])

        def add_round(number):
            targets = ([wanted(Input="{}")] + [to_queue()] * (MESSAGES // TASKS)) * TASKS
            for index, params in enumerate(targets):
                named = {**params, "Name": f"s{number}-{index:02}", "ScheduleExpression": "rate(1 day)"}
                due = int(time.time()) + 3
                scheduler.create_schedule(**named, StartDate=due)
                while scheduler.get_schedule(Name=named["Name"])["LastModificationDate"].timestamp() >= due:
                    due = int(time.time()) + 3  # the call took so long that the first run would be tomorrow's
                    scheduler.update_schedule(**named, StartDate=due)

        trio.run(kill_in_every_round, cluster, add_round)
        counts = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        assert counts["ApproximateNumberOfMessages"] == str(ROUNDS * MESSAGES)
        assert (tmp_path / "ran").read_text() == "\n" * ROUNDS * TASKS
