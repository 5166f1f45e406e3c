"""Tries every listening socket and every file of a machine as another user, and from another machine.

Nothing here knows Synod's ports. They are read from ``/proc``, and one that does not clearly refuse counts as
open, so a port that is added later fails the tests until it is closed.
"""

import errno
import re
import socket
import ssl
import struct
import sys
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from functools import cache
from http.client import HTTPConnection, HTTPException
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

import h2.connection
import h2.events
import h2.exceptions

from journal.rpc import methods
from tests.support.other_user import NOBODY, socket_of
from tests.synod.machine.namespaces import Host

ROOT = Path(__file__).parents[3]
AS_NOBODY = f"setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups"
TIMEOUT_S = 60
PUBLIC_PAGES = re.compile(r"/(|livez|readyz|health|ping|v1/ping|redirect|console/?)")
"""Probes, and the console's empty frame."""
REFUSED = {401, 403}
AWS_CALL = {
    "x-amz-target": "AmazonEC2ContainerServiceV20141113.ListClusters",
    "content-type": "application/x-amz-json-1.1",
}
DNS_QUERY = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + b"\x05synod\x00" + struct.pack("!2H", 255, 1)
_LISTEN, _UNCONNECTED, _ACCEPTS = "0A", "07", "00010000"


class Port(NamedTuple):
    protocol: str
    host: str
    number: int


def ports_of(host: Host) -> set[Port]:
    """Return the TCP and UDP sockets that listen on a machine."""
    ports = set()
    for table in "tcp", "tcp6", "udp", "udp6":
        for line in host.ok(f"cat /proc/net/{table}").out.splitlines()[1:]:
            _, local, _, state = line.split()[:4]
            if state == (_LISTEN if "tcp" in table else _UNCONNECTED):
                words, number = local.split(":")
                packed = b"".join(
                    int(word, 16).to_bytes(4, sys.byteorder) for word in re.findall(".{8}", words)
                )
                ports.add(Port(table[:3], str(ip_address(packed)), int(number, 16)))
    return ports


def open_ports(host: Host, neighbour: Host, exposed: Collection[int] = ()) -> list[str]:
    """Describe each way in which a port serves a stranger. ``exposed``: the ports of tasks and routes."""
    faults = []
    tunnels = host.run("wg show all listen-port").out.split()[1::2]  # silent towards all but its peers
    exposed = {*exposed, *map(int, tunnels)}
    ports = sorted(port for port in ports_of(host) if port.number not in exposed)
    assert ports
    for port in ports:
        local = port._replace(host="127.0.0.1") if ip_address(port.host).is_unspecified else port
        with host.network():
            faults += [f"{port} to another user: {fault}" for fault in _try(local, NOBODY, is_local=True)]
        with neighbour.network():
            remote = port._replace(host=host.address)
            faults += [f"{port} to another machine: {fault}" for fault in _try(remote, 0, is_local=False)]
    return faults


def open_files(host: Host, *roots: str) -> list[str]:
    """Return the files that another user can read or write, by name if need be, and the directories and
    Unix sockets in which it can write."""
    listeners = [line.split() for line in host.ok("cat /proc/net/unix").out.splitlines()]
    names = [fields[7] for fields in listeners if len(fields) > 7 and fields[3] == _ACCEPTS]
    paths = host.run(f"find -H {' '.join(roots)} -mindepth 1 ! -type l").out.splitlines()
    assert paths
    paths += [name for name in names if name.startswith("/") and not name.startswith("/proc/")]
    script = 'while read -r f; do if [ -w "$f" ] || [ -f "$f" -a -r "$f" ]; then echo "$f"; fi; done'
    opened = host.ok(f"cd / && {AS_NOBODY} sh -c '{script}'", "\n".join(paths) + "\n").out.splitlines()
    return opened + [name for name in names if name.startswith("@")]  # these have no permissions


def _try(port: Port, uid: int, *, is_local: bool) -> Iterator[str]:
    try:
        is_dns = _resolves(port, uid)
    except OSError as error:
        if error.errno in (errno.ECONNREFUSED, errno.ENETUNREACH):  # such as at a bridge that is yet to come
            return
        raise
    if is_dns:  # like the machine's own resolver, it serves tasks of any user
        yield from () if is_local else ["it answers DNS queries"]
    elif port.protocol == "udp":
        yield "it is an unknown UDP service"
    else:
        verdicts = [_try_http(port, uid, is_tls) for is_tls in (False, True)]
        verdicts += [_try_grpc(port, uid, is_tls) for is_tls in (False, True)]
        if verdicts == [None] * len(verdicts):
            yield "it speaks an unknown protocol"
        yield from filter(None, verdicts)


def _connect(port: Port, uid: int, alpn: str = "") -> socket.socket:
    family = socket.AF_INET6 if ":" in port.host else socket.AF_INET
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    with socket_of(uid, family, kind) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect((port.host, port.number))
        if not alpn:
            return connection.dup()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols([alpn])
        return context.wrap_socket(connection)


def _resolves(port: Port, uid: int) -> bool:
    """Return whether a port responds to a DNS query. Raises ``OSError``."""
    prefix = struct.pack("!H", len(DNS_QUERY)) if port.protocol == "tcp" else b""
    with _connect(port, uid) as connection, suppress(ConnectionResetError, TimeoutError):
        connection.sendall(prefix + DNS_QUERY + b"\r\n" * 16 * bool(prefix))  # the rest ends an HTTP request
        return b"\x05synod\x00" in connection.recv(512)
    return False


def _try_http(port: Port, uid: int, is_tls: bool) -> str | None:
    """Return what a port serves by HTTP/1.1; "" if it refuses, None if it does not speak that."""

    def status(path: str, body: bytes | None = None) -> int:
        connection.sock = connection.sock or _connect(port, uid, "http/1.1" if is_tls else "")
        connection.request("POST" if body else "GET", path, body, AWS_CALL if body else {})
        with connection.getresponse() as response:
            text = response.read()
            if re.fullmatch(
                rb'{"version": ?"[.\d]+"}\s*', text
            ):  # Mesos' constant, which frameworks need first
                return 404
            is_refusal = re.search(rb"HTTPS only|MissingAuthentication", text)
            return 403 if is_refusal else response.status

    with closing(HTTPConnection("localhost")) as connection:
        try:
            statuses = {"/made-up": status("/made-up"), "POST /": status("/", b"{}")}
        except OSError, HTTPException:
            return None
        if not {*statuses.values()} <= REFUSED:  # it looks at the path first, so each must refuse
            statuses |= {path: status(path) for path in _paths() if not PUBLIC_PAGES.fullmatch(path)}
    if served := [request for request, code in statuses.items() if code < 400]:
        return f"it serves {served}"
    return "" if REFUSED & {*statuses.values()} else "it refuses nothing"


def _try_grpc(port: Port, uid: int, is_tls: bool) -> str | None:
    """As ``_try_http``, for the journal's API and etcd's."""
    try:
        for path in methods.STATUS.path, "/etcdserverpb.KV/Range":
            with _connect(port, uid, "h2" if is_tls else "") as connection:
                if (status := _grpc_status(connection, path)) not in (b"7", b"16"):
                    return f"{path} has status {status!r}"
    except OSError, h2.exceptions.H2Error:
        return None
    return ""


def _grpc_status(connection: socket.socket, path: str) -> bytes:
    client = h2.connection.H2Connection()
    client.initiate_connection()
    head = {":method": "POST", ":scheme": "http", ":authority": "node", ":path": path}
    client.send_headers(1, [*head.items(), ("content-type", "application/grpc"), ("te", "trailers")])
    request = b"\x0a\x01k" if "Range" in path else b""
    client.send_data(1, struct.pack("!xI", len(request)) + request, end_stream=True)
    while True:
        connection.sendall(client.data_to_send())
        if not (data := connection.recv(65_536)) or data.startswith(b"HTTP/"):
            raise ConnectionError
        for event in client.receive_data(data):
            if status := dict(getattr(event, "headers", ())).get(b"grpc-status"):
                return bytes(status)


@cache
def _paths() -> list[str]:
    """Return all that looks like the path of a URL in the source of the servers."""
    files = (
        file
        for package in ("agent", "balancer", "cluster", "journal", "synod/api", "synod/commands")
        for file in ROOT.glob(f"{package}/**/*.py")
    )
    texts = (text for file in files for text in re.findall(r'"(/[\w/.-]+|v\d/[\w/.-]+)"', file.read_text()))
    return sorted({"/" + text.removeprefix("/") for text in texts})
