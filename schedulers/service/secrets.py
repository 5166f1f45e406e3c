"""Deploys services anew whose secrets were exchanged, if they ask for it by a tag.

A running task keeps the values that it was started with, so only new tasks have the new ones. A service is
due when a secret of its PRIMARY deployment is in use since after that was made. Any number of copies may
look: whoever offers first makes the deployment, and then there is nothing due any more.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

import trio
from structlog.typing import FilteringBoundLogger

from cluster import keys, offers
from cluster.records import Deployment, Service, ServiceStatus, deployment_id
from cluster.secrets.references import SecretMissing, find, needs, parse, used_since
from cluster.state import ClusterState
from journal.client import Journal, OfferRejected
from journal.client.reach import delayed
from journal.errors import JournalError
from journal.offers import Offer
from journal.security.policy import Read

FOLLOWS: Final = "synod:follow-secrets"
"""The tag of a service, with the value ``true``."""
LOOK_AGAIN_S: Final = 30.0
RETRY_S: Final = 1.0


async def follow_secrets(
    journal: Journal,
    state: Callable[[], ClusterState],
    *,
    wall: Callable[[], float],
    rng: random.Random,
    log: FilteringBoundLogger,
) -> None:
    """Look whenever a secret changes, until cancelled."""
    async with journal.replica(keys.NAMED_SECRETS, keys.PARAMETERS) as secrets:

        def read(key: bytes) -> bytes | None:
            record = secrets.get(key)
            return None if record is None else record.value

        changed = trio.Event()
        secrets.subscribe(lambda _key, _record: changed.set())
        while True:
            changed = trio.Event()
            for name, offer in due(state(), read, wall(), rng):
                try:
                    await journal.offer(offer)
                except OfferRejected:
                    continue  # somebody else was faster
                except JournalError as error:
                    delayed(log, journal, "secrets.delayed", error, service=name)
                    await trio.sleep(RETRY_S)
                else:
                    log.info("service.follows_secrets", service=name)
            with trio.move_on_after(LOOK_AGAIN_S):
                await changed.wait()


def due(state: ClusterState, read: Read, now: float, rng: random.Random) -> Iterator[tuple[str, Offer]]:
    """Yield each service that is to be deployed anew, and the offer that does it. PURE."""
    for cluster in state.clusters:
        for view in state.services(cluster):
            service = view.service
            if view.desired is None or service.status is not ServiceStatus.ACTIVE or not _follows(service):
                continue
            since = _newest(state, service, read)
            primary = service.primary
            if primary is None or since <= primary.created_at:
                continue
            made_at = max(now, since)  # clocks differ: else it would be due again
            latest = Deployment(
                id=deployment_id(rng.getrandbits(63)),
                task_definition=primary.task_definition,
                created_at=made_at,
                updated_at=made_at,
                launch_type=primary.launch_type,
                load_balancers=primary.load_balancers,
                extra=primary.extra,
            )
            new = replace(service, deployments=(latest, *service.deployments))
            yield view.name, offers.change_service(cluster, service, new, view.desired.revision)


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
