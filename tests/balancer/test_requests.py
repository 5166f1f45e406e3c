"""What real HAProxies match, send on and repeat, however a request is spelled."""

import http.client
import random
import re
import socket
from urllib.parse import unquote

import pytest

from cluster.records.balancing import (
    CLIENT_PORT_ATTRIBUTE,
    DROP_INVALID_ATTRIBUTE,
    FORWARDED_FOR_ATTRIBUTE,
    RESPONSE_HEADERS,
)
from tests.balancer.world import WITHIN_S, ask, fixed, forward, until
from tests.harness.sets import in_ci

pytestmark = pytest.mark.system


def send(port, target, *headers, host="h", method="GET"):
    """Return the status, the headers and the body of the response to a request that is sent as it is."""
    lines = (f"{method} {target} HTTP/1.1", *([f"Host: {host}"] if host else []), *headers, "", "")
    with socket.create_connection(("127.0.0.1", port), WITHIN_S) as connection:
        connection.sendall("\r\n".join(lines).encode())
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            return response.status, response.headers, response.read().decode()


def received(port, name, *headers):
    """Return the values of the header lines of that name, in any spelling, that reach the target."""
    body = send(port, "/headers", *headers)[2]
    return re.findall(rf"(?mi)^{name.replace('-', '[-_]')}: (.*)$", body)


def attributes(values):
    return [{"Key": key, "Value": value} for key, value in values.items()]


@pytest.fixture(scope="module")
def guarded(world):
    """The port of a listener that forbids some paths, hosts, queries and methods, and its server."""
    server = world.server("open")
    listener, port = world.listener(forward(group := world.group(server)))
    pairs = [{"Key": "debug", "Value": "on"}, {"Key": "q", "Value": "a b&c"}, {"Value": "5%25"}]
    conditions = [
        {"Field": "path-pattern", "Values": ["/admin/*", "/exact", "/%7euser//a@b", "/caf%C3%A9"]},
        {"Field": "host-header", "Values": ["admin.example", "dotted.example."]},
        {"Field": "query-string", "QueryStringConfig": {"Values": pairs}},
        {"Field": "http-request-method", "HttpRequestMethodConfig": {"Values": ["DELETE", "PURGE"]}},
    ]
    for priority, condition in enumerate(conditions, 1):
        world.elb.create_rule(
            ListenerArn=listener, Priority=priority, Conditions=[condition], Actions=fixed("", "403")
        )
    world.wait("target_in_service", TargetGroupArn=group)
    world.reload()
    return port, server


TARGETS = {
    403: r"""
        /admin/x /%61dmin/x /ad%6din/x /ad%6Din/x /a/../admin/x /../admin/x /./admin/x /a/%2e%2E/admin/x
        /a/.%2e/admin/x /admin/x/.. /admin/. //admin/x /admin//x /.//admin/x /admin%2Fx /%2fadmin/x /admin/%0A
        /admin/%00 /%61dmin/%zz /admin/% http://h/admin/x http://h//%61dmin/x HTTP://h/a/../admin/x
        /ex%61ct /exact?x /~user/a%40b /%7Euser/a@b /caf%c3%a9
        /?debug=on /?%64ebug=%6Fn /?%44EBUG=ON /?x=100%&d%65bug=on /?x=%00&debug=on /?q=a+b%26c /?q=a%20b%26c
        /?any=5%25 /?any=5% http://h/?d%65bug=on
    """,
    400: r"""
        /a/..%2Fadmin/x /a%2f..%2fadmin/x /a/..;/admin/x /a\..\admin/x /a/%2e%2e%5cadmin/x /exact#x admin/x
        http://h?/x http://other/x
    """,
    200: """
        / /admin /Admin/x /administrator/x /%2561dmin/x /exact%0A /exact%3Fx /a/..b/admin/x /100% http://h
        /?next=%2F%3Fa%3D1%26debug%3Don /?debug=on%0A /?q=100% /?x=/../admin/x /? /a%00?%00
    """,
}


def test_rules_match_a_path_or_query_in_every_spelling(guarded):
    expected = {target: status for status, targets in TARGETS.items() for target in targets.split()}
    assert {target: send(guarded[0], target)[0] for target in expected} == expected
    assert send(guarded[0], "/" * 60_000 + "admin/x")[0] == 403
    assert send(guarded[0], "/?" + "%" * 60_000 + "&d%65bug=on")[0] == 403


def test_rules_match_a_host_in_every_spelling(guarded):
    forbidden = ("ADMIN.example", "admin.example:81", "admin.example.", "admin.example.:81", "admin.example:")
    malformed = (
        "admin.example:x",
        "admin.example, h",
        "h@admin.example",
        "%61dmin.example",
        "admin.example/",
    )
    expected = {
        **dict.fromkeys((*forbidden, "dotted.example", "dotted.example."), 403),
        **dict.fromkeys((*malformed, "admin.example.."), 400),
        **dict.fromkeys(("admin.example.org", "[::1]:81", "192.0.2.1"), 200),
    }
    assert {host: send(guarded[0], "/", host=host)[0] for host in expected} == expected
    assert send(guarded[0], "http://Admin.Example./", host="Admin.Example.")[0] == 403
    assert [send(guarded[0], target, host=None)[0] for target in ("http://admin.example/", "/")] == [400, 200]


def test_rules_match_a_method_in_every_spelling(guarded):
    expected = {"GET": 200, "DELETE": 403, "PURGE": 403, "delete": 400, "Purge": 400}
    assert {method: send(guarded[0], "/", method=method)[0] for method in expected} == expected


def test_a_target_gets_the_path_as_it_was_sent_but_for_dot_segments(guarded):
    port, server = guarded
    for sent, arrives in {
        "/a//b%2Fc%7e.%2e?x=%2e/../%41+": "/a//b%2Fc%7e.%2e?x=%2e/../%41+",
        "/admin/%2e%2e/a%2Fb/./c?x=%2e": "/a%2Fb/c?x=%2e",
        "/a/b/..": "/a/",
    }.items():
        assert send(port, sent)[0] == 200
        assert server.requests[-1][0] == arrives


@pytest.mark.parametrize("count", in_ci(1, [400, 1_500]))
def test_no_random_spelling_of_a_forbidden_path_reaches_the_target(guarded, count):
    (port, server), draw = guarded, random.Random(1)
    pieces = ("/", "/", "/", "admin", "admin/", "%61dmin", ".", "..", "../", "%2e", "%2F", "a", "%", "%25")
    server.requests.clear()
    statuses = {
        send(port, "/" + "".join(draw.choices(pieces, k=draw.randint(1, 7))))[0] for _ in range(count)
    }
    assert statuses == {200, 400, 403}
    for target, _ in server.requests:
        path = re.sub("/+", "/", unquote(target))
        assert not path.startswith("/admin/") and not {".", ".."} & set(path.split("/")), target


def test_forwarded_headers_are_one_line_each_and_end_with_the_truth(guarded):
    port, name = guarded[0], "X-Forwarded-For"
    assert received(port, name) == received(port, name, f"{name}:") == ["127.0.0.1"]
    assert received(port, name, f"{name}: 203.0.113.7") == ["203.0.113.7, 127.0.0.1"]
    several = (
        f"{name}: a, b",
        f"Not-{name}: no",
        f"X: {name}: no",
        f"{name.lower()}: c",
        "X_Forwarded_For: no",
    )
    assert received(port, name, *several) == ["a, b, c, 127.0.0.1"]
    for name, true in (("X-Forwarded-Proto", "http"), ("X-Forwarded-Port", str(port))):
        forged = (f"{name}: 1", f"{name}: 2", f"{name.replace('-', '_')}: 3", f"Connection: {name}")
        assert received(port, name, *forged) == [true]


def test_attributes_choose_what_becomes_of_x_forwarded_for(world):
    arn, port = world.listener(forward(world.group(world.server("a"))))
    balancer = world.elb.describe_listeners(ListenerArns=[arn])["Listeners"][0]["LoadBalancerArn"]
    for mode, form in (("remove", ""), ("preserve", "a"), ("append", r"a, 127\.0\.0\.1:[0-9]+")):
        values = attributes({FORWARDED_FOR_ATTRIBUTE: mode, CLIENT_PORT_ATTRIBUTE: "true"})
        world.elb.modify_load_balancer_attributes(LoadBalancerArn=balancer, Attributes=values)
        world.reload()
        until(lambda: ask(port) == "a")
        assert re.fullmatch(form, "|".join(received(port, "X-Forwarded-For", "X-Forwarded-For: a")))


def test_headers_may_be_as_large_as_at_an_alb(guarded):
    port = guarded[0]
    large = [f"X-{number}: {'x' * 16_350}" for number in range(4)]
    assert send(port, "/headers", *large)[2].count("x" * 16_350) == 4
    assert len(received(port, "X-Forwarded-For", f"X-Forwarded-For: {'x' * 16_350}", *large[1:])[0]) > 16_350
    assert send(port, "/", *large, large[0])[0] in (400, 431)  # newer HAProxies say 431
    assert len(send(port, "/large")[1]["X-Large"]) == 32 * 1024


def test_a_listener_sets_response_headers_on_every_response(world):
    listener, port = world.listener(forward(world.group(world.server("a"))))
    condition = {"Field": "path-pattern", "Values": ["/own"]}
    world.elb.create_rule(ListenerArn=listener, Priority=1, Conditions=[condition], Actions=fixed("", "404"))
    value = "default-src 'self';  %[src] 100% \"$HOME\" # ".ljust(1024, "x")
    values = {**dict.fromkeys(RESPONSE_HEADERS, value), "routing.http.response.server.enabled": "false"}
    world.elb.modify_listener_attributes(ListenerArn=listener, Attributes=attributes(values))
    world.reload()
    until(lambda: ask(port) == "a")
    for path in ("/", "/large", "/own", "/a/..;/b"):
        headers = send(port, path)[1]
        assert headers.get_all("Strict-Transport-Security") == headers.get_all("X-Frame-Options") == [value]
        assert "Server" not in headers


def test_a_request_that_crashes_a_target_reaches_no_other(world):
    servers = [world.server(name) for name in "abcd"]
    _, port = world.listener(forward(group := world.group(*servers)))
    world.wait("target_in_service", TargetGroupArn=group)
    assert ask(port, "/crash", method="GET") == 502
    assert sum(target == "/crash" for server in servers for target, _ in server.requests) == 1
    for server in servers[1:]:
        server.close()
    assert {ask(port) for _ in range(8)} == {"a"}, "connections are retried past several dead targets"


def test_health_checks_name_the_target_and_themselves(world):
    often = {"HealthCheckIntervalSeconds": 5, "HealthCheckTimeoutSeconds": 4}
    checked = {"127.0.0.1": world.server("b"), "[::1]": world.server("c", "::1")}
    at_other_port = {"HealthCheckPort": str(checked["127.0.0.1"].target["Port"])}
    world.listener(forward(world.group(world.server("a"), **at_other_port, **often)))
    world.listener(forward(world.group(checked["[::1]"], **often)))
    for host, server in checked.items():
        # HAProxy writes header names in lower case, and the balancer's own check does not.
        until(lambda to=server: {"host", "Host"} <= {name for _, headers in to.requests for name in headers})
        sent = {(headers["Host"], headers["User-Agent"]) for _, headers in server.requests}
        assert sent == {(f"{host}:{server.target['Port']}", "ELB-HealthChecker/2.0")}


def test_headers_with_invalid_names_are_dropped_on_request(world):
    listener, port = world.listener(forward(group := world.group(world.server("a"))))
    world.wait("target_in_service", TargetGroupArn=group)
    assert until(lambda: received(port, "X-Odd", "X_Odd: 1", "X-Odd: 2")) == ["1", "2"]
    (described,) = world.elb.describe_listeners(ListenerArns=[listener])["Listeners"]
    world.elb.modify_load_balancer_attributes(
        LoadBalancerArn=described["LoadBalancerArn"], Attributes=attributes({DROP_INVALID_ATTRIBUTE: "true"})
    )
    until(lambda: received(port, "X-Odd", "X_Odd: 1", "X-Odd: 2") == ["2"])
