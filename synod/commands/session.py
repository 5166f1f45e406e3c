"""The session passed to each command operation, and the lookup and invocation of operations by name."""

import inspect
import re
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import MISSING, make_dataclass
from functools import cache
from importlib import import_module
from typing import Any, get_type_hints

import trio

from cluster.codec import Record, on_wire
from cluster.keys import DEFAULT_CLUSTER
from cluster.ops import ClusterError, find_cluster, near
from cluster.outdated import outdated_programs, refusal
from journal.client import Journal
from journal.errors import JournalError
from synod.api.auth.policy.charging import Payer, denied, on_new_family, on_own_work, on_work, payer_of
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import ROOT
from synod.api.aws.arns import Arns
from synod.api.aws.errors import NO_SHARE, unknown_operation
from synod.commands import AWS_SERVICES, OPERATIONS, READS, REPEATS_MAX, SERVICE
lazy from agent.client.logs import LogReader
lazy from cluster.excerpt import Excerpt
lazy from cluster.feed import Feed
lazy from cluster.state import ClusterState
lazy from cluster.status.processes import of_scheduler, older_schedulers
lazy from journal.security.access import Access
lazy from journal.status import NodeStatus
lazy from synod.api.core.calls import Call
lazy from synod.api.stream.hub import Hub

Json = dict[str, Any]

STATUS_TIMEOUT_S = 1.0


class Failed(ClusterError):
    """An expected failure of an operation. ``hint`` says what to do next."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class Rejected(Failed):
    """The cluster's state does not allow the change."""


class Misused(Failed):
    """A parameter is invalid."""


class Permissions:
    """Those of a caller with nodes' endpoints: everything, since the nodes enforce its certificate's role.

    ``synod.commands.route`` has those of a user. A resource is an ARN's part after the account.
    """

    who = ROOT
    arns = Arns("", "")

    def may(self, action: str, resource: str = "*", cluster: str | None = None) -> bool:
        return True

    def allows(self, need: Need) -> bool:
        return True

    async def require(self, action: str, resource: str = "*", cluster: str | None = None) -> None:
        """Raise ``ApiError`` unless the action is allowed."""

    async def require_all(self, needs: Iterable[Need]) -> None:
        """The same for what an AWS operation needs."""

    async def require_run(self, cluster: str, definition: str, overrides: Json | None = None) -> None:
        """Require what RunTask does, including the definition's role and secrets."""

    async def require_secret(self, value_from: str) -> None:
        """Require the permission to read a secret or a parameter."""

    def visible(self, kind: str, cluster: str) -> Callable[[str], bool]:
        """Return a filter of the ``tasks`` or ``services`` that may be described, by their id."""
        return lambda _name: True

    def payer(self, state: ClusterState, cluster: str, team: str = "") -> Payer:
        """Return who is charged for the caller's new work. ``team``: the one that it names."""
        return payer_of(self.who, state, cluster, team)

    def check_share(self, cluster: str, family: str) -> None:
        """Raise ``ApiError`` if the caller cannot run a new family because its team has no share."""
        need = on_new_family(self.arns, cluster, family)
        if not self.allows(need) and self.who.lacks_share_for(need):
            team = self.who.teams[0]
            raise denied(f"team {team} {NO_SHARE} {cluster}")

    async def require_own_work(self, action: str, cluster: str, name: str = "*") -> None:
        """Require an action on all tasks of a cluster, or a tenant's own. Then filter by ``may_work``."""
        await self.require_all([on_own_work(self.who, self.arns, action, cluster, name)])

    def may_work(self, action: str, cluster: str, team: str, name: str = "*") -> bool:
        """Say whether an action of ECS's tasks is allowed on a job or a run that is charged to ``team``."""
        return self.allows(on_work(self.arns, action, cluster, team, name))


class Session(ABC):
    """One caller's access to the cluster."""

    journal: Journal
    permissions = Permissions()
    is_remote = False
    """Whether the operation runs in an API process, where the AWS operations' limits apply to it too."""

    def wall(self) -> float:
        """Return the time of day, by the clock of the process that runs the operation."""
        return time.time()

    @abstractmethod
    async def feed(self) -> Feed:
        """Return the cluster's state, which includes every commit from before the call."""

    async def narrow(self, cluster: str, read: Callable[[Excerpt], Awaitable[object]]) -> None:  # noqa: B027
        """Say which part of the state ``shown`` must have. A process that has all of it ignores this."""

    async def shown(self) -> Feed | Excerpt:
        """Return what the calls of ``narrow`` have read, or else the feed."""
        return await self.feed()

    @abstractmethod
    async def context(self) -> Call[Any]:
        """Return what the helper functions of the AWS services take."""

    @abstractmethod
    async def invoke(self, service: str, operation: str, params: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run an AWS operation through the API's validation and authorization."""

    @abstractmethod
    async def send(self, part: Json) -> None:
        """Send part of a long response. Waits while the reader is behind."""

    @abstractmethod
    def note(self, line: str) -> None:
        """Have a line printed on the command's standard error."""

    @abstractmethod
    def log_reader(self) -> LogReader:
        """Return what asks agents for logs, under this process's identity. It checks no permissions."""

    @abstractmethod
    def agent_access(self) -> Access | None:
        """Return the identity under which this process asks agents; None: in plaintext."""

    def reading_events(self) -> AbstractContextManager[Hub | None]:
        """Take a place among an API process's readers of events, and enter with their hub, if any."""
        return nullcontext()

    async def call(self, service: str, operation: str, params: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run an operation, ours or AWS's. Raises ``ApiError``, ``ClusterError`` and ``JournalError``."""
        if not operation.startswith((*READS, "Wait")):
            await self._refuse_outdated()
        if service in AWS_SERVICES:
            return await self.invoke(service, operation, params)
        if service != SERVICE or operation not in OPERATIONS:
            raise unknown_operation(f"This API has no operation {service[:60]}:{operation[:60]}.")
        function = function_of(operation)
        result: Json = await function(self, **_arguments(function, params))
        return result

    async def _refuse_outdated(self) -> None:
        """Raise ``Rejected`` if a scheduler or an API runs that might misread what a command stores."""
        if outdated := outdated_programs(await self.statuses_until("scheduler")):
            raise Rejected(refusal(outdated[0]), "Nothing was changed.")

    def warn_unknown(self, kind: str, name: str, known: Collection[str]) -> None:
        """Warn of a name that nothing has now. It is not an error: it may have existed, or be about to."""
        if name not in known:
            self.note(f"synod: there is no {kind} {name}{near(name, known)}")

    async def warn_unknown_cluster(self, name: str) -> None:
        """An empty list must not pass for an idle cluster. ``default`` is created by its first agent."""
        if name != DEFAULT_CLUSTER and self.permissions.may("ecs:ListClusters"):
            self.warn_unknown("cluster", name, list((await self.shown()).state.clusters))

    async def require_cluster(self, name: str) -> ClusterState:
        """Return the state, or raise ``ClusterNotFound`` where ``warn_unknown_cluster`` would warn."""
        state = (await self.shown()).state
        if name != DEFAULT_CLUSTER and not state.jobs(name):
            self.find_cluster(state, name)
        return state

    def find_cluster(self, state: ClusterState, name: str) -> None:
        """Raise ``ClusterNotFound``, which suggests other names only to a caller who may list them."""
        with self.suggesting("ecs:ListClusters"):
            find_cluster(state, name)

    async def warn_no_scheduler(self) -> None:
        """A change that needs a scheduler is stored even if none is running: say so."""
        if why := await self.no_scheduler():
            self.note(f"synod: {why}")

    async def no_scheduler(self) -> str:
        """Return that warning; empty if a scheduler is running."""
        problem = of_scheduler(await self.statuses_until("scheduler"))
        return problem.message if problem.text else ""

    async def require_new_schedulers(self, feature: str) -> None:
        """Raise ``Rejected`` if a scheduler runs that would ignore a feature that is new in this release."""
        if older := older_schedulers(await self.statuses_until("scheduler")):
            raise Rejected(
                f"scheduler {older[0]} is of an earlier release, and would ignore {feature}",
                "Nothing was changed. Upgrade or stop it.",
            )

    async def statuses_until(self, program: str) -> list[NodeStatus]:
        """Ask the nodes for their status, until one knows a process of this program."""
        statuses: list[NodeStatus] = []

        async def ask(endpoint: str) -> None:
            with suppress(JournalError):
                statuses.append(status := await self.journal.status(endpoint, timeout_s=STATUS_TIMEOUT_S))
                if any(each.program == program for each in status.processes):
                    nursery.cancel_scope.cancel()  # so a dead node costs no time

        async with trio.open_nursery() as nursery:
            for endpoint in self.journal.endpoints:
                nursery.start_soon(ask, endpoint)
        return statuses

    @contextmanager
    def suggesting(self, action: str, cluster: str | None = None) -> Iterator[None]:
        """Cut the suggestions off a failed lookup, unless the caller may list them with ``action``."""
        try:
            yield
        except ClusterError as error:
            if self.permissions.may(action, cluster=cluster):
                raise
            raise type(error)(re.split(": |, nor ", str(error))[0]) from None


@contextmanager
def validating(place: str = "", hint: str = "", *, only: type[ValueError] = ValueError) -> Iterator[None]:
    """Raise a ``ValueError``, such as that of a name, a query or a record, as ``Misused``."""
    try:
        yield
    except only as error:
        raise Misused(f"{place}: {error}" if place else str(error), hint) from None


def function_of(operation: str) -> Any:
    name = re.sub("(?<!^)(?=[A-Z])", "_", operation).lower()
    return getattr(import_module(f"synod.commands.{OPERATIONS[operation]}"), name)


def _arguments(function: Any, params: Mapping[str, Any]) -> Json:
    """Check parameters against a signature, in which ``Annotated[int, range(1, 11)]`` sets limits."""
    record, ranges = _declared(function)
    with validating():
        parsed = record.from_map(dict(params))
    if parsed.extra:
        raise Misused(f"this API does not know the parameter {min(parsed.extra)[:60]}: upgrade it")
    arguments = {name: getattr(parsed, name) for name in ranges}
    for name, value in arguments.items():
        if name.startswith("more_") and len(value) >= REPEATS_MAX:
            raise Misused(f"{name.removeprefix('more_')}: expected at most {REPEATS_MAX} values")
        for allowed in ranges[name]:
            if value is not None and value not in allowed:
                raise Misused(f"{name}: expected {allowed[0]} to {allowed[-1]}, got {value}")
    return arguments


@cache
def _declared(function: Any) -> tuple[type[Record], dict[str, tuple[range, ...]]]:
    """Return a function's keyword parameters as a record, and the limits of each."""
    types, annotated = get_type_hints(function), get_type_hints(function, include_extras=True)
    _session, *parameters = inspect.signature(function).parameters.values()
    defaults = {each.name: MISSING if each.default is each.empty else each.default for each in parameters}
    fields = [(name, types[name], on_wire(name, default=default)) for name, default in defaults.items()]
    record = make_dataclass(
        "Parameters", fields, bases=(Record,), frozen=True, kw_only=True, repr=False, eq=False
    )
    return record, {name: getattr(annotated[name], "__metadata__", ()) for name in defaults}
