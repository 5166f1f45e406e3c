"""Keeps a tenant to its share of a cluster's apps, groups and service ports. PURE."""

from collections.abc import Callable, Mapping

from synod.api.core.quotas import SHARE_RULE, Tally, Usage
from synod.api.marathon.errors import unprocessable


def check_shares(
    what: str, limit: int, before: Mapping[str, int], changed: Mapping[str, int], owner: Callable[[str], str]
) -> None:
    """Raise ``ApiError`` if a team grows past its share. The maps say how much each app or group takes."""
    held, more = Tally((owner(id), Usage(count)) for id, count in before.items()), Tally()
    for id, count in changed.items():
        more.add(owner(id), Usage(count - before.get(id, 0)))
    for team, growth in more.by_owner.items():
        if growth.count > 0 and not held.admits(team, growth, Usage(limit)):
            raise unprocessable("", f"team {team} has used its share of the {limit} {what}: {SHARE_RULE}")
