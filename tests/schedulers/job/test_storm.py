"""Greedy and bursty teams, failing tasks, lost machines, and schedulers that lag, collide and restart."""

import os
from collections import Counter

import pytest

from cluster.records.jobs import Outcome, When
from cluster.syntax.index_sets import below
from schedulers.job.outcomes import FAILURES
from schedulers.preemption import PREEMPTIONS_MAX
from tests.harness.sets import in_ci
from tests.support.schedulers.jobs import C, Copy
from tests.support.schedulers.storm import TEAMS, disturb, stormy_world, submit

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("STORM_SEEDS", "4"))


def check_starts(world, since):
    """A task starts only when its dependencies allow it."""
    for link in world.starts()[since:]:
        view = world.job(link.job)
        step, tallies = view.job.step(link.step), view.tallies()
        for other in (tallies[it.step] for it in step.after if not it.job):
            assert (not other.running and not other.waiting) or view.job.retries
            assert step.when is not When.SUCCESS or not other.failed | other.skipped | other.cancelled
        assert not step.parallel or tallies[step.name].running.bit_count() <= step.parallel
        assert not step.sequential or tallies[step.name].succeeded & below(link.index) == below(link.index)


@pytest.mark.parametrize(("seed", "bursts"), in_ci(1, [(1, 3), *((seed, 5) for seed in range(SEEDS))]))
def test_every_attempt_has_one_outcome_and_everything_is_given_back(seed, bursts):
    world = stormy_world(seed)
    stale = []
    for tick in range(50 * bursts):
        if tick < 30 * bursts and tick % 30 < 5:
            submit(world, f"j{tick}")
        disturb(world)
        started, copy = len(world.started), world.rng.choice(world.copies)
        copy.follow()
        if world.rng.random() < 0.3:
            stale.append((copy, copy.decide()))  # offered much later
        elif stale:
            (late, found) = stale.pop(0)
            late.submit(found)
        else:
            world.run(world.rng.uniform(0, 10))
        check_starts(world, started)
    for machine in world.state.instance_ids(C):
        world.connect(machine)
    world.run(20_000)

    for name in world.state.jobs(C):
        view, attempts = world.job(name), world.attempts(name)
        assert view.state.has_ended and not view.open, world.why(name)
        placed = [(it.step, it.index, it.attempt) for it in world.starts(name)]
        assert sorted(placed) == sorted((it.step, it.index, it.number) for it in attempts)
        won = Counter((it.step, it.index) for it in attempts if it.outcome is Outcome.SUCCEEDED)
        failed = Counter((it.step, it.index) for it in attempts if it.outcome in FAILURES)
        assert all(it.preemptions <= PREEMPTIONS_MAX for it in attempts)
        for step, tally in zip(view.job.steps, view.tallies().values(), strict=True):
            assert sum(tally) == below(step.count), "each task is in one set"
            for index in range(step.count):
                wins, has_won = won[step.name, index], tally.succeeded >> index & 1
                assert has_won <= wins <= has_won + view.job.retries
                assert failed[step.name, index] <= step.attempts * (view.job.retries + 1)
    preempted = [it for it in world.stopped if it.task.stopped_reason.startswith("Preempted")]
    assert all(world.job(it.task.job.job).job.step(it.task.job.step).preemptible for it in preempted)
    assert preempted and world.rejected, "the storm was too mild to show anything"
    assert not world.holds() and not world.state.charges(C) and not world.state.used(C)
    assert not any(world.charged(team) for team in TEAMS[1:])
    assert not any(label.startswith("repair") for label in (commit.label for commit in world.commits))
    assert not Copy(world).decide(), "a new scheduler finds nothing that the others have missed"
