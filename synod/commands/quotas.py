"""The operations of ``synod quota``. Amounts are named as people write them: ``cpu``, ``tasks``, ``GPU``."""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from cluster import offers
from cluster.batch.sharing import standing_of, total_of, usage_in
from cluster.containers.confinement import owner_of
from cluster.keys import check_name
from cluster.keys import cluster as cluster_key
from cluster.ops import find_cluster, near
from cluster.records import ClusterStatus, ServiceStatus
from cluster.records.common import RESOURCE_FIELD
from cluster.records.shares import TASKS, Amounts, Share
from cluster.records.usage import MONTH, month_of
from cluster.state import ClusterState
from cluster.update import change
from journal.offers import Offer
from schedulers.job.why import waiting
from synod.api.auth.policy.needs import Need
from synod.commands.session import Failed, Json, Misused, Rejected, Session, validating
lazy from synod.api.core.followers import followers, on_all_buses
lazy from synod.api.events.arns import cluster_of_target

HOUR_MS = 3_600_000
SHARES_MAX = 1_000
RESOURCES_MAX = 32
"""That one guarantee or maximum names."""
EVERY = "*"
"""With None in a change of amounts: all that are not given are unset."""
_STANDARD = ("cpu", "memory", TASKS)

Changes = Mapping[str, Any]
"""Numbers, or None to unset."""


async def list_quotas(session: Session, *, cluster: str) -> Json:
    """Return each team's share and use; for a tenant, only its own. The team "" is the operator."""
    permissions = session.permissions
    await permissions.require_own_work("ecs:ListTasks", cluster)
    state = await session.require_cluster(cluster)
    rows = [
        row
        for row in _rows(state, cluster, session.wall())
        if permissions.may_work("ecs:ListTasks", cluster, row["team"])
    ]
    return {
        "cluster": cluster,
        "revision": state.revision,
        "total": _named(total_of(state, cluster)),
        "teams": rows,
    }


async def list_usage(session: Session, *, cluster: str, month: str = "") -> Json:
    """Return what each team's jobs took in a month, by default this one; for a tenant, only its own."""
    if not MONTH.fullmatch(month := month or month_of(session.wall())):
        raise Misused(f"--month: expected a year and a month, as in 2026-12, got {month[:60]!r}")
    permissions = session.permissions
    await permissions.require_own_work("ecs:ListTasks", cluster)
    state = await session.require_cluster(cluster)
    rows = [
        {
            "team": team,
            "attempts": usage.attempts,
            "cpu_hours": usage.cpu_ms / HOUR_MS,
            "core_hours": usage.core_ms / HOUR_MS,
            "gib_hours": usage.gib_ms / HOUR_MS,
            "gpu_hours": usage.gpu_ms / HOUR_MS,
        }
        for team, usage in sorted(usage_in(state, cluster, month).items())
        if permissions.may_work("ecs:ListTasks", cluster, team)
    ]
    return {"cluster": cluster, "revision": state.revision, "month": month, "teams": rows}


async def put_quota(
    session: Session,
    *,
    cluster: str,
    team: str,
    weight: float | None = None,
    guaranteed: Changes | None = None,
    maximum: Changes | None = None,
    priority_max: int | None = None,
    files: int | None = None,
) -> Json:
    """Give a team a share, or change it. What is not given stays; None as an amount unsets it."""
    await session.permissions.require_all([Need("synod:PutQuota")])
    with validating():
        check_name(team, "team")

    def decide(state: ClusterState) -> tuple[Offer | None, bool]:
        at = state.cluster(find_cluster(state, cluster))
        if at is None or at.record.status is not ClusterStatus.ACTIVE:
            raise Failed(f"cluster {cluster} was deleted")
        before, known = state.shares(cluster).get(team), total_of(state, cluster)
        if before is None:
            check_room_for_share(state, cluster)
        old = before.record if before else Share()
        new = replace(
            old,
            weight=old.weight if weight is None else weight,
            guaranteed=_changed(old.guaranteed, guaranteed or {}, known),
            maximum=_changed(old.maximum, maximum or {}, known),
            priority_max=old.priority_max if priority_max is None else priority_max,
            files_bytes_max=old.files_bytes_max if files is None else files,
        )
        if problem := new.problem():
            raise Misused(problem.replace(RESOURCE_FIELD, ""))
        if before is not None and new == old:
            return None, False
        is_active = Offer((), expect=((cluster_key(cluster), at.revision),))
        offer = offers.set_share(state, cluster, team, new)
        return offers.together(offer, is_active, label=offer.label), True

    feed = await session.feed()
    await check_no_follower(session, feed.state, cluster, team)
    is_changed = await change(session.journal, feed, decide)
    for warning in _warnings(feed.state, cluster, team):
        session.note(f"synod: warning: {warning}")
    row = next(
        (row for row in _rows(feed.state, cluster, session.wall()) if row["team"] == team), {"team": team}
    )
    return {"cluster": cluster, **row, "changed": is_changed}


def check_room_for_share(state: ClusterState, cluster: str) -> None:
    if len(state.shares(cluster)) >= SHARES_MAX:
        raise Rejected(f"a cluster has at most {SHARES_MAX} shares")


async def check_no_follower(session: Session, state: ClusterState, cluster: str, team: str) -> None:
    """Refuse a team's first share while a schedule or rule would run the team's next revision unconfined."""
    if team == cluster or team in state.shares(cluster):
        return
    for it in await followers(session.journal, state):
        if it.cluster == cluster and not it.is_of_batch and owner_of(it.family, [team]):
            why = f"{it.label} runs the newest revision of {it.family}, which team {team} could then register"
            raise Rejected(why, "Name a revision there first, or members' code would run unconfined.")


async def delete_quota(session: Session, *, cluster: str, team: str, force: bool = False) -> Json:
    await session.permissions.require_all([Need("synod:DeleteQuota")])
    rules = 0 if force else await _count_rules(session, cluster, team)

    def decide(state: ClusterState) -> tuple[Offer, None]:
        shares = state.shares(find_cluster(state, cluster))
        if team not in shares:
            raise Failed(f"cluster {cluster} has no share of team {team}{near(team, shares)}")
        if not force and (work := ", ".join(_work(state, cluster, team, rules))):
            hint = "With --force its tasks keep running, none starts, and its members lose access."
            raise Rejected(f"team {team} has work in cluster {cluster}: {work}", hint)
        return offers.set_share(state, cluster, team, None), None

    await change(session.journal, await session.feed(), decide)
    return {"cluster": cluster, "removed": team}


def _changed(old: Amounts, changes: Changes, known: Amounts) -> dict[str, int]:
    """Apply changes. A name is one that the cluster or the share has, if only its case differs."""
    new = {} if EVERY in changes else dict(old)
    names = (*_STANDARD, f"{RESOURCE_FIELD}GPU", *known, *old)
    spelled = {name.removeprefix(RESOURCE_FIELD).lower(): name for name in reversed(names)}
    for given, value in changes.items():
        if (given, value) == (EVERY, None):
            continue
        with validating():
            name = spelled.get(given.lower()) or RESOURCE_FIELD + check_name(given, "resource")
        if value is None:
            new.pop(name, None)
        elif type(value) is int:
            new[name] = value
        else:
            raise Misused(f"{given}: expected a whole number")
    if len(new) > RESOURCES_MAX:
        raise Misused(f"a share names at most {RESOURCES_MAX} resources")
    return new


def _warnings(state: ClusterState, cluster: str, team: str) -> Iterator[str]:
    total, promised = total_of(state, cluster), Counter[str]()
    for at in state.shares(cluster).values():
        promised.update(at.record.guaranteed)
    for name, value in _named(
        {it: n for it, n in promised.items() if it != TASKS and n > total.get(it, 0)}
    ).items():
        has = _named(total).get(name, 0)
        yield f"the guarantees add up to {name}={value}, and cluster {cluster} has {has}: not all can be met"
    own = state.shares(cluster).get(team)
    for name, most in own.record.maximum.items() if own else ():
        shown, used = name.removeprefix(RESOURCE_FIELD), state.used(cluster).get(team, {}).get(name, 0)
        if name not in (*_STANDARD, *total):
            yield f"no instance has a resource {shown}{near(shown, [*_named(total), TASKS])}"
        if used > most:
            yield f"team {team} uses {shown}={used}: its tasks keep running, and none starts for now"


async def _count_rules(session: Session, cluster: str, team: str) -> int:
    """Count the rules that start work in a cluster at a team's expense."""
    return sum(
        any(
            cluster_of_target(target["Arn"], rule.payers[name]) == cluster
            for name, target in rule.targets.items()
            if name in rule.payers and rule.payers[name].team == team
        )
        for rule in await on_all_buses((await session.context()).api.journal)
    )


def _work(state: ClusterState, cluster: str, team: str, rules: int) -> Iterator[str]:
    services = (it.service for it in state.services(cluster) if it.service.status is ServiceStatus.ACTIVE)
    counts = {
        "task": state.used(cluster).get(team, {}).get(TASKS, 0),
        "service": sum(service.team == team for service in services),
        "job": len(state.unfinished_jobs(cluster, team)),
        "schedule": sum(view.schedule.team == team for view in state.schedules(cluster).values()),
        "job template": sum(at.record.team == team for at in state.templates(cluster).values()),
        "rule": rules,
    }
    return (f"{count} {kind}{'s' * (count > 1)}" for kind, count in counts.items() if count)


def _rows(state: ClusterState, cluster: str, now: float) -> Iterator[Json]:
    """``waiting`` counts the tasks that are ready and find no place, not those that wait for others."""
    total, ready = total_of(state, cluster), Counter[str]()
    for each in waiting(state, cluster, now):
        ready[each.team] += each.count * each.is_ready
    offered: dict[str, Counter[str]] = {}
    for hold in (at.record for of in state.resource_offers(cluster).values() for at in of.values()):
        offered.setdefault(hold.team, Counter()).update(hold.amounts)
    for team in sorted({*state.shares(cluster), *state.used(cluster), *ready, *offered}):
        standing, at = standing_of(state, cluster, team, total), state.shares(cluster).get(team)
        yield {
            "team": team,
            "weight": at.record.weight if at else None,
            "guaranteed": _named(at.record.guaranteed if at else {}),
            "maximum": _named(at.record.maximum if at else {}),
            "priority_max": at.record.priority_max if at else None,
            **(
                {}
                if not at or at.record.files_bytes_max is None
                else {"files_max": at.record.files_bytes_max}
            ),
            "used": _named(standing.used),
            **({"offered": _named(offered[team])} if team in offered else {}),
            "dominant_share": standing.dominant,
            "waiting": ready[team],
        }


def _named(amounts: Amounts) -> dict[str, int]:
    return {name.removeprefix(RESOURCE_FIELD): amounts[name] for name in sorted(amounts)}
