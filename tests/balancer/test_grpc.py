"""gRPC and HTTP/2 through real HAProxies, with grpcio at both ends."""

import queue
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc
import pytest
from grpc_health.v1.health_pb2 import HealthCheckResponse  # type: ignore[import-untyped]
from hpack import Encoder

from balancer.checks import GRPC_HEALTH_METHOD, MALFORMED, Http2Response
from cluster.records import TargetGroup
from journal.rpc.http2 import frames
from synod.local.state import free_ports
from tests.balancer import grpc_target
from tests.balancer.world import WITHIN_S, ask, certificate, fixed, forward, until
from tests.chaos.invariants import steady
from tests.harness.sets import in_ci

pytestmark = pytest.mark.system


OFTEN = {"HealthCheckIntervalSeconds": 5, "HealthCheckTimeoutSeconds": 4, "HealthyThresholdCount": 2}


@pytest.fixture(scope="module")
def pem(world):
    text = certificate("grpc.example")
    world.secrets.create_secret(Name="grpc", SecretString=text)
    return text


def server(world, name, pem=""):
    return world.stack.enter_context(closing(grpc_target.GrpcServer(name, pem=pem)))


def channel_to(port, pem=""):
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    if not pem:
        return grpc.insecure_channel(f"127.0.0.1:{port}", options)
    trusted = grpc.ssl_channel_credentials(pem[pem.index("-----BEGIN CERT") :].encode())
    options.append(("grpc.ssl_target_name_override", "grpc.example"))
    return grpc.secure_channel(f"127.0.0.1:{port}", trusted, options)


def call(channel, method="Name"):
    return channel.unary_unary(f"/t.T/{method}")(b"", timeout=WITHIN_S).decode()


def secure_listener(world, group, protocol="HTTPS", **params):
    kind = "network" if protocol == "TLS" else "application"
    certificates = [{"CertificateArn": "grpc"}]
    _, port = world.listener(forward(group), kind, Protocol=protocol, Certificates=certificates, **params)
    world.wait("target_in_service", TargetGroupArn=group)
    world.reload()
    return port


def test_calls_are_balanced_and_streams_outlive_a_reload(world, pem):
    a, b = server(world, "a"), server(world, "b")
    port = secure_listener(world, world.group(a, b, ProtocolVersion="GRPC"))
    with channel_to(port, pem) as channel:
        assert {call(channel) for _ in range(6)} == {"a", "b"}, "one connection reaches both"
        a.status = b.status = grpc.StatusCode.NOT_FOUND
        with pytest.raises(grpc.RpcError) as failed:
            call(channel, "Status")
        assert failed.value.code() is grpc.StatusCode.NOT_FOUND
        messages = queue.SimpleQueue()
        replies = channel.stream_stream("/t.T/Echo")(iter(messages.get, None), timeout=WITHIN_S)
        try:
            for message in (b"first", b"x" * 1_000_000, b"last"):
                messages.put(message)
                assert next(replies) == message
                world.reload()
                assert call(channel) in ("a", "b")
        finally:
            messages.put(None)
        assert list(replies) == [] and replies.code() is grpc.StatusCode.OK


def test_no_call_fails_while_haproxy_is_reloaded(world, pem):
    port = secure_listener(world, world.group(server(world, "a"), ProtocolVersion="GRPC"))
    with channel_to(port, pem) as channel, ThreadPoolExecutor() as pool:
        reloads = pool.submit(lambda: [world.reload() for _ in range(4)])
        while not reloads.done():
            calls = [channel.unary_unary("/t.T/Name").future(b"", timeout=WITHIN_S) for _ in range(20)]
            assert {each.result() for each in calls} == {b"a"}
        reloads.result()


@pytest.mark.parametrize(
    ("listener", "group"),
    [
        ({"protocol": "HTTPS"}, {"Protocol": "HTTPS", "ProtocolVersion": "GRPC"}),
        (
            {"protocol": "HTTPS"},
            {"Protocol": "HTTP", "ProtocolVersion": "HTTP2", "HealthCheckProtocol": "TCP"},
        ),
        ({"protocol": "TLS", "AlpnPolicy": ["HTTP2Preferred"]}, {"Protocol": "TCP"}),
        ({"protocol": "TLS", "AlpnPolicy": ["HTTP2Only"]}, {"Protocol": "TLS"}),
    ],
)
def test_tls_ends_at_the_balancer_and_may_begin_again(world, pem, listener, group):
    target = server(world, "a", pem if group["Protocol"] in ("HTTPS", "TLS") else "")
    with channel_to(secure_listener(world, world.group(target, **group), **listener), pem) as channel:
        assert call(channel) == "a"


def test_a_target_whose_grpc_check_fails_gets_no_calls_until_it_recovers(world):
    a, by_status, by_health = (server(world, name) for name in "abc")
    checked = {"ProtocolVersion": "GRPC", "Matcher": {"GrpcCode": "0,3-5"}, **OFTEN}
    statuses = world.group(a, by_status, HealthCheckPath="/t.T/Status", **checked)
    healths = world.group(by_health, HealthCheckPath=GRPC_HEALTH_METHOD, **checked)
    (_, port), _ = world.listener(forward(statuses)), world.listener(forward(healths))
    for group in (statuses, healths):
        world.wait("target_in_service", TargetGroupArn=group)
    a.status, by_status.status = grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNAVAILABLE
    by_health.health.set("", HealthCheckResponse.NOT_SERVING)
    for group, target, code in ((statuses, by_status, "14"), (healths, by_health, "NOT_SERVING")):
        until(lambda group=group, target=target: world.health(group, target)["State"] == "unhealthy")
        assert world.health(group, target)["Description"].endswith(f"these codes: [{code}]")
    world.reload()
    with channel_to(port) as channel:
        assert {call(channel) for _ in range(6)} == {"a"}
        by_status.status = grpc.StatusCode.OK
        until(lambda: call(channel) == "b")


@pytest.mark.parametrize("protocol", in_ci(1, ["HTTPS", "HTTP"]))
def test_an_http2_group_passes_the_checks_of_both_the_balancer_and_haproxy(world, pem, protocol):
    """Its target is another listener."""
    secured = {"Certificates": [{"CertificateArn": "grpc"}]} if protocol == "HTTPS" else {}
    _, inner = world.listener(fixed("inner"), Protocol=protocol, **secured)
    group = world.group(Protocol=protocol, Port=inner, ProtocolVersion="HTTP2", **OFTEN)
    world.elb.register_targets(TargetGroupArn=group, Targets=[{"Id": "127.0.0.1"}])
    _, port = world.listener(forward(group))
    world.wait("target_in_service", TargetGroupArn=group)
    assert ask(port) == "inner"
    until(lambda: world.slots(group)[0].check == "L7OK/200")


def test_an_exposed_grpc_service_is_updated_and_no_call_fails(world, pem):
    ecs, (port, tcp) = world.ecs, free_ports(2)

    def define(version):
        container = {"name": "main", "image": "none", "memory": 128, "portMappings": [{"containerPort": 80}]}
        command = [sys.executable, grpc_target.__file__, version]
        ecs.register_task_definition(family="rpc", containerDefinitions=[{**container, "command": command}])
        return "rpc"

    ecs.create_service(serviceName="rpc", taskDefinition=define("1"), desiredCount=1)
    exposing = ("expose", "rpc", "--grpc", "--certificate", "grpc", "--wait", "--port")
    world.synod(*exposing, port, "--health-path", GRPC_HEALTH_METHOD)
    world.synod(*exposing, tcp, "--tcp", "--drain", 0)
    with channel_to(tcp, pem) as channel:
        assert call(channel) == "1"
    with channel_to(port, pem) as channel:
        ecs.update_service(service="rpc", taskDefinition=define("2"))

        def is_updated():
            names = {call(channel) for _ in range(20)}
            return names == {"2"} and steady(ecs.describe_services(services=["rpc"])["services"][0])

        until(is_updated)
    ecs.update_service(service="rpc", desiredCount=0)


def test_a_check_reads_a_response_in_any_pieces_and_survives_any_damage():
    group, encoder, draw = (
        TargetGroup(name="g", id="0", protocol_version="GRPC", matcher="0"),
        Encoder(),
        random.Random(1),
    )
    head, trailers = encoder.encode([(":status", "200")]), encoder.encode([("grpc-status", "7")])
    whole = b"".join(
        (
            frames.settings({}),
            frames.frame(frames.HEADERS, frames.END_HEADERS | frames.PADDED, 1, b"\x02" + head + b"\0\0"),
            frames.frame(frames.DATA, 0, 1, bytes(5)),
            frames.frame(frames.HEADERS, frames.END_STREAM, 1, trailers[:3]),
            frames.frame(frames.CONTINUATION, frames.END_HEADERS, 1, trailers[3:]),
        )
    )
    response, verdicts = Http2Response(), []
    for byte in whole:
        response.feed(bytes([byte]))
        verdicts.append(response.verdict(group))
    assert verdicts == [None] * (len(whole) - 1) + ["L7STS/7"]
    seen = set()
    for _ in range(5_000):
        damaged, response = bytearray(whole), Http2Response()
        for _ in range(draw.randint(1, 3)):
            damaged[draw.randrange(len(whole))] = draw.randrange(256)
        response.feed(bytes(damaged))
        seen.add(response.verdict(group))
    assert {None, MALFORMED, "L7STS/7"} <= seen
