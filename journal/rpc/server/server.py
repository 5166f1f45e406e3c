"""A node's RPC server: registration of handlers, start-up and shutdown.

The main port is served by the node's transport, grpcio or the built-in HTTP/2. The optional second one, the
*direct port*, is always served by the built-in HTTP/2.

Besides the journal's own services it serves ``grpc.health.v1`` and reflection, for
generic tools (grpcurl, load balancers). Health: ``""`` means that the node runs and
serves local reads; the Journal service's entry also requires a known leader.
"""

import errno
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from datetime import timedelta
from pathlib import Path

from grpc_health.v1 import health_pb2  # type: ignore[import-untyped]
from structlog.typing import FilteringBoundLogger

from journal.errors import JournalError, NotLeader
from journal.model.heartbeats import Heartbeats
from journal.rpc import methods
from journal.rpc.channels import MESSAGE_SLACK_BYTES
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.peers.transport import GrpcTransport
from journal.rpc.server import generic
from journal.rpc.server.builtin_port import BuiltinPort
from journal.rpc.server.dialect import Dialect, Http1
from journal.rpc.server.dispatch import Dispatcher, DuplexHandler, Handler, Port, StreamHandler
from journal.rpc.server.edge import Edge, EdgeLimits
from journal.rpc.server.grpcio_port import GrpcioPort
from journal.rpc.server.health import Health
from journal.rpc.server.heartbeats import exchange
from journal.rpc.server.identity import IdentityService
from journal.rpc.server.listener import Listener
from journal.rpc.server.peers import Peers
from journal.rpc.server.revocations import Revocations
from journal.rpc.server.service import Service
from journal.rpc.server.submissions import Submissions
from journal.rpc.server.tails import Tails
from journal.rpc.server.usage import UsageService
from journal.rpc.server.vault import VaultService
from journal.security.access import Access
from journal.security.authority import LIFE
from journal.security.credentials import Tls
from journal.security.keyring import Keyring
from journal.security.owner import resolves_to_loopback, trusts_owner
from journal.security.owner_ports import mark
from journal.security.policy import Caller
from journal.security.registrar import Registrar
from journal.util.endpoints import host_of, host_port
from journal.util.transports import GRPCIO
lazy from journal.node import Node

_SERVING = health_pb2.HealthCheckResponse.SERVING
_NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING


class ListenFailed(JournalError):
    """The address cannot be listened on: in use, not this host's, or not an address."""


class Server:
    """The running server of one node. ``start`` it, and ``aclose`` it after the node has stopped."""

    def __init__(
        self,
        node: Node,
        transport: GrpcTransport,
        *,
        listen: str,
        log: FilteringBoundLogger,
        limits: EdgeLimits | None = None,
        direct_listen: str = "",
        access: Access | None = None,
        vault: Path | None = None,
        certificate_life: timedelta = LIFE,
        restored_from: str = "",
        serves_all_users: bool = False,
    ) -> None:
        """``listen`` is ``host:port``; port 0 picks a free one, available as ``port``. ``direct_listen``:
        the same for the direct port, available as ``direct_port``; empty disables it.
        ``access``: the node's credentials and TLS mode; None: plaintext only.
        ``vault``: the directory with the keys that encrypt secrets, if any.
        ``certificate_life``: the validity period of certificates issued on join or renewal.
        ``restored_from``: the cluster from whose snapshot the data directory was restored, if any.
        ``serves_all_users``: every user of this machine counts as its owner.

        Like all methods here, it must be called from asyncio.
        """
        self._node = node
        self._vault = vault
        self._restored_from = restored_from
        self._serves_all_users = serves_all_users
        self._transport = transport
        self._listen = listen
        self._log = log
        self.edge = Edge(node, limits or EdgeLimits(), log)
        self._access = access
        folder = access.credentials.folder if access is not None else None
        self._registrar = Registrar(folder, certificate_life) if folder and Keyring(folder).is_there else None
        self._revocations: Revocations | None = None
        self._health = Health(("", methods.JOURNAL, methods.ADMIN), self._health_of)
        self._direct_listen = direct_listen
        self._dispatcher: Dispatcher | None = None
        self._http1: Http1 | None = None
        self._marks = ExitStack()
        self.port = 0
        self.direct_port = 0
        self.unsafe: list[str] = []
        """The node's unsafe settings, each with its remedy, for ``synod status``."""

    def add_dialect(self, dialect: Dialect) -> Callable[[], Awaitable[None]]:
        """Also serve another API, from ``start`` on. Return the trio task that serves its HTTP/1.1."""
        self._http1 = Http1(dialect, self._log)
        return self._http1.run

    async def start(self) -> None:
        """Begin to serve. Raises ``ListenFailed``, and ``CredentialsUnusable``."""
        request_bytes_max = self._node.config.limits.batch_bytes_max + MESSAGE_SLACK_BYTES
        submissions = Submissions(self.edge)
        service = Service(self.edge)
        peers = Peers(self.edge, self._transport)
        unary = _unary_handlers(service, VaultService(self._vault, self.edge))
        unary |= IdentityService(self.edge, self._registrar).handlers
        usage = UsageService(self.edge)
        unary |= {methods.USAGE: usage.usage, methods.LEASES: usage.leases}

        heartbeats = Heartbeats()

        async def status(request: pb.StatusRequest, caller: Caller) -> pb.NodeStatus:
            reply = await service.status(request, caller)
            reply.tls, reply.plain_callers = self.tls, self.plain_callers
            exchange(heartbeats, request, caller, reply, self.unsafe)
            reply.restored_from, reply.transport = self._restored_from, self._transport.implementation
            if not (caller.grant or request.HasField("heartbeat")):
                reply.quota_warnings.update(usage.warnings())
            return reply

        unary |= {methods.STATUS: status, methods.ADMIN_STATUS: status}
        streams: dict[Method, StreamHandler] = {
            methods.SCAN_IN_PARTS: service.scan_in_parts,
            methods.TAIL: Tails(self.edge).stream,
        }
        duplex: dict[Method, DuplexHandler] = {
            methods.SUBMIT: submissions.stream,
            methods.LEASE_KEEP_ALIVE: service.lease_keep_alive,
        }
        services = *generic.SERVICES, *(self._http1.dialect.services if self._http1 else ())
        listener = None
        if self._access is not None:
            self._revocations = Revocations(self.edge, self._transport, self.disconnect)
            listener = Listener(self._access, self.edge, self._revocations.is_caller_revoked)
        self._dispatcher = dispatcher = Dispatcher(
            self.edge,
            submissions,
            unary,
            {**streams, generic.HEALTH_WATCH: self._health.Watch},
            {**duplex, generic.REFLECTION: generic.reflection_handler(self.edge, services)},
            request_bytes_max=request_bytes_max,
            health=self._health_of,
            peers=peers,
            listener=listener,
            http1=self._http1,
            serves_all_users=self._serves_all_users,
        )
        _check_listen(self._listen)
        if self._direct_listen:
            self.direct_port = await self._serve(BuiltinPort(dispatcher, listener), self._direct_listen)
            self.edge.direct_port = self.direct_port
            self._log.info("direct.listening", listen=self._direct_listen, port=self.direct_port)
        transport = self._transport.implementation
        if transport == GRPCIO:
            self.port = await self._serve(GrpcioPort(dispatcher, listener, self.edge.limits), self._listen)
        else:
            self.port = await self._serve(BuiltinPort(dispatcher, listener), self._listen)
        self._log.info(
            "rpc.listening", listen=self._listen, port=self.port, tls=str(self.tls), transport=transport
        )
        if transport == GRPCIO:
            direct = self._direct_listen
            where = f"served only at {direct}" if direct else "needs --direct-listen"
            self._log.info("rpc.grpcio_lacks", what=_lacking_in_grpcio(self.tls), where=where)

    async def _serve(self, port: Port, listen: str) -> int:
        """Listen on an address and return its port number. Raises ``ListenFailed``."""
        assert self._dispatcher is not None
        try:
            number = await self._dispatcher.listen(port, *_check_listen(listen))
            is_loopback = resolves_to_loopback(host_of(listen))
            if not self._serves_all_users and trusts_owner(self._access, is_loopback_port=is_loopback):
                self._marks.enter_context(mark(number))
            return number
        except OSError as error:
            raise ListenFailed(f"cannot listen on {listen}: {error}") from None

    @property
    def tls(self) -> Tls:
        """The TLS mode, which determines whether plaintext callers are admitted."""
        return self._access.tls if self._access is not None else Tls.OFF

    @property
    def plain_callers(self) -> int:
        """The number of plaintext connections, which requiring TLS would break; 0 if the node has no TLS."""
        return self._dispatcher.plain_callers if self._dispatcher and self._access else 0

    def disconnect(self, chosen: Callable[[Caller], bool], error: JournalError) -> None:
        """Close the connections of the callers that match ``chosen``, failing their calls with ``error``."""
        if self._dispatcher is not None:
            self._dispatcher.disconnect(chosen, error)

    async def prepare_to_stop(self) -> None:
        """Do what needs a running node before a graceful stop, within seconds."""
        if self._http1 is not None:
            await self._http1.dialect.prepare_to_stop()

    async def aclose(self) -> None:
        """End all calls with ``Unavailable``, and the transport's streams too. Idempotent."""
        if self._revocations is not None:
            self._revocations.close()
        await self._transport.aclose()
        if self._dispatcher is not None:
            await self._dispatcher.aclose()
        self._marks.close()

    # -- health ---------------------------------------------------------------------------

    def _health_of(self, service: str) -> int | None:
        """Return the serving status of a service, or None if it is unknown."""
        if not service:
            return int(_SERVING)
        if service not in (methods.JOURNAL, methods.ADMIN):
            return None
        try:
            self._node.check_following()
        except NotLeader:  # its disk is full
            return int(_NOT_SERVING)
        return int(_SERVING if self._node.leader_endpoint[0] is not None else _NOT_SERVING)


def check_transport(transport: str, tls: Tls, direct_listen: str) -> None:
    """Raise ``ValueError`` if a node with these options could not serve every caller that they admit."""
    if transport == GRPCIO and tls is Tls.ALLOW:
        raise ValueError(
            "--transport grpcio cannot be combined with --tls allow, because grpcio cannot serve plaintext"
            " and TLS peers on one port: use --transport builtin until every node has TLS"
        )
    if transport == GRPCIO and tls is not Tls.OFF and not direct_listen:
        raise ValueError(
            f"--transport grpcio with --tls {tls} needs --direct-listen, an address for what grpcio cannot"
            f" serve: {_lacking_in_grpcio(tls)}"
        )


def _lacking_in_grpcio(tls: Tls) -> str:
    """List the features of a node in this TLS mode that grpcio's server cannot provide."""
    joining = "callers that join with a token, and etcd's JSON gateway"
    return {Tls.OFF: "etcd's JSON gateway", Tls.LOCAL: f"plaintext callers, {joining}"}.get(tls, joining)


def _unary_handlers(service: Service, vault: VaultService) -> dict[Method, Handler]:
    """Return the handlers of the unary Journal, Admin and Vault methods that need no special routing."""
    return {
        methods.GET: service.get,
        methods.SCAN: service.scan,
        methods.LEASE_GRANT: service.lease_grant,
        methods.LEASE_REVOKE: service.lease_revoke,
        methods.LEASE_INFO: service.lease_info,
        methods.OUTCOME: service.outcome,
        methods.TRANSFER_LEADERSHIP: service.transfer_leadership,
        methods.COMPACT: service.compact,
        methods.CHANGE_MEMBERS: service.change_members,
        methods.CHAIN: service.chain,
        methods.ACTIVITY: service.activity,
        methods.READ_SNAPSHOT: service.read_snapshot,
        methods.SEAL: vault.seal,
        methods.OPEN: vault.open,
        methods.KEYS: vault.keys,
    }


def _check_listen(listen: str) -> tuple[str, int]:
    """Return host and port. Raises ``ListenFailed``, which says why an address cannot be bound."""
    try:
        host, port = host_port(listen)
    except ValueError as error:
        raise ListenFailed(f"cannot listen on {error}") from None
    try:
        addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except OSError as error:
        raise ListenFailed(f"cannot listen on {listen}: {error.strerror or error}") from None
    family, kind, protocol, _name, address = addresses[0]
    with socket.socket(family, kind, protocol) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(address)
            probe.listen(1)
        except OSError as error:
            why = "the port is in use" if error.errno == errno.EADDRINUSE else error.strerror
            raise ListenFailed(f"cannot listen on {listen}: {why}") from None
    return host, port


@asynccontextmanager
async def serving(server: Server) -> AsyncIterator[Server]:
    """Start a server and close it in the end; for tests."""
    await server.start()
    try:
        yield server
    finally:
        await server.aclose()
