"""A DAG of BatchOperators. Airflow's own Python runs this file, and it prints each task's final state."""

import json

from airflow.providers.amazon.aws.operators.batch import BatchOperator
from airflow.sdk import DAG

with DAG("batch", schedule=None) as dag:
    usual = {"job_queue": "default", "job_definition": "airflow", "aws_conn_id": None}
    logged = {"awslogs_enabled": True, **usual}
    hello = BatchOperator(
        task_id="hello",
        job_name="hello",
        parameters={"script": "echo hello from $AWS_BATCH_JQ_NAME"},
        **logged,
    )
    array = BatchOperator(
        task_id="array",
        job_name="array",
        parameters={"script": "true"},
        array_properties={"size": 3},
        **usual,
    )
    broken = BatchOperator(
        task_id="broken", job_name="broken", container_overrides={"command": ["false"]}, **usual
    )
    hello >> [array, broken]

if __name__ == "__main__":
    run = dag.test()
    print(
        "states",
        json.dumps({task.task_id: str(task.state) for task in run.get_task_instances()}, sort_keys=True),
    )
