"""Recognizes running processes that are older than the oldest release that this one works with. PURE.

Only what runs counts. The record of an agent that is not connected may be of any release: it is replaced when
the agent starts again.
"""

from collections.abc import Iterable

from journal.model.heartbeats import LEVEL_OF_1_1
lazy from cluster.state import ClusterState, InstanceView
lazy from journal.status import NodeStatus

OLDEST_RELEASE = "1.1.0"
WAY_FORWARD = f"Upgrade it to {OLDEST_RELEASE} first, or stop the whole cluster and start it on this release"
OLDEST_AGENTS_ATTRIBUTE = "synod.lends-volumes"
"""Agents register it from that release on. Their version would not do: run from source, they report "0"."""
OLDEST_BALANCERS_FIELD = b"listenersRevision"
"""Balancers report it from that release on. This is its name in a record that has not been parsed."""
ID_SHOWN = 8


def refusal(process: str) -> str:
    """Return the sentences that refuse a process, which is named as the functions below name it."""
    return f"{process} is older than {OLDEST_RELEASE}. {WAY_FORWARD}"


def outdated_programs(statuses: Iterable[NodeStatus]) -> list[str]:
    """Name the schedulers and API processes. Those before 0.3.0.dev0 send no heartbeats to name."""
    heartbeats = (heartbeat for status in statuses for heartbeat in status.processes)
    return sorted(
        {
            f"{heartbeat.program} {heartbeat.name}"
            for heartbeat in heartbeats
            if heartbeat.program in ("scheduler", "api") and heartbeat.level < LEVEL_OF_1_1
        }
    )


def has_outdated_agent(view: InstanceView) -> bool:
    """Say whether an instance has such an agent. One that was registered through the API has no ``host``."""
    if OLDEST_AGENTS_ATTRIBUTE in view.attributes or not view.connected:
        return False
    return bool(view.record.host and view.record.version_info)


def agent_of(view: InstanceView) -> str:
    return f"the agent of instance {view.id[:ID_SHOWN]} on {view.record.host}"


def outdated_agents(state: ClusterState) -> list[str]:
    views = (view for cluster in state.cluster_names() for view in state.instances(cluster))
    return sorted(agent_of(view) for view in views if has_outdated_agent(view))


def outdated_balancers(state: ClusterState) -> list[str]:
    processes = state.balancer_processes.items()
    return sorted(f"balancer {name}" for name, at in processes if at.record.listeners_revision is None)
