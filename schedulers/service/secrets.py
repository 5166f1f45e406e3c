"""Redeploys services whose secrets were rotated, if they ask for it by a tag. PURE.

A running task keeps the values that it was started with, so only new tasks have the new ones. A service is
due when a secret of its PRIMARY deployment is in use since after that was made. Any number of copies may
look: whoever offers first makes the deployment, and then there is nothing due any more.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from cluster import keys, offers
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.records import Deployment, Service, ServiceStatus, deployment_id
from cluster.secrets.references import SecretMissing, find, needs, parse, used_since
from cluster.state import ClusterState
from cluster.state.stages import present_step
from journal.security.policy import Read
from schedulers.service.view import still_needed

FOLLOWS: Final = "synod:follow-secrets"
"""The tag of a service, with the value ``true``."""


class SecretController(Controller):
    """Its keys are (cluster, service)."""

    name = "secrets"
    kinds = (Kind.SERVICE,)
    prefixes = (keys.NAMED_SECRETS, keys.PARAMETERS)

    def keys(self, context: Context) -> Iterable[Key]:
        views = (view for cluster in context.state.clusters for view in context.state.services(cluster))
        return [(view.cluster, view.name) for view in views if _follows(view.service)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        return [(changed.cluster, changed.service)]

    def reconcile(self, context: Context, key: Key) -> Result:
        view = context.state.service(*key)
        if view is None or view.desired is None or not _follows(view.service):
            return Result()
        service, primary = view.service, view.service.primary
        since = _newest(context.state, service, context.value)
        if service.status is not ServiceStatus.ACTIVE or primary is None or since <= primary.created_at:
            return Result()
        if primary.before or present_step(view):  # it would skip the command or the trial
            return Result()
        made_at = max(context.now, since)  # clocks differ: else it would be due again
        latest = Deployment(
            id=deployment_id(context.rng.getrandbits(63)),
            task_definition=primary.task_definition,
            created_at=made_at,
            updated_at=made_at,
            launch_type=primary.launch_type,
            load_balancers=primary.load_balancers,
            capacity_provider_strategy=primary.capacity_provider_strategy,
            image_digests=primary.image_digests,
            membership=primary.membership,
            project_files=primary.project_files,
            extra=primary.extra,
        )
        new = replace(service, deployments=(latest, *still_needed(context.state, view)))
        return Result([offers.change_service(view.cluster, service, new, view.desired.revision)])


def _follows(service: Service) -> bool:
    return any(tag.key == FOLLOWS and tag.value == "true" for tag in service.tags)


def _newest(state: ClusterState, service: Service, read: Read) -> float:
    """Return since when the newest of a service's secrets is in use; 0: it has none."""
    definition = state.definition(service.task_definition)
    times = [0.0]
    for need in needs(definition.record) if definition is not None else ():
        try:
            found = find(parse(need.value_from), read)
        except SecretMissing:
            continue
        if found is not None:
            times.append(used_since(found, read))
    return max(times)
