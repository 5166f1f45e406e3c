"""Each restore begins above all earlier ones, whatever the backup and the clock."""

import pytest

from journal.snapshots.first_revision import REVISIONS_A_SECOND, clock_problem
from journal.snapshots.format import FORMAT, Header
from journal.snapshots.restore import next_revision
from synod.admin import restores

NOW, DAY = 1_800_000_000, 86_400


def backup(revision: int, saved_s: int = NOW - 60) -> Header:
    return Header(FORMAT, "old", 1, 5, revision, b"", 0, 32, saved_s * 1000)


def test_a_later_restore_of_one_backup_begins_higher_with_14_digits():
    first, second = (next_revision(backup(7), NOW + later) for later in (0, 3))
    assert 7 + 10**9 < first == second - 3 * REVISIONS_A_SECOND < 10**14, "1.1.0 began a billion higher"


@pytest.mark.parametrize("error_s", [0, -1, -DAY, -NOW])
def test_a_machine_that_has_restored_before_begins_higher_whatever_its_clock(error_s):
    first = next_revision(backup(7), NOW)
    assert next_revision(backup(7), NOW + error_s, first) >= first + REVISIONS_A_SECOND


def test_a_history_that_a_fast_clock_restored_is_restored_higher_each_time_on_any_machine():
    ahead = backup(next_revision(backup(7), NOW + 365 * DAY) + 50)
    first, second = (next_revision(ahead, NOW + later) for later in (0, 3))
    assert ahead.revision < first == second - 3 * REVISIONS_A_SECOND


@pytest.mark.parametrize("behind_s", [1, 5, 100, 300])
@pytest.mark.parametrize("saved_after_s", [0, 3, 200])
def test_a_clock_a_little_behind_the_backup_begins_no_higher_than_a_right_one(behind_s, saved_after_s):
    recent = backup(next_revision(backup(7), NOW - saved_after_s) + 50, saved_s=NOW)
    assert recent.revision < next_revision(recent, NOW - behind_s) < next_revision(recent, NOW + 2)


@pytest.mark.parametrize("behind_s", [5, 300, 600])
def test_a_clock_a_little_behind_a_known_restore_begins_above_it_and_at_most_ten_minutes_ahead(behind_s):
    known = next_revision(backup(7, NOW - DAY), NOW)
    for _ in range(3):
        first = next_revision(backup(7, NOW - DAY), NOW - behind_s, known)
        assert known < first < next_revision(backup(7), NOW - behind_s + 605)
        known = first


def test_a_history_from_a_fast_clock_has_room_to_grow_if_the_restoring_clock_is_a_little_behind():
    ahead = backup(next_revision(backup(7), NOW + DAY), saved_s=NOW)
    first, second = (next_revision(ahead, NOW - behind_s) for behind_s in (300, 297))
    assert ahead.revision + 300 * REVISIONS_A_SECOND <= first < second


def test_a_backup_with_a_time_of_1970_does_not_move_the_beginning():
    assert next_revision(backup(7, saved_s=5), NOW) == next_revision(backup(7), NOW)


def test_revisions_of_15_digits_stay_so():
    by_1_0 = (NOW - 100) * REVISIONS_A_SECOND
    assert next_revision(backup(by_1_0), NOW) > by_1_0
    assert next_revision(backup(7), NOW, by_1_0) > by_1_0
    assert next_revision(backup(7), NOW, is_from_1_0=True) > by_1_0


def test_only_a_clock_that_is_well_behind_the_backup_is_a_problem():
    assert not clock_problem(backup(7, NOW), NOW - 60)
    assert "3,600 s behind" in clock_problem(backup(7, NOW), NOW - 3_600)


def test_a_machine_remembers_the_last_restore_of_all_related_clusters():
    restores.note_first_revision("other", "other-2", 5)
    restores.note_first_revision("prod", "prod-2", 10)
    restores.note_first_revision("prod-2", "prod-3", 20)
    assert [*map(restores.last_first_revision, ("prod", "prod-3", "other", "new"))] == [20, 20, 5, 0]
    restores._file().write_text("[damaged")
    assert restores.last_first_revision("prod") == 0
