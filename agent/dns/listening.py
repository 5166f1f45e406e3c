"""Where the DNS server listens: where it was told to, and at port 53 wherever containers are.

``resolv.conf`` cannot name a port. So containers get their network's gateway, and those in the machine's
network a loopback address that is this agent's alone. All of these stay through the agent's restarts.
"""

from __future__ import annotations

import zlib
from contextlib import ExitStack
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, ip_address

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.resolvers import Resolvers
from agent.dns.upstream import PORT, Address
from agent.network import run
from agent.presence import AgentError
from agent.task_metadata import BACKLOG, IP_FREEBIND
from cluster.aliases import FOR_CONTAINERS
from cluster.records.names import PORT_MAX

LOOPBACK = IPv4Interface("127.0.0.1/8")
OF_AGENTS = IPv4Network("127.53.0.0/16")


def parse_server(text: str) -> Address:
    """Return ``ADDRESS``, ``ADDRESS:PORT`` or ``PORT`` as an address. Raises ``ValueError``."""
    host, colon, port = text.rpartition(":")
    if not colon and text.isdecimal():
        host = "127.0.0.1"
    elif not colon or (":" in host and not host.endswith("]")):
        host, port = text, str(PORT)
    try:
        address = ip_address(host.strip("[]"))
    except ValueError:
        raise ValueError(f"{text!r} is not an IP address, a port or both, such as 127.0.0.1:8600") from None
    if not (port.isascii() and port.isdecimal() and len(port) <= 5 and 0 < int(port) <= PORT_MAX):
        raise ValueError(f"the port of {text!r} is not between 1 and {PORT_MAX}")
    if address.is_unspecified:  # a reply has to come from the address that was asked
        raise ValueError(f"{text!r} means all addresses: name one")
    return str(address), int(port)


class Listening(ExitStack):
    """The sockets of the DNS server, closed with the block."""

    def __init__(self, log: FilteringBoundLogger) -> None:
        super().__init__()
        self.sockets: list[trio.socket.SocketType] = []
        self.addresses: set[Address] = set()
        self.local = [LOOPBACK]
        """The networks that this machine and its containers ask from, and its address in each."""
        self._log = log

    async def at(self, address: Address) -> None:
        """Listen where the agent was told to. Raises ``AgentError``."""
        try:
            await self._bind(address, is_there=True)
        except OSError as error:
            raise AgentError(f"--dns: cannot listen at {address[0]}:{address[1]}: {error.strerror}") from None
        self.local.append(IPv4Interface(address[0]))

    async def for_containers(
        self, instance: str, bridge: IPv4Interface | None, own: IPv4Interface | None, *, is_docker: bool
    ) -> Resolvers:
        """Listen at the gateways of the engine's ``bridge`` and of the tasks' ``own`` network."""
        if not is_docker and not await self._did("unshare", "--mount", "true"):
            return Resolvers()  # a process gets its resolv.conf by a mount
        machine = await self._offer(OF_AGENTS[zlib.crc32(instance.encode()) % OF_AGENTS.num_addresses])
        in_bridge = await self._offer(bridge.ip) if bridge else "" if is_docker else machine
        in_own = await self._offer(own.ip) if own else in_bridge
        self.local += filter(None, (bridge, own))
        if bridge or own:  # it stays when the agent ends, as tasks and HAProxy do
            await self._did("ip", "route", "replace", "local", str(FOR_CONTAINERS), "dev", "lo")
        return Resolvers(machine=machine, bridge=in_bridge, own=in_own)

    async def _offer(self, host: IPv4Address) -> str:
        try:
            await self._bind((str(host), PORT), is_there=False)
        except OSError as error:
            self._log.warning("dns.not_for_containers", reason=f"{host}:{PORT}: {error.strerror}")
            return ""
        return str(host)

    async def _did(self, *command: str) -> bool:
        try:
            await trio.to_thread.run_sync(run, *command)
        except OSError as error:
            self._log.warning("dns.not_for_containers", reason=error.strerror)
            return False
        return True

    async def _bind(self, address: Address, *, is_there: bool) -> None:
        """``is_there``: False for an address that the machine may get later, with its first task."""
        if address in self.addresses:
            return
        with ExitStack() as opened:
            udp, tcp = (
                opened.enter_context(trio.socket.socket(trio.socket.AF_INET, kind))
                for kind in (trio.socket.SOCK_DGRAM, trio.socket.SOCK_STREAM)
            )
            tcp.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_REUSEADDR, 1)
            for each in (udp, tcp):
                each.setsockopt(trio.socket.IPPROTO_IP, IP_FREEBIND, not is_there)
                await each.bind(address)
            tcp.listen(BACKLOG)
            self.push(opened.pop_all())
        self.sockets += [udp, tcp]
        self.addresses.add(address)
