"""The request context of Marathon's handlers, and the commit of a change."""

import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any
from urllib.parse import parse_qsl

from cluster.state import ClusterState
from journal.http import Reply
from journal.offers import Offer
from journal.util.lazy import dataclass
from journal.util.text import decode_text
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Call
from synod.api.core.routes import Visit
from synod.api.ecs.arns import EcsArns
from synod.api.marathon import ids
from synod.api.marathon.catalog import Catalog
from synod.api.marathon.change import Change, Planned, Planner
from synod.api.marathon.fields import Fields
from synod.api.marathon.parts import divide

BODY_BYTES_MAX = 256 * 1024
"""An offer has each app twice: as a version, and as a task definition."""


def catalog_of(call: Call[EcsArns], cluster: str) -> Catalog:
    return Catalog(call.state, cluster, call.who, call.arns)


def planned(call: Call[EcsArns], catalog: Catalog, change: Change) -> Planned:
    return Planner(catalog, call.now(), call.api.rng, call.api.teams.names()).plan(change)


def divided(
    call: Call[EcsArns], catalog: Catalog, change: Change
) -> tuple[Planned, list[frozenset[str] | None]]:
    """Check a change of any size, and each of its parts. Return its plan, which is not to be committed, and
    the parts. Raises ``ApiError``."""
    whole = planned(call, catalog, replace(change, is_unlimited=True))
    parts = divide(catalog, change, whole)
    for only in filter(None, parts):
        planned(call, catalog, replace(change, only=only))
    return whole, parts


async def deploy(
    call: Call[EcsArns],
    cluster: str,
    ask: Callable[[Catalog], Change],
    audit: Callable[[Sequence[Need]], Awaitable[None]],
    parts: Sequence[frozenset[str] | None] = (None,),
) -> Planned:
    """Commit the change that ``ask`` returns; it is asked again after a conflict, and for each part.

    Returns the plan of the last part. Raises ``ApiError``.
    """

    async def decide(only: frozenset[str] | None, _state: ClusterState) -> tuple[Offer, Planned]:
        catalog = catalog_of(call, cluster)
        plan = planned(call, catalog, replace(ask(catalog), only=only))
        await audit(plan.needs)
        return plan.offer, plan

    plans = [await call.change(partial(decide, only)) for only in parts]
    return plans[-1]


@dataclass(frozen=True, slots=True)
class Asked:
    """One request."""

    visit: Visit
    cluster: str

    @property
    def call(self) -> Call[EcsArns]:
        api, who = self.visit.api, self.visit.who
        return Call(api=api, operation="", params={}, arns=api.arns(EcsArns), here="", who=who)

    @property
    def catalog(self) -> Catalog:
        """Valid until the next await."""
        return catalog_of(self.call, self.cluster)

    def values(self, name: str) -> list[str]:
        return [value for key, value in parse_qsl(self.visit.request.query_string) if key == name]

    def value(self, name: str) -> str:
        return "".join(self.values(name)[-1:])

    def flag(self, name: str, *, default: bool = False) -> bool:
        given = self.value(name).lower() or str(default).lower()
        if given not in ("true", "false"):
            raise bad_request(f"{name}: expected true or false, got {given[:40]!r}")
        return given == "true"

    def json(self) -> Any:
        body = self.visit.request.body
        if len(body) > BODY_BYTES_MAX:
            raise ApiError("TooLarge", f"The body has more than {BODY_BYTES_MAX} bytes.", status=413)
        try:
            return json.loads(decode_text(body), object_pairs_hook=_without_duplicates)
        except RecursionError:
            raise bad_request("Invalid JSON: it is nested too deeply") from None
        except ValueError as error:
            raise bad_request(f"Invalid JSON: {error}") from None

    def body(self) -> Fields:
        return Fields(self.json(), "")

    async def deploy(
        self, ask: Callable[[Catalog, Change], object], *, divides: bool = False, forces: bool = False
    ) -> Planned:
        """Commit a change, which ``ask`` fills in.

        ``divides``: it may take several deployments. ``forces``: the default of the parameter ``force``.
        """

        def asked(catalog: Catalog) -> Change:
            change = Change(force=self.flag("force", default=forces))
            ask(catalog, change)
            return change

        async def audit(needs: Sequence[Need]) -> None:
            self.visit.require(*needs)

        catalog = self.catalog
        parts = divided(self.call, catalog, asked(catalog))[1] if divides else [None]
        return await deploy(self.call, self.cluster, asked, audit, parts)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for name, value in pairs:
        if name in members:
            raise ValueError(f"{name[:60]!r} appears twice")
        members[name] = value
    return members


def bad_request(message: str) -> ApiError:
    return ApiError("BadRequest", message)


def answer(value: object, status: int = 200, headers: dict[str, str] | None = None) -> Reply:
    return Reply(json.dumps(value, separators=(",", ":")).encode(), status, "application/json", headers or {})


def started(plan: Planned, status: int = 200) -> Reply:
    """Return the response to a call that has started a deployment."""
    shown = {"deploymentId": plan.id, "version": ids.version_text(plan.deployment.version)}
    return answer(shown, status, {"marathon-deployment-id": plan.id})
