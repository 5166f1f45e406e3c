"""Real processes: a node, an agent, a scheduler and two masters, under our own framework and others'."""

import json
import shutil
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from synod.local import LocalCluster
from synod.local.api import health
from synod.local.dialects import plan_dialect, wait_dialects
from synod.local.state import free_ports
from tests.api.world import ALONE, ROOT, stop_process
from tests.dockerd import IMAGE
from tests.support.api.mesos import PATH, Client, accept, executor_info, task_info, value
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.system


HERE = Path(__file__).parent


@dataclass
class Served:
    cluster: LocalCluster
    first: str
    """The master of `synod up`."""
    folder: Path

    def get(self, path):
        return httpx.get(f"http://{self.first}{path}", trust_env=False).raise_for_status().json()

    def is_gone(self, framework):
        listed = self.get(f"/frameworks?framework_id={framework}")
        return not listed["frameworks"] and not listed["completed_frameworks"]


@contextmanager
def serving(folder, docker_socket=None):
    options = {
        "node_args": ("--tls", "off", *ALONE),
        "agent_args": ("--task-subnet", "off", "--pull", "prefer-cached"),
    }
    cluster = LocalCluster.create(folder / "cluster", nodes=1, agents=0, schedulers=1, **options)
    try:
        (port,) = free_ports(1)
        plan_dialect(cluster, "mesos", True, [port], plaintext=None)
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        cluster.start_agent(1, cpu=4096, memory=4096, docker_socket=docker_socket)
        cluster.start_extras()
        cluster.wait_agents(DEADLINE_S)
        wait_dialects(cluster, DEADLINE_S)
        yield Served(cluster, f"127.0.0.1:{port}", folder)
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("mesos")) as it:
        yield it


@contextmanager
def another_master(served, *options):
    """Another master, and where it serves."""
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    command = [sys.executable, "-m", "synod", "mesos", "--endpoints", ",".join(served.cluster.endpoints)]
    with (served.folder / "second.log").open("ab") as log:
        process = subprocess.Popen(
            [*command, "--listen", endpoint, *options], cwd=ROOT, stdout=log, stderr=log
        )
    try:
        until(lambda: health(endpoint, 2.0) == "ok")
        yield process, endpoint
    finally:
        stop_process(process)


@pytest.fixture
def second(served):
    with another_master(served) as it:
        yield it


def test_a_master_says_that_its_cluster_does_not_exist(served):
    with another_master(served, "--cluster-name", "defualt"):
        assert "no cluster defualt: did you mean default?" in (served.folder / "second.log").read_text()


def test_after_kill_9_of_its_master_a_framework_finds_everything_at_another(served, second):
    process, endpoint = second
    with Client(endpoint) as before:
        before.launch(task_info("ends", "exit 3"), task_info("stays", "sleep 600"))
        assert before.status("ends")["state"] == before.status("stays")["state"] == "TASK_RUNNING"
        unacknowledged = before.status("ends", acknowledge=False)
        process.kill()
        before.next("END")
    with Client(served.first, id=value(before.id)) as after:
        assert after.status("ends") == unacknowledged
        assert (unacknowledged["state"], unacknowledged["message"]) == (
            "TASK_FAILED",
            "Command exited with status 3",
        )
        after.call("RECONCILE", {"tasks": [{"task_id": value("ends")}, {"task_id": value("stays")}]})
        assert (after.status("ends")["state"], after.status("stays")["state"]) == (
            "TASK_LOST",
            "TASK_RUNNING",
        )
        patient = {"task_id": value("stays"), "kill_policy": {"grace_period": {"nanoseconds": 60e9}}}
        refused = after.post("KILL", patient)
        assert refused.status_code == 400 and "accept mesos-kill-policy" in refused.text
        after.call("KILL", {"task_id": value("stays")})
        assert after.status("stays")["state"] == "TASK_KILLED"
    until(lambda: served.is_gone(after.id), "a framework that leaves with no failover timeout is removed")
    with Client(served.first, id=value(before.id)) as late:
        assert late.first == {"type": "ERROR", "error": {"message": "Framework has been removed"}}


def test_calls_may_go_to_another_master_and_a_new_subscription_replaces_the_old(served, second):
    process, other = second
    with Client(served.first) as old:
        offer = old.launch(task_info("t", "sleep 600"), task_info("large", cpus=99), at=other)
        assert old.status("large")["state"] == "TASK_ERROR"
        assert old.status("t", at=other)["state"] == "TASK_RUNNING"
        old.call("ACCEPT", accept([offer["id"]["value"]], [task_info("late")]), at=other)
        assert old.status("late")["reason"] == "REASON_INVALID_OFFERS"
        old.call("SUPPRESS", at=other)
        old.call("REVIVE", at=other)
        assert offer["id"] not in [each["rescind"]["offer_id"] for each in old.unread("RESCIND")]
        with Client(other, id=value(old.id)) as new:
            assert old.next("ERROR") == {"message": "Framework failed over"}
            old.next("END")
            assert old.post("REVIVE").status_code == 400
            assert stop_process(process) == 0
            new.next("END")
        assert old.post("REVIVE").status_code == 403
    with Client(
        served.first, id=value(old.id)
    ) as again:  # a master that stops is no failure of the framework
        again.call("RECONCILE")
        assert again.status("t")["state"] == "TASK_RUNNING"
        again.call("TEARDOWN")
        again.next("END")
    until(lambda: served.is_gone(old.id))
    assert served.get("/slaves")["slaves"][0]["used_resources"]["mem"] == 0


def test_a_task_that_turns_unhealthy_is_killed(served):
    once = {"command": value("mkdir checked"), "interval_seconds": 1, "consecutive_failures": 1}
    with Client(served.first) as framework:
        framework.launch(task_info("t", "sleep 600", health_check=once))
        told = [framework.status("t")]
        while told[-1]["state"] == "TASK_RUNNING":
            told.append(framework.status("t"))
        assert (told[-1]["state"], told[-1]["healthy"]) == ("TASK_KILLED", False)


def test_an_executor_runs_tasks_passes_messages_and_is_shut_down(served):
    executor = executor_info(command=f"{sys.executable} {HERE / 'echo_executor.py'}")
    with Client(served.first) as framework:
        offer = framework.launch(
            *(task_info(name, executor=executor, data="aGk=") for name in ("one", "two"))
        )
        for name in ("one", "two"):
            assert framework.status(name)["state"] == "TASK_RUNNING"
        which = {"agent_id": offer["agent_id"], "executor_id": value("e")}
        framework.call("MESSAGE", {**which, "data": "cGluZw=="})
        assert framework.next("MESSAGE") == {**which, "data": "cGluZw=="}
        framework.call("KILL", {"task_id": value("one")})
        assert {"state": "TASK_KILLED", "data": "aGk="}.items() <= framework.status("one").items()
        framework.call("SHUTDOWN", which)
        assert framework.next("FAILURE") == {**which, "status": 0}
        assert framework.status("two")["state"] in ("TASK_FAILED", "TASK_KILLED")


def test_a_docker_task_has_its_sandbox_volume_and_parameters(docker, tmp_path):
    (tmp_path / "out").mkdir()
    container = {
        "type": "DOCKER",
        "docker": {"image": IMAGE, "parameters": [{"key": "env", "value": "GREETING=hello"}]},
        "volumes": [{"container_path": "/out", "host_path": str(tmp_path / "out"), "mode": "RW"}],
    }
    with serving(tmp_path, str(docker.socket)) as served, Client(served.first) as framework:
        command = 'echo "$GREETING $MESOS_SANDBOX" > /out/said'
        framework.launch(task_info("t", command, container=container), task_info("process"))
        assert [framework.status("t")["state"] for _ in range(2)] == ["TASK_RUNNING", "TASK_FINISHED"]
        assert "the task has no image" in framework.status("process")["message"]
    assert (tmp_path / "out" / "said").read_text() == "hello /mnt/mesos/sandbox\n"


def test_the_paths_for_tools(served):
    labels = {"labels": [{"key": "a", "value": "b"}]}
    with Client(served.first, name="listed", role="batch") as framework:
        framework.call("SUPPRESS", {"roles": ["another"]})
        offer = framework.launch(task_info("t", "sleep 600", ports=[31000], labels=labels))
        framework.status("t")
        renamed = {"framework_info": {"name": "renamed", "role": "batch"}, "suppressed_roles": ["batch"]}
        assert framework.post("UPDATE_FRAMEWORK", renamed).status_code == 200
        state = served.get("/master/state")
        (listed,) = (each for each in state["frameworks"] if each["id"] == framework.id)
        (task,) = listed["tasks"]
        assert (state["leader"], listed["name"], listed["active"]) == (
            f"master@{served.first}",
            "renamed",
            True,
        )
        assert (task["id"], task["state"], task["labels"]) == ("t", "TASK_RUNNING", labels["labels"])
        assert task["resources"] == {"cpus": 0.1, "mem": 32, "disk": 0, "gpus": 0, "ports": "[31000-31000]"}
        assert state["slaves"][0]["id"] == task["slave_id"] == offer["agent_id"]["value"]
        assert served.get(f"/tasks?framework_id={framework.id}")["tasks"] == [task]
        assert task in served.get("/tasks?order=asc&limit=-1")["tasks"]  # as Mesos's own CLI asks
        assert served.get(f"/master/frameworks/?framework_id={framework.id}")["frameworks"]
        assert served.get("/state-summary")["slaves"][0]["TASK_RUNNING"] >= 1
        assert ("batch", [framework.id]) in [
            (it["name"], it["frameworks"]) for it in served.get("/roles")["roles"]
        ]
        with httpx.Client(base_url=f"http://{served.first}", trust_env=False) as http:
            assert http.get("/version").json() == {"version": "1.11.0"} and http.get("/health").is_success
            assert http.get("/redirect").headers["location"] == f"//{served.first}"
            assert http.get("/tasks?limit=x").status_code == http.post("/teardown").status_code == 400
            assert http.post("/master/teardown", data={"frameworkId": framework.id}).is_success
        framework.next("END")


def test_bad_calls_get_clear_errors_and_the_stream_lives_on(served):
    with Client(served.first) as framework, httpx.Client(trust_env=False) as http:
        url = f"http://{served.first}{PATH}"
        for reply, status, why in [
            (framework.post("REVIVE", headers={"content-type": "application/x-protobuf"}), 415, "protobuf"),
            (framework.post("REVIVE", headers={"accept": "application/x-protobuf"}), 406, "protobuf"),
            (framework.post("LATER"), 400, "type: expected one of SUBSCRIBE"),
            (framework.post("KILL", {}), 400, "kill.task_id: is required"),
            (framework.post("MESSAGE", {"agent_id": "a", "executor_id": "e", "data": "x"}), 400, "Base64"),
            (framework.post("REVIVE", headers={"mesos-stream-id": "x"}), 400, "Mesos-Stream-Id"),
            (http.post(url, json={"type": "REVIVE", "framework_id": value("nobody")}), 403, "not subscribed"),
            (http.post(url, json={"type": "SUBSCRIBE"}), 400, "subscribe.framework_info is required"),
            (http.post(url, content=b"{"), 400, "not valid JSON"),
            (http.get(url), 405, "method"),
        ]:
            assert reply.status_code == status and why in reply.text, reply.text
        for kind in ("REQUEST", "ACCEPT_INVERSE_OFFERS", "ACKNOWLEDGE_OPERATION_STATUS", "DECLINE"):
            framework.call(kind)
        framework.call("RECONCILE_OPERATIONS", {"operations": {"operation_id": value("op")}})
        assert framework.next("UPDATE_OPERATION_STATUS")["status"]["state"] == "OPERATION_UNKNOWN"
        kill = json.dumps(
            {"type": "KILL", "framework_id": value(framework.id), "kill": {"task_id": value("x")}}
        )
        chunks = iter([kill[:9].encode(), kill[9:].encode()])
        assert (
            http.post(url, content=chunks, headers={"mesos-stream-id": framework.stream}).status_code == 202
        )
        assert framework.status("x")["state"] == "TASK_LOST"


def printed_by(*command, cwd):
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def test_avmesos_runs_a_task(served, tmp_path):
    states = printed_by(sys.executable, HERE / "with_avmesos.py", f"http://{served.first}", cwd=tmp_path)
    assert states == ["TASK_RUNNING", "TASK_FINISHED"]


@pytest.mark.long
def test_mesos_framework_of_npm_runs_two_tasks(served, tmp_path):
    (tmp_path / "logs").mkdir()
    program = HERE.parent / "node" / "framework.js"
    states = printed_by(shutil.which("node"), program, *served.first.split(":"), cwd=tmp_path)
    assert sorted(states) == ["TASK_FINISHED"] * 2 + ["TASK_RUNNING"] * 2
