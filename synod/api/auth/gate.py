"""Request authentication: signatures, access keys, the process's auth mode, and per-caller limits."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import StrEnum

import trio

from cluster.secrets.task_keys import RELAYED, read_token
from journal.client import Journal
from journal.http import Request
from journal.security.identity import Role
from journal.security.owner import why_not_owner
from journal.security.policy import Caller
from journal.util.loopback import is_loopback
from synod.api.auth import basic, replays
from synod.api.auth.browsers import why_foreign
from synod.api.auth.limits import Shares
from synod.api.auth.policy.builtin import ADMIN, READ_ONLY
from synod.api.auth.policy.principals import KEY_PREFIX, ROOT, Attached, Principal
from synod.api.auth.policy.teams import NO_TEAMS
from synod.api.auth.users import Live, Users
from synod.api.aws import errors, signature
from synod.api.aws.errors import ApiError
from synod.api.aws.model import Operation
from synod.api.aws.protocols import JSON
from synod.api.aws.requests import Asked, credential
from synod.api.aws.signature import Signature

INVALID = "The security token included in the request is invalid."
READS = ("Describe", "List", "Get", "Filter", "BatchGet", "Discover", "Test", "Simulate")
"""What the names of operations begin with that change nothing."""
BY_CERTIFICATE = {Role.OPERATOR: Attached(name=ADMIN), Role.READER: Attached(name=READ_ONLY)}
"""What those may do who show an identity instead of an access key."""
PROXIED = frozenset({"forwarded", "x-forwarded-for"})
"""Headers by which a proxy on this machine says that the caller is elsewhere."""


class Auth(StrEnum):
    """Who is heard. ``ApiSettings.auth`` has the same words."""

    OFF = "off"
    """Everybody, as the account's root."""
    ALLOW = "allow"
    """Users; and everybody else, as root: while clients are being given their keys."""
    LOCAL = "local"
    """Users; and this process's own Unix user and root on this machine, as the account's root."""
    REQUIRE = "require"
    """Users alone."""


class Gate:
    """Finds out who sends a request."""

    def __init__(
        self,
        mode: Auth,
        users: Users | None,
        shares: Shares,
        wall: Callable[[], float],
        journal: Journal | None = None,
    ) -> None:
        """``journal``: where processes tell each other which signatures were used."""
        if (mode is Auth.OFF) is not (users is None):
            raise ValueError("users must be given unless the mode is off, and only then")
        self._mode = mode
        self.checks_keys = mode is not Auth.OFF
        self._users = users
        self.teams = users.teams if users else NO_TEAMS
        self.expects_tasks = users.has_had_role if users else trio.Event()
        self._by_role = {role: it.statements(users.builtin) for role, it in BY_CERTIFICATE.items() if users}
        self._shares = shares
        self._wall = wall
        self._journal = journal
        self._seen = replays.Seen()

    async def identify(self, request: Request, asked: Asked, live: Live) -> Principal:
        """Return who sends a request: by its key, else its certificate or address. Raises ``ApiError``."""
        unsigned = self._without_key(request)
        if unsigned is not None and not self._names_our_key(request):
            if why := why_foreign(request, is_local=is_loopback(request.caller.address)):
                raise ApiError(errors.DENIED, why, status=403)
            return unsigned
        assert self._users is not None, "else everybody is heard"
        said = signature.read(request)
        if said is None:
            raise ApiError(
                errors.UNSIGNED, self._explained("Missing Authentication Token", request), status=403
            )
        found = await (self._task(said, live) if said.token else self._users.find(said.access_key, live))
        if found is None:
            raise ApiError(errors.UNKNOWN_KEY, self._explained(INVALID, request), status=403)
        who, secret = found
        signature.verify(said, request, secret, self._wall())
        self._check_use(said, request, asked)
        return _for_request(who, live)

    async def identify_basic(self, request: Request, live: Live) -> Principal:
        """As ``identify``, on a port that also takes an access key as Basic authentication."""
        offered, unsigned = basic.read(request), self._without_key(request)
        is_signed = unsigned is None and offered is None and signature.read(request) is not None
        if is_signed or (unsigned is not None and not (offered and self._is_our_key(offered.key))):
            return await self.identify(request, Asked(JSON), live)
        assert self._users is not None, "else everybody is heard"
        # A browser sends a password that it has cached on behalf of any page, and asks for one after a 401.
        if why := why_foreign(request, is_local=False):
            raise ApiError(errors.DENIED, why, status=403)
        if offered is None:
            raise ApiError(errors.UNSIGNED, self._explained(basic.MISSING, request), status=403)
        found = await self._users.find(offered.key, live)
        if found is None or not offered.has_secret(found[1]):
            raise ApiError(errors.UNKNOWN_KEY, basic.WRONG, status=403)
        return _for_request(found[0], live)

    def holds(self, who: Principal, caller: Caller, live: Live) -> bool:
        """Whether somebody who was let in still has the same rights: for replies that go on and on."""
        if self._users is None:
            return True
        return not self.is_revoked(caller) and (not who.key or self._users.holds(who, live.state))

    def is_revoked(self, caller: Caller) -> bool:
        return self._users is not None and self._users.is_revoked(caller)

    def _without_key(self, request: Request) -> Principal | None:
        """Return who a caller is that has no access key; None: nobody who is heard.

        Raises ``ApiError`` for a relayed request without a task's token: the way it came entitles to nothing.
        """
        if is_relayed(request):
            said = signature.read(request)
            if self._users is None or said is None or not said.token or basic.read(request):
                raise ApiError(errors.DENIED, "An agent relays only calls with a task's keys.", status=403)
            return None
        if self._mode is Auth.OFF:
            return ROOT
        identity = request.caller.identity
        if identity is not None and identity.role in self._by_role:
            return Principal(identity.short, self._by_role[identity.role])
        is_owner = not why_not_owner(request.caller) and not request.headers.keys() & PROXIED
        return ROOT if self._mode is Auth.ALLOW or (self._mode is Auth.LOCAL and is_owner) else None

    def _explained(self, message: str, request: Request) -> str:
        """Add to a refusal why a local caller needs a key, if the owner would not."""
        is_local = self._mode is Auth.LOCAL and is_loopback(request.caller.address)
        why = why_not_owner(request.caller) if is_local else ""
        return f"{message} ({why})" if why else message

    def _names_our_key(self, request: Request) -> bool:
        signed = credential(request)
        if signed is None or self._users is None:
            return False
        is_of_task = read_token(request.headers.get("x-amz-security-token", "")) is not None
        return is_of_task or self._is_our_key(signed.access_key)

    def _is_our_key(self, key: str) -> bool:
        """Whether a key is, or was, of this cluster: one that is removed must not become root's."""
        return self._users is not None and (key.startswith(KEY_PREFIX) or self._users.knows(key))

    async def _task(self, said: Signature, live: Live) -> tuple[Principal, str] | None:
        """Return who signs by a session token, and the secret; None: nobody that is known."""
        assert self._users is not None
        session = read_token(said.token)
        if session is None or session.access_key != said.access_key:
            return None
        if session.expires_s <= self._wall():
            raise ApiError(
                errors.EXPIRED, "The security token included in the request is expired", status=403
            )
        return await self._users.find_task(session, live)

    def _check_use(self, said: Signature, request: Request, asked: Asked) -> None:
        """Refuse what was signed for another service, and what this process has seen before."""
        if asked.model is not None and asked.model.signing_name != said.service:
            why = f"Credential should be scoped to correct service: '{asked.model.signing_name}'."
            raise ApiError(errors.SIGNATURE, why, status=403)
        is_change = _is_change(request, asked.operation)
        if said.lasts_s is not None:  # for longer than signatures are remembered
            if is_change:
                raise ApiError(errors.SIGNATURE, "Presigned requests can only read.", status=403)
        elif is_change or asked.operation or replays.ATTEMPT[0] in request.headers:  # browsers repeat a GET
            self._seen.enter(replays.use_of(said, request.headers), self._wall())

    async def spend(self, request: Request, who: Principal, operation: Operation | None = None) -> None:
        """Use up the signature of a change, for all processes. Raises ``ApiError`` for a replay."""
        if who.key and self._journal is not None and _is_change(request, operation):
            said = signature.read(request)
            assert said is not None, "its key is known by it"
            await replays.enter(self._journal, replays.use_of(said, request.headers), self._wall())

    @contextmanager
    def share(self, who: Principal, *, may_wait: bool = False, delay_max_s: float = 0.0) -> Iterator[float]:
        """Serve within what one user may ask for. Raises ``ApiError``. ``may_wait``: such as a long poll.

        Yields how long the request must be delayed to keep to the user's rate: at most ``delay_max_s``.
        """
        if not who.key:
            yield 0.0
            return
        name = who.label
        if not self._shares.enter(name, self._wall(), may_wait=may_wait, delay_max_s=delay_max_s):
            raise ApiError(errors.THROTTLED, "Rate exceeded")
        try:
            yield self._shares.delay_s(name)
        finally:
            self._shares.leave(name, may_wait=may_wait)

    @contextmanager
    def share_owed(self, who: Principal) -> Iterator[float]:
        """As ``share``, for a request that does not count against the user's rate and is never delayed."""
        if not self._shares.enter_owed(who.label):
            raise ApiError(errors.THROTTLED, "Rate exceeded")
        try:
            yield 0.0
        finally:
            self._shares.leave(who.label, may_wait=True)


def is_relayed(request: Request) -> bool:
    return request.headers.get("forwarded") == RELAYED


def _for_request(who: Principal, live: Live) -> Principal:
    return who._replace(live=live, admitted={} if who.teams else None)


def _is_change(request: Request, operation: Operation | None) -> bool:
    return not (operation.name.startswith(READS) if operation else request.method in ("GET", "HEAD"))


OPEN = Gate(Auth.OFF, None, Shares(1, 1, 1), lambda: 0.0)
"""Lets everybody in, as root."""
