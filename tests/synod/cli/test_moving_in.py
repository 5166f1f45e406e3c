"""A project moves in from Docker Compose, and is released, without harm to what runs. Under TLS."""

import base64
import json
import os
import subprocess
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import httpx
import pytest

from synod.local.balancers import balancer_plan
from synod.local.state import free_ports
from tests.dockerd import IMAGE, dockerd
from tests.harness.sets import in_ci
from tests.registry import NO_SUCH_IMAGE, registry
from tests.support import waiting
from tests.support.aws import client
from tests.support.paced import until
from tests.volumes.world import Site, local_cluster

pytestmark = pytest.mark.system

STAYS = "trap exit TERM; sleep 3600 & wait"


class Shop(Site):
    def docker(self, *words):
        command = ["docker", "--host", f"unix://{self.engine.socket}", *words]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def compose_up(self, project, service, *options, script=""):
        """Run a container as Docker Compose does."""
        labels = {"project": project, "service": service, "oneoff": "False"}
        words = [f"--label=com.docker.compose.{name}={value}" for name, value in labels.items()]
        words += [] if "-p" in options else ["--network=host"]
        name = f"{project}-{service}-1"
        self.docker("run", "-d", "--name", name, *words, *options, IMAGE, "sh", "-c", f"{script}\n{STAYS}")
        until(lambda: name in self.synod("scan", "cluster/default/inventory/").out)

    def applied(self, project, services, *options, **top):
        services = {
            name: {"image": IMAGE, "command": ["sh", "-c", STAYS], "restart": "always", **keys}
            for name, keys in services.items()
        }
        for keys in services.values():
            if not keys.keys() & {"ports", "hostname", "network_mode"}:
                keys["network_mode"] = "host"  # a network of its own is much of a container's cost
        Path("compose.yaml").write_text(json.dumps({"name": project, "services": services, **top}))
        return self.synod("apply", *options)

    def container(self, service):
        self.until_steady(service)
        [task] = (arn.rpartition("/")[2] for arn in self.ecs.list_tasks(serviceName=service)["taskArns"])
        return self.docker("ps", "-q", "--no-trunc", "--filter", f"name=synod-{task}")

    def image_version(self, service):
        """Return the version that was pushed to the tests' registry."""
        return json.loads(self.docker("inspect", self.container(service)))[0]["Config"]["Labels"]["version"]

    def read(self, service, *paths):
        return self.docker("exec", self.container(service), "cat", *paths).split()


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with (
        dockerd() as engine,
        local_cluster(tmp_path_factory.mktemp("c"), [None, None, engine.socket], "require") as cluster,
    ):
        cluster.set_extra(*balancer_plan(cluster.folder))
        cluster.start_extras()
        yield cluster, engine


@pytest.fixture
def shop(running, synod, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_DIR", str(running[0].folder))
    shop = Shop(running[0], synod)
    shop.engine = running[1]
    return shop


def test_a_running_project_is_taken_over_with_its_data_or_left_alone(shop):
    [port] = free_ports(1)
    mounts = (
        "-v",
        "books_data:/data",
        "-v",
        "/own",
        "-v",
        "/of-image",
        "-p",
        f"{port}:80",
        "--restart",
        "always",
    )
    shop.compose_up("books", "db", *mounts, script="echo one | tee /data/rows > /own/rows")
    shop.compose_up("books", "web")
    shop.compose_up("books", "orphan")
    db, top = {"volumes": ["data:/data", "/own"], "ports": [f"{port}:80"]}, {"volumes": {"data": {}}}

    def outsiders():
        return shop.docker("ps", "--filter", "name=^books-", "--format", "{{.Names}}").split()

    refused = shop.applied("books", {"db": db, "web": {}}, **top)
    assert refused.code and "books-db-1" in refused.err and "--take-over" in refused.err
    typo = shop.applied(
        "books",
        {"db": db, "web": {"image": "127.0.0.1:1/x", "pull_policy": "never", "depends_on": ["db"]}},
        "--take-over",
        "--wait",
        **top,
    )
    assert typo.code == 1 and "is not on this machine" in typo.err and len(outsiders()) == 3, typo

    done = shop.applied("books", {"db": db, "web": {"depends_on": ["db"]}}, "--take-over", "--wait", **top)
    assert done.code == 0 and "keep running: books-orphan-1" in done.err, done
    assert "/own of container books-db-1 is copied" in done.err
    assert shop.read("books-db", "/data/rows", "/own/rows") == ["one", "one"]
    assert outsiders() == ["books-orphan-1"]
    assert shop.docker("inspect", "-f", "{{.HostConfig.RestartPolicy.Name}}", "books-db-1") == "no"
    assert "nothing to change" in shop.synod("apply").out

    shop.must("expose", "books-db", "--port", str(free_ports(1)[0]), "--host", "books.example")
    shop.must("project", "down")  # the way back
    assert "books.example" not in shop.must("lb", "list").out
    again = shop.synod("apply", "--take-over")
    assert again.code and "/own of container books-db-1 cannot be taken over" in again.err, again


def test_a_project_that_was_not_taken_over_keeps_its_hosts_beside_a_namesake_of_composes(shop):
    route = ("expose", "twin-web", "--port", str(free_ports(1)[0]), "--host", "twin.example")
    assert shop.applied("twin", {"web": {"ports": ["80"]}}).code == 0
    shop.must(*route)
    shop.compose_up("twin", "web")
    shop.must("project", "down")
    assert "twin.example" in shop.must("lb", "list").out
    shop.must(*route, "--remove")


def test_a_stopped_project_keeps_the_volume_of_its_image(shop):
    with registry() as images:
        images.push(volumes=("/data",))
        labels = [
            f"--label=com.docker.compose.{it}" for it in ("project=notes", "service=app", "oneoff=False")
        ]
        shop.docker("run", *labels, images.image("notes"), "sh", "-c", "echo row > /data/rows")
        images.push("newer", volumes=("/data",))
        shop.docker("pull", images.image("notes"))
        until(
            lambda: (
                "is copied to volume"
                in shop.applied("notes", {"app": {"image": images.image("notes")}}, "--dry-run").err
            )
        )
        until(lambda: shop.synod("apply").code == 0)
        assert shop.read("notes-app", "/data/rows") == ["row"]
        assert shop.image_version("notes-app") == ""


@pytest.mark.parametrize("source", in_ci(1, ["bound", "shared", "host-path"]))
def test_no_task_starts_on_data_that_another_container_writes(shop, source, tmp_path):
    data = mounted = str(tmp_path / "data") if source == "host-path" else source
    if source == "bound":
        mounted = shop.docker(
            "volume", "inspect", "-f", "{{.Mountpoint}}", shop.docker("volume", "create", data)
        )
    shop.docker(
        "run", "-d", "--name", source, "--restart", "always", "-v", f"{mounted}:/d", IMAGE, "sh", "-c", STAYS
    )
    shop.docker("stop", source)  # it would start again with its engine
    top = {"volumes": {source: {"name": source}}}
    assert shop.applied(source, {"app": {"volumes": [f"{data}:/d"]}}, **top).code == 0
    until(lambda: f"waits for container {source}" in shop.synod("service", "show", f"{source}-app").out)
    shop.docker("update", "--restart", "no", source)
    first = shop.container(f"{source}-app")
    shop.docker("start", source)
    held = shop.synod("service", "update", f"{source}-app", "-e", "RELEASE=2")
    assert held.code == 1 and "No task was stopped" in held.err and shop.docker("exec", first, "true") == ""
    shop.must("project", "down", source)


def test_only_a_release_that_can_start_and_was_asked_for_stops_a_task(shop):
    with registry() as images:
        app = {"image": images.image("app")}
        assert shop.applied("tags", {"app": app}).code == 0
        first = shop.container("tags-app")
        typo = shop.applied("tags", {"app": {"image": images.image("absent")}}, "--wait")
        assert typo.code == 1 and "No task was stopped" in typo.err and NO_SUCH_IMAGE.search(typo.err), typo
        assert shop.applied("tags", {"app": app}, "--wait").code == 0
        assert shop.synod("service", "update", "tags-app", "--image", images.image("absent")).code == 1
        shop.must("service", "rollback", "tags-app")
        assert shop.container("tags-app") == first

        images.push("newer")
        shop.docker("pull", app["image"])
        assert shop.applied("tags", {"app": {**app, "environment": {"LEVEL": "2"}}}).code == 0
        assert shop.image_version("tags-app") == ""
        shop.must("service", "update", "tags-app", "--env", "LEVEL=3", "--detach")
        assert shop.image_version("tags-app") == ""
        app["environment"] = {"LEVEL": "3"}
        assert (
            shop.applied("tags", {"app": app}, "--pull").code == 0
            and shop.image_version("tags-app") == "newer"
        )
        before = shop.container("tags-app")
        assert shop.applied("tags", {"app": {**app, "pull_policy": "always"}}, "--wait").code == 0
        assert shop.container("tags-app") == before
        shop.must("project", "rollback")
        assert shop.image_version("tags-app") == ""
        assert shop.docker("exec", shop.container("tags-app"), "sh", "-c", "echo $LEVEL") == "3"


@pytest.mark.long
def test_a_renamed_service_stops_only_for_one_that_can_start_and_keeps_its_image(shop, monkeypatch):
    monkeypatch.setattr("synod.cli.apply_files.socket.gethostname", lambda: "laptop")
    Path("key").touch(0o600)
    os.chown("key", 999, 998)
    shop.must("secret", "put", "of-db", "--value", "hush")
    top = {"volumes": {"data": {}}, "secrets": {"of-db": {"external": True}}}
    with registry() as images:
        images.authorization = "Basic " + base64.b64encode(b"ann:hush").decode()
        shop.must("secret", "login", f"127.0.0.1:{images.port}", "-u", "ann", stdin="hush")
        db = {"image": images.image("db"), "volumes": ["data:/data", "./key:/key:ro"], "secrets": ["of-db"]}
        assert shop.applied("rename", {"db": db}, **top).code == 0
        first = shop.container("rename-db")
        typo = shop.applied("rename", {"sql": {**db, "image": images.image("absent")}}, **top)
        assert typo.code and NO_SUCH_IMAGE.search(typo.err) and "Nothing was changed" in typo.err, typo
        assert shop.container("rename-db") == first

        image = shop.docker("inspect", "-f", "{{.Image}}", first)
        images.push("newer")
        assert shop.applied("rename", {"sql": db}, **top).code == 0
        second = shop.container("rename-sql")
        assert shop.docker("inspect", "-f", "{{.Image}}", second) == image
        assert shop.docker("exec", second, "stat", "-c", "%a %u %g", "/key") == "600 999 998"
        assert "trial" not in shop.synod("scan", "cluster/default/prepare").out
        Path("key").chmod(0o400)
        assert "its files have changed" in shop.must("apply", "--wait").out
        shop.must("project", "rollback")
        assert shop.docker("exec", shop.container("rename-sql"), "stat", "-c", "%a", "/key") == "600"
    shop.must("project", "down")


def test_one_command_gives_the_cluster_a_login(shop):
    with registry() as images:
        images.authorization = "Basic " + base64.b64encode(b"ann:hush").decode()
        failed = shop.synod(
            "service", "create", "private", "--image", images.image("private"), "--stop-timeout", "1s"
        )
        assert failed.code == 1 and "synod secret login" in failed.err, failed
        assert shop.synod("secret", "login", "registry", "-u", "ann", stdin="hush").code == 64
        shop.must("secret", "login", f"127.0.0.1:{images.port}", "-u", "ann", stdin="hush\n")
        shop.must("service", "restart", "private")
        assert shop.container("private")


def test_secrets_are_files_and_no_output_shows_one(shop, monkeypatch):
    monkeypatch.setenv("FROM_SHELL", "hush-2")
    app = {
        "secrets": ["password", "other"],
        "environment": {"DB_PASSWORD": "hush-3", "URL": "pg://a:hush-4@db"},
    }
    top = {"secrets": {"password": {"external": True}, "other": {"environment": "FROM_SHELL"}}}
    assert "there is no secret password" in shop.applied("vault", {"app": app}, **top).err
    shop.must("secret", "put", "password", "--value", "hush-1")
    shown = shop.must("apply", "--dry-run"), shop.must("apply", "--json")
    assert "hush" not in str(shown) and "pg://a:(hidden)@db" in shown[0].out
    assert shop.read("vault-app", "/run/secrets/password", "/run/secrets/other") == ["hush-1hush-2"]
    assert (
        shop.applied("vault", {"app": {**app, "hostname": "next"}}, **top).code == 0
    )  # it is prepared first
    assert shop.read("vault-app", "/etc/hostname") == ["next"]


def test_read_only_files_travel_and_come_back_with_a_rollback(shop, monkeypatch):
    monkeypatch.setattr("synod.cli.apply_files.socket.gethostname", lambda: "laptop")
    Path("pages").mkdir()
    web = {"volumes": ["./app.conf:/etc/app.conf:ro", "./pages:/www:ro"]}

    def release(text):
        for file in (Path("app.conf"), Path("pages/index.html")):
            file.write_text(f"{text}\n")
        done = shop.applied("files", {"web": web})
        for file in (Path("app.conf"), Path("pages/index.html")):
            file.unlink()
        return done

    shop.must("instance", "drain", shop.instances[2])  # so that it has to fetch them from another
    with monkeypatch.context() as patch:
        patch.setattr("synod.cli.compose.apply_project", lambda *_, **__: ([], []))
        release("one")
    shop.must("instance", "activate", shop.instances[2])
    assert "not copied" not in release("one").err
    assert shop.read("files-web", "/etc/app.conf", "/www/index.html") == ["one", "one"]
    assert shop.docker("exec", shop.container("files-web"), "stat", "-c", "%a", "/etc/app.conf") == "644"
    assert "nothing to change" in release("one").out
    assert "its files have changed" in release("two").out
    assert shop.read("files-web", "/etc/app.conf") == ["two"]
    shop.must("service", "rollback", "files-web")
    assert shop.read("files-web", "/etc/app.conf") == ["one"]

    monkeypatch.setattr("synod.cli.apply_files.socket.gethostname", lambda: os.uname().nodename)
    for text in ("three", "broken"):
        Path("app.conf").write_text(text)
        assert shop.applied("files", {"web": {"volumes": web["volumes"][:1]}}).code == 0
        assert shop.read("files-web", "/etc/app.conf") == [text]
    shop.must("project", "rollback")  # on the machine that has the real file
    assert shop.read("files-web", "/etc/app.conf") == ["three"]

    monkeypatch.setattr("synod.cli.apply_files._has_content", lambda _path: True)
    failed = shop.applied("files", {"web": {"volumes": ["./gone:/etc/app.conf"]}}, "--wait")
    assert failed.code == 1 and "gone is not on this machine" in failed.err, failed


def test_a_confined_machine_mounts_only_copies_and_refuses_other_host_paths(
    running, synod, monkeypatch, tmp_path
):
    monkeypatch.chdir(tmp_path)
    with local_cluster(tmp_path / "c", [running[1].socket], "off", agent_args=["--confine"]) as cluster:
        monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
        shop = Shop(cluster, synod)
        shop.engine = running[1]
        Path("app.conf").write_text("sent")
        alone = {"network_mode": "none"}
        writer = shop.applied("confined", {"web": {**alone, "volumes": ["./app.conf:/conf"]}}, "--dry-run")
        assert "refuses host path" in writer.err and "--no-confine" in writer.err, writer
        web = {"volumes": ["./app.conf:/conf:ro"], "labels": {"io.synod.before-release": "grep sent /conf"}}
        assert shop.applied("confined", {"web": {**web, **alone, "pull_policy": "never"}}).code == 0
        Path("app.conf").write_text("real")
        assert shop.read("confined-web", "/conf") == ["sent"]
        shop.must("project", "down")


def test_exposing_stops_nothing_and_a_dropped_service_loses_its_routes(shop):
    [port] = free_ports(1)
    script = f"until [ -e /go ]; do sleep 0.1; done; echo up > /tmp/index.html; httpd -h /tmp; {STAYS}"
    assert (
        shop.applied("slow", {"web": {"command": ["sh", "-c", script], "ports": ["80"]}, "db": {}}).code == 0
    )
    first = shop.container("slow-web")
    shop.must("expose", "slow-web", "--port", str(port), "--host", "shop.example")
    assert shop.service("slow-web")["healthCheckGracePeriodSeconds"] == 600
    shop.docker("exec", first, "touch", "/go")
    shop.must("expose", "slow-web", "--port", str(port), "--host", "shop.example", "--wait")
    answer = httpx.get(f"http://127.0.0.1:{port}", headers={"Host": "shop.example"}, trust_env=False)
    assert answer.text == "up\n" and shop.container("slow-web") == first
    assert "nothing to change" in shop.synod("apply").out

    assert shop.applied("slow", {"db": {}}).code == 0
    assert port not in [route["port"] for route in shop.must("lb", "list", "--json").json["routes"]]


SITE = (
    "mkdir -p /w/cgi-bin; printf '#!/bin/sh\\necho Status: %s X; echo; echo %s\\n'"
    " ${STATUS:-200} $RELEASE > /w/cgi-bin/r;"
    f" chmod +x /w/cgi-bin/r; echo > /w/index.html; httpd -h /w; {STAYS}"
)


class Visitors:
    def __init__(self, port):
        self.port = port

    def ask(self, count=40):
        """Return how often each status and release has answered."""
        seen, headers = Counter(), {}
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as browser:
            for _ in range(count):
                browser.request("GET", "/cgi-bin/r", headers=headers)
                answer = browser.getresponse()
                seen[answer.status, answer.read().decode().strip()] += 1
                if cookies := answer.headers.get_all("set-cookie"):
                    headers = {"cookie": "; ".join(each.partition(";")[0] for each in cookies)}
        return seen

    def until(self, holds):
        """Return all answers until a condition holds."""
        seen = Counter()
        waiting.until(lambda: seen.update(self.ask(10)) or holds())
        return seen


def test_a_bad_canary_is_rolled_back_and_a_good_one_is_promoted(shop):
    [port] = free_ports(1)
    created = ("--image", IMAGE, "-e", "RELEASE=1", "--port", "80", "--expose", str(port))
    shop.must("service", "create", "site", *created, "--", "sh", "-c", SITE)
    visitors, first = Visitors(port), shop.container("site")
    assert "nothing to promote" in shop.synod("service", "promote", "site").err

    def update(release, *options):
        return shop.synod("service", "update", "site", "-e", f"RELEASE={release}", "--canary", "30", *options)

    def is_settled():
        return len(shop.service("site")["deployments"]) == 1

    assert update(2, "-e", "STATUS=500", "--detach").code == 0
    assert visitors.until(is_settled).keys() == {(200, "1"), (500, "2")}
    shop.until_event("site", "got a 5xx, against 0 of")

    assert "gets 30% of the requests" in update(3).out
    assert "gets 30% of the requests" in shop.must("service", "update", "site", "-e", "MORE=1").out
    assert 20 < visitors.ask(200)[200, "3"] < 110
    elb = client(shop.cluster, service="elbv2")
    group = shop.service("site")["loadBalancers"][0]["targetGroupArn"]
    for is_sticky, releases in (("true", 1), ("false", 2)):
        attributes = [{"Key": "stickiness.enabled", "Value": is_sticky}]
        elb.modify_target_group_attributes(TargetGroupArn=group, Attributes=attributes)
        until(lambda count=releases: len(visitors.ask(60)) == count)
    shop.must("service", "rollback", "site")
    assert visitors.until(is_settled).keys() <= {(200, "1"), (200, "3")}
    assert shop.container("site") == first

    assert update(4).code == 0
    shop.must("service", "promote", "site")
    assert visitors.until(is_settled).keys() <= {(200, "1"), (200, "4")}
    assert visitors.ask() == {(200, "4"): 40}


def test_blue_green_pauses_with_the_new_release_at_the_test_listener(shop):
    elb, ports = client(shop.cluster, service="elbv2"), free_ports(2)
    balancer = elb.create_load_balancer(Name="colours")["LoadBalancers"][0]["LoadBalancerArn"]
    quick = {"HealthCheckIntervalSeconds": 5, "HealthCheckTimeoutSeconds": 2, "HealthyThresholdCount": 2}
    groups = [
        elb.create_target_group(Name=name, Protocol="HTTP", Port=80, **quick) for name in ("blue", "green")
    ]
    blue, green = (group["TargetGroups"][0]["TargetGroupArn"] for group in groups)
    for group in (blue, green):
        delay = {"Key": "deregistration_delay.timeout_seconds", "Value": "1"}
        elb.modify_target_group_attributes(TargetGroupArn=group, Attributes=[delay])
    production, test = (
        elb.create_listener(
            LoadBalancerArn=balancer,
            Protocol="HTTP",
            Port=port,
            DefaultActions=[{"Type": "forward", "TargetGroupArn": group}],
        )["Listeners"][0]["ListenerArn"]
        for port, group in zip(ports, (blue, green), strict=True)
    )

    def definition(release):
        container = {
            "name": "app",
            "image": IMAGE,
            "memory": 32,
            "command": ["sh", "-c", SITE],
            "portMappings": [{"containerPort": 80}],
        }
        container["environment"] = [{"name": "RELEASE", "value": release}]
        shop.ecs.register_task_definition(family="colours", containerDefinitions=[container])
        return "colours"

    advanced = {
        "alternateTargetGroupArn": green,
        "productionListenerRule": production,
        "testListenerRule": test,
    }
    hook = {"targetType": "PAUSE", "lifecycleStages": ["POST_TEST_TRAFFIC_SHIFT"]}
    shop.ecs.create_service(
        serviceName="colours",
        taskDefinition=definition("1"),
        desiredCount=1,
        placementConstraints=[{"type": "memberOf", "expression": "attribute:runtime == docker"}],
        loadBalancers=[
            {
                "targetGroupArn": blue,
                "containerName": "app",
                "containerPort": 80,
                "advancedConfiguration": advanced,
            }
        ],
        deploymentConfiguration={"strategy": "BLUE_GREEN", "bakeTimeInMinutes": 0, "lifecycleHooks": [hook]},
    )
    shop.until_steady("colours")
    visitors, testers = map(Visitors, ports)
    shop.ecs.update_service(service="colours", taskDefinition=definition("2"))
    arn = shop.ecs.list_service_deployments(service="colours")["serviceDeployments"][0][
        "serviceDeploymentArn"
    ]

    def deployment():
        return shop.ecs.describe_service_deployments(serviceDeploymentArns=[arn])["serviceDeployments"][0]

    assert visitors.until(lambda: "lifecycleHookDetails" in deployment()).keys() == {(200, "1")}
    assert (visitors.ask(), testers.ask()) == ({(200, "1"): 40}, {(200, "2"): 40})
    assert deployment()["lifecycleStage"] == "POST_TEST_TRAFFIC_SHIFT"
    with pytest.raises(shop.ecs.exceptions.InvalidParameterException):
        shop.ecs.continue_service_deployment(serviceDeploymentArn=arn, hookId="another")
    shop.ecs.continue_service_deployment(
        serviceDeploymentArn=arn, hookId=deployment()["lifecycleHookDetails"][0]["hookId"]
    )
    assert visitors.until(lambda: deployment()["status"] == "SUCCESSFUL").keys() <= {(200, "1"), (200, "2")}
    assert visitors.ask() == testers.ask() == {(200, "2"): 40}
    with pytest.raises(shop.ecs.exceptions.ConflictException):
        shop.ecs.stop_service_deployment(serviceDeploymentArn=arn)

    baking = {"strategy": "BLUE_GREEN", "bakeTimeInMinutes": 60, "lifecycleHooks": []}
    for old, new in ("23", "34"):  # the second comes in the bake time of the first
        shop.ecs.update_service(
            service="colours", taskDefinition=definition(new), deploymentConfiguration=baking
        )
        arn = shop.ecs.list_service_deployments(service="colours")["serviceDeployments"][0][
            "serviceDeploymentArn"
        ]
        answers = visitors.until(lambda: deployment().get("lifecycleStage") == "BAKE_TIME")
        assert answers.keys() <= {(200, old), (200, new)}
    shop.ecs.stop_service_deployment(serviceDeploymentArn=arn, stopType="ROLLBACK")
    until(lambda: visitors.ask() == {(200, "3"): 40})


def test_a_command_runs_before_a_release_and_a_project_is_rolled_back(shop):
    def release(number, command, **more):
        app = {
            "environment": {"RELEASE": number},
            "labels": {"io.synod.before-release": f"sh -c '{command}'"},
            "volumes": ["data:/data"],
            "ports": [f"{port}:80"],
        }
        return shop.applied("steps", {"app": app, **more}, volumes={"data": {}})

    [port], migrate = free_ports(1), "echo $$RELEASE >> /data/rows"
    assert "no project steps" in shop.synod("project", "rollback", "steps").err
    assert release("1", migrate, old={}).code == 0 and shop.read("steps-app", "/data/rows") == ["1"]
    first = shop.container("steps-app")
    assert "no earlier release" in shop.synod("project", "rollback").err
    shop.until_steady("steps-old")
    assert release("2", "echo no such table; exit 3", old={}).code == 0
    failed = shop.synod("apply", "--wait")
    assert failed.code == 1 and "  | no such table" in failed.err and "logs --service" not in failed.err, (
        failed
    )
    assert shop.container("steps-app") == first and "synod job logs" in shop.synod("project", "show").out

    assert release("3", migrate, new={}).code == 0 and shop.read("steps-app", "/data/rows") == ["1", "3"]
    back = shop.must("project", "rollback").out
    assert "steps-old: created" in back and "steps-new: removed" in back
    assert shop.docker(
        "exec", shop.container("steps-app"), "sh", "-c", "echo $RELEASE; cat /data/rows"
    ).split() == ["1", "1", "3"]
    shop.docker("tag", IMAGE, "synod-test:next")
    shop.must("service", "update", "steps-app", "--image", "synod-test:next", "-e", "RELEASE=next")
    assert shop.read("steps-app", "/data/rows")[-1] == "next"
    with pytest.raises(shop.ecs.exceptions.InvalidParameterException, match="which this call would skip"):
        shop.ecs.update_service(service="steps-app", taskDefinition="steps-app:1")
    renamed = shop.applied("steps", {"web": {"labels": {"io.synod.before-release": "true"}}})
    assert renamed.code and "nothing would serve" in renamed.err, renamed
    update = "service", "update", "steps-app", "-e", "RELEASE=4", "--before"
    assert "without a shell" in shop.synod(*update, "true; false").err
    failed = shop.synod(*update, "ls /absent")
    assert failed.code == 1 and "the command before it did" in failed.err and "| ls:" in failed.err, failed
    shop.until_steady("steps-app")
    shop.must("service", "update", "steps-app", "-e", "RELEASE=5", "--before", "sleep 600", "--detach")
    shop.must("service", "update", "steps-app", "-e", "RELEASE=6", "--detach")
    until(lambda: "runs first" in shop.must("service", "show", "steps-app").out)  # after its image


def test_hooks_run_and_secrets_arrive(shop, monkeypatch):
    def shell(script):
        return {"command": ["sh", "-c", f"echo {script} >> /data/rows"]}

    def rows():
        return " ".join((shop.engine.folder / "data/volumes/hooked_data/_data/rows").read_text().split())

    monkeypatch.setenv("WORD", "s3cret-word")
    Path("key").write_bytes(b"\xff\0")
    Path("key").chmod(0o644)
    report = shell("$$(sleep 0.5; id -u) $$PWD $$A $$(od -An -tx1 key) $$(stat -c %a key)")
    app = {
        "user": "7",
        "read_only": True,
        "command": ["sh", "-c", "trap 'echo term >> /data/rows; exit' TERM; sleep 3600 & wait"],
        "volumes": ["data:/data"],
        "secrets": ["key"],
        "post_start": [
            {"command": "chown 7 /data", "user": "root"},
            report | {"working_dir": "/run/secrets", "environment": {"A": "b"}},
        ],
        "pre_stop": [shell("stop")],
    }
    after = {"restart": "no", "volumes": ["data:/data"], "secrets": ["word"], "depends_on": ["app"]}
    services = {"app": app, "after": after | shell("$$(cat /run/secrets/word)")}
    secrets = {"key": {"file": "key"}, "word": {"environment": "WORD"}}
    done = shop.applied("hooked", services, "--wait", volumes={"data": {}}, secrets=secrets)
    assert done.code == 0 and "s3cret" not in str(done), done
    until(lambda: "s3cret-word" in rows())
    assert shop.must("secret", "get", "hooked/compose/default/word").out.strip() == "s3cret-word"
    shop.must("project", "down")
    assert rows() == "7 /run/secrets b ff 00 444 s3cret-word stop term"
    assert "hooked" not in shop.must("secret", "list").out
