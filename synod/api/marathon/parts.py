"""Divides a change that is too large for one deployment among several, which run side by side."""

import json
from collections.abc import Iterable, Iterator

from synod.api.marathon import order
from synod.api.marathon.catalog import Catalog
from synod.api.marathon.change import CHANGED_MAX, Change, Planned, dependencies_after

SPECS_BYTES_MAX = 256 * 1024
"""Of one part: an offer has each app twice."""


def divide(catalog: Catalog, change: Change, whole: Planned) -> list[frozenset[str] | None]:
    """Return the ids of each part, in the order in which to commit them; only None if one is enough.

    Apps stay together if one waits for the other, or if they are in the same deployment now. So a part may
    still be too large.
    """
    deployment = whole.deployment
    groups = sorted([*deployment.new_groups, *(each.id for each in deployment.previous_groups)])
    sizes = {id: len(json.dumps(spec)) for id, spec in whole.specs.items()}
    if len(deployment.actions) + len(groups) <= CHANGED_MAX and sum(sizes.values()) <= SPECS_BYTES_MAX:
        return [None]
    graph = dependencies_after(catalog, change, whole.specs)
    bound = [{id, *others} for id, others in order.awaited(*graph, whole.specs).items()]
    locks = sorted({name for id in whole.specs for name in catalog.locks(id)})
    bound += [{action.app for action in catalog.deployments[name].actions} for name in locks]
    of_apps = list(_packed(_merged(bound), sizes))
    of_groups = list(_packed(({id} for id in groups), {}))
    # A group's dependencies must be there before its apps, and it is deleted after them.
    return [*of_groups, *of_apps] if change.is_additive else [*of_apps, *of_groups]


def _merged(sets: Iterable[set[str]]) -> list[set[str]]:
    """Return the unions of the sets that overlap."""
    merged: list[set[str]] = []
    for each in sets:
        touching = [it for it in merged if it & each]
        merged = [*(it for it in merged if not it & each), each.union(*touching)]
    return merged


def _packed(sets: Iterable[set[str]], sizes: dict[str, int]) -> Iterator[frozenset[str]]:
    part: frozenset[str] = frozenset()
    for each in sets:
        both = part | each
        if part and (len(both) > CHANGED_MAX or sum(sizes.get(id, 0) for id in both) > SPECS_BYTES_MAX):
            yield part
            both = frozenset(each)
        part = both
    if part:
        yield part
