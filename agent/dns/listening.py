"""The DNS server's listening sockets: the configured address, and port 53 in every container network.

``resolv.conf`` cannot name a port. So containers get an address that is this agent's alone, also after
a restart: other agents and resolvers may share the machine and its gateways.
"""

import errno
import os
import socket
import zlib
from collections.abc import Iterable
from contextlib import ExitStack
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Interface, ip_address, ip_interface

import psutil
import trio
from structlog.typing import FilteringBoundLogger

from agent.control.presence import AgentError
from agent.decide.firewall import RESOLVERS
from agent.decide.resolvers import Resolvers
from agent.dns.upstream import PORT, Address
from agent.net.network import run
from agent.serve.task_metadata import BACKLOG
from cluster.network.aliases import FOR_CONTAINERS
from cluster.records.names import PORT_MAX, DnsMode
from journal.util.endpoints import endpoint_of

LOOPBACK = IPv4Interface("127.0.0.1/8")
ON_LOOPBACK, ROUTED = IPv4Network("127.53.0.0/16"), RESOLVERS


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
        raise ValueError(f"{text!r} is a wildcard address; expected a specific one")
    return str(address), int(port)


def remove_routes() -> None:
    """Remove the local routes that agents leave, unless a server still listens there. Raises ``OSError``."""
    bound = (ip_address(each.laddr.ip) for each in psutil.net_connections("udp4") if each.laddr)
    if not any(address in ROUTED for address in bound):
        for network in filter(lambda it: _is_local(it[1]), (ROUTED, FOR_CONTAINERS)):
            run("ip", "route", "del", "local", str(network), "dev", "lo")


def _routing(network: IPv4Network) -> tuple[str, ...]:
    return "ip", "route", "replace", "local", str(network), "dev", "lo"


def _is_local(address: IPv4Address) -> bool:
    """Only by a local route is an address its own source. Nothing is sent, and no program is run."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        return not probe.connect_ex((str(address), PORT)) and probe.getsockname()[0] == str(address)


class Listening(ExitStack):
    """The sockets of the DNS server, closed with the block. ``inherited``: those of a stand-in."""

    def __init__(self, log: FilteringBoundLogger, inherited: Iterable[socket.socket] = ()) -> None:
        super().__init__()
        self._inherited: dict[Address, list[socket.socket]] = {}
        for each in inherited:
            self._inherited.setdefault(each.getsockname()[:2], []).append(self.enter_context(each))
        self.shared: list[trio.socket.SocketType] = []
        """Those of ``sockets`` that were inherited."""
        self.sockets: list[trio.socket.SocketType] = []
        self.addresses: set[Address] = set()
        self.local: list[IPv4Interface | IPv6Interface] = [LOOPBACK]
        """The networks that this machine and its containers ask from, and its address in each."""
        self.mode = DnsMode.ON
        """ON unless something that containers need has failed."""
        self.failure = ""
        self._taken: list[Address] = []
        """Where another program had port 53."""
        self._routed: list[IPv4Network] = []
        self._log = log

    async def at(self, address: Address) -> None:
        """Listen where the agent was told to. Raises ``AgentError``."""
        try:
            await self._bind(address)
        except OSError as error:
            raise AgentError(f"--dns: cannot listen at {endpoint_of(*address)}: {error.strerror}") from None
        self.local.append(ip_interface(address[0]))

    async def for_containers(
        self, instance: str, bridge: IPv4Interface | None, own: IPv4Interface | None, *, is_docker: bool
    ) -> Resolvers:
        """Listen for those in the machine's network, the engine's ``bridge``, and the tasks' ``own``."""
        if not is_docker and not await self._did("unshare", "--mount", "true"):
            return Resolvers()  # a process gets its resolv.conf by a mount
        number = zlib.crc32(instance.encode()) % ON_LOOPBACK.num_addresses
        machine, inside = await self._offer(ON_LOOPBACK[number]), ""
        self.local += filter(None, (bridge, own))
        if (bridge or own) and await self._own(ROUTED) and await self._own(FOR_CONTAINERS):
            inside = await self._offer(ROUTED[number])
        in_bridge = inside if is_docker else machine
        return Resolvers(machine=machine, bridge=in_bridge, own=inside if own else in_bridge)

    def close_unused(self) -> None:
        """Close the inherited sockets that this agent's options no longer call for."""
        while self._inherited:
            for each in self._inherited.popitem()[1]:
                each.close()

    async def _own(self, network: IPv4Network) -> bool:
        """Make addresses this machine's. The route stays when the agent ends, as tasks and HAProxy do."""
        if is_owned := await self._did(*_routing(network)):
            self._routed.append(network)
        return is_owned

    async def repair(self) -> None:
        """Restore the routes that containers reach the server by. Raises ``OSError``."""
        for network in self._routed:
            if not _is_local(network[1]):
                await trio.to_thread.run_sync(run, *_routing(network))
                self._log.warning("dns.repaired", route=str(network))

    async def has_become_free(self) -> bool:
        """Say whether port 53 was taken, and no longer is."""
        with Listening(self._log) as trial:
            try:
                for address in self._taken:
                    await trial._bind(address)
            except OSError:
                return False
        return bool(self._taken)

    async def _offer(self, host: IPv4Address) -> str:
        try:
            await self._bind((str(host), PORT))
        except OSError as error:
            self._failed(f"{host}:{PORT}: {error.strerror}")
            if error.errno == errno.EADDRINUSE:
                self._taken.append((str(host), PORT))
                self.failure += ". Have the program that has port 53 listen at specific addresses"
            return ""
        return str(host)

    async def _did(self, *command: str) -> bool:
        try:
            await trio.to_thread.run_sync(run, *command)
        except OSError as error:
            self._failed(error.strerror)
            return False
        return True

    def _failed(self, reason: str | None) -> None:
        self.mode = DnsMode.UNPRIVILEGED if os.geteuid() else DnsMode.FAILED
        self.failure = reason or "failed"
        self._log.warning("dns.not_for_containers", reason=reason)

    async def _bind(self, address: Address) -> None:
        if address in self.addresses:
            return
        if inherited := self._inherited.pop(address, None):
            shared = [self.enter_context(trio.socket.from_stdlib_socket(each)) for each in inherited]
            self.shared += shared
            self.sockets += shared
            self.addresses.add(address)
            return
        family = trio.socket.AF_INET6 if ":" in address[0] else trio.socket.AF_INET
        with ExitStack() as opened:
            udp, tcp = (
                opened.enter_context(trio.socket.socket(family, kind))
                for kind in (trio.socket.SOCK_DGRAM, trio.socket.SOCK_STREAM)
            )
            tcp.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_REUSEADDR, 1)
            for each in (udp, tcp):
                await each.bind(address)
            tcp.listen(BACKLOG)
            self.push(opened.pop_all())
        self.sockets += [udp, tcp]
        self.addresses.add(address)
