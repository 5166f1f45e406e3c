"""The region in which a rule sees events. PURE.

Events are derived once, in the API's own region. A rule's author knows resources by the ARNs of the region
that it signs for, so events are translated for the rule. Patterns cannot be: a prefix or a wildcard may hold
any part of a region's name.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from cluster.arn import Arn
from cluster.records.events import Rule
from synod.api.aws.arns import Arns
from synod.api.events.documents import load
from synod.api.events.patterns import ANYTHING_BUT
from synod.api.stream.event import Event, Type

_REGION = re.compile(r'"region":"([^"]*)"')
"""The first match is the envelope's, which precedes the detail."""
_WITH_ARNS = frozenset(
    {"resources", "clusterArn", "containerArn", "containerInstanceArn", "taskArn", "taskDefinitionArn"}
    | {"jobArn", "jobDefinition", "jobQueue"}
)
"""The members whose ARNs the API builds. Any other ARN is a user's text."""
_USERS_MAPS = frozenset({"tags", "parameters", "options"})


def region_for(pattern: str, signed: str, *others: str) -> str:
    """Return the region of a rule: the caller's, unless its pattern was written for one of ``others``."""
    named = {part for text in _with_regions(load(pattern or "{}"), ()) for part in re.split("[:*]", text)}
    return next((region for region in (signed, *others) if region and region in named), signed)


def _with_regions(value: Any, path: tuple[str, ...]) -> Iterator[str]:
    """Yield what a pattern compares with the members that are translated.

    An excluded ARN counts, because it excludes nothing in another region. An excluded region does not.
    """
    match value:
        case dict():
            for name, item in value.items():
                yield from _with_regions(item, path if name == "$or" else (*path, *name.split(".")))
        case list():
            for item in value:
                yield from _with_regions(item, path)
        case str() if path[0] == "region" and ANYTHING_BUT not in path:
            yield value
        case str() if _WITH_ARNS.intersection(path) and _USERS_MAPS.isdisjoint(path):
            yield value


def arns_for[A: Arns](rule: Rule, own: A) -> A:
    return replace(own, region=rule.region or own.region)


def translated(event: Event, region: str) -> str:
    """Return an event's JSON as an API of ``region`` derives it; for "", as it is."""
    text = event.json.decode()
    own = _REGION.search(text)
    if own is None or region in ("", own[1]):
        return text
    text = text.replace(own[0], f'"region":{json.dumps(region)}', 1)
    if event.type is Type.CUSTOM:
        return text
    try:
        return json.dumps(_moved(json.loads(text), "", region), separators=(",", ":"))
    except ValueError, RecursionError:
        return text  # it was written past the API's checks, and must not stop the other events


def _moved(value: Any, member: str, region: str) -> Any:
    match value:
        case dict() if member not in _USERS_MAPS:
            return {name: _moved(item, name, region) for name, item in value.items()}
        case list():
            return [_moved(item, member, region) for item in value]
        case str() if member in _WITH_ARNS and (arn := Arn.parse(value)):
            return str(arn._replace(region=region))
    return value
