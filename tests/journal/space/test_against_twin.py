"""Differential tests: the key space against its reference model, and a healthy node against a faulty one."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings

from journal.offers import Reason
from journal.space import sessions
from tests.harness.sets import long
from tests.journal.space.stories import DIRECTED, play, stories, take_small_steps


@pytest.mark.slow
@pytest.mark.parametrize("story", DIRECTED.values(), ids=DIRECTED)
@pytest.mark.parametrize("memory", [long("roomy"), "short"])
def test_key_space_agrees_with_the_reference_model_in_scripted_scenarios(
    story: list[tuple[str, Any]], memory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if memory == "roomy":
        play(story)
        return
    monkeypatch.setattr(sessions, "FOLD_SESSIONS_MAX", 2)
    monkeypatch.setattr(sessions, "FOLD_SESSION_IDLE_REVISIONS_MAX", 3)
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 200)
    monkeypatch.setattr("journal.space.recent.RUNS_UNMERGED", 1)
    play(story, sessions_max=2, idle_max=3)


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    take_small_steps(monkeypatch)


@pytest.mark.slow
@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("recent_bytes", [200, 1 << 20])
@pytest.mark.parametrize("examples", [10, long(75)])
def test_incremental_fold_gives_the_same_verdicts_and_hides_partial_changes_from_reads(
    examples: int, recent_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", recent_bytes)

    @settings(max_examples=examples, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    @given(stories)
    def agrees(story: list[tuple[str, Any]]) -> None:
        play(story, in_steps=True)

    for story in DIRECTED.values():
        play(story, in_steps=True)
    agrees()


@pytest.mark.slow
@pytest.mark.parametrize("examples", [20, long(150)])
def test_healthy_and_crashing_nodes_agree_with_the_reference_model_on_random_offers(examples: int) -> None:
    tally: Counter[str] = Counter()

    @settings(max_examples=examples, deadline=None)
    @given(stories)
    def agrees(story: list[tuple[str, Any]]) -> None:
        tally.update(play(story))

    agrees()
    for story in DIRECTED.values():
        tally.update(play(story))
    # Coverage check: the stories must have produced every kind of verdict.
    missing = {"int", *(reason.name for reason in Reason)} - {*tally, "LIMIT"}
    assert not missing, tally


@pytest.mark.slow
@pytest.mark.parametrize("examples", [20, long(150)])
def test_offers_of_evicted_sessions_expire_as_in_the_reference_model(
    examples: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "FOLD_SESSIONS_MAX", 2)
    monkeypatch.setattr(sessions, "FOLD_SESSION_IDLE_REVISIONS_MAX", 3)
    tally: Counter[str] = Counter()

    @settings(max_examples=examples, deadline=None)
    @given(stories)
    def agrees(story: list[tuple[str, Any]]) -> None:
        tally.update(play(story, sessions_max=2, idle_max=3))

    agrees()
    for story in DIRECTED.values():  # guarantees an expired verdict even if no random story had one
        if not tally["Expired"]:
            tally.update(play(story, sessions_max=2, idle_max=3))
    assert tally["Expired"], tally


@pytest.mark.slow
@pytest.mark.parametrize("examples", [10, long(100)])
def test_range_conditions_match_the_model_when_checked_by_scanning_keys(
    examples: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The index of recent keys holds only two or three slots, so most range checks fall back to a scan."""
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", 200)

    @settings(max_examples=examples, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    @given(stories)
    def agrees(story: list[tuple[str, Any]]) -> None:
        play(story)

    agrees()


@pytest.mark.slow
@pytest.mark.parametrize("examples", [10, long(100)])
def test_range_conditions_match_the_model_when_the_index_of_changed_keys_is_merged(
    examples: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("journal.space.recent.RUNS_UNMERGED", 1)

    @settings(max_examples=examples, deadline=None)
    @given(stories)
    def agrees(story: list[tuple[str, Any]]) -> None:
        play(story)

    agrees()
