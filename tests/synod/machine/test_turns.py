"""What an upgrade reports when its lock is lost, or cannot be had. No cluster runs."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from journal.client import LeaseLost
from journal.recipes import NotInTime
from synod.machine import turns
from synod.machine.folder import MachineError


def test_a_lost_lock_is_no_failure_and_hides_none(monkeypatch: pytest.MonkeyPatch) -> None:
    @contextmanager
    def lost(*_: object, **__: object) -> Iterator[None]:
        try:
            yield
        finally:  # as in a synchronous client, whose block cannot be cancelled
            raise LeaseLost(1)

    monkeypatch.setattr("synod.machine.turns.lock", lost)
    journal = Mock(call=Mock(return_value=[]))
    with turns.upgrading(journal, "db1"):
        pass
    with pytest.raises(MachineError, match="not ready"), turns.upgrading(journal, "db1"):
        raise MachineError("the node is not ready")


def test_it_does_not_wait_for_a_leader_for_ever() -> None:
    async def unanswered(*_: object, **__: object) -> None:
        await trio.sleep(3600)

    leaderless, clock = Mock(scan=unanswered), MockClock(autojump_threshold=0)
    journal = Mock(call=lambda ask, name: trio.run(ask, leaderless, name, clock=clock))
    with pytest.raises(NotInTime, match="no leader"), turns.upgrading(journal, "db1"):
        pass
