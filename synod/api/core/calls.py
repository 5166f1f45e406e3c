"""The service interface, and its handlers' context: one call, the cluster's state, and how to change it.

A handler is ``async (Call) -> answer``. It looks at ``call.state``; to change something it gives
``call.change`` a function that decides from a state what to offer. That function runs again, on
a newer state, where somebody else was faster; so it must have no effect of its own.
"""

import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import field
from functools import partial, wraps
from typing import Any

from structlog.typing import FilteringBoundLogger
lazy from prometheus_client import Metric

from cluster import update
from cluster.access.upgrades import needs_upgrade, with_advice
from cluster.codec import Record
from cluster.controller import Controller
from cluster.records.protections import Protection
from cluster.state import ClusterState, InstanceView
from journal.client import Journal, OfferRejected
from journal.errors import JournalError, OfferInvalid
from journal.offers import Offer
from journal.util.lazy import dataclass
from synod.api.auth.policy.builtin import Builtin, Permissions
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import ROOT, Principal
from synod.api.auth.policy.teams import NO_TEAMS, Teams
from synod.api.aws import pages
from synod.api.aws.arns import Arns
from synod.api.aws.errors import contended, invalid, server
from synod.api.aws.parameters import Unenforced, present_of
from synod.api.core.live import LiveState
from synod.api.core.queues import Queues
from synod.api.core.quotas import Tally
from synod.api.core.settings import ApiSettings
from synod.api.core.unenforced import require_accepted
lazy from journal.security.access import Access

type StillEmpty = Callable[[ClusterState], Offer]
"""Returns the condition that an instance has no logs left to move, or raises ``ApiError``."""

"""What makes and reads the ARNs of a service."""

CHANGES_MAX = update.ATTEMPTS_MAX

type Decide[T] = update.Decide[ClusterState, T]

_NO_QUEUES = Queues()


@dataclass(frozen=True, slots=True, kw_only=True)
class Api:
    """The process's own: what all calls share."""

    settings: ApiSettings
    journal: Journal
    live: LiveState
    wall: Callable[[], float]
    """Seconds since the epoch."""
    rng: random.Random
    log: FilteringBoundLogger
    teams: Teams = NO_TEAMS
    access: "Access | None" = None  # noqa: UP037
    """As whom the process asks agents and balancers for metrics; None: as nobody."""
    queues: Queues = _NO_QUEUES
    """This process's copy of the message queues. By default a new one, which knows ``teams``."""
    long_polls: Tally = field(default_factory=Tally)
    """The calls that are waiting by design, by team. They do not count among the requests being served."""
    empty_of_logs: Callable[[Call[Any], InstanceView], Awaitable[StillEmpty | None]] | None = None
    """Moves the logs off an instance before ECS deregisters it. None: this API serves no logs."""
    _reported: set[str] = field(default_factory=set)
    _local: dict[Callable[[Api], Any], Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.queues is _NO_QUEUES:
            object.__setattr__(self, "queues", Queues(self.teams))

    def arns[A: Arns](self, kind: type[A]) -> A:
        """Return the ARNs of this process's own region, for what no request names a region for."""
        return kind(self.settings.region, self.settings.account)

    async def list[R: Record](self, table: update.Table[R], starting: str = "") -> dict[str, R]:
        """Return a table's records. Each one that is set aside is logged once."""

        def report(error: update.SetAside) -> None:
            if str(error) not in self._reported:
                self._reported.add(str(error))
                self.log.warning("record.invalid", key=error.key, reason=error.reason)

        return await table.list(self.journal, starting, report)

    def local[T](self, create: Callable[[Api], T]) -> T:
        """Return a service's own state in this process: what ``create`` returned when it was first given."""
        if create not in self._local:
            self._local[create] = create(self)
        state: T = self._local[create]
        return state


@dataclass(frozen=True, kw_only=True)  # without slots: ``Call[Arns](...)`` fails with them
class Call[A: Arns]:
    """One request, checked against its operation's input."""

    api: Api
    operation: str
    params: Mapping[str, Any]
    arns: A
    here: str
    """Where the caller reached this process, ``host:port``."""
    scheme: str = "http"
    """How it did."""
    is_relayed: bool = False
    """Whether ``here`` is a task's loopback, where its agent takes plain HTTP."""
    is_delivery: bool = False
    """Whether a stored target makes it, so that nobody is there to correct a parameter."""
    user_agent: str = ""
    who: Principal = ROOT
    service: str = ""
    """botocore's name of the service, whose paginators name the parameters of pages."""
    builtin: Builtin = field(default_factory=lambda: Builtin(()))
    """The built-in policies, for the services that this process serves."""
    warnings: dict[str, str] = field(default_factory=dict)
    """By parameter, the rest of a sentence. If the call succeeds, they are logged and sent to the caller."""

    @property
    def state(self) -> ClusterState:
        return self.api.live.state

    @property
    def url(self) -> str:
        """The API's URL, for this caller."""
        return f"{'http' if self.is_relayed else self.scheme}://{self.here}"

    def get(self, name: str, default: Any = None) -> Any:
        """Return a parameter; ``default`` where it is absent or null."""
        value = self.params.get(name)
        return default if value is None else value

    def given(self, *names: str) -> dict[str, Any]:
        """Return those of these parameters that are neither absent nor null."""
        return {name: self.params[name] for name in names if self.params.get(name) is not None}

    def includes(self, what: str) -> bool:
        """Say whether ``include`` names ``what``, such as TAGS."""
        return what in self.get("include", [])

    @property
    def principal(self) -> str:
        """The ARN of who calls."""
        return self.who.arn(self.arns.account)

    def unenforced(self, protection: Protection, what: str, *, is_stored: bool = False) -> None:
        """Refuse a protection that Synod cannot give, or warn if an operator has accepted it.

        ``what``: the part of the call that asks for it. ``is_stored``: whether the resource has it already,
        which must not keep that from being changed in other respects. Raises ``ApiError``.
        """
        if not (is_stored or self.is_delivery):
            require_accepted(self.state, protection, what)
        self.warnings[what] = f"is not enforced: {protection.why}"

    async def check_unenforced(self, handler: Callable[..., Any], asked: Sequence[Unenforced]) -> None:
        """The same for what ``check_declared`` has returned for a handler."""
        read_present = present_of(handler)
        present = await read_present(self) if asked and read_present else {}
        for each in asked:
            self.unenforced(each.protection, each.path, is_stored=each.is_in(present))

    def now(self) -> float:
        return self.api.wall()

    def new_id(self) -> str:
        """Return a random id of 32 hexadecimal digits."""
        return f"{self.api.rng.getrandbits(128):032x}"

    async def change[T](self, decide: Decide[T]) -> T:
        """Offer what ``decide`` returns, and return its other value once the state shows the change.

        ``decide(state)`` returns (offer, value); None for an offer says that nothing is to be
        changed. Raises ``ApiError``.
        """
        try:
            return await update.change(self.api.journal, self.api.live, decide)
        except OfferRejected as rejected:
            raise invalid(f"The change is not possible: {rejected.receipt}") from None
        except OfferInvalid as error:
            raise invalid(f"The request is too large, or cannot be stored: {error}") from None
        except update.SetAside as error:
            raise invalid(str(error)) from None
        except update.Contended:
            raise contended() from None
        except JournalError as error:
            # Terraform retries a 5xx for many minutes before it shows it. A delivery should be retried.
            failure = invalid if needs_upgrade(error) and not self.is_delivery else server
            raise failure(f"The journal did not accept the change: {with_advice(error)}") from None

    async def commit(self, decide: Callable[[ClusterState], Offer | None]) -> None:
        """As ``change``, where ``decide`` returns only the offer."""
        await self.change(lambda state: (decide(state), None))

    def paginate[T](
        self,
        items: Iterable[T],
        key: Callable[[T], str] = str,
        *,
        keep: Callable[[T], bool] | None = None,
        descending: bool = False,
        most: int = pages.PAGE_MAX,
        usual: int | None = None,
    ) -> tuple[list[T], dict[str, str | None]]:
        """Return the requested page of ``items``, and the member of the response that has the next token.

        Items are sorted by ``key``, which must be unique and not empty. ``keep`` is a filter that runs only
        until the page is full. Raises ``ApiError``. For example::

            rules, more = call.paginate(rules, lambda rule: rule.name)
            return {"Rules": [shown(rule) for rule in rules], **more}
        """
        page = self.page(most=most, usual=usual)
        if page.after:
            items = (it for it in items if (key(it) < page.after if descending else key(it) > page.after))
        ordered = iter(sorted(items, key=key, reverse=descending))
        found, token = page.cut(filter(keep, ordered) if keep else ordered, key)
        return found, {pages.paging_of(self.service, self.operation).next_token: token}

    def page(self, *, most: int = pages.PAGE_MAX, usual: int | None = None) -> pages.Page:
        """Return the requested page, for a listing that seeks in an index. ``usual`` defaults to ``most``."""
        names = pages.paging_of(self.service, self.operation)
        return pages.page(self.operation, self.params, names, most=most, usual=usual or most)

    def limited(self, name: str, most: int, *, least: int = 1) -> list[Any]:
        """Return a list parameter of ``least`` to ``most`` items. Raises ``ApiError``."""
        items: list[Any] = self.get(name, [])
        if len(items) < least:
            raise invalid(f"{name} cannot be empty.")
        if len(items) > most:
            raise invalid(f"{name} can have at most {most} items, not {len(items)}.")
        return items


type Handler[A: Arns] = Callable[[Call[A]], Awaitable[Mapping[str, Any]]]
type Needs[A: Arns] = Callable[[Call[A]], Iterable[Need]]
"""Returns what a call would do, by its parameters and the state, before it does it. Raises ``ApiError``."""


def commits[A: Arns](
    decide: Callable[[Call[A], ClusterState], Offer | None],
) -> Callable[[Call[A]], Awaitable[None]]:
    """Make a handler with an empty response of a function that returns the offer, as for ``Call.commit``."""

    @wraps(decide)
    async def handler(call: Call[A]) -> None:
        await call.commit(partial(decide, call))

    return handler


@dataclass(frozen=True, slots=True)
class Background:
    """What a service does in each API process besides answering calls."""

    controllers: Sequence[Controller] = ()
    tasks: Sequence[Callable[[], Awaitable[None]]] = ()
    """Work that is no controller, such as delivering events. Each runs until it is cancelled."""
    metrics: "Callable[[], Iterable[Metric]]" = tuple  # noqa: UP037


@dataclass(frozen=True, slots=True, kw_only=True)
class Service[A: Arns]:
    """One of AWS's services, as it is served here."""

    name: str
    """botocore's name of its model, such as ``elbv2``."""
    version: str
    """Of the model."""
    handlers: Mapping[str, Callable[[Call[A]], Awaitable[Mapping[str, Any] | None]]]
    """By operation; one may return None for an empty response. The model's other operations are refused."""
    arns: type[A]
    rights: Mapping[str, Needs[A]] = field(default_factory=dict)
    """What each operation needs. One that is not here needs its action on everything."""
    rewrite: Callable[[Call[A]], Mapping[str, Any]] | None = None
    """Returns the parameters that a request is authorized and handled with. Raises ``ApiError``."""
    resolve: Callable[[Call[Any], Need], Awaitable[Need]] | None = None
    """Puts the full ARN in a need, of any service's call, that names one of this service's resources."""
    permissions: Permissions = field(default_factory=Permissions)
    """Its part of the built-in policies."""
    errors: Mapping[str, str] = field(default_factory=dict)
    """What the service calls the errors that all share (``synod.api.aws.errors``)."""
    reads_state: bool = True
    """Whether calls wait for the cluster's state to be up to date. It hears late of commits to other keys."""
    waits_s: Mapping[str, float] = field(default_factory=dict)
    """Operations that wait by design, and how much longer than others they may take."""
    background: Callable[[Api], Background] = lambda _api: Background()
    follows: Sequence[bytes] = ()
    """The ``prefixes`` of its controllers."""
