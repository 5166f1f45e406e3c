"""Real balancers and HAProxies in front of real servers and tasks."""

import os
import resource
import signal
import socket
import ssl
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import Mock

import httpx
import pytest
import trio

from agent.supervision.boot_notes import this_boot
from balancer.clients import FOLDER
from balancer.haproxy import Haproxy
from balancer.slots import SLOTS_MIN
from cluster.records.balancing import DELAY_ATTRIBUTE
from cluster.records.tasks import MACHINE_SHUT_DOWN
from journal.security.owner_ports import mark
from synod.local.api import health, trusted_by
from synod.local.state import free_ports
from tests.balancer.world import WITHIN_S, ask, ask_on, certificate, connection_to, fixed, forward, until
from tests.chaos.invariants import steady
from tests.chaos.traffic import Load, Route, web_command

pytestmark = pytest.mark.system


NASTY = "a'b\"c\\d$HOME${x}%[env(x)]#no{}(|)"


def test_the_rule_of_the_lowest_priority_decides_and_users_text_stays_text(world):
    group = world.group(world.server("a"))
    listener, port = world.listener(fixed("", "404"))
    secure = {"Protocol": "HTTPS", "Port": "8443", "StatusCode": "HTTP_301"}
    rules = [
        ("path-pattern", {"Values": ["/api/*/v?/*", "/headers"]}, forward(group)),
        ("host-header", {"Values": ["*.example"]}, fixed("host")),
        ("path-pattern", {"Values": ["/old*"]}, [{"Type": "redirect", "RedirectConfig": secure}]),
        (
            "path-pattern",
            {"Values": ["/odd"]},
            [{"Type": "redirect", "RedirectConfig": {**secure, "Path": f"/{NASTY}"}}],
        ),
        (
            "http-header",
            {"HttpHeaderConfig": {"HttpHeaderName": "X", "Values": [f"-f {NASTY}, x"]}},
            fixed(f"{NASTY}\n é"),
        ),
        (
            "query-string",
            {"QueryStringConfig": {"Values": [{"Key": "k", "Value": "v*"}, {"Value": "any"}]}},
            fixed("query"),
        ),
        ("http-request-method", {"HttpRequestMethodConfig": {"Values": ["PUT"]}}, fixed("method")),
        ("source-ip", {"SourceIpConfig": {"Values": ["192.0.2.0/24", "2001:db8::/32"]}}, fixed("far")),
    ]
    for priority, (field, condition, actions) in reversed(list(enumerate(rules, 1))):
        world.elb.create_rule(
            ListenerArn=listener,
            Priority=priority,
            Conditions=[{"Field": field, **condition}],
            Actions=actions,
        )
    world.wait("target_in_service", TargetGroupArn=group)
    assert ask(port, "/api/x/y/v1/z", Host="a.example") == "a"
    assert ask(port, "/API/x/v1/z", Host="A.Example:80") == "host"
    assert ask(port, Host="a-example") == ask(port, "/?kk=v&x=many") == 404
    assert ask(port, "/old/x?y=1", show="Location", Host="h:1") == "https://h:8443/old/x?y=1"
    assert ask(port, "/odd", show="Location", Host="h") == f"https://h:8443/{NASTY}"
    assert ask(port, X=f"-f {NASTY}, x") == f"{NASTY}\n é"
    assert ask(port, "/?a=b&K=value") == ask(port, "/?z=any") == "query"
    assert ask(port, method="PUT") == "method"
    told = ask(port, "/headers", **{"X-Forwarded-Proto": "lie"}).lower()
    assert "x-forwarded-for: 127.0.0.1" in told and "x-forwarded-proto: http" in told and "lie" not in told


def test_requests_are_shared_by_weight(world):
    weights = {"a": 1, "b": 1, "c": 1, "never": 0}
    groups = [{"TargetGroupArn": world.group(world.server(name)), "Weight": n} for name, n in weights.items()]
    _, port = world.listener([{"Type": "forward", "ForwardConfig": {"TargetGroups": groups}}])
    for group in groups:
        world.wait("target_in_service", TargetGroupArn=group["TargetGroupArn"])
    with connection_to(port) as connection:
        answers = Counter(ask_on(connection) for _ in range(900))
    assert set(answers) == {"a", "b", "c"} and min(answers.values()) > 220, answers  # 300 - 5.6 sigma


@pytest.mark.usefixtures("two_balancers")
def test_a_target_drains_across_a_reload_and_a_killed_balancer(world):
    a, b = world.server("a"), world.server("b")
    group = world.group(a)
    _, port = world.listener(forward(group))
    world.wait("target_in_service", TargetGroupArn=group)
    with ThreadPoolExecutor() as pool, connection_to(port) as kept:
        assert ask_on(kept) == "a"
        slow = pool.submit(ask, port, "/slow")
        try:
            until(a.waits.is_set)
            world.cluster.kill("balancer-1")
            assert ask_on(kept) == "a"
            world.cluster.start_extras()
            world.reload()
            world.elb.register_targets(TargetGroupArn=group, Targets=[b.target])
            world.wait("target_in_service", TargetGroupArn=group)
            world.elb.deregister_targets(TargetGroupArn=group, Targets=[a.target])
            world.reload()
            assert ask_on(kept) == "b", (
                "the old worker, which knows only a, keeps the connection and passes it on"
            )
            world.reload()
            assert world.health(group, a)["State"] == "draining"
        finally:
            a.gate.set()
        assert slow.result() == "a"
    world.wait("target_deregistered", TargetGroupArn=group, Targets=[a.target])


@contextmanager
def full_disk(world):
    """Start the balancer again, unable to write HAProxy's files."""
    world.cluster.kill("balancer-1")
    written = [world.cluster.folder / "balancer-1" / name for name in ("haproxy.new", "clients.new")]
    for file in written:
        file.mkdir()  # a failed write would remove a link to /dev/full
    try:
        world.cluster.start_extras()
        yield
    finally:
        for file in written:
            file.rmdir()


@pytest.mark.usefixtures("two_balancers")
def test_targets_come_and_go_while_a_balancers_disk_is_full_and_a_switch_waits(world):
    a, b, old = world.server("a"), world.server("b"), world.server("blue")
    group, blue = world.group(a), world.group(old, attributes={DELAY_ATTRIBUTE: "0"})
    (_, port), (switched, switched_port) = world.listener(forward(group)), world.listener(forward(blue))
    for each in (group, blue):
        world.wait("target_in_service", TargetGroupArn=each)
    with ThreadPoolExecutor() as pool, full_disk(world):
        slow = pool.submit(ask, switched_port, "/slow")
        try:
            until(old.waits.is_set)
            green = world.group(world.server("green"))
            world.elb.modify_listener(ListenerArn=switched, DefaultActions=forward(green))
            world.elb.register_targets(TargetGroupArn=group, Targets=[b.target])
            world.wait("target_in_service", TargetGroupArn=group)
            world.elb.deregister_targets(TargetGroupArn=group, Targets=[a.target])
            world.wait("target_deregistered", TargetGroupArn=group, Targets=[a.target])
        finally:
            old.gate.set()
        assert (ask(port), ask(switched_port), slow.result()) == ("b", "blue", "blue")
    until(lambda: ask(switched_port) == "green")
    assert f":{b.target['Port']}" in (world.cluster.folder / "balancer-1/haproxy.cfg").read_text()


async def test_no_worker_starts_with_a_list_of_clients_that_could_not_be_written(tmp_path):
    haproxy, file = Haproxy(tmp_path), f"{FOLDER}/list"
    (tmp_path / "clients.new").mkdir()
    await haproxy.admit({file: frozenset({"10.0.0.1"})})
    with pytest.raises(IsADirectoryError):
        await haproxy.serve(Mock(text=""))
    (tmp_path / "clients.new").rmdir()
    haproxy.write(Mock(text=""))
    assert "10.0.0.1" in (tmp_path / file).read_text()


def test_what_outlasts_the_delay_is_cut_off_in_old_and_new_workers(world):
    a = world.server("a")
    group = world.group(a, attributes={DELAY_ATTRIBUTE: "0"})
    _, port = world.listener(forward(group))
    world.wait("target_in_service", TargetGroupArn=group)
    with ThreadPoolExecutor() as pool:
        old = pool.submit(ask, port, "/slow")
        until(a.waits.is_set)
        world.reload()
        a.waits.clear()
        new = pool.submit(ask, port, "/slow")
        until(a.waits.is_set)
        world.elb.deregister_targets(TargetGroupArn=group, Targets=[a.target])
        for each in (old, new):
            assert isinstance(each.exception(), ConnectionError) or each.result() == 502
    world.wait("target_deregistered", TargetGroupArn=group, Targets=[a.target])


def test_switching_groups_and_running_out_of_slots_lose_nothing(world):
    blue, green = world.group(world.server("web blue")), world.group(world.server("web green"))
    listener, port = world.listener(forward(blue))
    world.wait("target_in_service", TargetGroupArn=blue)
    load = Load([Route("127.0.0.1", port, "web")], 200)
    try:
        world.elb.modify_listener(ListenerArn=listener, DefaultActions=forward(green))
        until(lambda: ask(port) == "web green")
        more = [world.server(f"web {number}").target for number in range(SLOTS_MIN)]
        world.elb.register_targets(TargetGroupArn=green, Targets=more)
        until(lambda: len({outcome.answer for outcome in load.outcomes} - {"web blue", ""}) == SLOTS_MIN + 1)
    finally:
        outcomes = load.stop()
    assert not [outcome for outcome in outcomes if outcome.failure]
    world.elb.delete_listener(ListenerArn=listener)


def test_a_failing_target_gets_nothing_until_it_recovers(world):
    a, b = world.server("a"), world.server("b")
    group = world.group(
        a, b, HealthCheckIntervalSeconds=5, HealthCheckTimeoutSeconds=4, HealthyThresholdCount=2
    )
    _, port = world.listener(forward(group))
    world.wait("target_in_service", TargetGroupArn=group)
    b.status = 500
    until(lambda: world.health(group, b)["State"] == "unhealthy")
    assert world.health(group, b)["Description"] == "Health checks failed with these codes: [500]"
    world.reload()
    assert {ask(port) for _ in range(6)} == {"a"}
    b.status = 200
    until(lambda: ask(port) == "b")


def test_a_changed_health_check_port_is_not_undone_by_the_state_that_a_reload_keeps(world):
    a, old, new = (world.server(name) for name in ("a", "old", "new"))
    group = world.group(a, HealthCheckPort=str(old.target["Port"]))
    world.listener(forward(group))
    world.wait("target_in_service", TargetGroupArn=group)
    often = {"HealthCheckIntervalSeconds": 5, "HealthCheckTimeoutSeconds": 4}
    old.gate.set()
    new.gate.set()
    world.elb.modify_target_group(
        TargetGroupArn=group, HealthCheckPort=str(new.target["Port"]), HealthCheckPath="/slow", **often
    )
    until(lambda: new.waits.is_set() or old.waits.is_set())
    assert not old.waits.is_set()


@pytest.mark.usefixtures("two_balancers")
def test_every_kind_of_stickiness(world):
    a_cookie_sticks_at_every_balancer_and_tcp_sticks_by_address(world)
    an_applications_cookie_starts_stickiness(world)


def a_cookie_sticks_at_every_balancer_and_tcp_sticks_by_address(world):
    servers, sticky = [world.server(name) for name in "abc"], {"stickiness.enabled": "true"}
    groups = (
        world.group(*servers, attributes=sticky),
        world.group(*servers, Protocol="TCP", attributes=sticky),
    )
    _, port = world.listener(forward(groups[0]))
    _, tcp = world.listener(forward(groups[1]), "network", Protocol="TCP")
    for group in groups:
        world.wait("target_in_service", TargetGroupArn=group)
    assert {ask(port) for _ in range(12)} == set("abc")
    cookie = ask(port, show="Set-Cookie").partition(";")[0]
    assert len({ask(port, at=f"127.0.0.{n}", Cookie=cookie) for n in (1, 2) * 4}) == 1
    assert len({ask(tcp) for _ in range(6)}) == 1
    assert "forwarded" not in ask(tcp, "/headers").lower()


def an_applications_cookie_starts_stickiness(world):
    sticky = {"enabled": "true", "type": "app_cookie", "app_cookie.cookie_name": "session"}
    attributes = {f"stickiness.{key}": value for key, value in sticky.items()}
    group = world.group(*map(world.server, "abc"), attributes=attributes)
    _, port = world.listener(forward(group))
    world.wait("target_in_service", TargetGroupArn=group)
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=WITHIN_S) as browser:
        assert {browser.get("/").text for _ in range(12)} == set("abc")
        assert not browser.cookies
        first = browser.get("/login").text
        assert browser.cookies["session"] == first
        cookie = "; ".join(map("=".join, browser.cookies.items()))
    assert {ask(port, at=f"127.0.0.{n}", Cookie=cookie) for n in (1, 2) * 4} == {first}


def shows(port, host, pem):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=pem[pem.index("-----BEGIN CERT") :])
    with connection_to(port) as connection:
        connection.connect()
        connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
        return ask_on(connection) == "secure"


def page(world, path):
    return ask(int(world.cluster.programs()["balancer-1"].rpartition(":")[2]), path, method="GET")


def test_probes_are_served_by_https_and_by_plain_http(world):
    endpoint, trusted = world.cluster.programs()["balancer-1"], trusted_by(world.cluster)
    assert trusted is not None
    until(lambda: health(endpoint, WITHIN_S, trusted) == health(endpoint, WITHIN_S, None) == "ok")
    assert page(world, "/metrics") == 403


def test_no_route_leads_to_a_port_that_trusts_its_owner(world):
    server = world.server("owner's")
    group = world.group(server)
    _, port = world.listener(forward(group))
    until(lambda: ask(port) == "owner's")
    with mark(server.target["Port"]):
        until(lambda: "is Synod's own port" in str(troubles(world)) and ask(port) == 503)
    until(lambda: ask(port) == "owner's")


def test_no_health_check_goes_to_a_port_that_trusts_its_owner(world):
    target, owners = world.server("team's"), world.server("owner's")
    with mark(owners.target["Port"]):
        _, port = world.listener(forward(world.group(target, HealthCheckPort=str(owners.target["Port"]))))
        until(lambda: f"HealthCheckPort {owners.target['Port']} at" in str(troubles(world)))
        until(lambda: ask(port) == 503)
    until(lambda: ask(port) == "team's")


def test_haproxy_does_not_load_the_systems_authorities(world):
    world.reload()
    loaded = trio.run(Haproxy(world.cluster.folder / "balancer-1")._ask, "show ssl ca-file")
    assert loaded.strip() == ""


def reloads(world):
    return next(
        line for line in world.metrics("balancer-1").splitlines() if line.startswith("synod_balancer_reloads")
    )


def troubles(world):
    return world.synod("lb", "list")["balancers"][0]["trouble"]


def test_certificates_come_from_secrets_and_are_renewed_without_a_reload(world):
    first, second, other = certificate("shop.example"), certificate("shop.example"), certificate("b.example")
    arn = world.secrets.create_secret(Name="shop", SecretString=first)["ARN"]
    world.secrets.create_secret(Name="other", SecretString=other)
    listener, port = world.listener(fixed("secure"), Protocol="HTTPS", Certificates=[{"CertificateArn": arn}])
    world.elb.add_listener_certificates(ListenerArn=listener, Certificates=[{"CertificateArn": "other"}])
    until(lambda: shows(port, "b.example", other))
    world.secrets.put_secret_value(SecretId="shop", SecretString="no certificate")
    until(lambda: "is not a PEM certificate" in troubles(world))
    assert shows(port, "shop.example", first)
    before = reloads(world)
    world.secrets.put_secret_value(SecretId="shop", SecretString=second.replace("\n", "\r\n"))
    until(lambda: shows(port, "shop.example", second) and not troubles(world))
    assert reloads(world) == before
    world.elb.delete_listener(ListenerArn=listener)
    until(lambda: not list(world.cluster.folder.glob("balancer-*/certificates/*")))


def test_a_key_with_an_empty_passphrase_holds_up_no_other_listener(world):
    pem, encrypt = certificate("a.example"), ["openssl", "pkey", "-aes128", "-passout", "pass:"]
    key = subprocess.run(encrypt, input=pem, capture_output=True, text=True, check=True).stdout
    world.secrets.create_secret(Name="locked", SecretString=key + pem[pem.index("-----BEGIN CERT") :])
    listener, _ = world.listener(fixed(""), Protocol="HTTPS", Certificates=[{"CertificateArn": "locked"}])
    try:
        until(lambda: "certificate locked: the secret is not" in troubles(world))
        world.reload()
    finally:
        world.elb.delete_listener(ListenerArn=listener)


def test_tls_ends_at_a_network_listener_and_begins_anew_towards_targets(world):
    world.secrets.create_secret(Name="inner", SecretString=certificate("inner.example"))
    plain = world.group(world.server("a"), Protocol="TCP")
    _, inner = world.listener(
        forward(plain), "network", Protocol="TLS", Certificates=[{"CertificateArn": "inner"}]
    )
    attributes = {"slow_start.duration_seconds": "30", "load_balancing.algorithm.type": "weighted_random"}
    secure = world.group(Protocol="HTTPS", Port=inner, attributes=attributes)
    world.elb.register_targets(TargetGroupArn=secure, Targets=[{"Id": "127.0.0.1"}])
    _, port = world.listener(forward(secure))
    world.wait("target_in_service", TargetGroupArn=secure)
    assert ask(port) == "a"


def test_a_target_is_told_the_client_by_the_proxy_protocol(world):
    group = world.group(
        Protocol="TCP", HealthCheckEnabled=False, attributes={"proxy_protocol_v2.enabled": "true"}
    )
    _, port = world.listener(forward(group), "network", Protocol="TCP")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(WITHIN_S)
        world.elb.register_targets(
            TargetGroupArn=group, Targets=[{"Id": "127.0.0.1", "Port": server.getsockname()[1]}]
        )
        world.wait("target_in_service", TargetGroupArn=group)
        with (
            socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.9", 0)),
            server.accept()[0] as taken,
        ):
            assert taken.recv(100)[16:20] == socket.inet_aton("127.0.0.9")


def test_a_port_that_is_taken_stops_no_other_and_a_dead_haproxy_is_replaced(world):
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        world.listener(forward(world.group(world.server("a"))), Port=port)
        world.reload()
        until(lambda: troubles(world) == f"port {port} is not served: Address already in use")
        shown = {each["program"]: each["health"] for each in world.synod("status")["programs"]}
        assert shown["balancer-1"] == f"degraded: {troubles(world)}"
    until(lambda: ask(port) == "a")
    before = reloads(world)
    os.kill(int((world.cluster.folder / "balancer-1" / "haproxy.pid").read_text()), signal.SIGKILL)
    until(lambda: reloads(world) != before and ask(port) == "a" and page(world, "/readyz") != 503)


def restart_balancer(world):
    world.cluster.kill("balancer-1")
    world.cluster.start_extras()
    world.reload()


def test_a_group_for_which_no_files_are_left_holds_up_no_other(world):
    old = world.group(world.server("old"))
    _, port = world.listener(forward(old))
    world.wait("target_in_service", TargetGroupArn=old)
    world.stack.callback(restart_balancer, world)
    resource.prlimit(world.cluster.running()["balancer-1"], resource.RLIMIT_NOFILE, (1_000, 1_000))
    large = world.group(HealthCheckEnabled=False)
    targets = [{"Id": "127.0.0.3", "Port": number} for number in range(1, 401)]
    world.elb.register_targets(TargetGroupArn=large, Targets=targets)
    listener, _ = world.listener(forward(large))
    world.reload()
    config = (world.cluster.folder / "balancer-1" / "haproxy.cfg").read_text()
    assert config.count(" server s") == 750 and ask(port) == "old"
    world.listener(forward(new := world.group(world.server("new"))))
    until(lambda: "lacks HAProxy slots: the open file limit is 1000" in troubles(world))
    world.elb.delete_listener(ListenerArn=listener)
    world.wait("target_in_service", TargetGroupArn=new)


@pytest.mark.usefixtures("two_balancers")
def test_a_service_is_exposed_updated_and_stopped_and_no_request_fails(world):
    ecs, (port,) = world.ecs, free_ports(1)

    def define(version):
        container = {"name": "main", "image": "none", "memory": 64, "portMappings": [{"containerPort": 80}]}
        ecs.register_task_definition(
            family="web", containerDefinitions=[{**container, "command": web_command("web", version)}]
        )
        return "web"

    def service():
        return ecs.describe_services(services=["web"])["services"][0]

    def stop_one():
        task = ecs.stop_task(task=ecs.list_tasks(serviceName="web")["taskArns"][0])["task"]["taskArn"]
        return lambda: ecs.describe_tasks(tasks=[task])["tasks"][0]["lastStatus"] == "STOPPED"

    ecs.create_service(serviceName="web", taskDefinition=define("1"), desiredCount=2)
    exposing = ("expose", "web", "--port", port, "--host", "web")
    world.synod(*exposing, "--drain", 300, "--wait")
    assert ask(port) == 404
    load = Load([Route(f"127.0.0.{n}", port, "web") for n in (1, 2)], 100)
    try:
        ecs.update_service(service="web", taskDefinition=define("2"))
        until(lambda: steady(service()))
        assert world.synod(*exposing)["routes"][0]["targets"] == {"healthy": 2}
        assert steady(service()), "exposing again changes nothing"
        world.cluster.kill("balancer-2")
        has_stopped, count = stop_one(), len(load.outcomes)
        until(lambda: len(load.outcomes) > count + 150)
        assert not has_stopped(), "the dead balancer's HAProxy still sends to it"
        world.cluster.start_extras()
        until(has_stopped)
    finally:
        outcomes = load.stop()
    assert not [outcome for outcome in outcomes if outcome.failure or outcome.is_misrouted]
    assert outcomes[-1].answer.startswith("web 2")

    assert "is running" in world.synod("lb", "forget", "balancer-1", code=2)
    assert "serves HTTP, not TCP" in world.synod("expose", "web", "--port", port, "--tcp", code=2)
    assert "80 (main)" in world.synod(*exposing, "--container-port", 81, code=2)
    ecs.create_service(serviceName="rival", taskDefinition="web", desiredCount=0)
    assert "go to default-web-" in world.synod("expose", "rival", *exposing[2:], code=2)
    ecs.update_service(service="web", desiredCount=0)
    assert world.synod(*exposing, "--remove")["routes"] == []
    assert service()["loadBalancers"] == []


@pytest.mark.usefixtures("two_balancers")
@pytest.mark.long
def test_a_machine_shuts_down_and_no_request_fails(world):
    ecs, cluster, (port,) = world.ecs, world.cluster, free_ports(1)
    cluster.start_agent(2)
    cluster.wait_agents(WITHIN_S)
    container = {"name": "main", "image": "none", "memory": 64, "portMappings": [{"containerPort": 80}]}
    ecs.register_task_definition(
        family="shop", containerDefinitions=[{**container, "command": web_command("shop", "1")}]
    )
    ecs.create_service(serviceName="shop", taskDefinition="shop", desiredCount=0)
    exposing = ("expose", "shop", "--port", port, "--host", "shop", "--drain", 300)
    world.synod(*exposing)
    ecs.update_service(service="shop", desiredCount=2)
    [route] = ecs.describe_services(services=["shop"])["services"][0]["loadBalancers"]

    def states():
        found = world.elb.describe_target_health(TargetGroupArn=route["targetGroupArn"])
        return [each["TargetHealth"]["State"] for each in found["TargetHealthDescriptions"]]

    until(lambda: states() == ["healthy"] * 2)
    until(lambda: all(ask(port, at=f"127.0.0.{n}", method="GET", Host="shop") != 503 for n in (1, 2)))
    load = Load([Route(f"127.0.0.{n}", port, "shop") for n in (1, 2)], 100)
    try:
        cluster.kill("balancer-2", signal.SIGSTOP)
        (cluster.agent_folder(2) / f"shutdown.{this_boot()}").touch()
        os.kill(cluster.running()["agent-2"], signal.SIGTERM)
        until(lambda: "draining" in world.synod(*exposing)["routes"][0]["targets"])
        assert cluster.tasks_of(2), "the stopped balancer's HAProxy still sends to it"
        cluster.kill("balancer-2", signal.SIGCONT)
        until(lambda: "agent-2" not in cluster.running())
        assert not cluster.tasks_of(2)
        until(lambda: len(cluster.tasks_of(1)) == 2)
    finally:
        outcomes = load.stop()
    assert not [outcome for outcome in outcomes if outcome.failure or outcome.is_misrouted]
    stopped = ecs.list_tasks(serviceName="shop", desiredStatus="STOPPED")["taskArns"]
    assert [task["stoppedReason"] for task in ecs.describe_tasks(tasks=stopped)["tasks"]] == [
        MACHINE_SHUT_DOWN
    ]
    ecs.update_service(service="shop", desiredCount=0)
    world.synod("expose", "shop", "--port", port, "--host", "shop", "--remove")
