"""Finds the agents whose tasks could read a node's keys: they share its machine without confinement."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Iterable, Mapping, Set
from contextlib import suppress
from ipaddress import ip_address

import trio

from cluster import keys
from cluster.codec import Record, RecordInvalid
from cluster.containers.confinement import CONFINED, SINCE
from cluster.keys import Kind
from cluster.records import ContainerInstance, InstanceStatus, LastStatus, TaskStatus
from journal.client import Journal
from journal.offers import prefix_range
from journal.util.endpoints import host_of
from journal.util.lazy import dataclass

LOOPBACK = "127.0.0.1"
"""Stands for every loopback address."""


@dataclass(frozen=True, slots=True)
class Exposure:
    cluster: str
    instance: str
    nodes: tuple[int, ...]
    tasks: tuple[str, ...] = ()
    """Those that have run since before its agent was confined. Empty: it is not confined."""

    def __str__(self) -> str:
        keys_of = f"the keys of node {', '.join(map(str, self.nodes))}"
        where = f"instance {self.instance} (cluster {self.cluster})"
        if not self.tasks:
            return (
                f"tasks on {where} can read {keys_of}, on the same machine: restart its agent with --confine"
                " (docs/guides/security.md)"
            )
        more = f" and {len(self.tasks) - 3} more" if len(self.tasks) > 3 else ""
        return (
            f"tasks that started before --confine on {where} can still read {keys_of}:"
            f" stop {', '.join(self.tasks[:3])}{more}"
        )


def nodes_beside(instance: ContainerInstance, nodes: Mapping[int, Set[str]]) -> tuple[int, ...]:
    """Return the nodes on an instance's machine. ``nodes``: the names and addresses of each."""
    addresses = {instance.address, host_of(instance.logs)} - {""}
    # An agent registers no address if it reaches the journal on loopback only.
    own = {_canonical(host) for host in (instance.host, *(addresses or [LOOPBACK]))}
    if LOOPBACK in own and instance.address:
        own.remove(LOOPBACK)  # only --logs is on loopback
    return tuple(node for node, hosts in sorted(nodes.items()) if own & hosts)


async def exposures(journal: Journal, members: Mapping[int, str]) -> list[Exposure]:
    """``members``: the endpoint of each node that has keys. Raises ``JournalError``."""
    nodes = {node: await _names_of(host_of(endpoint)) for node, endpoint in members.items()}
    found = []
    async for cluster in _clusters(journal):
        for name, instance in await _records(journal, keys.within(cluster, Kind.INSTANCE), ContainerInstance):
            beside = nodes_beside(instance, nodes)
            if not beside or instance.status not in (InstanceStatus.ACTIVE, InstanceStatus.DRAINING):
                continue
            if instance.attribute(CONFINED) is None:
                found.append(Exposure(cluster, name, beside))
                continue
            statuses = await _records(journal, keys.statuses_of(cluster, name), TaskStatus)
            if tasks := _unconfined(instance, statuses):
                found.append(Exposure(cluster, name, beside, tasks))
    return found


def _unconfined(instance: ContainerInstance, statuses: Iterable[tuple[str, TaskStatus]]) -> tuple[str, ...]:
    try:
        since = float(instance.attribute(SINCE) or 0)
    except ValueError:
        return ()
    return tuple(
        task
        for task, status in statuses
        if status.last_status is not LastStatus.STOPPED and (status.started_at or since) < since
    )


async def _names_of(host: str) -> set[str]:
    names = {host}
    with suppress(OSError, UnicodeError):
        found = await trio.socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        names.update(str(address[0]) for *_, address in found)
    return {_canonical(name) for name in names}


def _canonical(host: str) -> str:
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower()
    return LOOPBACK if address.is_loopback else str(address)


async def _clusters(journal: Journal) -> AsyncIterator[str]:
    """Yield the names of the clusters that hold anything, without reading their tasks."""
    start, end = prefix_range(keys.CLUSTERS)
    while items := (await journal.scan(start, end, limit=1)).items:
        key = items[0][0]
        name, slash, _ = key.removeprefix(keys.CLUSTERS).partition(b"/")
        start = prefix_range(keys.CLUSTERS + name + slash)[1] if slash else key + b"\0"
        if slash and keys.parse(keys.CLUSTERS + name) is not None:
            yield name.decode()


async def _records[R: Record](journal: Journal, prefix: bytes, kind: type[R]) -> list[tuple[str, R]]:
    """Return the valid records directly below a prefix, with the last part of their keys."""
    found = []
    for key, record in (await journal.scan(*prefix_range(prefix))).items:
        if keys.parse(key) is not None:
            with suppress(RecordInvalid):
                found.append((key.removeprefix(prefix).decode(), kind.unpack(record.value)))
    return found
