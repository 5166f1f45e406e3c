"""Tags of jobs, job definitions, queues, compute environments and scheduling policies."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from cluster import keys
from cluster.kinds import Kind
from cluster.offers.common import put_if
from cluster.state import At, ClusterState
from journal.offers import Offer
from synod.api.aws import tags
from synod.api.aws.parameters import acts_on
from synod.api.batch import find
from synod.api.batch.arns import DEFINITION, ENVIRONMENT, JOB, QUEUE, tagged_by
from synod.api.batch.calls import Call
from synod.api.batch.checks import Json, unsupported
from synod.api.batch.jobs import require_job
from synod.api.core.calls import commits

Tags = Mapping[str, str]


class Tagged(NamedTuple):
    tags: Tags
    replacing: Callable[[Tags], Offer]


def _tagged(call: Call, state: ClusterState) -> Tagged:
    kind, name = tagged_by(call.get("resourceArn"))
    at: At[Any]
    if kind == JOB:
        return _tagged_job(call, require_job(call, name))
    if kind == DEFINITION:
        at = find.require_definition(state, name)
        key = Kind.JOB_DEFINITION.key(at.record.id)
    elif kind == QUEUE:
        name, at = find.require_queue(state, name)
        key = Kind.JOB_QUEUE.key(name)
    elif kind == ENVIRONMENT:
        name, at = find.require_environment(state, name)
        key = Kind.COMPUTE_ENVIRONMENT.key(name)
    else:
        name, at = find.require_policy(state, name)
        key = Kind.SCHEDULING_POLICY.key(name)
    return Tagged(
        at.record.tags, lambda new: put_if(key, at.revision, replace(at.record, tags=new), call.operation)
    )


def _tagged_job(call: Call, job: find.BatchJob) -> Tagged:
    def replacing(new: Tags) -> Offer:
        if job.child is not None:
            raise unsupported(f"Tagging {job.id}", "a child has the tags of its array")
        view, submission = job.view, replace(job.submission, tags=new)
        record = replace(view.job, dialect={**view.job.dialect, find.DIALECT: submission.to_map()})
        return put_if(keys.job(view.cluster, view.id), view.desired.revision, record, call.operation)

    return Tagged(job.submission.tags, replacing)


@acts_on("resourceArn tags tagKeys", serves="TagResource UntagResource")
@commits
def change_tags(call: Call, state: ClusterState) -> Offer | None:
    before, replacing = _tagged(call, state)
    after = tags.merge(before, call.get("tags", {}), call.get("tagKeys", ()))
    return None if after == before else replacing(after)


@acts_on("resourceArn")
async def list_tags_for_resource(call: Call) -> Json:
    return {"tags": _tagged(call, call.state).tags}
