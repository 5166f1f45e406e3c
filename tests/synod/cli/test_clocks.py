"""Real processes whose wall clocks are wrong, and what `synod status` says of processes."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from cluster import keys, offers
from cluster.records import QueuedRun, Schedule, ScheduleProgress, TaskStatus
from journal.offers import prefix_range
from journal.security.authority import LIFE
from journal.security.credentials import Credentials
from journal.sync import connect
from synod.admin.enrolment import make_authority
from synod.local.state import free_ports
from tests.support.metrics import ROOT, fetch
from tests.support.paced import until
from tests.synod.cli.conftest import FAST, Synod

MONTH_S = 30 * 86_400

OF_SETTINGS = ("no_retention", "open_nodes")
"""Warnings about how these tests start their nodes."""


class Process:
    """A `synod` process with a clock of its own; with the machine's if the offset is None."""

    def __init__(self, folder: Path, offset_s: float | None, words: list[str]) -> None:
        self.http = f"127.0.0.1:{free_ports(1)[0]}"
        self._offset, self._log = folder / "offset", folder / "log"
        self.set_clock(offset_s or 0)
        program = ["synod"] if offset_s is None else ["synod.chaos.clock", str(self._offset)]
        command = [sys.executable, "-m", *program, *words]
        with self._log.open("w") as log:
            self.process = subprocess.Popen([*command, "--http-listen", self.http], stderr=log, cwd=ROOT)

    def set_clock(self, offset_s: float) -> None:
        self._offset.with_suffix(".new").write_text(str(offset_s))
        self._offset.with_suffix(".new").replace(self._offset)

    def logged(self, text: str) -> None:
        until(lambda: text in self._log.read_text())

    def readyz(self, text: str) -> None:
        def says() -> bool:
            with suppress(OSError):
                code, said = fetch(self.http, "/readyz")
                return text in said and (code == 200) == (text == "ok")
            return False

        until(says)

    def works_despite(self, machines: Machines, problem: str) -> None:
        until(lambda: problem in machines.synod("status"))
        self.readyz("ok")
        assert "synod_clock_agrees 0" in fetch(self.http, "/metrics")[1]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Machines:
    def __init__(self, folder: Path, stack: ExitStack, synod: Synod) -> None:
        self._synod = synod
        self._folder, self._stack, self._started = folder, stack, 0
        self.endpoints = ""

    def start(self, *words: str, offset_s: float | None = None) -> Process:
        self._started += 1
        folder = self._folder / str(self._started)
        folder.mkdir()
        where = [] if words[0] == "node" else ["--endpoints", self.endpoints]
        process = Process(folder, offset_s, [*words, *where])
        self._stack.callback(process.kill)
        return process

    def nodes(self, *offsets_s: float | None) -> list[Process]:
        endpoints = [f"127.0.0.1:{port}" for port in free_ports(len(offsets_s))]
        self.endpoints = ",".join(endpoints)
        peers = ",".join(f"{number}={endpoint}" for number, endpoint in enumerate(endpoints, 1))
        nodes = []
        for number, offset_s in enumerate(offsets_s, 1):
            folder = self._folder / f"node-{number}"
            own = ("--node", str(number), "--dir", str(folder), "--listen", endpoints[number - 1])
            words = ("node", "--create", *own, "--members", peers, "--cluster", "clocks", *FAST)
            nodes.append(self.start(*words, offset_s=offset_s))
        self.journal = self._stack.enter_context(connect(self.endpoints))
        self.journal.offer(offers.create_cluster("default"), timeout_s=60)
        return nodes

    def api(self, offset_s: float | None = None):
        address = f"127.0.0.1:{free_ports(1)[0]}"
        process = self.start("api", "--listen", address, offset_s=offset_s)
        process.logged("api.serves")
        sqs = boto3.client(
            "sqs",
            endpoint_url=f"http://{address}",
            region_name="us-east-1",
            aws_access_key_id="any",
            aws_secret_access_key="any",
            config=Config(retries={"total_max_attempts": 1}),
        )
        self._stack.callback(sqs.close)
        return process, sqs

    def synod(self, *words: str) -> str:
        done = self._synod(words[0], "--endpoints", self.endpoints, *words[1:])
        assert done.code == 0, done
        return done.out + done.err

    def warnings(self) -> list[str]:
        warnings = json.loads(self.synod("status", "--json"))["warnings"]
        return [warning["name"] for warning in warnings if warning["name"] not in OF_SETTINGS]

    def would_know(self):
        """Wait until the nodes have run long enough to have heard every process."""
        until(lambda: all(status.uptime_s > 11 for status in self.journal.statuses().values()))

    def schedule(self, name, **fields):
        run = QueuedRun(task_definition="none", count=1)
        schedule = Schedule(expression="* * * * *", run=run, created_at=time.time(), changed_at=time.time())
        self.journal.offer(offers.put_schedule("default", name, replace(schedule, **fields), 0))

    def progress(self, name: str) -> ScheduleProgress:
        record = self.journal.get(keys.schedule_progress("default", name))
        return ScheduleProgress.unpack(record.value) if record else ScheduleProgress(through=0.0)


@pytest.fixture
def machines(tmp_path: Path, synod: Synod) -> Iterator[Machines]:
    with ExitStack() as stack:
        yield Machines(tmp_path, stack, synod)


def is_now(moment: float) -> bool:
    return abs(moment - time.time()) < 3600


def sent_at(sqs, url: str) -> list[float]:
    found = sqs.receive_message(QueueUrl=url, AttributeNames=["All"], MaxNumberOfMessages=10)
    return [int(message["Attributes"]["SentTimestamp"]) / 1000 for message in found.get("Messages", [])]


@pytest.mark.slow
def test_beside_one_node_a_process_that_starts_with_a_wrong_clock_waits_and_recovers(machines):
    (node,) = machines.nodes(0)
    machines.schedule("backup")
    machines.journal.put(keys.schedule_progress("default", "backup"), ScheduleProgress(through=4e9).pack())
    scheduler = machines.start("scheduler", offset_s=MONTH_S)
    api, sqs = machines.api(-MONTH_S)

    scheduler.readyz("30 days ahead of the journal's, and either may be wrong")
    scheduler.logged("clock.skewed")
    with pytest.raises(ClientError, match="30 days behind the journal's"):
        sqs.create_queue(QueueName="q")
    assert fetch(sqs.meta.endpoint_url.removeprefix("http://"), "/readyz")[0] == 503
    until(lambda: machines.warnings().count("clock") == 2)
    assert machines.progress("backup").through == 4e9

    for process in (scheduler, api):
        process.set_clock(0)
        process.readyz("ok")
        process.logged("clock.agrees")
    until(lambda: is_now(machines.progress("backup").through))
    scheduler.logged("schedule.warning")
    url = sqs.create_queue(QueueName="q")["QueueUrl"]
    until(lambda: machines.warnings() == [])

    sqs.send_message(QueueUrl=url, MessageBody="before")
    api.set_clock(MONTH_S)  # the very next request already ignores the jump
    sqs.send_message(QueueUrl=url, MessageBody="after")
    assert list(map(is_now, sent_at(sqs, url))) == [True, True]
    api.works_despite(machines, "using the journal's time")
    assert fetch(sqs.meta.endpoint_url.removeprefix("http://"), "/readyz")[0] == 200

    api.set_clock(0)
    node.set_clock(MONTH_S)
    api.works_despite(machines, "the journal's clock is 30 days ahead of this machine's")
    sqs.send_message(QueueUrl=url, MessageBody="by the clock that did not jump")
    assert list(map(is_now, sent_at(sqs, url))) == [True]
    assert "node 1: its clock is 30 days ahead of this machine's" in machines.synod("status")


@pytest.mark.long
def test_beside_three_nodes_processes_with_wrong_clocks_go_by_the_majoritys_time(machines, tmp_path):
    wrong, right, _ = machines.nodes(MONTH_S, None, None)
    wrong.logged("30 days ahead of the journal's; using the journal's time")
    assert "synod_clock_agrees 0" in fetch(wrong.http, "/metrics")[1]
    until(lambda: "synod_clock_agrees 1" in fetch(right.http, "/metrics")[1])
    machines.schedule("late", changed_at=time.time() - 120)
    scheduler = machines.start("scheduler", offset_s=MONTH_S)
    options = ("--dir", str(tmp_path / "agent"), "--task-subnet", "off", "--dns", "off")
    agent = machines.start("agent", *options, "--introspection", "off", offset_s=-MONTH_S)
    scheduler.works_despite(machines, "30 days ahead of the journal's; using the journal's time")
    agent.works_despite(machines, "30 days behind the journal's")
    until(lambda: machines.progress("late").through)
    assert is_now(machines.progress("late").through)
    assert machines.progress("late").missed == 0

    def statuses() -> list[TaskStatus]:
        found = machines.journal.scan(*prefix_range(b"cluster/default/status/"))
        return [TaskStatus.unpack(record.value) for _, record in found.items]

    until(lambda: machines.journal.scan(*prefix_range(b"cluster/default/alive/")).items)
    machines.synod("run", "--wait", "--", "true")
    (ended,) = statuses()
    assert all(is_now(at or 0) for at in (ended.started_at, ended.stopped_at, ended.told_at))

    agent.set_clock(MONTH_S)
    until(lambda: "30 days behind the journal's" not in machines.synod("status"))
    agent.works_despite(machines, "30 days ahead of the journal's")
    machines.synod("run", "--wait", "--", "true")
    assert [is_now(status.stopped_at or 0) for status in statuses()] == [True, True]
    until(lambda: machines.warnings().count("clock") == 3)
    assert "node 1: its clock is 30 days ahead of the other nodes'" in machines.synod("status")


@pytest.mark.slow
def test_running_node_signs_its_certificate_once_its_clock_has_passed_the_expiry(machines, tmp_path):
    endpoint, folder = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "node"
    make_authority("clocks", 1, "127.0.0.1", folder / "identity", "admin", tmp_path / "admin", LIFE)
    own = ("--node", "1", "--dir", str(folder), "--listen", endpoint, "--members", f"1={endpoint}")
    node = machines.start("node", "--create", *own, "--cluster", "clocks", *FAST, offset_s=0)
    node.logged("leader.elected")
    node.set_clock(12 * MONTH_S)
    node.logged("identity.signed")
    life = Credentials(folder / "identity").life
    assert life.includes(time.time()) and life.includes(time.time() + 12 * MONTH_S)


@pytest.mark.long
def test_status_names_missing_processes(machines):
    machines.nodes(None)
    scheduler = machines.start("scheduler")
    api, _ = machines.api()
    scheduler.readyz("ok")
    machines.would_know()
    assert machines.warnings() == []

    api.kill()
    until(lambda: machines.warnings() == ["no_api"])
    scheduler.kill()
    until(lambda: machines.warnings() == ["no_scheduler", "no_api"])
    assert "warning: No scheduler is running: " in machines.synod("status")

    scheduler = machines.start("scheduler")
    machines.api()
    until(lambda: machines.warnings() == [])
    scheduler.process.send_signal(signal.SIGSTOP)
    until(lambda: machines.warnings() == ["no_scheduler"])
