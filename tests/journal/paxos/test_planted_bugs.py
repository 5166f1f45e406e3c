"""Mutation tests: each rule of the Paxos core has a scenario that fails if a planted bug breaks the rule."""

import pytest

from journal.paxos import Paxos
from tests.journal.paxos.planted import BUGS
from tests.journal.paxos.scenarios import SCENARIOS

pytestmark = pytest.mark.usefixtures("unfenced")


def test_every_planted_bug_has_a_scenario_of_the_same_name() -> None:
    assert sorted(BUGS) == sorted(SCENARIOS)


@pytest.mark.parametrize("name", sorted(SCENARIOS))
def test_failure_scenario_passes_when_no_bug_is_planted(name: str) -> None:
    SCENARIOS[name]()


@pytest.mark.parametrize("name", sorted(BUGS))
def test_scenario_detects_its_planted_bug(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    BUGS[name](monkeypatch)
    monkeypatch.setattr(Paxos, "check_invariants", lambda _: None)  # the scenario must catch it
    with pytest.raises(AssertionError):
        SCENARIOS[name]()
