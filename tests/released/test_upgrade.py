"""The latest release's cluster is upgraded under load, one process after the other.

The release's own commands create the cluster and everything in it. Each process then gets SIGTERM and is
started again from today's source, as docs/guides/upgrading.md describes.
``tests/hosts/test_upgrades.py`` runs the same test in other ways.
"""

import json
import os
import re
import shlex
import signal
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import boto3
import psutil
import pytest
from botocore.config import Config

from cluster import keys
from journal import sync
from journal.offers import LeaseGrant, Offer, Put
from journal.types import NodeId
from journal.util.transports import TRANSPORT_VARIABLE
from schedulers.job.relays import ARRAY_TASKS_MIN
from synod.local import LocalCluster
from synod.local.api import health, trusted_by
from synod.local.commands import overridden
from synod.local.kinds import kind_of
from synod.local.state import free_ports
from synod.machine import turns
from synod.machine.plan import ROLES
from tests.chaos import traffic
from tests.journal.security.load import Load
from tests.released.conftest import HERE, READY_S
from tests.released.release import Release
from tests.support.mixed_cluster import Mixed
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

PROGRAMS = [program for programs in ROLES.values() for program in programs]
"""In the order of ``synod machine upgrade``."""
SECRET = "hunter2"
LAST_NODE = NodeId(3)
OUTLASTING_TTL_MS = 20_000
"""Two terms of an agent's lease."""


@dataclass(frozen=True)
class Case:
    by_machine: bool = False
    """Three servers that are also workers. Otherwise the cluster is upgraded by hand."""
    transport: str = "builtin"


@pytest.fixture
def case() -> Case:
    return Case()


class Site(Mixed):
    """A local cluster that may have further API processes. The processes with one number are a machine."""

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        return super()._command(name, overridden(command, self.extra(name)))

    def add_old_api(self, machine: int, port: int) -> None:
        self.old.add(name := f"api-{machine}")
        self.set_extra(name, ["--listen", f"127.0.0.1:{port}"])
        self.start_extras()
        self._wait_healthy(name)

    def in_order(self) -> list[str]:
        return sorted(self.running(), key=lambda name: (PROGRAMS.index(kind_of(name)), name))

    def of_machine(self, machine: int) -> list[str]:
        return [name for name in self.in_order() if int(name.partition("-")[2] or 1) == machine]

    def upgrade(self, name: str) -> None:
        assert self._source_of(name) == self.source
        self.kill(name, signal.SIGTERM)
        self.old.remove(name)
        self.start()
        self.start_api()
        self.wait_ready(READY_S)
        if name in self.programs():
            self._wait_healthy(name)
        self.wait_agents(READY_S)
        assert self._source_of(name) == Path(__file__).resolve().parents[2]

    @contextmanager
    def without_new_schedulers(self) -> Iterator[None]:
        names = [name for name in self.running().keys() - self.old if kind_of(name) == "scheduler"]
        self.stop(only=names, tasks=False)
        yield
        for name in self.start_schedulers():
            self._wait_healthy(name)

    def _wait_healthy(self, name: str) -> None:
        trusted = None if kind_of(name) == "balancer" else trusted_by(self)  # its probes are plain HTTP
        until(lambda: health(self.programs()[name], READY_S, trusted) == "ok", f"{name} is ready")

    def _source_of(self, name: str) -> Path:
        return Path(psutil.Process(self.running()[name]).environ()["PYTHONPATH"].split(os.pathsep)[0])


class Tenant:
    """A user, and what it keeps in the cluster: a service, a secret and a queue."""

    def __init__(
        self, cluster: LocalCluster, api_ports: Sequence[int], key: dict[str, str], stack: ExitStack
    ) -> None:
        session = boto3.Session(key["access_key_id"], key["secret_access_key"], region_name="us-east-1")
        # An API is down while it restarts. The SDK's own retries bridge that, and nothing else does.
        config = Config(retries={"mode": "standard", "max_attempts": 12}, proxies={})

        def client(service: str, port: int) -> Any:
            url, trusted = f"{cluster.scheme}://127.0.0.1:{port}", str(cluster.trusted)
            made = session.client(service, config=config, endpoint_url=url, verify=trusted)
            return stack.enter_context(closing(made))

        self._ecs_of_each_api = [client("ecs", port) for port in api_ports]
        self._agent_count = len(cluster.agents)
        self.ecs = self._ecs_of_each_api[0]
        self.sent: set[str] = set()
        self.sqs, self.secrets = client("sqs", api_ports[0]), client("secretsmanager", api_ports[-1])
        secret = self.secrets.create_secret(Name="default/word", SecretString=SECRET)["ARN"]
        self.queue = self.sqs.create_queue(QueueName="default-work")["QueueUrl"]
        word = {"secrets": [{"name": "WORD", "valueFrom": secret}]}
        for family, script, ports in (
            ("web", f'exec {shlex.join(traffic.web_command("web"))} "$WORD"', [{"containerPort": 80}]),
            ("job", f'test "$WORD" = {SECRET}', []),
        ):
            container = {"name": "main", "image": "none", "cpu": 16, "memory": 64, "portMappings": ports}
            container |= {"command": ["sh", "-c", script], **word}
            self.ecs.register_task_definition(family=family, containerDefinitions=[container])
        self.ecs.create_service(
            serviceName="web",
            taskDefinition="web",
            desiredCount=self._agent_count,
            placementStrategy=[{"type": "spread", "field": "instanceId"}],
        )

    def is_steady(self, count: int) -> bool:
        [service] = self.ecs.describe_services(services=["web"])["services"]
        return (len(service["deployments"]), service["runningCount"]) == (1, count)

    def web_tasks(self) -> set[str]:
        return set(self.ecs.list_tasks(serviceName="web")["taskArns"])

    def run_a_job_on_every_agent(self) -> None:
        instances = self.ecs.list_container_instances()["containerInstanceArns"]
        arns: list[str] = []
        for ecs in self._ecs_of_each_api:
            started = ecs.start_task(taskDefinition="job", containerInstances=instances)
            assert len(started["tasks"]) == self._agent_count, started["failures"]
            arns += [task["taskArn"] for task in started["tasks"]]

        def described() -> list[dict[str, Any]]:
            return list(self.ecs.describe_tasks(tasks=arns)["tasks"])

        until(lambda: all(task["lastStatus"] == "STOPPED" for task in described()))
        assert {task["containers"][0].get("exitCode") for task in described()} == {0}, described()

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Send messages and read the secret during the block. A call that fails, fails the test."""
        stop = threading.Event()

        def call() -> None:
            while not stop.wait(0.2):
                body = str(len(self.sent))
                self.sqs.send_message(QueueUrl=self.queue, MessageBody=body)
                self.sent.add(body)
                assert self.secrets.get_secret_value(SecretId="default/word")["SecretString"] == SECRET

        with ThreadPoolExecutor(1) as thread:
            calls = thread.submit(call)
            try:
                yield
            finally:
                stop.set()
            calls.result()

    def receive_all(self) -> set[str]:
        received: set[str] = set()
        asked = {"QueueUrl": self.queue, "MaxNumberOfMessages": 10, "VisibilityTimeout": 600}
        while messages := self.sqs.receive_message(**asked, WaitTimeSeconds=1).get("Messages"):
            received |= {message["Body"] for message in messages}
        return received


def start_site(case: Case, old: Release, stack: ExitStack) -> tuple[Site, Tenant, list[traffic.Route]]:
    """Return the release's cluster, its user, and where that one's service answers."""
    base, _, _, _, web_port, *api_ports = free_ports(8 if case.by_machine else 6)
    options = ["--base-port", str(base), "--api-port", str(api_ports[0])]
    options += ["--tls", "require", "--balancer", "--healthy-after", "1"]
    options += ["--agents", "3", "--schedulers", "3"] if case.by_machine else []
    stack.callback(synod_alone, "down", "--dir", str(old.folder))
    old("up", "--detach", "--timeout", "120", *options)
    site = Site.load(old.folder)
    stack.callback(site.stop)
    site.source, site.old = old.source, set(site.running())
    for machine, port in enumerate(api_ports[1:], 2):
        site.add_old_api(machine, port)
    key = json.loads(old("user", "create", "ci", "--admin", "--json"))
    tenant = Tenant(site, api_ports, key, stack)
    old("expose", "web", "--port", str(web_port), "--wait")
    until(lambda: tenant.is_steady(len(site.agents)))
    routes = [traffic.Route("127.0.0.1", web_port, "web")]
    traffic.wait_served(routes)
    return site, tenant, routes


def by_hand(site: Site) -> Generator[str]:
    """Upgrade all processes, and yield after each step what it was."""
    for name in site.in_order():
        site.upgrade(name)
        yield name


def by_machine(site: Site, journal: sync.SyncJournal, old: Release) -> Generator[str]:
    """As ``by_hand``. Between two machines, each version leads and schedules.

    Agents keep to followers. So after the first machine, a new leader leaves its agent only old nodes.
    After the second, an old leader has only new followers.
    """
    for machine in site.nodes:
        with turns.upgrading(journal, f"server-{machine}"):
            for name in site.of_machine(machine):
                site.upgrade(name)
                yield name
        if not site.old:
            return
        for leader in (NodeId(machine), LAST_NODE):
            leases = agents_leases(site, journal)
            journal.transfer_leadership(leader)
            outlast_a_lease(journal)
            assert agents_leases(site, journal) == leases, (machine, leader)
            yield f"node {leader} leads after machine {machine}"
        run_an_array(old, f"by-both-{machine}", ARRAY_TASKS_MIN)
        with site.without_new_schedulers():
            run_an_array(old, f"by-old-{machine}", 10)
        yield f"arrays after machine {machine}"


def agents_leases(site: Site, journal: sync.SyncJournal) -> list[int]:
    records = [journal.get(keys.alive("default", site.instance_of(agent) or "")) for agent in site.agents]
    assert all(records), "an agent has lost its lease"
    return [record.lease for record in records if record]


def outlast_a_lease(journal: sync.SyncJournal) -> None:
    """Return when the leader has ended a lease that nobody renews."""
    lease = journal.put(b"unrenewed", b"")  # a revision, so a new number each time
    journal.offer(Offer((LeaseGrant(lease, OUTLASTING_TTL_MS), Put(b"unrenewed", b"", lease=lease))))
    until(lambda: journal.get(b"unrenewed") is None)


def run_an_array(old: Release, name: str, count: int) -> None:
    """Each task succeeds at its first attempt."""
    job = {"name": name, "tasks": {"all": {"command": "true", "count": count, "cpu": 200, "memory": 16}}}
    old("job", "run", "-", "--wait", stdin=json.dumps(job))
    attempts = json.loads(old("job", "attempts", name, "--json"))["attempts"]
    assert [attempt["state"] for attempt in attempts] == ["SUCCEEDED"] * count


@contextmanager
def ticking(old: Release, ticks: Path) -> Iterator[Callable[[], list[int]]]:
    """Add a schedule that must run once in each minute. Yield a function that returns when it has run."""

    def runs() -> list[int]:
        return [int(line) for line in ticks.read_text().split()] if ticks.exists() else []

    old("cron", "add", "* * * * *", "--name", "tick", "--", "sh", "-c", f"date +%s >> {ticks}")
    yield runs
    minutes = [run // 60 for run in runs()]
    assert minutes == list(range(minutes[0], minutes[-1] + 1)), "each minute has one run"


def names_kept_setting(site: Site) -> bool:
    status = synod_alone("status", "--dir", str(site.folder))
    return bool(re.search(r"unsafe setting of agent .*: it ignores images", status.out + status.err))


def test_the_guide_has_the_order_of_machines() -> None:
    guide = (HERE.parents[1] / "docs/guides/upgrading.md").read_text().partition("## Upgrade by hand")[2]
    steps = re.findall(r"^\d\. \*\*(\w+?)s?\b", guide.partition("\n## ")[0], re.MULTILINE)
    assert [step.lower() for step in steps] == PROGRAMS


@pytest.mark.system
def test_a_cluster_is_upgraded_under_load(
    case: Case, tmp_path: Path, latest_source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    monkeypatch.setenv(TRANSPORT_VARIABLE, case.transport)
    monkeypatch.delenv("SYNOD_IGNORE_IMAGES")  # the agents must keep that setting by themselves
    old = Release(latest_source, tmp_path / "cluster")
    with ExitStack() as stack:
        site, tenant, routes = start_site(case, old, stack)
        runs = stack.enter_context(ticking(old, tmp_path / "ticks"))
        old("snapshot", "save", str(tmp_path / "before.synod"))
        journal = stack.enter_context(sync.connect(site.endpoints, **site.terms))
        journal.transfer_leadership(LAST_NODE)
        tasks, requests, done_at = tenant.web_tasks(), traffic.Load(routes, 20), {}
        stack.callback(requests.stop)
        steps = stack.enter_context(
            closing(by_machine(site, journal, old) if case.by_machine else by_hand(site))
        )
        with Load(b"load/", site.endpoints, **site.terms) as offers, tenant.calling():
            for step in steps:
                done_at[kind_of(step)] = time.time()
                offers.goes_on()
                tenant.run_a_job_on_every_agent()
                assert tenant.web_tasks() == tasks, step
            tenant.ecs.update_service(service="web", desiredCount=len(tasks) + 1)
            until(lambda: tenant.is_steady(len(tasks) + 1))
            until(lambda: len({each.answer for each in requests.outcomes if each.answer}) > len(tasks))

        assert not site.old
        assert [each for each in requests.stop() if not each.answer.startswith(f"web {SECRET} ")] == []
        assert tasks < tenant.web_tasks()
        offers.check(journal)
        until(lambda: any(run >= done_at["scheduler"] for run in runs()))
        assert tenant.sent and tenant.receive_all() == tenant.sent
        until(lambda: names_kept_setting(site), "synod status names the agents that still ignore images")
        assert synod_alone("verify", str(tmp_path / "before.synod")).code == 0
        assert "web" in old("service", "list"), "the release's commands work with today's cluster"
        for name in site.running():
            assert "Traceback" not in site.log(name).read_text(), name
        transports = re.findall(r"'rpc\.listening'.* transport='(\w+)'", site.log("node-1").read_text())
        assert set(transports) == {case.transport}
