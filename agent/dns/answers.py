"""Answers DNS queries from the cluster's service discovery records. PURE."""

import random
import struct
from collections.abc import Iterable, Sequence
from dataclasses import replace
from ipaddress import IPv4Address

from agent.dns.wire import ANY, ASKED, SOA, SRV, A, Answer, Code, Query, name, record
from cluster.network.aliases import addresses_of
from cluster.network.names import usable
from cluster.records import HealthStatus
from cluster.records.names import (
    Endpoint,
    Namespace,
    Registry,
    endpoint_label,
    name_problem,
    namespace_id,
    registry_id,
)
from cluster.state.names import NameTable

RECORDS_MAX = 8
"""In one answer, as Route 53 has it."""
ALIAS_TTL_S = 15
MEMBERS_MAX, MEMBER_TTL_S = 24, 5
"""As many as fit the smallest datagram."""


def members_called(names: NameTable, cluster: str, networks: Iterable[str], query: Query) -> list[Endpoint]:
    """Return the containers that have the name in one of these networks, and may be given out."""
    asked = ".".join(query.labels)
    return [
        member
        for network in sorted(networks)
        for member in names.members(cluster, network)
        if member.health is not HealthStatus.UNHEALTHY and asked in map(str.lower, member.networks[network])
    ]


def answer_members(members: Iterable[Endpoint], query: Query, rng: random.Random) -> Answer | None:
    """Return the addresses of those that run; None if none does."""
    addresses = sorted({each.address for each in usable(each for each in members if each.address)})
    drawn = rng.sample(addresses, min(MEMBERS_MAX, len(addresses))) if query.type in (A, ANY) else []
    return Answer(Code.NOERROR, [_a(ASKED, MEMBER_TTL_S, each) for each in drawn]) if addresses else None


def answer_alias(names: NameTable, cluster: str, query: Query, *, on_loopback: bool) -> Answer | None:
    """Return the address of the local balancer for a Service Connect alias; None for another name."""
    at = names.aliases.get(cluster)
    number = at.record.numbers.get(".".join(query.labels)) if at else None
    if number is None:
        return None
    address = addresses_of(number)[0 if on_loopback else 1]
    return Answer(Code.NOERROR, [_a(ASKED, ALIAS_TTL_S, address)] if query.type in (A, ANY) else [])


def answer_name(names: NameTable, query: Query, here: str, rng: random.Random) -> Answer | None:
    """Return the answer of the namespace that a name is in; None where it is in none.

    ``here``: this machine, as the client reaches it; "" for a client elsewhere.
    """
    for cut in range(len(query.labels)):
        at = names.namespaces.get(namespace_id(".".join(query.labels[cut:])))
        if at is not None and at.record.in_dns:
            records = _in_namespace(names, at.record, query.labels[:cut], query, here, rng)
            return records if records.records else records._replace(authority=[_soa(at.record)])
    return None


def _in_namespace(
    names: NameTable, namespace: Namespace, labels: Sequence[str], query: Query, here: str, rng: random.Random
) -> Answer:
    if not labels:
        return Answer(Code.NOERROR, [_soa(namespace)] if query.type == SOA else [])
    if registry := _registry(names, namespace, labels):
        endpoints = usable(at.record for at in names.endpoints(registry.id).values() if at.record.address)
        return _of_registry(registry, [_reached(each, here) for each in endpoints], query, rng)
    if registry := _registry(names, namespace, labels[1:]):  # the target of an SRV record
        at = names.endpoints(registry.id).get(labels[0])
        if at is not None and at.record.address:
            found = _a(ASKED, _ttl(registry, "A"), _reached(at.record, here).address)
            return Answer(Code.NOERROR, [found] if query.type in (A, ANY) else [])
    # NXDOMAIN would tell resolvers that nothing exists below the name either (RFC 8020).
    return Answer(Code.NOERROR if names.has_below(namespace, ".".join(labels)) else Code.NXDOMAIN)


def _reached(endpoint: Endpoint, here: str) -> Endpoint:
    """A cluster on one machine knows that machine as 127.0.0.1, which in a container is the container."""
    is_here = endpoint.address == "127.0.0.1" and endpoint.cluster and here
    return replace(endpoint, address=here) if is_here else endpoint


def _registry(names: NameTable, namespace: Namespace, labels: Sequence[str]) -> Registry | None:
    at = names.registries.get(registry_id(namespace.id, ".".join(labels)))
    if at is None or not at.record.ttls or name_problem(".".join((*labels, namespace.name))):
        return None
    return at.record


def _of_registry(registry: Registry, endpoints: list[Endpoint], query: Query, rng: random.Random) -> Answer:
    most = 1 if registry.routing_policy == "WEIGHTED" else RECORDS_MAX
    if query.type in (A, ANY):
        addresses = list(dict.fromkeys(each.address for each in endpoints))
        drawn = rng.sample(addresses, min(most, len(addresses)))
        return Answer(Code.NOERROR, [_a(ASKED, _ttl(registry, "A"), each) for each in drawn])
    with_ports = [each for each in endpoints if each.port] if query.type == SRV else []
    records, hosts = [], []
    for each in rng.sample(with_ports, min(most, len(with_ports))):
        label = endpoint_label(each.id)
        target = struct.pack("!3H", 1, 1, each.port) + name((label, *query.labels))
        records.append(record(ASKED, SRV, _ttl(registry, "SRV"), target))
        hosts.append(_a(name((label,), ASKED), _ttl(registry, "A"), each.address))
    return Answer(Code.NOERROR, records, additional=hosts)


def _ttl(registry: Registry, kind: str) -> int:
    """Both types are answered, whichever the registry names."""
    return registry.ttls.get(kind, min(registry.ttls.values()))


def _a(owner: bytes, ttl: int, address: str) -> bytes:
    return record(owner, A, ttl, IPv4Address(address).packed)


def _soa(namespace: Namespace) -> bytes:
    """Nobody transfers the zone, so only the last number means something (RFC 2308)."""
    numbers = struct.pack("!5I", 1, 7200, 900, 1_209_600, namespace.negative_ttl)
    data = name(("localhost",)) + name(("nobody", "invalid")) + numbers
    return record(name(namespace.name.split(".")), SOA, namespace.negative_ttl, data)
