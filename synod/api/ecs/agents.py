"""ECS's agent calls: poll endpoint discovery, and state changes of tasks and containers.

For agents of other people's, written against the API: an instance that was registered by an agent
of Synod's is reported on by that agent alone, in the journal.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from cluster.codec import RecordInvalid
from cluster.records import ContainerStatus, DesiredStatus, LastStatus, NetworkBinding, StopCode, TaskStatus
from cluster.records.tasks import NOWHERE
from cluster.records.transitions import TASK_LAST, may_become
from cluster.state import ClusterState, TaskView
from journal.offers import Offer
from synod.api.aws.errors import translate
from synod.api.aws.parameters import acts_on
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import invalid
from synod.api.ecs.find import TASKS, cluster_of
from synod.api.ecs.instances import NO_AGENT, heard
from synod.api.ecs.tasks import reporting

ORDER = list(LastStatus)
CONTAINERS_MAX = 20
ACKNOWLEDGED = {"acknowledgment": "ACK"}
_CONTAINER = (
    "containerName runtimeId status exitCode reason"
    " networkBindings(bindIP containerPort hostPort protocol containerPortRange hostPortRange)"
)
_NO_ATTACHMENTS = {"attachments": "a third-party agent's tasks have no attachments"}


@acts_on("cluster containerInstance")
async def discover_poll_endpoint(call: Call) -> Mapping[str, Any]:
    """Say where an agent finds the API: here. It counts as a sign of life of the instance it names."""
    if call.get("containerInstance"):
        cluster = cluster_of(call)
        instance = call.arns.read_instance(call.get("containerInstance"), cluster)
        if instance:
            await heard(call, cluster, instance)
    here = f"{call.url}/"
    return {"endpoint": here, "telemetryEndpoint": here}


@acts_on(
    "cluster task status reason pullStartedAt pullStoppedAt executionStoppedAt"
    f" containers({_CONTAINER} imageDigest)",
    ignored={**_NO_ATTACHMENTS, "managedAgents": "there are no managed agents"},
)
async def submit_task_state_change(call: Call) -> Mapping[str, Any]:
    """Take note of what became of a task. What is no news, or comes too late, changes nothing."""
    said = _status(call.get("status"))
    containers = call.limited("containers", CONTAINERS_MAX, least=0)

    def changed(view: TaskView, status: TaskStatus) -> TaskStatus:
        for container in containers:
            status = _with_container(status, container.get("containerName"), container)
        if said is not None:
            status = replace(status, last_status=said)
        return replace(
            status,
            pull_started_at=call.get("pullStartedAt", status.pull_started_at),
            pull_stopped_at=call.get("pullStoppedAt", status.pull_stopped_at),
            execution_stopped_at=call.get("executionStoppedAt", status.execution_stopped_at),
        )

    return await _report(call, changed)


@acts_on(f"cluster task {_CONTAINER}")
async def submit_container_state_change(call: Call) -> Mapping[str, Any]:
    """Take note of what became of a container. The task is as far as the container that is least far."""

    def changed(view: TaskView, status: TaskStatus) -> TaskStatus:
        status = _with_container(status, call.get("containerName"), call.params)
        return replace(status, last_status=_least(call, view, status))

    return await _report(call, changed)


@acts_on("cluster", ignored=_NO_ATTACHMENTS)
async def submit_attachment_state_changes(call: Call) -> Mapping[str, Any]:
    """There are no attachments here: there is nothing to take note of."""
    cluster_of(call)
    return ACKNOWLEDGED


async def _report(call: Call, changed: Callable[[TaskView, TaskStatus], TaskStatus]) -> Mapping[str, Any]:
    """Change the status of the call's task. This counts as a heartbeat of its instance."""
    cluster = cluster_of(call)
    task = TASKS.require(call, cluster, call.get("task", ""))
    if task.instance == NOWHERE:
        raise invalid("The task is on no container instance.")
    on = call.state.instance(cluster, task.instance)
    if on and (on.record.host or (on.alive and on.alive.record.incarnation != NO_AGENT)):
        raise invalid("The task is reported on by its own agent.")
    await heard(call, cluster, task.instance, connect=True)

    def decide(_: ClusterState) -> Offer | None:
        view = TASKS.require(call, cluster, task.id)
        old = view.status.last_status if view.status else None
        with translate(RecordInvalid, invalid):
            status = changed(view, view.status or TaskStatus(last_status=LastStatus.PENDING))
            status = TaskStatus.from_map(_ends(call, view, status).to_map())
        is_late = old is LastStatus.STOPPED or not may_become(TASK_LAST, old, status.last_status)
        return None if is_late or status == view.status else reporting(view, status)

    await call.commit(decide)
    return ACKNOWLEDGED


def _ends(call: Call, view: TaskView, status: TaskStatus) -> TaskStatus:
    """Return the status with the times and reasons that go with it."""
    now = call.now()
    if status.last_status is not LastStatus.PENDING and status.started_at is None:
        ran = any(c.last_status is not LastStatus.PENDING for c in status.containers)
        if status.last_status is LastStatus.RUNNING or ran:
            status = replace(status, started_at=now)
    if status.last_status is not LastStatus.STOPPED:
        return status
    told = view.task.desired_status is DesiredStatus.STOPPED
    code = StopCode.ESSENTIAL_CONTAINER_EXITED if status.started_at else StopCode.TASK_FAILED_TO_START
    reason = call.get("reason") or (
        view.task.stopped_reason if told else "Essential container in task exited"
    )
    return replace(
        status,
        stop_code=(view.task.stop_code if told else None) or code,
        stopped_reason=reason,
        stopped_at=now,
        execution_stopped_at=status.execution_stopped_at or now,
        containers=tuple(replace(c, last_status=LastStatus.STOPPED) for c in status.containers),
    )


def _with_container(status: TaskStatus, name: str | None, said: Mapping[str, Any]) -> TaskStatus:
    """Return the status with what is said of one container."""
    if not name:
        raise invalid("containerName is required.")
    known = next((c for c in status.containers if c.name == name), None)
    before = known or ContainerStatus(name=name, last_status=LastStatus.PENDING)
    new = _status(said.get("status"))
    if new is None or ORDER.index(new) < ORDER.index(before.last_status):
        new = before.last_status
    bindings = before.network_bindings
    if said.get("networkBindings") is not None:
        bindings = tuple(NetworkBinding.from_map(it, "networkBindings") for it in said["networkBindings"])
    after = replace(
        before,
        last_status=new,
        exit_code=before.exit_code if said.get("exitCode") is None else said["exitCode"],
        reason=said.get("reason") or before.reason,
        runtime_id=said.get("runtimeId") or before.runtime_id,
        image_digest=said.get("imageDigest") or before.image_digest,
        network_bindings=bindings,
    )
    others = tuple(c for c in status.containers if c.name != name)
    return replace(status, containers=(*others, after))


def _least(call: Call, view: TaskView, status: TaskStatus) -> LastStatus:
    """Return what a task is by its containers; one that nothing was said of is PENDING."""
    at = call.state.definition(view.task.task_definition)
    names = {c.name for c in at.record.container_definitions} if at else set()
    known = {c.name: c.last_status for c in status.containers}
    least = min((known.get(name, LastStatus.PENDING) for name in sorted(names | set(known))), key=ORDER.index)
    return max(least, status.last_status, key=ORDER.index)


def _status(text: str | None) -> LastStatus | None:
    if text is not None and text not in ORDER:
        raise invalid(f"status {text[:40]!r} is not one of {', '.join(LastStatus)}.")
    return None if text is None else LastStatus(text)
