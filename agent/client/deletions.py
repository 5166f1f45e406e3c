"""Hides the lines of deleted log groups from readers: agents erase them only some time later."""

import math
from collections.abc import Sequence

import trio

from agent.client.logs import LogsAway
from agent.logs.rules import read_rules
from cluster.records import ContainerDefinition
from cluster.records.logs import GroupRules, group_of
from journal.client import Journal
from journal.errors import JournalError

REFRESH_S_MAX = 1.0
"""How long a follower waits for the journal before it goes on with what it knows."""


class Deletions:
    """When log groups were last deleted, for one reader."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._rules: dict[str, GroupRules] = {}

    async def times_ms(self, containers: Sequence[ContainerDefinition | None]) -> list[int]:
        """Return for each container the time before which its lines are deleted; 0 if none are.

        Raises ``LogsAway`` if the journal is unavailable and a group was never read before.
        """
        groups = [group_of(each) if each else "" for each in containers]
        names = set(groups) - {""}
        is_known = names <= self._rules.keys()
        try:
            with trio.move_on_after(REFRESH_S_MAX if is_known else math.inf):
                found = await read_rules(self._journal, sorted(names))
                self._rules |= {name: found.get(name, GroupRules()) for name in names}
        except JournalError as error:
            if not is_known:
                raise LogsAway(f"cannot check whether the log group was deleted: {error}") from error
        return [self._rules[group].deleted_ms if group else 0 for group in groups]
