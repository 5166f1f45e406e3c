"""Task definitions, for users with the ECS permission to describe them."""

from collections.abc import Callable

from cluster.records import TaskDefinition
from cluster.state import ClusterState
from synod.api.auth.policy.charging import shown_families
from synod.api.auth.policy.needs import Need
from synod.api.console import settings, wire
from synod.api.console.past import Past
from synod.api.console.rows import Json
from synod.api.core.routes import Visit

LIST = Need("ecs:ListTaskDefinitions")
FAMILIES_MAX = 2_000
REVISIONS_MAX = 200


async def families(past: Past, visit: Visit) -> Json:
    """List the newest active revision of each family."""
    visit.require(wire.viewer_of(visit).entry, LIST)
    async with past.at(wire.number(visit, "at")) as state:
        names = state.list_families(limit=FAMILIES_MAX + 1, keep=_shown(visit, state)).items
        newest = [at.record for name in names[:FAMILIES_MAX] if (at := state.definition(name))]
    return {"families": [_row(visit, record) for record in newest], "more": len(names) > FAMILIES_MAX}


async def definition(past: Past, visit: Visit) -> Json:
    """Describe a ``revision`` of the family ``id``, or else its newest.

    It is compared with the definition ``against``, or else with the revision before it.
    """
    family, number = wire.name(visit, "id"), wire.number(visit, "revision")
    visit.require(wire.viewer_of(visit).entry)
    async with past.at(wire.number(visit, "at")) as state:
        revisions = [at.record for at in state.revisions(family)]
        shown = _permitted(visit, state, f"{family}:{number}" if number else family)
        if against := visit.request.query.get("against"):
            earlier: TaskDefinition | None = _permitted(visit, state, against)
        else:
            before = (it for it in reversed(revisions) if it.revision < shown.revision)
            earlier = next((it for it in before if visit.may(_to_describe(visit, it.name))), None)
    listed = revisions[-REVISIONS_MAX:] if visit.may(LIST) else [shown]
    return {
        **_row(visit, shown),
        "against": earlier and earlier.name,
        "settings": settings.compared(shown, earlier),
        "revisions": [_row(visit, record) for record in reversed(listed)],
    }


def _shown(visit: Visit, state: ClusterState) -> Callable[[str], bool]:
    """A family that is a tenant's today, or was then, is hidden from others."""
    today, then = shown_families(visit.who, visit.api.live.state), shown_families(visit.who, state)
    return lambda family: today(family) and then(family)


def _to_describe(visit: Visit, name: str) -> Need:
    return Need("ecs:DescribeTaskDefinition", wire.viewer_of(visit).arns.definition(name))


def _permitted(visit: Visit, state: ClusterState, name: str) -> TaskDefinition:
    """Return a revision, or a family's newest. A refusal names only what was asked for, existing or not."""
    family, has_revision, _ = name.partition(":")
    revisions = state.revisions(family) if _shown(visit, state)(family) else ()
    for at in reversed(revisions):
        if name in (family, at.record.name) and visit.may(_to_describe(visit, at.record.name)):
            return at.record
    visit.require(_to_describe(visit, name if has_revision else f"{family}:*"))
    raise wire.not_found("such task definition")


def _row(visit: Visit, record: TaskDefinition) -> Json:
    is_open = visit.may(_to_describe(visit, record.name))
    return {
        "id": record.name,
        "state": record.status.lower().replace("_", " "),
        "created": record.registered_at if is_open else None,
        "images": [each.image for each in record.container_definitions if is_open and each.image],
    }
