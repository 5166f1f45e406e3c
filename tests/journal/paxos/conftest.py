import pytest

from journal.paxos.leader import Leadership


@pytest.fixture
def unfenced(monkeypatch):
    """Leaders without a fence, like those of 1.0.0, whose first value is in slot 1.

    Agreement must not depend on the fence, and its no-ops would overwrite the stale values that these tests
    set up. ``fence.txt``, ``test_state_machine`` and all tests of whole nodes have the fence.
    """
    monkeypatch.setattr(Leadership, "_fence_slots", 0)
