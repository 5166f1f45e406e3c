"""A server is not upgraded while the majority depends on it."""

from unittest.mock import Mock

import pytest

from journal.status import NodeMember
from synod.machine import running


@pytest.mark.parametrize(("write_s", "is_unwell"), [(1, False), (12, True)])
def test_a_voter_whose_disk_hangs_does_not_count(monkeypatch, write_s, is_unwell):
    health = f"slow disk: a write has been under way for {write_s} s"
    status = Mock(leader=1, lag=0, applied=1, health=health, members=[NodeMember(2, "other:7401", True)])
    monkeypatch.setattr(running, "find_access", Mock())
    monkeypatch.setattr(running, "statuses", Mock(return_value={"other:7401": status}))
    assert running._unwell_voters(Mock(), Mock(node=1)) == [f"node 2: {health}"] * is_unwell
