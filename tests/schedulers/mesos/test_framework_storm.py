"""Greedy, hoarding and dying frameworks beside jobs and a service, with schedulers that lag and restart.

The world checks every commit: capacities, maxima, ports, and the number and age of offers.
"""

import os
from collections import Counter
from math import inf

import pytest

from schedulers.service.controller import ServiceController
from tests.harness.sets import in_ci
from tests.support.schedulers.frameworks import MesosWorld, serve
from tests.support.schedulers.jobs import SLOT, C

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("STORM_SEEDS", "2"))


@pytest.mark.parametrize(("seed", "ticks"), in_ci(1, [(0, 60), *((seed, 120) for seed in range(SEEDS))]))
def test_nobody_starves_weights_count_and_everything_is_given_back(seed, ticks):
    world = MesosWorld(4, 4, 4, 4, 4, seed=seed, copies=2)
    rng, world.stop_s, world.others = world.rng, 1, lambda: [ServiceController()]
    world.script = lambda task: (inf if task.task.service else rng.uniform(5, 25), 0)
    world.share("heavy", weight=3), world.share("light"), world.share("jobs"), world.share("odd")
    world.share("capped", maximum={"cpu": 2 * SLOT})
    serve(world, 2)
    world.restart()
    for team in ("heavy", "light", "capped"):
        world.framework(team, team=team, wanted=10_000, answer_s=rng.uniform(0.01, 0.5))
    world.framework("hoarder", team="odd", answer_s=inf)
    world.submit("j", world.step(count=10_000), team="jobs")
    used, stale, dying = Counter(), [], None
    for tick in range(ticks):
        draw, copy = rng.random(), rng.choice(world.copies)
        if tick % 30 == 0:
            dying = world.framework(f"dying{tick}", team="odd", wanted=3, slots=0.5, answer_s=0.3)
            dying.uses_executors = True
        elif tick % 30 == 15:
            dying.leave(**rng.choice([{}, {"disconnected_at": world.now}]))
        if draw < 0.05:
            world.copies[world.copies.index(copy)] = world.copy()
        elif draw < 0.3:
            copy.follow()
            stale.append((copy, copy.decide()))  # offered later
        elif stale:
            late, decided = stale.pop(0)
            late.submit(decided)
        world.run(rng.uniform(0, 3))
        used.update(world.by_team())
    assert len(world.state.service_index(C, "web")) == 2
    assert all(it.launched for name, it in world.clients.items() if name != "hoarder")
    assert 2 < used["heavy"] / used["light"] < 4.5 and 0.6 < used["jobs"] / used["light"] < 1.7, used
    assert world.rejected, "the storm was too mild to show anything"

    world.cancel("j")
    for client in world.clients.values():
        client.leave()
    world.run(300)
    assert not any(it.stored for it in world.clients.values())
    assert not world.holds() and not world.state.charges(C) and list(world.state.used(C)) == [""]
