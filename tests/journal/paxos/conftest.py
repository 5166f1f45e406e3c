import pytest

from journal.paxos.leader import Leadership


@pytest.fixture
def unfenced(monkeypatch):
    """Disable the leader's fence, as in version 1.0.0, so that the first value goes into slot 1.

    Agreement must not depend on the fence, and its no-ops would overwrite the stale values that these tests
    set up. ``fence.txt``, ``test_state_machine`` and all tests of whole nodes have the fence.
    """
    monkeypatch.setattr(Leadership, "_fence_slots", 0)
