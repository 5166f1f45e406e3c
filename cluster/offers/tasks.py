"""Offers that place, stop, report on and delete tasks. PURE."""

from dataclasses import replace

from cluster import keys
from cluster.offers.common import give_back, label_of, put_if, take
from cluster.offers.shares import charging, refunding
from cluster.records import DesiredStatus, LastStatus, ServiceTask, StopCode, Task, TaskStatus
from cluster.records.shares import Charge, charge_of
from cluster.records.transitions import TASK_DESIRED, TASK_LAST, IllegalTransition, check
from cluster.state import TaskView
from journal.offers import Delete, Mutation, Offer, Put, prefix_range
from journal.types import Revision


def place(
    cluster: str,
    instance: str,
    task_id: str,
    task: Task,
    *,
    at: Revision,
    by: str = "run-task",
    alone: bool = False,
) -> Offer:
    """Put a task on an instance and claim what it needs there; all or nothing.

    ``at`` is the revision of the state in which the instance was seen ACTIVE and connected, and
    the task definition ACTIVE (and its service as it is). ``alone``: the instance's tasks must
    be those of that state too, for a constraint that looks at them. A task of a service comes
    with its line of the service's index, and a team's task is charged to its quota.
    """
    check(TASK_DESIRED, None, task.desired_status, f"task {task_id}")
    task_key = keys.task(cluster, instance, task_id)
    mutations: list[Mutation] = take(keys.capacity(cluster, instance), task.claim)
    mutations.append(Put(task_key, task.pack()))
    if task.is_charged:
        mutations += charging(cluster, instance, task_id, task)
    reads = [
        keys.instance(cluster, instance),
        keys.settings(cluster, instance),
        keys.alive(cluster, instance),
        keys.task_definition(task.task_definition),
    ]
    if task.service:
        reads.append(keys.service(cluster, task.service))
        line = ServiceTask(instance=instance, deployment=task.started_by)
        mutations.append(Put(keys.service_task(cluster, task.service, task_id), line.pack()))
    return Offer(
        mutations=tuple(mutations),
        reads=tuple(reads),
        ranges=(prefix_range(keys.tasks_of(cluster, instance)),) if alone else (),
        expect=((task_key, 0),),
        at=at,
        label=label_of(f"{by}: place {task_id}"),
    )


def stop(
    cluster: str,
    instance: str,
    task_id: str,
    task: Task,
    revision: Revision,
    *,
    code: StopCode,
    reason: str,
    now: float,
) -> Offer:
    """Ask for a task to stop; ``revision`` is where its record stands. Claims stay until it has stopped."""
    key = keys.task(cluster, instance, task_id)
    return put_if(key, revision, stopped(task, code=code, reason=reason, now=now), f"stop {task_id}")


def stopping(view: TaskView, code: StopCode, reason: str, now: float) -> Offer | None:
    """Return the offer that asks a task to stop; None if it was asked already, or has stopped."""
    if view.desired is None or view.stopped or view.task.desired_status is DesiredStatus.STOPPED:
        return None
    where = view.cluster, view.instance, view.id
    return stop(*where, view.task, view.desired.revision, code=code, reason=reason, now=now)


def stopped(task: Task, *, code: StopCode, reason: str, now: float) -> Task:
    """Return the task as it is desired after a stop. Raises ``IllegalTransition`` if it was stopped."""
    if task.desired_status is DesiredStatus.STOPPED:
        raise IllegalTransition("the task's desiredStatus is STOPPED already")
    return replace(
        task, desired_status=DesiredStatus.STOPPED, stopping_at=now, stop_code=code, stopped_reason=reason
    )


def abandon(
    cluster: str,
    instance: str,
    task_id: str,
    task: Task,
    revision: Revision,
    *,
    code: StopCode,
    reason: str,
    now: float,
    status_revision: Revision | None = None,
) -> Offer:
    """Give up a task on an instance whose agent is gone, so that it can be replaced elsewhere.

    It is to stop, should its agent come back, and its service counts it no more; its claim stays
    until it is known to have stopped. Rejected where the agent is connected again. Given the revision of
    its status (0: none), which must not be STOPPED, its team gets its charge back now.
    """
    key = keys.task(cluster, instance, task_id)
    mutations: list[Mutation] = []
    expect = [(key, revision), (keys.alive(cluster, instance), 0)]
    given_up = task
    if status_revision is not None and (task.team or task.job or task.framework):
        given_up = replace(task, abandoned=True)
        expect.append((keys.status(cluster, instance, task_id), status_revision))
    if task.desired_status is not DesiredStatus.STOPPED:
        given_up = stopped(given_up, code=code, reason=reason, now=now)
    if given_up != task:
        mutations.append(Put(key, given_up.pack()))
    if task.service:
        mutations.append(Delete(keys.service_task(cluster, task.service, task_id)))
    if task.is_charged and not given_up.is_charged:
        mutations += refunding(cluster, instance, task_id, task.team, charge_of(task.claim))
    return Offer(
        mutations=tuple(mutations),
        expect=tuple(expect),
        label=label_of(f"abandon {task_id}"),
    )


def abandoning(view: TaskView, code: StopCode, reason: str, now: float) -> Offer:
    """Return ``abandon`` of a task as the state has it."""
    assert view.desired is not None
    where, seen = (view.cluster, view.instance, view.id), view.observed.revision if view.observed else 0
    status = None if view.stopped else Revision(seen)
    offer = abandon(
        *where, view.task, view.desired.revision, code=code, reason=reason, now=now, status_revision=status
    )
    if view.is_unseen:  # its agent may be connected, and replaces the status as soon as it sees the task
        return offer._replace(
            expect=((keys.task(*where), view.desired.revision), (keys.status(*where), seen))
        )
    return offer


def change_task(cluster: str, instance: str, task_id: str, old: Task, new: Task, revision: Revision) -> Offer:
    """Change what does not touch the claim (tags, protection) of a task whose record is at ``revision``."""
    check(TASK_DESIRED, old.desired_status, new.desired_status, f"task {task_id}")
    if replace(new, tags=old.tags, protected_until=old.protected_until) != old:
        raise IllegalTransition(f"task {task_id}: only tags and protection may be changed")
    return put_if(keys.task(cluster, instance, task_id), revision, new, f"change task {task_id}")


def pass_claim(holder: TaskView, follower: TaskView, task: Task) -> Offer:
    """Move a claim and its charge to a task that runs under it. ``task``: the record that this is to have."""
    cluster, instance = holder.cluster, holder.instance
    mutations: list[Mutation] = []
    expect: list[tuple[bytes, int]] = []
    passed = holder.task.with_claim_of(follower.id), task.with_claim_of("")
    for view, record in zip((holder, follower), passed, strict=True):
        assert view.desired is not None and not view.stopped and not view.task.abandoned
        key, seen = keys.task(cluster, instance, view.id), view.observed.revision if view.observed else 0
        mutations.append(Put(key, record.pack()))
        expect += [(key, view.desired.revision), (keys.status(cluster, instance, view.id), seen)]
    if holder.task.is_charged:
        charge = Charge(team=holder.task.team, amounts=charge_of(holder.task.claim))
        mutations.append(Delete(keys.charge(cluster, instance, holder.id)))
        mutations.append(Put(keys.charge(cluster, instance, follower.id), charge.pack()))
    return Offer(tuple(mutations), expect=tuple(expect), label=label_of(f"pass the claim of {holder.id}"))


def hand_back(cluster: str, instance: str, task_id: str, task_revision: Revision) -> Offer:
    """Delete a task of a relay that has no claim, and will not be started here. It waits for room again."""
    key = keys.task(cluster, instance, task_id)
    expect = (key, task_revision), (keys.status(cluster, instance, task_id), 0)
    return Offer((Delete(key),), expect=expect, label=label_of(f"hand back {task_id}"))


def report(
    cluster: str,
    instance: str,
    task_id: str,
    task: Task,
    task_revision: Revision,
    status: TaskStatus,
    *,
    before: TaskStatus | None,
    before_revision: Revision,
) -> Offer:
    """Report what became of a task. STOPPED releases its claim, its charge and its line in a service.

    ``before`` and ``before_revision`` are the status record that this one replaces (None, 0: none),
    ``task_revision`` is where the task's own record stands.
    """
    old = before.last_status if before else None
    check(TASK_LAST, old, status.last_status, f"task {task_id}")
    status_key, task_key = keys.status(cluster, instance, task_id), keys.task(cluster, instance, task_id)
    mutations: list[Mutation] = [Put(status_key, status.pack())]
    if status.last_status is LastStatus.STOPPED and old is not LastStatus.STOPPED:
        if not task.claim_of:
            mutations += give_back(keys.capacity(cluster, instance), task.claim)
        if task.service:
            mutations.append(Delete(keys.service_task(cluster, task.service, task_id)))
        if task.is_charged:
            mutations += refunding(cluster, instance, task_id, task.team, charge_of(task.claim))
    return Offer(
        mutations=tuple(mutations),
        expect=((status_key, before_revision), (task_key, task_revision)),
        label=label_of(f"agent {instance}: {status.last_status} {task_id}"),
    )


def forget(
    cluster: str,
    instance: str,
    task_id: str,
    task_revision: Revision,
    status: TaskStatus,
    status_revision: Revision,
    *,
    job: str = "",
    is_launched: bool = False,
) -> Offer:
    """Delete the records of a task that has STOPPED (so its claim is released already).

    For a task of a ``job``, it is rejected until the scheduler has recorded the attempt's outcome. For one
    that a framework has launched, until the framework has been told of its end.
    """
    if status.last_status is not LastStatus.STOPPED:
        raise IllegalTransition(f"task {task_id} is {status.last_status}: its records cannot be erased yet")
    task_key, status_key = keys.task(cluster, instance, task_id), keys.status(cluster, instance, task_id)
    recorded = [(keys.open_attempt(cluster, job, task_id), 0)] if job else []
    if is_launched:
        recorded.append((keys.Kind.LAUNCH.key(cluster, instance, task_id), 0))
    return Offer(
        mutations=(Delete(task_key), Delete(status_key)),
        expect=((task_key, task_revision), (status_key, status_revision), *recorded),
        label=label_of(f"forget {task_id}"),
    )
