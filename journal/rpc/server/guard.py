"""Authorization of every incoming message, on either port, before it is served.

There are two kinds of rules:

* A caller may use only its own client ids, and a TLS caller without a certificate may only join. These are
  always enforced, because the journal's history records who made each offer.
* The policy defines each role's permissions. Unless ``is_strict`` is set (``--roles enforce``), a violation
  is only logged, once per kind, and the request is served. An application is always refused: no program
  from before the roles has such an identity.

A plaintext caller, if plaintext is allowed at all, may do anything except impersonate an identity.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from journal.errors import PermissionDenied
from journal.model.etcd import lease_key
from journal.node.requests.leader_calls import SUBMITS, Call, Kind
from journal.offer_parts import KIND, LEASE_ID, MUTATIONS
from journal.offers import LEASE_REVOKE
from journal.rpc import methods
from journal.rpc.methods import Method
from journal.rpc.server import generic
from journal.rpc.server.edge import Edge
from journal.rpc.server.tails import checked_interest
from journal.security.audit import Audit
from journal.security.policy import Caller, Policy, may_use_client_id

UNAUTHENTICATED_METHODS: Final = frozenset(
    (generic.HEALTH_CHECK, generic.HEALTH_WATCH, methods.TRUSTED, methods.JOIN)
)
"""The methods that a TLS caller without a certificate may call."""
AUDITED: Final = frozenset(("TransferLeadership", "Compact", "ChangeMembers", "Open"))
"""Sensitive methods that are audited because they leave no commit that names the caller."""
KINDS_MAX: Final = 1_000
"""Cap on the distinct kinds of policy violation that ``--roles warn`` logs."""

_FORWARDED: Final = {
    Kind.KEEP_ALIVE: methods.LEASE_KEEP_ALIVE,
    Kind.COMPACT: methods.COMPACT,
    Kind.TRANSFER: methods.TRANSFER_LEADERSHIP,
    Kind.CHANGE_MEMBERS: methods.CHANGE_MEMBERS,
    **dict.fromkeys(SUBMITS, methods.SUBMIT),
}
"""The RPC method corresponding to each kind of forwarded call that carries a caller."""

EVERYTHING: Final = (b"", b"")


class Guard:
    """A node's authorizer, which installs itself on construction. Raises ``PermissionDenied`` to refuse."""

    def __init__(self, edge: Edge, policy: Policy | None, audit: Audit, *, is_strict: bool = True) -> None:
        """If ``policy`` is None, every identity but an application may do everything."""
        self._node = edge.node
        self._keys_max = edge.node.config.limits.scan_keys_max
        self._policy = policy
        self._audit = edge.audit = audit
        self._log = edge.log
        self._is_strict = is_strict
        self._logged: set[str] = set()
        edge.guard = self
        edge.node.judge_by(self.check_offers)
        edge.node.judge_forwarded_by(self._check_forwarded)

    def __call__(self, caller: Caller, method: Method, request: Any) -> None:
        if caller.identity is None:
            if caller.is_tls and method not in UNAUTHENTICATED_METHODS:
                self._refuse(
                    caller, f"{caller} presented no certificate, and may not call {method.name}: join first"
                )
        elif self._policy is None:
            self._refuse_application(caller)
        else:
            self._enforce(caller, self._policy.may_call(caller, method.path))
            if method is methods.SUBMIT:  # the hot path; ``check_offers`` authorizes its offers
                return
            for why in self._objections(self._policy, caller, method, request):
                self._enforce(caller, why)
            if method is methods.OPEN and self._policy.is_routine(caller, request.name):
                return
        if caller.identity is not None and method.name in AUDITED:
            about = {"key": request.name.decode("utf-8", "replace")} if method is methods.OPEN else {}
            self._audit.write("call", caller, what=method.name, **about)

    def check_offers(self, caller: Caller, client: bytes, offers: Sequence[Any]) -> None:
        """Authorize validated offers in raw form (``journal.offers``)."""
        why = may_use_client_id(caller, client)
        if why:
            self._refuse(caller, why)
        if self._policy is None:
            self._refuse_application(caller)
        elif caller.identity is not None:
            self._enforce(caller, self._policy.may_offer(caller, offers, self._read))
            if caller.identity.grant:
                revoked = {
                    mutation[LEASE_ID]
                    for offer in offers
                    for mutation in offer[MUTATIONS]
                    if mutation[KIND] == LEASE_REVOKE
                }
                for lease in revoked:
                    self._enforce(caller, self._foreign_keys_of(lease, caller))

    def _refuse_application(self, caller: Caller) -> None:
        if caller.grant:
            self._refuse(caller, f"{caller} is an application, and this node has no rules for those")

    def _foreign_keys_of(self, lease: int, caller: Caller) -> str:
        """Object if an application's lease has keys that are not its own, so that it cannot delete them.
        An operator may have bound them, or an application whose digest is the same."""
        held, grant, marker = self._node.space.leases.get(lease), caller.grant, lease_key(lease)
        if grant is None or held is None or all(grant.has(key) or key == marker for key in held.keys):
            return ""
        return f"{caller} may not revoke a lease that has another identity's keys ({lease})"

    def _check_forwarded(self, call: Call) -> None:
        """Authorize a call forwarded by another node, which has already audited it."""
        caller, method = call.caller, _FORWARDED.get(call.kind)
        if caller is None or caller.identity is None or method is None or self._policy is None:
            return
        self._enforce(caller, self._policy.may_call(caller, method.path))
        if call.kind is Kind.KEEP_ALIVE:
            self._enforce(caller, self._policy.may_hold(caller, call.argument))

    def _read(self, key: bytes) -> bytes | None:
        record = self._node.space.get(key)
        return record.value if record is not None else None

    def _objections(self, policy: Policy, caller: Caller, method: Method, request: Any) -> Iterator[str]:
        """Yield, for each resource that a request touches, the policy's objection or an empty string."""
        if method is methods.GET:
            for key in request.keys[: self._keys_max]:  # a request with more is rejected anyway
                yield policy.may_read(caller, key, key + b"\0")
        elif method in (methods.SCAN, methods.SCAN_IN_PARTS):
            yield policy.may_read(caller, request.range.start, request.range.end)
        elif method is methods.TAIL:
            for start, end in checked_interest(request).ranges():
                yield policy.may_read(caller, start, end)
        elif method is methods.READ_SNAPSHOT:
            yield policy.may_read(caller, *EVERYTHING)
        elif method in (methods.LEASE_KEEP_ALIVE, methods.LEASE_RENEW):
            yield policy.may_hold(caller, request.lease)
        elif method is methods.LEASE_INFO:  # a caller that may read all keys can see a lease's keys anyway
            yield policy.may_hold(caller, request.lease) and policy.may_read(caller, *EVERYTHING)
        elif method is methods.OPEN:
            yield policy.may_open(caller, request.name, request.reason, self._read)
        elif method is methods.OUTCOME:
            yield may_use_client_id(caller, request.client) and policy.may_read(caller, *EVERYTHING)

    def _enforce(self, caller: Caller, why: str) -> None:
        """Act on a policy objection ``why``, if any: refuse in strict mode, otherwise log it."""
        if not why:
            return
        if self._is_strict or caller.grant:
            self._refuse(caller, why)
        kind = re.sub(r" \(.*\)", "", why.removeprefix(str(caller)), flags=re.DOTALL)
        if kind not in self._logged and len(self._logged) < KINDS_MAX:
            self._logged.add(kind)
            self._log.warning("roles.would_refuse", reason=why, address=caller.address)
            self._audit.write("would refuse", caller, why=why)

    def _refuse(self, caller: Caller, why: str) -> None:
        self._audit.write("refused", caller, why=why)
        raise PermissionDenied(why)
