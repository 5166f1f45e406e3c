"""The operations of ``synod framework``. A caller may do to a framework what it may do to all its tasks."""

from cluster.kinds import Kind
from cluster.offers.frameworks import subscription_of, tear_down
from cluster.records.frameworks import FRAMEWORK, Framework
from cluster.records.shares import Hold
from cluster.state import ClusterState
from cluster.update import change
from synod.api.auth.policy.charging import on_work
from synod.commands.session import Failed, Json, Session


async def list_frameworks(session: Session, *, cluster: str) -> Json:
    await session.permissions.require_own_work("ecs:ListTasks", cluster)
    await session.warn_unknown_cluster(cluster)
    state = (await session.feed()).state
    held: dict[str, list[Hold]] = {}
    for instance in state.instance_ids(cluster):
        for at in state.holds_on(cluster, instance).values():
            held.setdefault(at.record.claimant, []).append(at.record)
    rows = [
        _row(state, cluster, name, framework, held.get(FRAMEWORK + name, []))
        for name, framework in _visible(session, state, cluster, "ecs:ListTasks").items()
    ]
    return {"cluster": cluster, "revision": state.revision, "frameworks": rows}


async def tear_down_framework(session: Session, *, cluster: str, framework: str) -> Json:
    """Remove the framework with this id; else the one with this name, or whose id starts so."""
    permissions = session.permissions
    await permissions.require_own_work("ecs:StopTask", cluster)
    feed = await session.feed()
    known = _visible(session, feed.state, cluster, "ecs:StopTask")
    named = [name for name, it in known.items() if it.name == framework and it.removed_at is None]
    begun = [name for name in known if framework and name.startswith(framework)]
    matches = [framework] if framework in known else named or begun
    if len(matches) != 1:
        problem = f"{len(matches)} frameworks match" if matches else "no framework matches"
        raise Failed(f"{problem} {framework[:100]!r} in cluster {cluster}", "See `synod framework list`.")
    [name] = matches
    await permissions.require_all([on_work(permissions.arns, "ecs:StopTask", cluster, known[name].team)])
    await change(session.journal, feed, lambda state: (tear_down(state, cluster, name, session.wall()), None))
    await session.warn_no_scheduler()
    return {"cluster": cluster, "removed": name, "name": known[name].name}


def _visible(session: Session, state: ClusterState, cluster: str, action: str) -> dict[str, Framework]:
    return {
        name: at.record
        for name, at in state.records(Kind.FRAMEWORK, cluster).items()
        if session.permissions.may_work(action, cluster, at.record.team)
    }


def _row(state: ClusterState, cluster: str, name: str, framework: Framework, holds: list[Hold]) -> Json:
    links = [view.task.framework for view in state.tasks(cluster, started_by=name) if not view.stopped]
    executors = [link.is_executor for link in links if link]
    return {
        "id": name,
        "name": framework.name,
        "state": _state(state, cluster, name, framework),
        "role": framework.role,
        "team": framework.team,
        "owner": framework.owner,
        "tasks": executors.count(False),
        "executors": executors.count(True),
        "offers": len(holds),
        "offered": {"cpu": sum(it.cpu for it in holds), "memory": sum(it.memory for it in holds)},
        "registered_at": framework.registered_at,
        "disconnected_at": framework.disconnected_at,
    }


def _state(state: ClusterState, cluster: str, name: str, framework: Framework) -> str:
    if framework.removed_at is not None:
        return "removed"
    subscription = subscription_of(state, cluster, name)
    if subscription is None:
        return "disconnected"
    return "suppressed" if subscription.record.suppressed else "active"
