"""Bring up a Spark master and an elastic pool of workers, as two services of a team.

It runs ``synod apply`` and ``synod service autoscale``, which find the cluster and your key as usual.
See docs/guides/integrations.md.
Run it again to change the pool.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

Json = dict[str, Any]

OVERHEAD_MIB = 768
"""Of a worker, besides its executor's heap: its own JVM, the rest of the executor's, and Python."""


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("team", help="owns the services TEAM-spark-master and TEAM-spark-workers, and the role TEAM-spark")
    add("--python", required=True, help="on every machine: a Python with pyspark and boto3")
    add("--master", default="127.0.0.1", help="the address of the machine that runs the master")
    add("--port", type=int, default=7077, help="of the master")
    add("--ui-port", type=int, default=8090, help="of the master's web UI")
    add(
        "--api", default=os.environ.get("AWS_ENDPOINT_URL", "http://127.0.0.1:8400"), help="as tasks reach it"
    )
    add("--ca-bundle", default="", help="on every machine: the CA's certificate, if --api is HTTPS")
    add("--max", type=int, default=8, help="workers")
    add("--cores", type=int, default=1, help="of each worker")
    add("--memory", type=int, default=512, help="MiB of heap for each worker's executor")
    add("--scale-in-after", type=int, default=60, help="seconds for which demand must stay low")
    return parser.parse_args()


def documents(given: argparse.Namespace, pool: str) -> list[Json]:
    """Return two task definitions and their services."""
    variables = {
        "POOL_CODE": Path(__file__).with_name("task.py").read_text("utf-8"),
        **{
            f"POOL_{it.upper()}": getattr(given, it)
            for it in ("master", "port", "ui_port", "cores", "memory")
        },
        "POOL_NAME": pool,
        "POOL_NAMESPACE": f"{given.team}/Spark",
        "AWS_ENDPOINT_URL": given.api,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        **({"AWS_CA_BUNDLE": given.ca_bundle} if given.ca_bundle else {}),
    }

    def command(part: str) -> list[str]:
        return [given.python, "-c", "import os; exec(os.environ['POOL_CODE'])", part]

    def container(part: str, cpu: int, memory: int, **more: Any) -> Json:
        environment = [{"name": name, "value": str(value)} for name, value in variables.items()]
        plain = {"name": part, "image": "none", "cpu": cpu, "memory": memory}
        labels = {"dockerLabels": {"io.synod.runtime": "process", **more.get("dockerLabels", {})}}
        return {**plain, "command": command(part), "environment": environment, **more, **labels}

    ports = [{"containerPort": it, "hostPort": it} for it in (given.port, given.ui_port)]
    check = {"command": ["HTTP", str(given.ui_port), "/json/"], "interval": 5, "startPeriod": 120}
    master = container("master", 192, 512, portMappings=ports, healthCheck=check)
    worker = container(
        "worker",
        given.cores * 1024,
        given.memory + OVERHEAD_MIB,
        portMappings=[{"containerPort": 8081}],
        dockerLabels={
            "io.synod.drain": json.dumps(command("drain")),
            "io.synod.drain.timeout": "600",
            "io.synod.idle": json.dumps(command("idle")),
            "io.synod.idle.interval": "5",
        },
    )
    as_processes = [{"type": "memberOf", "expression": "attribute:runtime == process"}]
    is_one_machine = given.master.startswith("127.")
    apart = [{"type": "distinctInstance"}]  # see own_address in task.py
    there = [{"type": "memberOf", "expression": f"attribute:synod.address == {given.master}"}]
    return [
        {
            "family": f"{pool}-master",
            "taskRoleArn": pool,
            "containerDefinitions": [master, container("demand", 64, 128)],
        },
        {"family": f"{pool}-workers", "containerDefinitions": [worker]},
        {
            "serviceName": f"{pool}-master",
            "taskDefinition": f"{pool}-master",
            "desiredCount": 1,
            "deploymentConfiguration": {"minimumHealthyPercent": 0, "maximumPercent": 100},
            "placementConstraints": as_processes + ([] if is_one_machine else there),
        },
        {
            "serviceName": f"{pool}-workers",
            "taskDefinition": f"{pool}-workers",
            "desiredCount": 0,
            "deploymentConfiguration": {"minimumHealthyPercent": 50},
            "placementConstraints": as_processes + ([] if is_one_machine else apart),
        },
    ]


def synod(*words: object) -> None:
    if code := subprocess.call([sys.executable, "-m", "synod", *map(str, words)]):
        sys.exit(code)


def main() -> None:
    given = parse()
    pool = f"{given.team}-spark"
    with TemporaryDirectory() as directory:
        files = {Path(directory, f"{number}.json"): it for number, it in enumerate(documents(given, pool))}
        for file, document in files.items():
            file.write_text(json.dumps(document), "utf-8")
        synod("apply", *files, "--team", given.team, "--wait")
    synod(
        *("service", "autoscale", f"{pool}-workers", "--min", 0, "--max", given.max),
        *("--metric", f"{given.team}/Spark/WorkersWanted", "--dimension", f"Pool={pool}", "--per-task", 1),
        *("--scale-in-after", given.scale_in_after),
    )
    print(f"spark://{given.master}:{given.port}")


if __name__ == "__main__":
    main()
