"""Decides which of tasks' ports and addresses only the cluster may reach, and writes the rules. PURE.

A port is public only if its definition names it: by ``hostPort``, by a host address, or by the network mode
``host``. A task's own address is public only as far as its security groups allow.

The rules act before any NAT, so they hold for processes, for IPv6, and with any firewall backend of Docker.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network, collapse_addresses, ip_network
from typing import Any, NamedTuple

from agent.decide.engine_rules import is_dynamic
from agent.decide.network import OF_ENGINE, PREFIX
from agent.decide.subnets import UNTOLD
from agent.decide.traffic import picks_port
from cluster.records import ContainerDefinition, NetworkBinding, TaskDefinition
from cluster.records.container_options import port_key

PRIVATE, PUBLIC = "private", "public"
"""The values of ``--dynamic-ports``. The first also follows the agent's name in the name of the table."""

HostPort = tuple[str, int]
"""A protocol and a port."""


class Private(NamedTuple):
    """What outsiders may not connect to, and who is no outsider. Addresses may be CIDR blocks."""

    ports: frozenset[HostPort] = frozenset()
    addresses: frozenset[str] = frozenset()
    """Tasks' own."""
    with_groups: frozenset[str] = frozenset()
    """The addresses that security groups decide about instead."""
    peers: frozenset[str] = frozenset()
    """The cluster's other machines, their tasks, and the balancers."""
    bridges: frozenset[str] = frozenset()
    """Docker's: containers on this machine are no outsiders."""


def dynamic_ports(
    definition: TaskDefinition, container: ContainerDefinition, bindings: Iterable[NetworkBinding]
) -> set[HostPort]:
    """Return the host ports among ``bindings`` that the definition leaves entirely to Synod."""
    return {
        (str(binding.protocol), host_port)
        for binding in (bindings if picks_port(definition, container) else ())
        for port, host_port in binding.pairs()
        if host_port and is_dynamic(container, binding.protocol, host_port)
        if port_key(0, port, binding.protocol) not in container.options.host_addresses
    }


def dynamic_bindings(
    config: dict[str, Any], container: ContainerDefinition
) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the same of a Docker create call: each entry of its ``PortBindings``, with the protocol."""
    for name, bindings in config["HostConfig"]["PortBindings"].items():
        protocol = name.partition("/")[2]
        for binding in bindings:
            is_named = binding["HostPort"] and not is_dynamic(container, protocol, int(binding["HostPort"]))
            if not is_named and "HostIp" not in binding:
                yield protocol, binding


def private_rules(name: str, private: Private) -> list[str]:
    """Return the body of the table ``PRIVATE``. ``name``: the agent's."""
    if not (private.ports or private.addresses):
        return []
    links = dict.fromkeys(("lo", f"{name}*", f"{OF_ENGINE}*", "docker0", *sorted(private.bridges)))
    rules = [
        "type filter hook prerouting priority -149",
        "ct state established,related accept",
        *(f'iifname "{link}" accept' for link in links),
        f'iifname "{PREFIX}*" ip saddr {UNTOLD.within} accept',  # another agent's tasks on this machine
        *_matching("saddr", private.peers, "accept"),
    ]
    if ports := ", ".join(f"{protocol} . {port}" for protocol, port in sorted(private.ports)):
        rules.append(f"meta l4proto . th dport {{ {ports} }} fib daddr type != unicast drop")
    rules += _matching("daddr", private.with_groups, "accept")
    rules += _matching("daddr", private.addresses, "fib daddr type != local drop")
    return rules


def _matching(field: str, addresses: Iterable[str], action: str) -> Iterator[str]:
    """Yield a rule for each family. What is no address is left out: other machines report these."""
    ipv4, ipv6 = [], []
    for address in addresses:
        try:
            block = ip_network(address.partition("%")[0], strict=False)
        except ValueError:
            continue
        if isinstance(block, IPv4Network):
            ipv4.append(block)
        else:
            ipv6.append(block)
    for family, blocks in (("ip", collapse_addresses(ipv4)), ("ip6", collapse_addresses(ipv6))):
        if listed := ", ".join(map(str, blocks)):
            yield f"{family} {field} {{ {listed} }} {action}"
