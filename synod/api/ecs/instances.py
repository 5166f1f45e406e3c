"""Container instances: register, describe, list by expression, drain, deregister."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster import keys, offers
from cluster.codec import RecordInvalid
from cluster.offers.tasks import stopping
from cluster.records import (
    Alive,
    Attribute,
    Cluster,
    ContainerInstance,
    InstanceSettings,
    InstanceStatus,
    Resource,
    StopCode,
    VersionInfo,
)
from cluster.state import ClusterState, InstanceView, TaskView
from journal.errors import JournalError, LeaseNotFound
from journal.offers import LeaseRevoke, Offer, prefix_range
from journal.types import Revision
from synod.api.aws.errors import ApiError, translate
from synod.api.aws.parameters import acts_on
from synod.api.ecs import present
from synod.api.ecs.calls import Call
from synod.api.ecs.clusters import creation
from synod.api.ecs.errors import client, invalid
from synod.api.ecs.expressions import instance_filter
from synod.api.ecs.find import INSTANCES, cluster_of, require_cluster, tags_of
from synod.api.ecs.tasks import give_up

DESCRIBED_MAX = 100
CHANGED_MAX = 10
FORCED = "Container instance deregistration forced by user."
NO_AGENT = "api"
"""The incarnation of an instance that was registered through the API."""


# -- registering ----------------------------------------------------------------------


@acts_on(
    """cluster containerInstanceArn instanceIdentityDocument attributes(name value) tags(key value)
    totalResources(name type doubleValue longValue integerValue stringSetValue)""",
    stored="versionInfo",
    ignored={
        "instanceIdentityDocumentSignature": "the caller's access key authenticates the request",
        "attributes(targetType targetId)": "the target is the instance itself",
        "platformDevices": "placement counts the devices in totalResources",
    },
)
async def register_container_instance(call: Call) -> Mapping[str, Any]:
    """Register an instance, or bring the one that ``containerInstanceArn`` names up to date.

    It counts as connected for ``heartbeat_s`` from now: each word from it makes it so again.
    """
    name = call.arns.read_cluster(call.get("cluster"))
    if name == keys.DEFAULT_CLUSTER:  # which ECS creates on demand
        await call.commit(partial(creation, Cluster(cluster_name=name, created_at=call.now())))
    require_cluster(call.state, name)
    given = call.get("containerInstanceArn")
    instance_id = call.arns.read_instance(given, name) if given else call.new_id()
    if instance_id is None:
        raise invalid("containerInstanceArn belongs to another cluster.")
    wanted = _registration(call)

    def decide(state: ClusterState) -> Offer:
        view = state.instance(name, instance_id)
        if view is None or view.registration is None:
            if given:
                raise client(f"Container instance {instance_id} is not registered.")
            return _first(call, name, instance_id, wanted)
        old = view.registration.record
        if old.status is InstanceStatus.INACTIVE:
            raise client(f"Container instance {instance_id} was deregistered: register as a new one.")
        if old.host:
            raise client(f"Container instance {instance_id} is registered by its own agent.")
        new = replace(
            wanted, status=old.status, registered_at=old.registered_at, host=old.host, folder=old.folder
        )
        _require_free(view, old, new)
        return offers.change_instance(name, instance_id, old, new, view.registration.revision)

    await call.commit(decide)
    await heard(call, name, instance_id, connect=True)
    return _shown(call, name, instance_id)


def _require_free(view: InstanceView, old: ContainerInstance, new: ContainerInstance) -> None:
    """Raise ``ApiError`` where an instance would have less than its tasks hold."""
    left = view.capacity.record if view.capacity else old.capacity()
    for name, had, has, free in (
        ("CPU", old.cpu, new.cpu, left.cpu),
        ("MEMORY", old.memory, new.memory, left.memory),
        *(
            (name, had, new.named.get(name, 0), left.resources.get(name, 0))
            for name, had in old.named.items()
        ),
    ):
        if has < had and free + has - had < 0:
            raise client(f"totalResources: tasks hold {had - free} of {name}, which is more than {has}.")
    for name, before, after, used in (
        ("PORTS", old.ports, new.ports, left.ports),
        ("PORTS_UDP", old.ports_udp, new.ports_udp, left.ports_udp),
    ):
        taken = sorted((set(after) - set(before)) & set(used))
        if taken:
            raise client(f"totalResources: port {taken[0]} of {name} is held by a task.")


def _first(call: Call, cluster: str, instance_id: str, wanted: ContainerInstance) -> Offer:
    registered = offers.register_instance(cluster, instance_id, wanted)
    if not call.get("tags"):
        return registered
    settings = InstanceSettings(tags=tags_of(call))
    put = offers.change_settings(cluster, instance_id, settings, Revision(0), registration=Revision(0))
    return offers.together(registered, put)


def _registration(call: Call) -> ContainerInstance:
    resources = []
    for given in call.get("totalResources", []):
        number = given.get("integerValue") or given.get("longValue") or int(given.get("doubleValue") or 0)
        texts = given.get("stringSetValue")
        resources.append(
            Resource(
                name=given.get("name") or "",
                type=given.get("type") or ("INTEGER" if texts is None else "STRINGSET"),
                integer_value=number if texts is None else None,
                string_set_value=None if texts is None else tuple(texts),
            )
        )
    attributes = [
        Attribute(name=it["name"], value=it.get("value") or None) for it in call.get("attributes", [])
    ]
    if not all(attribute.name for attribute in attributes):
        raise invalid("attributes: an attribute needs a name.")
    version = call.get("versionInfo") or {}
    record = ContainerInstance(
        registered_resources=tuple(resources),
        attributes=tuple(attributes),
        version_info=VersionInfo.from_map(dict(version)) if version else None,
        ec2_instance_id=_machine(call),
        registered_at=call.now(),
    )
    with translate(RecordInvalid, invalid):
        return ContainerInstance.from_map(record.to_map())


def _machine(call: Call) -> str:
    """Return the ``instanceId`` of the identity document, where there is one that can be read."""
    try:
        document = json.loads(call.get("instanceIdentityDocument", "") or "{}")
        found = str(document.get("instanceId", "")) if isinstance(document, dict) else ""
        return found.encode().decode()  # half of a surrogate pair, which JSON can escape, raises
    except ValueError, RecursionError:
        return ""


# -- signs of life --------------------------------------------------------------------


def lease_of(cluster: str, instance_id: str) -> int:
    """Return the lease of an instance without an agent of Synod's: always the same, so that any process
    that hears from it can keep it alive."""
    return int.from_bytes(hashlib.sha256(f"{cluster}/{instance_id}".encode()).digest()[:6], "big") + 1


async def heard(call: Call, cluster: str, instance_id: str, *, connect: bool = False) -> None:
    """Take a word from an instance that was registered through the API as its heartbeat.

    ``connect``: make it connected if it is not; an instance of an agent's is left alone.
    """
    view = call.state.instance(cluster, instance_id)
    if view is None or view.registration is None or view.status is InstanceStatus.INACTIVE:
        return
    if view.alive is not None and view.alive.record.incarnation != NO_AGENT:
        return
    lease = lease_of(cluster, instance_id)
    if view.alive is not None:
        try:
            await call.api.journal.keep_alive(lease)
            return
        except LeaseNotFound:
            pass
        except JournalError:
            return  # it will be heard again
    elif not connect and view.registration.record.host:
        return
    await call.commit(lambda state: _connect(call, state, cluster, instance_id, lease))


def _connect(call: Call, state: ClusterState, cluster: str, instance_id: str, lease: int) -> Offer | None:
    view = state.instance(cluster, instance_id)
    if view is None or view.registration is None or view.connected or view.status is InstanceStatus.INACTIVE:
        return None
    return offers.connect(
        cluster,
        instance_id,
        Alive(incarnation=NO_AGENT, connected_at=call.now()),
        lease=lease,
        ttl_ms=round(call.api.settings.heartbeat_s * 1000),
        registration=view.registration.revision,
        at=state.revision,
    )


# -- looking --------------------------------------------------------------------------


@acts_on("cluster containerInstances include")
async def describe_container_instances(call: Call) -> Mapping[str, Any]:
    views, failures = INSTANCES.each(
        call, cluster_of(call), call.limited("containerInstances", DESCRIBED_MAX)
    )
    found = [present.instance(call, view, with_tags=call.includes("TAGS")) for view in views]
    return {"containerInstances": found, "failures": failures}


@acts_on("cluster filter status maxResults nextToken")
async def list_container_instances(call: Call) -> Mapping[str, Any]:
    """List the instances that fit ``filter`` and ``status`` (without it: all but INACTIVE ones)."""
    cluster = cluster_of(call)
    wanted = call.page()
    status = call.get("status")
    if status not in (None, "ACTIVE", "DRAINING"):
        return {"containerInstanceArns": []}  # nothing is ever in the other states here
    fits = instance_filter(call.state, call.get("filter"))
    found = call.state.list_instances(
        cluster,
        status=InstanceStatus(status) if status else None,
        keep=fits,
        after=wanted.after or None,
        limit=wanted.size,
    )
    return {
        "containerInstanceArns": [call.arns.instance(cluster, view.id) for view in found.items],
        "nextToken": wanted.next(found.more, found.items[-1].id if found.items else ""),
    }


# -- changing -------------------------------------------------------------------------


@acts_on("cluster containerInstances status")
async def update_container_instances_state(call: Call) -> Mapping[str, Any]:
    """Drain instances, or make them ACTIVE again."""
    cluster = cluster_of(call)
    status = call.get("status")
    if status not in ("ACTIVE", "DRAINING"):
        raise invalid("status must be ACTIVE or DRAINING.")
    views, failures = INSTANCES.each(
        call,
        cluster,
        call.limited("containerInstances", CHANGED_MAX),
        lambda view: {"reason": "INACTIVE"} if view.status is InstanceStatus.INACTIVE else None,
    )
    for view in views:
        await call.commit(partial(_set_status, cluster, view.id, InstanceStatus(status)))
    found = [present.instance(call, call.state.instance(cluster, view.id) or view) for view in views]
    return {"containerInstances": found, "failures": failures}


@acts_on("cluster containerInstance force")
async def deregister_container_instance(call: Call) -> Mapping[str, Any]:
    """Make an instance INACTIVE for good. It must have no tasks, and its logs are moved first.

    With ``force`` its tasks are to stop, and its logs stay behind.
    """
    cluster = cluster_of(call)
    view = INSTANCES.require(call, cluster, call.get("containerInstance", ""))
    force = call.get("force", False)

    def stop(task_id: str, state: ClusterState) -> Offer | None:
        task = state.task(cluster, task_id)
        return stopping(task, StopCode.TERMINATION_NOTICE, FORCED, call.now()) if task else None

    def report_stopped(task_id: str, state: ClusterState) -> Offer | None:
        task = state.task(cluster, task_id)
        return give_up(task, call.now()) if task and not task.stopped else None

    def leave(state: ClusterState) -> Offer | None:
        offer = _leave(cluster, view.id, force, state)
        return offers.together(offer, still_empty(state)) if offer and still_empty else offer

    still_empty = None
    if (
        call.api.empty_of_logs
        and view.record.logs
        and not force
        and _leave(cluster, view.id, force, call.state)
    ):
        still_empty = await call.api.empty_of_logs(call, view)
    await call.commit(leave)
    for task in _running(call.state, cluster, view.id) if force else ():
        await call.commit(partial(stop, task.id))
        if not view.record.host:  # no agent will
            await call.commit(partial(report_stopped, task.id))
    await _disconnect(call, cluster, view.id)
    return _shown(call, cluster, view.id)


def _set_status(cluster: str, instance_id: str, status: InstanceStatus, state: ClusterState) -> Offer | None:
    view = state.instance(cluster, instance_id)
    if view is None or view.registration is None or view.status is status:
        return None
    return offers.set_instance_status(cluster, instance_id, view.record, view.registration.revision, status)


def _leave(cluster: str, instance_id: str, force: bool, state: ClusterState) -> Offer | None:
    """Make an instance INACTIVE; without ``force`` only if no task comes to it meanwhile."""
    offer = _set_status(cluster, instance_id, InstanceStatus.INACTIVE, state)
    if offer is None or force:
        return offer
    if _running(state, cluster, instance_id):
        raise invalid("Found running tasks on the instance.")
    tasks = prefix_range(keys.tasks_of(cluster, instance_id))
    return offers.together(offer, Offer(mutations=(), ranges=(tasks,), at=state.revision))


def _running(state: ClusterState, cluster: str, instance_id: str) -> list[TaskView]:
    return [task for task in state.tasks(cluster, instance=instance_id) if not task.stopped]


async def _disconnect(call: Call, cluster: str, instance_id: str) -> None:
    """End the lease by which the agent counts as alive: an agent of Synod's then looks what has become of its
    instance, stops what runs, and ends. Without this it would find out when it is started again."""
    try:
        alive = await call.api.journal.get(keys.alive(cluster, instance_id))
        if alive is None:
            return
        revision = await call.api.journal.offer(Offer((LeaseRevoke(alive.lease),)))
    except JournalError:
        return  # it has ended by itself, or will when the agent does
    await call.api.live.reached(revision)


@acts_on("cluster containerInstance")
async def update_container_agent(call: Call) -> Mapping[str, Any]:
    """There is no other version of the agent to be had from here: that is what ECS says then."""
    cluster = cluster_of(call)
    view = INSTANCES.require(call, cluster, call.get("containerInstance", ""))
    if view.record.version_info is None:
        raise ApiError("MissingVersionException", "The agent's version is unknown.")
    raise ApiError("NoUpdateAvailableException", "Agents cannot be updated through the API.")


def _shown(call: Call, cluster: str, instance_id: str) -> Mapping[str, Any]:
    view = INSTANCES.require(call, cluster, instance_id)
    return {"containerInstance": present.instance(call, view, with_tags=True)}
