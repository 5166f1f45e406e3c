"""Prepares a stored job for submission when a schedule or an event rule starts it. PURE."""

from dataclasses import replace

from cluster.containers.confinement import tenant_refusal
from cluster.records import ClusterStatus, DefinitionStatus
from cluster.records.jobs import Job
from cluster.state import ClusterState


class CannotStart(Exception):
    """What a job needs has been deleted or changed since it was stored; the text says what."""


def startable(state: ClusterState, cluster: str, job: Job, *, creates_cluster: bool = False) -> Job:
    """Return the job with the latest revision of each family that it names. Raises ``CannotStart``."""
    steps = []
    for step in job.steps:
        definition = state.definition(step.run.task_definition)
        if definition is None:
            raise CannotStart(f"there is no task definition {step.run.task_definition}")
        if definition.record.status is not DefinitionStatus.ACTIVE:
            raise CannotStart(f"task definition {definition.record.name} is inactive")
        if step.run.confined and (why := tenant_refusal(definition.record, job.team, state.shares(cluster))):
            raise CannotStart(f"task definition {definition.record.name}: team {job.team} cannot use {why}")
        steps.append(replace(step, run=replace(step.run, task_definition=definition.record.name)))
    if (
        (at := state.cluster(cluster))
        and at.record.status is not ClusterStatus.ACTIVE
        and not creates_cluster
    ):
        raise CannotStart(f"cluster {cluster} is deleted")
    return replace(job, steps=tuple(steps))
