"""Properties of the decider under seeded loads, and the comparison that ``make scaling`` prints."""

import random
from dataclasses import replace
from itertools import pairwise
from xml.etree import ElementTree

import pytest

from schedulers.scaling.decide import Memory
from scripts.scaling import __main__ as comparison
from scripts.scaling.loads import PATTERNS, TICK_S, Pattern
from scripts.scaling.scalers import CPU, Ecs, Synod
from scripts.scaling.simulation import simulate
from tests.harness.sets import in_ci


class Restarted(Synod):
    """Its scheduler is killed now and then."""

    def __init__(self, rng, *arguments):
        super().__init__(*arguments)
        self.rng = rng

    def count(self, *arguments):
        self.memory = Memory() if self.rng.random() < 0.01 else self.memory
        return super().count(*arguments)


def policy(rng):
    return replace(CPU, target=rng.uniform(20, 94), scale_in_after_s=rng.choice((10, 30, 120)))


@pytest.mark.parametrize("seed", in_ci(5, range(20)))
def test_the_count_keeps_to_its_bounds_and_never_falls_soon_after_it_rose(seed):
    rng = random.Random(seed)
    tracking, levels = policy(rng), [2, *(rng.choice((0, 1, 3, 10, 30)) for _ in range(30))]
    load = Pattern("", 1_800, lambda time: levels[int(time // 150)], rng.uniform(0, 0.4)).load(seed)
    run = simulate(Restarted(rng, tracking, 2, 20), [2, *load], rng.choice((0, 30, 90)), rng.choice((8, 99)))
    assert run.changes and all(2 <= count <= 20 for count in run.desired)
    for (rose_at, first), (fell_at, second) in pairwise(run.changes):
        assert not (first > 0 > second and fell_at - rose_at < tracking.scale_in_after_s)


@pytest.mark.parametrize("seed", in_ci(5, range(40)))
def test_under_a_steady_load_no_task_that_was_removed_is_added_again(seed):
    rng = random.Random(seed)
    tracking, level = policy(rng), rng.uniform(0.1, 12)
    run = simulate(Restarted(rng, tracking), [rng.uniform(0.1, 20), *[level] * 240], rng.choice((0, 30)))
    signs = [change > 0 for _, change in run.changes]
    assert signs == sorted(signs, reverse=True)
    assert 100 * level / run.desired[-1] <= tracking.target


def test_the_reaction_to_a_burst_beside_that_of_the_model():
    load = [1.0] * 120 + [9.0] * 120
    reactions = [simulate(it, load).changes[0][0] - 120 * TICK_S for it in (Synod(), Ecs(20), Ecs(60))]
    assert reactions == [10, 60, 180]


def test_the_comparison_prints_its_table_and_draws_its_picture(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(comparison, "PATTERNS", [replace(it, seconds=900) for it in PATTERNS])
    assert comparison.main(["--seeds", "1", "--plot", str(tmp_path / "a.svg")]) == 0
    assert capsys.readouterr().out.count("| Synod |") == len(PATTERNS)
    assert len(ElementTree.parse(tmp_path / "a.svg").findall("{*}polyline")) == 3 * len(PATTERNS)
    assert comparison.main(["--seeds", "1", "--plot", str(tmp_path)]) == 2


def test_spikes_that_recur_are_not_followed_up_and_down():
    run = simulate(Synod(), ([4.0] * 176 + [12.0] * 4) * 8)
    assert all(change > 0 for time, change in run.changes if time > 1_800)
