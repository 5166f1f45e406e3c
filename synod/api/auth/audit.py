"""The API's audit log: logins, denied requests, and each user's access to secrets and tasks.

Changes are not in it: the label of each commit begins with the user's name (``synod.api.core.labelled``).
"""

from collections.abc import Iterable
from pathlib import Path

from journal.security.audit import Audit
from journal.security.policy import Caller
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import Principal


class ApiAudit:
    """The audit log of one process; without a path, nothing is written."""

    def __init__(
        self, path: Path | None = None, secret_reads: tuple[str, ...] = (), sessions: tuple[str, ...] = ()
    ) -> None:
        self._log = Audit(path)
        self._secret_reads = secret_reads
        self._sessions = sessions

    def heard(self, caller: Caller, who: Principal) -> None:
        if who.name:
            self._log.hourly("login", caller, who=who.label, key=who.key)

    def allowed(self, caller: Caller, who: Principal, what: str, needs: Iterable[Need]) -> None:
        for need in needs:
            if need.action.startswith(self._secret_reads):
                self._log.write("secret", caller, who=who.label, what=what, resource=need.resource)
            elif need.action in self._sessions:  # each keystroke needs it; the agent sees only the API
                self._log.hourly("exec", caller, who=who.label, resource=need.resource)

    def ran(self, caller: Caller, who: Principal, task: str, command: str) -> None:
        self._log.write("exec.begun", caller, who=who.label, resource=task, command=command)

    def refused(self, caller: Caller, who: Principal, what: str, key: str, why: str) -> None:
        self._log.write("refused", caller, who=who.label, what=what, key=key, why=why)
