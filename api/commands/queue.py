"""The operations of ``synod queue`` and ``unqueue``. Policies see a queued run as the tasks it will be."""

from __future__ import annotations

import time
from dataclasses import replace

from api.commands.session import Json, Session
from cluster.ops import near
from cluster.records import QueuedRun
from cluster.state import At, ClusterState
from schedulers.job.people import find_run, take_out
from schedulers.job.runs import owner_of
from schedulers.job.why import waiting, why_waiting


async def list_queue(session: Session, *, cluster: str) -> Json:
    """Return the runs in the order of their next task, and the owner of each."""
    await session.permissions.require_own_work("ecs:DescribeTasks", cluster)
    await session.warn_unknown_cluster(cluster)
    state = (await session.feed()).state
    runs = _allowed(session, "ecs:DescribeTasks", state, cluster)
    order = [each.run for each in waiting(state, cluster, time.time()) if each.run in runs]
    reasons = why_waiting(state, cluster, order)
    return {
        "revision": state.revision,
        "runs": [
            {"run": name, **replace(runs[name].record, reason=reasons[name]).to_map()} for name in order
        ],
        "owners": [owner_of(runs[name].record) for name in order],
    }


async def dequeue_runs(session: Session, *, cluster: str, runs: tuple[str, ...]) -> Json:
    """Return the runs that were ``taken`` out of the queue, and why each of the others is ``missing``."""
    await session.permissions.require_own_work("ecs:StopTask", cluster)
    await session.warn_unknown_cluster(cluster)
    queued, taken, missing = _allowed(session, "ecs:StopTask", (await session.feed()).state, cluster), [], {}
    for text in dict.fromkeys(runs):
        names = find_run(queued, text) if text else []
        if len(names) == 1 and await take_out(session.journal, cluster, names[0]):
            taken.append(names[0])
        elif len(names) > 1:
            missing[text] = f"{text} matches {len(names)} runs of cluster {cluster}"
        else:
            others = near(text, (short for name in queued if (short := name.rpartition("-")[2]) != text))
            missing[text] = f"no run {text} is queued in cluster {cluster}{others}"
    return {"taken": taken, "missing": missing}


def _allowed(session: Session, action: str, state: ClusterState, cluster: str) -> dict[str, At[QueuedRun]]:
    may = session.permissions.may_work
    return {name: at for name, at in state.queue(cluster).items() if may(action, cluster, at.record.team)}
