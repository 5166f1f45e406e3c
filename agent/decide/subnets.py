"""Allocates a task subnet to each machine. PURE.

Each agent registers its subnet; no two overlap, and all others have a route to it until the instance is
deregistered: tasks outlive their agent.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from cluster import keys
from cluster.codec import RecordInvalid
from cluster.keys import Kind
from cluster.records import ContainerInstance, InstanceStatus
from cluster.records.names import is_ipv4
from journal.versions import Record

BITS_MIN, BITS_MAX = 16, 29
"""The largest subnet (65,533 tasks) and the smallest (5)."""


class Pool(NamedTuple):
    """Subnets of one size."""

    within: IPv4Network
    bits: int


UNTOLD = Pool(IPv4Network("10.213.0.0/16"), 24)
"""For the tasks of an agent that was told no subnet."""
AUTO = "auto"
OF_AUTO = Pool(IPv4Network("10.160.0.0/11"), 20)
"""For ``--task-subnet auto``: 512 machines."""
SPARE = Pool(IPv4Network("10.214.0.0/16"), 24)
"""For containers' networks, once the engine's own pools are used up."""


def parse_subnet(text: str) -> IPv4Network:
    """Return a subnet for tasks. Raises ``ValueError`` that says what is wrong with it."""
    try:
        subnet = IPv4Network(text)
    except ValueError as error:
        raise ValueError(f"{error}; example: 10.5.1.0/24") from None
    if not BITS_MIN <= subnet.prefixlen <= BITS_MAX:
        raise ValueError(f"{text} is not between /{BITS_MIN} and /{BITS_MAX}")
    if subnet.is_loopback or subnet.is_multicast or subnet.is_link_local or subnet.is_unspecified:
        raise ValueError(f"{text} is a reserved address range")
    return subnet


def untold_subnet(instance: str, taken: Iterable[IPv4Network]) -> IPv4Network | None:
    """Return a subnet for an agent that was told none, clear of those ``taken``; None where there is none."""
    return free_subnet(UNTOLD, instance, taken)


def free_subnet(pool: Pool, owner: str, taken: Iterable[IPv4Network]) -> IPv4Network | None:
    """Return a subnet that is clear of those ``taken``, or None. Owners who look at once seldom collide."""
    return next(free_subnets(pool, owner, taken), None)


def free_subnets(pool: Pool, owner: str, taken: Iterable[IPv4Network]) -> Iterator[IPv4Network]:
    """Yield all of them, in the owner's order."""
    taken, all_of_them = list(taken), list(pool.within.subnets(new_prefix=pool.bits))
    first = int(hashlib.sha256(owner.encode()).hexdigest(), 16) % len(all_of_them)
    in_turn = all_of_them[first:] + all_of_them[:first]
    return (each for each in in_turn if not any(each.overlaps(other) for other in taken))


def instances_of(records: Iterable[tuple[bytes, Record]]) -> dict[str, ContainerInstance]:
    """Return the registrations among keys and records, by instance; one that cannot be read is not there."""
    found: dict[str, ContainerInstance] = {}
    for key, record in records:
        parsed = keys.parse(key)
        if parsed is None or parsed.kind is not Kind.INSTANCE or record.value is None:
            continue
        with suppress(RecordInvalid):
            found[parsed.instance] = ContainerInstance.unpack(record.value)
    return found


def overlap(subnet: str, instances: Mapping[str, ContainerInstance], own: str) -> str | None:
    """Return which other instance has addresses of a subnet, None where none has."""
    wanted = parse_subnet(subnet)
    for name, record in _others(instances, own):
        other = _subnet(record)
        if other is not None and other.overlaps(wanted):
            return f"task subnet {subnet} overlaps {other} of container instance {name} ({record.host})"
    for name, record in _others(instances, own):  # routes to the subnet would cut that machine off
        if is_ipv4(record.address) and IPv4Address(record.address) in wanted:
            return f"task subnet {subnet} holds {record.address}, the address of container instance {name}"
    return None


def auto_subnet(
    instances: Mapping[str, ContainerInstance], own: str, routed: Iterable[IPv4Network]
) -> IPv4Network | None:
    """Return a subnet that is clear of other instances, and of what the machine has routes to; or None."""
    others = [record for _, record in _others(instances, own)]
    machines = (IPv4Network(each.address) for each in others if is_ipv4(each.address))
    return free_subnet(OF_AUTO, own, [*routed, *machines, *filter(None, map(_subnet, others))])


def ways(instances: Mapping[str, ContainerInstance], own: str) -> dict[IPv4Network, IPv4Address]:
    """Return the subnets of other machines, and the addresses of these."""
    found: dict[IPv4Network, IPv4Address] = {}
    for _, record in _others(instances, own):
        subnet = _subnet(record)
        if subnet is not None and is_ipv4(record.address):
            found[subnet] = IPv4Address(record.address)
    return found


def _others(instances: Mapping[str, ContainerInstance], own: str) -> list[tuple[str, ContainerInstance]]:
    """Return the instances other than ``own`` that were not deregistered, by name."""
    inactive = InstanceStatus.INACTIVE
    return [(name, it) for name, it in sorted(instances.items()) if name != own and it.status is not inactive]


def _subnet(record: ContainerInstance) -> IPv4Network | None:
    """Return an instance's subnet. Anybody may write to the journal: what is none is not there."""
    try:
        return parse_subnet(record.task_subnet) if record.task_subnet else None
    except ValueError:
        return None
