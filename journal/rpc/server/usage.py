"""Handlers that show an operator what applications use, and the leases."""

from heapq import nsmallest
from typing import Final

from journal.rpc.pb import admin_pb2, journal_pb2
from journal.rpc.server.edge import Edge
from journal.security.policy import Caller

LEASES_PER_PAGE: Final = 5_000


class UsageService:
    def __init__(self, edge: Edge) -> None:
        self._edge = edge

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
