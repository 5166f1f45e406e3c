"""HTTP, HTTPS and TCP health checks: one probe against a server, and both runtimes making them."""

import socket
import ssl
import subprocess
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from agent.decide import health
from agent.net.probes import LOOPBACK, passes
from cluster.records import HealthCheck, HealthStatus, NetworkMode, PortMapping
from cluster.records.health_checks import Probe
from journal.security.owner_ports import mark
from tests.harness.sets import in_ci
from tests.support.agent.mesos import RUNTIMES, site

GET = Probe("HTTP", "web", "//up?a=%20")


async def probed(
    probe: Probe,
    response: bytes | None,
    tls: ssl.SSLContext | None = None,
    timeout_s: float = 30,
    *,
    trusts_owner: bool = False,
) -> tuple[bool, list[bytes]]:
    """Return whether a server with that response passes (None: it is silent), and the requests it got."""
    requests: list[bytes] = []

    async def serve(plain: trio.SocketStream) -> None:
        stream = trio.SSLStream(plain, tls, server_side=True) if tls else plain
        with suppress(trio.BrokenResourceError):
            requests.append(bytes(await stream.receive_some()))
            if response is None:
                await trio.sleep_forever()
            await stream.send_all(response)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host=LOOPBACK))
        port = listener.socket.getsockname()[1]
        with mark(port) if trusts_owner else nullcontext():
            passed = await passes(probe, ["127.0.0.2", LOOPBACK], port, timeout_s)
        nursery.cancel_scope.cancel()
    return passed, requests


async def test_no_request_goes_to_a_port_that_trusts_its_owner() -> None:
    assert await probed(GET, b"HTTP/1.0 200 OK\r\n\r\n", trusts_owner=True) == (False, [])


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (b"HTTP/1.0 200 OK\r\n\r\n", True),
        (b"HTTP/1.1 302 Found\r\nLocation: /elsewhere\r\n\r\n", True),
        (b"HTTP/1.1 399 \r\n\r\n", True),
        (b"HTTP/1.1 103 Early\r\n\r\nHTTP/1.1 204 Done\r\n\r\n", True),
        (b"HTTP/1.1 400 Bad\r\n\r\n", False),
        (b"HTTP/1.1 503 Busy\r\n\r\n", False),
        (b"SSH-2.0\r\n\r\n", False),
        (b"", False),
        pytest.param(b"HTTP/1.1 100 Go\r\n\r\n" * 5000 + b"HTTP/1.1 200 OK\r\n\r\n", False, id="too long"),
    ],
)
async def test_one_request_is_judged_by_its_status(response: bytes, expected: bool) -> None:
    passed, (request,) = await probed(GET, response)
    assert passed is expected
    assert request.startswith(b"GET //up?a=%20 HTTP/1.1\r\nHost: 127.0.0.1:")


async def test_silence_fails_a_request_and_not_a_connection() -> None:
    assert not (await probed(GET, None, timeout_s=0.05))[0]
    assert (await probed(Probe("TCP", "web"), None))[0]
    assert not await passes(Probe("TCP", "web"), [], 1, 30)


@pytest.mark.system
async def test_https_takes_any_certificate(tmp_path: Path) -> None:
    pem = str(tmp_path / "pem")
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", pem)
    await trio.run_process(
        ["openssl", "req", "-x509", *key, "-out", pem, "-subj", "/CN=other"], stderr=subprocess.DEVNULL
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pem)
    secure, fine = replace(GET, protocol="HTTPS"), b"HTTP/1.1 200 OK\r\n\r\n"
    assert (await probed(secure, fine, tls))[0]
    assert not (await probed(secure, fine))[0]
    assert not (await probed(GET, fine, tls))[0]


def test_a_probe_is_made_each_second_while_failures_do_not_count() -> None:
    check = HealthCheck(command=("TCP", "80"), interval=60, retries=1, start_period=3)
    known, times = health.first(check, 0.0), []
    while known.status is HealthStatus.UNKNOWN:
        times.append(known.next_at)
        known = health.checked(check, known, passed=False, started_at=0.0, now=known.next_at)
    assert (times, known.next_at) == ([1, 2, 3], 63)


@pytest.mark.system
@pytest.mark.parametrize(
    ("runtime", "mode", "command"),
    [
        *in_ci(1, ((runtime, NetworkMode.HOST, ("HTTP", "web", "/up")) for runtime in RUNTIMES)),
        *((runtime, NetworkMode.BRIDGE, ("TCP", "web")) for runtime in RUNTIMES),
        ("docker", NetworkMode.AWSVPC, ("HTTP", "web", "/up")),
    ],
)
async def test_a_runtime_probes_the_tasks_own_port(
    request: pytest.FixtureRequest, runtime: str, mode: NetworkMode, command: tuple[str, ...]
) -> None:
    async with site(request, runtime) as here:
        # The engine's proxy would take a connection to the host's port even when nothing is behind it.
        script = (
            "cd $MESOS_SANDBOX; mkfifo gate; touch up; busybox httpd -f -p $PORT_WEB &"
            " read go <gate; kill $!; sleep 600"
        )
        local = here.task(
            script,
            mode=mode,
            port_mappings=(PortMapping(), PortMapping(name="web")),
            health_check=HealthCheck(command=command, interval=1, retries=1, start_period=600),
        )
        assert (await here.start(local)).health is HealthStatus.UNKNOWN
        await here.until(local, lambda state: state.health is HealthStatus.HEALTHY)
        (here.sandbox(local) / "gate").write_text("go\n")
        await here.until(local, lambda state: state.health is HealthStatus.UNHEALTHY)


async def test_a_process_cannot_have_another_programs_port_probed(request: pytest.FixtureRequest) -> None:
    """In network mode awsvpc nothing is claimed, and this agent cannot give it a network."""
    with socket.create_server((LOOPBACK, 0)) as other:
        port = other.getsockname()[1]
        async with site(request, "process") as here:
            for mapping in (
                PortMapping(container_port=port, host_port=port),
                PortMapping(container_port=port),
            ):
                check = HealthCheck(command=("TCP", str(port)), interval=1, retries=1)
                local = here.task(
                    "sleep 600", mode=NetworkMode.AWSVPC, port_mappings=(mapping,), health_check=check
                )
                state = await here.start(local)
                if mapping.host_port:
                    assert f"another program holds port {port}" in str(state.reason)
                else:  # it was given another one
                    state = await here.until(local, lambda state: state.health is not HealthStatus.UNKNOWN)
                    assert state.health is HealthStatus.UNHEALTHY
