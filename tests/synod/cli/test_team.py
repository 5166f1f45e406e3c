"""Commands of a team member who has only an access key, on a cluster with ``--tls require``."""

import itertools
import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from types import SimpleNamespace

import boto3
import pytest

from cluster import keys
from cluster.records import Action, ForwardTo, Listener, Rule
from journal import sync
from journal.offers import Delete, Offer, Put, prefix_range
from synod.api.core.live import WAIT_TIMEOUT_S
from synod.api.elbv2.listeners import LISTENERS_MAX
from synod.api.elbv2.planning import NOT_FOUND, overlapped
from synod.cli.api_client import KeyTarget
from synod.cli.app import run
from synod.cli.client import call
from synod.cli.failures import CommandFailed, unavailable
from synod.cli.profiles import settings_of
from synod.cli.status_problems import LISTENERS
from synod.commands.expose import Exposure
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.balancers import balancer_plan
from synod.local.state import free_ports
from tests.support.paced import until
from tests.support.urls import read_url
from tests.support.waiting import DEADLINE_S
from tests.synod.cli.conftest import Synod, synod_process

pytestmark = pytest.mark.system


DENIED = "is not authorized to perform"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A cluster, and the environment of an operator, of team ``default`` and of team ``db``."""
    home = tmp_path_factory.mktemp("team")
    cluster = LocalCluster.create(home / "cluster", nodes=1, agents=1, schedulers=1, tls="require")
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("AWS_", "SYNOD_"))]:
            patch.delenv(name)
        patch.delenv("REQUESTS_CA_BUNDLE", raising=False)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("SYNOD_IGNORE_IMAGES", "1")
        patch.setenv("AWS_CONFIG_FILE", str(home / "config"))
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(home / "credentials"))
        patch.setenv("SYNOD_DIR", str(cluster.folder))
        patch.setenv("SYNOD_ACME_DIRECTORY", "")
        try:
            cluster.set_healthy_after(0.5)
            cluster.set_extra(*balancer_plan(cluster.folder))
            cluster.start()
            cluster.wait_ready(DEADLINE_S)
            cluster.start_api(free_ports(1)[0])
            cluster.wait_agents(DEADLINE_S)
            wait_api(cluster, DEADLINE_S)
            assert run(["user", "create", "ann", "--team", "default"]) == 0
            assert run(["user", "create", "bob", "--team", "db"]) == 0
            with closing(boto3.Session(profile_name="bob").client("ecs")) as ecs:
                ecs.create_cluster(clusterName="db")
            yield cluster
        finally:
            cluster.stop()


@dataclass
class People:
    operator: Synod
    member: Synod
    stranger: Synod


@pytest.fixture
def people(site, synod, monkeypatch, tmp_path) -> People:
    def person(folder, profile):
        def run_as(*words, **options):
            monkeypatch.setenv("SYNOD_DIR", str(folder))
            monkeypatch.setenv("AWS_PROFILE", profile)
            return synod(*words, **options)

        return run_as

    return People(
        person(site.folder, "ann"), person(tmp_path / "none", "ann"), person(tmp_path / "none", "bob")
    )


def alike(people: People, *words: str) -> None:
    """The member sees what the operator sees, as text and as JSON, once the cluster is at rest."""

    def seen(person):
        done = person(*words, "--json")
        documents = [{**json.loads(line), "revision": 0} for line in done.out.splitlines()]
        return person(*words), documents, done.code, done.err

    until(lambda: seen(people.member) == seen(people.operator), " ".join(words))


def refused(done) -> bool:
    return done.code == 1 and DENIED in done.err and not done.out


def serve(people: People, name: str, tmp_path) -> None:
    """Have the member create a service that answers HTTP with its name."""
    (folder := tmp_path / name).mkdir()
    (folder / "index.html").write_text(name)
    port = free_ports(1)[0]
    container = {
        "name": "main",
        "image": "-",
        "command": ["busybox", "httpd", "-f", "-p", str(port), "-h", str(folder)],
        "memory": 128,
        "portMappings": [{"containerPort": port, "hostPort": port}],
    }
    rollout = {"minimumHealthyPercent": 0, "maximumPercent": 100}
    service = {"serviceName": name, "taskDefinition": f"default-{name}", "desiredCount": 1}
    (folder / "task.json").write_text(
        json.dumps({"family": f"default-{name}", "containerDefinitions": [container]})
    )
    (folder / "service.json").write_text(json.dumps({**service, "deploymentConfiguration": rollout}))
    done = people.member("apply", str(folder / "task.json"), str(folder / "service.json"))
    assert done.code == 0, done


def test_a_service_needs_no_image(people):
    def page():
        return read_url(url)

    [port] = free_ports(1)
    url, name = f"http://127.0.0.1:{port}/", "default-plain"
    server = ("--", "sh", "-c", "echo $WORD >index.html; exec busybox httpd -f -p $SYNOD_PORT_80")
    assert refused(people.member("service", "create", "db-plain", *server)), "the family is another team's"
    until(lambda: people.operator("lb", "list", "--json").json["balancers"], "the balancer")
    options = f"--count 2 --port 80 --expose {port} -e WORD=one".split()
    done = people.member("service", "create", name, *options, *server)
    assert (done.out, page()) == (f"service {name}: 2 of 2 tasks run {name}:1\n{url}\n", b"one\n"), done
    done = people.operator("service", "update", name, "-e", "WORD=two", "--count", "1")
    assert (done.code, page()) == (0, b"two\n"), done
    assert "an absolute path" in people.member("service", "update", name, "--workdir", "html").err
    assert "needs a COMMAND" in people.member("service", "update", name, "--args", "").err
    assert people.member("service", "rm", name, "--force", "--wait").code == 0


def test_tasks_are_run_listed_and_stopped(people, monkeypatch):
    ran = people.member("run", "--wait", "--json", "--", "sh", "-c", "exit 3")
    assert ran.code == 1 and ran.json["tasks"][0]["exit_code"] == 3, ran
    assert ran.json["tasks"][0]["definition"] == "default-run-sh:1"
    task = people.member("run", "--wait-for-capacity", "--json", "--", "sleep", "600").json["placed"][0][
        "task"
    ]
    assert task[:12] in people.member("ps").out
    alike(people, "ps", "--all")
    monkeypatch.setattr("synod.commands.tasks.PAGE_ROWS", 1)  # for the operator, whose process this is
    assert task in [row["task"] for row in people.operator("ps", "--all", "--json").json["tasks"][1:]]
    for words in (("stop", "nothing"), ("queue",), ("unqueue", "nothing")):
        alike(people, *words)
    assert people.member("run", "--memory", "99999999", "--", "true").code == 2
    assert people.member("run", "--strategy", "odd", "--", "true").code == 64
    assert refused(people.member("run", "--family", "db", "--", "true"))
    for words in (("ps",), ("stop", task), ("run", "--family", "db", "--", "true")):
        assert refused(people.stranger(*words))
    assert "--cluster-name" in people.stranger("ps").err
    assert "it is in cluster" not in people.stranger("stop", task, "--cluster-name", "db").err
    assert people.member("stop", task[:6], "--wait", "--json").json["tasks"][0]["last_status"] == "STOPPED"


def test_secrets_are_those_named_after_the_team(people, site):
    assert people.member("secret", "put", "default/pw", "-", stdin=b"\xff\x00").code == 0
    assert people.member("secret", "put", "default/pw", "--value", "hunter2").code == 0
    assert people.member("secret", "get", "default/pw").out == "hunter2"
    alike(people, "secret", "list")
    alike(people, "secret", "get", "default/pv")
    for words in (("get",), ("rm",), ("put", "--value", "x")):
        assert refused(people.stranger("secret", *words, "default/pw"))
    assert refused(people.member("secret", "rm", "default/pw", "db/pw"))
    assert people.member("secret", "put", "default/pw", "-", stdin=b"x" * 2_000_000).code == 64
    assert people.member("secret", "rm", "default/pw", "--json").json["removed"] == ["default/pw"]
    audit = (site.identity("api") / "audit" / "audit.log").read_text().splitlines()
    assert {("secret", "ann"), ("refused", "bob")} <= {
        (it["event"], it["who"]) for it in map(json.loads, audit)
    }


def test_only_an_operator_changes_the_arn_of_a_secret(people):
    def put(person, suffix):
        arn = f"arn:aws:secretsmanager:us-east-1:123456789012:secret:default/moved-{suffix}"
        return person("secret", "put", arn, "--value", "x")

    assert put(people.member, "AAAAAA").code == put(people.member, "AAAAAA").code == 0
    done = put(people.member, "BBBBBB")
    assert done.code == 2 and "ends in -AAAAAA" in done.err, done
    assert put(people.operator, "BBBBBB").code == 0


def test_a_run_with_a_key_has_the_limits_of_run_task(people):
    for option, value, most in (
        ("--constraint", "attribute:a{} not_exists", 10),
        ("--attributes", "a{}=b", 10),
        ("--strategy", "spread:attribute:a{}", 5),
    ):
        words = [f"{option}={value.format(number)}" for number in range(most + 1)]
        done = people.member("run", *words, "--", "true")
        assert done.code == 64 and f"at most {most}" in done.err, done
        assert people.member("run", *words[1:], "--", "true").code in (0, 2)
        assert people.operator("run", *words, "--", "true").code in (0, 2)


def test_equal_failures_are_sent_once(people):
    settings, parts = settings_of("ann"), []
    params = {"cluster": "default", "command": ["true"], "cpu": 1, "memory": 10**8, "count": 10_000}
    params |= {"stop_timeout_s": 1, "environment": {}, "attributes": {}}
    target = KeyTarget(settings["endpoint_url"], settings, DEADLINE_S)
    call(target, "synod", "RunCommand", params, on_part=parts.append)
    assert len(parts[0]["failures"]) == 1
    words = ("run", "--count", "3", "--memory", str(10**8))
    assert "3 tasks not placed" in people.member(*words, "--", "true").err
    failures = people.member(*words, "--json", "--", "true").json["failures"]
    assert failures == failures[:1] * 3 and set(failures[0]) == {"code", "reason", "instances"}


def test_a_large_run_is_planned_in_batches(people, monkeypatch):
    from schedulers import run_task

    planned, place = [], run_task.place_over_offers
    monkeypatch.setattr("synod.commands.tasks.BATCH_TASKS", 2)  # for the operator, whose process this is
    monkeypatch.setattr("synod.commands.tasks.PAGE_ROWS", 2)
    monkeypatch.setattr(
        run_task, "place_over_offers", lambda *given: planned.append(given[1].count) or place(*given)
    )
    small = ("--cpu", "1", "--memory", "16", "--json")
    ran = people.operator("run", "--count", "3", *small, "--wait", "--", "true").json
    assert max(planned) == 2 and len(ran["placed"]) == 3 and not ran["failures"]
    assert [row["task"] for row in ran["tasks"]] == [row["task"] for row in ran["placed"]]
    planned.clear()
    ran = people.operator("run", "--count", "5", "--memory", str(10**8), "--json", "--", "true").json
    assert planned == [2] and len(ran["failures"]) == 5
    done = people.member("run", "--gang", "--count", "1001", "--", "true")
    assert done.code == 64 and "at most 1000" in done.err, done


def test_resuming_a_schedule_takes_what_running_its_task_does(people):
    assert people.operator("cron", "add", "0 3 1 1 *", "--name", "theirs", "--", "true").code == 0
    assert people.member("cron", "pause", "theirs").code == 0
    assert refused(people.member("cron", "resume", "theirs"))
    assert people.operator("cron", "resume", "theirs", "--json").json["changed"]


def test_cron_add_names_its_errors_as_released(people):
    for words in (("--definition", "none"), ("--cluster-name", "none", "--", "true")):
        done = people.operator("cron", "add", "0 3 * * *", "--json", *words)
        assert done.code == 1 and json.loads(done.err)["error"]["kind"] == "CommandFailed"


def test_schedules(people):
    assert people.member("cron", "add", "0 3 1 1 *", "--name", "backup", "--", "true").code == 0
    assert people.member("cron", "pause", "backup", "--json").json["changed"]
    assert people.member("cron", "resume", "backup", "--json").json["changed"]
    for words in (("list",), ("runs", "backup"), ("runs", "backuq"), ("add", "never", "--", "true")):
        alike(people, "cron", *words)
    for words in (("list",), ("resume", "backup"), ("rm", "backup"), ("add", "0 3 * * *", "--", "true")):
        assert refused(people.stranger("cron", *words))
    assert people.operator("run", "--family", "db-dump", "--", "true").code == 0
    assert refused(people.member("cron", "add", "0 3 * * *", "--definition", "db-dump"))
    assert people.member("cron", "rm", "backup").code == 0


def test_services_and_their_events(people, tmp_path):
    serve(people, "api", tmp_path)
    assert people.member("service", "scale", "api", "1", "--wait", "--json").json["running"] == 1
    for words in (("list",), ("show", "api"), ("show", "apo"), ("rm", "api"), ("rollback", "api")):
        alike(people, "service", *words)
    alike(people, "events", "--service", "api", "--after", "0")
    assert "default/api" in people.member("events").out
    assert [line for line in people.stranger("events").out.splitlines() if " db/" not in line] == []
    for words in (("list",), ("show", "api"), ("scale", "api", "0"), ("rollback", "api"), ("rm", "api")):
        assert refused(people.stranger("service", *words))
    container = {"name": "main", "image": "-", "memory": 10, "secrets": [{"name": "A", "valueFrom": "db/pw"}]}
    (tmp_path / "db.json").write_text(json.dumps({"family": "db-login", "containerDefinitions": [container]}))
    assert people.stranger("apply", str(tmp_path / "db.json"), "--cluster-name", "db").code == 0
    assert refused(people.member("service", "rollback", "api", "--to", "db-login"))
    assert people.member("service", "rm", "api", "--force", "--wait").code == 0


def test_a_route_is_added_to_a_listener_that_an_operator_made(people, tmp_path):
    port = str(free_ports(1)[0])
    serve(people, "shop", tmp_path)
    serve(people, "blog", tmp_path)
    assert people.operator("expose", "shop", "--port", port, "--drain", "0").code == 0
    route = ("expose", "blog", "--port", port, "--host", "blog.example")
    assert refused(people.stranger(*route))
    done = people.member(*route, "--drain", "0")
    assert done.code == 0 and "blog.example" in done.out, done.err

    def get():
        return read_url(f"http://127.0.0.1:{port}/", headers={"host": "blog.example"})

    until(lambda: get() == b"blog", ignoring=(OSError,))
    alike(people, "lb", "list")
    assert "blog.example" not in people.member(*route, "--remove").out


@pytest.fixture
def idle(people, tmp_path):
    """Create a service without tasks for a team; return its ``expose`` command."""

    def create(team: str, name: str) -> tuple[str, ...]:
        container = {"name": "main", "image": "-", "memory": 10, "portMappings": [{"containerPort": 80}]}
        files = {
            tmp_path / "task.json": {"family": team, "containerDefinitions": [container]},
            tmp_path / "service.json": {"serviceName": name, "taskDefinition": team, "desiredCount": 0},
        }
        for file, document in files.items():
            file.write_text(json.dumps(document))
        person = people.stranger if team == "db" else people.member
        assert person("apply", *map(str, files), "--cluster-name", team).code == 0
        return "expose", name, "--cluster-name", team, "--port"

    return create


def not_theirs(done) -> bool:
    return done.code == 1 and "not yours" in done.err


def test_a_route_takes_nothing_from_another_team(people, idle):
    port = str(free_ports(1)[0])
    ours, theirs = (*idle("default", "bank"), port), (*idle("db", "db"), port)
    assert people.member(*ours, "--host", "bank.example", "--path", "/api/*").code == 0
    for path in ((), ("--path", "/login"), ("--path", "/api/login")):
        assert not_theirs(people.stranger(*theirs, "--host", "bank.example", *path))
    assert not_theirs(people.stranger(*theirs, "--host", "bank.exampl?"))
    assert people.member(*ours, "--host", "bank.example").code == 0
    assert people.stranger(*theirs, "--host", "db.example").code == 0
    assert people.stranger(*theirs, "--host", "bank.example", "--remove").code == 2
    assert people.operator(*theirs, "--host", "bank.example", "--path", "/db").code == 0


def test_a_team_gets_certificates_only_for_its_own_hosts(people, idle):
    http, https, other = map(str, free_ports(3))
    ours, theirs = idle("default", "mint"), idle("db", "forger")
    assert refused(people.member("lb", "acme", "--http-port", http))
    assert people.operator("lb", "acme", "--http-port", http).code == 0
    assert people.member(*ours, other, "--host", "mint.example").code == 0
    assert not_theirs(people.stranger(*theirs, https, "--host", "mint.example", "--https"))
    assert people.member(*ours, https, "--host", "mint.example", "--https").code == 0
    assert people.stranger(*theirs, https, "--host", "forger.example", "--https").code == 0
    for hostless in ((), ("--path", "/api/*")):
        claim = *theirs, https, "--host", f"any{len(hostless)}.example", "--https"
        assert people.member(*ours, http, *hostless).code == 0
        assert not_theirs(people.stranger(*claim))
        assert people.operator(*claim).code == people.stranger(*claim).code == 0
        assert people.member(*ours, http, *hostless, "--remove").code == 0
    until(lambda: "no CA is set" in people.operator("lb", "acme").out)  # least of all a real one
    assert refused(people.member("secret", "get", "synod.acme/account"))
    assert "Remove the routes" in people.operator("lb", "acme", "--http-port", other).err


def test_the_routes_of_a_deleted_service_stay_its_teams(people, idle):
    port = str(free_ports(1)[0])
    old, new, theirs = ((*idle(*it), port) for it in (("default", "old"), ("default", "new"), ("db", "heir")))
    routes = ("--host", "old.example"), ("--host", "*.test"), ()
    for route in routes:
        assert people.member(*old, *route).code == 0
    assert people.member("service", "rm", "old", "--force", "--wait").code == 0
    for route in routes:
        assert not_theirs(people.stranger(*theirs, *route))
    assert people.member(*new, *routes[0]).code == 0
    assert people.operator(*theirs, *routes[1]).code == 0


def test_only_who_may_change_a_listener_adds_certificates(people, idle):
    route = (*idle("db", "secure"), str(free_ports(1)[0]))
    for name in ("db/tls", "wildcard"):
        assert people.operator("secret", "put", name, "--value", "pem").code == 0
    own = (*route, "--host", "db.example", "--certificate", "db/tls")
    assert "Ask an operator to run this command once" in people.stranger(*own).err
    assert people.operator(*route, "--certificate", "wildcard").code == 0
    assert "Ask an operator to run this command once" in people.stranger(*own).err
    assert "a certificate that the port has: wildcard" in people.stranger(*own).err
    assert people.stranger(*own[:-1], "wildcard").code == 0
    assert people.operator(*own).code == 0


def test_listeners_are_limited_for_teams(people, idle, site):
    ours, theirs = idle("default", "narrow"), idle("db", "wide")
    port, first, *others = free_ports(LISTENERS_MAX + 1)
    assert people.operator("secret", "put", "unusable", "--value", "no port is bound with this").code == 0
    assert people.operator(*theirs, str(first), "--tcp", "--certificate", "unusable").code == 0
    with sync.connect(site.endpoints, **site.terms) as journal:
        listeners = (Listener.unpack(it.value) for _, it in journal.scan(*prefix_range(LISTENERS)).items)
        [model] = (each for each in listeners if each.port == first)
        copies = (replace(model, id=f"{each:016x}", port=each) for each in others)
        puts = tuple(Put(keys.Kind.LISTENER.key(each.id), each.pack()) for each in copies)
        try:
            journal.offer(Offer(puts[: LISTENERS_MAX // 2 - 1]))
            done = people.stranger(*theirs, str(port), "--tcp")
            assert f"its share of the {LISTENERS_MAX} listeners" in done.err
            journal.offer(Offer(puts))
            assert f"has {LISTENERS_MAX} listeners" in people.member(*ours, str(port), "--tcp").err
        finally:
            journal.offer(Offer(tuple(Delete(each.key) for each in puts)))


@pytest.mark.parametrize(
    ("theirs", "ours", "takes"),
    [
        ({}, {"host": "a.example"}, False),
        ({}, {"host": "*.example"}, True),
        ({}, {"path": "/a"}, True),
        ({"path": "/a/*"}, {"host": "a.example"}, False),
        ({"path": "/a/*"}, {"path": "/a/b"}, True),
        ({"path": "/a/*"}, {"path": "/b/*"}, False),
        ({"host": "*.example"}, {"host": "a.example"}, True),
        ({"host": "*.example"}, {"host": "a.test"}, False),
        ({"host": "a.example", "path": "/a"}, {"host": "a.example", "path": "/a/b"}, True),
        ({"host": "a.example", "path": "/a"}, {"host": "b.example"}, False),
    ],
)
def test_which_routes_overlap(theirs, ours, takes):
    forward = (Action(forward=(ForwardTo(group="theirs"),)),)
    rule = Rule(id="1", priority=2, conditions=Exposure(80, **theirs).conditions, actions=forward)
    routes = {"rules": (rule,), "default_actions": NOT_FOUND} if theirs else {"default_actions": forward}
    listener = Listener(id="l", balancer="synod", protocol="HTTP", port=80, **routes)
    new = Rule(id="2", priority=1, conditions=Exposure(80, **ours).conditions)
    assert any(overlapped(listener, new)) is takes


@pytest.mark.parametrize(
    ("service", "operation", "params", "code", "words"),
    [
        ("synod", "ListTasks", {}, 64, "cluster"),
        ("synod", "ListTasks", {"cluster": 7}, 64, "cluster"),
        ("synod", "ListTasks", {"cluster": "default", "newer": 1}, 64, "does not know the parameter newer"),
        ("synod", "ExposeService", {"cluster": "default", "name": "a", "port": 0}, 64, "expected 1 to 65535"),
        ("synod", "Newer", {}, 1, "has no operation synod:Newer"),
        ("ecs", "ListTasks", {"cluster": 7}, 2, "cluster"),
        ("ecs", "ListTasks", {"cluster": "db"}, 1, DENIED),
    ],
)
def test_calls_are_validated(site, service, operation, params, code, words):
    settings = settings_of("ann")
    with pytest.raises(CommandFailed, match=words) as failure:
        call(KeyTarget(settings["endpoint_url"], settings, DEADLINE_S), service, operation, params)
    assert failure.value.code == code


def test_waits_go_on_when_the_api_restarts(people, site, tmp_path):
    serve(people, "back", tmp_path)
    assert people.member("service", "scale", "back", "1", "--wait").code == 0
    site.kill("scheduler-1")  # so the deployment outlasts the API
    gate, key = tmp_path / "gate", ("--profile", "ann")
    script = f"until [ -e {gate} ]; do sleep 0.1; done; exit 7"
    with ExitStack() as stack:

        def start(*words):
            process = stack.enter_context(synod_process(*words))
            stack.callback(process.kill)
            return process

        events = start("events", "--follow", "--after", "0", "--json", *key)
        seen = [events.stdout.readline()]
        run_ = start(
            "run", "--wait", "--cpu", "1", "--family", "default-gate", *key, "--", "sh", "-c", script
        )
        restart = start("service", "restart", "back", "--wait", *key)
        until(lambda: "default-gate" in people.member("ps").out)
        until(lambda: len(people.member("service", "show", "back", "--json").json["deployments"]) == 2)
        site.kill("api")
        gate.touch()
        site.start()
        site.start_api()
        out, err = run_.communicate(timeout=DEADLINE_S)
        assert run_.returncode == 1 and "reconnecting" in err and out.count("default-gate") == 1, (out, err)
        _, err = restart.communicate(timeout=DEADLINE_S)
        assert restart.returncode == 0 and "reconnecting" in err, err
        whole = people.member("events", "--after", "0", "--json").out.splitlines(keepends=True)
        seen += [events.stdout.readline() for _ in whole[1:]]
        assert seen == whole, "none is lost or repeated"
    assert people.member("ps", "--all").out.count("default-gate") == 1
    assert people.member("service", "rm", "back", "--force", "--wait").code == 0


def test_waiting_shows_no_task_that_is_denied(people, tmp_path):
    hidden, shown = (
        row["task"]
        for row in people.member("run", "--count", "2", "--wait", "--json", "--", "true").json["tasks"]
    )
    deny = {"Effect": "Deny", "Action": "ecs:DescribeTasks", "Resource": f"arn:aws:ecs:*:*:task/*/{hidden}"}
    allow = {"Effect": "Allow", "Action": "ecs:DescribeTasks", "Resource": "*"}
    (policy := tmp_path / "policy.json").write_text(json.dumps({"Statement": [allow, deny]}))
    assert people.operator("user", "create", "cy", "--policy", str(policy)).code == 0
    settings, parts = settings_of("cy"), []
    target = KeyTarget(settings["endpoint_url"], settings, DEADLINE_S)
    with pytest.raises(CommandFailed, match=DENIED):
        call(target, "synod", "WaitTasks", {"cluster": "default", "tasks": [shown, hidden]})
    call(target, "synod", "WaitTasks", {"cluster": "default", "tasks": [shown]}, on_part=parts.append)
    assert [row["task"] for part in parts for row in part["tasks"]] == [shown]


@pytest.mark.parametrize("fails_after_s", [1, WAIT_TIMEOUT_S])
def test_reconnecting_ends_if_every_connection_fails(monkeypatch, fails_after_s):
    def fails(_api, _service, operation, _params, on_part, **_options):
        called.append(operation)
        assert len(called) < 40
        on_part({"resume": ("Rest", {})})
        raise unavailable("gone")

    called, clock = [], itertools.count(0, fails_after_s)
    monkeypatch.setattr("synod.cli.client.call_api", fails)
    monkeypatch.setattr(
        "synod.cli.client.time", SimpleNamespace(monotonic=lambda: next(clock), sleep=lambda _s: None)
    )
    with pytest.raises(CommandFailed, match="gone"):
        call(KeyTarget("http://127.0.0.1:1", {}, 1), "synod", "First", {})
    assert called[0] == "First" and set(called[1:]) == {"Rest"}


def test_invalid_records_are_named_and_not_overwritten(people):
    for command, key in (
        ("secret", keys.secret("junk").decode()),
        ("webhook", "webhook/junk"),
        ("user", "identity/user/junk"),
    ):
        assert people.operator("put", key, "garbage").code == 0
        done = people.operator(command, "list")
        assert done.code == 0 and "junk" not in done.out and f"{key} is invalid" in done.err, done
        if command == "secret":
            for words in (("get", "junk"), ("put", "junk", "--value", "x")):
                done = people.operator("secret", *words)
                assert done.code == 1 and f"{key} is invalid" in done.err, done
        assert people.operator(command, "rm", "junk").code == 0


def test_an_invalid_task_definition_keeps_its_number(people):
    assert people.operator("put", "taskdef/default-junk/1", "garbage").code == 0
    ran = people.member("run", "--family", "default-junk", "--wait", "--", "true")
    assert ran.code == 0 and "default-junk:2" in ran.out, ran
    assert people.operator("del", "--force", "taskdef/default-junk/1").code == 0


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"])
@pytest.mark.parametrize("words", [["ps"], ["logs", "abc"]], ids=" ".join)
def test_an_api_that_hangs_up_is_unavailable(synod, monkeypatch, words, sent):
    monkeypatch.delenv("AWS_PROFILE", raising=False)

    def hang_up():
        with server.accept()[0] as connection:
            connection.recv(65_536)
            connection.sendall(sent)

    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as thread:
        server.settimeout(DEADLINE_S)
        thread.submit(hang_up)
        done = synod(*words, "--endpoint-url", f"http://127.0.0.1:{server.getsockname()[1]}")
    assert done.code == 3 and "the API at" in done.err, done


def test_following_ends_with_its_reader(people):
    assert people.operator("run", "--wait", "--", "true").code == 0
    with synod_process("events", "--follow", "--after", "0", "--profile", "ann") as process:
        try:
            assert process.stdout.readline()
            process.stdout.close()
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.kill()


@pytest.mark.parametrize("by_key", [False, True])
def test_a_command_without_a_reader_finishes_its_work_and_has_its_true_exit_code(people, by_key, tmp_path):
    def unread(*words):
        reader, writer = os.pipe()
        os.close(reader)
        with os.fdopen(writer, "wb") as pipe:
            command = [sys.executable, "-m", "synod", *words]
            pipes = {"stdin": subprocess.DEVNULL, "stdout": pipe, "stderr": pipe}
            return subprocess.run(command, **pipes, timeout=DEADLINE_S, check=False).returncode

    synod = people.member if by_key else people.operator
    chatty = synod("run", "--json", "--", "sh", "-c", "while echo more; do sleep 0.1; done").json
    task, job = chatty["placed"][0]["task"], f"unread{int(by_key)}"
    steps = {"save": {"command": "echo saved >$SYNOD_OUTPUT/file"}, "fail": {"command": "false"}}
    (tmp_path / "job.json").write_text(json.dumps({"name": job, "files": False, "tasks": steps}))
    try:
        assert unread("job", "run", str(tmp_path / "job.json"), "--wait") == 1
        until(lambda: "SUCCEEDED" in synod("job", "attempts", job).out)
        assert unread("job", "fetch", job, "save", "--to", str(tmp_path / "fetched")) == 0
        assert [path.read_text() for path in (tmp_path / "fetched").rglob("file")] == ["saved\n"]
        assert unread("job", "show", "missing") == synod("job", "show", "missing").code != 0
        assert unread("job", "list") == unread("logs", task, "--follow") == 0
        if not by_key:  # a team may not exec in a process
            assert unread("exec", task, "--", "yes") == 141
            assert unread("recovery-key") == unread("webhook", "add", "unread", "https://a.example") == 1
            assert unread("user", "create", "unread", "--admin", "--no-profile") == 1
            assert "unread" not in synod("webhook", "list").out + synod("user", "list").out
    finally:
        people.operator("stop", task)


def test_following_ends_with_the_users_key(people):
    assert people.operator("user", "create", "eve", "--team", "default").code == 0
    assert people.operator("run", "--wait", "--", "true").code == 0
    with synod_process("events", "--follow", "--after", "0", "--profile", "eve") as process:
        try:
            assert process.stdout.readline()
            assert people.operator("user", "rm", "eve").code == 0
            _, err = process.communicate(timeout=DEADLINE_S)
        finally:
            process.kill()
    assert process.returncode == 1 and "permissions changed" in err, err


def test_listing_does_not_load_the_aws_services(site):
    commands = [["ps"], ["service", "list"], ["secret", "list"], ["cron", "list"]]
    program = f"import sys, synod.cli.app as a; assert not any(map(a.run, {commands})); "
    program += "print({'synod.api.ecs', 'botocore'} & {*sys.modules})"
    env = {**os.environ, "SYNOD_DIR": str(site.folder)}
    assert subprocess.check_output([sys.executable, "-c", program], text=True, env=env).endswith("set()\n")


def test_a_sandbox_with_an_identity_and_with_an_access_key(people):
    script = ("--", "sh", "-c", 'test "$(id -un)" = sandbox && yes')
    for person in (people.operator, people.member):
        done = person(
            "run", "--family", "default-box", "--sandbox", "--limit", "output=10", "--wait", "--json", *script
        )
        [task] = done.json["tasks"]
        assert (done.code, task["exit_code"]) == (1, 137)
        assert task["reason"] == "SandboxLimitError: the output limit of 10 bytes was reached"
        for words, error in (
            (("--sandbox", "--port", "8080"), "a sandbox cannot have portMappings"),
            (("--sandbox", "--cwd", "."), "--cwd cannot be combined with --sandbox"),
            (("--sandbox", "--limit", "time=1"), "unknown limit 'time'; expected processes, output"),
            (("--sandbox", "--limit", "timeout=0"), "timeout 0 is outside 1 to"),
            (("--limit", "timeout=1"), "--limit needs --sandbox"),
        ):
            done = person("run", *words, "--", "true")
            assert done.code != 0 and error in done.err and not done.out


def test_a_member_applies_a_marathon_app_of_its_team_only(people: People, tmp_path) -> None:
    file = tmp_path / "app.json"
    file.write_text(json.dumps({"id": "/default/app", "cmd": "true", "instances": 0}))
    assert refused(people.stranger("apply", str(file)))
    assert people.member("apply", str(file)).out == "app /default/app: created\n"
    assert people.member("service", "rm", "default--app").code == 0
