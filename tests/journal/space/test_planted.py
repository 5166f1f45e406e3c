"""The stories catch every planted bug: a rule whose bug goes unnoticed is a rule without a test."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from tests.journal.space import stories as telling
from tests.journal.space.planted import BUGS, Bug

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("bug", BUGS, ids=str)
def test_a_planted_bug_is_caught(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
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
    @given(telling.stories)
    def survives(story: list[tuple[str, Any]]) -> None:
        telling.play(story, **options)

    def all_survive() -> None:
        for reach, story in product(telling.REACHES, telling.DIRECTED.values()):
            telling.play(story, reach, **options)
        survives()

    with pytest.raises(Exception) as caught:  # a wrong verdict, or a crash further on
        all_survive()
    assert not isinstance(caught.value, NameError | AttributeError | TypeError), (
        "the bug is not even a program"
    )
