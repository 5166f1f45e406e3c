"""Team ownership of resources by name prefix, without overlap between teams. PURE.

Team ``web`` owns what is named ``web-…``, which would include everything of a team ``web-staging``. Letting
the longer name win would move secrets between teams whenever a user comes or goes, so the pair is refused.
"""

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase

from cluster.records.batch import share_name
from synod.api.auth.policy.builtin import NAME_ENDINGS, NAMESPACE_ENDINGS

OWNERS_REMEMBERED_MAX = 10_000


class Teams:
    """The teams that users belong to, and which of them owns what is named after one."""

    def __init__(self) -> None:
        self._of_user: dict[str, Sequence[str]] = {}
        self._owners: dict[str, str] = {}

    def set_user(self, name: str, teams: Sequence[str]) -> None:
        self._of_user.pop(name, None)
        if teams:
            self._of_user[name] = teams
        self._owners.clear()

    def names(self) -> set[str]:
        return {team for teams in self._of_user.values() for team in teams}

    def owner(self, name: str) -> str:
        """Return the team that owns this name, the most specific if several do; empty: none does."""
        if name not in self._owners:
            if len(self._owners) >= OWNERS_REMEMBERED_MAX:
                self._owners.clear()
            owners = (it for it in self.names() if any(fnmatchcase(name, it + end) for end in NAME_ENDINGS))
            self._owners[name] = min(owners, key=lambda team: ("*" in team, -len(team), team), default="")
        return self._owners[name]

    def cluster_owner(self, cluster: str) -> str:
        """The same for a cluster, which may be that of a team's Batch environment."""
        return self.owner(cluster.removesuffix(share_name("")))

    def namespace_owner(self, name: str) -> str:
        """The same for a Cloud Map namespace: ``web.internal`` and ``api.web.local`` belong to ``web``."""
        *labels, last = name.split(".")
        return self.owner(labels[-1]) if labels and last in NAMESPACE_ENDINGS else ""


NO_TEAMS = Teams()
"""Of a process that does not follow users."""


def overlap(name: str, teams: Mapping[str, Sequence[str]]) -> str:
    """Return why the user ``name`` cannot have its teams; empty: it can. ``teams``: of all, by user."""
    for other in sorted(teams):
        for taker, owner in ((name, other), (other, name)):
            foreign = (it for it in teams[owner] if not any(fnmatchcase(it, own) for own in teams[taker]))
            for long in foreign:
                for short in teams[taker]:
                    if _reaches(short, long):
                        return (
                            f"team {short} owns every resource named {short}-*, so {taker} would get those"
                            f" of {owner}'s team {long}. Use a name such as {short}-prod instead"
                            f" of {short}, or give {taker} both teams"
                        )
    return ""


def _reaches(short: str, long: str) -> bool:
    """Whether ``short-*`` fits a name of team ``long``. Either may have stars."""
    if "*" not in long:
        return fnmatchcase(long, f"{short}-*")
    if fnmatchcase(short, long):  # such as web*, which is meant to share with web
        return False
    one, other = f"{short}-".partition("*")[0], long.partition("*")[0]
    return one.startswith(other) or other.startswith(one)
