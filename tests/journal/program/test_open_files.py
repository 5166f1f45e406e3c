"""Real processes with a low open-file limit, and a client that leaks connections to each of their ports."""

import resource
import socket
import ssl
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from journal import sync
from journal.client import ClientConfig
from journal.util import open_files
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.balancers import balancer_plan
from synod.local.state import free_ports
from tests.harness.sets import long
from tests.support.agent.prepared import prepared
from tests.support.urls import read_url

pytestmark = pytest.mark.slow


READY_S = 120.0
SOFT, HARD = 128, 256
FIRST_BYTES = (
    b"",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]),
    b"\x16\x03\x01",
    b"GET /livez HTTP/1.1\r\nhost: here\r\n\r\n",
)
"""Data sent on leaked connections: nothing, HTTP/2's preface, the start of TLS, one HTTP request."""


class Limited(LocalCluster):
    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        return prepared(
            f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, {SOFT, HARD})", *command
        )


@pytest.fixture
def many_files() -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (before[1], before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def leak(process: psutil.Process, leaked: ExitStack) -> None:
    """Open more connections to each loopback port of a process than it may have files."""
    listening = [each.laddr for each in process.net_connections() if each.status == psutil.CONN_LISTEN]
    ports = {address.port for address in listening if address.ip.endswith("127.0.0.1")}
    assert ports
    for port in ports:
        for number in range(HARD + 44):
            connection = leaked.enter_context(socket.create_connection(("127.0.0.1", port), READY_S))
            with suppress(ConnectionError):
                connection.sendall(FIRST_BYTES[number % len(FIRST_BYTES)])


@pytest.mark.usefixtures("many_files")
@pytest.mark.parametrize("tls", [long("off"), "local"])
def test_leaked_connections_crash_no_process_and_lock_out_no_client(tls: str, tmp_path: Path) -> None:
    cluster = Limited.create(tmp_path, 3, 1, schedulers=1, api_port=free_ports(1)[0], tls=tls)
    cluster.set_extra(*balancer_plan(tmp_path))
    try:
        cluster.start()
        cluster.start_api()
        cluster.wait_ready(READY_S)
        cluster.wait_agents(READY_S)
        wait_api(cluster, READY_S)
        processes = {name: psutil.Process(pid) for name, pid in cluster.running().items()}
        with ExitStack() as leaked:
            for name, process in processes.items():
                leak(process, leaked)
                assert process.rlimit(psutil.RLIMIT_NOFILE) == (HARD, HARD), name
            for name, process in processes.items():
                assert process.num_fds() < HARD - 16, name
            # A restarted peer can connect, and so can a new client, whose writes need new files.
            cluster.kill_node(3)
            cluster.start_node(3)
            cluster.wait_ready(READY_S)
            config = ClientConfig(timeout_s=READY_S)
            with sync.connect(cluster.endpoints, config=config, **cluster.terms) as journal:
                for number in range(50):
                    journal.put(b"k%d" % number, bytes(400_000))
            for address in [*cluster.programs().values(), *(plan.http for plan in cluster.plans())]:
                assert get(cluster, address, "/livez") == b"ok\n"
            wait_api(cluster, READY_S)
        assert cluster.running().keys() == processes.keys()
        for name in processes:
            log = cluster.log(name).read_text()
            assert "Too many open files" not in log and "Traceback" not in log, name
    finally:
        cluster.stop()


def get(cluster: LocalCluster, address: str, path: str) -> bytes:
    context = None if cluster.tls == "off" else ssl.create_default_context(cafile=cluster.trusted)
    return read_url(f"{cluster.scheme}://{address}{path}", timeout_s=READY_S, context=context)


@pytest.mark.parametrize(("files", "connections"), [(64, 32), (256, 192), (1_024, 768), (65_536, 49_152)])
def test_connection_budget_leaves_part_of_the_open_file_limit_free(files: int, connections: int) -> None:
    assert open_files.budget(files) == connections
