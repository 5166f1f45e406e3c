"""What ``synod expose`` does: a target group, a listener or rule, and the service's entry.

Every step can be repeated, so a command that was interrupted is completed by running it again. Refusals are
``ApiError``.
"""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass, replace

from api.aws.errors import invalid
from api.ecs.balancing import GROUPS_MAX
from api.ecs.services import update_service
from api.elbv2.actions import check_form, conditions_of
from api.elbv2.attributes import modify_attributes
from api.elbv2.balancers import create_load_balancer
from api.elbv2.groups import create_target_group, delete_target_group, modify_target_group
from api.elbv2.listeners import SSL_POLICY, check_certificates, checked
from api.elbv2.lookup import Call, arn_of, change, default_rule, new_id, put, with_rule
from cluster import keys
from cluster.records import (
    Action,
    Condition,
    ForwardTo,
    Listener,
    LoadBalancer,
    NetworkMode,
    Rule,
    TaskDefinition,
)
from cluster.records.balancing import DELAY_ATTRIBUTE
from cluster.state import ServiceView
from cluster.targets import balanced_services, group_of_arn, used_groups
from journal.offers import Delete, Mutation

DRAIN_S = 30
NOT_FOUND = (Action(type="fixed-response", config={"StatusCode": "404"}),)
"""What a listener answers where no service is exposed for a request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Exposure:
    """Where a service is to be reached. None: as it is, or as usual."""

    port: int
    host: str | None = None
    path: str | None = None
    container_port: int | None = None
    tcp: bool = False
    grpc: bool = False
    certificate: str | None = None
    health_path: str | None = None
    drain_s: int | None = None
    sticky: bool | None = None

    @property
    def protocol(self) -> str:
        plain, secure = ("TCP", "TLS") if self.tcp else ("HTTP", "HTTPS")
        return secure if self.certificate else plain

    @property
    def routes_calls(self) -> bool:
        """Say whether single gRPC calls are balanced, not whole connections."""
        return self.grpc and not self.tcp

    @property
    def conditions(self) -> tuple[Condition, ...]:
        fields = {"host-header": self.host and self.host.lower(), "path-pattern": self.path}
        given = [{"Field": field, "Values": [value]} for field, value in fields.items() if value is not None]
        return conditions_of(given) if given else ()


async def expose(call: Call, view: ServiceView, wish: Exposure) -> str:
    """Have requests go to a service; return the name of its target group."""
    at = call.state.definition(view.service.task_definition)
    if at is None or view.service.status != "ACTIVE":
        raise invalid(f"service {view.name} is not ACTIVE")
    container, port = _container_port(at.record, wish)
    name = _group_name(view, container, port, wish)
    entries = [each for each in view.service.load_balancers if group_of_arn(each.target_group_arn) != name]
    if len(entries) >= GROUPS_MAX:
        raise invalid(f"service {view.name} is in {GROUPS_MAX} target groups, which is the limit")
    balancer = _routed(call, wish, name).balancer  # refuses before anything is made
    check_form(wish.health_path or "/", r"/[!-~]{0,1023}", "--health-path")
    if wish.certificate:
        await check_certificates(_with(call, Certificates=[{"CertificateArn": wish.certificate}]))
    arn = await _group(call, wish, name, port, by_address=at.record.network_mode is NetworkMode.AWSVPC)
    if balancer not in call.state.balancers:
        await create_load_balancer(_with(call, Name=balancer, Type="network" if wish.tcp else "application"))
    await change(call, lambda: ([checked(call.state, _routed(call, wish, name))], None))
    entry = LoadBalancer(target_group_arn=arn, container_name=container, container_port=port)
    if entry not in view.service.load_balancers:
        await _set_entries(call, view, [*entries, entry])
    return name


async def withdraw(call: Call, view: ServiceView, wish: Exposure) -> None:
    """Undo ``expose``. A listener with nothing left goes, and so does a group that nothing forwards to."""
    own = {group_of_arn(entry.target_group_arn) for entry in view.service.load_balancers}

    def decide() -> tuple[list[Mutation], str]:
        listener = _listener(call, wish.port)
        rule = _rule(listener, wish) if listener else None
        groups = [to.group for action in rule.actions for to in action.forward] if rule else []
        if listener is None or rule is None or len(groups) != 1 or groups[0] not in own:
            raise invalid(f"service {view.name} is not exposed at port {wish.port} with that host and path")
        left = (
            with_rule(listener, rule.id, None)
            if rule.conditions
            else replace(listener, default_actions=NOT_FOUND)
        )
        is_empty = not left.rules and left.default_actions == NOT_FOUND
        return [Delete(keys.listener(left.id)) if is_empty else put(left)], groups[0]

    name = await change(call, decide)
    if name not in used_groups(call.state) and (at := call.state.target_groups.get(name)):
        entries = view.service.load_balancers
        if view.service.status == "ACTIVE":
            await _set_entries(
                call, view, [each for each in entries if group_of_arn(each.target_group_arn) != name]
            )
        await delete_target_group(_with(call, TargetGroupArn=arn_of(call, at.record)))


def _with(call: Call, **params: object) -> Call:
    return replace(call, params=params)


async def _set_entries(call: Call, view: ServiceView, entries: list[LoadBalancer]) -> None:
    listed = [entry.to_map() for entry in entries]
    await update_service(_with(call, cluster=view.cluster, service=view.name, loadBalancers=listed))


def _container_port(definition: TaskDefinition, wish: Exposure) -> tuple[str, int]:
    ports = [
        (container.name, mapping.container_port)
        for container in definition.container_definitions
        for mapping in container.port_mappings
        if mapping.container_port and mapping.protocol == "tcp"
    ]
    if not ports:
        raise invalid(f"task definition {definition.name} has no TCP port: add portMappings to a container")
    fitting = [pair for pair in ports if wish.container_port in (None, pair[1])]
    if len(fitting) != 1:
        listed = ", ".join(f"{port} ({name})" for name, port in ports)
        raise invalid(f"choose one of the ports of {definition.name} with --container-port: {listed}")
    return fitting[0]


def _group_name(view: ServiceView, container: str, port: int, wish: Exposure) -> str:
    readable = re.sub(r"[_-]+", "-", f"{view.cluster}-{view.name}")[:25]
    kind = "grpc" if wish.routes_calls else wish.tcp
    suffix = keys.uuid_of(f"{view.cluster} {view.name} {container} {port} {kind}")[:6]
    return f"{readable}-{suffix}".lstrip("-")


async def _group(call: Call, wish: Exposure, name: str, port: int, *, by_address: bool) -> str:
    """Have the target group as it is wished; return its ARN."""
    if name not in call.state.target_groups:
        await create_target_group(
            _with(
                call,
                Name=name,
                Protocol="TCP" if wish.tcp else "HTTP",
                ProtocolVersion="GRPC" if wish.routes_calls else "HTTP1",
                Port=port,
                TargetType="ip" if by_address else "instance",
                HealthCheckIntervalSeconds=10,
                HealthyThresholdCount=2,
                UnhealthyThresholdCount=3,
                Matcher={"GrpcCode": "0-99"} if wish.routes_calls else {"HttpCode": "200-499"},
            )
        )
    group = call.state.target_groups[name].record
    arn = arn_of(call, group)
    if wish.health_path:
        check = {
            "HealthCheckProtocol": "HTTP",
            "HealthCheckPath": wish.health_path,
            "Matcher": {"GrpcCode": "0"} if wish.routes_calls else {"HttpCode": "200-399"},
        }
        await modify_target_group(_with(call, TargetGroupArn=arn, **check))
    drain_s = group.attributes.get(DELAY_ATTRIBUTE, DRAIN_S) if wish.drain_s is None else wish.drain_s
    wished = {DELAY_ATTRIBUTE: drain_s, "stickiness.enabled": wish.sticky}
    attributes = [
        {"Key": key, "Value": str(value).lower()} for key, value in wished.items() if value is not None
    ]
    await modify_attributes(_with(call, TargetGroupArn=arn, Attributes=attributes))
    return arn


def _listener(call: Call, port: int) -> Listener | None:
    return next((at.record for at in call.state.listeners.values() if at.record.port == port), None)


def _rule(listener: Listener, wish: Exposure) -> Rule | None:
    """Return what the listener does so far with just these requests."""
    rules = (*listener.rules, default_rule(listener))
    return next(
        (one for one in rules if one.conditions == wish.conditions and one.actions != NOT_FOUND), None
    )


def _routed(call: Call, wish: Exposure, group: str) -> Listener:
    """Return the listener of the port as it is to be."""
    listener = _listener(call, wish.port) or Listener(
        id=new_id(call),
        balancer="synod-tcp" if wish.tcp else "synod",
        protocol=wish.protocol,
        port=wish.port,
        ssl_policy=SSL_POLICY if wish.certificate else "",
        default_actions=NOT_FOUND,
    )
    if listener.protocol != wish.protocol:
        raise invalid(f"port {wish.port} serves {listener.protocol}, not {wish.protocol}")
    if wish.certificate and wish.certificate not in listener.certificates:
        listener = replace(listener, certificates=(*listener.certificates, wish.certificate))
    if wish.grpc and listener.protocol == "TLS":
        listener = replace(listener, alpn_policy="HTTP2Preferred")
    forward = (Action(forward=(ForwardTo(group=group),)),)
    rule = _rule(listener, wish)
    if rule is not None and rule.actions != forward and not _is_abandoned(call, rule):
        taken = ", ".join(to.group for action in rule.actions for to in action.forward) or "another action"
        raise invalid(
            f"these requests to port {wish.port} go to {taken}: use another --port, --host or --path"
        )
    if not wish.conditions:
        return replace(listener, default_actions=forward)
    if rule is None:
        # The more specific comes first: an exact host, then a pattern, then none; and the longer path.
        rank = 3 if wish.host is None else 2 if set(wish.host) & set("*?") else 1
        used = {each.priority for each in listener.rules}
        free = (n for n in itertools.count(rank * 15_000 - 100 * len(wish.path or "")) if n not in used)
        rule = Rule(id=new_id(call), priority=next(free), conditions=wish.conditions)
    return with_rule(listener, rule.id, replace(rule, actions=forward))


def _is_abandoned(call: Call, rule: Rule) -> bool:
    """Say whether a rule forwards only to groups without targets, as when their service was removed."""
    groups, served = (
        [to.group for action in rule.actions for to in action.forward],
        balanced_services(call.state),
    )
    return bool(groups) and not any(name in served or call.state.registered_targets(name) for name in groups)
