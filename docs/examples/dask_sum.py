"""Dask's ECSCluster adapts from no workers to two, and back."""

import time

import botocore.session
from dask_cloudprovider.aws import ECSCluster
from distributed import Client


def define(name):
    container = {"name": name, "image": "daskdev/dask:2025.9.1", "command": [name], "cpu": 256, "memory": 512}
    container["dockerLabels"] = {"io.synod.runtime": "process"}  # without this, it runs in the image
    ecs = botocore.session.get_session().create_client("ecs")
    made = ecs.register_task_definition(family=name, networkMode="awsvpc", containerDefinitions=[container])
    return made["taskDefinition"]["taskDefinitionArn"]


def slow_square(number):
    time.sleep(0.1)
    return number * number


with (
    ECSCluster(
        cluster_arn="default",
        scheduler_task_definition_arn=define("dask-scheduler"),
        worker_task_definition_arn=define("dask-worker"),
        worker_cpu=256,
        worker_mem=1024,
        execution_role_arn="unused",
        task_role_arn="unused",
        vpc="vpc-any",
        subnets=["subnet-any"],
        security_groups=[],
        skip_cleanup=True,
    ) as cluster,
    Client(cluster) as client,
):
    print("workers:", len(client.nthreads()))
    cluster.adapt(minimum=0, maximum=2)
    print("sum:", sum(client.gather(client.map(slow_square, range(200)))))
    print("workers:", len(client.nthreads()))
    while cluster.workers:
        time.sleep(1)
    print("workers:", len(client.nthreads()))
