"""What the tests of the API share: API processes, unmodified clients, and things to make with them."""

import contextlib
import http.client
import io
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

from journal.security.vault import Vault
from synod.local import LocalCluster
from synod.local.api import health
from synod.local.processes import last_lines
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = 60.0
ZONES = ("us-east-1a", "us-east-1b", "us-east-1c")
KEYS = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
ALONE = ("--heartbeat-interval-ms", "500")
"""For a node without peers: it would wake up for each heartbeat all the same."""

Ecs = Any
"""boto3's client is made of the model at run time."""


@dataclass(frozen=True, slots=True)
class Served:
    """The cluster, and where its two API processes serve."""

    cluster: LocalCluster
    endpoints: tuple[str, str]
    logs: tuple[Path, Path]


def start_api(cluster: LocalCluster, folder: Path, name: str, *arguments: str) -> subprocess.Popen[bytes]:
    """Start an API process for a cluster; it writes its address to ``folder/name.address``."""
    command = [sys.executable, "-m", "synod", "api", "--endpoints", ",".join(cluster.endpoints)]
    command += ["--cluster", cluster.cluster_id, "--listen", "127.0.0.1:0"]
    command += ["--address-file", str(folder / f"{name}.address"), *arguments]
    log = (folder / f"{name}.log").open("ab")
    with log:
        return subprocess.Popen(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def address_of(process: subprocess.Popen[bytes], folder: Path, name: str) -> str:
    """Return where an API process serves, once it does."""
    file, log = folder / f"{name}.address", folder / f"{name}.log"

    def serves() -> bool:
        assert process.poll() is None, f"{name} ended with {process.returncode}: {last_lines(log)}"
        return file.exists() and health(file.read_text().strip(), 2.0) == "ok"

    until(serves, f"{name} serves; see {log}")
    return file.read_text().strip()


def stop_process(process: subprocess.Popen[bytes]) -> int:
    """Stop a process in order, and return its exit code."""
    if process.poll() is None:
        process.send_signal(signal.SIGTERM)
    try:
        return process.wait(20)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        raise AssertionError("an API process did not stop within 20 s of SIGTERM") from None


@contextlib.contextmanager
def serving(folder: Path, nodes: int = 1, zones: tuple[str, ...] = ZONES) -> Iterator[Served]:
    """Run nodes, an agent in each zone, a scheduler for those, and two API processes."""
    cluster = LocalCluster.create(
        folder / "cluster",
        nodes=nodes,
        agents=0,
        schedulers=1 if zones else 0,
        scheduler_args=("--healthy-after", "0.5"),
        node_args=("--tls", "off", *(ALONE if nodes == 1 else ())),
        agent_args=("--task-subnet", "off"),  # the machine's network is not theirs to change
    )
    processes: list[subprocess.Popen[bytes]] = []
    try:
        keys = Vault.make(folder / "keys").pack()
        for node in cluster.nodes:
            Vault.install(cluster.node_folder(node) / "identity", keys)
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        for number, zone in enumerate(zones, 1):
            kind = "t2.small" if number == 1 else "t2.medium"
            attributes = {"ecs.availability-zone": zone, "ecs.instance-type": kind}
            cluster.start_agent(number, cpu=4096, memory=4096, attributes=attributes)
        processes += [
            start_api(cluster, folder, "api-1", "--allow-reset"),
            start_api(cluster, folder, "api-2"),
        ]
        cluster.wait_agents(DEADLINE_S)
        first, second = (address_of(p, folder, f"api-{n}") for n, p in enumerate(processes, 1))
        yield Served(cluster, (first, second), (folder / "api-1.log", folder / "api-2.log"))
        codes = [stop_process(process) for process in processes]
        assert codes == [0, 0]
        for name in ("api-1", "api-2"):
            said = (folder / f"{name}.log").read_text()
            assert "Traceback" not in said and "api.bug" not in said, said[-4000:]
    finally:
        for process in processes:
            if process.poll() is None:
                process.kill()
                process.wait()
        with suppress(Exception):
            cluster.stop(patience_s=5)
        cluster.kill_all()


@contextlib.contextmanager
def client_of(endpoint: str, region: str = "us-east-1") -> Iterator[Ecs]:
    """Open an unmodified boto3 client."""
    config = Config(retries={"total_max_attempts": 1}, read_timeout=30, max_pool_connections=20)
    client = boto3.client("ecs", endpoint_url=f"http://{endpoint}", region_name=region, config=config, **KEYS)
    try:
        yield client
    finally:
        client.close()


RESOURCES: list[dict[str, Any]] = [
    {"name": "CPU", "type": "INTEGER", "integerValue": 2048},
    {"name": "MEMORY", "type": "INTEGER", "integerValue": 2048},
    {"name": "PORTS", "type": "STRINGSET", "stringSetValue": ["22"]},
    {"name": "PORTS_UDP", "type": "STRINGSET", "stringSetValue": []},
]


def register(ecs: Ecs, cluster: str, **params: Any) -> str:
    """Register an instance with no agent behind it; return its ARN."""
    params.setdefault("totalResources", RESOURCES)
    registered = ecs.register_container_instance(cluster=cluster, **params)
    return str(registered["containerInstance"]["containerInstanceArn"])


def define(ecs: Ecs, family: str, **params: Any) -> str:
    """Register a definition of one container; return its ARN."""
    container = {"name": "main", "image": "busybox", "cpu": 64, "memory": 64, **params.pop("container", {})}
    params.setdefault("containerDefinitions", [container])
    registered = ecs.register_task_definition(family=family, **params)
    return str(registered["taskDefinition"]["taskDefinitionArn"])


def aws(served: Served, *arguments: str, code: int = 0, service: str = "ecs") -> str:
    """Run an unmodified aws-cli; return what it prints."""
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(served.cluster.folder),
        "AWS_ENDPOINT_URL": f"http://{served.endpoints[0]}",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_PAGER": "",
        "AWS_MAX_ATTEMPTS": "1",
        "PYTHONWARNINGS": "ignore",
    }
    program = Path(sys.executable).with_name("aws")
    done = subprocess.run(
        [sys.executable, str(program), service, *arguments],
        env=environment,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == code, f"{arguments}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout if code == 0 else done.stderr


def run_synod(served: Served, *words: str) -> subprocess.CompletedProcess[str]:
    """Run ``synod`` on the cluster, in this process."""
    from synod.cli.app import run

    out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = run([*words, "--endpoints", ",".join(served.cluster.endpoints)])
    return subprocess.CompletedProcess(words, code, *(it.buffer.getvalue().decode() for it in (out, err)))


SERVES = "echo $SYNOD_TASK >index.html; exec busybox httpd -f -p 127.0.0.1:$SYNOD_PORT_80"
"""A web server that answers with its task's id, at ``PORTS``."""
PORTS = [{"containerPort": 80, "name": "http"}]


def who(port: int) -> str | None:
    """Return what answers a request for shop.example at this port; None: nothing does."""
    with suppress(OSError), closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("GET", "/", headers={"Host": "shop.example"})
        return connection.getresponse().read().decode().strip()
    return None
