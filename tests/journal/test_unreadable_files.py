"""A file whose ``stat`` fails is not missing."""

import errno
import os

import pytest

from journal.security.vault import SEALING, Vault
from journal.util.files import exists, is_dir, is_file, is_symlink


def fail_stat(monkeypatch, path, code):
    real = os.stat

    def stat(asked, **options):
        if str(asked) == str(path):
            raise OSError(code, os.strerror(code), str(path))
        return real(asked, **options)

    monkeypatch.setattr(os, "stat", stat)


def test_what_is_there_and_what_is_not(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    answers = {
        name: (exists(tmp_path / name), is_dir(tmp_path / name), is_file(tmp_path / name))
        for name in (".", "file", "missing", "file/below", "loop", "\0")
    }
    assert answers.pop(".") == (True, True, False) and answers.pop("file") == (True, False, True)
    assert set(answers.values()) == {(False, False, False)}
    assert [name for name in (".", "file", *answers) if is_symlink(tmp_path / name)] == ["loop"]


@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES])
@pytest.mark.parametrize("ask", [exists, is_dir, is_file, is_symlink])
def test_other_errors_are_raised(tmp_path, monkeypatch, ask, code):
    fail_stat(monkeypatch, tmp_path / "file", code)
    with pytest.raises(OSError, match=os.strerror(code)):
        ask(tmp_path / "file")


def test_the_vaults_keys_are_not_replaced(tmp_path, monkeypatch):
    Vault.make(tmp_path)
    keys = (tmp_path / SEALING).read_bytes()
    fail_stat(monkeypatch, tmp_path / SEALING, errno.EIO)
    with pytest.raises(OSError):
        Vault.make(tmp_path)
    assert (tmp_path / SEALING).read_bytes() == keys
