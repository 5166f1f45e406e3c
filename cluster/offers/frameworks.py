"""Offers that a Mesos master submits on behalf of its frameworks. PURE."""

import random
from collections.abc import Mapping
from dataclasses import replace

from cluster import keys
from cluster.kinds import Kind, digest
from cluster.offers.common import label_of, put_if, together
from cluster.offers.shares import release_hold, take_hold
from cluster.offers.tasks import place
from cluster.records import Task
from cluster.records.frameworks import (
    Framework,
    FrameworkMessage,
    Launch,
    LaunchedExecutor,
    LaunchedTask,
    Notice,
    OfferFilter,
    Subscription,
)
from cluster.records.shares import Hold
from cluster.state import At, ClusterState
from journal.offers import Delete, DeleteRange, Mutation, Offer, Put, prefix_range

ANSWER = "answer resource offers"
"""Ends the label of an ACCEPT or DECLINE. A hold that goes under any other label was rescinded."""


def framework_of(state: ClusterState, cluster: str, framework: str) -> At[Framework] | None:
    return state.records(Kind.FRAMEWORK, cluster).get(framework)


def subscription_of(state: ClusterState, cluster: str, framework: str) -> At[Subscription] | None:
    return state.records(Kind.SUBSCRIPTION, cluster).get(framework)


def notices(state: ClusterState, cluster: str, framework: str) -> Mapping[str, At[Notice]]:
    return state.records(Kind.FRAMEWORK_NOTICE, cluster, framework)


def number(state: ClusterState, rng: random.Random, index: int = 0) -> str:
    """Return a name for a message or a notice, which sorts after those that the state has."""
    return f"{state.revision:020d}-{index:04d}-{rng.getrandbits(32):08x}"


def launched_task(state: ClusterState, cluster: str, framework: str, task_id: str) -> At[LaunchedTask] | None:
    return state.records(Kind.LAUNCHED_TASK, cluster, framework).get(digest(task_id))


def launched_executor(
    state: ClusterState, cluster: str, framework: str, instance: str, executor_id: str
) -> At[LaunchedExecutor] | None:
    return state.records(Kind.LAUNCHED_EXECUTOR, cluster, framework).get(digest(f"{instance} {executor_id}"))


# -- frameworks -----------------------------------------------------------------------


def put_framework(state: ClusterState, cluster: str, framework: str, record: Framework) -> Offer:
    """Write a framework's record, if it is still as the state has it."""
    before = framework_of(state, cluster, framework)
    key = Kind.FRAMEWORK.key(cluster, framework)
    return put_if(key, before.revision if before else 0, record, f"change framework {framework}")


def put_subscription(state: ClusterState, cluster: str, framework: str, record: Subscription) -> Offer:
    """Write a subscription under its lease, if the key is still as the state has it."""
    before, key = subscription_of(state, cluster, framework), Kind.SUBSCRIPTION.key(cluster, framework)
    return Offer(
        (Put(key, record.pack(), record.lease),),
        expect=((key, before.revision if before else 0),),
        label=label_of(f"change the subscription of framework {framework}"),
    )


def subscribe(
    state: ClusterState, cluster: str, framework: str, record: Framework, subscription: Subscription
) -> Offer:
    """Register a framework or take it back. The subscription replaces any other; the filters are dropped."""
    return together(
        put_framework(state, cluster, framework, replace(record, disconnected_at=None, spared_until=None)),
        put_subscription(state, cluster, framework, subscription),
        Offer((_all(Kind.OFFER_FILTER, cluster, framework), _all(Kind.FRAMEWORK_NOTICE, cluster, framework))),
        label=f"subscribe framework {framework}",
    )


def disconnect(state: ClusterState, cluster: str, framework: str, stream: str, now: float) -> Offer | None:
    """Note that a framework has closed its stream. None if that is not its subscription any more."""
    at, subscription = framework_of(state, cluster, framework), subscription_of(state, cluster, framework)
    if at is None or subscription is None or subscription.record.stream != stream:
        return None
    key = Kind.SUBSCRIPTION.key(cluster, framework)
    return together(
        put_framework(state, cluster, framework, replace(at.record, disconnected_at=now)),
        Offer((Delete(key),), expect=((key, subscription.revision),)),
        label=f"framework {framework} disconnected",
    )


def tear_down(state: ClusterState, cluster: str, framework: str, now: float) -> Offer | None:
    """Remove a framework; the scheduler stops its tasks. None if it was removed already."""
    at = framework_of(state, cluster, framework)
    if at is None or at.record.removed_at is not None:
        return None
    return together(
        put_framework(state, cluster, framework, replace(at.record, removed_at=now)),
        Offer((Delete(Kind.SUBSCRIPTION.key(cluster, framework)),)),
        label=f"tear down framework {framework}",
    )


def suppress(state: ClusterState, cluster: str, framework: str) -> Offer | None:
    at = subscription_of(state, cluster, framework)
    if at is None or at.record.suppressed:
        return None
    return put_subscription(state, cluster, framework, replace(at.record, suppressed=True))


def note_slow(state: ClusterState, cluster: str, framework: str) -> Offer | None:
    at = subscription_of(state, cluster, framework)
    if at is None or at.record.is_slow:
        return None
    return put_subscription(state, cluster, framework, replace(at.record, is_slow=True))


def revive(state: ClusterState, cluster: str, framework: str, now: float) -> Offer | None:
    at = subscription_of(state, cluster, framework)
    if at is None:
        return None
    return together(
        put_subscription(state, cluster, framework, replace(at.record, suppressed=False, revived_at=now)),
        Offer((_all(Kind.OFFER_FILTER, cluster, framework),)),
        label=f"revive framework {framework}",
    )


def notify(cluster: str, framework: str, subscription: Subscription, number: str, notice: Notice) -> Offer:
    """Leave events for the process that serves a framework's stream. They go with its lease."""
    put = Put(Kind.FRAMEWORK_NOTICE.key(cluster, framework, number), notice.pack(), subscription.lease)
    return Offer((put,), label=label_of(f"notify framework {framework}"))


# -- resource offers ------------------------------------------------------------------


def release(state: ClusterState, cluster: str, instance: str, names: list[str]) -> Offer:
    return together(*(release_hold(state, cluster, instance, name) for name in names))


def keep(state: ClusterState, cluster: str, instance: str, name: str, rest: Hold) -> Offer:
    """Hold the rest of a resource offer again, in the same offer that releases it."""
    return take_hold(cluster, instance, name, rest, at=state.revision)._replace(expect=())


def refuse(cluster: str, framework: str, instance: str, amounts: Mapping[str, int], until: float) -> Offer:
    record = OfferFilter(refused_until=until, amounts=amounts)
    return Offer((Put(Kind.OFFER_FILTER.key(cluster, framework, instance), record.pack()),))


def answer(cluster: str, framework: str, at: At[Framework], *parts: Offer) -> Offer:
    """Return an ACCEPT or DECLINE. It is rejected if the framework was removed meanwhile."""
    unchanged = Offer((), expect=((Kind.FRAMEWORK.key(cluster, framework), at.revision),))
    return together(*parts, unchanged, label=ANSWER)


# -- tasks and executors --------------------------------------------------------------


def launch_task(
    state: ClusterState, cluster: str, task: Task, launched: LaunchedTask, launch: Launch, *, alone: bool
) -> Offer:
    """Place a framework's task; rejected if it has one of this id."""
    assert task.framework is not None
    key = Kind.LAUNCHED_TASK.key(cluster, task.framework.id, launched.task_id)
    return together(
        place(cluster, launched.instance, launched.task, task, at=state.revision, by="mesos", alone=alone),
        put_if(key, 0, launched),
        Offer((Put(Kind.LAUNCH.key(cluster, launched.instance, launched.task), launch.pack()),)),
    )


def launch_executor(
    state: ClusterState, cluster: str, task: Task, launched: LaunchedExecutor, launch: Launch
) -> Offer:
    """Place an executor. One of the same id that the state has must have ended, and is replaced."""
    assert task.framework is not None
    framework, instance = task.framework.id, launched.instance
    before = launched_executor(state, cluster, framework, instance, launched.executor_id)
    key = Kind.LAUNCHED_EXECUTOR.key(cluster, framework, f"{instance} {launched.executor_id}")
    put = Put(Kind.LAUNCH.key(cluster, instance, launched.task), launch.pack())
    return together(
        place(cluster, instance, launched.task, task, at=state.revision, by="mesos"),
        put_if(key, before.revision if before else 0, launched),
        Offer((*(_leftovers(cluster, instance, before.record.task) if before else ()), put)),
    )


def executor_unchanged(state: ClusterState, cluster: str, instance: str, task: str) -> Offer:
    """Return the condition that an executor has neither ended nor been asked to."""
    where = cluster, instance, task
    return Offer((), reads=(keys.task(*where), keys.status(*where)), at=state.revision)


def acknowledge(cluster: str, framework: str, at: At[LaunchedTask], new: LaunchedTask, event: str) -> Offer:
    """Note that an update arrived which is not the task's last. ``event``: its number, if an executor's."""
    key = Kind.LAUNCHED_TASK.key(cluster, framework, new.task_id)
    offer = put_if(key, at.revision, new, f"acknowledge {new.acknowledged} of {new.task}")
    if not event:
        return offer
    return together(offer, Offer((Delete(Kind.EXECUTOR_EVENT.key(cluster, new.instance, new.task, event)),)))


def acknowledge_end(cluster: str, framework: str, at: At[LaunchedTask]) -> Offer:
    """Forget a task whose last update arrived. Its id is free again, and its agent may forget it."""
    old, key = at.record, Kind.LAUNCHED_TASK.key(cluster, framework, at.record.task_id)
    return Offer(
        (Delete(key), *_leftovers(cluster, old.instance, old.task)),
        expect=((key, at.revision),),
        label=label_of(f"acknowledge the end of {old.task}"),
    )


def forget_executor(cluster: str, framework: str, at: At[LaunchedExecutor]) -> Offer:
    old = at.record
    key = Kind.LAUNCHED_EXECUTOR.key(cluster, framework, f"{old.instance} {old.executor_id}")
    return Offer(
        (Delete(key), *_leftovers(cluster, old.instance, old.task)),
        expect=((key, at.revision),),
        label=label_of(f"forget executor {old.task}"),
    )


def send_message(cluster: str, framework: str, at: At[LaunchedExecutor], number: str, data: str) -> Offer:
    """Leave a message for an executor; rejected if that was forgotten, so that none stays behind."""
    to = at.record
    key = Kind.LAUNCHED_EXECUTOR.key(cluster, framework, f"{to.instance} {to.executor_id}")
    message = FrameworkMessage(data=data).pack()
    return Offer(
        (Put(Kind.FRAMEWORK_MESSAGE.key(cluster, to.instance, to.task, number), message),),
        expect=((key, at.revision),),
        label=label_of(f"message for executor {to.task}"),
    )


def passed_on(key: bytes) -> Offer:
    """Delete a message or a notice that was written to a framework's stream."""
    return Offer((Delete(key),), label="passed on to its framework")


def _leftovers(cluster: str, instance: str, task: str) -> tuple[Mutation, ...]:
    where = cluster, instance, task
    return (
        Delete(Kind.LAUNCH.key(*where)),
        _all(Kind.EXECUTOR_EVENT, *where),
        _all(Kind.FRAMEWORK_MESSAGE, *where),
    )


def _all(kind: Kind, *outer: str) -> DeleteRange:
    return DeleteRange(*prefix_range(kind.key(*outer)))
