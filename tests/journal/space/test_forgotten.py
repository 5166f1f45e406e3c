"""Session eviction: when an evicted client returns, its old offers are not treated as new.

Found by the simulator (seed 27 of its first version: ``sessions=3``, four clients, lost replies).
"""

import pytest

from journal.client.submitter import WITHDRAWN
from journal.node.requests.floor import FLOOR_LABEL
from journal.offers import EXPIRED, Offer, Put, Rejected
from journal.space.sessions import Sessions
from journal.storage import Write
from tests.journal.space.world import World


def put(key: bytes = b"k") -> Offer:
    return Offer((Put(key, b""),))


@pytest.mark.parametrize("crash", [False, True])
def test_delayed_duplicate_from_evicted_session_is_not_applied_again(
    crash: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 1)
    world = World()
    assert world.offer(put(), client=b"x", first=1) == [1]  # the response is lost
    assert world.offer(put(), client=b"y", base=1) == [2]  # x is evicted
    assert world.offer(put(b"z")) == [3]
    assert world.offer(put(), client=b"x", first=2, acked=1, base=3) == [4]  # x is back, with a new offer
    if crash:
        world.flush()
        world.crash()
    seen = world.space.seen(b"x", 1, 0)
    assert seen == EXPIRED, "the early check says what the fold says"
    assert world.offer(put(), client=b"x", first=1, acked=1) == [EXPIRED]
    assert world.space.revision == 4
    assert world.space.outcome(b"x", 2) == 4, "what the new session decided is remembered"


def withdrawn_and_forgotten() -> World:
    """Return a key space at revision 1, where client x withdrew its offer and y's session evicted x's."""
    world = World()
    assert world.offer(put(b"a")) == [1]
    for client in (b"x", b"y"):
        [verdict] = world.offer(WITHDRAWN, client=client, first=1, acked=1, base=1)
        assert isinstance(verdict, Rejected)
    assert b"x" not in world.space._sessions
    assert world.space.revision == 1
    return world


@pytest.mark.parametrize("crash", [False, True])
def test_delayed_copy_of_withdrawn_offer_is_not_applied_after_eviction(
    crash: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The withdrawal was rejected at the current revision, so the offer must never be applied."""
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 1)
    world = withdrawn_and_forgotten()
    if crash:
        world.flush()
        world.crash()
    assert world.space.seen(b"x", 1, 1) == EXPIRED, "the early check says what the fold says"
    assert world.offer(put(), client=b"x", first=1, acked=1, base=1) == [EXPIRED]
    assert world.space.revision == 1


def test_cancelled_offer_would_be_applied_if_session_eviction_set_its_expiry_revision_one_lower(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Demonstrate the counterexample in the docstring of ``journal.space.sessions``."""
    forget = Sessions._forget

    def lower(self: Sessions, client: bytes, writes: list[Write]) -> None:
        forget(self, client, writes)
        self.forgotten_floor -= 1

    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 1)
    monkeypatch.setattr(Sessions, "_forget", lower)
    world = withdrawn_and_forgotten()
    assert world.offer(put(), client=b"x", first=1, acked=1, base=1) == [2], "applied despite the withdrawal"


def test_new_clients_offers_expire_after_a_session_eviction_until_the_revision_advances(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("journal.space.sessions.FOLD_SESSIONS_MAX", 1)
    world = withdrawn_and_forgotten()
    assert world.space.forgotten_floor == 2
    assert world.offer(put(), client=b"z", first=1, base=1) == [EXPIRED], "no base is high enough"
    assert world.offer(Offer((), reads=(b"k",), at=1, label=FLOOR_LABEL)) == [2]
    assert world.offer(put(), client=b"z", first=1, base=2) == [3]
