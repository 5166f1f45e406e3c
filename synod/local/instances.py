"""Drops the agents of a local cluster whose container instances were removed: they are of no more use."""

from functools import partial

from synod.admin.probe import in_thread
from synod.local.tasks import has_registered
lazy from agent.decide.subnets import instances_of
lazy from cluster.keys import DEFAULT_CLUSTER, Kind, parse, within
lazy from cluster.records import InstanceStatus
lazy from journal.client import ClientConfig, connect
lazy from journal.offers import prefix_range
lazy from synod.local.cluster import LocalCluster


def forget_removed(cluster: LocalCluster, timeout_s: float) -> list[int]:
    """Drop from the plan the agents whose instances were removed, by whatever means; return their numbers.

    Raises what ``Journal.scan`` raises.
    """
    before = [number for number in cluster.agents if cluster.instance_of(number)]
    if not before:
        return []
    cluster.forget_instances(in_thread(partial(_removed, cluster, timeout_s)))
    return sorted(set(before) - set(cluster.agents))


async def _removed(cluster: LocalCluster, timeout_s: float) -> set[str]:
    config = ClientConfig(timeout_s=timeout_s)
    async with connect(
        cluster.endpoints, cluster=cluster.cluster_id, config=config, **cluster.terms
    ) as journal:
        await journal.status()
        # Before the scan: an agent that registers after it must not look like one whose record was erased.
        registered = [n for n in cluster.agents if has_registered(cluster.agent_folder(n), journal.history)]
        reply = await journal.scan(*prefix_range(within(DEFAULT_CLUSTER, Kind.INSTANCE)))
    known = {at.instance for key, _ in reply.items if (at := parse(key))}
    removed = {instance for n in registered if (instance := cluster.instance_of(n)) and instance not in known}
    records = instances_of(reply.items)
    return removed | {name for name, record in records.items() if record.status is InstanceStatus.INACTIVE}
