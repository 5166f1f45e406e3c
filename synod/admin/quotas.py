"""Administration of what applications use: their quotas, and anybody's leases."""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple

import trio

from journal.client import Journal
from journal.errors import JournalError, Unavailable, WrongCluster
from journal.offers import LeaseRevoke, Offer, Put, prefix_range
from journal.once import cluster_metadata
from journal.rpc import methods
from journal.rpc.client.blocking import ask
from journal.rpc.pb import admin_pb2
from journal.security.access import Access
from journal.security.identity import first_owned_lease
from journal.security.quotas import QUOTAS, Quota, Usage, chosen_amounts, pack_quota, quota_key
from journal.status import NodeStatus
from journal.util.text import printable
from synod.admin.identities import identities, leases_of

ALL_LEASES = range(2**64)
REVOCATIONS_TOGETHER = 250
"""Leases that are ended in one batch, so that other writes need not wait long."""


class ListedLease(NamedTuple):
    lease: int
    owner: str
    """The role and name whose id it has; empty if no known identity's."""
    ttl_ms: int
    granted_revision: int
    keys: int


class Nodes(NamedTuple):
    """A client of the journal, and what a direct call to one of its nodes needs."""

    journal: Journal
    access: Access | None
    timeout_s: float

    async def endpoints(self) -> list[str]:
        """Return the endpoints of the nodes that answer, the leader's first."""
        await self.journal.revision()
        await self.journal.members()
        answers = await self.journal.statuses(timeout_s=min(self.timeout_s, 2.0))
        statuses = {
            endpoint: status for endpoint, status in answers.items() if isinstance(status, NodeStatus)
        }
        if not statuses:
            raise Unavailable("no node responds")
        return sorted(statuses, key=lambda endpoint: statuses[endpoint].role != "leader")

    async def ask(self, endpoint: str, method: methods.Method, request: Any) -> Any:
        metadata = cluster_metadata(self.journal.cluster)
        call = partial(ask, endpoint, method, request, metadata, self.timeout_s, self.access)
        try:
            return await trio.to_thread.run_sync(call, abandon_on_cancel=True)
        except WrongCluster:  # Upgrade from 1.1.0: its nodes lack these methods
            raise Unavailable(f"the node at {endpoint} is too old to tell: upgrade it") from None


async def usages(nodes: Nodes) -> list[Usage]:
    """Return each application's usage at the leader, with its tails at the node where it has most."""
    leader, *others = await nodes.endpoints()
    rows = (await nodes.ask(leader, methods.USAGE, admin_pb2.UsageRequest())).applications
    by_name = {row.who: _usage_of(row) for row in rows}
    for endpoint in others:
        try:
            reply = await nodes.ask(endpoint, methods.USAGE, admin_pb2.UsageRequest())
        except JournalError:
            continue
        for row in reply.applications:
            usage = by_name.get(row.who) or _usage_of(row)
            by_name[row.who] = usage._replace(tails=max(usage.tails, row.tails))
    return sorted(by_name.values(), key=lambda usage: usage.who)


def _usage_of(row: admin_pb2.ApplicationUsage) -> Usage:
    quota = Quota(
        row.bytes_max if row.HasField("bytes_max") else None,
        row.leases_max if row.HasField("leases_max") else None,
        row.tails_max if row.HasField("tails_max") else None,
    )
    return Usage(row.who, quota, row.bytes, row.leases, row.leased_keys, row.tails, row.is_counting)


async def stored_quotas(journal: Journal) -> dict[str, bytes]:
    """Return the records of the quotas that were set, by role and name."""
    stored = await journal.scan(*prefix_range(quota_key("app/")))
    return {
        printable(key.removeprefix(QUOTAS).decode(errors="replace")): record.value
        for key, record in stored.items
    }


async def set_quota(journal: Journal, who: str, amounts: Mapping[str, int | None]) -> Quota:
    """Change some amounts of an application's quota, and return all. Raises ``OfferRejected`` if it is
    changed by another meanwhile."""
    key = quota_key(who)
    record = await journal.get(key)
    chosen = chosen_amounts(record and record.value) | dict(amounts)
    unchanged = key, record.mod if record else 0
    await journal.offer(Offer((Put(key, pack_quota(chosen)),), expect=(unchanged,), label="synod quota"))
    return Quota(**chosen)


async def list_leases(nodes: Nodes, wanted: range = ALL_LEASES) -> list[ListedLease]:
    """Return the leases whose ids are in ``wanted``, by id."""
    endpoint, *_others = await nodes.endpoints()
    owners = {leases_of(known.who, known.grant).start: known.who for known in await identities(nodes.journal)}
    if nodes.access is not None:
        own = nodes.access.credentials.identity
        owners[own.leases.start] = own.short
    owners[0] = ""
    listed: list[ListedLease] = []
    start: int | None = wanted.start if wanted else None
    while start is not None:
        request = admin_pb2.LeasesRequest(start=start, end=wanted.stop % ALL_LEASES.stop)
        reply = await nodes.ask(endpoint, methods.LEASES, request)
        for row in reply.leases:
            owner = owners.get(first_owned_lease(row.lease), "")
            listed.append(ListedLease(row.lease, owner, row.ttl_ms, row.granted_revision, row.keys))
        start = reply.next or None
    return listed


async def end_leases(journal: Journal, leases: Iterable[int]) -> int:
    """Revoke leases, and return how many of them still existed."""
    offers = [Offer((LeaseRevoke(lease),), label="synod lease") for lease in leases]
    ended = 0
    for first in range(0, len(offers), REVOCATIONS_TOGETHER):
        verdicts = await journal.offer_many(offers[first : first + REVOCATIONS_TOGETHER])
        ended += sum(isinstance(verdict, int) for verdict in verdicts)
    return ended
