"""The operations of ``synod job template``: stored jobs that event rules start.

A template is checked as a submission is, when it is stored. Policies see it as the tasks of its team.
"""

from dataclasses import replace

from cluster.batch.submission import Submission
from cluster.kinds import Kind, check_name
from cluster.offers.common import delete_if, put_if
from cluster.ops import near
from cluster.records.jobs import Job
from cluster.state import At, ClusterState
from cluster.update import change
from journal.offers import Offer
from synod.api.events.arns import template_arn
from synod.commands.job_lookup import SEE, TOUCH
from synod.commands.session import Failed, Json, Session, validating
from synod.commands.submission import prepare, store

TEMPLATES_MAX = 100
"""Of one team in a cluster. Every scheduler and API process has them all in memory."""


async def put_template(
    session: Session, *, cluster: str, submission: Submission, name: str = "", owner: str = "", level: int = 0
) -> Json:
    """Store a job under a name, by default its own, in place of what is there."""
    prepared = await prepare(session, cluster, submission, owner, level)
    name = name or prepared.own_name()
    with validating():
        check_name(name, "template")
    prepared.payer.check_name("template", name)

    def decide(state: ClusterState, job: Job) -> tuple[Offer, Job]:
        templates = state.templates(cluster)
        old = templates.get(name)
        if old and not session.permissions.may_work(TOUCH, cluster, old.record.team):
            raise Failed(f"template {name} exists, and you may not change it", "Choose another --name.")
        if sum(at.record.team == job.team for at in templates.values() if at is not old) >= TEMPLATES_MAX:
            raise Failed(f"a team has at most {TEMPLATES_MAX} job templates in a cluster")
        job, key = replace(job, submitted_at=session.wall()), Kind.JOB_TEMPLATE.key(cluster, name)
        return put_if(key, old.revision if old else 0, job, f"put job template {name}"), job

    return await _row(session, cluster, name, await store(session, prepared, decide))


async def list_templates(session: Session, *, cluster: str) -> Json:
    await session.permissions.require_own_work(SEE, cluster)
    templates = _allowed(session, SEE, await session.require_cluster(cluster), cluster)
    rows = [await _row(session, cluster, name, at.record) for name, at in templates.items()]
    return {"cluster": cluster, "templates": rows}


async def delete_template(session: Session, *, cluster: str, name: str) -> Json:
    def decide(state: ClusterState) -> tuple[Offer, Json]:
        templates = _allowed(session, TOUCH, state, cluster)
        if name not in templates:
            raise Failed(f"cluster {cluster} has no job template {name[:300]}{near(name, templates)}")
        key, label = Kind.JOB_TEMPLATE.key(cluster, name), f"delete job template {name}"
        return delete_if(key, templates[name].revision, label), {"removed": name}

    await session.permissions.require_own_work(TOUCH, cluster)
    return await change(session.journal, await session.feed(), decide)


def _allowed(session: Session, action: str, state: ClusterState, cluster: str) -> dict[str, At[Job]]:
    may = session.permissions.may_work
    return {name: at for name, at in state.templates(cluster).items() if may(action, cluster, at.record.team)}


async def _row(session: Session, cluster: str, name: str, job: Job) -> Json:
    return {
        "name": name,
        "arn": template_arn((await session.context()).arns, cluster, name),
        "job": job.name,
        "team": job.team,
        "owner": job.owner,
        "steps": len(job.steps),
        "stored_at": job.submitted_at,
    }
