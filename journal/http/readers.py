"""Restricts monitoring pages to those who may read the cluster's records. Probes stay open."""

from collections.abc import Awaitable, Callable
from http import HTTPStatus

from journal.http.messages import Reply, Request, Respond, text
from journal.security.credentials import Tls
from journal.security.identity import Role
from journal.security.owner import PROBES, why_not_owner
from journal.security.policy import Caller

READERS = (Role.READER, Role.OPERATOR, Role.NODE)
NEEDS_READER = "this page needs a reader's or an operator's certificate: `synod token create reader`"


def why_not_reader(caller: Caller, tls: Tls) -> str:
    """Return why a caller may not read the pages of a process in this TLS mode; "" if it may."""
    if caller.identity is not None:
        return "" if caller.identity.role in READERS else NEEDS_READER
    if tls is Tls.REQUIRE or (tls is Tls.LOCAL and why_not_owner(caller)):
        return NEEDS_READER
    return ""  # without TLS, the door has decided


def for_readers(respond: Respond, tls: Tls, is_revoked: Callable[[Caller], Awaitable[bool]]) -> Respond:
    """Return a handler that passes on only probes, and the requests of readers."""

    async def guarded(request: Request) -> Reply:
        if request.path not in PROBES:
            if why := why_not_reader(request.caller, tls):
                return text(why, HTTPStatus.FORBIDDEN)
            if await is_revoked(request.caller):
                return text(f"the certificate of {request.caller} was revoked", HTTPStatus.FORBIDDEN)
        return await respond(request)

    return guarded
