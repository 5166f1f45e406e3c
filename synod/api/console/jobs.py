"""Data for the job and team pages beyond the rows: a job's graph and attempts, and teams' shares."""

from collections import Counter
from dataclasses import replace
from itertools import islice

from cluster.batch.jobs import decoded_attempts
from cluster.batch.sharing import standings
from cluster.keys import Kind
from cluster.state import ClusterState
from journal.offers import prefix_range
from schedulers.job.why import waiting, why_waiting
from synod.api.console import job_rows, why, wire
from synod.api.console.past import Past
from synod.api.console.rows import Json
from synod.api.console.viewer import Viewer
from synod.api.core.routes import Visit

ATTEMPTS_MAX = 300
"""Of a job's timeline: so many that have ended, and so many that run."""
WAITING_MAX = 50


def detail(state: ClusterState, viewer: Viewer, name: str, now: float) -> Json | None:
    view = state.job(viewer.cluster, name)
    if view is None:
        at = state.queue(viewer.cluster).get(name)
        reason = why_waiting(state, viewer.cluster, [name]).get(name, "")
        return {"why": why.of_run(state, viewer.cluster, at.record, reason), "steps": []} if at else None
    waits = job_rows.waiting_of(state, view, now)
    ready = next((row for row in waits if row.is_ready), None)
    step = view.job.step(ready.step) if ready else None
    run = replace(step.run, team=view.job.team) if step else None
    explained = why.of_run(state, viewer.cluster, run, ready.reason) if run and ready else None
    return {"why": explained, "steps": job_rows.step_rows(state, view, waits)}


async def attempts(past: Past, visit: Visit) -> Json:
    """Return a job's first attempts that have ended, and those that run."""
    viewer, name, at = wire.viewer_of(visit), wire.name(visit, "id"), wire.number(visit, "at")
    visit.require(viewer.to_look_for("jobs", name))
    async with past.at(at) as state:
        visit.require(viewer.in_state(state, "jobs", name))
        view, revision = state.job(viewer.cluster, name), state.revision
        if view is None:
            raise wire.not_found(f"job {name} in cluster {viewer.cluster}")
        placed = [each.record for each in view.open.values() if each.record.is_placed]
        running = [job_rows.attempt_row(state, viewer.cluster, each) for each in placed[:ATTEMPTS_MAX]]
    keys = prefix_range(Kind.ATTEMPT.key(viewer.cluster, name))
    found = await visit.api.journal.scan(*keys, at=revision, limit=ATTEMPTS_MAX + 1)
    ended = decoded_attempts(record.value for _, record in found.items[:ATTEMPTS_MAX])
    return {
        "attempts": [*(job_rows.attempt_row(state, viewer.cluster, each) for each in ended), *running],
        "more": max(len(found.items), len(placed)) > ATTEMPTS_MAX,
    }


async def shares(past: Past, visit: Visit) -> Json:
    """Return the standing of each team that the caller may see, and what waits for room, in order."""
    viewer = wire.viewer_of(visit)
    visit.require(viewer.entry)
    async with past.at(wire.number(visit, "at")) as state:
        every = standings(state, viewer.cluster)
        rows = [row for row in waiting(state, viewer.cluster, visit.api.wall()) if row.is_ready]
    seen = {team for team in {*every, *(row.team for row in rows)} if visit.may(viewer.of_team(team))}
    counts: Counter[str] = Counter()
    for row in rows:
        counts[row.team] += row.count
    return {
        "teams": [
            {
                "id": team,
                "weight": standing.share.weight,
                "guaranteed": standing.share.guaranteed,
                "maximum": standing.share.maximum,
                "used": standing.used,
                "dominant": standing.dominant,
                "waiting": counts[team],
            }
            for team, standing in every.items()
            if team in seen
        ],
        "waiting": [
            {
                "section": "services" if row.service else "jobs",
                "name": row.job or row.run or row.service,
                **{name: getattr(row, name) for name in ("step", "team", "priority", "count", "reason")},
            }
            for row in islice((row for row in rows if row.team in seen), WAITING_MAX)
        ],
    }
