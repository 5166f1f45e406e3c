"""The file of earlier restores only backs up the clock, so nothing that is wrong with it stops a restore."""

import os
from pathlib import Path

import pytest

from synod.admin.restores import last_first_revision, note_first_revision


@pytest.mark.parametrize("garbage", ["null", '"x"', "1e30", "-5", str(2**53)])
def test_impossible_entry_is_ignored_and_the_others_stay(
    garbage: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (tmp_path / "synod").mkdir()
    (tmp_path / "synod/restores.json").write_text(f'{{"bad": {garbage}, "good": 7}}')
    assert (last_first_revision("bad"), last_first_revision("good")) == (0, 7)
    note_first_revision("bad", "new", 9)
    assert [*map(last_first_revision, ("bad", "new", "good"))] == [9, 9, 7]


def test_user_without_a_home_leaves_nothing_in_the_current_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setattr(os.path, "expanduser", str)  # as it is without HOME and an entry in /etc/passwd
    note_first_revision("old", "new", 9)
    assert not any(tmp_path.iterdir()) and last_first_revision("old") == 0


@pytest.mark.parametrize(("mode", "known"), [(0o755, 9), (0o1777, 0)])
def test_another_machine_learns_of_a_restore_from_the_backups_directory_unless_anybody_may_write_there(
    mode: int, known: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tmp_path.chmod(mode)
    note_first_revision("old", "new", 9, tmp_path / "monday.synod")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "another"))
    assert last_first_revision("old", tmp_path / "sunday.synod") == known
