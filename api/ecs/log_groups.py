"""Which tasks may write to a log group that is named after a team. PURE.

A task belongs to the team of its cluster, whoever placed it: that team controls the machine it runs on. So
the API refuses to start such a task, and never shows a group's readers what another team's agents hold.
"""

from __future__ import annotations

from collections.abc import Collection
from fnmatch import fnmatchcase

PREFIXES = ("", "/ecs/", "/aws/ecs/")
"""What may come before a team's name in the names of its log groups."""


def is_named_after(team: str, name: str, prefixes: Collection[str] = ("",)) -> bool:
    return any(
        fnmatchcase(name, f"{start}{team}{end}") for start in prefixes for end in ("", "-*", "/*", ":*")
    )


def other_owner(teams: Collection[str], group: str, cluster: str) -> str:
    """Return the team that owns a group, unless that is the team of ``cluster``; else "".

    A team with a wildcard, such as ``*``, does not open the groups of more specific teams to each other.
    """
    owners = sorted(team for team in teams if is_named_after(team, group, PREFIXES))
    if not owners or cluster in owners:
        return ""
    longest = max(len(team.replace("*", "")) for team in owners)
    closest = [team for team in owners if len(team.replace("*", "")) == longest]
    return "" if any(fnmatchcase(cluster, team) for team in closest) else closest[0]


def is_foreign(teams: Collection[str], group: str, cluster: str) -> bool:
    """Say whether a group belongs to one team and a cluster to another. Other clusters are the operator's."""
    return bool(other_owner(teams, group, cluster)) and any(fnmatchcase(cluster, team) for team in teams)
