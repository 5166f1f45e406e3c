"""What can be learned of a job's tasks in both runtimes: their use, their logs, their gang."""

import json
from unittest.mock import Mock

import pytest

from agent.client.ask import Agents
from tests.agent.directories.driven import DOCKER, PLAIN, machines
from tests.dockerd import IMAGE
from tests.harness.sets import long
from tests.support.waiting import until
from tests.synod.cli.conftest import synod

pytestmark = pytest.mark.system

__all__ = ["synod"]

RUNTIMES = pytest.mark.parametrize("image", [{}, {"image": IMAGE}], ids=["process", "docker"])


@pytest.fixture(scope="module")
def cluster(docker):
    brief = ("--keep-stopped-hours", "0")
    with machines({PLAIN: brief, DOCKER: brief}, {DOCKER: docker.socket}, schedulers=1) as cluster:
        yield cluster


@pytest.fixture
def run(cluster, synod, monkeypatch):
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))

    def run(*options, **step):
        file = json.dumps({"name": "j", "tasks": {"s": step}})
        return synod("job", "run", "-", "--wait", "--id", *options, stdin=file).out.strip()

    return run


@RUNTIMES
def test_an_attempt_says_what_it_used_and_so_does_its_team(run, synod, image):
    command = "dd if=/dev/zero of=/dev/null bs=48M count=9; dd if=/dev/zero bs=48M | sleep 3"
    job = run("--team", team := f"team{len(image)}", command=command, **image)
    [attempt] = synod("job", "attempts", job, "--json").json["attempts"]
    assert 48 << 20 <= attempt["peak_memory_bytes"] < 80 << 20 and 0 < attempt["cpu_s"] < 60
    assert "MiB" in synod("job", "attempts", job, "--usage").out
    [used] = (row for row in synod("quota", "usage", "--json").json["teams"] if row["team"] == team)
    assert used["attempts"] == 1 and used["cpu_hours"] == pytest.approx(attempt["cpu_s"] / 3600, abs=1e-6)
    assert (
        team in synod("quota", "usage").out and team not in synod("quota", "usage", "--month", "2001-01").out
    )
    assert synod("quota", "usage", "--month", "2026-13").code == 64


@pytest.mark.parametrize("image", [long({}), {"image": IMAGE}], ids=["process", "docker"])
def test_logs_outlive_their_tasks_and_come_in_one_request(run, synod, cluster, monkeypatch, image):
    job = run(command="echo task $SYNOD_TASK_INDEX; exit 1", count=3, **image)
    until(lambda: not [path for it in (PLAIN, DOCKER) for path in cluster.agent_folder(it).glob("tasks/*")])
    asked, get = Mock(), Agents.get
    monkeypatch.setattr(Agents, "get", lambda *arguments: asked() and get(*arguments))
    assert synod("job", "logs", job).out == "".join(f"s[{index}]#1 | task {index}\n" for index in range(3))
    assert asked.call_count == 1
    failure = synod("job", "show", job, "--json").json["failures"][0]
    assert (failure["lines"], failure["command"]) == (["task 0"], "echo task $SYNOD_TASK_INDEX; exit 1")


def test_the_containers_of_a_gang_reach_each_other_by_name_and_in_order(run, synod):
    script = (
        "cd /tmp; echo $SYNOD_TASK_INDEX $(hostname) >index.html; httpd -p 8000; mkfifo asked;"
        " hosts=$(echo $SYNOD_GANG_HOSTS | tr , ' '); for host in $hosts; do"
        "   until page=$(wget -qO- $host:8000 2>/dev/null); do sleep 0.2; done; echo ${page% $host};"
        " done | xargs;"
        # None ends before all have asked: each hears from all three.
        " nc -ll -p 9000 -e sh -c 'echo >asked' & exec 3<>asked;"
        " for host in $hosts; do until nc $host 9000 </dev/null; do sleep 0.2; done; done;"
        " for each in 0 1 2; do read line <&3; done; kill $!"
    )
    job = run(command=script, image=IMAGE, count=3, gang=True, network="gang")
    assert synod("job", "logs", job).out.count("| 0 1 2\n") == 3


def test_the_tasks_of_a_gang_know_each_others_machines(run, synod):
    job = run(command="echo $SYNOD_GANG_LEADER $SYNOD_GANG_HOSTS", count=2, gang=True)
    assert synod("job", "logs", job).out.count("| 127.0.0.1 127.0.0.1,127.0.0.1\n") == 2
