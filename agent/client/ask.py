"""HTTP client for agents."""

from collections.abc import Mapping

lazy import httpx

from cluster.peers import Peer, Peers
from journal.security.identity import Role
lazy from cluster.state import InstanceView


class Agents(Peers):
    async def get(self, instance: InstanceView, path: str, query: Mapping[str, str]) -> httpx.Response:
        """Ask the agent of an instance. Raises ``AgentAway``."""
        return await self.ask(Peer(Role.AGENT, instance.id, instance.record.logs), path, query)
