"""The record of a log group's deletion stays for as long as an agent may need it."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cluster import keys
from cluster.records import InstanceStatus
from cluster.records.logs import LogGroup, LogGroupDeletion
from synod.api.logs.groups import DELETION_KEPT_S, Deletions


@pytest.mark.parametrize(
    ("connected_at", "status", "expires"),
    [
        (0.0, InstanceStatus.ACTIVE, True),
        (None, InstanceStatus.INACTIVE, True),
        (None, InstanceStatus.ACTIVE, False),
        (DELETION_KEPT_S, InstanceStatus.ACTIVE, False),
    ],
)
def test_only_old_deletions_expire_that_every_agent_has_seen(connected_at, status, expires) -> None:
    alive = None if connected_at is None else Mock(**{"record.connected_at": connected_at})
    state = Mock(cluster_names=lambda: ["c"], instances=lambda _: [Mock(alive=alive, status=status)])
    records = {
        keys.log_group("old"): LogGroup(log_group_name="old"),
        keys.log_group_deletion("old"): LogGroupDeletion(name="old", deleted_at=1.0),
        keys.log_group_deletion("recent"): LogGroupDeletion(name="recent", deleted_at=3.0),
    }
    page = [(key, SimpleNamespace(value=record.pack(), mod=1)) for key, record in records.items()]
    expired = Deletions(1.0, lambda: state).expire(page, DELETION_KEPT_S + 2.0)
    assert list(expired) == [keys.log_group_deletion("old")] * expires
