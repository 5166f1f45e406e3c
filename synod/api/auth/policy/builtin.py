"""The built-in policies ``admin``, ``read-only`` and ``team``, made of each service's part. PURE."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import field
from typing import Any

from journal.util.lazy import dataclass

ADMIN, TEAM, READ_ONLY = "admin", "team", "read-only"
READY = (ADMIN, READ_ONLY)
"""The policies that take no clusters."""
NAME_ENDINGS = ("", "-*", "/*", ":*", ".fifo")
"""What may follow a team's name in the names of its resources."""
NAMESPACE_ENDINGS = ("internal", "local")

Json = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Permissions:
    """What the built-in policies allow in one service. Without any, only ``admin`` may use it."""

    read: Sequence[str] = ()
    """For ``read-only``: the actions that change nothing and show no secret."""
    secret_reads: Sequence[str] = ()
    """What the actions begin with that show a secret. Each use is written to the audit log."""
    sessions: Sequence[str] = ()
    """The actions that open a terminal. The audit log has them once an hour for each user and resource."""
    shared: Sequence[str] = ()
    """For every team, on any resource."""
    named: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """For a team, on resources named after it: by action, what their ARNs have before the name."""
    team: Callable[[str, Sequence[str]], Iterable[Json]] = lambda _cluster, _others: ()
    """Returns any further statements of a team; for the arguments, see ``Builtin.team``."""


class Builtin:
    """The built-in policies, as documents."""

    def __init__(self, services: Iterable[Permissions]) -> None:
        self._services = tuple(services)
        self.secret_reads = tuple(action for service in self._services for action in service.secret_reads)
        self.sessions = tuple(action for service in self._services for action in service.sessions)
        self.services = {"synod", *(action.partition(":")[0] for it in self._services for action in it.read)}
        """The prefixes of the actions that mean something here."""

    def ready(self, name: str) -> Json:
        """Return ``admin`` or ``read-only``."""
        reads = [action for service in self._services for action in service.read]
        return _document([allow(["*"] if name == ADMIN else [*reads, "synod:DescribeJournal"])])

    def team(self, cluster: str, others: Sequence[str] = ()) -> Json:
        """Return what lets a team do everything in a cluster (``*`` is a wildcard), and nothing in others.

        What is in no cluster is a team's by its name: ``web``, ``web-api`` and ``web/api`` belong to ``web``.
        ``others``: further clusters of the same user.
        """
        statements: list[Json] = []
        for service in self._services:
            statements += service.team(cluster, others)
            for action, starts in service.named.items():
                statements.append(allow([action], *named_after(cluster, action.partition(":")[0], starts)))
        shared = [action for service in self._services for action in service.shared]
        return _document([*statements, allow(shared)])


def named_after(team: str, service: str, starts: Sequence[str]) -> list[str]:
    """Return patterns for the ARNs that are named after a team. ``starts``: what comes before the name."""
    return [f"arn:aws:{service}:*:*:{start}{team}{end}" for start in starts for end in NAME_ENDINGS]


def allow(
    actions: Sequence[str], *resources: str, arn_like: Mapping[str, Sequence[str]] | None = None
) -> Json:
    """Return a statement; without ``resources``, on all. ``arn_like``: patterns by condition key."""
    statement: Json = {"Effect": "Allow", "Action": list(actions), "Resource": list(resources or ("*",))}
    return {**statement, "Condition": {"ArnLike": dict(arn_like)}} if arn_like else statement


def _document(statements: list[Json]) -> Json:
    return {"Version": "2012-10-17", "Statement": statements}
