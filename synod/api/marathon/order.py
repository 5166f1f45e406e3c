"""The steps of a deployment, from the dependencies of apps and groups. PURE."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter

from synod.api.marathon import ids
from synod.api.marathon.errors import unprocessable


def levels(
    apps: Mapping[str, Sequence[str]], groups: Mapping[str, Sequence[str]], changed: Collection[str]
) -> dict[str, int]:
    """Return for each changed app the length of the longest chain of changed apps that it waits for.

    ``apps`` and ``groups`` have the dependencies of each. An app waits for its own and for those of its
    groups; to wait for a group is to wait for all apps in it. Raises ``ApiError`` for a cycle.
    """
    level: dict[str, int] = {}
    for id, waits in _sorted(apps, groups).items():
        level[id] = max((level[other] + (other in changed) for other in waits), default=0)
    return {id: level[id] for id in changed}


def awaited(
    apps: Mapping[str, Sequence[str]], groups: Mapping[str, Sequence[str]], changed: Collection[str]
) -> dict[str, set[str]]:
    """Return for each changed app the nearest changed apps that it waits for."""
    nearest: dict[str, set[str]] = {}
    for id, waits in _sorted(apps, groups).items():
        nearest[id] = {it for other in waits for it in ([other] if other in changed else nearest[other])}
    return {id: nearest.get(id, set()) for id in changed}


def _sorted(apps: Mapping[str, Sequence[str]], groups: Mapping[str, Sequence[str]]) -> dict[str, set[str]]:
    """Return what each app and group waits for; those come before it."""
    waits: defaultdict[str, set[str]] = defaultdict(set)
    for id, dependencies in apps.items():
        waits[id].update(dependencies)
        for group in ids.ancestors(id):
            waits[id].update(groups.get(group, ()))
            waits[group].add(id)
    try:
        order = list(TopologicalSorter({id: sorted(waits[id]) for id in sorted(waits)}).static_order())
    except CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise unprocessable("/dependencies", f"they have a cycle: {cycle[:1000]}") from None
    return {id: waits[id] for id in order}
