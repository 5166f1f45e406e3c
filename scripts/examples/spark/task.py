"""What runs in the tasks of a Spark pool: ``master``, ``demand``, ``worker``, ``idle`` or ``drain``.

``up.py`` puts this file's text into the task definitions, so machines need no copy of it.
"""

from __future__ import annotations

import json
import os
import pwd
import signal
import socket
import sys
import time
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

MASTER, PORT, UI_PORT = (os.environ[f"POOL_{name}"] for name in ("MASTER", "PORT", "UI_PORT"))
PID_FILE = Path("worker.pid")
DEMAND_EVERY_S = 2
PROTECT_EVERY_S = 60
UI = f"http://{MASTER}:{UI_PORT}"


def get(url: str) -> Any:
    with build_opener(ProxyHandler({})).open(url, timeout=5) as response:
        return json.load(response)


def own_address() -> str:
    """Return a worker's own address: when one goes, Spark drops all shuffle data at its address."""
    if MASTER.startswith("127."):  # all is on one machine
        return "127.1.{}.{}".format(*divmod(int(os.environ["SYNOD_PORT_8081"]), 256))
    with socket.socket(type=socket.SOCK_DGRAM) as probe:  # no packet is sent
        probe.connect((MASTER, int(PORT)))
        return str(probe.getsockname()[0])


def name_this_user() -> None:
    """A tenant's process has no entry in /etc/passwd, and Hadoop's login fails without one."""
    try:
        pwd.getpwuid(os.getuid())
    except KeyError:
        passwd, own = Path("passwd").absolute(), Path(sys.prefix, "lib", "libnss_wrapper.so")
        passwd.write_text(f"spark:x:{os.getuid()}:{os.getgid()}::{Path.cwd()}:/bin/false\n")
        library = str(own) if own.exists() else own.name
        os.environ.update(LD_PRELOAD=library, NSS_WRAPPER_PASSWD=str(passwd), NSS_WRAPPER_GROUP="/etc/group")


def become(daemon: str, address: str, settings: str, *arguments: str) -> None:
    """Replace this process by one of Spark's daemons."""
    spec = find_spec("pyspark")
    if spec is None or spec.origin is None:
        sys.exit(f"{sys.executable} has no pyspark")
    name_this_user()
    home, here = Path(spec.origin).parent, Path.cwd()
    os.environ.update(
        SPARK_HOME=str(home),
        SPARK_LOCAL_IP=address,
        SPARK_LOCAL_DIRS=str(here),
        SPARK_DAEMON_MEMORY="128m",
        SPARK_DAEMON_JAVA_OPTS=f"-XX:+UseSerialGC -XX:TieredStopAtLevel=1 {settings}",
        PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    )
    program = home / "bin" / "spark-class"
    os.execv(program, [str(program), f"org.apache.spark.deploy.{daemon}", *arguments])


def master() -> None:
    where = ("--host", MASTER, "--port", PORT, "--webui-port", UI_PORT)
    become("master.Master", MASTER, "-Dspark.ui.reverseProxy=true -Dspark.master.rest.enabled=false", *where)


def workers_wanted(apps: list[Any]) -> int:
    """Each worker runs one executor. The master does not know how many are wanted, but each driver does."""
    wanted = 0
    for app in apps:
        try:
            gauges = get(f"{UI}/proxy/{app['id']}/metrics/json/")["gauges"]
            values = {name.rpartition(".")[2]: gauge["value"] for name, gauge in gauges.items()}
            # An executor above the target may hold shuffle data: the driver decides when it goes.
            wanted += max(values["numberTargetExecutors"], values["numberAllExecutors"])
        except (OSError, ValueError, KeyError):  # no dynamic allocation, or no UI: keep a worker free for it
            wanted += app["cores"] // int(os.environ["POOL_CORES"]) + 1
    return wanted


def demand() -> None:
    """Publish the demand. While applications run, protect the master: they would not survive its move."""
    import boto3
    from botocore.exceptions import BotoCoreError, ClientError

    cloudwatch, pool = boto3.client("cloudwatch"), {"Name": "Pool", "Value": os.environ["POOL_NAME"]}
    ecs, protect_at = boto3.client("ecs"), 0.0
    this_task = {"cluster": os.environ["SYNOD_CLUSTER"], "tasks": [os.environ["SYNOD_TASK"]]}
    while True:
        try:
            apps = get(f"{UI}/json/")["activeapps"]
            if apps and time.monotonic() >= protect_at:
                ecs.update_task_protection(**this_task, protectionEnabled=True, expiresInMinutes=60)
                protect_at = time.monotonic() + PROTECT_EVERY_S
            elif protect_at and not apps:
                ecs.update_task_protection(**this_task, protectionEnabled=False)
                protect_at = 0.0
            datum = {"MetricName": "WorkersWanted", "Dimensions": [pool], "Value": workers_wanted(apps)}
            cloudwatch.put_metric_data(
                Namespace=os.environ["POOL_NAMESPACE"], MetricData=[{**datum, "StorageResolution": 1}]
            )
        except (OSError, ValueError, BotoCoreError, ClientError) as error:  # without data, nothing scales in
            print(f"demand is unknown: {error}", flush=True)
        time.sleep(DEMAND_EVERY_S)


def worker() -> None:
    PID_FILE.write_text(str(os.getpid()))
    size = ("--cores", os.environ["POOL_CORES"], "--memory", f"{os.environ['POOL_MEMORY']}m")
    where = ("--webui-port", os.environ["SYNOD_PORT_8081"], "--work-dir", str(Path("work").absolute()))
    become(
        "worker.Worker",
        own_address(),
        "-Dspark.decommission.enabled=true",
        f"spark://{MASTER}:{PORT}",
        *size,
        *where,
    )


def has_executors() -> bool:
    return bool(get(f"http://{own_address()}:{os.environ['SYNOD_PORT_8081']}/json/")["executors"])


def idle() -> None:
    sys.exit(has_executors())


def drain() -> None:
    """SIGPWR makes executors finish their tasks, hand over their blocks and exit. The worker itself stays."""
    os.kill(int(PID_FILE.read_text()), signal.SIGPWR)
    while True:
        time.sleep(1)
        try:
            if not has_executors():
                return
        except TimeoutError:
            pass  # the machine is busy


if __name__ == "__main__":
    {each.__name__: each for each in (master, demand, worker, idle, drain)}[sys.argv[1]]()
