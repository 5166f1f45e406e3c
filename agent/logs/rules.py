"""Reads from the journal how long the lines of log groups are kept."""

from collections.abc import Sequence
from contextlib import suppress

from cluster import keys
from cluster.codec import RecordInvalid
from cluster.records.logs import GroupRules, LogGroup, LogGroupDeletion
from journal.client import Journal

GROUPS_A_READ = 100


async def read_rules(journal: Journal, groups: Sequence[str]) -> dict[str, GroupRules]:
    """Return the rules of groups, but of none whose records are unreadable. Raises ``JournalError``."""
    found: dict[str, GroupRules] = {}
    for start in range(0, len(groups), GROUPS_A_READ):
        names = groups[start : start + GROUPS_A_READ]
        asked = [key for name in names for key in (keys.log_group(name), keys.log_group_deletion(name))]
        values = [record.value if record else None for record in (await journal.get_many(asked)).records]
        for name, group, deletion in zip(names, values[::2], values[1::2], strict=True):
            with suppress(RecordInvalid):
                found[name] = GroupRules(
                    LogGroup.unpack(group).retention_in_days if group else None,
                    round(LogGroupDeletion.unpack(deletion).deleted_at * 1000) if deletion else 0,
                )
    return found
