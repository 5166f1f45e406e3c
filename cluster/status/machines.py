"""Judges the machines that run tasks: whether their agents are well, and can keep tasks from keys. PURE."""

from collections.abc import Iterable, Iterator, Mapping, Set
from ipaddress import ip_address

from cluster.containers.confinement import CONFINED, SINCE
from cluster.records import Alive, ContainerInstance, InstanceStatus, LastStatus, TaskStatus
from cluster.records.instances import GRACE_S_DEFAULT
from cluster.status.problems import Problem, ProblemType
from journal.util.endpoints import host_of

ID_SHOWN, TASKS_SHOWN = 8, 3
LOOPBACK = "127.0.0.1"
"""Stands for every loopback address."""


def of_machine(cluster: str, id_: str, instance: ContainerInstance, alive: Alive | None) -> Iterator[Problem]:
    """Yield a verdict on an instance's agent and on its disk; nothing if it was deregistered."""
    if instance.status is InstanceStatus.INACTIVE:
        return
    name = f"instance {id_[:ID_SHOWN]}{instance.host and f' on {instance.host}'}"
    if alive is None:
        text = f"{name} is lost: its agent is disconnected"
        yield ProblemType.AGENT_AWAY.of(cluster, id_, text=text, patience_s=GRACE_S_DEFAULT)
        yield ProblemType.AGENT_DISK.of(cluster, id_, text=None)
        yield ProblemType.AGENT_DEGRADED.of(cluster, id_, text=None)
        return
    text = alive.trouble and f"{name} is not ready: {alive.trouble}"
    yield ProblemType.AGENT_NOT_READY.of(cluster, id_, text=text, patience_s=GRACE_S_DEFAULT)
    # Upgrade from 1.1.0: its agents send only text.
    lacks_room = "the disk of" in alive.warning if alive.lacks_room is None else alive.lacks_room
    yield ProblemType.AGENT_DISK.of(cluster, id_, text=f"{name}: {alive.warning}" if lacks_room else "")
    text = alive.warning and f"{name} is degraded: {alive.warning}"
    yield ProblemType.AGENT_DEGRADED.of(cluster, id_, text=None if lacks_room else text)


def of_exposure(
    cluster: str,
    id_: str,
    instance: ContainerInstance,
    nodes: Mapping[int, Set[str]],
    tasks: Iterable[tuple[str, TaskStatus]],
) -> Iterator[Problem]:
    """Yield a problem if an instance's tasks share a machine with a node, without confinement.

    ``nodes`` has the names and addresses of each. ``tasks`` is read only for a confined agent beside one.
    """
    beside = nodes_beside(instance, nodes)
    if not beside or instance.status not in (InstanceStatus.ACTIVE, InstanceStatus.DRAINING):
        return
    keys, where = f"the keys of node {', '.join(map(str, beside))}", f"instance {id_} (cluster {cluster})"
    if instance.attribute(CONFINED) is None:
        advice = "restart its agent with --confine (docs/guides/security.md)"
        yield ProblemType.EXPOSED_KEYS.of(
            text=f"tasks on {where} can read {keys}, on the same machine: {advice}"
        )
    elif earlier := _unconfined(instance, tasks):
        more = f" and {len(earlier) - TASKS_SHOWN} more" if len(earlier) > TASKS_SHOWN else ""
        advice = f"stop {', '.join(earlier[:TASKS_SHOWN])}{more}"
        text = f"tasks that started before --confine on {where} can still read {keys}: {advice}"
        yield ProblemType.EXPOSED_KEYS.of(text=text)


def nodes_beside(instance: ContainerInstance, nodes: Mapping[int, Set[str]]) -> tuple[int, ...]:
    """Return the nodes on an instance's machine."""
    addresses = {instance.address, host_of(instance.logs)} - {""}
    # An agent registers no address if it reaches the journal on loopback only.
    own = {_canonical(host) for host in (instance.host, *(addresses or [LOOPBACK]))}
    if LOOPBACK in own and instance.address:
        own.remove(LOOPBACK)  # only --logs is on loopback
    return tuple(node for node, hosts in sorted(nodes.items()) if not own.isdisjoint(map(_canonical, hosts)))


def _unconfined(instance: ContainerInstance, tasks: Iterable[tuple[str, TaskStatus]]) -> list[str]:
    """Return the tasks that have run since before their agent was confined."""
    try:
        since = float(instance.attribute(SINCE) or 0)
    except ValueError:
        return []
    return [
        task
        for task, status in tasks
        if status.last_status is not LastStatus.STOPPED and (status.started_at or since) < since
    ]


def _canonical(host: str) -> str:
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower()
    return LOOPBACK if address.is_loopback else str(address)
