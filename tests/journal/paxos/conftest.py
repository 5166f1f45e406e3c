import pytest

from journal.paxos.leader import Leadership


@pytest.fixture
def unfenced(monkeypatch):
    """Disable the no-ops with which a new leader fills its first slots (the *fence*), as in version 1.0.0.

    The first value then goes into slot 1. Agreement must not depend on those no-ops, and they would overwrite
    the stale values that these tests set up. ``fence.txt``, ``test_state_machine`` and all tests of whole
    nodes keep them.
    """
    monkeypatch.setattr(Leadership, "_fence_slots", 0)
