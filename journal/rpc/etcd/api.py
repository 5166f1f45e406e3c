"""Dispatch of etcd's methods to their handlers, and the errors for unsupported methods."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final

from journal.errors import Overloaded
from journal.intake.admission import RETRY_AFTER_MS
from journal.rpc.call import CallFailed
from journal.rpc.errors import Status
from journal.rpc.etcd.backend import Backend
from journal.rpc.etcd.errors import Error
from journal.rpc.etcd.kv import Kv
from journal.rpc.etcd.leases import Leases
from journal.rpc.etcd.locks import Contender
from journal.rpc.etcd.members import Members
from journal.rpc.etcd.waiters import Waiters
from journal.rpc.etcd.watch import Watches
from journal.rpc.methods import Method
from journal.rpc.pb import etcd_election_pb2, etcd_lock_pb2, etcd_pb2
from journal.rpc.server.dialect import MethodHandler
from journal.rpc.server.edge import BidiStream, Edge, decoded
from journal.security.policy import Caller

METHODS: Final[Mapping[str, Method]] = {
    f"{service.name}/{method.name}": Method(
        service.full_name,
        method.name,
        getattr(module, method.input_type.name),
        getattr(module, method.output_type.name),
        method.client_streaming,
        method.server_streaming,
    )
    for module in (etcd_pb2, etcd_lock_pb2, etcd_election_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}

STREAMS_MAX: Final = 8_192
"""Limit on etcd's watch and keep-alive streams, well below a node's call limit: agents need streams too."""

_OF_CONTENDERS: Final[Mapping[str, Callable[[Contender, Any], Awaitable[Any]]]] = {
    "Lock/Lock": Contender.lock,
    "Lock/Unlock": Contender.unlock,
    "Election/Campaign": Contender.campaign,
    "Election/Proclaim": Contender.proclaim,
    "Election/Leader": Contender.leader,
    "Election/Resign": Contender.resign,
}
_PACKAGES: Final = ("/etcdserverpb.", "/v3lockpb.", "/v3electionpb.")
_INSTEAD: Final = {
    "Auth": "callers are known by their certificates: `synod token`, `synod ca issue`, `synod revoke`",
    "Cluster/MemberAdd": "use `synod member add`",
    "Cluster/MemberRemove": "use `synod member remove`",
    "Cluster/MemberUpdate": "use `synod member move`",
    "Cluster/MemberPromote": "use `synod member promote`",
    "Maintenance/Snapshot": "use `synod snapshot save`",
    "Maintenance/MoveLeader": "use `synod transfer-leader`",
    "Maintenance/Defragment": "space is given back by itself after `synod compact`",
    "Maintenance/Hash": "use `synod verify`",
    "Maintenance/HashKV": "use `synod verify`",
}


def refusal(name: str) -> CallFailed:
    """Return the error for an unsupported ``Service/Method``."""
    if name == "Auth/Authenticate":  # after this error, a client with a password continues without it
        return Error.NO_AUTH.failure()
    instead = _INSTEAD.get(name) or _INSTEAD.get(name.partition("/")[0], "see docs/reference/etcd.md")
    return CallFailed(Status.UNIMPLEMENTED, f"synod: etcd's {name[:100]} is not served; {instead}")


class Api:
    """etcd's methods on one node. ``CallFailed`` is the only exception that they raise deliberately."""

    services = tuple(dict.fromkeys(method.service for method in METHODS.values()))

    def __init__(self, edge: Edge) -> None:
        self.backend = backend = Backend(edge)
        kv, leases, members = Kv(backend), Leases(backend), Members(backend)
        self._unary: dict[str, Callable[[Any, Caller], Awaitable[Any]]] = {
            **dict.fromkeys(("KV/Range", "KV/Put", "KV/DeleteRange", "KV/Txn"), kv.serve),
            "KV/Compact": kv.compact,
            "Lease/LeaseGrant": leases.grant,
            "Lease/LeaseRevoke": leases.revoke,
            "Lease/LeaseTimeToLive": leases.time_to_live,
            "Lease/LeaseLeases": leases.list,
            "Cluster/MemberList": members.list,
            "Maintenance/Status": members.status,
            "Maintenance/Alarm": members.alarm,
        }
        self._streams: dict[str, Callable[[BidiStream, bool], Awaitable[None]]] = {
            "Watch/Watch": Watches(backend).serve,
            "Lease/LeaseKeepAlive": leases.keep_alive,
            "Election/Observe": self._observe,
        }
        self._open_streams = 0
        self.waiters = Waiters()
        assert {*self._unary, *self._streams, *_OF_CONTENDERS} == METHODS.keys()

    def serving(self, path: str, metadata: Mapping[str, str]) -> MethodHandler | None:
        """Return the handler of the gRPC method at ``path``; None if it is not in one of etcd's packages."""
        if not path.startswith(_PACKAGES):
            return None
        name = path.partition(".")[2]
        if name not in METHODS:
            raise refusal(name)
        handler = self.converse if name in self._streams else self.call
        return MethodHandler(METHODS[name], partial(handler, name, metadata.get("hasleader") == "true"))

    async def call(self, name: str, needs_leader: bool, request: Any, caller: Caller) -> Any:
        """Serve a unary method. With ``needs_leader``, fail at once instead of waiting for an election."""
        with self.backend.translating():
            self._check_leader(needs_leader)
            if name in _OF_CONTENDERS:
                return await _OF_CONTENDERS[name](Contender(self, needs_leader, caller), decoded(request))
            return await self._unary[name](decoded(request), caller)

    async def converse(self, name: str, needs_leader: bool, conversation: BidiStream) -> None:
        with self.backend.translating():
            self._check_leader(needs_leader)
            if self._open_streams >= STREAMS_MAX:
                raise Overloaded("etcd_streams_max", STREAMS_MAX, RETRY_AFTER_MS)
            self._open_streams += 1
            try:
                await self._streams[name](conversation, needs_leader)
            finally:
                self._open_streams -= 1

    async def prepare_to_stop(self) -> None:
        await self.waiters.dismiss()

    async def _observe(self, conversation: BidiStream, needs_leader: bool) -> None:
        await Contender(self, needs_leader, conversation.caller).observe(conversation)

    def _check_leader(self, needs_leader: bool) -> None:
        if needs_leader and not self.backend.has_leader:
            raise Error.NO_LEADER.failure()
