"""``--https`` with real balancers and a real CA, pebble."""

import http.client
import http.server
import json
import os
import socket
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from cluster.kinds import Kind
from cluster.records.certificates import AcmeSettings, Certificate, PlacedOrder
from journal.sync import connect
from synod.api.elbv2.acme_budget import FIRST_ORDERS_MAX
from synod.api.elbv2.acme_client import Order
from synod.api.elbv2.acme_keys import OrderFailed, new_key
from synod.cli.failures import MISUSE
from synod.local.state import free_ports
from tests.balancer.https_site import BALANCERS, SERVER, constantly
from tests.balancer.https_site import site as site
from tests.balancer.world import ask, certificate, until

pytestmark = pytest.mark.system

CHALLENGE = "/.well-known/acme-challenge/"


@pytest.mark.usefixtures("two_balancers")
def test_a_site_gets_https_by_one_order_and_loses_no_request(site):
    site.world.synod("expose", "web", "--port", site.http, "--host", "first.example", "--drain", 0)
    site.ca.dns("add-a", host="first.example", addresses=[BALANCERS[1]])
    with ExitStack() as stack:
        words = (
            "api",
            "--dir",
            site.world.cluster.folder,
            "--listen",
            f"127.0.0.1:{(port := free_ports(1)[0])}",
        )
        second = stack.enter_context(subprocess.Popen([sys.executable, "-m", "synod", *map(str, words)]))
        stack.callback(second.kill)
        until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
        until(lambda: site.browse("first.example", *BALANCERS) == "ok")
        orders = site.ca.orders
        with constantly(lambda: site.browse("first.example", *BALANCERS)):
            site.expose("first.example", "--wait")
            until(lambda: site.is_redirected("first.example"))
    assert site.ca.orders == orders + 1
    assert [site.ask("first.example", at=at) for at in BALANCERS] == ["ok", "ok"]
    location = ask(site.http, "/a?b=c", show="Location", Host="first.example")
    assert location == f"https://first.example:{site.https}/a?b=c"
    answers = {ask(site.http, CHALLENGE + "to-ken", at=at, Host="first.example") for at in BALANCERS}
    assert len(answers) == 1 and answers.pop().startswith("to-ken.")
    assert ask(site.http, CHALLENGE + "token", Host="other.example") == 404
    at_plain = ("expose", "web", "--port", site.http, "--host", "a.example", "--https")
    assert "serve HTTPS at another" in site.world.synod(*at_plain, code=2)
    assert ask(site.http, CHALLENGE + "<script>", Host="first.example") == 308


def test_a_removed_route_takes_its_redirect_along_and_returns_without_an_order(site):
    site.expose("shop.example", "--wait")
    orders = site.ca.orders
    site.world.synod("expose", "web", "--port", site.https, "--host", "shop.example", "--remove")
    assert site.routes("shop.example") == []
    assert "shop.example" not in str(site.world.synod("lb", "acme")["certificates"])
    site.expose("shop.example", "--wait")
    assert site.ask("shop.example") == "ok" and site.ca.orders == orders


def test_the_order_of_a_killed_process_is_finished_by_the_next(site):
    orders, cluster = site.ca.orders, site.world.cluster
    site.expose("killed.example")
    until(lambda: site.ca.count("http://killed.example"))
    cluster.kill("api")
    until(lambda: "api" not in cluster.running())
    cluster.start_api()
    until(lambda: site.ask("killed.example") == "ok")
    assert site.ca.orders == orders + 1


def test_a_name_that_does_not_point_here_raises_an_alarm_and_backs_off(site):
    def answers():
        return {
            ask(site.http, CHALLENGE + "token", at=at, Host="lost.example") for at in site.world.addresses
        }

    site.ca.dns("set-servfail", host="lost.example")
    orders = site.ca.orders
    assert "Does lost.example point to the balancers" in site.expose("lost.example", "--wait", code=1)
    until(lambda: "point to the balancers" in site.alarm("lost.example"))
    assert ask(site.http, Host="lost.example") == 503
    assert all(str(answer).startswith("token.") for answer in answers())
    assert {balancer["trouble"] for balancer in site.world.synod("lb", "list")["balancers"]} == {""}
    site.ca.dns("clear-servfail", host="lost.example")
    site.expose("lost.example", "--remove")
    until(lambda: not site.alarm("lost.example") and answers() == {404})
    site.expose("lost.example", "--wait", code=1)
    until(lambda: 404 not in answers())
    assert site.ca.orders == orders + 1
    site.world.synod("lb", "acme", "--contact", "other@shop.example")
    site.expose("lost.example", "--wait")
    until(lambda: not site.alarm("lost.example"))


@pytest.mark.long
def test_an_order_beyond_the_budget_does_not_reach_the_ca(site):
    site.expose("shop.example", "--wait")
    orders, cluster, key = site.ca.orders, site.world.cluster, Kind.CERTIFICATE.key("spent.example")
    placed = (PlacedOrder(placed_at=time.time()),) * (FIRST_ORDERS_MAX - orders)
    with connect(cluster.endpoints, identity=cluster.folder / "identity" / "operator") as journal:
        journal.put(key, Certificate(host="spent.example", placed=placed).pack())
        assert "at most 200 orders" in site.expose("late.example", "--wait", code=1)
        until(lambda: "at most 200 orders" in site.alarm("late.example"))
        site.expose("late.example", "--remove")
        journal.delete(key)
    assert site.ca.orders == orders


def test_a_supplied_certificate_is_served_until_it_is_replaced(site):
    port, plain = free_ports(1)[0], ("expose", "web", "--host", "own.example")
    site.world.secrets.create_secret(Name="own", SecretString=(pem := certificate("own.example")))
    either = site.ca.trust()
    either.load_verify_locations(cadata=pem[pem.index("-----BEGIN CERTIFICATE") :])
    site.world.synod(*plain, "--port", port, "--certificate", "own", "--wait")
    with constantly(lambda: site.ask("own.example", port=port, trust=either)):
        site.world.synod(*plain, "--port", port, "--https", "--wait")
        until(lambda: site.ask("own.example", port=port) == "ok")


@pytest.mark.long
def test_a_supplied_certificate_keeps_only_the_hosts_that_have_no_other(site):
    def supply(store, **secret):
        store(**secret, SecretString=(pem := certificate("both.example", "further.example", "*.example")))
        return ssl.create_default_context(cadata=pem[pem.index("-----BEGIN CERTIFICATE") :])

    port, secrets = free_ports(1)[0], site.world.secrets
    supplied, route = supply(secrets.create_secret, Name="both"), ("expose", "web", "--port", port, "--wait")
    site.world.synod(*route, "--certificate", "both")
    site.world.synod(*route, "--host", "both.example", "--https")
    assert site.ask("both.example", port=port) == "ok"
    assert site.ask("further.example", port=port, trust=supplied) == "ok"
    renewed = supply(secrets.put_secret_value, SecretId="both")
    until(lambda: site.ask("further.example", port=port, trust=renewed) == "ok")
    assert site.ask("both.example", port=port) == "ok"
    site.world.synod(*route, "--host", "both.example", "--remove")
    until(lambda: site.ask("both.example", port=port, trust=renewed) == "ok")


def test_a_new_service_has_https_and_needs_none_once_it_is_removed(site):
    route = ("--port", 80, "--expose", site.https, "--host", "new.example", "--https")
    site.world.ecs.create_cluster(clusterName="empty")  # so it needs no Docker
    service = ("new", "--cluster-name", "empty")
    created = site.world.synod("service", "create", *service, "--image", "new", "--count", 0, *route)
    assert f"https://new.example:{site.https}/" in str(created)
    until(lambda: site.ask("new.example") == 503)
    site.world.synod("service", "rm", *service, "--force", "--wait")
    assert "new.example" not in str(site.world.synod("lb", "acme"))


def test_a_label_makes_changes_and_removes_a_projects_route(site, tmp_path):
    def apply(label, *more, ports=("80",), code=0):
        labels = {"io.synod.https": label} if label else {}
        service = {"image": "-", "command": SERVER, "ports": ports, "labels": labels}
        (file := tmp_path / "compose.yaml").write_text(
            json.dumps({"name": "blog", "services": {"app": service}})
        )
        return site.world.synod("apply", file, "--processes", *more, code=code)

    def tasks():
        return site.world.ecs.list_tasks(serviceName="blog-app")["taskArns"]

    first, second = (f"{name}.example:{site.https}" for name in ("one", "two"))
    assert "needs one port" in apply(first, ports=(), code=MISUSE)
    assert "which the balancers need" in apply(first, ports=(f"{site.http}:80",), code=MISUSE)
    assert "go to default-web" in apply(f"shop.example:{site.https}", code=2)
    assert first in str(apply(first, "--dry-run")) and site.routes("one.example") == []
    apply(first)
    until(lambda: site.ask("one.example") == "ok")
    running = tasks()
    assert first not in str(apply(first))
    site.world.synod("expose", "blog-app", "--port", site.https, "--host", "hand.example", "--https")
    assert "hand.example" not in str(apply(f"{first} hand.example:{site.https}"))
    apply(second)
    # An order that reached the CA later would be counted by the next test.
    until(lambda: site.ca.count("http://two.example") and site.ca.count("http://hand.example"))
    assert [len(site.routes(f"{name}.example")) for name in ("one", "two", "hand")] == [0, 2, 2]
    site.world.synod("expose", "blog-app", "--port", site.https, "--host", "hand.example", "--remove")
    apply("")
    assert site.routes("two.example") == [] and tasks() == running
    assert site.world.ecs.describe_services(services=["blog-app"])["services"][0]["loadBalancers"] == []


@pytest.mark.long
def test_a_label_moves_to_another_service_without_losing_a_request(site, tmp_path):
    def apply(labelled, **of_old):
        services = {name: {"image": "-", "command": commands[name], "ports": ["80"]} for name in commands}
        services["old"] |= of_old
        services[labelled]["labels"] = {"io.synod.https": f"moved.example:{site.https}"}
        (file := tmp_path / "compose.yaml").write_text(json.dumps({"name": "wiki", "services": services}))
        site.world.synod("apply", file, "--processes")

    def groups():
        """Return by service whether its group has a route."""
        described = site.world.elb.describe_target_groups()["TargetGroups"]
        is_routed = {group["TargetGroupName"]: bool(group["LoadBalancerArns"]) for group in described}
        return {name.split("-")[2]: is_routed[name] for name in is_routed if "-wiki-" in name}

    os.mkfifo(gate := tmp_path / "gate")
    commands = {"old": SERVER, "new": (*SERVER[:2], f"open('{gate}').read(){SERVER[2]}")}
    apply("old")
    until(lambda: site.ask("moved.example") == "ok")
    with constantly(lambda: site.ask("moved.example")):
        apply("new")
        apply("old")
        assert groups() == {"old": True}
        apply("new")
        assert groups() == {"old": True, "new": True}
        gate.write_text("")
        until(lambda: not groups()["old"])
        apply("new", ports=[])
        assert groups() == {"new": True}


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("expose web --https", "needs a host"),
        ("expose web --https --host *.shop.example", "wildcard"),
        ("expose web --https --host a.example --tcp", "leave out --tcp"),
        ("expose web --https --host a.example --certificate own", "leave out --certificate"),
        ("lb acme --directory http://ca.example", "https:// URL"),
        ("lb acme --contact nobody", "email address"),
        ("lb acme --root /dev/null", "PEM certificate"),
    ],
)
def test_bad_input_is_refused(site, words, why):
    assert why in site.world.synod(*words.split(), code=1)


@pytest.mark.parametrize(
    ("status", "body", "cause"),
    [
        (429, {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many"}, "too many"),
        (503, None, "does not answer as an ACME CA"),
        (200, [], "does not answer as an ACME CA"),
    ],
)
def test_a_refusal_names_its_cause_and_the_pause_that_it_asks_for(site, status, body, cause):
    class Refusing(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.send_header("Retry-After", "7200")
            self.send_header(
                "Content-Length",
                str(len(content := b"<html>" if body is None else json.dumps(body).encode())),
            )
            self.end_headers()
            self.wfile.write(content)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(site.ca.root, site.ca.key)
    with http.server.HTTPServer(("127.0.0.1", 0), Refusing) as server, ThreadPoolExecutor() as pool:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        pool.submit(server.handle_request)
        settings = AcmeSettings(
            directory=f"https://127.0.0.1:{server.server_port}/", root=site.ca.root.read_text()
        )
        with pytest.raises(OrderFailed, match=cause) as failure:
            Order(settings, new_key(), "shop.example", new_key()).log_in()
    assert failure.value.retry_after_s == 7_200
