"""What the tests of real balancers share: servers to be targets, and short ways through the API."""

from __future__ import annotations

import http.client
import http.server
import itertools
import json
import subprocess
import threading
import time
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import BotoCoreError
from click.testing import CliRunner

from synod.cli.app import app
from synod.local import LocalCluster
from synod.local.state import free_ports

WITHIN_S = 90.0
OFTEN = {"Delay": 0.1, "MaxAttempts": 900}
_numbers = itertools.count()


def until(holds):
    deadline = time.monotonic() + WITHIN_S
    while True:
        with suppress(OSError, BotoCoreError):
            if found := holds():
                return found
        assert time.monotonic() < deadline, "it does not come to that"
        time.sleep(0.1)


class Server(http.server.ThreadingHTTPServer):
    """Says its name; ``/slow`` takes until ``gate`` opens, ``/headers`` says those of the request."""

    def __init__(self, name):
        self.name, self.gate, self.waits, self.status = name, threading.Event(), threading.Event(), 200
        super().__init__(("127.0.0.1", 0), _Answer)
        self.target = {"Id": "127.0.0.1", "Port": self.server_address[1]}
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
        if self.path == "/slow":
            self.server.waits.set()
            self.server.gate.wait(2 * WITHIN_S)
        body = (str(self.headers) if self.path == "/headers" else self.server.name).encode()
        self.send_response(self.server.status)
        self.send_header("Content-Length", str(len(body)))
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


def certificate(host):
    words = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN={host}"
    return subprocess.run(["openssl", *words.split()], capture_output=True, text=True, check=True).stdout


@dataclass
class World:
    cluster: LocalCluster
    ecs: Any
    elb: Any
    secrets: Any
    stack: ExitStack

    def synod(self, *words, code=0):
        done = CliRunner().invoke(app, [*map(str, words), "--dir", str(self.cluster.folder), "--json"])
        assert getattr(done.exception, "code", done.exit_code) == code, (done.output, done.exception)
        return str(done.exception) if code else json.loads(done.stdout)

    def server(self, name):
        return self.stack.enter_context(closing(Server(name)))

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

    def reload(self):
        """Return when both HAProxies have been reloaded, and so serve all that was asked for before."""
        _, port = self.listener(fixed("there"))
        until(lambda: ask(port) == ask(port, at="127.0.0.2") == "there")
