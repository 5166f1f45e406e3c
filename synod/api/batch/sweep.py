"""Deletes deregistered job definitions with their task definitions, once nothing refers to them.

Some tools register a definition for every job, so nothing of one may stay behind, not even its name.
"""

from collections.abc import Iterable, Iterator
from itertools import islice

from cluster import keys
from cluster.controller import Context, Controller, Key, Result
from cluster.kinds import Kind
from cluster.offers.common import delete_if
from cluster.state import ClusterState
from journal.model.clocks import is_future
from journal.offers import Delete, Offer
from synod.api.batch import find
from synod.api.core.settings import ApiSettings
from synod.api.ecs.deleted import named_definitions

SWEPT_MAX = 200
"""Definitions in one batch."""


class Sweep(Controller):
    """It has one key; each revision is a part."""

    name = "job-definitions"

    def __init__(self, settings: ApiSettings) -> None:
        self.resync_s = settings.sweep_interval_s
        self._keep_s = settings.deleted_keep_s

    def keys(self, context: Context) -> Iterable[Key]:
        return [("inactive",)]

    def reconcile(self, context: Context, key: Key) -> Result:
        due = expired(context.state, context.now, self._keep_s)
        return Result(parts=dict(islice((it for it in due if it[0] not in context.held), SWEPT_MAX)))


def expired(state: ClusterState, now: float, keep_s: float) -> Iterator[tuple[str, Offer]]:
    """Yield the offer that deletes each revision that has been inactive for ``keep_s`` and is not in use.

    Nothing new can refer to an inactive one. A name's highest revision goes last, so numbers only grow for
    as long as the name exists.
    """
    if state.has_invalid(Kind.JOB, Kind.TASK, Kind.SERVICE, Kind.QUEUE, Kind.SCHEDULE):
        return
    named: set[str] | None = None
    for at in state.records(Kind.JOB_DEFINITION).values():
        record, since = at.record, at.record.deregistered_at
        if since is None or (since > now - keep_s and not is_future(since, now)):
            continue
        if named is None:
            named = set(named_definitions(state))
        if record.task_definition in named or state.has_tasks_of(record.task_definition):
            continue
        *lower, highest = find.revisions(state, record.name)
        if not lower or highest.record.id != record.id:
            offer = delete_if(
                Kind.JOB_DEFINITION.key(record.id), at.revision, f"delete job definition {record.id}"
            )
            task_definition = Delete(keys.task_definition(record.task_definition))
            yield record.id, offer._replace(mutations=(*offer.mutations, task_definition))
