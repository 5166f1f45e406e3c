"""Records of load balancers: their configuration, and the target health that each balancer observes. PURE.

Names and attributes are those of ELBv2.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from cluster.codec import Record, empty_map
from cluster.records.common import Tag
from cluster.records.staging import Shift
from journal.util.lazy import dataclass

DEREGISTRATION_DELAY_S = 300
CHECK_NUMBER_MAX = 86_400
"""Of a health check's seconds and thresholds. The API allows less; HAProxy refuses what is far more."""
DELAY_ATTRIBUTE = "deregistration_delay.timeout_seconds"
IDLE_ATTRIBUTE = "idle_timeout.timeout_seconds"
TCP_IDLE_ATTRIBUTE = "tcp.idle_timeout.seconds"
TERMINATION_ATTRIBUTE = "target_health_state.unhealthy.connection_termination.enabled"
FORWARDED_FOR_ATTRIBUTE = "routing.http.xff_header_processing.mode"
DENY_IPV6_ATTRIBUTE = "ipv6.deny_all_igw_traffic"
DROP_INVALID_ATTRIBUTE = "routing.http.drop_invalid_header_fields.enabled"
CLIENT_PORT_ATTRIBUTE = "routing.http.xff_client_port.enabled"
SERVER_ATTRIBUTE = "routing.http.response.server.enabled"
APP_COOKIE_ATTRIBUTE = "stickiness.app_cookie.cookie_name"
COOKIE_NAME = "[A-Za-z0-9_.-]{1,256}"
RESPONSE_HEADERS = {
    f"routing.http.response.{header.lower().replace('-', '_')}.header_value": header
    for header in (
        "Strict-Transport-Security",
        "Access-Control-Allow-Origin",
        "Access-Control-Allow-Methods",
        "Access-Control-Allow-Headers",
        "Access-Control-Allow-Credentials",
        "Access-Control-Expose-Headers",
        "Access-Control-Max-Age",
        "Content-Security-Policy",
        "X-Content-Type-Options",
        "X-Frame-Options",
    )
}
"""By a listener's attribute, the header that it sets."""
TLS_13_ONLY = "TLS13-1-3"
"""An ``SslPolicy`` that contains this refuses TLS 1.2."""
_SSL_POLICY = re.compile(r"ELBSecurityPolicy(-(TLS|TLS13|FS)-1-[0-2](-[A-Z]\w+)*|-FS)?-20\d\d-\d\d")
ALPN_POLICIES = {
    "HTTP1Only": "http/1.1,http/1.0",
    "HTTP2Only": "h2",
    "HTTP2Optional": "http/1.1,http/1.0,h2",
    "HTTP2Preferred": "h2,http/1.1,http/1.0",
    "None": "",
}
"""The protocols that a TLS listener negotiates, the preferred one first."""
CHECK_USER_AGENT = "ELB-HealthChecker/2.0"
"""As an ALB's: applications recognize health checks by it."""
REDIRECT_DEFAULTS = {
    "Protocol": "#{protocol}",
    "Host": "#{host}",
    "Port": "#{port}",
    "Path": "/#{path}",
    "Query": "#{query}",
}
TCP_PROTOCOLS = ("TCP", "TLS")
TLS_PROTOCOLS = ("HTTPS", "TLS")


def number_in(attributes: Mapping[str, str], name: str, default: int) -> int:
    """Return an attribute that is a number."""
    text = attributes.get(name, "")
    return int(text) if re.fullmatch(r"[0-9]{1,9}", text) else default


class TargetType(StrEnum):
    INSTANCE = "instance"
    """Targets are container instances, by their machine's address and a host port."""
    IP = "ip"


class TargetState(StrEnum):
    INITIAL = "initial"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"
    DRAINING = "draining"
    """It gets nothing new, and what it has is finished."""
    UNUSED = "unused"
    """Nothing is sent to it, and nothing is under way."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetGroup(Record):
    """Where requests may go: the tasks of the services that name it, and what was registered by hand."""

    name: str
    id: str
    """16 hex digits, the end of its ARN."""
    protocol: str = "HTTP"
    port: int = 80
    protocol_version: str = "HTTP1"
    """``HTTP1``, ``HTTP2`` or ``GRPC``"""
    target_type: TargetType = TargetType.INSTANCE
    vpc_id: str = ""
    ip_address_type: str = "ipv4"
    health_check_enabled: bool = True
    health_check_protocol: str = "HTTP"
    health_check_port: str = "traffic-port"
    health_check_path: str = "/"
    health_check_interval_seconds: int = 30
    health_check_timeout_seconds: int = 5
    healthy_threshold_count: int = 5
    unhealthy_threshold_count: int = 2
    matcher: str = "200"
    attributes: Mapping[str, str] = empty_map()
    tags: tuple[Tag, ...] = ()

    @property
    def deregistration_delay_s(self) -> int:
        """Return how long a target that leaves may finish what it has."""
        return number_in(self.attributes, DELAY_ATTRIBUTE, DEREGISTRATION_DELAY_S)

    @property
    def cuts_unhealthy(self) -> bool:
        """Say whether connections end when their target becomes unhealthy, as at a network load balancer."""
        return self.protocol in TCP_PROTOCOLS and self.attributes.get(TERMINATION_ATTRIBUTE) != "false"

    @property
    def is_sticky(self) -> bool:
        return self.attributes.get("stickiness.enabled") == "true"

    @property
    def is_grpc(self) -> bool:
        return self.protocol_version == "GRPC"

    @property
    def uses_http2(self) -> bool:
        return self.protocol_version in ("HTTP2", "GRPC")

    @property
    def has_grpc_check(self) -> bool:
        return self.is_grpc and self.health_check_enabled and self.health_check_protocol != "TCP"

    @property
    def healthy_statuses(self) -> list[tuple[int, int]]:
        """Return the ranges of HTTP or gRPC statuses that pass a health check: ``200,301-304``."""
        status = "([0-9]{1,2})" if self.is_grpc else "([1-5][0-9]{2})"
        found = re.findall(f"{status}(?:-{status})?", self.matcher)
        return [(int(first), int(last or first)) for first, last in found] or [(200, 200)]

    def problem(self) -> str | None:
        checks = {
            "healthCheckIntervalSeconds": self.health_check_interval_seconds,
            "healthCheckTimeoutSeconds": self.health_check_timeout_seconds,
            "healthyThresholdCount": self.healthy_threshold_count,
            "unhealthyThresholdCount": self.unhealthy_threshold_count,
        }
        for name, value in checks.items():
            if not 1 <= value <= CHECK_NUMBER_MAX:
                return f"{name} {value} is outside 1 to {CHECK_NUMBER_MAX}"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisteredTarget(Record):
    """A target that somebody registered by hand."""

    id: str
    """A container instance, or an address."""
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ForwardTo(Record):
    group: str
    """A target group's name."""
    weight: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Action(Record):
    """What is done with a request: ``forward`` to groups, ``redirect``, ``fixed-response``."""

    type: str = "forward"
    order: int | None = None
    forward: tuple[ForwardTo, ...] = ()
    config: Mapping[str, Any] = empty_map()
    """Of a redirect or a fixed response, and what a forward has besides, under ELBv2's names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition(Record):
    field: str
    """``host-header``, ``path-pattern``, ``http-header``, ``query-string``, ``source-ip``,
    ``http-request-method``"""
    values: tuple[str, ...] = ()
    """Of a query string: ``key=value``, or ``=value`` for any key."""
    name: str = ""
    """Of an HTTP header."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule(Record):
    id: str
    priority: int
    """The lowest that fits decides."""
    conditions: tuple[Condition, ...] = ()
    actions: tuple[Action, ...] = ()
    tags: tuple[Tag, ...] = ()
    only_redirects: bool | None = None
    """Whether it only leads to an HTTPS route. Until that has its certificate, requests get 503."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Listener(Record):
    """A port of a balancer."""

    id: str
    balancer: str
    protocol: str = "HTTP"
    port: int = 80
    certificates: tuple[str, ...] = ()
    """Secrets that hold a certificate and its key, PEM; the first is shown to who names no host."""
    ssl_policy: str = ""
    alpn_policy: str = ""
    """Of a TLS listener: one of ``ALPN_POLICIES``."""
    default_actions: tuple[Action, ...] = ()
    rules: tuple[Rule, ...] = ()
    attributes: Mapping[str, str] = empty_map()
    tags: tuple[Tag, ...] = ()

    @property
    def groups(self) -> set[str]:
        """Return the target groups that it or one of its rules forwards to."""
        actions = (*self.default_actions, *(action for rule in self.rules for action in rule.actions))
        return {forward.group for action in actions for forward in action.forward}

    def problem(self) -> str | None:
        return None if 0 < self.port < 65_536 else f"port {self.port} is outside 1 to 65535"


@dataclass(frozen=True, slots=True, kw_only=True)
class Balancer(Record):
    """What ELBv2 calls a load balancer: listeners that belong together. Every balancer process serves it."""

    name: str
    id: str
    """16 hex digits, the end of its ARN."""
    type: str = "application"
    """``application`` or ``network``"""
    scheme: str = "internet-facing"
    ip_address_type: str = "ipv4"
    subnets: tuple[str, ...] = ()
    security_groups: tuple[str, ...] = ()
    private_link_rules: str = ""
    """``on`` or ``off``, if it was set. Stored only: no traffic arrives by PrivateLink."""
    attributes: Mapping[str, str] = empty_map()
    tags: tuple[Tag, ...] = ()
    created_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerProcess(Record):
    """A ``synod balancer`` that is alive; its lease ends the record."""

    host: str = ""
    address: str = ""
    """Where it takes traffic in."""
    source: str = ""
    """The address that targets on other machines see."""
    serves: bool = True
    """Whether its HAProxy runs. Deployments do not wait for a balancer that has none."""
    ports: tuple[int, ...] = ()
    """Of the listeners that it serves."""
    troubles: tuple[str, ...] = ()
    """Why some of what is wanted is not served there, for people."""
    usage: str = ""
    """Where it serves its history of requests, ``host:port``."""
    enforces_groups: bool = False
    """Upgrade from 1.1.0: always true, but its schedulers read it."""
    shifts: Mapping[str, Shift] | None = None
    """By staged deployment. Upgrade from 1.1.0: never None, which it reads as unable to shift."""
    uid: int | None = None
    """The user that its HAProxy runs as."""
    answers: tuple[str, ...] | None = None
    """Whose ACME challenges it answers: see ``cluster.network.https``. Never None, as ``shifts``."""
    secures: tuple[str, ...] | None = None
    """The hosts whose certificates from ACME it serves."""
    listeners_revision: int | None = None
    """The newest change to a listener that its HAProxy has applied. None: it is older than 1.1.0."""

    @property
    def reached_at(self) -> str:
        """Return what to put into a URL. Its host's name comes last: clients may not resolve that."""
        return self.address or self.source or self.host


@dataclass(frozen=True, slots=True, kw_only=True)
class SeenTarget(Record):
    """What one balancer process sees of a target in one group."""

    group: str
    state: TargetState
    id: str = ""
    """As ELBv2 names the target."""
    address: str = ""
    port: int = 0
    drain_s: int = DEREGISTRATION_DELAY_S
    """The group's deregistration delay: agents do not read groups."""
    reason: str = ""
    """``Target.ResponseCodeMismatch``, ``Elb.InitialHealthChecking``, …"""
    description: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SeenTargets(Record):
    """A hold: where one balancer may send requests for a task (or for the targets of a group that were
    registered by hand), and their health. It has no lease, because HAProxy outlives the balancer process."""

    service: str = ""
    has_own_address: bool = False
    """Whether the task has a network of its own, so that its ports are not its machine's."""
    targets: tuple[SeenTarget, ...] = ()
    source: str = ""
    """As in ``BalancerProcess``: the agent lets it through the firewall to dynamic ports."""


def is_ssl_policy(name: str) -> bool:
    """AWS keeps adding policies, so this checks only the form of a name and its TLS version."""
    return TLS_13_ONLY in name or _SSL_POLICY.fullmatch(name) is not None


def certificate_trouble(name: str, why: str = "") -> str:
    """Return one of ``BalancerProcess.troubles``; without ``why``, how it begins."""
    return f"certificate {name}: {why}"
