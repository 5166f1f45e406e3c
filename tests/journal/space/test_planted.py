"""Mutation test: the comparison with the reference model must catch every bug planted in the fold."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from tests.journal.space import stories as scenarios
from tests.journal.space.planted import BUGS, Bug

pytestmark = pytest.mark.slow

WITNESSES = Path(__file__).with_name("witnesses.json")
"""For each bug, the scenario to try first. It only saves time. ``SYNOD_REWRITE=1`` updates it."""
DRAWN = "(drawn)"


def witnesses() -> dict[str, str]:
    return json.loads(WITNESSES.read_text())


@pytest.mark.parametrize("bug", BUGS, ids=str)
def test_comparison_with_the_reference_model_catches_each_bug_planted_in_the_fold(
    bug: Bug, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = bug.put(monkeypatch)

    @settings(
        max_examples=250,
        deadline=None,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    @given(scenarios.stories)
    def survives(story: list[tuple[str, Any]]) -> None:
        scenarios.play(story, **options)

    tried, witness = [], witnesses().get(str(bug))

    def all_survive() -> None:
        for name in sorted([*scenarios.DIRECTED, DRAWN], key=lambda name: name != witness):
            tried.append(name)
            if name == DRAWN:
                survives()
            else:
                for reach in scenarios.REACHES:
                    scenarios.play(scenarios.DIRECTED[name], reach, **options)

    with pytest.raises(Exception) as caught:  # a wrong verdict, or a crash further on
        all_survive()
    if os.environ.get("SYNOD_REWRITE"):
        WITNESSES.write_text(json.dumps(witnesses() | {str(bug): tried[-1]}, indent=1, sort_keys=True) + "\n")
    assert "values to unpack" not in str(caught.value)
    assert not isinstance(caught.value, NameError | AttributeError | TypeError), (
        "the planted bug itself is broken"
    )
