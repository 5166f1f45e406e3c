"""Who may do what: asked for every message that comes in, at either port, before it is served.

Two kinds of rules:

* Whose a client id is, and that who came by TLS and showed no certificate may only join. These always hold:
  the journal's history names who offered what.
* What each role may do: the policy says. Unless ``is_strict`` (``--roles enforce``) a refusal is only logged,
  once for each kind, and what was asked for is served.

Who comes plain, where plain is heard at all, may do everything but pass for an identity.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from journal.errors import PermissionDenied
from journal.node.leader_calls import SUBMITS, Call, Kind
from journal.rpc import methods
from journal.rpc.methods import Method
from journal.rpc.server import generic
from journal.rpc.server.edge import Edge
from journal.rpc.server.tails import checked_interest
from journal.security.audit import Audit
from journal.security.policy import Caller, Policy, may_be

TO_STRANGERS: Final = frozenset((generic.HEALTH_CHECK, generic.HEALTH_WATCH, methods.TRUSTED, methods.JOIN))
"""What who has no certificate may call by TLS."""
AUDITED: Final = frozenset(("TransferLeadership", "Compact", "ChangeMembers", "Open"))
"""What matters later, and leaves no commit that says who did it."""
KINDS_MAX: Final = 1_000
"""Of refusals that are remembered as logged; then no others are."""

_FORWARDED: Final = {
    Kind.KEEP_ALIVE: methods.LEASE_KEEP_ALIVE,
    Kind.COMPACT: methods.COMPACT,
    Kind.TRANSFER: methods.TRANSFER_LEADERSHIP,
    Kind.CHANGE_MEMBERS: methods.CHANGE_MEMBERS,
    **dict.fromkeys(SUBMITS, methods.SUBMIT),
}
"""The method that each kind of forwarded call with a caller stands for."""

EVERYTHING: Final = (b"", b"")


class Guard:
    """Of one node, from when it is made. Raises ``PermissionDenied`` for what is refused."""

    def __init__(self, edge: Edge, policy: Policy | None, audit: Audit, *, is_strict: bool = True) -> None:
        """``policy``: None: whoever has an identity may do everything."""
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
            if caller.is_secret and method not in TO_STRANGERS:
                self._refuse(
                    caller, f"{caller} presented no certificate, and may not call {method.name}: join first"
                )
        elif self._policy is not None:
            self._ask(caller, self._policy.may_call(caller, method.path))
            if method is methods.SUBMIT:  # the hot path; ``check_offers`` judges what is in it
                return
            for why in self._about(self._policy, caller, method, request):
                self._ask(caller, why)
            if method is methods.OPEN and self._policy.is_routine(caller, request.name):
                return
        if caller.identity is not None and method.name in AUDITED:
            about = {"key": request.name.decode("utf-8", "replace")} if method is methods.OPEN else {}
            self._audit.write("call", caller, what=method.name, **about)

    def check_offers(self, caller: Caller, client: bytes, offers: Sequence[Any]) -> None:
        """Judge offers that are checked and raw (``journal.offers``)."""
        why = may_be(caller, client)
        if why:
            self._refuse(caller, why)
        if caller.identity is not None and self._policy is not None:
            self._ask(caller, self._policy.may_offer(caller, offers, self._read))

    def _check_forwarded(self, call: Call) -> None:
        """Judge a call that another node has taken, and has audited."""
        caller, method = call.caller, _FORWARDED.get(call.kind)
        if caller is None or caller.identity is None or method is None or self._policy is None:
            return
        self._ask(caller, self._policy.may_call(caller, method.path))
        if call.kind is Kind.KEEP_ALIVE:
            self._ask(caller, self._policy.may_hold(caller, call.argument))

    def _read(self, key: bytes) -> bytes | None:
        record = self._node.space.get(key)
        return record.value if record is not None else None

    def _about(self, policy: Policy, caller: Caller, method: Method, request: Any) -> Iterator[str]:
        """Yield what the policy says of each thing that a request is about."""
        if method is methods.GET:
            for key in request.keys[: self._keys_max]:  # one with more is refused as it is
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
        elif method is methods.LEASE_INFO:  # whoever reads everything sees the keys of a lease anyhow
            yield policy.may_hold(caller, request.lease) and policy.may_read(caller, *EVERYTHING)
        elif method is methods.OPEN:
            yield policy.may_open(caller, request.name, request.reason, self._read)
        elif method is methods.OUTCOME:
            yield may_be(caller, request.client) and policy.may_read(caller, *EVERYTHING)

    def _ask(self, caller: Caller, why: str) -> None:
        """Refuse what the policy has something against, or log it."""
        if not why:
            return
        if self._is_strict:
            self._refuse(caller, why)
        kind = re.sub(r" \(.*\)", "", why.removeprefix(str(caller)), flags=re.DOTALL)
        if kind not in self._logged and len(self._logged) < KINDS_MAX:
            self._logged.add(kind)
            self._log.warning("roles.would_refuse", reason=why, address=caller.address)
            self._audit.write("would refuse", caller, why=why)

    def _refuse(self, caller: Caller, why: str) -> None:
        self._audit.write("refused", caller, why=why)
        raise PermissionDenied(why)
