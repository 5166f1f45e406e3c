"""Offers that declare a journal the successor of another, and adopt the tasks that ran under it. PURE."""

from dataclasses import replace

from cluster import keys
from cluster.offers.common import label_of, put_if, take
from cluster.records import DefinitionStatus, Succession, Task, TaskDefinition
from cluster.records.tasks import FAMILY_GROUP
from cluster.records.tasks import TAKEN_IN as TAKEN_IN
from journal.offers import Offer, Put


def succeed(journal: str, succession: Succession) -> Offer:
    """Say who takes the place of ``journal``, whatever was said before."""
    return Offer(
        mutations=(Put(keys.succession(journal), succession.pack()),),
        label=label_of(f"{succession.successor} succeeds {journal}"),
    )


def take_in(cluster: str, instance: str, task_id: str, task: Task) -> Offer:
    """Enter a task that runs on an instance already, with its claim; rejected where that does not fit.

    It belongs to no service, whatever it was before: a service has as many tasks as the journal knows of.
    """
    key = keys.task(cluster, instance, task_id)
    task = replace(task.with_claim_of(""), group=FAMILY_GROUP + task.family, started_by=TAKEN_IN)
    return Offer(
        mutations=(*take(keys.capacity(cluster, instance), task.claim), Put(key, task.pack())),
        expect=((key, 0),),
        label=label_of(f"agent {instance}: take in {task_id}"),
    )


def take_in_definition(definition: TaskDefinition, now: float) -> Offer:
    """Enter what a task that was taken in is made of; rejected where that revision of the family exists.

    Nothing new is started of it: it is INACTIVE.
    """
    key = keys.task_definition(definition.name)
    ended = replace(definition, status=DefinitionStatus.INACTIVE, deregistered_at=now, registered_by=TAKEN_IN)
    return put_if(key, 0, ended, f"take in task definition {definition.name}")
