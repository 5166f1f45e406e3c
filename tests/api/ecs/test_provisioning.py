"""boto3 and its waiters follow tasks that wait for a pool, through two API processes."""

from functools import partial

import pytest

from tests.api.world import define, register, run_synod
from tests.support.waiting import until

pytestmark = pytest.mark.slow


QUICKLY = {"WaiterConfig": {"Delay": 0.05, "MaxAttempts": 1_000}}


def test_a_provisioning_task_runs_once_its_pool_has_an_instance(served, ecs, other):
    synod = partial(run_synod, served)
    where, strategy = {"cluster": "grows"}, [{"capacityProvider": "grows", "weight": 1, "base": 0}]
    group = {"autoScalingGroupArn": "grows", "managedScaling": {"status": "ENABLED"}}
    ecs.create_capacity_provider(name="grows", autoScalingGroupProvider=group)
    ecs.create_cluster(
        clusterName="grows", capacityProviders=["grows"], defaultCapacityProviderStrategy=strategy
    )
    assert not synod("put", "provider/grows/test", "--map", '{"cpu": 1024, "memory": 1024}').returncode
    try:
        refused = synod("run", "--cluster-name", "grows", "--pool", "grows", "true")
        assert refused.returncode == 2 and "add --wait-for-capacity" in refused.stderr
        definition = define(ecs, "grows")
        assert ecs.run_task(**where, taskDefinition=definition, launchType="EC2")["failures"]
        tasks = ecs.run_task(**where, taskDefinition=definition, count=2)["tasks"]
        assert [task["lastStatus"] for task in tasks] == ["PROVISIONING"] * 2
        first, second = (task["taskArn"] for task in tasks)
        other.stop_task(**where, task=first)
        ecs.get_waiter("tasks_stopped").wait(**where, tasks=[first], **QUICKLY)

        instance = register(ecs, "grows", attributes=[{"name": "synod.pool", "value": "grows"}])
        until(lambda: other.list_tasks(**where, containerInstance=instance)["taskArns"] == [second])
        ecs.submit_task_state_change(**where, task=second, status="RUNNING")
        other.get_waiter("tasks_running").wait(**where, tasks=[second], **QUICKLY)
        assert other.describe_tasks(**where, tasks=[second])["tasks"][0]["capacityProviderName"] == "grows"
    finally:
        assert not synod("del", "--force", "provider/grows/test").returncode
