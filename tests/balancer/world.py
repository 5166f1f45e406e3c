"""What the tests of real balancers share: servers to be targets, and short ways through the API."""

import http.client
import http.server
import itertools
import json
import socket
import subprocess
import threading
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from typing import Any

import httpx
import trio
from botocore.exceptions import BotoCoreError
from click.testing import CliRunner

from balancer.haproxy import Haproxy
from cluster.network.targets import group_of_arn
from journal.security.access import find_access
from journal.security.credentials import host_name_of
from journal.security.identity import Role
from synod.cli.app import app
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.support import waiting

WITHIN_S = 90.0
OFTEN = {"Delay": 0.25, "MaxAttempts": 360}
_numbers = itertools.count()


until = partial(waiting.until, ignoring=(OSError, BotoCoreError))
"""Balancers and the API come and go in these tests."""


class Server(http.server.ThreadingHTTPServer):
    """Says its name; ``/slow`` takes until ``gate`` opens, ``/headers`` says those of the request,
    ``/large`` has 32 K of them, and ``/crash`` gets no response. ``requests``: their targets and headers."""

    def __init__(self, name, host="127.0.0.1"):
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.name, self.gate, self.waits, self.status = name, threading.Event(), threading.Event(), 200
        self.requests = []
        super().__init__((host, 0), _Answer)
        self.target = {"Id": host, "Port": self.server_address[1]}
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def handle_error(self, *_arguments):
        """Health checks hang up on it."""

    def close(self):
        self.gate.set()
        self.shutdown()
        self.server_close()


class _Answer(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        self.server.requests.append((self.requestline.split()[1], self.headers))
        if self.path == "/crash":
            self.close_connection = True
            return
        if self.path == "/slow":
            self.server.waits.set()
            self.server.gate.wait(2 * WITHIN_S)
        body = (str(self.headers) if self.path == "/headers" else self.server.name).encode()
        self.send_response(self.server.status)
        self.send_header("Content-Length", str(len(body)))
        if self.path == "/login":
            self.send_header("Set-Cookie", f"session={self.server.name}")
        if self.path == "/large":
            self.send_header("X-Large", "x" * 32 * 1024)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_arguments):
        pass


def connection_to(port, at="127.0.0.1"):
    return closing(http.client.HTTPConnection(at, port, timeout=WITHIN_S))


def ask_on(connection, path="/", method="POST", show="", **headers):
    """Return the body of a 200, else the status; or the header ``show``."""
    connection.request(method, path, headers=headers)
    answer = connection.getresponse()
    body = answer.read().decode()
    return answer.getheader(show) if show else body if answer.status == 200 else answer.status


def ask(port, path="/", at="127.0.0.1", **options):
    with connection_to(port, at) as connection:
        return ask_on(connection, path, **options)


def forward(group):
    return [{"Type": "forward", "TargetGroupArn": group}]


def fixed(body, status="200"):
    return [{"Type": "fixed-response", "FixedResponseConfig": {"StatusCode": status, "MessageBody": body}}]


def certificate(host, *more):
    words = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN={host}"
    words += f" -addext subjectAltName=DNS:{',DNS:'.join((host, *more))}"
    return subprocess.run(["openssl", *words.split()], capture_output=True, text=True, check=True).stdout


@dataclass
class World:
    cluster: LocalCluster
    ecs: Any
    elb: Any
    secrets: Any
    stack: ExitStack
    addresses: tuple[str, ...] = ("127.0.0.1",)
    """Of the balancers."""

    def synod(self, *words, code=0):
        done = CliRunner().invoke(app, [*map(str, words), "--dir", str(self.cluster.folder), "--json"])
        assert getattr(done.exception, "code", done.exit_code) == code, (done.output, done.exception)
        return str(done.exception) if code else json.loads(done.stdout)

    def metrics(self, name):
        context = find_access(self.cluster.folder / "identity" / "operator").credentials.client_context()
        named = {"sni_hostname": host_name_of(Role(name.partition("-")[0]))}
        with httpx.Client(verify=context, trust_env=False) as client:
            return client.get(f"https://{self.cluster.programs()[name]}/metrics", extensions=named).text

    def server(self, name, host="127.0.0.1"):
        return self.stack.enter_context(closing(Server(name, host)))

    def balancer(self, **params):
        return self.elb.create_load_balancer(Name=f"b{next(_numbers)}", **params)["LoadBalancers"][0][
            "LoadBalancerArn"
        ]

    def group(self, *servers, attributes=None, **params):
        params = {"Name": f"g{next(_numbers)}", "Protocol": "HTTP", "Port": 80, "TargetType": "ip", **params}
        arn = self.elb.create_target_group(**params)["TargetGroups"][0]["TargetGroupArn"]
        if attributes:
            listed = [{"Key": key, "Value": value} for key, value in attributes.items()]
            self.elb.modify_target_group_attributes(TargetGroupArn=arn, Attributes=listed)
        if servers:
            self.elb.register_targets(TargetGroupArn=arn, Targets=[server.target for server in servers])
        return arn

    def listener(self, actions, kind="application", **params):
        """Return the ARN and the port of a listener of a new load balancer."""
        params = {"Protocol": "HTTP", "Port": free_ports(1)[0], **params}
        made = self.elb.create_listener(
            LoadBalancerArn=self.balancer(Type=kind), DefaultActions=actions, **params
        )
        return made["Listeners"][0]["ListenerArn"], params["Port"]

    def wait(self, waiter, **params):
        self.elb.get_waiter(waiter).wait(WaiterConfig=OFTEN, **params)

    def health(self, group, server):
        found = self.elb.describe_target_health(TargetGroupArn=group, Targets=[server.target])
        return found["TargetHealthDescriptions"][0]["TargetHealth"]

    def slots(self, group):
        """Return a group's slots as the first HAProxy has them."""
        return trio.run(Haproxy(self.cluster.folder / "balancer-1").look).slots[group_of_arn(group)]

    def reload(self):
        """Return when all HAProxies have been reloaded, and so serve all that was asked for before."""
        _, port = self.listener(fixed("there"))
        until(lambda: all(ask(port, at=at) == "there" for at in self.addresses))
