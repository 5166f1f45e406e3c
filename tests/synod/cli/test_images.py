"""``synod service create``, ``update`` and ``run --image``, with Docker and HAProxy."""

import json
import os
import pty
import signal
import socket
import subprocess
import sys
import termios
from contextlib import closing, contextmanager
from pathlib import Path

import boto3
import pytest

from cluster import keys
from cluster.records import Service
from journal.sync import connect
from synod.cli import client
from synod.cli.app import run
from synod.commands import waiting
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.dockerd import IMAGE
from tests.harness.sets import in_ci
from tests.registry import registry
from tests.support.paced import until
from tests.support.urls import read_url
from tests.synod.cli.conftest import Synod

SERVER = ("--", "sh", "-c", "echo $WORD > /tmp/index.html; trap exit TERM; httpd -f -p 80 -h /tmp & wait")


@pytest.fixture(scope="module")
def site(docker, tmp_path_factory):
    """A cluster in which team ``data`` has a share. Without a check, ECS's way would take an hour a task."""
    home = tmp_path_factory.mktemp("images")
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("AWS_", "SYNOD_"))]:
            patch.delenv(name)
        patch.delenv("REQUESTS_CA_BUNDLE", raising=False)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("AWS_CONFIG_FILE", str(home / "config"))
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(home / "credentials"))
        patch.setenv("SYNOD_DIR", str(home / "cluster"))
        up = "up --nodes 1 --agents 1 --runtime docker --balancer --tls require --healthy-after 3600 --detach"
        try:
            where = ["--base-port", "13000", "--timeout", "120", "--docker-socket", str(docker.socket)]
            assert run([*up.split(), *where]) == 0
            assert run(["quota", "set", "data"]) == 0
            assert run(["user", "create", "dora", "--team", "data"]) == 0
            assert run(["user", "create", "ada", "--admin"]) == 0
            yield home / "cluster"
        finally:
            run(["down"])
            docker.remove_containers()


@pytest.fixture
def operator(site, synod, monkeypatch) -> Synod:
    monkeypatch.setenv("SYNOD_DIR", str(site))
    return synod


@pytest.fixture
def tenant(site, synod, monkeypatch, tmp_path) -> Synod:
    """Has only an access key."""

    def run_as(*words, **options):
        with monkeypatch.context() as patch:
            patch.setenv("SYNOD_DIR", str(tmp_path / "none"))
            patch.setenv("AWS_PROFILE", "dora")
            return synod(*words, **options)

    return run_as


@pytest.fixture
def ecs(site):
    with closing(boto3.Session(profile_name="ada").client("ecs")) as api:
        yield api


@pytest.fixture(scope="module")
def missing():
    """An image that its registry does not have."""
    with registry() as source:
        yield source.image("absent")


def get(url: str) -> str:
    return read_url(url).decode().strip()


def stored(operator) -> list:
    """Return all that a refused command might have left behind."""
    query = "SELECT family, revision FROM task_definitions"
    names = [each["service"] for each in operator("service", "list", "--json").json["services"]]
    ports = [each["port"] for each in operator("lb", "list", "--json").json["routes"]]
    definitions = operator("sql", query)
    assert definitions.code == 0, definitions
    return [names, ports, definitions.out]


def test_a_tenant_gets_a_url_that_answers_at_once_and_survives_a_bad_update(tenant, missing):
    until(lambda: tenant("lb", "list", "--json").json["balancers"], "the balancer")
    [port] = free_ports(1)
    options = f"--image {IMAGE} --port 80 --expose {port} --count 2 -e WORD=one --healthy-after 3600"
    done = tenant("service", "create", "data-web", *options.split(), *SERVER)
    url = f"http://127.0.0.1:{port}/"
    assert (done.code, done.out) == (0, f"service data-web: 2 of 2 tasks run data-web:1\n{url}\n"), done
    assert get(url) == "one"
    assert "data-web: 2 healthy of 2" in done.err

    done = tenant("service", "update", "data-web", "-e", "WORD=two", "--count", "1", "--json")
    assert (done.code, done.err, done.json["running"]) == (0, "", 1)
    assert get(url) == "two"

    done = tenant("service", "update", "data-web", "--image", missing)
    assert done.code == 1 and "CannotPullContainerError" in done.err and "service rollback" in done.err
    assert done.err.count("CannotPull") == 1 and "synod logs" not in done.err
    assert get(url) == "two"
    assert "--service data-web" in tenant("logs", "data-web").err
    assert tenant("service", "rm", "data-web", "--force", "--wait").err.endswith("data-web: deleted\n")
    assert not [route for route in tenant("lb", "list", "--json").json["routes"] if route["port"] == port]


@pytest.mark.long
def test_routes_follow_a_changed_port_and_its_rollback_and_go_with_their_service(operator):
    port, other = map(str, free_ports(2))

    def routes():
        rows = operator("lb", "list", "--json").json["routes"]
        return [(row["requests"], row["to"][:13]) for row in rows if str(row["port"]) in (port, other)]

    def moving(number):
        return "--port", number, "-e", f"WORD={number}", *SERVER[:-1], SERVER[-1].replace("80", number)

    assert operator("service", "create", "moves", "--image", IMAGE, "--expose", port, *moving("80")).code == 0
    assert operator("service", "update", "moves", *moving("81")).code == 0
    assert get(f"http://127.0.0.1:{port}") == "81"
    for again in (port, other):
        assert operator("expose", "moves", "--port", again).code == 0
    assert operator("service", "rollback", "moves", "--wait").code == 0
    assert get(f"http://127.0.0.1:{other}") == "80"
    assert operator("doctor", "--port", port, "--json").json["findings"][0]["level"] == "ok"

    stays = f"stays --image {IMAGE} --count 0 --port 80 --expose {port} --host a.example"
    assert operator("service", "create", *stays.split()).code == 0
    assert operator("service", "rm", "moves", "--force").code == 0
    assert routes() == [("a.example", "default-stays"), ("*", "404")]
    giving_up = operator("service", "rm", "stays").err.partition("give that up: synod ")[2]
    assert len(routes()) == 2 and operator(*giving_up.split()).code == 0
    assert not routes()
    until(lambda: not {"moves", "stays"} & {*stored(operator)[0]})


def test_a_route_that_expose_added_waits_for_the_service_to_come_back(operator, ecs):
    [port] = map(str, free_ports(1))
    container = {"name": "app", "image": IMAGE, "memory": 16, "portMappings": [{"containerPort": 80}]}
    ecs.register_task_definition(family="back", containerDefinitions=[container])
    service = {"serviceName": "back", "taskDefinition": "back", "desiredCount": 0}
    ecs.create_service(**service)
    assert operator("expose", "back", "--port", port).code == 0
    entries = ecs.describe_services(services=["back"])["services"][0]["loadBalancers"]
    assert operator("service", "rm", "back", "--wait").code == 0
    ecs.create_service(**service, loadBalancers=entries)
    assert f"synod expose back --port {port} --remove" in operator("service", "rm", "back", "--wait").err
    assert operator("expose", "back", "--port", port, "--remove").code == 0


def test_a_wait_that_stalls_says_what_it_waits_for(operator, monkeypatch):
    class Said(Exception):
        pass

    def on_part(part):
        if "waiting for" in part.get("progress", ""):
            raise Said(part["progress"])

    monkeypatch.setattr(waiting, "STALL_S", 0.0)
    monkeypatch.setattr(client, "show_progress", lambda part, quiet: on_part(part))
    options = f"--image {IMAGE} --port 8000 --expose {free_ports(1)[0]}"
    with pytest.raises(Said, match="deaf: waiting for the container to answer GET / at port 8000"):
        operator("service", "create", "deaf", *options.split(), *SERVER)
    assert operator("service", "rm", "deaf", "--force", "--wait").code == 0


def test_a_crash_loop_ends_the_wait_with_the_exit_code(operator):
    done = operator("service", "create", "crash", "--image", IMAGE, "--", "sh", "-c", "echo no db; exit 7")
    assert "\n  | no db\n" in done.err and "rollback" not in done.err, done
    assert done.code == 1 and "3 tasks of crash:1 failed" in done.err and "exit code 7" in done.err, done
    done = operator(
        "service", "update", "crash", "--healthy-after", "0", "--stop-timeout", "1", "sleep", "600"
    )
    assert (done.code, done.out) == (0, "service crash: 1 of 1 tasks run crash:2\n"), done
    assert operator("service", "rm", "crash", "--force", "--wait").code == 0


def test_a_service_keeps_its_grace_until_it_is_given_another(operator, site):
    def grace_s():
        cluster = LocalCluster(site)
        with connect(cluster.endpoints, identity=cluster.identity()) as journal:
            record = journal.get(keys.service("default", "patient"))
            versions.append(record.version)
            return Service.unpack(record.value).lost_after_s

    versions = []
    created = operator("service", "create", "patient", "--image", IMAGE, "--count", "0", "--grace", "10m")
    assert created.code == 0 and grace_s() == 600
    assert versions == [1], "a task could have started before a second commit"
    assert operator("service", "update", "patient", "--healthy-after", "1").code == 0 and grace_s() == 600
    assert operator("service", "update", "patient", "--grace", "0").code == 0 and grace_s() == 0
    assert operator("service", "rm", "patient", "--force", "--wait").code == 0


def test_added_tasks_are_waited_for_until_their_checks_pass(operator):
    options = f"--image {IMAGE} --count 0 --health-cmd true --stop-timeout 1 -v kept:/data"
    assert operator("service", "create", "checked", *options.split(), "sleep", "600").code == 0
    done = operator("service", "update", "checked", "--count", "1")
    assert done.err.endswith("checked: 1 starting of 1\nsynod: checked: 1 healthy of 1\n"), done
    assert "kept" in operator("volume", "list").out
    assert "share the volume kept" in operator("service", "update", "checked", "--count", "2", "-d").err
    assert "Use --service checked" in operator("logs", "checked").err
    assert operator("service", "rm", "checked", "--force", "--wait").code == 0


def test_an_update_keeps_what_it_does_not_name(operator, ecs):
    app = {
        "name": "app",
        "image": "shop:1",
        "memory": 32,
        "environment": [{"name": "A", "value": "1"}, {"name": "EMPTY", "value": ""}],
        "ulimits": [{"name": "nofile", "softLimit": 64, "hardLimit": 64}],
        "healthCheck": {"command": ["CMD", "true"], "interval": 7},
    }
    containers = [app, {"name": "side", "image": "side:1", "memory": 16, "essential": False}]
    tags = [{"key": "cost", "value": "7"}]
    ecs.register_task_definition(family="old", containerDefinitions=containers, cpu="256", tags=tags)
    ecs.create_service(serviceName="old", taskDefinition="old", desiredCount=0)

    def definition():
        name = ecs.describe_services(services=["old"])["services"][0]["taskDefinition"]
        shown = ecs.describe_task_definition(taskDefinition=name, include=["TAGS"])
        stamps = dict.fromkeys(("revision", "taskDefinitionArn", "registeredAt", "registeredBy"))
        return shown["taskDefinition"] | stamps | {"tags": shown["tags"]}

    expected = definition()
    done = operator("service", "update", "old", "-e", "A=2")
    assert done.code == 64 and "--container: app, side" in done.err
    for _ in range(2):  # the second time, nothing changes
        done = operator("service", "update", "old", "-e", "A=2", "--container", "app", "--json")
        assert done.json["definition"] == "old:2"
    expected["containerDefinitions"][0]["environment"][0]["value"] = "2"
    assert definition() == expected


def test_what_cannot_work_is_refused_before_anything_is_stored(operator, tenant):
    [port] = map(str, free_ports(1))
    web = ("--image", IMAGE, "--count", "0", "--port", "80", "--expose", port)
    assert operator("service", "create", "first", *web).code == 0
    before = stored(operator)
    for who, words, why in (
        (operator, ("first", "--image", IMAGE), "service first exists"),
        (operator, ("second", *web), f"these requests to port {port} go to"),
        (operator, ("second", "--image", "Nginx"), "with the name in lower case"),
        (operator, ("second", "--image", IMAGE, "--expose", "80"), "--expose needs --port"),
        (operator, ("second", *web, "--host", "a.example", "--certificate", "nothing"), "HTTPS"),
        (operator, ("second", "--image", IMAGE, "--secret", "A=nothing"), "nothing"),
        (operator, ("second",), "NAME -- COMMAND"),
        (operator, ("second", "--network", "back", "--", "true"), "--network needs --image"),
        (tenant, ("data-x", "-v", "/etc:/host", "--", "true"), "--volume needs --image"),
        (operator, ("second", "--cpu", "3000000000", "--", "true"), "cpu"),
        (tenant, ("data-x", "--secret", "A=theirs", "--", "true"), "is not authorized"),
        (tenant, ("second", "--image", IMAGE), "must be named data or data-*"),
        (tenant, ("data-x", "--image", IMAGE, "-v", "/etc:/host"), "cannot use host path"),
        (tenant, ("data-x", "--image", IMAGE, "--secret", "A=theirs"), "is not authorized"),
    ):
        done = who("service", "create", *words)
        assert done.code != 0 and why in done.err, (words, done)
    assert "is not authorized" in tenant("service", "update", "first", "--image", "other").err
    assert stored(operator) == before


def test_a_port_that_another_program_has_leaves_no_service_and_no_route(operator):
    before = stored(operator)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = operator("service", "create", "late", "--image", IMAGE, "-p", f"{port}:80")
    assert done.code == 1 and f"synod doctor --port {port}" in done.err, done
    assert stored(operator) == before


def test_a_user_is_shown_and_started_only_what_its_policy_allows(operator, tmp_path):
    denied = {"Effect": "Deny", "Action": ["logs:GetLogEvents", "ecs:StopTask"], "Resource": "*"}
    statements = [{"Effect": "Allow", "Action": "*", "Resource": "*"}, denied]
    (tmp_path / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    assert operator("user", "create", "bob", "--policy", str(tmp_path / "policy")).code == 0
    done = operator("run", "--profile", "bob", "-i", "--image", IMAGE, "true")
    assert done.code == 1 and "ecs:StopTask" in done.err and "stopping task" not in done.err, done
    done = operator("service", "create", "shy", "--profile", "bob", "--image", IMAGE, "echo", "hidden")
    assert "must keep running" in done.err and "hidden" not in done.err, done
    assert operator("service", "rm", "shy", "--force", "--wait").code == 0


def test_members_of_a_network_reach_a_service_by_its_name(tenant):
    options = f"--image {IMAGE} --network data-net -e WORD=near --healthy-after 1"
    assert tenant("service", "create", "data-db", *options.split(), *SERVER).code == 0
    fetch = "for _ in $(seq 100); do wget -qO- http://data-db | grep near && exit; sleep 0.2; done; exit 1"
    run_it = ("run", "--image", IMAGE, "--family", "data-client")
    done = tenant(*run_it, "--network", "data-net", "--wait", "--", "sh", "-c", fetch)
    assert done.code == 0, done
    for network, why in (("theirs", "is not named data"), ("host", "network mode"), ("a=b", "--network")):
        for command in (run_it, ("service", "update", "data-db")):
            done = tenant(*command, "--network", network)
            assert done.code != 0 and why in done.err + done.out, done
    assert "needs --image" in tenant("run", "--network", "data-net", "true").err
    assert tenant("service", "rm", "data-db", "--force", "--wait").code == 0


def test_run_takes_an_image(tenant, missing):
    done = tenant("run", "--image", IMAGE, "--wait", "--json", "--", "test", "!", "-e", "/usr/bin/python3")
    [task] = done.json["tasks"]
    assert (done.code, task["definition"].partition(":")[0]) == (0, "data-run-synod-test"), json.dumps(task)
    done = tenant("run", "--image", missing, "--wait")
    assert done.code == 1 and "CannotPullContainerError" in done.out and "1 failed" in done.err, done


@pytest.fixture
def environment(request, site, tmp_path) -> dict[str, str]:
    """Of a command that reaches the engine itself, and of one that goes through the API and the agent."""
    if request.param == "operator":
        return {**os.environ, "SYNOD_DIR": str(site)}
    return {**os.environ, "SYNOD_DIR": str(tmp_path / "none"), "AWS_PROFILE": "dora"}


def piped(environment, *words, text=""):
    command = [sys.executable, "-m", "synod", "run", "-i", *words]
    return subprocess.run(command, env=environment, input=text, capture_output=True, text=True, timeout=120)


@contextmanager
def shell(environment):
    """Enter with a command at a container's first prompt, and a function that types and awaits a text."""
    here, there = pty.openpty()
    termios.tcsetwinsize(there, (31, 97))
    command = [sys.executable, "-m", "synod", "run", "--image", IMAGE, "-it", "sh"]
    with subprocess.Popen(command, env=environment, stdin=there, stdout=there, stderr=there) as process:
        os.close(there)

        def say(line: bytes, awaited: bytes) -> None:
            os.write(here, line)
            shown = b""
            while awaited not in shown:
                shown += os.read(here, 4096)

        try:
            say(b"", b"# ")
            yield process, say
        finally:
            process.kill()
            os.close(here)


def ad_hoc(operator) -> list:
    return [task for task in operator("ps", "--json").json["tasks"] if "run-" in task["definition"]]


@pytest.mark.parametrize("environment", in_ci(1, ["operator", "tenant"]), indirect=True)
def test_a_container_gets_pipes_from_its_first_byte(environment, operator):
    script = "echo first; wc -c; echo oops >&2; exit 3"
    done = piped(environment, "--image", IMAGE, "--", "sh", "-c", script, text="hello")
    errors = [line for line in done.stderr.splitlines() if not line.startswith("synod: waiting")]
    assert (done.returncode, done.stdout, errors) == (3, "first\n5\n", ["oops"])
    assert not ad_hoc(operator)


def test_a_container_that_never_starts_says_why(operator, tenant, missing):
    done = tenant("run", "-i", "--image", missing)
    assert done.code == 1 and "CannotPullContainerError" in done.err, done
    done = operator("run", "-i", "--image", IMAGE, "nothing")
    assert done.code == 1 and "not found in $PATH" in done.err, done
    assert "needs a terminal" in operator("run", "-t", "--image", IMAGE).err
    assert "need --image" in operator("run", "-i", "true").err


@pytest.mark.parametrize("environment", in_ci(1, ["tenant", "operator"]), indirect=True)
def test_a_container_gets_a_terminal_and_ends_with_it(environment, operator):
    with shell(environment) as (process, say):
        say(b"stty size\n", b"31 97")
        say(b"exit 5\n", b"")
        assert process.wait(60) == 5
    assert not ad_hoc(operator)
    with shell(environment) as (process, say):
        process.send_signal(signal.SIGHUP)
        assert process.wait(60) == 130
    until(lambda: not ad_hoc(operator), "the task's end")


def test_an_attached_container_that_is_stopped_fails_even_with_exit_code_0(site, operator):
    with shell({**os.environ, "SYNOD_DIR": str(site)}) as (process, say):
        say(b"trap 'exit 0' TERM; echo $((6*7)); sleep 600 & wait\n", b"42")
        [task] = ad_hoc(operator)
        assert operator("stop", task["task"]).code == 0
        assert process.wait(60) == 1


@pytest.mark.parametrize("environment", ["tenant"], indirect=True)
def test_bash_completes_commands_options_and_the_clusters_names(environment, operator, tmp_path):
    operator("service", "create", "data-idle", "--image", IMAGE, "--count", "0", "--team", "data")
    script = """
        eval "$(synod completion bash)"
        read -r _ _ _ _ function _ < <(complete -p synod)
        for line in 'ser' 'help service cr' 'service create --expo' 'service update data-i' \\
                'service rm --endpoints 127.0.0.1:1 data-i'; do
            COMP_WORDS=(synod $line) COMPREPLY=()
            COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
            $function synod
            echo "${COMPREPLY[*]}"
        done
    """
    path = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

    def completed():  # it gives the cluster a second, which a busy machine may miss
        done = subprocess.run(["bash", "-c", script], env=environment | path, capture_output=True, text=True)
        return "data-idle" in done.stdout and done

    done = until(completed, "the service's name is completed")
    assert (done.stdout, done.stderr) == ("service\ncreate\n--expose\ndata-idle\n\n", "")
