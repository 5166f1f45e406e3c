"""The simulator catches every planted bug. Like ``make mutants``, but at about one run per bug."""

import pytest

from tests.harness.sets import long
from tests.sim.hunt import MUTANTS, Mutant, confirm, only, witnesses
from tests.sim.mutants import main
from tests.sim.planted_transactions import RULES
from tests.sim.run import simulate

IN_CI = (
    "a_half_installed_snapshot_is_taken_for_a_whole",
    "a_leader_whose_disk_hangs_stays",
    "processes_its_whole_inbox_at_once",
    "chooses_below_a_quorum",
    "offer_ids_are_forgotten_on_restart",
    "sync_is_left_out",
    "leader_treats_all_etcd_compares_as_true",
)
"""The planted bugs that CI checks: they are cheap to catch, and cover different parts of a node."""


@pytest.mark.slow
@pytest.mark.parametrize("name", [*IN_CI, *map(long, sorted(MUTANTS.keys() - IN_CI))])
def test_simulator_catches_the_planted_bug(name: str) -> None:
    caught = confirm(name)
    assert caught.seed, f"{name} got away within {MUTANTS[name].seeds} seeds: {caught.rule} {caught.text}"


@pytest.mark.slow
@pytest.mark.parametrize("name", [*RULES])
def test_each_rule_of_transactions_catches_the_bug_planted_for_it(name: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        MUTANTS[name].plant(patch)
        result = simulate(MUTANTS[name].options(witnesses()[name]))
    assert RULES[name].name in result.details


def test_every_planted_bug_has_a_recorded_seed() -> None:
    assert len(MUTANTS) >= 50
    assert witnesses().keys() == MUTANTS.keys(), "run: make mutants ARGS='--keep NAME'"


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # only under pytest
def test_mutants_command_fails_if_a_planted_bug_is_not_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(
        MUTANTS, "harmless", Mutant("harmless", lambda _patch: None, 1, shape=only("storm_s=0.1 nodes=1"))
    )
    assert not confirm("harmless").seed
    assert main(["harmless", "--jobs", "1"]) == 1
