"""The record of a log group's deletion stays for as long as an agent may need it."""

from __future__ import annotations

from types import SimpleNamespace

from api.logs.groups import DELETION_KEPT_S, Deletions
from cluster import keys
from cluster.records.logs import LogGroup, LogGroupDeletion


def test_only_old_deletions_expire() -> None:
    records = {
        keys.log_group("old"): LogGroup(log_group_name="old"),
        keys.log_group_deletion("old"): LogGroupDeletion(name="old", deleted_at=1.0),
        keys.log_group_deletion("recent"): LogGroupDeletion(name="recent", deleted_at=3.0),
    }
    page = [(key, SimpleNamespace(value=record.pack(), mod=1)) for key, record in records.items()]
    expired = Deletions(keys.LOG_GROUPS, 1.0).expire(page, DELETION_KEPT_S + 2.0)
    assert list(expired) == [keys.log_group_deletion("old")]
