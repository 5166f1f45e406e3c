"""The journal's own fold decides the cluster's offers as the naive journal does.

So what ``test_offers`` shows on the naive one holds on the real one.
"""

import random

from hypothesis import given
from hypothesis import strategies as st

from tests.support.cluster.anarchy import Anarchy
from tests.support.cluster.facts import facts
from tests.support.cluster.on_space import Both
from tests.support.examples import examples


@examples(3, 15)
@given(st.integers(0, 2**32))
def test_the_fold_and_the_naive_journal_agree_on_every_offer(seed: int) -> None:
    both = Both()
    world = Anarchy(random.Random(seed), journal=both)
    for _ in range(120):
        world.step()
    assert facts(both.real_state()) == facts(both.state())
    assert facts(both.followed_state) == facts(both.state())
