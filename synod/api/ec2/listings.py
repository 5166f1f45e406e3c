"""Shared implementation of EC2's listings: by id, by filter and by page."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from typing import Any

from cluster.records.vpcs import NetworkResource
from synod.api.aws import tags
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Call
from synod.api.ec2.filters import PAGE_MAX, Filters, filters_of, refuse_dry_run
from synod.api.ec2.network import Answer

LISTING = "Filters(Name Values) DryRun MaxResults NextToken"


def chosen[T](
    items: Mapping[str, T], names: Iterable[str], missing: Callable[[str], ApiError]
) -> Mapping[str, T]:
    """Return the items with these names; without any, all."""
    try:
        return {name: items[name] for name in names} or items
    except KeyError as error:
        raise missing(error.args[0]) from None


def listing[T](
    call: Call[Any],
    member: str,
    items: Mapping[str, T],
    show: Callable[[T], Answer],
    paths: Mapping[str, str],
) -> Answer:
    """Return a page. ``paths``: by filter, where its values are in a shown item, as ``Groups.GroupId``."""
    filters = Filters(call, paths)
    refuse_dry_run(call)
    asked = {each.get("Name", "") for each in filters_of(call)} & paths.keys()
    shown = cache(lambda name: show(items[name]))

    def passes(name: str) -> bool:
        facts = {fact: list(_values(shown(name), paths[fact].split("."))) for fact in asked}
        tagged = shown(name).get("Tags") or shown(name).get("TagSet", ())
        return filters.keep(facts, {tag["Key"]: tag["Value"] for tag in tagged})

    found, more = call.paginate(items, keep=passes, most=PAGE_MAX)
    return {member: list(map(shown, found)), **more}


def _values(value: Any, path: list[str]) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _values(item, path)
    elif value is not None and path:
        yield from _values(value.get(path[0]), path[1:])
    elif value is not None:
        yield str(value).lower() if isinstance(value, bool) else str(value)


OWNED = {"owner-id": "OwnerId", "tag-value": "Tags.Value"}


def owned(call: Call[Any], record: NetworkResource) -> Answer:
    return {"OwnerId": call.arns.account, "Tags": tags.as_list(record.tags)}
