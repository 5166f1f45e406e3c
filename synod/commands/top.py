"""The operation of ``synod top``."""

from contextlib import aclosing
from dataclasses import asdict
from functools import cache
from typing import Annotated

from cluster.measure.gather import Gatherer
from cluster.measure.history import DAY_S
from cluster.measure.top import MOMENT_S, VIEWS, consumers, query_of, seconds_sampled
from cluster.measure.usage import UsageSource
from synod.api.auth.policy.charging import denied, on_work
from synod.api.aws.errors import ApiError
from synod.commands.session import Json, Misused, Session

LIST, SEE = "ecs:ListTasks", "ecs:DescribeTasks"
ROWS_MAX = 10_000
TIMES = range(2**42)


async def get_usage(
    session: Session,
    *,
    cluster: str,
    view: str = "tasks",
    since_ms: Annotated[int | None, TIMES] = None,
    at_ms: Annotated[int | None, TIMES] = None,
    limit: Annotated[int, range(1, ROWS_MAX + 1)] = ROWS_MAX,
) -> Json:
    """Return who used the most CPU from ``since_ms`` up to ``at_ms``; by default, in the last seconds.

    ``missing`` says by container instance why its part is lacking. A tenant sees only its own team.
    """
    permissions, now = session.permissions, session.wall()
    await permissions.require_own_work(LIST, cluster)
    if view == "machines":  # their totals include every team's work
        try:
            await permissions.require_all([on_work(permissions.arns, LIST, cluster, "")])
        except ApiError as error:
            advice = "Machines' usage includes every team's; try `synod top teams`."
            raise denied(f"{advice} {error.message}") from None
    since, at = (None if it is None else it / 1_000 for it in (since_ms, at_ms))
    _check(view, now, since, at)
    await session.require_cluster(cluster)
    state, query = (await session.feed()).state, query_of(view, now, since, at)
    async with aclosing(Gatherer(session.agent_access(), session.wall)) as gatherer:
        tracks, missing = await UsageSource(lambda: state, gatherer).ask(cluster, query)
    is_visible = permissions.visible("tasks", cluster)

    @cache
    def may_see(team: str, task: str) -> bool:
        has_record = task != "*" and state.task(cluster, task) is not None
        return is_visible(task) if has_record else permissions.may_work(SEE, cluster, team, task)

    found = consumers(view, tracks, may_see)
    if (
        since is not None
        and 0 < (sampled_s := seconds_sampled(tracks)) < 0.9 * (query.end - since) - MOMENT_S
    ):
        session.note(f"synod: the averages are over the {sampled_s:.0f} s of that time that have a history")
    rows = [{name: _rounded(it) for name, it in asdict(each).items()} for each in found[:limit]]
    span = {"start": query.start, "end": query.end, "complete": not missing, "missing": missing}
    return {"cluster": cluster, **span, view: rows, "omitted": len(found) - len(rows)}


def _check(view: str, now: float, since: float | None, at: float | None) -> None:
    if view not in VIEWS:
        raise Misused(f"view: expected one of {', '.join(VIEWS)}, got {view[:60]!r}")
    if at is not None and at < now - DAY_S:
        raise Misused("--at is more than a day ago: usage is kept for a day")
    if max(since or 0, at or 0) > now + 60:
        raise Misused("--since and --at cannot be in the future")
    if since is not None and at is not None and since >= at:
        raise Misused("--since must be before --at")


def _rounded(value: object) -> object:
    return round(value, 2) if isinstance(value, float) else value
