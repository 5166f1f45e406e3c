"""Deletes the records of permanently revoked identities, once their certificates have expired.

Short-lived machines would otherwise accumulate records without bound. Nodes do it, because permission to
delete a revocation is permission to undo one. A single clock that is far ahead must not undo one either, so
the time used is one that a majority of the voters has reached.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio
from structlog.typing import FilteringBoundLogger

from journal.client import Journal, connect
from journal.errors import InvalidRequest, JournalError
from journal.model.clocks import majority_bounds
from journal.offers import Delete, Offer, prefix_range
from journal.security.access import Access, terms
from journal.security.records import BINDINGS, ISSUED, PERMANENT_SERIAL, REVOKED, read_issued, revoked_below
from journal.versions import Record
lazy from journal.node import Node

SWEEP_S = 3_600.0
MARGIN_S = 86_400
"""How long a revocation outlives the expiry of its certificate, for verifiers whose clocks are behind."""


async def sweep_retired(node: Node, access: Access, log: FilteringBoundLogger) -> None:
    """Run ``sweep`` hourly while this node is the leader, until cancelled."""
    while True:
        settled = node.space.revision
        await trio.sleep(SWEEP_S)
        if node.leader_endpoint[0] == node.config.node:
            endpoints = [member.endpoint for member in node.newest_members]
            try:
                async with connect(endpoints, cluster=node.config.cluster, **terms(access)) as journal:
                    await sweep(journal, settled)
            except (JournalError, OSError) as error:
                log.warning("identity.not_swept", reason=str(error))


async def sweep(journal: Journal, settled: int) -> None:
    """Delete expired, revoked identities. Those revoked after ``settled`` stay: a join may be in flight."""
    revoked = dict((await journal.scan(*prefix_range(REVOKED))).items)
    if not revoked:
        return
    issued = dict((await journal.scan(*prefix_range(ISSUED))).items)
    clocks_s = []
    for voter in (member for member in await journal.members() if member.voter):
        clocks_s.append(0.0)
        with suppress(JournalError):
            clocks_s[-1] = (await journal.status(voter.endpoint)).time_ms / 1000
    await journal.offer_many(deletions(revoked, issued, settled, clocks_s))


def deletions(
    revoked: Mapping[bytes, Record], issued: Mapping[bytes, Record], settled: int, clocks_s: Sequence[float]
) -> list[Offer]:
    """Return offers that delete expired, revoked identities. ``clocks_s``: each voter's time, or 0."""
    bounds = majority_bounds(clocks_s, len(clocks_s))
    now_s = bounds.earliest if bounds else 0.0
    offers = []
    for key, revocation in revoked.items():
        identity = key.removeprefix(REVOKED)
        last = issued.get(ISSUED + identity)
        with suppress(InvalidRequest):
            is_retired = revoked_below(revocation.value) == PERMANENT_SERIAL and revocation.mod <= settled
            if is_retired and (last is None or _is_void(last.value, now_s)):
                deletes = tuple(Delete(prefix + identity) for prefix in (REVOKED, ISSUED, BINDINGS))
                unchanged = (key, revocation.mod), (ISSUED + identity, last.mod if last else 0)
                offers.append(Offer(deletes, expect=unchanged, label="forget a retired identity"))
    return offers


def _is_void(value: bytes, now_s: float) -> bool:
    issued = read_issued(value)
    is_readmitted = issued.serial >= PERMANENT_SERIAL
    return not is_readmitted and issued.all_expire_s + MARGIN_S < now_s
