"""Keeps teams apart. PURE.

Team ``web`` owns what is named ``web-…``, which would include everything of a team ``web-staging``. Letting
the longer name win would move secrets between teams whenever a user comes or goes, so the pair is refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase


def overlap(name: str, teams: Mapping[str, Sequence[str]]) -> str:
    """Return why the user ``name`` cannot have its teams; empty: it can. ``teams``: of all, by user."""
    for other in sorted(teams):
        for taker, owner in ((name, other), (other, name)):
            foreign = (it for it in teams[owner] if not any(fnmatchcase(it, own) for own in teams[taker]))
            for long in foreign:
                for short in teams[taker]:
                    if _reaches(short, long):
                        return (
                            f"team {short} owns all that is named {short}-*, so {taker} would get what"
                            f" belongs to team {long} of {owner}. Use a name such as {short}-prod instead"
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
