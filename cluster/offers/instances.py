"""Offers for container instances: registration, settings, liveness. PURE."""

from dataclasses import replace

from cluster import keys
from cluster.keys import Kind
from cluster.offers.common import delete_if, label_of, move, put_if
from cluster.records import Alive, Away, ContainerInstance, InstanceSettings, InstanceStatus
from cluster.records.transitions import INSTANCE, IllegalTransition, check
from journal.offers import Delete, DeleteRange, LeaseGrant, Mutation, Offer, Put, prefix_range
from journal.types import Revision


def register_instance(cluster: str, instance: str, record: ContainerInstance) -> Offer:
    """Register a container instance for the first time, with all it has to give.

    This is the only offer that ever puts a capacity record.
    """
    instance_key, capacity_key = keys.instance(cluster, instance), keys.capacity(cluster, instance)
    check(INSTANCE, None, record.status, f"container instance {instance}")
    return Offer(
        mutations=(Put(instance_key, record.pack()), Put(capacity_key, record.capacity().pack())),
        expect=((instance_key, 0), (capacity_key, 0)),
        label=label_of(f"register {instance}"),
    )


def change_instance(
    cluster: str, instance: str, old: ContainerInstance, new: ContainerInstance, revision: Revision
) -> Offer:
    """Replace a registration that is at ``revision``; capacity moves by what was added or taken away.

    Rejected (BOUNDS, SET) where more is taken away than is free: tasks keep what they have.
    """
    check(INSTANCE, old.status, new.status, f"container instance {instance}")
    instance_key = keys.instance(cluster, instance)
    moved = move(keys.capacity(cluster, instance), old.capacity(), new.capacity())
    return Offer(
        mutations=(Put(instance_key, new.pack()), *moved),
        expect=((instance_key, revision),),
        label=label_of(f"change instance {instance}"),
    )


def nobody_registered(cluster: str, at: Revision) -> Offer:
    """Return the condition that no registration has changed since ``at``: for what none may share."""
    return Offer(mutations=(), ranges=(prefix_range(keys.within(cluster, Kind.INSTANCE)),), at=at)


def connect(
    cluster: str,
    instance: str,
    alive: Alive,
    *,
    lease: int,
    ttl_ms: int,
    registration: Revision,
    at: Revision,
    grant: bool = True,
) -> Offer:
    """Say that the agent is connected, for as long as its lease lives.

    Stands on the registration as it is at revision ``registration``, so that an instance
    deregistered in the meantime does not come back to life. ``grant``: the lease is granted by
    the same offer.
    """
    mutations: list[Mutation] = [LeaseGrant(lease, ttl_ms)] if grant else []
    mutations.append(Put(keys.alive(cluster, instance), alive.pack(), lease))
    return Offer(
        mutations=tuple(mutations),
        expect=((keys.instance(cluster, instance), registration),),
        at=at,
        label=label_of(f"connect {instance}"),
    )


def change_alive(cluster: str, instance: str, alive: Alive, revision: Revision, *, lease: int) -> Offer:
    """Replace a connected agent's sign of life, which is at ``revision``."""
    key = keys.alive(cluster, instance)
    label = label_of(f"instance {instance}: {alive.trouble or 'ready'}")
    return Offer((Put(key, alive.pack(), lease),), expect=((key, revision),), label=label)


def set_instance_status(
    cluster: str, instance: str, record: ContainerInstance, revision: Revision, status: InstanceStatus
) -> Offer:
    """Drain, reactivate or deregister an instance whose record is at ``revision``."""
    check(INSTANCE, record.status, status, f"container instance {instance}")
    key = keys.instance(cluster, instance)
    return put_if(key, revision, replace(record, status=status), f"instance {instance}: {status}")


def change_settings(
    cluster: str, instance: str, settings: InstanceSettings, revision: Revision, *, registration: Revision
) -> Offer:
    """Replace the settings of an instance; they are at ``revision`` (0: none yet)."""
    registered = keys.instance(cluster, instance), registration
    return put_if(keys.settings(cluster, instance), revision, settings, f"settings of {instance}", registered)


def note_away(cluster: str, instance: str, since: float, *, registration: Revision) -> Offer:
    """Take note that an agent is away, unless it is back, or somebody has."""
    also = (keys.alive(cluster, instance), 0), (keys.instance(cluster, instance), registration)
    return put_if(keys.away(cluster, instance), 0, Away(since=since), f"{instance} is away", *also)


def note_back(cluster: str, instance: str, revision: Revision) -> Offer:
    """Take back the note that is at ``revision``."""
    return delete_if(keys.away(cluster, instance), revision, f"{instance} is back")


def forget_instance(
    cluster: str, instance: str, record: ContainerInstance, revision: Revision, *, at: Revision
) -> Offer:
    """Delete all records of an INACTIVE instance that was seen without tasks at revision ``at``."""
    if record.status is not InstanceStatus.INACTIVE:
        raise IllegalTransition(
            f"container instance {instance} is {record.status}: its records cannot be erased"
        )
    key = keys.instance(cluster, instance)
    others = (
        keys.settings(cluster, instance),
        keys.capacity(cluster, instance),
        keys.away(cluster, instance),
        keys.inventory(cluster, instance),
    )
    holds = DeleteRange(*prefix_range(keys.Kind.HOLD.key(cluster, instance)))  # or a namesake gets their room
    return Offer(
        mutations=(Delete(key), *map(Delete, others), Delete(keys.alive(cluster, instance)), holds),
        expect=((key, revision),),
        ranges=(prefix_range(keys.tasks_of(cluster, instance)),),
        at=at,
        label=label_of(f"forget instance {instance}"),
    )
