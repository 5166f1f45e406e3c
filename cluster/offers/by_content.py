"""Task definitions that are registered by their content, and deleted once nothing refers to them. PURE."""

import hashlib
from dataclasses import replace

from cluster import keys
from cluster.offers.clusters import register_task_definition
from cluster.offers.common import put_if
from cluster.records import DefinitionStatus, TaskDefinition
from cluster.state import At, ClusterState
from journal.offers import Offer
from journal.types import Revision


def content_of(definition: TaskDefinition) -> bytes:
    """Return a definition without what differs between two registrations of the same one."""
    return replace(definition, revision=0, registered_at=0.0, registered_by="", unused_since=None).pack()


def digested(definition: TaskDefinition) -> TaskDefinition:
    """Return a definition with the digest of its content, and no number yet."""
    return replace(definition, revision=0, job_digest=hashlib.sha256(content_of(definition)).hexdigest()[:32])


class Revisions:
    """Gives definitions of one family their numbers, for one offer."""

    def __init__(self, state: ClusterState, family: str) -> None:
        active = (at for at in state.revisions(family) if at.record.status is DefinitionStatus.ACTIVE)
        self._equal = {at.record.job_digest: at for at in active}
        self._number = state.next_revision(family) if family else 0

    def find(self, definition: TaskDefinition) -> At[TaskDefinition]:
        """Return the revision with this content. If it is a new one, its key's revision is 0."""
        at = self._equal.get(definition.job_digest)
        if at is None or content_of(at.record) != content_of(definition):
            at = At(replace(definition, revision=self._number), Revision(0))
            self._equal[definition.job_digest] = at
            self._number += 1
        return at


def needs_writing(at: At[TaskDefinition]) -> bool:
    return not at.revision or at.record.unused_since is not None


def using(state: ClusterState, at: At[TaskDefinition]) -> Offer:
    """Return what registers a revision, or keeps it from being collected."""
    key = keys.task_definition(at.record.name)
    if not at.revision:
        return register_task_definition(at.record, at=state.revision)
    if needs_writing(at):
        return put_if(key, at.revision, replace(at.record, unused_since=None), f"reuse {at.record.name}")
    return Offer((), expect=((key, at.revision),))
