"""What a service ran before, from the journal's own history."""

from __future__ import annotations

from cluster import keys
from cluster.ops import ClusterError
from cluster.records import Rollout, RolloutState, Service
from cluster.state import ServiceView
from journal.client import Journal
from journal.errors import RevisionCompacted

CHANGES_MAX = 500
"""Changes of the service's record that are looked at."""


class NothingEarlier(ClusterError):
    """No earlier version is known; the text says why."""


async def last_completed(journal: Journal, view: ServiceView) -> str:
    """Return the task definition of the newest deployment that was completed, of another definition than the
    present one. Raises ``NothingEarlier``, and what ``Journal.get_many`` raises."""
    assert view.desired is not None
    where = (keys.service(view.cluster, view.name), keys.rollout(view.cluster, view.name))
    changed_at = view.desired.revision
    for _ in range(CHANGES_MAX):
        if changed_at <= 1:
            break
        try:
            # As it was when it was last changed: by then a deployment had got as far as it ever did.
            reply = await journal.get_many(where, at=changed_at - 1)
        except RevisionCompacted:
            raise NothingEarlier(f"the history of service {view.name} is compacted") from None
        service, rollout = reply.records
        if service is None or service.value is None:
            break
        record = Service.unpack(service.value)
        progress = Rollout.unpack(rollout.value) if rollout is not None and rollout.value else Rollout()
        then = progress.deployment(record.primary.id) if record.primary else None
        is_other = record.task_definition != view.service.task_definition
        if is_other and then is not None and then.rollout_state is RolloutState.COMPLETED:
            return record.task_definition
        changed_at = service.mod
    raise NothingEarlier(f"service {view.name} never ran another definition to completion")
