"""Many readers of the event stream: ``python -m scripts.bench.event_readers [READERS]``."""

import json
import resource
import socket
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import httpx
import psutil

from journal.util.endpoints import host_port
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports

ROUNDS = 5
REQUEST = b"GET /_synod/events HTTP/1.1\r\nhost: localhost\r\n\r\n"
CONNECTING_MAX = 100


def read_until(reader: socket.socket, mark: bytes) -> None:
    seen = b""
    while mark not in seen:
        if not (piece := reader.recv(65_536)):
            raise ConnectionError(f"a stream ended after {seen[:200]!r}")
        seen += piece


def measure(cluster: LocalCluster, endpoint: str, count: int) -> None:
    api, node = (psutil.Process(cluster.running()[name]) for name in ("api", "node-1"))
    with ExitStack() as stack, httpx.Client(trust_env=False, timeout=60) as client:
        readers: list[socket.socket] = []
        while more := min(CONNECTING_MAX, count - len(readers)):
            for _ in range(more):
                readers.append(stack.enter_context(socket.create_connection(host_port(endpoint), 60)))
                readers[-1].sendall(REQUEST)
            for reader in readers[-more:]:
                read_until(reader, b"200 OK")
        before = [sum(process.cpu_times()[:2]) for process in (api, node)]
        took = []
        for number in range(ROUNDS):
            began, mark = time.monotonic(), f"round-{number}"
            entry = {"Source": "bench", "DetailType": "bench", "Detail": json.dumps({"x" * 1_000: mark})}
            headers = {"x-amz-target": "AWSEvents.PutEvents"}
            client.post(f"http://{endpoint}", headers=headers, json={"Entries": [entry]}).raise_for_status()
            for reader in readers:
                read_until(reader, mark.encode())
            took.append(time.monotonic() - began)
        api_ms, node_ms = (
            (sum(process.cpu_times()[:2]) - was) * 1000 / ROUNDS
            for process, was in zip((api, node), before, strict=True)
        )
        print(
            f"{count} readers: the last has an event after {statistics.median(took) * 1000:.0f} ms;"
            f" processor time an event: API {api_ms:.0f} ms, node {node_ms:.0f} ms;"
            f" API memory {api.memory_info().rss >> 20} MiB"
        )


def main(count: int = 10_000) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (count + 100, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with tempfile.TemporaryDirectory() as folder:
        cluster = LocalCluster.create(Path(folder), nodes=1)
        try:
            cluster.start()
            cluster.wait_ready(60)
            cluster.start_api(*free_ports(1))
            wait_api(cluster, 60)
            assert cluster.api_endpoint
            for readers in (1, count):
                measure(cluster, cluster.api_endpoint, readers)
        finally:
            cluster.stop()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
