"""What the API writes to its audit log: logins, refusals, and who read which secret.

Changes are not in it: the label of each commit begins with the user's name (``api.labelled``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path

from api.iam.needs import Need
from api.iam.users import Principal
from api.limits import CALLERS_MAX, Shares
from journal.security.audit import Audit
from journal.security.policy import Caller

LOGIN_S = 3_600
"""A user's first request from an address in so long a period counts as a login."""
REFUSALS_PER_S, REFUSALS_BURST = 1.0, 1_000
"""Written for one address. The rest are only counted, so that a flood does not rotate the log away."""
SECRET_READS = ("secretsmanager:GetSecretValue", "ssm:GetParameter")
"""What the actions begin with that show a value."""


class ApiAudit:
    """The audit log of one process; without a path, nothing is written."""

    def __init__(self, path: Path | None = None, wall: Callable[[], float] = lambda: 0.0) -> None:
        self._log = Audit(path)
        self._wall = wall
        self._logins: set[tuple[str, str, str, float]] = set()
        self._refusals = Shares(REFUSALS_PER_S, REFUSALS_BURST, 1)
        self._omitted = 0

    def heard(self, caller: Caller, who: Principal) -> None:
        login = who.name, who.key, _host(caller), self._wall() // LOGIN_S
        if who.name and login not in self._logins:
            if len(self._logins) >= CALLERS_MAX:
                self._logins.clear()
            self._logins.add(login)
            self._log.write("login", caller, who=who.label, key=who.key)

    def allowed(self, caller: Caller, who: Principal, what: str, needs: Iterable[Need]) -> None:
        for need in needs:
            if need.action.startswith(SECRET_READS):
                self._log.write("secret", caller, who=who.label, what=what, resource=need.resource)

    def refused(self, caller: Caller, who: Principal, what: str, key: str, why: str) -> None:
        if not self._refusals.enter(_host(caller), self._wall()):
            self._omitted += 1
            return
        self._refusals.leave(_host(caller))
        omitted, self._omitted = {"omitted": self._omitted} if self._omitted else {}, 0
        self._log.write("refused", caller, who=who.label, what=what, key=key, why=why, **omitted)


def _host(caller: Caller) -> str:
    return caller.address.rpartition(":")[0]
