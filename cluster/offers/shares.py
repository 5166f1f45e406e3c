"""Offers for teams' shares, quotas and holds. PURE."""

from cluster import keys
from cluster.keys import Kind
from cluster.offers.common import label_of
from cluster.records.shares import UNLIMITED, Amounts, Charge, Hold, HoldGuard, Share, charge_of, quota_of
from cluster.records.tasks import Task
from cluster.state import ClusterState, TaskView
from journal.offers import Adjust, Delete, Mutation, Offer, Put
from journal.types import Revision


def set_share(state: ClusterState, cluster: str, team: str, share: Share | None) -> Offer:
    """Give a team a share, change it, or with None take it away. Running tasks stay, even over the maximum.

    The quota's record stays for ever: a report that gives something back must find it.
    """
    share_key, quota_key = Kind.SHARE.key(cluster, team), Kind.QUOTA.key(cluster, team)
    before = state.shares(cluster).get(team)
    old, new = before.record.maximum if before else {}, share.maximum if share else {}
    mutations: list[Mutation] = [Put(share_key, share.pack()) if share else Delete(share_key)]
    expect = [(share_key, before.revision if before else 0)]
    if state.quota(cluster, team) is None:
        mutations.append(Put(quota_key, quota_of(new, {}).pack()))
        expect.append((quota_key, 0))
    elif old != new:
        moved = {name: new.get(name, UNLIMITED) - old.get(name, UNLIMITED) for name in sorted({*old, *new})}
        mutations.append(Adjust(quota_key, moved))
    return Offer(tuple(mutations), expect=tuple(expect), label=label_of(f"share of {team}"))


def charging(cluster: str, instance: str, task_id: str, task: Task) -> list[Mutation]:
    """Return what charges a task to its team; rejected where the team would be over its maximum."""
    amounts = charge_of(task.claim)
    taken = {name: -value for name, value in amounts.items()}
    return [
        Adjust(keys.quota(cluster, task.team), taken, minimum=dict.fromkeys(amounts, -UNLIMITED)),
        Put(keys.charge(cluster, instance, task_id), Charge(team=task.team, amounts=amounts).pack()),
    ]


def charge_late(view: TaskView) -> Offer:
    """Charge a task that was taken in after a restore. It runs already, so it may exceed the maximum."""
    where = view.cluster, view.instance, view.id
    adjust, put = charging(*where, view.task)
    assert isinstance(adjust, Adjust) and view.desired is not None
    return Offer(
        (Adjust(adjust.key, adjust.deltas), put),
        expect=(
            (keys.charge(*where), 0),
            (keys.task(*where), view.desired.revision),
            (keys.status(*where), view.observed.revision if view.observed else 0),
        ),
        label=label_of(f"charge {view.id} to {view.task.team}"),
    )


def refunding(cluster: str, instance: str, task_id: str, team: str, amounts: Amounts) -> list[Mutation]:
    """Return what undoes ``charging``. The offer that it is part of must make sure that it happens once."""
    return [Adjust(keys.quota(cluster, team), dict(amounts)), Delete(keys.charge(cluster, instance, task_id))]


def refund(cluster: str, instance: str, task_id: str, charge: Charge, revision: Revision) -> Offer:
    """Give back a charge that its task has left behind, as in data of 0.2.0."""
    return Offer(
        tuple(refunding(cluster, instance, task_id, charge.team, charge.amounts)),
        expect=((keys.charge(cluster, instance, task_id), revision),),
        label=label_of(f"refund {task_id} to {charge.team}"),
    )


def take_hold(cluster: str, instance: str, name: str, hold: Hold, *, at: Revision) -> Offer:
    """Hold room on an instance that was seen ACTIVE at revision ``at``, whether it is free yet or not."""
    key = Kind.HOLD.key(cluster, instance, name)
    taken = {name: -value for name, value in hold.amounts.items()}
    return Offer(
        (Adjust(keys.capacity(cluster, instance), taken), Put(key, hold.pack())),
        reads=(keys.instance(cluster, instance),),
        expect=((key, 0),),
        at=at,
        label=label_of(f"hold room for {hold.claimant}"),
    )


def exclusively(cluster: str, guard: str, *, at: Revision) -> Offer:
    """Return the condition that no other offer with this guard was accepted after revision ``at``.

    A range over all holds would not do: resource offers come and go in it all the time.
    """
    key = Kind.HOLD_GUARD.key(cluster, guard)
    return Offer((Put(key, HoldGuard().pack()),), reads=(key,), at=at)


def release_hold(state: ClusterState, cluster: str, instance: str, name: str) -> Offer:
    """Give a hold of the state back, once. ``together`` with a placement, it becomes a task."""
    key, at = Kind.HOLD.key(cluster, instance, name), state.holds_on(cluster, instance)[name]
    view = state.instance(cluster, instance)
    given: tuple[Mutation, ...] = ()
    if view is not None and view.capacity is not None:
        given = (Adjust(keys.capacity(cluster, instance), at.record.amounts),)
    label = label_of(f"release the room of {at.record.claimant}")
    return Offer((*given, Delete(key)), expect=((key, at.revision),), label=label)
