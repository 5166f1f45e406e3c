"""Listeners and their certificates. A port has one listener: every balancer process serves them all."""

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from cluster import keys
from cluster.arn import unscoped
from cluster.records import Listener
from cluster.records.balancing import ALPN_POLICIES, TCP_PROTOCOLS, TLS_PROTOCOLS, is_ssl_policy
from cluster.records.protections import Protection
from cluster.secrets import store
from cluster.secrets.references import SecretMissing
from cluster.state import ClusterState
from journal.offers import Delete, Put
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.elbv2 import lookup
from synod.api.elbv2.actions import ACTION, REFUSED_ACTION, actions_of, shown_action
from synod.api.elbv2.balancers import listeners_of
from synod.api.elbv2.lookup import Answer, Call, Decision
from synod.api.elbv2.tags import tags_of

LISTENERS_MAX = 50
RULES_MAX = 100
CERTIFICATES_MAX = 25
SSL_POLICY = "ELBSecurityPolicy-2016-08"
_PROTOCOLS = {"application": ("HTTP", "HTTPS"), "network": TCP_PROTOCOLS}

_IS_DEFAULT = {"Certificates.IsDefault": "the default is the one given to CreateListener or ModifyListener"}
_listener_parameters = acts_on(
    "LoadBalancerArn ListenerArn Protocol Port SslPolicy AlpnPolicy Certificates.CertificateArn"
    f" Tags(Key Value) DefaultActions({ACTION})",
    ignored=_IS_DEFAULT,
    refused=f"MutualAuthentication DefaultActions({REFUSED_ACTION})",
)


def checked(state: ClusterState, listener: Listener) -> Put:
    """Return what writes a listener. Raises ``ApiError`` where it could not be served as a whole."""
    kind, is_tcp = state.balancers[listener.balancer].record.type, listener.protocol in TCP_PROTOCOLS
    if listener.protocol not in _PROTOCOLS[kind]:
        raise ApiError(
            "UnsupportedProtocol",
            f"Listeners of {kind} load balancers must use {' or '.join(_PROTOCOLS[kind])}",
        )
    for at in state.listeners.values():
        if at.record.port == listener.port and at.record.id != listener.id:
            why = f"Load balancer '{at.record.balancer}' already listens on port {listener.port}"
            raise ApiError("DuplicateListener", f"{why}; all load balancers share the same machines")
    if (listener.protocol in TLS_PROTOCOLS) != bool(listener.certificates):
        raise invalid("HTTPS and TLS listeners need a certificate, and others cannot have one")
    if len(listener.certificates) > CERTIFICATES_MAX:
        raise ApiError("TooManyCertificates", f"A listener can have at most {CERTIFICATES_MAX} certificates")
    if is_tcp and (listener.rules or any(action.type != "forward" for action in listener.default_actions)):
        raise ApiError("InvalidLoadBalancerAction", "TCP and TLS listeners only forward, and have no rules")
    for name in sorted(listener.groups):
        if ((protocol := state.target_groups[name].record.protocol) in TCP_PROTOCOLS) != is_tcp:
            raise ApiError(
                "IncompatibleProtocols",
                f"The listener uses {listener.protocol}, but target group '{name}' uses {protocol}",
            )
        if protocol == "TLS":
            _check_alpn_towards(state, listener, name)
    if len(listener.rules) > RULES_MAX:
        raise ApiError("TooManyRules", f"A listener can have at most {RULES_MAX} rules")
    priorities = [rule.priority for rule in listener.rules]
    for priority in priorities:
        if priorities.count(priority) > 1:
            raise ApiError("PriorityInUse", f"Priority '{priority}' is currently in use")
    return lookup.put(listener)


def _check_alpn_towards(state: ClusterState, listener: Listener, group: str) -> None:
    """HAProxy offers all targets of a TLS group one protocol, so all their clients must speak that one."""
    if listener.alpn_policy in ("HTTP2Optional", "HTTP2Preferred"):
        raise lookup.not_served(f"AlpnPolicy {listener.alpn_policy} with the TLS target group '{group}'")
    for other in (at.record for at in state.listeners.values() if at.record.id != listener.id):
        if group in other.groups and (other.alpn_policy == "HTTP2Only") != (
            listener.alpn_policy == "HTTP2Only"
        ):
            raise lookup.not_served(
                f"Sharing the TLS target group '{group}' between HTTP2Only and other listeners"
            )


def _alpn_policy(call: Call, protocol: str, old: str) -> str:
    given = call.limited("AlpnPolicy", 1, least=0)
    if given and given[0] not in ALPN_POLICIES:
        known = ", ".join(ALPN_POLICIES)
        raise ApiError("ALPNPolicyNotFound", f"AlpnPolicy must be one of {known}, not '{given[0][:60]}'")
    if protocol != "TLS":
        if given not in ([], ["None"]):
            raise invalid(f"AlpnPolicy is for TLS listeners, not for {protocol}")
        return ""
    return str(given[0]) if given else old


def _named(call: Call, most: int = CERTIFICATES_MAX) -> list[str]:
    return [each.get("CertificateArn", "") for each in call.limited("Certificates", most, least=0)]


def _distinct(*certificates: str) -> tuple[str, ...]:
    first: dict[str, str] = {}
    for name in certificates:
        first.setdefault(unscoped(name), name)
    return tuple(first.values())


async def check_certificates(call: Call) -> None:
    for name in _named(call):
        with suppress(SecretMissing):
            if await store.locate(call.api.journal, name) is not None:
                continue
        how = "name a secret that holds the certificate and its key as PEM"
        raise ApiError("CertificateNotFound", f"Certificate '{name[:300]}' not found: {how}")


def _check_ssl_policy(call: Call, old: Listener) -> None:
    """Data of 1.1.0: it took any name, so a listener may keep the one that it has."""
    policy = call.get("SslPolicy", "")
    if policy and not is_ssl_policy(policy):
        if policy != old.ssl_policy:
            why = f"SSL policy '{policy[:100]}' not found; example: ELBSecurityPolicy-TLS13-1-2-2021-06"
            raise ApiError("SSLPolicyNotFound", why)
        call.warnings["SslPolicy"] = "is unknown: TLS 1.2 and later are accepted"
    elif re.search("-(FS|FIPS|Res|PQ)-", policy):
        call.unenforced(Protection.TLS_CIPHERS, "SslPolicy", is_stored=policy == old.ssl_policy)


def _changed(call: Call, old: Listener) -> Listener:
    if call.get("MutualAuthentication", {}).get("Mode", "off") != "off":
        raise lookup.not_served("MutualAuthentication")
    _check_ssl_policy(call, old)
    protocol, actions = call.get("Protocol", old.protocol), call.get("DefaultActions")
    kept = old.certificates if protocol in TLS_PROTOCOLS else ()
    return replace(
        old,
        protocol=protocol,
        port=call.get("Port", old.port),
        certificates=_distinct(*(_named(call, 1) or kept[:1]), *kept[1:]),
        ssl_policy=call.get("SslPolicy", old.ssl_policy or SSL_POLICY) if protocol in TLS_PROTOCOLS else "",
        alpn_policy=_alpn_policy(call, protocol, old.alpn_policy),
        default_actions=old.default_actions if actions is None else actions_of(call, actions),
    )


@_listener_parameters
async def create_listener(call: Call) -> Answer:
    if not call.get("Protocol") or not call.get("Port"):
        raise invalid("A listener needs a Protocol and a Port")
    await check_certificates(call)

    def decide() -> tuple[list[Put], Listener]:
        balancer = lookup.balancer_of(call, call.get("LoadBalancerArn"))
        new = _changed(call, Listener(id=lookup.new_id(call), balancer=balancer.name, tags=tags_of(call)))
        others = listeners_of(call.state, balancer)
        if same := next((old for old in others if _changed(call, old) == old), None):
            return [], same
        if len(others) >= LISTENERS_MAX:
            raise ApiError("TooManyListeners", f"A load balancer can have at most {LISTENERS_MAX} listeners")
        return [checked(call.state, new)], new

    return {"Listeners": [_shown(call, await lookup.change(call, decide))]}


async def edit(call: Call, how: Callable[[Listener], Listener]) -> Listener:
    """Change the listener that the call names."""

    def decide() -> tuple[list[Put], Listener]:
        new = how(lookup.listener_of(call, call.get("ListenerArn")))
        return [checked(call.state, new)], new

    return await lookup.change(call, decide)


@_listener_parameters
async def modify_listener(call: Call) -> Answer:
    await check_certificates(call)
    return {"Listeners": [_shown(call, await edit(call, lambda old: _changed(call, old)))]}


@acts_on("ListenerArn")
@lookup.changes
def delete_listener(call: Call) -> Decision:
    return [Delete(keys.listener(lookup.listener_of(call, call.get("ListenerArn")).id))], {}


@acts_on("LoadBalancerArn ListenerArns Marker PageSize")
async def describe_listeners(call: Call) -> Answer:
    if bool(call.get("LoadBalancerArn")) == bool(call.get("ListenerArns")):
        raise invalid("You must specify either listener ARNs or a load balancer ARN")
    found = [lookup.listener_of(call, arn) for arn in call.get("ListenerArns", [])]
    found = found or listeners_of(call.state, lookup.balancer_of(call, call.get("LoadBalancerArn")))
    return lookup.paged(
        call, "Listeners", {f"{one.port:05}": one for one in found}, lambda one: _shown(call, one)
    )


@acts_on("ListenerArn Certificates.CertificateArn", ignored=_IS_DEFAULT)
async def add_listener_certificates(call: Call) -> Answer:
    await check_certificates(call)
    await edit(call, lambda old: replace(old, certificates=_distinct(*old.certificates, *_named(call))))
    return {"Certificates": [{"CertificateArn": name, "IsDefault": False} for name in _named(call)]}


@acts_on("ListenerArn Certificates.CertificateArn", ignored=_IS_DEFAULT)
async def remove_listener_certificates(call: Call) -> None:
    def without(old: Listener) -> Listener:
        removed = set(map(unscoped, _named(call)))
        if removed.intersection(map(unscoped, old.certificates[:1])):
            raise ApiError("OperationNotPermitted", "The default certificate cannot be removed")
        return replace(old, certificates=tuple(it for it in old.certificates if unscoped(it) not in removed))

    await edit(call, without)


@acts_on("ListenerArn Marker PageSize")
async def describe_listener_certificates(call: Call) -> Answer:
    names = lookup.listener_of(call, call.get("ListenerArn")).certificates
    page, more = call.paginate(names, most=lookup.PAGE_MAX)
    return {"Certificates": [{"CertificateArn": it, "IsDefault": it == names[0]} for it in page], **more}


def _shown(call: Call, listener: Listener) -> Answer:
    arn = lookup.arn_of(call, listener)
    return {
        "ListenerArn": arn,
        "LoadBalancerArn": arn.replace(":listener/", ":loadbalancer/").rpartition("/")[0],
        "Port": listener.port,
        "Protocol": listener.protocol,
        "Certificates": [{"CertificateArn": name} for name in listener.certificates[:1]] or None,
        "SslPolicy": listener.ssl_policy or None,
        "AlpnPolicy": [listener.alpn_policy] if listener.alpn_policy else None,
        "DefaultActions": [shown_action(call, action) for action in listener.default_actions],
    }
