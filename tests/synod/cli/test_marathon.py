"""`synod up --marathon` with real processes: an update behind a balancer, and Debian's Python client."""

import io
import json
import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout
from pathlib import Path

import httpx
import pytest

from synod.cli.app import run
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.api.world import DEADLINE_S, ROOT
from tests.dockerd import IMAGE
from tests.support.paced import until

pytestmark = pytest.mark.system


CLIENT = ROOT / "tests/support/api/marathon_client.py"
WEB = {
    "id": "/shop/web",
    "cmd": "echo >index.html; busybox httpd -f -p $PORT0",
    "cpus": 0.1,
    "mem": 64,
    "instances": 3,
    "healthChecks": [{"path": "/"}],
}


class Served:
    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.url = folder, f"http://127.0.0.1:{port}"
        self.http = httpx.Client(base_url=f"{self.url}/v2/", timeout=DEADLINE_S, trust_env=False)

    def __call__(self, method, path, body=None):
        return self.http.request(method, path, json=body).raise_for_status().json()

    def deployed(self, method, path, body=None):
        self(method, path, body)
        until(lambda: self("GET", "deployments") == [])


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    node, api, port = free_ports(3)
    served = Served(tmp_path_factory.mktemp("marathon"), port)
    ports = ("--base-port", str(node - 1), "--api-port", str(api), "--marathon-port", str(port))
    try:
        up = ["up", "--detach", "--timeout", "120", "--nodes", "1", "--agents", "2"]
        with redirect_stdout(io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True)) as said:
            assert run([*up, *ports, "--dir", str(served.folder)]) == 0
        assert f"{port}/v2/apps" in said.buffer.getvalue().decode()
        with served.http:
            yield served
        assert "api.bug" not in LocalCluster.load(served.folder).log("marathon").read_text()
    finally:
        LocalCluster.load(served.folder).stop()


@pytest.fixture
def marathon(served):
    """Each test finds a Marathon process, and no apps."""
    yield served
    LocalCluster.load(served.folder).start_extras()
    for group in until(lambda: served("GET", "groups"), ignoring=(httpx.HTTPError,))["groups"]:
        served.deployed("DELETE", f"groups{group['id']}?force=true")


@pytest.fixture
def must(served, synod):
    def output(*arguments: str) -> str:
        done = synod(*arguments, "--dir", str(served.folder))
        assert done.code == 0, done.out + done.err
        return done.out

    return output


def test_a_balancer_that_follows_the_events_loses_no_request_during_an_update(marathon, must):
    """Like Traefik, it lists the running tasks after each event, and never retries."""
    marathon.deployed("POST", "apps", WEB)
    host = marathon("GET", "tasks")["tasks"][0]["host"]

    def running():
        (app,) = marathon("GET", "apps?id=shop/web&embed=apps.tasks")["apps"]
        return [
            f"http://{it['host']}:{it['ports'][0]}/" for it in app["tasks"] if it["state"] == "TASK_RUNNING"
        ]

    old, reached, ended = running(), set(), threading.Event()
    routes = [old]

    def send():
        with httpx.Client(timeout=DEADLINE_S, trust_env=False) as http:
            while not ended.wait(0.02):
                urls = routes[-1]
                assert len(urls) >= 3
                reached.update(url for url in urls if http.get(url).raise_for_status())

    with marathon.http.stream("GET", "events") as stream, ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            slow = "echo $MARATHON_APP_ID $GREETING >index.html; sleep 1; exec busybox httpd -f -p $PORT0"
            more = {"env": {"GREETING": "hello"}, "constraints": [["hostname", "IS", host]]}
            update = marathon("PUT", "apps/shop/web", {"cmd": slow, **more})
            for line in stream.iter_lines():
                if line.startswith("data:"):
                    routes.append(running())
                    event = json.loads(line[5:])
                    if (event["eventType"], event.get("id")) == (
                        "deployment_success",
                        update["deploymentId"],
                    ):
                        break
        finally:
            ended.set()
        sending.result()
    assert reached == {*old, *running()} and len(reached) == 6
    assert httpx.get(running()[0], trust_env=False).text == "/shop/web hello\n"
    assert "shop--web" in must("service", "list")


@pytest.mark.long
def test_the_python_client(marathon):
    command = ["/usr/bin/python3", "-I", str(CLIENT), marathon.url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    assert done.returncode == 0, done.stderr[-4000:]
    assert done.stdout.split() == [
        *("api_post_event", "app_terminated_event", "deployment_failed", "deployment_info"),
        *(
            "deployment_step_success",
            "deployment_success",
            "health_status_changed_event",
            "status_update_event",
        ),
    ]


def test_docker_apps_are_reached_at_their_ports_in_order(marathon, docker):
    cluster = LocalCluster.load(marathon.folder)
    serve = "mkdir /{0} && echo {0} >/{0}/index.html && httpd -h /{0} -p {1}; "
    apps = [
        {
            "id": f"/boxed/{name}",
            "cmd": serve.format("a", first) + serve.format("b", "$PORT1") + "exec sleep 600",
            "cpus": 0.1,
            "mem": 32,
            "healthChecks": [{"portIndex": 1}],
            "taskKillGracePeriodSeconds": 1,
            **network,
            "container": {"docker": {"image": IMAGE, **older}},
        }
        for name, first, network, older in (
            ("host", "$PORT0", {"ports": [0, 0]}, {}),
            ("bridge", "80", {}, {"network": "BRIDGE", "portMappings": [{"containerPort": 80}, {}]}),
        )
    ]
    try:
        cluster.start_agent(3, docker_socket=str(docker.socket))
        marathon.deployed("PUT", "apps", apps)
        for app in apps:
            (task,) = marathon("GET", f"apps{app['id']}/tasks")["tasks"]
            pages = [
                httpx.get(f"http://{task['host']}:{port}/", trust_env=False).text for port in task["ports"]
            ]
            assert pages == ["a\n", "b\n"]
            lines = marathon.http.get(f"apps{app['id']}/tasks", headers={"accept": "text/plain"}).text
            assert [line.split("\t")[1:] for line in lines.splitlines()] == [
                [str(service), f"{task['host']}:{port}"]
                for service, port in zip(task["servicePorts"], task["ports"], strict=True)
            ]
        marathon.deployed("DELETE", "groups/boxed")
    finally:
        docker.remove_containers()


def test_a_group_file_is_applied_in_order_while_no_marathon_process_runs(marathon, must, tmp_path):
    ready, seen, file = tmp_path / "ready", tmp_path / "seen", tmp_path / "group.json"
    check = {"protocol": "COMMAND", "command": {"value": f"test -e {ready}"}, "intervalSeconds": 1}
    small = {"cpus": 0.1, "mem": 32, "ports": []}
    db = {"id": "db", "cmd": "exec sleep 600", "healthChecks": [check], **small}
    web = {"id": "web", "cmd": f"ls {ready} >{seen}; exec sleep 600", "dependencies": ["db"], **small}
    group = {"id": "/file", "apps": [db, web]}
    marathon("POST", "groups", group)
    os.kill(LocalCluster.load(marathon.folder).running()["marathon"], signal.SIGKILL)
    ready.touch()
    until(lambda: seen.exists() and seen.read_text() == f"{ready}\n")

    file.write_bytes(json.dumps(group, indent=1).replace("\n", "\r\n").encode("utf-8-sig"))
    assert must("apply", str(file)).endswith("app /file/web: unchanged\nnothing to change\n")
    must("service", "scale", "file--web", "2")
    file.write_text(
        json.dumps({"id": "/file", "apps": [{**web, "cmd": f"echo new >{seen}; exec sleep 600"}]})
    )
    assert "app /file/web: to update\n  cmd: " in must("apply", str(file), "--dry-run")
    (_, step) = json.loads(must("apply", str(file), "--json", "--wait"))["steps"]
    assert [change["place"] for change in step["changes"]] == ["cmd"], "the count stays"
    assert seen.read_text() == "new\n"
    assert "file--db" in must("service", "list"), "nothing is deleted"

    file.write_text(json.dumps({"id": "/file", "apps": [{**db, "backoffSeconds": 5}]}))
    with pytest.raises(AssertionError, match="synod unenforced accept marathon-scheduling"):
        must("apply", str(file))
    must("unenforced", "accept", "marathon-scheduling")
    assert "nothing to change" in must("apply", str(file))
    must("unenforced", "refuse", "marathon-scheduling")
    file.write_text(json.dumps({"id": "/file", "apps": [{**db, "tty": True}]}))
    with pytest.raises(AssertionError, match=r"group.json:/apps\(0\)/tty: not supported"):
        must("apply", str(file))
