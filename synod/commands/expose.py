"""The operation of ``synod expose``: a target group, a listener or rule, and the service's entry.

Every step is idempotent, so an interrupted command is completed by running it again.

Its listeners are on two load balancers that all teams share. There, the permission to change a route is the
permission on the target group that it forwards to, and no route may take requests from another's group.
A certificate takes the permission on the listener: it is served for every name that its secret ever holds.
One from ACME is for one host, so it takes only that no other team has this host at any port, nor may be
serving it at these ports by a route without a host.
"""

import itertools
import re
from collections.abc import Iterable, Iterator, Set
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from typing import Annotated

from cluster import keys
from cluster.network.https import (
    certificate_of,
    hosts_of,
    is_served_everywhere,
    is_stuck,
    lagging_balancers,
    secured_rules,
    settings_of,
)
from cluster.network.targets import group_of_arn, used_groups
from cluster.network.tunnels import why_unreachable
from cluster.ops import ServiceNotFound
from cluster.outdated import outdated_balancers, refusal
from cluster.records import (
    Action,
    Balancer,
    Condition,
    ForwardTo,
    Listener,
    LoadBalancer,
    NetworkMode,
    Rule,
    Service,
    Tag,
    TaskDefinition,
)
from cluster.records.balancing import DELAY_ATTRIBUTE
from cluster.records.certificates import SECRETS, host_refusal
from cluster.state import ClusterState, ServiceView
from cluster.status.lifecycle import progress_of
from cluster.storage.volumes import volumes_of_service
from journal.offers import Mutation
from journal.util.lazy import dataclass
from synod.api.aws.errors import invalid
from synod.api.console.viewer import BALANCERS
from synod.api.core.quotas import share_refusal
from synod.api.ecs.amended import update_amended, with_digests
from synod.api.ecs.balancing import GROUPS_MAX
from synod.api.elbv2.actions import check_form, conditions_of
from synod.api.elbv2.listeners import (
    CERTIFICATES_MAX,
    LISTENERS_MAX,
    RULES_MAX,
    SSL_POLICY,
    check_certificates,
    checked,
)
from synod.api.elbv2.lookup import SERVICE, Call, arn_of, change, default_rule, new_id, put, with_rule
from synod.api.elbv2.moves import PROJECT_TAG, destinations_of, groups_of, towards
from synod.api.elbv2.planning import (
    NOT_FOUND,
    SHARED,
    is_abandoned,
    listener_at,
    overlapped,
    without_plain_twin,
    without_rules,
)
from synod.api.elbv2.targets import health_in
from synod.commands.routes import list_routes
from synod.commands.services import permitted_service, progress_lines
from synod.commands.session import Failed, Json, Misused, Rejected, Session
from synod.commands.waiting import wait_showing
from synod.compose.project import GRACE, GRACE_S

DRAIN_S = 30
PORTS = range(1, 65_536)
WITH_SERVICE_TAG = "synod:goes-with-service"
"""Of a target group that was created together with its service."""
NO_BALANCER = "No balancer is running: start one with `synod up --balancer` or `synod balancer`."
_NO_ANSWER = "Does it listen at that port? A slow start needs `synod service update --health-start-period`."
_PORT_HINTS = {
    "Address already in use": "Choose another port; `synod doctor --port {port}` says who has this one.",
    "Permission denied": "Only a balancer that runs as root can have a port below 1024. Choose a higher one.",
}


@dataclass(frozen=True, slots=True)
class Exposure:
    """Where a service is to be reached. None: unchanged, or the default."""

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
    goes_with_service: bool = False
    https: bool = False
    project: str = ""
    """Whose Compose file asks for it."""
    only_redirects: bool = False
    """Whether it is the plain route that leads to one with ``https``."""

    def __post_init__(self) -> None:
        if self.https and (self.tcp or self.certificate):
            raise Misused(
                f"--https obtains a certificate for HTTP: leave out --{'tcp' if self.tcp else 'certificate'}"
            )
        if self.https and (why := host_refusal(self.domain) if self.host else "give one with --host"):
            raise Misused(f"--https needs a host: {why}")
        if self.tcp and (self.host is not None or self.path is not None):
            raise Misused("--host and --path are for HTTP, not for --tcp")
        if self.tcp and self.grpc and self.health_path is not None:
            raise Misused("--health-path cannot call a gRPC method with --tcp: leave one of them out")
        if self.path is not None and not self.path.startswith(("/", "*")):
            raise Misused("--path must begin with / or *")

    @property
    def protocol(self) -> str:
        plain, secure = ("TCP", "TLS") if self.tcp else ("HTTP", "HTTPS")
        return secure if self.secret else plain

    @property
    def domain(self) -> str:
        return (self.host or "").lower()

    @property
    def secret(self) -> str | None:
        """Return the name of its certificate."""
        return SECRETS + self.domain if self.https else self.certificate

    def routes(self, state: ClusterState) -> tuple[Exposure, ...]:
        """With ``https`` there is a plain route too, which the balancers redirect once they can."""
        plain = replace(self, port=settings_of(state).http_port, https=False, only_redirects=True)
        return (plain, self) if self.https else (self,)

    @property
    def routes_calls(self) -> bool:
        """Say whether single gRPC calls are balanced, not whole connections."""
        return self.grpc and not self.tcp

    @property
    def conditions(self) -> tuple[Condition, ...]:
        fields = {"host-header": self.host and self.host.lower(), "path-pattern": self.path}
        given = [{"Field": field, "Values": [value]} for field, value in fields.items() if value is not None]
        return conditions_of(given) if given else ()


async def expose_service(
    session: Session,
    *,
    cluster: str,
    name: str,
    port: Annotated[int, PORTS],
    host: str | None = None,
    path: str | None = None,
    container_port: Annotated[int | None, PORTS] = None,
    tcp: bool = False,
    grpc: bool = False,
    certificate: str | None = None,
    https: bool = False,
    health_path: str | None = None,
    drain_s: Annotated[int | None, range(3_601)] = None,
    sticky: bool | None = None,
    remove: bool = False,
    wait: bool = False,
) -> Json:
    """Route requests to a service, or ``remove`` that route. Returns the port's routes."""
    wish = Exposure(
        port, host, path, container_port, tcp, grpc, certificate, health_path, drain_s, sticky, https=https
    )
    await session.permissions.require_all(BALANCERS)
    try:
        view, call = await permitted_service(session, cluster, name, "UpdateService"), await session.context()
    except ServiceNotFound:
        if not (remove and await _remove_abandoned(session, await session.context(), wish, name)):
            raise
        return await list_routes(session, port=port)
    group = await (_withdraw if remove else expose)(session, call, view, wish)
    if group and not call.state.balancer_processes:
        session.note(NO_BALANCER)
    await session.warn_no_scheduler()
    if group and wait:
        awaited = group if view.service.desired_count else ""
        balancers = set(call.state.balancer_processes)
        served = await wait_showing(
            session,
            lambda state: (
                (not https or _is_secured(state, wish, session.wall()))
                and is_served(state, port, awaited, may_be_starting=is_in_grace(session, state, view))
            ),
            lambda state: progress_lines(state, cluster, [name]),
            partial(_explain_lag, port),
        )
        for warning in _unconfirmed(served, balancers):
            session.note(warning)
    return await list_routes(session, port=port)


def _is_secured(state: ClusterState, wish: Exposure, now: float) -> bool:
    """Say whether a host has its certificate at all balancers. Raises ``Failed`` if its order has failed."""
    at = certificate_of(state, wish.domain)
    if at and not at.record.expires_at and is_stuck(state, at.record, now):
        hint = "The route stays, and the order is tried again: see `synod lb acme`."
        raise Failed(f"{at.record.host} has no certificate: {at.record.cause}", hint)
    is_served(state, wish.port, "")  # raises if the port is taken
    return at is not None and at.record.redirects and is_served_everywhere(state, wish.domain)


def is_in_grace(session: Session, state: ClusterState, view: ServiceView) -> bool:
    now = state.service(view.cluster, view.name)
    if now is None or progress_of(now).failed_tasks:
        return False
    began = session.wall() - (now.service.health_check_grace_period_seconds or 0)
    return any(task.task.created_at > began for task in state.service_tasks(view.cluster, view.name))


def _unconfirmed(state: ClusterState, balancers: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each of these balancers that could not be waited for."""
    for name in sorted(balancers):
        if name not in state.balancer_processes:
            yield f"warning: balancer {name} has stopped reporting, and may not serve the route yet"


async def _explain_lag(port: int, state: ClusterState) -> list[str]:
    if not state.balancer_processes:
        return [NO_BALANCER]
    return [
        ": ".join((f"balancer {name} has not applied the route yet", *troubles[:1]))
        for name, troubles in lagging_balancers(state, port).items()
    ]


async def expose(session: Session, call: Call, view: ServiceView, wish: Exposure) -> str:
    """Return the name of the service's target group."""
    at = call.state.definition(view.service.task_definition)
    if at is None or view.service.status != "ACTIVE":
        raise invalid(f"service {view.name} is not ACTIVE")
    container, port = _container_port(at.record, wish)
    name = _group_for(call.state, view, container, port, wish)
    entries = [each for each in view.service.load_balancers if group_of_arn(each.target_group_arn) != name]
    if len(entries) >= GROUPS_MAX:
        raise invalid(f"service {view.name} is in {GROUPS_MAX} target groups, which is the limit")
    await check_route(session, call, wish, view.cluster, name)
    arn = await add_route(
        session, call, wish, name, port, by_address=at.record.network_mode is NetworkMode.AWSVPC
    )
    entry = LoadBalancer(target_group_arn=arn, container_name=container, container_port=port)
    if entry in view.service.load_balancers:
        return name
    is_in_place = wish.project or _is_stopped_first(call.state, view)  # an apply has its own deployment
    if len(entries) < len(view.service.load_balancers) or not is_in_place:
        await _set_entries(session, view, [*entries, entry], patient=bool(view.service.project))
    else:
        params = _with_entries(view, [*entries, entry], patient=True)
        await update_amended(call, view, params, in_place, session.permissions.require_all)
    return name


def _is_stopped_first(state: ClusterState, view: ServiceView) -> bool:
    """Say whether a deployment would stop a task before its successor runs."""
    writes = any(volume.writes for volume in volumes_of_service(state, view))
    return writes or view.service.maximum_percent <= 100


def in_place(before: Service, new: Service) -> Service:
    """The present tasks join the group, and are judged there once they have passed its check."""
    added = [entry for entry in new.load_balancers if entry not in before.load_balancers]
    fallbacks = (replace(it, load_balancers=(*it.load_balancers, *added)) for it in before.deployments[1:])
    return replace(new, deployments=(*before.deployments[:1], *fallbacks))


def _group_for(state: ClusterState, view: ServiceView, container: str, port: int, wish: Exposure) -> str:
    """Return the name of the group for a container's port.

    A group keeps its name when ``synod service update --port`` moves it to another port.
    """
    ports = {group_of_arn(it.target_group_arn): it.container_port for it in view.service.load_balancers}

    def name(first_port: int) -> str:
        return group_name(view.cluster, view.name, view.service.team, container, first_port, wish)

    for group, now in ports.items():
        if now == port and (at := state.target_groups.get(group)) and group == name(at.record.port):
            return group
    if ports.get(name(port), port) != port:
        raise invalid(f"the route of {view.name} to port {port} was moved to another port: remove it first")
    return name(port)


async def check_route(session: Session, call: Call, wish: Exposure, cluster: str, group: str) -> None:
    """Refuse a route to the target group of a cluster's service, before anything is created."""
    if outdated := outdated_balancers(call.state):
        raise Rejected(refusal(outdated[0]))
    for route in wish.routes(call.state):
        action = "CreateRule" if listener_at(call, route.port) else "CreateListener"
        await _require(session, call, route, action, group)
    _listeners(session, call, wish, group)
    if group not in call.state.target_groups and (why := why_unreachable(call.state, cluster)):
        raise Failed(why)
    check_form(wish.health_path or "/", r"/[!-~]{0,1023}", "--health-path")
    if wish.certificate:
        listener = listener_at(call, wish.port)
        if listener is None or wish.certificate not in listener.certificates:
            await session.permissions.require_secret(wish.certificate)
        await check_certificates(
            replace(call, params={"Certificates": [{"CertificateArn": wish.certificate}]})
        )


async def add_route(
    session: Session, call: Call, wish: Exposure, group: str, port: int, *, by_address: bool
) -> str:
    """Create what ``check_route`` has allowed; return the group's ARN. ``port``: the container's."""
    balancers = {listener.balancer for listener in _listeners(session, call, wish, group)}
    arn = await _group(session, call, wish, group, port, by_address=by_address)
    if balancer := min(balancers & SHARED.keys(), default=""):
        shared = Balancer(name=balancer, id=new_id(call), type=SHARED[balancer], created_at=call.now())
        await change(call, lambda: ([] if balancer in call.state.balancers else [put(shared)], None))
    await change(
        call, lambda: ([checked(call.state, one) for one in _listeners(session, call, wish, group)], None)
    )
    if wish.https and not ((at := certificate_of(call.state, wish.domain)) and at.record.expires_at):
        session.note(f"synod: the certificate of {wish.domain} is being ordered: see `synod lb acme`")
    return arn


async def _withdraw(session: Session, call: Call, view: ServiceView, wish: Exposure) -> None:
    """Undo ``expose``. A listener without routes is deleted, and so is a group that nothing forwards to."""
    own = {group_of_arn(entry.target_group_arn) for entry in view.service.load_balancers}
    name = await remove_route(session, call, wish, view.name, own)
    if name not in used_groups(call.state) and view.service.status == "ACTIVE":
        entries = [it for it in view.service.load_balancers if group_of_arn(it.target_group_arn) != name]
        await _set_entries(session, view, entries)
    await delete_unused(session, call, name)


async def _remove_abandoned(session: Session, call: Call, wish: Exposure, service: str) -> bool:
    """Remove a route that has outlived its service's record; say whether there was one."""
    listener = listener_at(call, wish.port)
    rule = _rule(listener, wish) if listener else None
    if rule is None or not is_abandoned(call, rule):
        return False
    await delete_unused(session, call, await remove_route(session, call, wish, service, {*groups_of(rule)}))
    return True


async def remove_route(session: Session, call: Call, wish: Exposure, service: str, own: Set[str]) -> str:
    """Remove the route to one of a service's ``own`` groups; return that group."""

    def decide() -> tuple[list[Mutation], str]:
        listener = listener_at(call, wish.port)
        rule = _rule(listener, wish) if listener else None
        groups = destinations_of(rule) if rule else []
        if listener is None or rule is None or len(groups) != 1 or groups[0] not in own:
            raise invalid(f"service {service} is not exposed at port {wish.port} with that host and path")
        return [without_rules(listener, [rule]), *without_plain_twin(call, listener, rule)], groups[0]

    await _require(session, call, wish, "DeleteRule", decide()[1])
    return await change(call, decide)


async def delete_unused(session: Session, call: Call, group: str) -> None:
    if group not in used_groups(call.state) and (at := call.state.target_groups.get(group)):
        await session.call("elbv2", "DeleteTargetGroup", {"TargetGroupArn": arn_of(call, at.record)})


async def _require(session: Session, call: Call, wish: Exposure, action: str, group: str) -> None:
    """Require an action on a target group, and on the port's listener unless that is shared."""
    await session.permissions.require(f"{SERVICE}:{action}", group_resource(call, group))
    if (listener := listener_at(call, wish.port)) and listener.balancer not in SHARED:
        await session.permissions.require(f"{SERVICE}:{action}", _resource_of(call, listener))


def group_resource(call: Call, group: str) -> str:
    at = call.state.target_groups.get(group)
    return f"targetgroup/{group}/{at.record.id if at else '*'}"


def _resource_of(call: Call, listener: Listener) -> str:
    return arn_of(call, listener).split(":", 5)[-1]


async def _set_entries(
    session: Session, view: ServiceView, entries: list[LoadBalancer], *, patient: bool = False
) -> None:
    params, primary = _with_entries(view, entries, patient=patient), view.service.primary
    if digests := primary and primary.image_digests:
        call, require = await session.context(), session.permissions.require_all
        await update_amended(call, view, params, partial(with_digests, digests), require)
    else:
        await session.call("ecs", "UpdateService", {**params, "cluster": view.cluster, "service": view.name})


def _with_entries(view: ServiceView, entries: list[LoadBalancer], *, patient: bool) -> Json:
    """``patient``: its tasks may start slowly, and the check must not end them for that."""
    service, params = view.service, {"loadBalancers": [entry.to_map() for entry in entries]}
    breaker = service.deployment_configuration.deployment_circuit_breaker
    has_limit = service.health_check_grace_period_seconds or (breaker and breaker.enable)
    return {**params, GRACE: GRACE_S} if patient and not has_limit else params


def tcp_ports(definition: TaskDefinition) -> list[tuple[str, int]]:
    """Return the ports that a route can lead to, each after its container."""
    return [
        (container.name, mapping.container_port)
        for container in definition.container_definitions
        for mapping in container.port_mappings
        if mapping.container_port and mapping.protocol == "tcp"
    ]


def _container_port(definition: TaskDefinition, wish: Exposure) -> tuple[str, int]:
    if not (ports := tcp_ports(definition)):
        raise invalid(f"task definition {definition.name} has no TCP port: add portMappings to a container")
    fitting = [pair for pair in ports if wish.container_port in (None, pair[1])]
    if len(fitting) != 1:
        listed = ", ".join(f"{port} ({name})" for name, port in ports)
        raise invalid(f"choose one of the ports of {definition.name} with --container-port: {listed}")
    return fitting[0]


def group_name(cluster: str, service: str, team: str, container: str, port: int, wish: Exposure) -> str:
    readable = re.sub(r"[_-]+", "-", f"{team or cluster}-{service}")[:25]
    kind = "grpc" if wish.routes_calls else wish.tcp
    suffix = keys.uuid_of(f"{cluster} {service} {container} {port} {kind}")[:6]
    return f"{readable}-{suffix}".lstrip("-")


async def _group(
    session: Session, call: Call, wish: Exposure, name: str, port: int, *, by_address: bool
) -> str:
    """Create or update the target group; return its ARN."""

    async def elb(operation: str, **params: object) -> None:
        await session.call("elbv2", operation, params)

    if name not in call.state.target_groups:
        await elb(
            "CreateTargetGroup",
            Name=name,
            Protocol="TCP" if wish.tcp else "HTTP",
            ProtocolVersion="GRPC" if wish.routes_calls else "HTTP1",
            Port=port,
            TargetType="ip" if by_address else "instance",
            HealthCheckIntervalSeconds=10,
            HealthyThresholdCount=2,
            UnhealthyThresholdCount=3,
            Matcher={"GrpcCode": "0-99"} if wish.routes_calls else {"HttpCode": "200-499"},
            **({"Tags": [{"Key": WITH_SERVICE_TAG, "Value": "true"}]} if wish.goes_with_service else {}),
        )
    group = call.state.target_groups[name].record
    arn = arn_of(call, group)
    if wish.health_path:
        await elb(
            "ModifyTargetGroup",
            TargetGroupArn=arn,
            HealthCheckProtocol="HTTP",
            HealthCheckPath=wish.health_path,
            Matcher={"GrpcCode": "0"} if wish.routes_calls else {"HttpCode": "200-399"},
        )
    drain_s = group.attributes.get(DELAY_ATTRIBUTE, DRAIN_S) if wish.drain_s is None else wish.drain_s
    wished = {DELAY_ATTRIBUTE: drain_s, "stickiness.enabled": wish.sticky}
    attributes = [
        {"Key": key, "Value": str(value).lower()} for key, value in wished.items() if value is not None
    ]
    await elb("ModifyTargetGroupAttributes", TargetGroupArn=arn, Attributes=attributes)
    return arn


def _rule(listener: Listener, wish: Exposure) -> Rule | None:
    """Return the rule that has exactly these conditions."""
    rules = (*listener.rules, default_rule(listener))
    return next(
        (one for one in rules if one.conditions == wish.conditions and one.actions != NOT_FOUND), None
    )


def _listeners(session: Session, call: Call, wish: Exposure, group: str) -> list[Listener]:
    """Return the listeners that a wish changes."""
    if wish.https:
        _check_https(session, call, wish, group)
    return [_routed(session, call, route, group) for route in wish.routes(call.state)]


def _check_https(session: Session, call: Call, wish: Exposure, group: str) -> None:
    state, owner = call.state, call.api.teams.owner
    if wish.port == settings_of(state).http_port:
        raise invalid(f"port {wish.port} is for the CA's challenges and the redirect: serve HTTPS at another")
    claim = Rule(id="", priority=0, conditions=wish.conditions)
    for listener in (at.record for at in state.listeners.values()):
        _require_own(session, call, listener, filter(hosts_of, overlapped(listener, claim)))
    secure = listener_at(call, wish.port)
    if not (secure and wish.domain in dict(secured_rules(secure))):
        hint = f"That route has no host, so it may serve {wish.domain}. Ask an operator to run this once."
        for listener in filter(None, (listener_at(call, route.port) for route in wish.routes(state))):
            forwarding = filter(groups_of, (*listener.rules, default_rule(listener)))
            _require_own(session, call, listener, (rule for rule in forwarding if not hosts_of(rule)), hint)
    if secure and wish.secret not in secure.certificates:
        owners = {
            SECRETS + host: owner(min(groups_of(rule), default="")) for host, rule in secured_rules(secure)
        }
        held = (owners.get(name, "") for name in secure.certificates)
        if why := share_refusal(owner(group), held, CERTIFICATES_MAX, f"certificates at port {wish.port}"):
            raise invalid(why)


def _routed(session: Session, call: Call, wish: Exposure, group: str) -> Listener:
    """Return the port's listener with the route to a group."""
    listener = listener_at(call, wish.port) or _new_listener(session, call, wish, group)
    if listener.protocol != wish.protocol:
        raise invalid(f"port {wish.port} serves {listener.protocol}, not {wish.protocol}")
    if wish.secret and wish.secret not in listener.certificates:
        may_add = session.permissions.may(f"{SERVICE}:AddListenerCertificates", _resource_of(call, listener))
        if not (may_add or (wish.https and listener.balancer in SHARED)):
            raise Failed(f"you may not add a certificate to port {wish.port}", _who_adds(listener))
        listener = replace(listener, certificates=(*listener.certificates, wish.secret))
    if wish.grpc and listener.protocol == "TLS":
        listener = replace(listener, alpn_policy="HTTP2Preferred")
    forward = (Action(forward=(ForwardTo(group=group),)),)
    rule, tags = _rule(listener, wish), (Tag(key=PROJECT_TAG, value=wish.project),) * bool(wish.project)
    is_new = rule is None or (rule.actions != forward and not (tags and tags[0] in rule.tags))
    if rule is not None and rule.actions == forward:
        tags = ()  # a project does not take over a route that it finds, so it never removes one
    elif rule is not None:
        if not (is_abandoned(call, rule) or (tags and tags[0] in rule.tags)):
            taken = ", ".join(groups_of(rule)) or "another action"
            raise invalid(
                f"these requests to port {wish.port} go to {taken}: use another port, a --host or a --path"
            )
        _require_own(session, call, listener, [rule])
    if rule is None and wish.conditions:
        owner, rules = call.api.teams.owner, listener.rules
        if why := share_refusal(
            owner(group), (owner("".join(groups_of(it)[:1])) for it in rules), RULES_MAX, "rules"
        ):
            raise invalid(why)
        # The more specific comes first: an exact host, then a pattern, then none; and the longer path.
        rank = 3 if wish.host is None else 2 if set(wish.host) & set("*?") else 1
        used = {each.priority for each in listener.rules}
        free = (n for n in itertools.count(rank * 15_000 - 100 * len(wish.path or "")) if n not in used)
        rule = Rule(id=new_id(call), priority=next(free), conditions=wish.conditions)
        _require_own(session, call, listener, overlapped(listener, rule))
    if rule is None or not wish.conditions:
        return replace(listener, default_actions=forward)
    if is_new or not wish.only_redirects:
        is_closed = wish.only_redirects and not _serves_plaintext(listener, wish, group)
        rule = replace(rule, only_redirects=is_closed or None)
    return with_rule(listener, rule.id, towards(call.state, replace(rule, tags=tags or rule.tags), group))


def _serves_plaintext(listener: Listener, wish: Exposure, group: str) -> bool:
    """Say whether a wider rule already forwards all the requests of a route to its group."""
    asked = {condition.field: condition.values[0] for condition in wish.conditions}

    def covers(condition: Condition) -> bool:
        return any(fnmatchcase(asked.get(condition.field, "*"), pattern) for pattern in condition.values)

    rules = (rule for rule in (*listener.rules, default_rule(listener)) if not rule.only_redirects)
    return any(group in groups_of(rule) and all(map(covers, rule.conditions)) for rule in rules)


def _who_adds(listener: Listener) -> str:
    hint = (
        "All teams share the port, and a certificate can serve any host on it. Ask an operator to run this"
        f" command once, or a user with --admin or {SERVICE}:AddListenerCertificates."
    )
    known = ", ".join(listener.certificates)
    return f"{hint} Or use a certificate that the port has: {known}." if known else hint


def _new_listener(session: Session, call: Call, wish: Exposure, group: str) -> Listener:
    balancer, owner = "synod-tcp" if wish.tcp else "synod", call.api.teams.owner
    if session.is_remote:
        others = [at.record for at in call.state.listeners.values() if at.record.balancer == balancer]
        if len(others) >= LISTENERS_MAX:
            raise invalid(f"load balancer {balancer} has {LISTENERS_MAX} listeners, which is the limit")
        owners = (owner(min(it.groups, default="")) for it in others)
        if why := share_refusal(owner(group), owners, LISTENERS_MAX, "listeners"):
            raise invalid(why)
    return Listener(
        id=new_id(call),
        balancer=balancer,
        protocol=wish.protocol,
        port=wish.port,
        ssl_policy=SSL_POLICY if wish.secret else "",
        default_actions=NOT_FOUND,
    )


def _require_own(
    session: Session, call: Call, listener: Listener, rules: Iterable[Rule], hint: str = ""
) -> None:
    """Refuse to take requests from rules that the caller may not change."""
    action = f"{SERVICE}:ModifyRule"
    if session.permissions.may(action, _resource_of(call, listener)):
        return
    for rule in rules:
        groups = groups_of(rule)
        if not (groups and all(session.permissions.may(action, group_resource(call, it)) for it in groups)):
            other = ", ".join(groups) or "another rule"
            why = f"this route would take requests from {other}, which is not yours"
            raise Failed(why, hint or "Use a --host of your own, without wildcards, or another port.")


def is_served(state: ClusterState, port: int, group: str, *, may_be_starting: bool = False) -> bool:
    """Say whether a request would be answered now. Raises ``Failed`` if waiting will not help."""
    processes = [at.record for at in state.balancer_processes.values()]
    for process in processes:
        for why in process.troubles:
            if why.startswith(f"port {port} "):
                hint = _PORT_HINTS.get(why.rpartition(": ")[2], "").format(port=port)
                raise Failed("; ".join(process.troubles), hint)
    health = list(health_in(state, group).values())
    states = {each["State"] for each in health}
    if "unhealthy" in states and "healthy" not in states:
        ill = next(each for each in health if each["State"] == "unhealthy")
        has_answered = ill["Reason"] == "Target.ResponseCodeMismatch"
        if has_answered or not may_be_starting:
            hint = "Is --health-path right?" if has_answered else _NO_ANSWER
            raise Failed(f"no task is healthy: {ill['Description']}", hint)
    is_open = bool(processes) and all(port in process.ports for process in processes)
    return is_open and not lagging_balancers(state, port) and (not group or "healthy" in states)
