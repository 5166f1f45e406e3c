"""Handlers that show an operator what applications use, and the leases."""

from heapq import nsmallest
from itertools import islice
from typing import Final

from journal.errors import JournalError
from journal.rpc.pb import admin_pb2, journal_pb2
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller
from journal.security.quotas import Usage, malformed_text, quota_key

LEASES_PER_PAGE: Final = 5_000
WARNINGS_MAX: Final = 10


class UsageService:
    def __init__(self, edge: Edge) -> None:
        self._edge = edge

    def warnings(self) -> dict[str, str]:
        """Return a text for some applications whose quota is nearly used up or malformed, by name."""
        try:
            self._edge.node.check_readable()
            usages = self._edge.node.quotas.usages()
            texts = (
                (usage.who.partition("/")[2], text) for usage in usages if (text := self._warning(usage))
            )
            return dict(islice(texts, WARNINGS_MAX))
        except JournalError:  # the status must tell what is wrong with the node
            return {}

    def _warning(self, usage: Usage) -> str:
        record = self._edge.node.space.get(quota_key(usage.who))
        return "; ".join(filter(None, (malformed_text(usage.who, record and record.value), usage.warning())))

    async def usage(self, _request: admin_pb2.UsageRequest, _caller: Caller) -> admin_pb2.UsageReply:
        await self._edge.barrier(journal_pb2.CONSISTENCY_LINEARIZABLE, 0)
        reply = admin_pb2.UsageReply()
        for usage in self._edge.node.quotas.usages():
            amounts = usage._asdict()
            limits = {f"{resource}_max": limit for resource, limit in amounts.pop("quota")._asdict().items()}
            reply.applications.add(**amounts, **limits)
        return reply

    async def leases(self, request: admin_pb2.LeasesRequest, _caller: Caller) -> admin_pb2.LeasesReply:
        await self._edge.barrier(journal_pb2.CONSISTENCY_LINEARIZABLE, 0)
        wanted = range(request.start, request.end or 2**64)

        def read() -> admin_pb2.LeasesReply:
            leases = self._edge.node.space.leases
            page = nsmallest(LEASES_PER_PAGE + 1, filter(wanted.__contains__, leases))
            reply = admin_pb2.LeasesReply(next=page.pop() if len(page) > LEASES_PER_PAGE else 0)
            for lease in page:
                grant = leases[lease]
                reply.leases.add(
                    lease=lease,
                    ttl_ms=grant.ttl_ms,
                    granted_revision=grant.granted_revision,
                    keys=len(grant.keys),
                )
            return reply

        return await self._edge.read_in_share(0, read)
