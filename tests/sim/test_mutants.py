"""The simulator still catches every planted bug: what ``make mutants`` shows, at about one run for each."""

from __future__ import annotations

import pytest

from tests.harness.sets import long
from tests.sim.hunt import MUTANTS, Mutant, confirm, witnesses
from tests.sim.mutants import main


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [long(name) if number % 4 else name for number, name in enumerate(sorted(MUTANTS))]
)
def test_a_planted_bug_is_caught(name: str) -> None:
    caught = confirm(name)
    assert caught.seed, f"{name} got away within {MUTANTS[name].seeds} seeds: {caught.rule} {caught.text}"


def test_every_planted_bug_has_a_witness() -> None:
    assert len(MUTANTS) >= 50
    assert witnesses().keys() == MUTANTS.keys(), "run: make mutants ARGS='--keep NAME'"


def test_a_bug_that_gets_away_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(MUTANTS, "harmless", Mutant("harmless", lambda _patch: None, 1, ("storm_s=0.5",)))
    assert not confirm("harmless").seed
    assert main(["harmless", "--jobs", "1"]) == 1
