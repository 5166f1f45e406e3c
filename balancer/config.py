"""Renders the desired state as HAProxy configuration. PURE.

Paths are relative to the balancer's folder, where HAProxy runs: the path of a socket has to be short.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from balancer.clients import alias_file, listener_file
from balancer.headers import forwarded_for, forwarded_to, host_and_port, response_headers
from balancer.https import challenge_answers
from balancer.matching import quoted
from balancer.routing import BACKEND, routes
from balancer.slots import Slot
from balancer.wanted import AliasPort, Wanted, is_tcp
from cluster.records import Balancer, Listener, TargetGroup
from cluster.records.balancing import (
    ALPN_POLICIES,
    APP_COOKIE_ATTRIBUTE,
    CHECK_USER_AGENT,
    COOKIE_NAME,
    DENY_IPV6_ATTRIBUTE,
    DROP_INVALID_ATTRIBUTE,
    TCP_PROTOCOLS,
    TLS_13_ONLY,
    TLS_PROTOCOLS,
    number_in,
)

FRONTEND = "port-"
"""Before the number of a listener's port."""
LIST_SUFFIX, MAP_SUFFIX = ".crt-list", ".gateways"
ALIAS_IDLE_S = 3600
UNKNOWN_CLIENT_S = 3
"""An alias judges a client again after this long: a new task connects before its address is published."""
SILENCE_S_MIN = 5
"""The kernel gives up on an HTTP target that takes no data for a third of the idle timeout, or this long.
TCP targets get only keepalives: they may stop reading for as long as they like."""

PRIVATE_NETWORKS = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 127.0.0.0/8 169.254.0.0/16 fc00::/7 fe80::/10 ::1"
"""Private, loopback and link-local: the clients of an internal load balancer."""

FILES_MAX = 65_536
HEADER_BYTES_MAX = 68 * 1024
"""Of a request or a response: an ALB's 64 K, and what HAProxy needs to index them."""
HEADERS_MAX = 500
ADDED_HEADER_BYTES_MAX = 12 * 1024
"""Kept free in each buffer for the headers that a listener sets."""

RING = "latencies"
RING_BYTES = 128 * 1024
LOG_FORMAT = "%b %Tr %rt"
"""A line a response: its backend, the milliseconds until the target's headers, and a number of its own. The
ring keeps the newest, so reading it costs the same at any rate of requests."""

NO_AUTHORITIES = """\
.if feature(OPENSSL)
    # Nothing uses HAProxy's own HTTP client. Loading the system's authorities for it is most of a reload.
    httpclient.ssl.verify none
.endif
"""

_HEAD = f"""\
    stats socket unix@admin.sock mode 600 level admin
    server-state-file servers
    fd-hard-limit {FILES_MAX}
    tune.bufsize {HEADER_BYTES_MAX + ADDED_HEADER_BYTES_MAX}
    tune.maxrewrite {ADDED_HEADER_BYTES_MAX}
    tune.http.maxhdr {HEADERS_MAX}
    expose-experimental-directives
{NO_AUTHORITIES}
ring {RING}
    format raw
    size {RING_BYTES}

defaults
    timeout connect 2s
    timeout http-request 30s
    retries 5
    retry-on conn-failure
    option redispatch 1
    option srvtcpka
    srvtcpka-idle 5s
    srvtcpka-intvl 5s
    srvtcpka-cnt 3
"""
"""Only connections are retried. HAProxy has one count for all kinds of retries, so a request that crashes its
target would be repeated until it has crashed six."""


class Config(NamedTuple):
    text: str
    structure: str
    """A digest of all that takes a reload to change. HAProxy tells that of the one it runs."""
    files: Mapping[str, str]
    """The files that it names, with their contents."""


def config_of(wanted: Wanted, slots: Mapping[str, Sequence[Slot]], bind: str) -> Config:
    """Return the whole file. ``slots``: of each group; ``bind``: the address to listen at."""
    sections: dict[str, Iterator[str]] = {}
    idle_s = dict.fromkeys(wanted.groups, 0)
    for listener in wanted.listeners:
        sections[f"frontend {FRONTEND}{listener.port}"] = _frontend(listener, wanted, bind)
        if not is_tcp(listener):
            sections[f"backend next-{listener.port}"] = _successor(listener, wanted, "")
            sections[f"backend next-grpc-{listener.port}"] = _successor(listener, wanted, " proto h2")
        for name in listener.groups & idle_s.keys():
            idle_s[name] = max(idle_s[name], wanted.idle_s(listener))
    for alias in wanted.aliases:
        sections[f"frontend alias-{alias.addresses[0]}-{alias.port}"] = _alias(alias)
        idle_s[alias.group] = ALIAS_IDLE_S
    gateways = _gateway_map(wanted.gateways)
    only_http2 = {
        name for each in wanted.listeners if each.alpn_policy == "HTTP2Only" for name in each.groups
    }
    for name, group in wanted.groups.items():
        is_http2 = group.uses_http2 or (group.protocol == "TLS" and name in only_http2)
        backend = _backend(group, slots[name], idle_s[name] or 60, is_http2, gateways)
        sections[f"backend {BACKEND}{name}"] = backend
    text = _HEAD + "".join("\n" + "\n    ".join((title, *lines)) + "\n" for title, lines in sections.items())
    # Other gateways take a reload: a slot that is only given another address keeps reusing its connections.
    text += "".join(f"\n# {file}\n" for file in gateways)
    fixed = re.sub(r"(?m)^(    server s\d+) .*$", r"\1", text)
    structure = hashlib.sha256(fixed.encode()).hexdigest()[:32]
    lists = dict(_certificate_list(name, hosts) for (_, name), hosts in wanted.narrowed.items())
    return Config(f"global\n    description {structure}\n{text}", structure, lists | gateways)


def _gateway_map(gateways: Mapping[str, str]) -> dict[str, str]:
    """Return the file that maps gateways to their machines' addresses, with its content; or nothing."""
    content = "".join(f"{gateway} {address}\n" for address, gateway in sorted(gateways.items()))
    return {hashlib.sha256(content.encode()).hexdigest()[:32] + MAP_SUFFIX: content} if content else {}


def certificate_file(name: str) -> str:
    """Return the file of the certificate that listeners call ``name``."""
    return f"certificates/{hashlib.sha256(name.encode()).hexdigest()[:32]}.pem"


def _certificate_list(name: str, hosts: Sequence[str]) -> tuple[str, str]:
    """Return the file and content that serve a certificate only for these hosts, or as a port's default."""
    content = "".join(f"{certificate_file(name)} {host}\n" for host in hosts or ["!*"])
    return hashlib.sha256(content.encode()).hexdigest()[:32] + LIST_SUFFIX, content


def _certificate_option(name: str, hosts: Sequence[str] | None) -> str:
    return (
        f" crt {certificate_file(name)}"
        if hosts is None
        else f" crt-list {_certificate_list(name, hosts)[0]}"
    )


def _frontend(listener: Listener, wanted: Wanted, bind: str) -> Iterator[str]:
    options = ""
    if listener.protocol in TLS_PROTOCOLS:
        options += f" ssl ssl-min-ver {'TLSv1.3' if TLS_13_ONLY in listener.ssl_policy else 'TLSv1.2'}"
        for name in listener.certificates:
            options += _certificate_option(name, wanted.narrowed.get((listener.port, name)))
        protocols = ALPN_POLICIES.get(listener.alpn_policy) if is_tcp(listener) else "h2,http/1.1"
        options += f" alpn {protocols}" if protocols else ""
    if bind == "::":  # two sockets: one for both would tell targets of clients as ::ffff:192.0.2.1
        yield f"bind 0.0.0.0:{listener.port}{options}"
        options += " v6only"
    yield f"bind {bind}:{listener.port}{options}"
    yield f"timeout client {wanted.idle_s(listener)}s"
    yield f"mode {'tcp' if is_tcp(listener) else 'http'}"
    balancer = wanted.balancer_of(listener)
    yield from _admission(balancer)
    if listener.port in wanted.clients:
        is_admitted = f"{{ src -n -f {listener_file(listener)} }}"
        yield f"tcp-request connection reject if {{ src 0.0.0.0/0 ::/0 }} !{is_admitted}"
    allowed = {
        name: wanted.groups[name]
        for name in listener.groups
        if name in wanted.groups and (listener.balancer, name) not in wanted.barred
    }
    rules, backends = routes(
        listener, allowed, {it.alternate: it.group for it in wanted.splits if it.deployment}
    )
    if not is_tcp(listener):
        yield f"bind unix@{listener.port}.sock mode 600 accept-proxy"
        yield f"timeout http-keep-alive {wanted.idle_s(listener)}s"
        yield f"log ring@{RING} local0"
        yield f'log-format "{LOG_FORMAT}"'
        yield "option idle-close-on-response"
        if balancer.attributes.get(DROP_INVALID_ATTRIBUTE) == "true":
            yield "option http-restrict-req-hdr-names delete"
        yield "http-request allow if { stopping }"
        yield from forwarded_to(listener)
        yield from challenge_answers(listener, wanted)
        yield from rules
        yield from forwarded_for(balancer.attributes)
        yield from response_headers(listener)
        yield "acl is_grpc req.hdr(content-type) -m beg application/grpc"
        yield f"use_backend next-grpc-{listener.port} if {{ stopping }} {{ fc_http_major 2 }} is_grpc"
        yield f"use_backend next-{listener.port} if {{ stopping }}"
    yield from backends


def _admission(balancer: Balancer) -> Iterator[str]:
    """Close connections from public addresses, before any TLS handshake.

    Requests that an old worker hands over come by a Unix socket, which no address matches.
    """
    is_internal = balancer.scheme != "internet-facing"
    if is_internal:
        yield f"tcp-request connection reject if {{ src 0.0.0.0/0 ::/0 }} !{{ src {PRIVATE_NETWORKS} }}"
    # Also if it is internal: HAProxy takes the 6to4 address 2002:a00:1:: for 10.0.0.1.
    if is_internal or balancer.attributes.get(DENY_IPV6_ATTRIBUTE) == "true":
        yield "tcp-request connection reject if { src 2000::/3 }"


def _alias(alias: AliasPort) -> Iterator[str]:
    yield from (f"bind {address}:{alias.port}" for address in alias.addresses)
    yield "mode tcp"
    yield f"tcp-request inspect-delay {UNKNOWN_CLIENT_S}s"
    yield f"tcp-request content accept if {{ src -n -f {alias_file(alias)} }}"
    yield "tcp-request content reject if WAIT_END"
    yield f"timeout client {ALIAS_IDLE_S}s"
    yield f"default_backend {BACKEND}{alias.group}"


def _successor(listener: Listener, wanted: Wanted, options: str) -> Iterator[str]:
    """After a reload the old worker keeps its clients' idle connections, and its slots cannot be changed any
    more. So it hands each further request to the new worker, which knows where the targets are now."""
    yield "mode http"
    yield f"timeout server {wanted.idle_s(listener)}s"
    yield f"server next unix@{listener.port}.sock send-proxy-v2{options}"


def _backend(
    group: TargetGroup, slots: Sequence[Slot], idle_s: int, is_http2: bool, gateway_maps: Iterable[str]
) -> Iterator[str]:
    attributes, is_sticky = group.attributes, group.is_sticky
    yield "load-server-state-from-file global"
    yield f"timeout server {idle_s}s"
    if group.protocol in TCP_PROTOCOLS:
        yield "mode tcp"
        yield from ("balance source", "hash-type consistent") if is_sticky else ("balance leastconn",)
    else:
        algorithms = {"least_outstanding_requests": "leastconn", "weighted_random": "random"}
        yield "mode http"
        yield f"balance {algorithms.get(attributes.get('load_balancing.algorithm.type', ''), 'roundrobin')}"
        if is_sticky:
            yield from _cookie(group)
    if group.health_check_enabled:
        yield f"timeout check {group.health_check_timeout_seconds}s"
        if _has_http_check(group):
            yield "option httpchk"
            path = quoted(group.health_check_path)
            address = "bc_dst"
            for file in gateway_maps:  # a target may accept only its machine's address as the Host
                yield "http-check connect default"
                yield "http-check set-var(check.host) bc_dst"
                yield f"http-check set-var(check.host) bc_dst,map_ip({file})"
                address = "var(check.host)"
            host = quoted(host_and_port(address, "bc_dst_port"))
            headers = f"hdr Host {host} hdr User-Agent {CHECK_USER_AGENT}"
            yield f"http-check send meth GET uri {path} ver HTTP/1.1 {headers}"
            yield "http-check expect status " + ",".join(f"{a}-{b}" for a, b in group.healthy_statuses)
    yield "default-server " + " ".join(_server_options(group, is_http2))
    # On each line: HAProxy 2.6 accepts tcp-ut in default-server, where it has no effect.
    silence = "" if group.protocol in TCP_PROTOCOLS else f" tcp-ut {max(SILENCE_S_MIN, idle_s // 3)}s"
    for slot in slots:
        host, port = slot.address
        yield f"server {slot.name} {host}:{port}{silence}{'' if slot.is_open else ' disabled'}"


def _cookie(group: TargetGroup) -> Iterator[str]:
    """With ``app_cookie``, a client gets the balancer's cookie only together with the application's."""
    kind, name = group.attributes.get("stickiness.type", "lb_cookie"), f"SYNOD{group.id[:8]}"
    age = number_in(group.attributes, f"stickiness.{kind}.duration_seconds", 86_400)
    yield f"cookie {quoted(name)} insert indirect nocache httponly dynamic maxidle {age}s"
    yield f"dynamic-cookie-key {quoted(group.id)}"
    theirs = group.attributes.get(APP_COOKIE_ATTRIBUTE, "")
    if kind == "app_cookie" and re.fullmatch(COOKIE_NAME, theirs):
        yield f"http-request set-var(txn.session) bool(1) if {{ req.cook({theirs}) -m found }}"
        yield f"http-response set-var(txn.session) bool(1) if {{ res.cook({theirs}) -m found }}"
        # HAProxy cannot delete one of several Set-Cookie lines, so it becomes one that sets nothing.
        void = f"replace-header Set-Cookie {quoted(f'^{re.escape(name)}=.*')} 'SYNOD=; Max-Age=0'"
        yield f"http-after-response {void} unless {{ var(txn.session) -m found }}"


def _has_http_check(group: TargetGroup) -> bool:
    """Say whether HAProxy's own check is a request. ``probes`` makes the calls to gRPC targets."""
    return group.health_check_protocol != "TCP" and not group.is_grpc


def _server_options(group: TargetGroup, is_http2: bool) -> Iterator[str]:
    yield "verify none"  # as ELB: targets are known by their addresses, and their certificates are their own
    if group.protocol in TLS_PROTOCOLS:
        yield "ssl alpn h2" if is_http2 else "ssl"
    elif is_http2:
        yield "proto h2"
    if group.attributes.get("proxy_protocol_v2.enabled") == "true":
        yield "send-proxy-v2 check-send-proxy"
    if slow_s := number_in(group.attributes, "slow_start.duration_seconds", 0):
        yield f"slowstart {slow_s}s"
    if group.health_check_enabled:
        yield f"check inter {group.health_check_interval_seconds}s"
        yield f"rise {group.healthy_threshold_count} fall {group.unhealthy_threshold_count}"
        is_request = _has_http_check(group)
        is_tls = is_request and group.health_check_protocol == "HTTPS"
        yield "check-ssl" if is_tls else "no-check-ssl"
        if is_request and group.uses_http2:  # HAProxy 2.6 times out on a TLS check that has a proto
            yield "check-alpn h2" if is_tls else "check-proto h2"
        yield "observe layer4 error-limit 3 on-error mark-down"
        if group.health_check_port.isdecimal():
            yield f"port {int(group.health_check_port)}"
