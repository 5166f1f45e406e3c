"""Run in a new network namespace: start the HAProxy of this directory, and print whom each port serves.

Arguments: the ports, with commas, then the source addresses. They are added to the namespace's loopback.
"""

import json
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import trio

from balancer.config import Config
from balancer.haproxy import Haproxy

REQUEST = b"GET / HTTP/1.0\r\nHost: h\r\n\r\n"


def body(connection: socket.socket, request: bytes = REQUEST) -> str:
    """Return the response's body; "" if the connection is closed without one."""
    connection.settimeout(90)
    with suppress(ConnectionError):
        connection.sendall(request)
        return connection.makefile("rb").read().partition(b"\r\n\r\n")[2].decode()
    return ""


def from_address(source: str, port: int) -> str:
    family, _, _, _, address = socket.getaddrinfo(source, port, type=socket.SOCK_STREAM)[0]
    with socket.socket(family) as connection, suppress(ConnectionResetError):
        connection.bind((address[0], 0, *address[2:]))
        connection.connect(address)
        return body(connection)
    return ""


def handed_over(port: int) -> str:
    """Send what an old worker sends after a reload."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(f"{port}.sock")
        return body(connection, b"PROXY TCP4 10.1.2.3 10.1.2.3 1 2\r\n" + REQUEST)


if __name__ == "__main__":
    ports, sources = [int(port) for port in sys.argv[1].split(",")], sys.argv[2:]
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for source in set(sources) - {"127.0.0.1", "::1"}:
        options = ["nodad"] if ":" in source else []
        subprocess.run(["ip", "address", "add", source.partition("%")[0], "dev", "lo", *options], check=True)
    haproxy = Haproxy(Path.cwd())
    try:
        trio.run(haproxy.serve, Config(*json.load(sys.stdin)))
        served = {port: {source: from_address(source, port) for source in sources} for port in ports}
        json.dump([served, handed_over(ports[0])], sys.stdout)
    finally:
        haproxy.stop()
