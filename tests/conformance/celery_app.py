"""Celery's tasks; as a program, it sends them and prints their results."""

import os
from pathlib import Path

from celery import Celery, group

broker = os.environ["AWS_ENDPOINT_URL"].replace("http://", "sqs://any:any@")
app = Celery("celery_app", broker=broker, backend=f"file://{Path.cwd()}")


@app.task
def add(a, b):
    return a + b


@app.task(bind=True, acks_late=True)
def second_time(task):
    if not task.request.retries:
        raise task.retry(countdown=1)
    return "retried"


if __name__ == "__main__":
    print(sum(group(add.s(number, 1) for number in range(30))().get(timeout=120)))
    print((add.s(1, 2) | add.s(4))().get(timeout=60))
    print(second_time.delay().get(timeout=60))
    print(add.apply_async(("fi", "fo"), queue="ordered.fifo").get(timeout=60))
