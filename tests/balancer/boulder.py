"""A CA that behaves like Let's Encrypt's Boulder where Debian's pebble does not. It validates nothing.

A challenge stays pending while it is validated, a second answer gets 409, and there is ARI.
"""

import json
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.json_util import decode_b64jose

VALIDATION_LOOKS = 3
FIRST_ID = "aXNzdWVy.AIA"
"""Of its first certificate: the key id "issuer", and the serial number 128."""


class Boulder:
    """It has one order at a time. ``window``: in days from now."""

    def __init__(self, stack, tls=None):
        self.orders, self.answers, self.looks, self.chain = [], 0, 0, b""
        self.window, self.refuses_replacing = (59, 61), 0
        self.retry_after_by_path = {}
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), _Handler))
        server.ca = self
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        self.directory = f"{self.url}/directory"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)

    def respond(self, path, payload):
        challenge = {
            "type": "http-01",
            "url": f"{self.url}/challenge",
            "status": "pending",
            "token": "A" * 43,
        }
        match path.split("/")[1:]:
            case ["directory"]:
                names = "newNonce", "newAccount", "newOrder", "renewalInfo"
                return 200, {name: f"{self.url}/{name}" for name in names}
            case ["newNonce" | "newAccount"]:
                return 201, {}
            case ["renewalInfo", name] if name == FIRST_ID:
                start, end = (f"{datetime.now(UTC) + timedelta(days):%FT%T}Z" for days in self.window)
                return 200, {"suggestedWindow": {"start": start, "end": end}}
            case ["newOrder"] if "replaces" in payload and self.refuses_replacing:
                return self.refuses_replacing, {"type": "urn:ietf:params:acme:error:malformed"}
            case ["newOrder"]:
                self.orders.append(payload)
                self.answers, self.looks, self.chain = 0, 0, b""
            case ["authorization"]:
                return 200, {"status": "pending", "challenges": [challenge]}
            case ["challenge"]:
                self.answers += 1
                return 200 if self.answers == 1 else 409, challenge
            case ["finalize"]:
                self.chain = self._issue(x509.load_der_x509_csr(decode_b64jose(payload["csr"])))
            case ["certificate"]:
                return 200, self.chain
            case ["order"]:
                self.looks += bool(self.answers)
            case _:
                return 404, {"type": "urn:ietf:params:acme:error:malformed"}
        return 200, {
            "status": "valid" if self.chain else "ready" if self.looks >= VALIDATION_LOOKS else "pending",
            "authorizations": [f"{self.url}/authorization"],
            **{name: f"{self.url}/{name}" for name in ("finalize", "certificate")},
        }

    def _issue(self, request):
        name, now = x509.Name.from_rfc4514_string("CN=boulder"), datetime.now(UTC)
        serial, hosts = 127 + len(self.orders), request.extensions[0].value
        return (
            x509.CertificateBuilder(name, name, request.public_key(), serial, now, now + timedelta(90))
            .add_extension(hosts, critical=False)
            .add_extension(x509.AuthorityKeyIdentifier(b"issuer", None, None), critical=False)
            .sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
            .public_bytes(serialization.Encoding.PEM)
        )


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        signed, ca = (
            json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}"),
            self.server.ca,
        )
        status, reply = ca.respond(self.path, json.loads(decode_b64jose(signed.get("payload", "")) or "{}"))
        body = reply if isinstance(reply, bytes) else json.dumps(reply).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Replay-Nonce", "AAAA")
        self.send_header("Location", f"{ca.url}/order")
        self.send_header("Link", f'<{ca.url}/authorization>;rel="up"')
        if self.path in ca.retry_after_by_path:
            self.send_header("Retry-After", ca.retry_after_by_path[self.path])
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_POST
