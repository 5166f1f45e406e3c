"""Finds the other agents of a cluster."""

from contextlib import suppress

from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.records import ContainerInstance
from journal.client import Journal
from journal.offers import prefix_range


async def registered(journal: Journal, cluster: str) -> dict[str, ContainerInstance]:
    """Return the instances by id. Raises ``JournalError``."""
    prefix, instances = Kind.INSTANCE.key(cluster), {}
    for key, record in (await journal.scan(*prefix_range(prefix))).items:
        with suppress(RecordInvalid):
            instances[key.removeprefix(prefix).decode()] = ContainerInstance.unpack(record.value)
    return instances
