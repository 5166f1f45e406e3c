"""Asks agents over HTTP: by TLS where there is an identity, and then the very one that is meant."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import TYPE_CHECKING

import httpx

from agent.client.reach import SPEAKS_PLAIN, AgentAway, check_agent
from journal.endpoints import host_of
from journal.security.access import Access

if TYPE_CHECKING:
    from cluster.state import InstanceView


class Agents:
    """Close it. ``access``: as whom to ask; None: plain, as nobody."""

    def __init__(self, timeout_s: float, access: Access | None) -> None:
        self._access = access
        context: ssl.SSLContext | bool = False
        if access is not None:
            from journal.security.credentials import Credentials

            # A context of its own, because httpx sets its protocols in it.
            context = Credentials(access.credentials.folder).client_context()
        self._http = httpx.AsyncClient(timeout=timeout_s, trust_env=False, verify=context)

    async def aclose(self) -> None:
        await self._http.aclose()

    async def get(self, instance: InstanceView, path: str, query: Mapping[str, str]) -> httpx.Response:
        """Ask the agent of an instance. Raises ``AgentAway``."""
        address = instance.record.logs
        try:
            if self._access is None:
                return await self._http.get(f"http://{address}{path}", params=query)
            return await self._ask_by_tls(self._access, instance, path, query)
        except httpx.TransportError as error:
            raise AgentAway(f"{address}: {str(error) or type(error).__name__}") from error

    async def _ask_by_tls(
        self, access: Access, instance: InstanceView, path: str, query: Mapping[str, str]
    ) -> httpx.Response:
        from journal.security.credentials import host_name_of
        from journal.security.identity import Role

        address = instance.record.logs
        expected = {"sni_hostname": host_name_of(Role.AGENT)}
        try:
            response = await self._http.get(f"https://{address}{path}", params=query, extensions=expected)
        except httpx.ConnectError as error:
            if not _speaks_plain(error):
                raise
            if not _may_be_plain(access, address):
                raise AgentAway(f"{address}: {SPEAKS_PLAIN}") from None
            return await self._http.get(f"http://{address}{path}", params=query)
        tls: ssl.SSLObject = response.extensions["network_stream"].get_extra_info("ssl_object")
        check_agent(tls.getpeercert(), instance.id)
        return response


def _may_be_plain(access: Access, address: str) -> bool:
    try:
        return access.may_be_plain(host_of(address))
    except ValueError:  # it is a name: who knows of which machine
        return False


def _speaks_plain(error: BaseException | None) -> bool:
    """Whether what was said to TLS was no TLS."""
    while error is not None:
        if isinstance(error, ssl.SSLError):
            return error.reason == "WRONG_VERSION_NUMBER"
        error = error.__cause__ or error.__context__
    return False
