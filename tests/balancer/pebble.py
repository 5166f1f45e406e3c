"""Let's Encrypt's test CA, with a DNS server in which every name is 127.0.0.1."""

import json
import os
import socket
import ssl
import subprocess
from contextlib import ExitStack, closing

import httpx

from synod.local.state import free_ports
from tests.support.waiting import until


class Pebble:
    """``http_port``: where it sends its challenges. ``host``: its own address."""

    def __init__(self, stack: ExitStack, folder, http_port, lifetime_s=90 * 86_400, host="127.0.0.1"):
        self._stack, self._log = stack, folder / "pebble.out"
        self.root, self.key = folder / "root.pem", folder / "key.pem"
        port, self._management, dns, self._dns_management = free_ports(4)
        self.directory = f"https://{host}:{port}/dir"
        words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble"
        files = ("-addext", f"subjectAltName=IP:127.0.0.1,IP:{host}", "-keyout", self.key, "-out", self.root)
        subprocess.run(["openssl", *words.split(), *files], capture_output=True, check=True)
        config = {
            "listenAddress": f"{host}:{port}",
            "managementListenAddress": f"127.0.0.1:{self._management}",
            "certificate": str(self.root),
            "privateKey": str(self.key),
            "httpPort": http_port,
            "certificateValidityPeriod": lifetime_s,
        }
        (folder / "pebble.json").write_text(json.dumps({"pebble": config}))
        self._start(
            *("pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="),
            *(f"-dns01=127.0.0.1:{dns}", f"-management=127.0.0.1:{self._dns_management}"),
        )
        self._start("pebble", "-config", folder / "pebble.json", "-dnsserver", f"127.0.0.1:{dns}")
        for opened in (port, self._management, dns, self._dns_management):
            address = (host if opened == port else "127.0.0.1", opened)
            until(lambda at=address: socket.create_connection(at).close() is None, ignoring=(OSError,))

    def _start(self, *words):
        steady = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
        with self._log.open("a") as log:
            process = subprocess.Popen(words, stdout=log, stderr=log, env=os.environ | steady)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    @property
    def options(self):
        return "--directory", self.directory, "--root", self.root

    def count(self, text):
        return self._log.read_text().count(text)

    @property
    def orders(self):
        return self.count("Added order")

    def dns(self, action, **body):
        with httpx.Client(trust_env=False) as client:
            client.post(f"http://127.0.0.1:{self._dns_management}/{action}", json=body).raise_for_status()

    def trust(self):
        """Return a context that trusts what it issues."""
        with closing(
            httpx.Client(verify=ssl.create_default_context(cafile=self.root), trust_env=False)
        ) as client:
            issuer = client.get(f"https://127.0.0.1:{self._management}/roots/0").text
        return ssl.create_default_context(cadata=issuer)
