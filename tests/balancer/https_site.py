"""A service behind real balancers, and a real CA for its hosts."""

import http.client
import http.server
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import pytest

from synod.local.state import free_ports
from tests.balancer.pebble import Pebble
from tests.balancer.world import ask, ask_on

BALANCERS = ("127.0.0.1", "127.0.0.2")
SERVER = (sys.executable, "-Sc", """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.send_header("Content-Length", "2"); self.end_headers()
        self.wfile.write(b"ok")
    do_POST = do_GET
http.server.ThreadingHTTPServer(("", int(os.environ["SYNOD_PORT_80"])), Handler).serve_forever()
""")  # fmt: skip


class Site:
    def __init__(self, world, folder):
        self.world, (self.http, self.https) = world, free_ports(2)
        self.ca = Pebble(world.stack, folder, self.http)
        self.trust = self.ca.trust()
        world.synod("lb", "acme", *self.ca.options, "--http-port", self.http, "--contact", "ops@shop.example")
        container = {"name": "main", "image": "-", "memory": 64, "portMappings": [{"containerPort": 80}]}
        world.ecs.register_task_definition(
            family="web", containerDefinitions=[{**container, "command": SERVER}]
        )
        world.ecs.create_service(serviceName="web", taskDefinition="web", desiredCount=0)
        world.synod("expose", "web", "--port", self.http, "--host", "shop.example", "--drain", 0)
        world.ecs.update_service(service="web", desiredCount=1)

    def expose(self, host, *more, code=0):
        return self.world.synod(
            "expose", "web", "--port", self.https, "--host", host, "--https", *more, code=code
        )

    @contextmanager
    def connection(self, host, at=BALANCERS[0], port=None, trust=None):
        with closing(http.client.HTTPConnection(host)) as connection:
            with socket.create_connection((at, port or self.https)) as plain:
                connection.sock = (trust or self.trust).wrap_socket(plain, server_hostname=host)
            yield connection

    def ask(self, host, **options):
        with self.connection(host, **options) as connection:
            return ask_on(connection)

    def browse(self, host, at, then_at):
        """Ask as a client does that follows a redirect, to another balancer."""
        with closing(http.client.HTTPConnection(at, self.http)) as connection:
            connection.request("GET", "/", headers={"Host": host})
            response = connection.getresponse()
            if response.status != 308:
                return response.read().decode()
            return self.ask(host, at=then_at, port=urlsplit(response.getheader("Location")).port)

    def is_redirected(self, host):
        return all(ask(self.http, at=at, Host=host) == 308 for at in BALANCERS)

    def routes(self, host):
        return [
            route["port"] for route in self.world.synod("lb", "list")["routes"] if route["requests"] == host
        ]

    def alarm(self, host):
        """Return the reason of a host's alarm; "" unless it is raised."""
        raised = {
            row["name"]: row for row in self.world.synod("alarm", "list")["alarms"] if row["state"] == "ALARM"
        }
        return raised.get(f"synod:certificate/{host}", {}).get("reason", "")


@pytest.fixture(scope="module")
def site(world, tmp_path_factory):
    return Site(world, tmp_path_factory.mktemp("ca"))


@contextmanager
def constantly(request):
    """Fail unless every request gets "ok" while the block runs."""
    done = threading.Event()

    def load():
        answers = {request()}
        while not done.wait(0.025):
            answers.add(request())
        return answers | {request()}

    with ThreadPoolExecutor() as pool:
        answers = pool.submit(load)
        try:
            yield
        finally:
            done.set()
        assert answers.result() == {"ok"}
